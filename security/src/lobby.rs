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
pub struct Lobby {
    most: usize,
    waiting: RefCell<VecDeque<Weak<Closer>>>,
}

impl Lobby {
    /// Creates a limiter for at most `limit` connections.
    pub fn new(most: usize) -> Self {
        Self { most, waiting: RefCell::default() }
    }

    /// Registers a connection, which counts against the limit until the returned handle is dropped.
    pub fn enter(&self, stream: &Stream) -> Rc<Closer> {
        let mut waiting = self.waiting.borrow_mut();
        waiting.retain(|it| it.strong_count() > 0);
        if waiting.len() >= self.most
            && let Some(oldest) = waiting.pop_front().and_then(|it| it.upgrade())
        {
            oldest.shutdown(Shutdown::Both);
        }
        let closer = Rc::new(stream.closer());
        waiting.push_back(Rc::downgrade(&closer));
        closer
    }
}
