//! Broker-wide connection counts, in total and per IP address.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use super::log_limiter::LogLimiter;

/// Addresses are counted in hash buckets, which needs no lock and bounded memory. Addresses in the
/// same bucket share its limit; the hash is randomly keyed, so clients cannot predict collisions.
const BUCKETS: usize = 8_192;

/// Connection counts shared by all shards. Updated only when a connection opens or closes, so
/// contention is negligible.
#[derive(Debug)]
pub(crate) struct ConnectionCounts {
    total: AtomicUsize,
    by_address: Box<[AtomicU32]>,
    hasher: RandomState,
    pub(super) log_limiter: LogLimiter,
}

impl ConnectionCounts {
    /// Creates zeroed counts.
    pub(crate) fn new() -> Self {
        let by_address = (0..BUCKETS).map(|_| AtomicU32::new(0)).collect();
        Self {
            total: AtomicUsize::new(0),
            by_address,
            hasher: RandomState::new(),
            log_limiter: LogLimiter::new(),
        }
    }

    /// Counts a new connection, or returns false if that would exceed `limits`: the broker's total
    /// and the per-address limit.
    pub(crate) fn enter(&self, ip: IpAddr, limits: (usize, usize)) -> bool {
        if self.total.fetch_add(1, Ordering::Relaxed) < limits.0 {
            let before = self.bucket(ip).fetch_add(1, Ordering::Relaxed);
            if usize::try_from(before).is_ok_and(|n| n < limits.1) {
                return true;
            }
            self.bucket(ip).fetch_sub(1, Ordering::Relaxed);
        }
        self.total.fetch_sub(1, Ordering::Relaxed);
        false
    }

    /// Removes a connection that [`ConnectionCounts::enter`] counted.
    pub(crate) fn leave(&self, ip: IpAddr) {
        let from_address = self.bucket(ip).fetch_sub(1, Ordering::Relaxed);
        let total = self.total.fetch_sub(1, Ordering::Relaxed);
        debug_assert!(from_address > 0 && total > 0, "a connection was removed but never counted");
    }

    /// How many connections the broker has.
    pub(crate) fn total(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }

    /// How many of them count against the limit of this address.
    pub(crate) fn of_address(&self, ip: IpAddr) -> usize {
        self.bucket(ip).load(Ordering::Relaxed) as usize
    }

    fn bucket(&self, ip: IpAddr) -> &AtomicU32 {
        let hash = usize::try_from(self.hasher.hash_one(ip) % BUCKETS as u64).unwrap_or(0);
        &self.by_address[hash]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_and_per_address_limits_are_enforced() {
        let counts = ConnectionCounts::new();
        let limits = (5, 3);
        let ip = |last| IpAddr::from([10, 0, 0, last]);
        for _ in 0..3 {
            assert!(counts.enter(ip(1), limits));
        }
        assert!(!counts.enter(ip(1), limits));
        // Pick an address in a different bucket.
        let other = (2..50).find(|n| !std::ptr::eq(counts.bucket(ip(*n)), counts.bucket(ip(1))));
        let other = ip(other.expect("48 addresses do not share one of 8192 buckets"));
        assert!(counts.enter(other, limits));
        assert!(counts.enter(other, limits));
        assert!(!counts.enter(other, limits), "the broker is full");
        counts.leave(ip(1));
        assert!(counts.enter(other, limits));
    }
}
