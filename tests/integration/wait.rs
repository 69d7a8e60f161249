//! Polls for conditions for which the broker sends no notification.

use std::thread;
use std::time::{Duration, Instant};

/// Polls without pausing, for a condition that follows directly from a request. Panics after 20 s,
/// before a long fetch could expire and satisfy the condition by itself.
#[track_caller]
pub(crate) fn until(what: &str, condition: impl FnMut() -> bool) {
    poll(what, Duration::from_secs(20), thread::yield_now, condition);
}

/// Polls at intervals, for the result of background work. Panics after two minutes.
#[track_caller]
pub(crate) fn eventually(what: &str, condition: impl FnMut() -> bool) {
    poll(what, Duration::from_secs(120), || thread::sleep(Duration::from_millis(50)), condition);
}

#[track_caller]
fn poll(what: &str, timeout: Duration, pause: fn(), mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + timeout;
    while !condition() {
        assert!(Instant::now() < deadline, "not within {timeout:?}: {what}");
        pause();
    }
}
