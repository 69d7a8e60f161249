//! Every config a group has, sorted by name (KIP-848).

keys! {
    /// Every config a group has, sorted by name.
    GROUP_CONFIGS;
    "consumer.assignment.interval.ms": Int = "1000", AtLeast(0), Dynamic, Always below ["group.consumer.assignment.interval.ms" * 1]
        => ignored "a group's partitions are shared out at once";
    "consumer.heartbeat.interval.ms": Int = "5000", AtLeast(1), Dynamic, Always below ["group.consumer.heartbeat.interval.ms" * 1]
        => "How often members of this KIP-848 group send heartbeats, in milliseconds.";
    "consumer.session.timeout.ms": Int = "45000", AtLeast(1), Dynamic, Always below ["group.consumer.session.timeout.ms" * 1]
        => "A member of this KIP-848 group that is silent for longer is dead, in milliseconds.";
    "errors.deadletterqueue.copy.record.enable": Boolean = "false", Any, Dynamic, Always
        => "Whether records that this share group gives up go to its dead-letter queue with key, value and headers.";
    "errors.deadletterqueue.topic.name": String = "", Any, Dynamic, Always
        => "The topic to which records go that this share group gives up; empty is none.";
    "share.assignment.interval.ms": Int = "1000", AtLeast(0), Dynamic, Always below ["group.share.assignment.interval.ms" * 1]
        => ignored "a group's partitions are shared out at once";
    "share.auto.offset.reset": String = "latest", OffsetReset, Dynamic, Always
        => "Where a share group begins in a partition that it has never read: latest, earliest or by_duration:PnDTnHnMn.nS. Latest is the end at the moment when a member first asks for records.";
    "share.deliver.at.header": String = "", Any, Dynamic, WhenSet
        => "A header that says when a record may be handed out, in milliseconds since 1970; empty is none. Only Corelog has this.";
    "share.delivery.count.limit": Int = "5", AtLeast(2), Dynamic, Always below ["group.share.delivery.count.limit" * 1]
        => "How often a record is handed out to members of this share group at most.";
    "share.heartbeat.interval.ms": Int = "5000", AtLeast(1), Dynamic, Always below ["group.share.heartbeat.interval.ms" * 1]
        => "How often members of this share group send heartbeats, in milliseconds.";
    "share.isolation.level": String = "read_uncommitted", OneOf(&["read_committed", "read_uncommitted"]), Dynamic, Always
        => "Whether members of this share group get records of transactions that are open or failed.";
    "share.ordering": String = "none", OneOf(&["none", "key"]), Dynamic, WhenSet
        => "With key, members get one record of a key at a time, in order. Only Corelog has this.";
    "share.partition.max.record.locks": Int = "2000", AtLeast(100), Dynamic, Always below ["group.share.partition.max.record.locks" * 1]
        => "How many records of a partition may be handed out and not finished, from the oldest of them on.";
    "share.record.lock.duration.ms": Int = "30000", AtLeast(1000), Dynamic, Always below ["group.share.record.lock.duration.ms" * 1]
        => "For how long a record is its member's own, in milliseconds.";
    "share.redelivery.delay.max.ms": Int = "60000", AtLeast(0), Dynamic, WhenSet
        => "The longest time for which a record rests before it is handed out again, in milliseconds. Only Corelog has this.";
    "share.redelivery.delay.ms": Int = "0", AtLeast(0), Dynamic, WhenSet
        => "For how long a record rests before it is handed out for the second time, in milliseconds; each time it is twice as long. Only Corelog has this.";
    "share.renew.acknowledge.enable": Boolean = "true", Any, Dynamic, Always
        => "Whether members may renew the locks of their records.";
    "share.session.timeout.ms": Int = "45000", AtLeast(1), Dynamic, Always below ["group.share.session.timeout.ms" * 1]
        => "A member of this share group that is silent for longer is dead, in milliseconds.";
    "streams.assignment.interval.ms": Int = "1000", AtLeast(0), Dynamic, Always below ["group.streams.assignment.interval.ms" * 1]
        => ignored "a group's tasks are shared out at once";
    "streams.assignor.name": String = "sticky", Any, Dynamic, Always below ["group.streams.assignors" * 1]
        => ignored "there is only one assignor";
    "streams.heartbeat.interval.ms": Int = "5000", AtLeast(1), Dynamic, Always below ["group.streams.heartbeat.interval.ms" * 1]
        => "How often members of this group of Kafka Streams send heartbeats, in milliseconds.";
    "streams.initial.rebalance.delay.ms": Int = "3000", AtLeast(0), Dynamic, Always below ["group.streams.initial.rebalance.delay.ms" * 1]
        => "How long this group of Kafka Streams waits for more members when the first has come, in milliseconds.";
    "streams.num.standby.replicas": Int = "0", AtLeast(0), Dynamic, Always below ["group.streams.num.standby.replicas" * 1]
        => "How many copies of each state this group of Kafka Streams keeps beside the one that is worked with.";
    "streams.rack.aware.assignment.tags": List = "", Any, Dynamic, Always below ["group.streams.rack.aware.assignment.tags" * 1]
        => ignored "copies of states are placed by load alone";
    "streams.session.timeout.ms": Int = "45000", AtLeast(1), Dynamic, Always below ["group.streams.session.timeout.ms" * 1]
        => "A member of this group of Kafka Streams that is silent for longer is dead, in milliseconds.";
}
