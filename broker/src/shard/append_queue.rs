//! Backpressure for batches that arrive from other shards.
//!
//! A connection can wait only for the store of its own shard. Batches for another shard wait here
//! while that shard's store has no capacity, and are appended in the order of their arrival.

use std::cell::Cell;
use std::rc::Rc;

use runtime::sync::{OneshotReceiver, oneshot};

use crate::shard::Shard;

/// The appends that wait on one shard. Each waits for the one before it.
#[derive(Default)]
pub(super) struct AppendQueue {
    waiting: Cell<usize>,
    /// Completes when the latest entry has been appended.
    last: Cell<Option<OneshotReceiver<()>>>,
}

impl Shard {
    /// Runs `append` when the store has capacity and all earlier callers have appended, which is
    /// usually before this returns. The future must be polled to completion.
    pub(crate) fn append_in_order<T, F: FnOnce(&Self) -> T>(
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
