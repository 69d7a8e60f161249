//! Readiness tracking for sockets and listeners.
//!
//! Reads and writes are non-blocking system calls. Waiting uses an edge-triggered multishot poll;
//! with io_uring, writing uses a separate one-shot poll. An idle connection therefore costs one
//! poll and no buffer.

use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::kernel::Kernel;

/// An I/O direction: reading or writing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Direction {
    In,
    Out,
}

/// A descriptor and its readiness state. Shared by the owner and its polls, so that the descriptor
/// is closed, and its number reused, only after the last poll has completed.
pub(crate) struct Source {
    file: OwnedFd,
    reading: Readiness,
    writing: Readiness,
    /// The peer closed the connection or it failed. This event is reported only once.
    ended: Cell<bool>,
}

#[derive(Default)]
struct Readiness {
    /// The next system call may succeed.
    ready: Cell<bool>,
    /// Slot of the active poll. Both directions may share one.
    poll: Cell<Option<u32>>,
    waiting: RefCell<Vec<Waker>>,
}

impl Source {
    fn side(&self, direction: Direction) -> &Readiness {
        match direction {
            Direction::In => &self.reading,
            Direction::Out => &self.writing,
        }
    }
    pub(super) fn raw(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    /// Records the slot of a newly started poll.
    pub(super) fn set_poll(&self, direction: Direction, poll: u32) {
        self.side(direction).poll.set(Some(poll));
    }

    /// Handles an event from a poll that covers both directions.
    pub(super) fn on_events(&self, events: i32, more: bool) {
        let ends = libc::POLLHUP | libc::POLLERR;
        let input = i32::from(libc::POLLIN | libc::POLLRDHUP | ends);
        let output = i32::from(libc::POLLOUT | ends);
        for (direction, wanted) in [(Direction::In, input), (Direction::Out, output)] {
            if events < 0 || events & wanted != 0 {
                self.on_event(direction, events, more);
            }
        }
    }

    /// Handles a poll event for one direction. If `more` is false, the poll has ended.
    pub(super) fn on_event(&self, direction: Direction, events: i32, more: bool) {
        let side = self.side(direction);
        if !more {
            side.poll.set(None);
        }
        let ends = i32::from(libc::POLLRDHUP | libc::POLLHUP | libc::POLLERR);
        // A negative value means that the poll failed or was cancelled. The next system call
        // reports the details.
        if events < 0 || events & ends != 0 {
            self.ended.set(true);
        }
        side.ready.set(true);
        if side.waiting.borrow().is_empty() {
            return;
        }
        let mut waiting = side.waiting.take();
        waiting.drain(..).for_each(Waker::wake);
        // Reuse the allocation.
        if side.waiting.borrow().is_empty() {
            side.waiting.replace(waiting);
        }
    }
}

/// The owning handle of a `Source`. Cancels its polls on drop.
pub(super) struct PolledFd {
    source: Rc<Source>,
    kernel: Rc<Kernel>,
}

impl PolledFd {
    pub(super) fn new(kernel: &Rc<Kernel>, file: OwnedFd) -> Self {
        let (reading, writing) = (Readiness::default(), Readiness::default());
        // A new socket is writable and has nothing to read yet.
        writing.ready.set(true);
        let source = Rc::new(Source { file, reading, writing, ended: Cell::new(false) });
        Self { source, kernel: kernel.clone() }
    }

    pub(super) fn raw(&self) -> RawFd {
        self.source.raw()
    }

    /// Whether a poll holds the file open.
    pub(super) fn is_polled(&self) -> bool {
        self.source.reading.poll.get().is_some() || self.source.writing.poll.get().is_some()
    }

    /// Calls `attempt` whenever the socket may be ready, until it returns something other than
    /// `WouldBlock`.
    pub(super) fn poll<T>(
        &self,
        direction: Direction,
        context: &mut Context<'_>,
        mut attempt: impl FnMut() -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        let side = self.source.side(direction);
        loop {
            if side.ready.get() {
                match attempt() {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        side.ready.set(false);
                    }
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    outcome => return Poll::Ready(outcome),
                }
                continue;
            }
            let mut waiting = side.waiting.borrow_mut();
            if !waiting.iter().any(|waker| waker.will_wake(context.waker())) {
                waiting.push(context.waker().clone());
            }
            if side.poll.get().is_none() {
                // The poll fires immediately if the socket has become ready in the meantime.
                self.kernel.poll(&self.source, direction);
            }
            return Poll::Pending;
        }
    }

    /// Records that the receive buffer is empty, so that the next read waits for a poll event. Does
    /// nothing after end of stream, which is reported only once.
    pub(super) fn drained(&self) {
        if !self.source.ended.get() {
            self.source.reading.ready.set(false);
        }
    }

    /// Cancels the polls and wakes all waiting tasks.
    pub(super) fn release(&self) {
        let sides = [&self.source.reading, &self.source.writing];
        let [reading, writing] = sides.map(|side| side.poll.take());
        let writing = writing.filter(|_| writing != reading);
        reading.into_iter().chain(writing).for_each(|poll| self.kernel.cancel(poll));
        for side in sides {
            side.waiting.take().into_iter().for_each(Waker::wake);
        }
    }
}

impl Drop for PolledFd {
    fn drop(&mut self) {
        self.release();
    }
}
