//! Reads from disk for the replicas that are outside the ISR.
//!
//! Such a read may wait long for the disk's budget. It therefore runs in a task of its own, and the
//! responses for the other partitions of the connection do not wait for it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::sync::atomic::Ordering;

use protocol::{LeaderEpoch, Offset, TopicPartition};
use runtime::sync::{Permit, Semaphore};
use runtime::{Nanos, TaskClass, World};
use storage::{Log, ReadError, ReadLimit, ReadOutcome};

use super::Feed;
use crate::partitions::replicate::throttle::is_behind;

/// The size of one read. The follower appends it before the in-sync records that follow it.
const READ_BYTES: usize = 1 << 20;
/// How many bytes that were read may wait for the follower's next fetch.
const UNSENT_BYTES: u64 = 2 << 20;

type Outcome = Result<ReadOutcome, ReadError>;

/// One partition's read at its reader's position.
pub(super) enum ColdRead {
    Requested,
    /// Holds the log's removal offset from before the read.
    Done(Box<(Outcome, Offset, Permit)>),
}

/// A queue of reads, which run one at a time.
pub(super) struct ColdReads {
    requested: RefCell<VecDeque<TopicPartition>>,
    is_running: Cell<bool>,
    unsent_bytes: Semaphore,
}

impl ColdReads {
    pub(super) fn new() -> Self {
        let unsent_bytes = Semaphore::new(UNSENT_BYTES);
        Self { requested: RefCell::default(), is_running: Cell::new(false), unsent_bytes }
    }
}

impl Feed {
    pub(super) fn is_catching_up(&self, id: TopicPartition) -> bool {
        self.shard.upgrade().is_some_and(|it| is_behind(&it.view.image(), id, self.peer.broker))
    }

    /// Returns the finished read of a partition whose log has the offset `removal`, if it fits into
    /// `limit`. Otherwise the partition becomes ready again later.
    pub(super) fn take_cold(
        self: &Rc<Self>,
        id: TopicPartition,
        removal: Offset,
        limit: ReadLimit,
    ) -> Option<Outcome> {
        let mut readers = self.readers.borrow_mut();
        let cold = &mut readers.get_mut(&id)?.cold;
        match cold.replace(ColdRead::Requested) {
            Some(ColdRead::Requested) => {}
            // Older batches may predate the compaction that the offset promises.
            Some(ColdRead::Done(done)) if done.1 == removal => {
                if limit.at_least_one || !done.0.as_ref().is_ok_and(|it| it.bytes > limit.max_bytes)
                {
                    *cold = None;
                    return Some(done.0);
                }
                *cold = Some(ColdRead::Done(done));
                drop(readers);
                self.mark_ready(id);
            }
            Some(ColdRead::Done(_)) | None => {
                drop(readers);
                let queue = usize::from(self.rates(id).is_some());
                let reads = &self.cold_reads[queue];
                reads.requested.borrow_mut().push_back(id);
                if !reads.is_running.replace(true) {
                    let reads = read_all(Rc::downgrade(self), queue, reads.unsent_bytes.clone());
                    self.shard.upgrade()?.world.spawn(TaskClass::Serve, reads);
                }
            }
        }
        None
    }

    /// The time until which the follower has asked for a pause, unless it has passed.
    fn catch_up_pause(&self) -> Option<(World, Nanos)> {
        let world = self.shard.upgrade()?.world.clone();
        let until = Nanos::new(self.times.catch_up_paused_until.load(Ordering::Relaxed));
        (world.now() < until).then_some((world, until))
    }

    fn next_cold(&self, queue: usize) -> Option<(Log, LeaderEpoch, Offset)> {
        let (readers, reads) = (self.readers.borrow(), &self.cold_reads[queue]);
        let mut requested = reads.requested.borrow_mut();
        let mut waiting =
            std::iter::from_fn(|| requested.pop_front()).filter_map(|id| readers.get(&id));
        let next = waiting.find(|it| matches!(it.cold, Some(ColdRead::Requested)));
        reads.is_running.set(next.is_some());
        next.map(|it| (it.partition.log.clone(), it.epoch, it.position))
    }
}

/// Holds no reference to the feed while it waits, so that a closed connection frees it.
async fn read_all(feed: Weak<Feed>, queue: usize, unsent_bytes: Semaphore) {
    while let Some((log, epoch, from)) = feed.upgrade().and_then(|it| it.next_cold(queue)) {
        let (id, removal) = (log.partition(), log.compaction_bounds().removal);
        let limit =
            ReadLimit { max_bytes: READ_BYTES, end: log.log_end_offset(), at_least_one: true };
        let read = log.read(from, limit).await;
        while let Some((world, until)) = feed.upgrade().and_then(|it| it.catch_up_pause()) {
            world.sleep_until(until).await;
        }
        let permit = unsent_bytes.acquire(read.as_ref().map_or(0, |it| it.bytes as u64)).await;
        let Some(feed) = feed.upgrade() else { return };
        let mut readers = feed.readers.borrow_mut();
        // Between two epochs, the log may have been truncated.
        let reader = readers.get_mut(&id).filter(|it| (it.epoch, it.position) == (epoch, from));
        if let Some(reader) = reader.filter(|it| matches!(it.cold, Some(ColdRead::Requested))) {
            reader.cold = Some(ColdRead::Done(Box::new((read, removal, permit))));
            drop(readers);
            feed.notify_records(id);
        }
    }
}
