//! What is remembered of logins: who has failed of late, and how long that makes the next failure last. Shard 0 remembers it
//! for all.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use runtime::Nanos;
use runtime::sync::Semaphore;

/// How long a first failure takes, as in Kafka, and the most that any takes.
const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(5);
/// A failure is forgotten after this time.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);
/// Failures that are remembered. Beyond that the oldest is forgotten.
const REMEMBERED_MAX: usize = 4096;
/// Names that begin with the same so many bytes count as one.
const NAME_BYTES_MAX: usize = 128;
/// Passwords that are hashed at a time; each holds another thread for milliseconds.
const PASSWORDS_AT_ONCE: u64 = 2;

/// The logins of one shard.
pub(crate) struct Logins {
    failures: RefCell<BTreeMap<(IpAddr, String), (Nanos, u32)>>,
    /// Who may hash a password.
    pub(crate) passwords: Semaphore,
}

impl Logins {
    /// Nobody has failed.
    pub(crate) fn new() -> Self {
        Self { failures: RefCell::default(), passwords: Semaphore::new(PASSWORDS_AT_ONCE) }
    }

    /// Notes that a login as `user` from `ip` has failed; gives the time after which that is told.
    pub(crate) fn failed(&self, ip: IpAddr, user: &str, now: Nanos) -> Duration {
        let (mut failures, key) = (self.failures.borrow_mut(), key(ip, user));
        if failures.len() >= REMEMBERED_MAX && !failures.contains_key(&key) {
            let oldest = failures.iter().min_by_key(|(_, (last, _))| *last);
            if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
                failures.remove(&oldest);
            }
        }
        let (last, count) = failures.entry(key).or_insert((now, 0));
        if now.since(*last) >= FORGOTTEN_AFTER {
            *count = 0;
        }
        let delay = delay_after(*count);
        (*last, *count) = (now, count.saturating_add(1));
        delay
    }

    /// How long another failure would take, if there were some of late.
    pub(crate) fn owed(&self, ip: IpAddr, user: &str, now: Nanos) -> Option<Duration> {
        let (last, count) = *self.failures.borrow().get(&key(ip, user))?;
        (now.since(last) < FORGOTTEN_AFTER).then(|| delay_after(count))
    }

    /// The user has logged in from there.
    pub(crate) fn forgive(&self, ip: IpAddr, user: &str) {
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
    fn a_full_table_shortens_no_delay() {
        let (logins, here, now) = (Logins::new(), IpAddr::from([10, 0, 0, 1]), Nanos::default());
        for user in 0..REMEMBERED_MAX {
            assert_eq!(logins.failed(here, &user.to_string(), now), DELAY_MIN);
        }
        let now = now + DELAY_MIN;
        assert_eq!(logins.failed(here, "0", now), 2 * DELAY_MIN);
        for user in ["alice", "bob"] {
            assert_eq!(logins.failed(here, user, now), DELAY_MIN);
        }
        assert_eq!(logins.owed(here, "alice", now), Some(2 * DELAY_MIN));
        assert_eq!(logins.failures.borrow().len(), REMEMBERED_MAX);
    }

    #[test]
    fn failures_take_longer_and_longer_until_they_are_forgotten() {
        let logins = Logins::new();
        let (here, there) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let mut now = Nanos::default();
        let delays: Vec<_> =
            (0..8).map(|_| logins.failed(here, "alice", now).as_millis()).collect();
        assert_eq!(delays, [100, 200, 400, 800, 1600, 3200, 5000, 5000]);
        assert_eq!(logins.failed(there, "alice", now), DELAY_MIN, "somebody else's fault");
        assert_eq!(logins.failed(here, "bob", now), DELAY_MIN);
        now = now + FORGOTTEN_AFTER;
        assert_eq!(logins.failed(here, "alice", now), DELAY_MIN);
    }
}
