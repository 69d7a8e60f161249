//! Limits the number of connections that have not yet authenticated or sent a request.
//!
//! At the limit the oldest connection is closed, not the newest. Legitimate peers finish quickly,
//! so idle ones cannot lock them out.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::Shutdown;
use std::rc::{Rc, Weak};

use runtime::{Closer, Stream};

/// Tracks pre-authentication connections and closes the oldest when the limit is reached.
pub struct PreAuthLimiter {
    limit: usize,
    waiting: RefCell<VecDeque<Weak<Closer>>>,
}

impl PreAuthLimiter {
    /// Creates a limiter for at most `limit` connections.
    pub fn new(limit: usize) -> Self {
        Self { limit, waiting: RefCell::default() }
    }

    /// Registers a connection, which counts against the limit until the returned handle is dropped.
    pub fn register(&self, stream: &Stream) -> Rc<Closer> {
        let mut waiting = self.waiting.borrow_mut();
        waiting.retain(|it| it.strong_count() > 0);
        if waiting.len() >= self.limit
            && let Some(oldest) = waiting.pop_front().and_then(|it| it.upgrade())
        {
            oldest.shutdown(Shutdown::Both);
        }
        let closer = Rc::new(stream.closer());
        waiting.push_back(Rc::downgrade(&closer));
        closer
    }
}
