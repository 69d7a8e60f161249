//! All topic configs, sorted by name.

keys! {
    /// All topic configs, sorted by name.
    TOPIC_CONFIGS;
    "cleanup.policy": List = "delete", EachOf(&["compact", "delete"]), Dynamic, Always below ["log.cleanup.policy" * 1]
        => "The retention policy: `delete` drops whole segments by age and size, `compact` keeps the newest record of each key, an empty list keeps everything.";
    "compression.gzip.level": Int = "-1", BetweenOr(1, 9, -1), Dynamic, Always below ["compression.gzip.level" * 1]
        => "The compression level for `compression.type=gzip`; -1 is the library's default.";
    "compression.lz4.level": Int = "9", Between(1, 17), Dynamic, Always below ["compression.lz4.level" * 1]
        => ignored "the lz4 encoder has only one level";
    "compression.type": String = "producer", OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]), Dynamic, Always below ["compression.type" * 1]
        => "The codec with which batches are stored; `producer` keeps the producer's codec.";
    "compression.zstd.level": Int = "3", Between(-131_072, 22), Dynamic, Always below ["compression.zstd.level" * 1]
        => "The compression level for `compression.type=zstd`.";
    "confluent.key.schema.validation": Boolean = "false", Any, Dynamic, WhenSet
        => "Whether the broker rejects a record whose key has no schema id of the subject `TOPIC-key`.";
    "confluent.value.schema.validation": Boolean = "false", Any, Dynamic, WhenSet
        => "Whether the broker rejects a record whose value has no schema id of the subject `TOPIC-value`.";
    "delete.retention.ms": Long = "86400000", AtLeast(0), Dynamic, Always below ["log.cleaner.delete.retention.ms" * 1]
        => "How long a tombstone of a compacted topic stays readable, in milliseconds.";
    "errors.deadletterqueue.group.enable": Boolean = "false", Any, Dynamic, Always
        => "Whether share groups may use this topic as a dead-letter queue.";
    "file.delete.delay.ms": Long = "60000", AtLeast(0), Dynamic, Always below ["log.segment.delete.delay.ms" * 1]
        => ignored "readers keep their data open, so files are deleted immediately";
    "flush.messages": Long = "9223372036854775807", AtLeast(1), Dynamic, Always below ["log.flush.interval.messages" * 1]
        => ignored "every acknowledged record is on disk already";
    "flush.ms": Long = "9223372036854775807", AtLeast(0), Dynamic, Always below ["log.flush.interval.ms" * 1, "log.flush.scheduler.interval.ms" * 1]
        => ignored "every acknowledged record is on disk already";
    "follower.replication.throttled.replicas": List = "", ThrottledReplicas, Dynamic, Always
        => "The replicas that are throttled as followers: `partition:broker` items, or `*` for all.";
    "iceberg.commit.interval.ms": Long = "60000", Between(1, 86_400_000), Dynamic, WhenSet
        => "How often new records are added to the Iceberg table, in milliseconds. In `corelog dev`, the default is 5000.";
    "iceberg.enable": Boolean = "false", Any, Dynamic, WhenSet
        => "Whether the topic's records are written to an Iceberg table in the object store.";
    "iceberg.retention.ms": Long = "-1", AtLeast(-1), Dynamic, WhenSet
        => "How old the newest record in a file of the Iceberg table may be before the file is removed, in milliseconds; -1 sets no limit.";
    "iceberg.sweep.interval.ms": Long = "3600000", Between(1000, 604_800_000), Dynamic, WhenSet
        => "How often unused files of the Iceberg table are deleted, in milliseconds. A query can run for at least this long.";
    "iceberg.upsert": Boolean = "false", Any, Dynamic, WhenSet
        => "Whether the Iceberg table keeps only the newest record of each key, and none after a tombstone. It is fixed when the table is created.";
    "index.interval.bytes": Int = "4096", AtLeast(0), Dynamic, Always below ["log.index.interval.bytes" * 1]
        => ignored "the log chooses its index interval automatically";
    "leader.replication.throttled.replicas": List = "", ThrottledReplicas, Dynamic, Always
        => "The replicas that are throttled as leaders: `partition:broker` items, or `*` for all.";
    "local.retention.bytes": Long = "-2", AtLeast(-2), Dynamic, Always below ["log.local.retention.bytes" * 1]
        => "The size of a tiered partition on the local disk above which uploaded segments are deleted from the disk, in bytes; -2 means `retention.bytes`, -1 sets no limit.";
    "local.retention.ms": Long = "-2", AtLeast(-2), Dynamic, Always below ["log.local.retention.ms" * 1]
        => "How old an uploaded segment's newest record may be before the segment is deleted from the local disk, in milliseconds; -2 means `retention.ms`, -1 sets no limit.";
    "max.compaction.lag.ms": Long = "9223372036854775807", AtLeast(1), Dynamic, Always below ["log.cleaner.max.compaction.lag.ms" * 1]
        => "How long a record of a compacted topic may stay uncompacted, in milliseconds.";
    "max.decompressed.message.bytes": Int = "2147483639", Between(1, 2_147_483_639), Dynamic, Always below ["max.decompressed.message.bytes" * 1]
        => "The maximum decompressed size of a record in a compressed batch, in bytes.";
    "max.message.bytes": Int = "1048588", AtLeast(0), Dynamic, Always below ["message.max.bytes" * 1]
        => "The maximum size of a record batch in bytes, after compression and including its 61-byte header.";
    "message.timestamp.after.max.ms": Long = "3600000", AtLeast(0), Dynamic, Always below ["log.message.timestamp.after.max.ms" * 1]
        => "How far a record's own timestamp may be ahead of the broker's clock, in milliseconds; only for `CreateTime`.";
    "message.timestamp.before.max.ms": Long = "9223372036854775807", AtLeast(0), Dynamic, Always below ["log.message.timestamp.before.max.ms" * 1]
        => "How far a record's own timestamp may be behind the broker's clock, in milliseconds; only for `CreateTime`.";
    "message.timestamp.type": String = "CreateTime", OneOf(&["CreateTime", "LogAppendTime"]), Dynamic, Always below ["log.message.timestamp.type" * 1]
        => "Whether a record's timestamp is the producer's or the moment of the append.";
    "min.cleanable.dirty.ratio": Double = "0.5", Between(0, 1), Dynamic, Always below ["log.cleaner.min.cleanable.ratio" * 1]
        => "The minimum uncompacted fraction of a log that triggers compaction.";
    "min.compaction.lag.ms": Long = "0", AtLeast(0), Dynamic, Always below ["log.cleaner.min.compaction.lag.ms" * 1]
        => "How long a record of a compacted topic stays uncompacted at least, in milliseconds.";
    "min.insync.replicas": Int = "1", AtLeast(1), Dynamic, Always below ["min.insync.replicas" * 1]
        => "How many replicas must be in sync for a write with acks=all to be accepted.";
    "preallocate": Boolean = "false", Any, Dynamic, Always below ["log.preallocate" * 1]
        => ignored "segments are always preallocated";
    "remote.copy.lag.bytes": Long = "-1", AtLeast(-1), Dynamic, Always below ["log.remote.copy.lag.bytes" * 1]
        => "How many newer bytes make a closed segment due for upload; -1 means `local.retention.bytes`.";
    "remote.copy.lag.ms": Long = "0", AtLeast(-1), Dynamic, Always below ["log.remote.copy.lag.ms" * 1]
        => "The age at which a closed segment is due for upload, in milliseconds; -1 means `local.retention.ms`.";
    "remote.log.copy.disable": Boolean = "false", Any, Dynamic, Always
        => "Whether uploads are stopped. The remote tier stays readable.";
    "remote.log.delete.on.disable": Boolean = "false", Any, Dynamic, Always
        => "Whether `remote.storage.enable` may be turned off, which deletes the remote tier.";
    "remote.storage.enable": Boolean = "false", Any, Dynamic, Always
        => "Whether closed segments are uploaded to the object store.";
    "retention.bytes": Long = "-1", Any, Dynamic, Always below ["log.retention.bytes" * 1]
        => "The partition size above which the oldest segments are deleted, in bytes; -1 sets no limit. The active segment is never deleted.";
    "retention.ms": Long = "604800000", AtLeast(-1), Dynamic, Always below ["log.retention.ms" * 1, "log.retention.minutes" * 60_000, "log.retention.hours" * 3_600_000]
        => "How old a segment's newest record may be before the segment is deleted, in milliseconds; -1 sets no limit.";
    "segment.bytes": Int = "1073741824", AtLeast(1_048_576), Dynamic, Always below ["log.segment.bytes" * 1]
        => "The size at which a new segment begins, in bytes.";
    "segment.index.bytes": Int = "10485760", AtLeast(4), Dynamic, Always below ["log.index.size.max.bytes" * 1]
        => ignored "segment indexes are sized automatically";
    "segment.jitter.ms": Long = "0", AtLeast(0), Dynamic, Always below ["log.roll.jitter.ms" * 1, "log.roll.jitter.hours" * 3_600_000]
        => "The maximum random jitter subtracted from `segment.ms`, so that segments do not all roll at once, in milliseconds.";
    "segment.ms": Long = "604800000", AtLeast(1), Dynamic, Always below ["log.roll.ms" * 1, "log.roll.hours" * 3_600_000]
        => "The age at which a new segment begins even if the old one is not full, in milliseconds.";
    "unclean.leader.election.enable": Boolean = "false", Any, Dynamic, Always below ["unclean.leader.election.enable" * 1]
        => "Whether a replica that is not in sync may lead when no other replica can, losing records.";
}
