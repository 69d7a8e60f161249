//! Reports a failed flush of a device's volatile write cache to every user of that device.
//!
//! The cache holds the unsynced writes of all files. If a flush fails, any of them may be gone, but
//! Linux reports the error only to the calls that waited for that flush, and the next flush
//! succeeds. A successful sync therefore proves nothing until all syncs that overlapped it are
//! known to have succeeded too. See `docs/internals/runtime.md`, "Failed flushes".

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Poll, Waker};

/// This process's syncs and synchronous writes on one device. Shared by all threads.
#[derive(Debug, Default)]
pub(crate) struct FlushTracker {
    state: Mutex<State>,
    /// The first error. It is never cleared, because only recovery can tell what was lost.
    failure: OnceLock<String>,
}

#[derive(Debug, Default)]
struct State {
    next_sequence: u64,
    /// The flushes that have started but not yet finished, numbered in the order of their start.
    in_flight: BTreeSet<u64>,
    /// The tasks that wait for the results of all flushes below a sequence number.
    waiting: BTreeMap<u64, Vec<Waker>>,
}

impl State {
    fn oldest_in_flight(&self) -> u64 {
        self.in_flight.first().copied().unwrap_or(self.next_sequence)
    }
}

/// Keeps a flush in [`State::in_flight`] until it is dropped.
struct InFlight<'a> {
    tracker: &'a FlushTracker,
    sequence: u64,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut state = self.tracker.state();
        state.in_flight.remove(&self.sequence);
        let oldest = state.oldest_in_flight();
        let mut ready = Vec::new();
        while let Some(entry) = state.waiting.first_entry().filter(|it| *it.key() <= oldest) {
            ready.append(&mut entry.remove());
        }
        drop(state);
        ready.into_iter().for_each(Waker::wake);
    }
}

/// Whether a sync that failed with `error` may have dropped the cache. Lack of space does not
/// count: a full disk must stay usable, and the store then writes its unsynced records again.
pub(crate) fn is_device_error(error: &io::Error) -> bool {
    use ErrorKind::{InvalidInput, NotFound, QuotaExceeded, StorageFull};
    !matches!(error.kind(), StorageFull | QuotaExceeded | InvalidInput | NotFound)
}

impl FlushTracker {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails if a flush of the device has failed.
    pub(crate) fn check(&self) -> io::Result<()> {
        let Some(failure) = self.failure.get() else { return Ok(()) };
        Err(io::Error::other(format!(
            "an earlier sync on the same device failed, so unsynced writes may be lost: {failure}"
        )))
    }

    /// Notes the result of an operation that may have flushed the cache, and returns it.
    pub(crate) fn record<T>(&self, result: io::Result<T>) -> io::Result<T> {
        if let Some(error) = result.as_ref().err().filter(|it| is_device_error(it)) {
            self.failure.get_or_init(|| {
                tracing::error!(%error, "a sync failed on a disk with a volatile write cache, which may have damaged the file system; see docs/user/disks.md before you restart or unmount");
                error.to_string()
            });
        }
        result
    }

    fn begin(&self) -> io::Result<InFlight<'_>> {
        self.check()?;
        let mut state = self.state();
        let sequence = state.next_sequence;
        state.next_sequence += 1;
        state.in_flight.insert(sequence);
        Ok(InFlight { tracker: self, sequence })
    }

    /// Runs a system call that flushes the cache. Its data is durable only after [`Self::confirm`].
    pub(crate) fn run_blocking(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let _in_flight = self.begin()?;
        self.record(sync())
    }

    /// Runs an operation that flushes the cache, and confirms it. `operation` must not start before
    /// it is polled. Other shards wait for its result, so the caller must keep polling.
    pub(crate) async fn run<T>(
        &self,
        operation: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let in_flight = self.begin()?;
        let output = self.record(operation.await)?;
        drop(in_flight);
        self.confirm().await?;
        Ok(output)
    }

    /// Waits for the results of the flushes that are now in flight, and fails if any flush failed.
    /// Flushes that begin later are not awaited: they cannot lose what is already durable.
    pub(crate) async fn confirm(&self) -> io::Result<()> {
        let mut end = None;
        let mut registered: Option<Waker> = None;
        poll_fn(|context| {
            let mut state = self.state();
            let end = *end.get_or_insert(state.next_sequence);
            if end <= state.oldest_in_flight() {
                return Poll::Ready(());
            }
            if registered.as_ref().is_none_or(|it| !it.will_wake(context.waker())) {
                registered = Some(context.waker().clone());
                state.waiting.entry(end).or_default().push(context.waker().clone());
            }
            Poll::Pending
        })
        .await;
        self.check()
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::pin::pin;

    use futures_lite::future::{block_on, poll_once};

    use super::*;

    #[test]
    fn sync_fails_if_an_overlapping_sync_reports_its_failure_later() {
        let tracker = FlushTracker::default();
        let overlapping = tracker.begin().unwrap();
        let mut sync = pin!(tracker.run(ready(Ok(()))));
        assert!(block_on(poll_once(&mut sync)).is_none());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                tracker.record::<()>(Err(io::Error::other("EIO"))).unwrap_err();
                drop(overlapping);
            });
            assert!(block_on(sync).unwrap_err().to_string().ends_with("EIO"));
        });
        tracker.run_blocking(|| panic!("a sync was issued after the failure")).unwrap_err();
    }

    #[test]
    fn sync_does_not_wait_for_one_that_began_after_it_completed() {
        let tracker = FlushTracker::default();
        let overlapping = tracker.begin().unwrap();
        let mut sync = pin!(tracker.run(ready(Ok(()))));
        assert!(block_on(poll_once(&mut sync)).is_none());
        let _later = tracker.begin().unwrap();
        drop(overlapping);
        assert!(matches!(block_on(poll_once(sync)), Some(Ok(()))));
    }

    #[test]
    fn full_disk_does_not_fail_later_syncs() {
        let tracker = FlushTracker::default();
        tracker.run_blocking(|| Err(ErrorKind::StorageFull.into())).unwrap_err();
        block_on(tracker.run(ready(Ok(())))).unwrap();
    }
}
