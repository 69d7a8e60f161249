//! Shares a shard's time for TLS handshakes equally between client addresses, by stochastic fair
//! queueing (McKenney, 1990).

use std::net::IpAddr;

use runtime::sync::{Permit, Semaphore};

const QUEUES: usize = 61;
/// The handshakes in one queue. As many fit into the kernel's backlog.
const PENDING_MAX: usize = 4096;

/// The handshakes of the addresses with one hash.
struct Queue {
    pending: Semaphore,
    turn: Semaphore,
}

/// The TLS handshakes of one shard, which take their steps one at a time.
pub(crate) struct Handshakes {
    queues: [Queue; QUEUES],
    turn: Semaphore,
}

impl Handshakes {
    /// One queue may take half of the shard's `connections_max`.
    pub(crate) fn new(connections_max: usize) -> Self {
        let pending_max = connections_max.div_ceil(2).min(PENDING_MAX) as u64;
        let queue = |_| Queue { pending: Semaphore::new(pending_max), turn: Semaphore::new(1) };
        Self { queues: std::array::from_fn(queue), turn: Semaphore::new(1) }
    }

    /// Returns a place in the address's queue and the turns that each step must wait for, or `None`
    /// if the queue is full.
    pub(crate) fn enter(&self, address: IpAddr) -> Option<(Permit, [&Semaphore; 2])> {
        let number = match address.to_canonical() {
            IpAddr::V4(address) => u64::from(address.to_bits()),
            // A host usually has a whole /64.
            IpAddr::V6(address) => (address.to_bits() >> 64) as u64,
        };
        let queue = &self.queues[(number % QUEUES as u64) as usize];
        Some((queue.pending.try_acquire(1)?, [&queue.turn, &self.turn]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_cannot_take_the_places_of_others() {
        let handshakes = Handshakes::new(4);
        let enter = |host| handshakes.enter(IpAddr::from([10, 0, 0, host]));
        let (first, second) = (enter(1).unwrap(), enter(1).unwrap());
        assert!(enter(1).is_none());
        let other = enter(2).unwrap();
        assert!(!std::ptr::eq(other.1[0], second.1[0]), "it does not wait behind them");
        drop(first);
        assert!(enter(1).is_some());
    }
}
