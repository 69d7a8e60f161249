//! Seeded bugs, which prove that the tests would detect them (`docs/internals/testing.md`).
//!
//! They are compiled in only with the feature `mutation`. The environment variable
//! `CORELOG_MUTATION` enables one by the name of its [`Bug`] variant, such as `EpochNotBumped`.

/// Defines [`Bug`] and the table of its names.
macro_rules! bugs {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A seeded bug.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Bug {
            $($(#[$doc])* $name,)*
        }

        #[cfg(feature = "mutation")]
        const NAMES: &[(&str, Bug)] = &[$((stringify!($name), Bug::$name),)*];
    };
}

// `ci/mutations` reads the names from this list.
bugs! {
    /// A journal write is acknowledged before it completes.
    AckBeforeWrite,
    /// Journal files are opened without `O_DSYNC`.
    JournalNotSynced,
    /// A failed sync is retried, and a successful retry is trusted.
    FailedSyncRetried,
    /// A follower truncates its log to its own high watermark (KIP-101).
    TruncateToHighWatermark,
    /// A leader does not check its followers' leader epochs (KIP-279, KIP-320).
    LeaderEpochNotChecked,
    /// The high watermark ignores replicas that are about to join the ISR (KIP-497).
    PendingIsrIgnored,
    /// A replica joins the ISR with a broker epoch from before its restart (KIP-903).
    StaleBrokerJoinsIsr,
    /// The last in-sync replica stays eligible although it lost its data (KIP-966).
    LastReplicaTrusted,
    /// Recovery does not rebuild the producer state.
    ProducerStateNotRebuilt,
    /// The producer epoch is not bumped when a transaction ends (KAFKA-17754).
    EpochNotBumped,
    /// Recovery trusts a clean-shutdown entry although journal groups follow it.
    StaleCleanShutdownTrusted,
    /// A group header with a checksum of zero is taken for the end of the journal.
    ZeroChecksumEndsJournal,
    /// Corruption in the middle of the journal is truncated like a torn tail.
    CorruptionTruncated,
    /// Stray log directories are deleted instead of being set aside.
    StrayFilesDeleted,
    /// A directory is not synced after a file is created in it.
    DirectoryNotSynced,
    /// A short write counts as complete.
    ShortWriteAccepted,
    /// A fetch compares `fetch.min.bytes` with the bytes of one read, and not with the backlog.
    BacklogIgnored,
    /// A fetch does not check the client's last fetched epoch (KIP-595).
    LastFetchedEpochIgnored,
    /// A group coordinator serves requests while it is still loading its partition.
    ServeWhileLoading,
    /// A group coordinator serves requests after a pause without confirming its leadership.
    StaleLeaderServes,
    /// Recovery accepts old groups in a recycled journal file as new ones.
    RecycledGroupsAccepted,
    /// A Raft node loses its vote when it restarts.
    VoteNotPersisted,
    /// Size retention counts a segment that is in both tiers twice (KAFKA-20732).
    BothTiersCounted,
    /// Local retention deletes segments that are not yet uploaded.
    UnuploadedSegmentDeleted,
    /// A segment is committed although the upload of one of its objects failed.
    FailedUploadCommitted,
    /// The objects of an upload that is not yet committed are deleted as orphans.
    PendingUploadSwept,
    /// A block from the object store is served without checking its checksum.
    RemoteChecksumIgnored,
    /// A recovery from older metadata ignores the segments that were uploaded since.
    UnlistedSegmentsIgnored,
    /// A recovery from older metadata does not notice that a topic was tiered since.
    TopicNotRolledForward,
    /// A recovery from older metadata ignores the log start offset in the object store.
    CheckpointStartIgnored,
    /// The end of a leader epoch is looked up only in the local log.
    RemoteEpochsIgnored,
    /// A leader whose high watermark is beyond the remote tier assumes that both have one history.
    RemoteDivergenceIgnored,
    /// Consumers get an error at offsets that no segment holds.
    HoleNotSkipped,
    /// A cluster changes an object store that another cluster has taken over.
    OwnershipIgnored,
    /// A leader aborts the transactions that are open in a snapshot that it loads.
    LoadedTransactionsAborted,
    /// A snapshot that is younger than the current `delete.retention.ms` is always extended.
    SnapshotTrustsRetention,
    /// A snapshot can end between a record that has superseded another and its commit marker.
    SnapshotLacksMarker,
    /// A leader that loads a snapshot ignores its removal offset.
    SnapshotRemovalIgnored,
    /// A restore commits a group's offset although it is below the log start.
    RestoredOffsetNotRaised,
    /// A restore takes the records that a restored cluster has added for the lost cluster's.
    RestoredOffsetNotLowered,
    /// A restore takes objects that were missing during an earlier one for the lost cluster's.
    RestoredDivergenceIgnored,
    /// A segment whose records were replaced is restored if the one that replaced it is missing.
    ReplacedSegmentRestored,
    /// DeleteRecords does not change the snapshot in the store while snapshots are disabled.
    SnapshotStartOutdated,
    /// Replay creates a deleted log again from its `Adopt` entry.
    DeletedLogRevived,
    /// Each replica removes tombstones and transaction markers without regard to the others.
    CompactionIgnoresReplicas,
    /// The controller keeps a leader that none of its followers can reach.
    UnreachableLeaderKept,
    /// A follower that sends no fetches rejoins the ISR on its last reported offset (KAFKA-19996).
    SilentFollowerJoinsIsr,
    /// A replaced leader rejects a fetch for its successor's offsets with `OFFSET_OUT_OF_RANGE`.
    ReplacedLeaderRejectsOffset,
    /// A replaced leader reports a truncation in OffsetForLeaderEpoch for its successor's epoch.
    ReplacedLeaderRejectsEpoch,
    /// A leader ignores that a pending ISR expansion can complete a reassignment and replace it.
    PendingSuccessorIgnored,
    /// A leader accepts a returning follower whose log it cannot compare after DeleteRecords.
    TrimmedEpochsTrusted,
    /// Offset expiry deletes an offset while its new commit is being written.
    ExpiryErasesCommit,
    /// A mirror does not compare its leader epochs with the source's.
    MirrorEpochsNotCompared,
    /// A mirror does not compare its last batch with the source's.
    MirrorBatchNotCompared,
    /// A mirror appends a batch whose leader epoch is not below its own.
    MirrorEpochNotRaised,
    /// A mirror continues although the source may have removed tombstones that it lacks.
    MirrorStalenessIgnored,
    /// Only the replicas in the ISR are truncated when a mirror is resynchronized.
    MirrorTruncationMissed,
    /// A promoted mirror leaves the source's transactions open.
    MirrorTransactionsKept,
    /// After a forced promotion, a producer's lost batches count as a sequence gap.
    MirrorSequenceGapRejected,
    /// A group's offset is copied although it is beyond the mirror's end.
    MirrorOffsetNotCapped,
    /// A copied group offset replaces one that a local client has committed.
    MirrorOverwritesCommit,
    /// After a quorum recovery from a backup that predates a mirror, the controller elects a former
    /// leader that copied nothing, so the other replicas truncate their copied records.
    MirrorIdleLeaderElected,
    /// After a quorum recovery, a log whose records were all deleted loses the election to an
    /// outdated replica that still has some.
    EmptiedLogLosesElection,
    /// A follower does not record a leader epoch that has no records. If a quorum recovery loses
    /// that leader's disk, a former leader that lacks committed records is elected.
    FollowerEpochNotStarted,
    /// A link continues after a quorum recovery, which may have lost its promotion.
    StandbyLinkNotPaused,
    /// A link creates a mirror again although the object store has its records.
    StandbyStoreNotSearched,
    /// A partition that a recovery adds to a mirror is an ordinary one.
    StandbyPartitionNotMirrored,
    /// A mirror ignores the commit of a transaction from before a lost promotion.
    StandbyCommitIgnored,
    /// The snapshot of a mirror that was copied again is extended.
    StandbySnapshotKept,
    /// The object store does not have the configs that were set on a mirror itself.
    StandbyOverridesLost,
    /// A quorum recovery keeps the offset at which a mirror was once restarted.
    StandbyStartKept,
    /// A paused mirror compacts, possibly with the configs of an old backup.
    StandbyCompactsWhilePaused,
    /// A second quorum recovery can give a mirror a lower leader epoch than the first one did.
    StandbyEpochLowered,
    /// A tiered partition's checkpoint is kept although its leader epoch is far too low.
    StandbyCheckpointOutdated,
    /// A quorum recovery elects a replica whose last records were replaced by a mirror's.
    MirrorReplacedTailElected,
    /// A mirror's replica outside the ISR keeps the uncommitted records of an earlier leader.
    MirrorUncommittedKept,
    /// A mirror's leader copies before its possible successors have truncated their logs.
    MirrorSuccessorsNotAwaited,
    /// A mirror that cannot have its source's configs keeps its own, shorter retention.
    MirrorRetentionNotExtended,
    /// A mirror copies no configs while it cannot create a new partition.
    MirrorConfigsAwaitPartition,
    /// A mirror gets no configs or partitions once a cluster default makes its configs invalid.
    MirrorOwnConfigsChecked,
    /// A mirror with its own `cleanup.policy` applies retention limits that its source does not.
    MirrorAppliesUnusedRetention,
    /// A mirror can delete its remote tier.
    MirrorRemoteTierDeleted,
    /// A mirror with one retention limit of its own also applies the outdated copy of the other.
    MirrorAppliesCopiedLimit,
    /// A timestamp in the future delays the upload of its segment and of all later ones.
    FutureTimestampDelaysUpload,
    /// An adopted topic is not checked for records that were deleted before they had expired.
    MirrorAdoptedIncomplete,
    /// The settings of a link shorten the retention of a topic that it adopts.
    MirrorAdoptionShortensRetention,
    /// A forced promotion applies a retention limit that was reset on the mirror.
    MirrorAppliesResetLimit,
    /// A partition can be added before its topic's first elections after a quorum recovery.
    PartitionAddedBeforeElections,
    /// A coordinator closes a connection that takes more than a second to send a Raft entry.
    SlowCoordinatorLinkClosed,
    /// During a promotion, a mirror assumes that the source has not grown since the last fetch.
    MirrorSourceEndTrusted,
    /// A quorum recovery forgets a resync that a replica has missed.
    StandbyResyncLost,
    /// The writer of an Iceberg table commits although the table's entry has changed.
    TableWriterNotFenced,
    /// A table continues from its entry although its version hint is newer.
    TableHintIgnored,
    /// A broker deletes by the retention in its own file, although the others keep more.
    OwnRetentionApplied,
    /// The old host of a broker can take the id back from its replacement.
    ReplacedHostRegisters,
    /// An unclean election takes the first running replica, however short its log is.
    LogEndsNotCompared,
    /// Every produced batch is copied once more. Only `ci/instructions` detects this.
    ExtraRecordCopy,
}

/// Whether `bug` is enabled.
#[cfg(feature = "mutation")]
pub fn on(bug: Bug) -> bool {
    use std::sync::OnceLock;
    static CHOSEN: OnceLock<Option<Bug>> = OnceLock::new();
    let chosen = CHOSEN.get_or_init(|| {
        let name = std::env::var("CORELOG_MUTATION").ok()?;
        NAMES.iter().find(|(known, _)| *known == name).map(|(_, bug)| *bug)
    });
    *chosen == Some(bug)
}

/// Always false: seeded bugs are not compiled in.
#[cfg(not(feature = "mutation"))]
#[inline]
pub const fn on(_bug: Bug) -> bool {
    false
}
