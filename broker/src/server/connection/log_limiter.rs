//! Suppresses repeated log lines about clients, across all shards of a broker.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use runtime::Nanos;

/// Keys are chosen by clients, so they are hashed into a fixed table. This bounds both the memory
/// and the lines per interval. Two keys that share a slot share one line.
const SLOTS: usize = 4_096;

/// Allows one log line per key and interval.
#[derive(Debug)]
pub(crate) struct LogLimiter {
    /// For each slot, when the next line is allowed, in nanoseconds of [`Nanos`].
    allowed_from: Box<[AtomicU64]>,
    hasher: RandomState,
}

impl LogLimiter {
    pub(crate) fn new() -> Self {
        let allowed_from = (0..SLOTS).map(|_| AtomicU64::new(0)).collect();
        Self { allowed_from, hasher: RandomState::new() }
    }

    /// Whether to log about `key` now. If so, further lines are suppressed for `interval`.
    pub(crate) fn allows(&self, key: impl Hash, now: Nanos, interval: Duration) -> bool {
        let slot = usize::try_from(self.hasher.hash_one(key) % SLOTS as u64).unwrap_or(0);
        let next = |from| (from <= now.get()).then(|| (now + interval).get());
        self.allowed_from[slot].try_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_logged_once_per_interval_and_many_keys_are_bounded() {
        let (limiter, minute) = (LogLimiter::new(), Duration::from_secs(60));
        let at = |seconds| Nanos::ZERO + Duration::from_secs(seconds);
        let allowed = [0, 1, 59, 60, 61].map(|second| limiter.allows("key", at(second), minute));
        assert_eq!(allowed, [true, false, false, true, false]);
        let lines = (0..100_000).filter(|key| limiter.allows(key, at(200), minute)).count();
        assert!((SLOTS / 2..=SLOTS).contains(&lines), "{lines}");
    }
}
