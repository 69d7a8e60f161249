//! Broker-wide connection counts, in total and per IP address.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use super::log_limiter::LogLimiter;

/// Addresses are counted in hash buckets, which needs no lock and bounded memory. Addresses in the
/// same bucket share its limit; the hash is randomly keyed, so clients cannot predict collisions.
const PLACES: usize = 8_192;

/// Connection counts shared by all shards. Updated only when a connection opens or closes, so
/// contention is negligible.
#[derive(Debug)]
pub(crate) struct Census {
    total: AtomicUsize,
    by_address: Box<[AtomicU32]>,
    hasher: RandomState,
    pub(super) log_limiter: LogLimiter,
}

impl Census {
    /// Creates zeroed counts.
    pub(crate) fn new() -> Self {
        let by_address = (0..PLACES).map(|_| AtomicU32::new(0)).collect();
        Self {
            total: AtomicUsize::new(0),
            by_address,
            hasher: RandomState::new(),
            log_limiter: LogLimiter::new(),
        }
    }

    /// Counts a new connection, or returns false if that would exceed `limits`: the broker's total
    /// and the per-address limit.
    pub(crate) fn enter(&self, ip: IpAddr, most: (usize, usize)) -> bool {
        if self.total.fetch_add(1, Ordering::Relaxed) < most.0 {
            let before = self.place(ip).fetch_add(1, Ordering::Relaxed);
            if usize::try_from(before).is_ok_and(|n| n < most.1) {
                return true;
            }
            self.place(ip).fetch_sub(1, Ordering::Relaxed);
        }
        self.total.fetch_sub(1, Ordering::Relaxed);
        false
    }

    /// Removes a connection that [`ConnectionCounts::enter`] counted.
    pub(crate) fn leave(&self, ip: IpAddr) {
        self.place(ip).fetch_sub(1, Ordering::Relaxed);
        self.total.fetch_sub(1, Ordering::Relaxed);
    }

    /// How many connections the broker has.
    pub(crate) fn total(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }

    /// How many of them count against the limit of this address.
    pub(crate) fn of_address(&self, ip: IpAddr) -> usize {
        self.place(ip).load(Ordering::Relaxed) as usize
    }

    fn place(&self, ip: IpAddr) -> &AtomicU32 {
        let hash = usize::try_from(self.hasher.hash_one(ip) % PLACES as u64).unwrap_or(0);
        &self.by_address[hash]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_and_all_together_have_their_limit() {
        let census = Census::new();
        let most = (5, 3);
        let ip = |last| IpAddr::from([10, 0, 0, last]);
        for _ in 0..3 {
            assert!(census.enter(ip(1), most));
        }
        assert!(!census.enter(ip(1), most));
        // Pick an address in a different bucket.
        let other = (2..50).find(|n| !std::ptr::eq(census.place(ip(*n)), census.place(ip(1))));
        let other = ip(other.expect("48 addresses do not share one of 8192 buckets"));
        assert!(census.enter(other, most));
        assert!(census.enter(other, most));
        assert!(!census.enter(other, most), "the broker is full");
        census.leave(ip(1));
        assert!(census.enter(other, most));
    }
}
