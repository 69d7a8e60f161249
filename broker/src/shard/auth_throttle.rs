//! Tracks recent authentication failures and the resulting response delays. Shard 0 tracks them for
//! the whole broker.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use runtime::Nanos;
use runtime::sync::Semaphore;

/// The delay of a first failure, as in Kafka, and the maximum delay.
const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(5);
/// Failures expire after this time.
const EXPIRE_AFTER: Duration = Duration::from_secs(60);
/// Maximum number of tracked address and user pairs; the oldest is evicted.
const ENTRIES_MAX: usize = 4096;
/// User names are truncated to this length for tracking.
const NAME_BYTES_MAX: usize = 128;
/// Maximum number of concurrent password hashes; each occupies a blocking thread for milliseconds.
const PASSWORDS_AT_ONCE: u64 = 2;

/// One shard's authentication failure table and password hashing limit.
pub(crate) struct AuthThrottle {
    failures: RefCell<BTreeMap<(IpAddr, String), (Nanos, u32)>>,
    /// Limits concurrent password hashing.
    pub(crate) passwords: Semaphore,
}

impl AuthThrottle {
    /// Creates an empty table.
    pub(crate) fn new() -> Self {
        Self { failures: RefCell::default(), passwords: Semaphore::new(PASSWORDS_AT_ONCE) }
    }

    /// Records a failed authentication of `user` from `ip` and returns how long to delay the
    /// response.
    pub(crate) fn failed(&self, ip: IpAddr, user: &str, now: Nanos) -> Duration {
        let (mut failures, key) = (self.failures.borrow_mut(), key(ip, user));
        if failures.len() >= ENTRIES_MAX && !failures.contains_key(&key) {
            let oldest = failures.iter().min_by_key(|(_, (last, _))| *last);
            if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
                failures.remove(&oldest);
            }
        }
        let (last, count) = failures.entry(key).or_insert((now, 0));
        if now.since(*last) >= EXPIRE_AFTER {
            *count = 0;
        }
        let delay = delay_after(*count);
        (*last, *count) = (now, count.saturating_add(1));
        delay
    }

    /// Returns the delay that another failure would get, or `None` if there were no recent
    /// failures.
    pub(crate) fn current_delay(&self, ip: IpAddr, user: &str, now: Nanos) -> Option<Duration> {
        let (last, count) = *self.failures.borrow().get(&key(ip, user))?;
        (now.since(last) < EXPIRE_AFTER).then(|| delay_after(count))
    }

    /// Clears the failures of `user` from `ip` after a successful authentication.
    pub(crate) fn clear(&self, ip: IpAddr, user: &str) {
        self.failures.borrow_mut().remove(&key(ip, user));
    }
}

fn key(ip: IpAddr, user: &str) -> (IpAddr, String) {
    (ip, user[..user.floor_char_boundary(NAME_BYTES_MAX)].to_owned())
}

fn delay_after(failures: u32) -> Duration {
    DELAY_MIN.saturating_mul(1 << failures.min(10)).min(DELAY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_table_does_not_shorten_delays() {
        let (auth_throttle, here, now) =
            (AuthThrottle::new(), IpAddr::from([10, 0, 0, 1]), Nanos::default());
        for user in 0..ENTRIES_MAX {
            assert_eq!(auth_throttle.failed(here, &user.to_string(), now), DELAY_MIN);
        }
        let now = now + DELAY_MIN;
        assert_eq!(auth_throttle.failed(here, "0", now), 2 * DELAY_MIN);
        for user in ["alice", "bob"] {
            assert_eq!(auth_throttle.failed(here, user, now), DELAY_MIN);
        }
        assert_eq!(auth_throttle.current_delay(here, "alice", now), Some(2 * DELAY_MIN));
        assert_eq!(auth_throttle.failures.borrow().len(), ENTRIES_MAX);
    }

    #[test]
    fn delay_doubles_with_each_failure_until_expiry() {
        let auth_throttle = AuthThrottle::new();
        let (here, other) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let mut now = Nanos::default();
        let delays: Vec<_> =
            (0..8).map(|_| auth_throttle.failed(here, "alice", now).as_millis()).collect();
        assert_eq!(delays, [100, 200, 400, 800, 1600, 3200, 5000, 5000]);
        assert_eq!(
            auth_throttle.failed(other, "alice", now),
            DELAY_MIN,
            "failures from another address do not count"
        );
        assert_eq!(auth_throttle.failed(here, "bob", now), DELAY_MIN);
        now = now + EXPIRE_AFTER;
        assert_eq!(auth_throttle.failed(here, "alice", now), DELAY_MIN);
    }
}
