//! A bounded queue between tasks of one shard.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;

use super::Notify;

/// A bounded first-in first-out queue with any number of producers and consumers.
pub struct Queue<T>(Rc<Shared<T>>);

struct Shared<T> {
    items: RefCell<VecDeque<T>>,
    count_max: usize,
    closed: Cell<bool>,
    filled: Notify,
    emptied: Notify,
}

/// The queue is closed. Contains the item that was not pushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueClosed<T>(pub T);

/// Why [`Queue::try_push`] failed. Contains the item that was not pushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TryPushError<T> {
    /// The queue is at its capacity.
    Full(T),
    /// The queue is closed.
    Closed(T),
}

impl<T> fmt::Display for QueueClosed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the queue is closed")
    }
}
impl<T: fmt::Debug> std::error::Error for QueueClosed<T> {}

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Queue<T> {
    /// A queue for at most `count_max` items (at least one).
    pub fn new(count_max: usize) -> Self {
        Self(Rc::new(Shared {
            items: RefCell::new(VecDeque::new()),
            count_max: count_max.max(1),
            closed: Cell::new(false),
            filled: Notify::new(),
            emptied: Notify::new(),
        }))
    }

    /// Adds an item without waiting.
    ///
    /// # Errors
    /// Returns the item if the queue is full or closed.
    pub fn try_push(&self, item: T) -> Result<(), TryPushError<T>> {
        if self.0.closed.get() {
            return Err(TryPushError::Closed(item));
        }
        let mut items = self.0.items.borrow_mut();
        if items.len() >= self.0.count_max {
            return Err(TryPushError::Full(item));
        }
        items.push_back(item);
        drop(items);
        self.0.filled.notify_one();
        Ok(())
    }

    /// Adds an item, waiting while the queue is full. If the future is dropped, the item is not
    /// added.
    ///
    /// # Errors
    /// Returns the item if the queue is closed.
    pub async fn push(&self, mut item: T) -> Result<(), QueueClosed<T>> {
        loop {
            match self.try_push(item) {
                Ok(()) => return Ok(()),
                Err(TryPushError::Closed(back)) => return Err(QueueClosed(back)),
                Err(TryPushError::Full(back)) => item = back,
            }
            self.0.emptied.notified().await;
        }
    }

    /// Removes the oldest item, if any, without waiting.
    pub fn try_pop(&self) -> Option<T> {
        let item = self.0.items.borrow_mut().pop_front();
        if item.is_some() {
            self.0.emptied.notify_one();
        }
        item
    }

    /// Removes the oldest item, waiting while the queue is empty. Returns `None` once the queue is
    /// closed and empty.
    pub async fn pop(&self) -> Option<T> {
        loop {
            if let Some(item) = self.try_pop() {
                // One wake-up may cover several items, so wake the next consumer.
                if !self.is_empty() {
                    self.0.filled.notify_one();
                }
                return Some(item);
            }
            if self.0.closed.get() {
                return None;
            }
            self.0.filled.notified().await;
        }
    }

    /// Waits for at least one item and moves all items into `into`. Adds nothing if the queue is
    /// closed and empty.
    pub async fn pop_all(&self, into: &mut Vec<T>) {
        let Some(first) = self.pop().await else { return };
        into.push(first);
        into.extend(self.0.items.borrow_mut().drain(..));
        self.0.emptied.notify_all();
    }

    /// Closes the queue. Pushes fail from now on; queued items can still be popped.
    pub fn close(&self) {
        self.0.closed.set(true);
        self.0.filled.notify_all();
        self.0.emptied.notify_all();
    }

    /// Whether [`Queue::close`] was called.
    pub fn is_closed(&self) -> bool {
        self.0.closed.get()
    }
    /// Number of queued items.
    pub fn len(&self) -> usize {
        self.0.items.borrow().len()
    }
    /// Whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
