//! What the leader of a partition remembers about its work on the object store.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use metadata::config::TopicConfig;
use metadata::remote::objects::ObjectKey;
use metadata::remote::{RemoteLog, RemoteSegment, SegmentName};
use protocol::Offset;
use runtime::Nanos;
use runtime::sync::Semaphore;

/// The state of one leader epoch of a partition.
#[derive(Default)]
pub(crate) struct LeaderProgress {
    /// Whether an upload task is running.
    pub(crate) is_uploading: Cell<bool>,
    /// Whether a task is committing a new start.
    pub(crate) is_expiring: Cell<bool>,
    /// Whether a housekeeping task is running.
    pub(crate) is_housekeeping: Cell<bool>,
    /// Whether the store was searched for segments between the remote log and the local one.
    pub(crate) is_gap_searched: Cell<bool>,
    /// Since when an upload has been due without any being committed.
    pub(crate) lagging_since: Cell<Option<Nanos>>,
    /// Whether this leader has committed an upload since its last failed one.
    pub(crate) is_upload_clean: Cell<bool>,
    /// The remote log that the last successful housekeeping saw, and the topic's settings then.
    pub(crate) kept: RefCell<Option<(Rc<RemoteLog>, TopicState)>>,
    pub(crate) checkpoints: Checkpoints,
    /// The manifests that this leader has merged into others and has yet to delete.
    pub(crate) replaced_manifests: RefCell<Vec<ObjectKey>>,
    /// See [`OldestSegments`].
    pub(crate) oldest: RefCell<Option<Rc<OldestSegments>>>,
    /// The generation and start offset up to which expired objects are deleted.
    pub(crate) swept: Cell<(u32, i64)>,
    /// Whether the newest objects were searched for orphans since the last event that leaves some.
    pub(crate) are_recent_checked: Cell<bool>,
    /// When to search the newest objects again, for a failed write that took effect late.
    pub(crate) recheck_at: Cell<Option<Nanos>>,
    /// When to search all objects of the partition for orphans.
    pub(crate) full_check_at: Cell<Option<Nanos>>,
    /// The snapshots of a compacted partition; allocated for the first one.
    pub(crate) snapshots: RefCell<Option<Rc<SnapshotProgress>>>,
}

/// What a topic's description is derived from. The config is compared by address.
#[derive(Clone)]
pub(crate) struct TopicState {
    pub(crate) config: Rc<TopicConfig>,
    pub(crate) partitions: usize,
    /// The cluster's format level, on which the contents of a checkpoint depend.
    pub(crate) formats: i16,
}

impl PartialEq for TopicState {
    fn eq(&self, other: &Self) -> bool {
        Rc::ptr_eq(&self.config, &other.config)
            && (self.partitions, self.formats) == (other.partitions, other.formats)
    }
}

/// A partition's checkpoints in one namespace.
pub(crate) struct Checkpoints {
    /// Orders the writes.
    pub(crate) lock: Semaphore,
    /// The number of this leader's next checkpoint; `None` until the store has been listed.
    pub(crate) next_number: Cell<Option<u64>>,
    /// Whether the store must be listed again: after a failed write, and for a periodic check.
    pub(crate) needs_listing: Cell<bool>,
    /// The digest and the key of the current checkpoint; `None` if that is not known.
    pub(crate) current: RefCell<Option<(u32, String)>>,
    /// The keys of the checkpoints that the current one has replaced.
    pub(crate) obsolete: RefCell<BTreeSet<String>>,
}

impl Default for Checkpoints {
    fn default() -> Self {
        Self {
            lock: Semaphore::new(1),
            next_number: Cell::default(),
            needs_listing: Cell::new(true),
            current: RefCell::default(),
            obsolete: RefCell::default(),
        }
    }
}

/// The first few segments that a remote log's first manifest still needs, so that retention does
/// not have to read the manifest again until they have expired.
#[derive(Debug, Clone)]
pub(crate) struct OldestSegments {
    pub(crate) manifest: SegmentName,
    /// The number and the total size of the manifest's segments before `segments`.
    pub(crate) skipped: (u64, u64),
    pub(crate) segments: Vec<RemoteSegment>,
}

impl OldestSegments {
    /// The number and the total size of the manifest's segments that end at or before `start`.
    pub(crate) fn deleted(&self, start: i64) -> (u64, u64) {
        let deleted = self.segments.iter().take_while(|it| it.name.end <= start);
        deleted.fold(self.skipped, |(count, bytes), it| (count + 1, bytes + it.bytes))
    }

    /// Whether these are segments of the first manifest of `remote`, and one is not deleted.
    pub(crate) fn is_current(&self, remote: &RemoteLog) -> bool {
        remote.manifests().first().is_some_and(|it| it.name == self.manifest)
            && self.segments.last().is_some_and(|it| it.name.end > remote.start())
    }
}

/// The snapshots that one leader writes of a compacted partition.
#[derive(Default)]
pub(crate) struct SnapshotProgress {
    pub(crate) is_running: Cell<bool>,
    pub(crate) checkpoints: Checkpoints,
    /// The latest complete snapshot; `None` until it has been read from the store.
    pub(crate) latest: RefCell<Option<Rc<RemoteLog>>>,
    /// Whether this leader has published `latest`. A former leader may still replace its snapshot.
    pub(crate) is_own: Cell<bool>,
    /// The removal offset of the snapshot that this leader has published, if it has one.
    pub(crate) removal: Cell<Option<i64>>,
    /// Before this leader's first attempt, tombstones and transaction markers may have been removed
    /// below this offset.
    pub(crate) inherited_removal: i64,
    /// The log's cleaned offset when this leader began the full copy that `latest` builds on.
    pub(crate) cleaned_at_copy: Cell<Option<Offset>>,
    /// The topic's settings when the latest attempt began; `None` if that attempt failed.
    pub(crate) topic: RefCell<Option<TopicState>>,
    /// Since when the partition has changed without a pause, and when the latest attempt began.
    pub(crate) attempts: Cell<Option<(Nanos, Nanos)>>,
    /// When to check that the store still has the snapshot, if the partition does not change.
    pub(crate) check_at: Cell<Option<Nanos>>,
    pub(crate) is_check_due: Cell<bool>,
    /// Whether this leader has deleted the unused objects since its last failure.
    pub(crate) is_swept: Cell<bool>,
}
