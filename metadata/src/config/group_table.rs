//! All group configs, sorted by name (KIP-848).

keys! {
    /// All group configs, sorted by name.
    GROUP_CONFIGS;
    "consumer.assignment.interval.ms": Int = "1000", AtLeast(0), Dynamic, Always below ["group.consumer.assignment.interval.ms" * 1]
        => ignored "partitions are assigned immediately";
    "consumer.heartbeat.interval.ms": Int = "5000", AtLeast(1), Dynamic, Always below ["group.consumer.heartbeat.interval.ms" * 1]
        => "How often members of this KIP-848 group send heartbeats, in milliseconds.";
    "consumer.session.timeout.ms": Int = "45000", AtLeast(1), Dynamic, Always below ["group.consumer.session.timeout.ms" * 1]
        => "The session timeout of this KIP-848 group's members, in milliseconds.";
    "errors.deadletterqueue.copy.record.enable": Boolean = "false", Any, Dynamic, Always
        => "Whether this share group copies the key, value and headers of undeliverable records to its dead-letter queue.";
    "errors.deadletterqueue.topic.name": String = "", Any, Dynamic, Always
        => "The dead-letter topic for this share group's undeliverable records; empty for none.";
    "share.assignment.interval.ms": Int = "1000", AtLeast(0), Dynamic, Always below ["group.share.assignment.interval.ms" * 1]
        => ignored "partitions are assigned immediately";
    "share.auto.offset.reset": String = "latest", OffsetReset, Dynamic, Always
        => "Where a share group starts in a partition it has never read: latest, earliest or by_duration:PnDTnHnMn.nS. Latest is the log end at the time of the first fetch.";
    "share.deliver.at.header": String = "", Any, Dynamic, WhenSet
        => "The name of a record header that holds the earliest delivery time, in milliseconds since the Unix epoch; empty for none. Corelog extension.";
    "share.delivery.count.limit": Int = "5", AtLeast(2), Dynamic, Always below ["group.share.delivery.count.limit" * 1]
        => "The maximum number of delivery attempts for a record in this share group.";
    "share.heartbeat.interval.ms": Int = "5000", AtLeast(1), Dynamic, Always below ["group.share.heartbeat.interval.ms" * 1]
        => "How often members of this share group send heartbeats, in milliseconds.";
    "share.isolation.level": String = "read_uncommitted", OneOf(&["read_committed", "read_uncommitted"]), Dynamic, Always
        => "Whether this share group's members receive records of open or aborted transactions.";
    "share.ordering": String = "none", OneOf(&["none", "key"]), Dynamic, WhenSet
        => "With key, records that share a key are delivered one at a time, in order. Corelog extension.";
    "share.partition.max.record.locks": Int = "2000", AtLeast(100), Dynamic, Always below ["group.share.partition.max.record.locks" * 1]
        => "The maximum number of in-flight records per share-partition, counted from the oldest.";
    "share.record.lock.duration.ms": Int = "30000", AtLeast(1000), Dynamic, Always below ["group.share.record.lock.duration.ms" * 1]
        => "The duration of a record's acquisition lock, in milliseconds.";
    "share.redelivery.delay.max.ms": Int = "60000", AtLeast(0), Dynamic, WhenSet
        => "The maximum backoff before a record is redelivered, in milliseconds. Corelog extension.";
    "share.redelivery.delay.ms": Int = "0", AtLeast(0), Dynamic, WhenSet
        => "The backoff before a record's first redelivery, in milliseconds; it doubles with each further attempt. Corelog extension.";
    "share.renew.acknowledge.enable": Boolean = "true", Any, Dynamic, Always
        => "Whether members may renew the locks of their records.";
    "share.session.timeout.ms": Int = "45000", AtLeast(1), Dynamic, Always below ["group.share.session.timeout.ms" * 1]
        => "The session timeout of this share group's members, in milliseconds.";
    "streams.assignment.interval.ms": Int = "1000", AtLeast(0), Dynamic, Always below ["group.streams.assignment.interval.ms" * 1]
        => ignored "tasks are assigned immediately";
    "streams.assignor.name": String = "sticky", Any, Dynamic, Always below ["group.streams.assignors" * 1]
        => ignored "there is only one assignor";
    "streams.heartbeat.interval.ms": Int = "5000", AtLeast(1), Dynamic, Always below ["group.streams.heartbeat.interval.ms" * 1]
        => "How often members of this group of Kafka Streams send heartbeats, in milliseconds.";
    "streams.initial.rebalance.delay.ms": Int = "3000", AtLeast(0), Dynamic, Always below ["group.streams.initial.rebalance.delay.ms" * 1]
        => "How long this Kafka Streams group waits for more members after the first one joins, in milliseconds.";
    "streams.num.standby.replicas": Int = "0", AtLeast(0), Dynamic, Always below ["group.streams.num.standby.replicas" * 1]
        => "The number of standby replicas per task in this Kafka Streams group.";
    "streams.rack.aware.assignment.tags": List = "", Any, Dynamic, Always below ["group.streams.rack.aware.assignment.tags" * 1]
        => ignored "standby replicas are assigned by load only";
    "streams.session.timeout.ms": Int = "45000", AtLeast(1), Dynamic, Always below ["group.streams.session.timeout.ms" * 1]
        => "The session timeout of this Kafka Streams group's members, in milliseconds.";
}
