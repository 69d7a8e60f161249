//! A bound on connections whose peers have not said yet who they are or what they want.
//!
//! When it is reached the oldest goes, not the newest: honest peers are through in a moment, so silent ones cannot keep them out.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::Shutdown;
use std::rc::{Rc, Weak};

use runtime::{Closer, Stream};

/// See the module.
pub struct Lobby {
    most: usize,
    waiting: RefCell<VecDeque<Weak<Closer>>>,
}

impl Lobby {
    /// With room for so many connections.
    pub fn new(most: usize) -> Self {
        Self { most, waiting: RefCell::default() }
    }

    /// Counts a connection until what is returned is dropped.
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
