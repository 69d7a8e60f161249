//! Limits the number of connections that have not yet authenticated or sent a request.
//!
//! At the limit the address with the most connections loses its oldest. Legitimate peers finish
//! quickly, so idle ones cannot lock them out.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Shutdown};
use std::rc::{Rc, Weak};

use runtime::{Closer, Stream};

/// Tracks pre-authentication connections and closes the oldest when the limit is reached.
pub struct PreAuthLimiter {
    limit: usize,
    waiting: RefCell<VecDeque<(IpAddr, Weak<Closer>)>>,
}

impl PreAuthLimiter {
    /// Creates a limiter for at most `limit` connections.
    pub fn new(limit: usize) -> Self {
        Self { limit, waiting: RefCell::default() }
    }

    /// Registers a connection, which counts against the limit until the returned handle is dropped.
    pub fn register(&self, stream: &Stream) -> Rc<Closer> {
        let mut waiting = self.waiting.borrow_mut();
        waiting.retain(|(_, it)| it.strong_count() > 0);
        if waiting.len() >= self.limit {
            let mut counts = BTreeMap::<IpAddr, usize>::new();
            waiting.iter().for_each(|(address, _)| *counts.entry(*address).or_default() += 1);
            let most = counts.values().max();
            let oldest = waiting.iter().position(|(address, _)| counts.get(address) == most);
            if let Some(closer) = oldest.and_then(|at| waiting.remove(at)?.1.upgrade()) {
                closer.shutdown(Shutdown::Both);
            }
        }
        let closer = Rc::new(stream.closer());
        waiting.push_back((stream.peer_addr().ip(), Rc::downgrade(&closer)));
        closer
    }
}
