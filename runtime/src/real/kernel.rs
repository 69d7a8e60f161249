//! The I/O driver: submits a shard's operations to the kernel and dispatches their completions.
//!
//! It has two backends, and the choice is invisible outside this module:
//!
//! ```text
//!              io_uring (uring.rs)             epoll (epoll.rs), if io_uring is unavailable
//!   sockets    poll requests in the ring       one epoll set for all sockets
//!   files      operations in the ring          Linux AIO, or threads if it would block (files.rs)
//!   one poll   one system call                 one, plus one if there is something to submit
//! ```
//!
//! On the glommio engine, a third backend passes polls and operations to glommio's reactor, which
//! submits and reaps them itself.
//!
//! Everything the kernel uses for an operation (buffers, the file descriptor) is owned by the
//! operation's *slot* from before submission until its last completion, even if the future that
//! awaits it is dropped.

mod aio;
mod epoll;
mod files;
mod setup;
mod slots;
mod transfer;
mod uring;

#[cfg(test)]
pub(crate) use setup::Mode;
pub(crate) use setup::Setup;
pub(super) use transfer::{Operation, OperationKind};

use std::cell::{Cell, RefCell};
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::blocking::BlockingPool;
use super::cross_thread::LoopWaker;
use super::disk::Descriptor;
use super::machine::UringUnavailable;
use super::source::{Direction, Source};
use crate::{Chunk, IoBackend, ShardsConfig};
use epoll::Epoll;
use files::Files;
use slots::{Memory, Slot, Slots, Waiter};
use transfer::Transfer;
use uring::Uring;

pub(crate) struct Kernel {
    backend: Backend,
    slots: RefCell<Slots>,
    /// Completions that were reaped but not yet dispatched.
    reaped: RefCell<Vec<Completion>>,
    /// Whether the eventfd for cross-thread wake-ups is being polled.
    polls_wakeups: Cell<bool>,
    /// Why io_uring could not be used, if epoll is a fallback and was not requested.
    pub(super) uring_unavailable: Option<UringUnavailable>,
}

enum Backend {
    Uring(Uring),
    Epoll(Epoll),
    #[cfg(feature = "glommio")]
    Glommio(Box<super::glommio::Engine>),
}

#[derive(Clone, Copy)]
struct Completion {
    slot: u64,
    /// The operation's result, or a poll's event mask. A negative value is an errno.
    result: i32,
    more: bool,
}

/// Slot number for completions that belong to no slot and are ignored.
const NO_SLOT: u64 = u64::MAX;

/// How long a call into the kernel may block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wait {
    /// Submit and reap without blocking.
    No,
    /// Block until an operation completes.
    Event,
    /// Block until an operation completes or the timeout expires.
    AtMost(Duration),
}

impl Kernel {
    /// Creates the requested backend. By default, uses io_uring and falls back to epoll.
    pub(super) fn new(
        config: &ShardsConfig,
        setup: Setup,
        loop_waker: &Arc<LoopWaker>,
        blocking: &Rc<BlockingPool>,
    ) -> io::Result<Rc<Self>> {
        let epoll = || Epoll::new(Files::new(setup.aio, loop_waker, blocking)).map(Backend::Epoll);
        let (backend, unavailable) = match config.io {
            Some(IoBackend::Epoll) => (epoll()?, None),
            Some(IoBackend::Uring) => (Backend::Uring(Uring::new(setup)?), None),
            #[cfg(feature = "glommio")]
            Some(IoBackend::Glommio) => {
                // glommio checks only that a ring can be created, not that it can be used.
                drop(Uring::new(setup)?);
                let engine = super::glommio::Engine::new(setup.cpu, config.spin)?;
                (Backend::Glommio(Box::new(engine)), None)
            }
            #[cfg(not(feature = "glommio"))]
            Some(IoBackend::Glommio) => {
                let message =
                    "this binary was built without the glommio feature: use uring or epoll";
                return Err(io::Error::new(io::ErrorKind::Unsupported, message));
            }
            None => match Uring::new(setup) {
                Ok(ring) => (Backend::Uring(ring), None),
                Err(unavailable) => (epoll()?, Some(unavailable)),
            },
        };
        Ok(Rc::new(Self {
            backend,
            slots: RefCell::default(),
            reaped: RefCell::default(),
            polls_wakeups: Cell::new(false),
            uring_unavailable: unavailable,
        }))
    }

    pub(super) fn io(&self) -> IoBackend {
        match self.backend {
            Backend::Uring(_) => IoBackend::Uring,
            Backend::Epoll(_) => IoBackend::Epoll,
            #[cfg(feature = "glommio")]
            Backend::Glommio(_) => IoBackend::Glommio,
        }
    }

    /// The glommio engine, if this shard runs on it.
    #[cfg(feature = "glommio")]
    pub(super) fn glommio(&self) -> Option<&super::glommio::Engine> {
        match &self.backend {
            Backend::Glommio(engine) => Some(engine),
            Backend::Uring(_) | Backend::Epoll(_) => None,
        }
    }

    /// Delivers the only completion of a slot: a byte count, or a negated errno.
    #[cfg(feature = "glommio")]
    pub(super) fn finish(&self, slot: u32, result: i32) {
        self.complete(Completion { slot: slot.into(), result, more: false });
    }

    /// Submits queued operations and reaps completions.
    pub(super) fn enter(&self, wait: Wait) {
        match &self.backend {
            Backend::Uring(ring) => ring.enter(wait),
            Backend::Epoll(epoll) => epoll.enter(wait, &mut self.reaped.borrow_mut()),
            #[cfg(feature = "glommio")]
            Backend::Glommio(_) => {}
        }
        self.reap();
    }

    /// The time for which the file system has blocked [`Self::enter`] since the last call, if any.
    pub(super) fn take_blocked(&self) -> Option<crate::recorder::Span> {
        if let Backend::Epoll(epoll) = &self.backend { epoll.files.blocked.take() } else { None }
    }

    /// Reaps the completions that are available without a system call.
    pub(super) fn reap(&self) {
        let mut reaped = self.reaped.borrow_mut();
        match &self.backend {
            Backend::Uring(ring) => ring.reap(&mut reaped),
            Backend::Epoll(epoll) => epoll.files.reap(&mut reaped),
            #[cfg(feature = "glommio")]
            Backend::Glommio(_) => {}
        }
    }

    /// Whether any completion is available. Used for busy polling.
    pub(super) fn has_events(&self) -> bool {
        match &self.backend {
            Backend::Uring(ring) => ring.has_events(),
            Backend::Epoll(epoll) => {
                let mut reaped = self.reaped.borrow_mut();
                epoll.enter(Wait::No, &mut reaped);
                epoll.files.reap(&mut reaped);
                !reaped.is_empty()
            }
            #[cfg(feature = "glommio")]
            Backend::Glommio(_) => false,
        }
    }

    /// Whether undispatched completions exist. They can appear between polls, because a full
    /// submission queue is submitted immediately and threads finish at any time.
    pub(super) fn has_reaped(&self) -> bool {
        let from_threads = match &self.backend {
            Backend::Uring(_) => false,
            Backend::Epoll(epoll) => epoll.files.has_finished(),
            #[cfg(feature = "glommio")]
            Backend::Glommio(_) => false,
        };
        from_threads || !self.reaped.borrow().is_empty()
    }

    /// Wakes the waiters of all reaped completions.
    pub(super) fn dispatch(&self) {
        if self.reaped.borrow().is_empty() {
            return;
        }
        let mut reaped = self.reaped.take();
        reaped.iter().for_each(|completion| self.complete(*completion));
        reaped.clear();
        // Reuse the allocation, unless a destructor reaped more completions in the meantime.
        if self.reaped.borrow().is_empty() {
            self.reaped.replace(reaped);
        }
    }

    fn complete(&self, Completion { slot: number, result, more }: Completion) {
        if number == NO_SLOT {
            return;
        }
        let number = number as u32;
        let mut slots = self.slots.borrow_mut();
        match slots.at(number) {
            Slot::Transfer { waiter: Waiter::Dropped, .. } => {
                let held = slots.remove(number);
                drop(slots);
                drop(held);
            }
            Slot::Transfer { waiter, .. } => {
                let before = std::mem::replace(waiter, Waiter::Done(result));
                drop(slots);
                if let Waiter::Waiting(Some(waker)) = before {
                    waker.wake();
                }
            }
            Slot::Poll(source, direction) => {
                let (source, direction) = (source.clone(), *direction);
                let held = (!more).then(|| slots.remove(number));
                drop(slots);
                source.on_event(direction, result, more);
                drop(held);
            }
            Slot::Watch { source, .. } => {
                let source = source.clone();
                let held = (!more).then(|| slots.remove(number));
                drop(slots);
                source.on_events(result, more);
                drop(held);
            }
            Slot::Wakeups(_) if more => {}
            Slot::Wakeups(_) => {
                slots.remove(number);
                self.polls_wakeups.set(false);
            }
            Slot::Free => unreachable!("a slot is free only after its last completion"),
        }
    }

    fn insert(&self, slot: Slot) -> u32 {
        self.slots.borrow_mut().insert(slot)
    }

    /// Starts reading whole blocks at `position` into the unpublished part of a chunk.
    pub(super) fn read(
        self: &Rc<Self>,
        file: &Rc<Descriptor>,
        chunk: &Chunk,
        range: Range<usize>,
        position: u64,
    ) -> Transfer {
        assert!(chunk.len() <= range.start && range.end <= chunk.capacity(), "unpublished memory");
        // The kernel writes between `len` and `capacity`, which no other code accesses: the reader
        // has the only reference and publishes the bytes afterwards.
        let memory = chunk.base().wrapping_add(range.start);
        let operation = Operation::new(OperationKind::Read, file, memory, range.len(), position);
        self.transfer(operation, file, Memory::One { _chunk: chunk.clone() })
    }

    /// Starts writing published bytes of a chunk.
    pub(super) fn write(
        self: &Rc<Self>,
        file: &Rc<Descriptor>,
        chunk: &Chunk,
        range: Range<usize>,
        position: u64,
    ) -> Transfer {
        assert!(range.start <= range.end && range.end <= chunk.len(), "published bytes");
        let memory = chunk.base().wrapping_add(range.start);
        let operation = Operation::new(OperationKind::Write, file, memory, range.len(), position);
        self.transfer(operation, file, Memory::One { _chunk: chunk.clone() })
    }

    /// Starts a vectored write of published bytes of several chunks. It completes when they are
    /// durable.
    pub(super) fn write_durable(
        self: &Rc<Self>,
        file: &Rc<Descriptor>,
        parts: Vec<(Chunk, Range<usize>)>,
        position: u64,
    ) -> Transfer {
        let part = |(chunk, range): &(Chunk, Range<usize>)| {
            assert!(range.start <= range.end && range.end <= chunk.len(), "published bytes");
            let memory = chunk.base().wrapping_add(range.start);
            libc::iovec { iov_base: memory.cast(), iov_len: range.len() }
        };
        let list: Vec<_> = parts.iter().map(part).collect();
        let memory = list.as_ptr().cast_mut().cast();
        let operation =
            Operation::new(OperationKind::WriteDurable, file, memory, list.len(), position);
        self.transfer(operation, file, Memory::Many { _parts: parts, _list: list })
    }

    /// Submits `operation`. It must refer only to `file` and `memory`, which its slot keeps alive
    /// until completion.
    fn transfer(
        self: &Rc<Self>,
        operation: Operation,
        file: &Rc<Descriptor>,
        memory: Memory,
    ) -> Transfer {
        let waiter = Waiter::Waiting(None);
        let slot = self.insert(Slot::Transfer { waiter, _memory: memory, _file: file.clone() });
        match &self.backend {
            Backend::Uring(ring) => self.push(ring, &uring::transfer(&operation, slot)),
            Backend::Epoll(epoll) => epoll.files.start(slot, operation),
            #[cfg(feature = "glommio")]
            #[expect(unsafe_code, reason = "the operation refers to its memory by pointer")]
            // SAFETY: the slot owns the memory until it completes. Published bytes do not change,
            // and only the reader accesses unpublished ones.
            Backend::Glommio(engine) => unsafe { engine.transfer(slot, operation, file.clone()) },
        }
        Transfer::new(self, slot)
    }

    /// Registers `source` for readiness notifications.
    pub(super) fn poll(&self, source: &Rc<Source>, direction: Direction) {
        match &self.backend {
            // Multishot for reading, one-shot for writing.
            Backend::Uring(ring) => {
                let slot = self.insert(Slot::Poll(source.clone(), direction));
                source.set_poll(direction, slot);
                self.push(ring, &uring::poll(source.raw(), direction, slot));
            }
            // One permanent registration covers both directions.
            Backend::Epoll(epoll) => {
                let slot = self.insert(Slot::Watch { source: source.clone(), cancelled: false });
                source.set_poll(Direction::In, slot);
                source.set_poll(Direction::Out, slot);
                self.watch(epoll, source.raw(), epoll::SOCKET, slot);
            }
            // One-shot for both directions.
            #[cfg(feature = "glommio")]
            Backend::Glommio(engine) => {
                let slot = self.insert(Slot::Poll(source.clone(), direction));
                source.set_poll(direction, slot);
                engine.poll(slot, source.clone(), direction);
            }
        }
    }

    /// Polls the eventfd `event`, so that signalling it wakes the event loop.
    pub(super) fn poll_wakeups(&self, event: &impl AsRawFd) {
        if self.polls_wakeups.replace(true) {
            return;
        }
        let event = event.as_raw_fd();
        let slot = self.insert(Slot::Wakeups(event));
        match &self.backend {
            Backend::Uring(ring) => self.push(ring, &uring::poll(event, Direction::In, slot)),
            Backend::Epoll(epoll) => self.watch(epoll, event, epoll::EVENT, slot),
            #[cfg(feature = "glommio")]
            Backend::Glommio(_) => unreachable!("glommio handles cross-thread wake-ups itself"),
        }
    }

    /// Adds a descriptor to the epoll set under a slot number. On failure the poll is cancelled, so
    /// that it is retried.
    fn watch(&self, epoll: &Epoll, file: RawFd, events: u32, slot: u32) {
        if let Err(error) = epoll.watch(file, events, slot.into()) {
            tracing::debug!(%error, "cannot add a socket to the epoll set; will retry");
            self.cancel(slot);
        }
    }

    /// Cancels a poll. Its final completion arrives in the next round.
    pub(super) fn cancel(&self, slot: u32) {
        match &self.backend {
            Backend::Uring(ring) => self.push(ring, &uring::cancel(slot)),
            Backend::Epoll(epoll) => {
                let Some(file) = self.slots.borrow_mut().end_watch(slot) else { return };
                // No more events are reported for the descriptor after this.
                epoll.unwatch(file);
                let last = Completion { slot: slot.into(), result: -libc::ECANCELED, more: false };
                self.reaped.borrow_mut().push(last);
            }
            #[cfg(feature = "glommio")]
            Backend::Glommio(engine) => {
                engine.cancel(slot);
                self.finish(slot, -libc::ECANCELED);
            }
        }
    }

    /// Queues an entry; submits first if the queue is full.
    fn push(&self, ring: &Uring, entry: &uring::Entry) {
        while !ring.push(entry) {
            self.enter(Wait::No);
        }
    }

    /// Processes pending cancellations now and releases their resources.
    pub(super) fn enter_for_cancelled(&self) {
        // The first call submits the cancellations; the second reaps their completions.
        self.enter(Wait::No);
        self.enter(Wait::No);
        self.dispatch();
    }

    pub(super) fn cancel_polls(&self) {
        let polls = self.slots.borrow().polls();
        polls.into_iter().for_each(|slot| self.cancel(slot));
    }

    /// Cancels all polls and waits until no operation is in flight.
    pub(super) fn drain(&self) {
        self.cancel_polls();
        while self.slots.borrow().has_in_flight() {
            self.enter(Wait::Event);
            // Clear the record of a blocked `io_submit`, or `enter` would spin instead of sleeping.
            self.take_blocked();
            self.dispatch();
        }
    }
}

impl Drop for Kernel {
    fn drop(&mut self) {
        self.drain();
    }
}
