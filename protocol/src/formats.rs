//! The cluster's format level, which determines the on-disk and inter-node formats that nodes may
//! write.
//!
//! A release reads every level up to the newest it supports, and writes the cluster's current
//! level. Only an operator raises the level (`corelog cluster finalize`); until then the cluster
//! can be downgraded to the previous release. Any change to bytes that an older release would read
//! must add a level here and check `metadata::Image::formats` before writing the new format.

/// The name of the feature that holds the format level, as shown by Kafka's tools.
pub const FORMATS: &str = "corelog.version";

/// The level of a cluster whose metadata does not record one.
pub const FIRST: i16 = 1;

/// From this level on, both the broker and the controller persist broker registrations.
pub const REGISTRATIONS: i16 = 2;

/// From this level on, topics may enable schema validation. Older brokers would not enforce it.
pub const SCHEMA_VALIDATION: i16 = 3;

/// From this level on, topics may enable tiered storage, and the metadata log may hold its records.
pub const TIERED_STORAGE: i16 = 4;

/// From this level on, brokers report the state of their disks to the controller, and a deleted
/// topic can be restored.
pub const DISK_STATES: i16 = 4;

/// From this level on, the metadata lists the replicas that were removed while a broker was down.
pub const REMOVED_REPLICAS: i16 = 5;

/// From this level on, the metadata keeps the transaction markers of deleted topics.
pub const DEFERRED_MARKERS: i16 = 5;

/// From this level on, followers report their durable log start offset, and DeleteRecords waits
/// for it.
pub const REPLICATED_LOG_START: i16 = 5;

/// From this level on, remote segments are listed in manifests, and the object store holds
/// checkpoints, snapshots of compacted topics and the cluster's claim.
pub const REMOTE_MANIFESTS: i16 = 6;

/// From this level on, brokers report their load and the controller moves replicas by itself.
pub const BALANCER: i16 = 7;

/// From this level on, the metadata holds cluster links and mirrors.
pub const LINKS: i16 = 8;

/// From this level on, topics may have the `iceberg.*` configs.
pub const ICEBERG: i16 = 9;

/// From this level on, the metadata holds delegation tokens.
pub const DELEGATION_TOKENS: i16 = 10;

/// From this level on, the checkpoint of a compacted partition's snapshot has its removal offset.
pub const SNAPSHOT_REMOVAL_OFFSET: i16 = 11;

/// From this level on, the metadata holds the retention defaults of each broker's file.
pub const RETENTION_DEFAULTS: i16 = 12;

/// From this level on, an unclean election waits for the log ends of all running replicas.
pub const AWAITED_LOG_ENDS: i16 = 12;

/// The highest level that this release supports.
pub const NEWEST: i16 = RETENTION_DEFAULTS;

/// A description of each level, for operators.
pub const LEVELS: &[(i16, &str)] = &[
    (FIRST, "all formats up to the release that introduced format levels"),
    (
        REGISTRATIONS,
        "a broker whose directory was restored from a copy older than its last start is detected; if other replicas have its \
         records, they are replicated again",
    ),
    (SCHEMA_VALIDATION, "topics can enable schema validation"),
    (
        TIERED_STORAGE,
        "topics can enable tiered storage, brokers report disk failures, and deleted topics can be restored",
    ),
    (
        REMOVED_REPLICAS,
        "a starting broker deletes the replicas that were removed while it was down, DeleteRecords \
         waits for the followers, and a restored topic gets the markers of the transactions that \
         ended while it was deleted",
    ),
    (
        REMOTE_MANIFESTS,
        "older remote segments are listed in the object store instead of the metadata, the store \
         holds everything that a restore needs, and a copy of the cluster cannot change the store",
    ),
    (
        BALANCER,
        "the controller rebuilds the replicas of lost brokers, relieves full disks and repairs \
         the rack spread by itself, unless balancer.mode is off; a broker can have several log \
         directories",
    ),
    (LINKS, "links mirror the topics of other clusters"),
    (ICEBERG, "topics can be written to Iceberg tables"),
    (DELEGATION_TOKENS, "clients can create delegation tokens"),
    (
        SNAPSHOT_REMOVAL_OFFSET,
        "snapshots of compacted topics record which tombstones they may lack; each is copied \
         again in full",
    ),
    (
        RETENTION_DEFAULTS,
        "if the brokers' files have different retention defaults, all brokers apply the longest; \
         an unclean election waits to compare the running replicas",
    ),
];

const _: () = assert!(LEVELS.len() == NEWEST as usize);

/// Returns the highest format level that a peer supports, given the value from its handshake. Older
/// releases send 0.
pub fn peer_max_level(advertised: u16) -> i16 {
    i16::try_from(advertised).unwrap_or(i16::MAX).max(FIRST)
}

/// Returns an error message if the cluster's `level` exceeds `supported`, the highest level of this
/// release.
pub fn too_new(level: i16, supported: i16) -> Option<String> {
    (level > supported).then(|| {
        format!(
            "formats are at level {level}, and this release supports levels up to {supported}: run a newer release"
        )
    })
}
