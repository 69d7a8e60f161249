//! Keeps batches in order while they wait to be appended.
//!
//! A connection can wait only for the store of its own shard. Batches for another shard wait here
//! while that shard's store has no capacity, and are appended in the order of their arrival.
//!
//! A batch also waits if appending it at once would occupy the shard for too long. Only the later
//! batches of its partition then wait behind it; see `partitions/append/deferred.rs`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use protocol::TopicPartition;
use runtime::sync::{Notify, OneshotReceiver, oneshot};
use runtime::{Map, Nanos, TaskClass};

use crate::shard::Shard;
use crate::shard::latency::trace::WaitReason;

const SMALL_REQUEST_BYTES: usize = 64 << 10;
/// Other shards reduce the deferred bytes too, and do not notify this one.
const DEFERRED_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The appends that wait on one shard. Each waits for the one before it.
#[derive(Default)]
pub(crate) struct AppendQueue {
    waiting: Cell<usize>,
    /// Completes when the latest entry has been appended.
    last: Cell<Option<OneshotReceiver<()>>>,
    /// For each partition with deferred batches, the latest of them.
    deferred: RefCell<Map<TopicPartition, Rc<DeferredAppends>>>,
    /// The size of the requests with deferred batches on all shards, in bytes.
    pub(crate) deferred_bytes: Arc<AtomicU64>,
    /// The time of an I/O poll, and the cost of the batches appended since then.
    cost: Cell<(Nanos, usize)>,
}

/// Signals that the deferred batches of one task have been appended or rejected.
#[derive(Default)]
pub(crate) struct DeferredAppends {
    is_done: Cell<bool>,
    done: Notify,
    /// Whether these batches waited for the validation thread. Batches queued behind inherit it.
    pub(crate) waited_for_validation: Cell<bool>,
}

impl DeferredAppends {
    pub(crate) async fn until_done(&self) {
        while !self.is_done.get() {
            self.done.notified().await;
        }
    }
}

impl AppendQueue {
    pub(super) fn new(deferred_bytes: Arc<AtomicU64>) -> Self {
        Self { deferred_bytes, ..Self::default() }
    }

    /// The cost of the batches that were appended since the I/O poll at `polled_at`.
    #[inline]
    pub(crate) fn cost_since(&self, polled_at: Nanos) -> usize {
        let (since, cost) = self.cost.get();
        if since == polled_at { cost } else { 0 }
    }

    #[inline]
    pub(crate) fn set_cost(&self, polled_at: Nanos, cost: usize) {
        self.cost.set((polled_at, cost));
    }

    #[inline]
    pub(crate) fn latest_deferred(&self, partition: TopicPartition) -> Option<Rc<DeferredAppends>> {
        let deferred = self.deferred.borrow();
        if deferred.is_empty() { None } else { deferred.get(&partition).cloned() }
    }

    /// Makes the later batches of `partition` wait for `appends`, and returns what `appends` must
    /// wait for. A task must enter all its partitions at once, so that no two wait for each other.
    pub(crate) fn enter(
        &self,
        partition: TopicPartition,
        appends: &Rc<DeferredAppends>,
    ) -> Option<Rc<DeferredAppends>> {
        let previous = self.deferred.borrow_mut().insert(partition, Rc::clone(appends));
        previous.filter(|it| !Rc::ptr_eq(it, appends))
    }

    /// Lets the batches behind `appends`, which has entered `partitions`, proceed.
    pub(crate) fn leave(
        &self,
        partitions: impl Iterator<Item = TopicPartition>,
        appends: &Rc<DeferredAppends>,
    ) {
        let mut deferred = self.deferred.borrow_mut();
        for partition in partitions {
            if deferred.get(&partition).is_some_and(|it| Rc::ptr_eq(it, appends)) {
                deferred.remove(&partition);
            }
        }
        appends.is_done.set(true);
        appends.done.notify_all();
    }
}

impl Shard {
    #[inline]
    pub(crate) fn append_queue(&self) -> &AppendQueue {
        &self.mailbox.appends
    }

    /// Whether a produce request of `bytes` must wait for [`Self::wait_for_deferred`]. Small ones
    /// never do: the limit on a connection's pending responses bounds their memory.
    #[inline]
    pub(crate) fn has_too_many_deferred(&self, bytes: usize) -> bool {
        bytes > SMALL_REQUEST_BYTES
            && self.append_queue().deferred_bytes.load(Ordering::Relaxed) / self.count() as u64
                >= self.config.limits.request_memory_bytes
    }

    /// Slows down a producer until the deferred batches hold less than the request memory.
    pub(crate) async fn wait_for_deferred(&self) {
        let _timer = self.time_wait(WaitReason::RequestMemory);
        while self.has_too_many_deferred(usize::MAX) && !self.is_stopping() {
            self.world.sleep(DEFERRED_POLL_INTERVAL).await;
        }
    }

    /// Runs `work` after the deferred batches of `partition`, and before its later batches. Returns
    /// the result at once if none are deferred, and otherwise a receiver for it.
    pub(crate) fn after_deferred<T: 'static>(
        self: &Rc<Self>,
        partition: TopicPartition,
        work: impl FnOnce(&Rc<Self>) -> T + 'static,
    ) -> Result<T, OneshotReceiver<T>> {
        let Some(earlier) = self.append_queue().latest_deferred(partition) else {
            return Ok(work(self));
        };
        let (shard, own, (sender, receiver)) = (Rc::clone(self), Rc::default(), oneshot());
        self.append_queue().enter(partition, &own);
        self.world.spawn(TaskClass::Serve, async move {
            earlier.until_done().await;
            // The caller may not need the result.
            drop(sender.send(work(&shard)));
            shard.append_queue().leave(std::iter::once(partition), &own);
        });
        Err(receiver)
    }

    /// Runs `append` when the store has capacity and all earlier callers have appended, which is
    /// usually before this returns. The future must be polled to completion.
    pub(crate) fn append_in_order<T, F: FnOnce(&Rc<Self>) -> T>(
        self: &Rc<Self>,
        append: F,
    ) -> impl Future<Output = T> + use<T, F> {
        let queue = &self.mailbox.appends;
        let appended = if queue.waiting.get() == 0 && self.store.has_capacity() {
            Ok(append(self))
        } else {
            queue.waiting.set(queue.waiting.get() + 1);
            let (done, last) = oneshot();
            let (shard, previous) = (Rc::clone(self), queue.last.replace(Some(last)));
            Err(Box::pin(async move {
                if let Some(previous) = previous {
                    let _closed = previous.await;
                }
                // On a full disk every entry would wait for its own timeout, and then fail.
                if !shard.store.is_disk_full() {
                    shard.wait_for_capacity().await;
                }
                let output = append(&shard);
                shard.mailbox.appends.waiting.update(|waiting| waiting - 1);
                drop(done);
                output
            }))
        };
        async move {
            match appended {
                Ok(output) => output,
                Err(queued) => queued.await,
            }
        }
    }
}
