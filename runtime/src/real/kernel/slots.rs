//! Slots, which own the resources that the kernel uses while an operation or poll is in flight.

use std::ops::Range;
use std::os::fd::RawFd;
use std::rc::Rc;
use std::task::Waker;

use crate::Chunk;
use crate::real::disk::Descriptor;
use crate::real::source::{Direction, Source};

/// A slab of slots. A completion identifies its slot by index.
#[derive(Default)]
pub(super) struct Slots {
    all: Vec<Slot>,
    free: Vec<u32>,
}

pub(super) enum Slot {
    Free,
    /// A read or write.
    Transfer {
        waiter: Waiter,
        /// Keeps the buffers alive while the kernel uses them.
        _memory: Memory,
        _file: Rc<Descriptor>,
    },
    /// An io_uring poll for one direction, multishot or one-shot.
    Poll(Rc<Source>, Direction),
    /// An epoll registration for both directions.
    Watch {
        source: Rc<Source>,
        /// The registration was cancelled and its final completion is pending.
        cancelled: bool,
    },
    /// The poll on the eventfd for cross-thread wake-ups. The eventfd's owner keeps it open.
    Wakeups(RawFd),
}

/// The buffers that the kernel reads or writes for an operation.
pub(super) enum Memory {
    One {
        _chunk: Chunk,
    },
    /// The chunks of a vectored write and their iovec list.
    Many {
        _parts: Vec<(Chunk, Range<usize>)>,
        _list: Vec<libc::iovec>,
    },
}

pub(super) enum Waiter {
    Waiting(Option<Waker>),
    Done(i32),
    /// The future was dropped. The slot is freed on completion.
    Dropped,
}

impl Slots {
    pub(super) fn at(&mut self, number: u32) -> &mut Slot {
        &mut self.all[number as usize]
    }

    pub(super) fn insert(&mut self, slot: Slot) -> u32 {
        if let Some(number) = self.free.pop() {
            self.all[number as usize] = slot;
            return number;
        }
        self.all.push(slot);
        u32::try_from(self.all.len() - 1).expect("far fewer operations fit in memory")
    }

    pub(super) fn remove(&mut self, number: u32) -> Slot {
        self.free.push(number);
        std::mem::replace(&mut self.all[number as usize], Slot::Free)
    }

    /// Whether any operation or poll is in flight.
    pub(super) fn has_in_flight(&self) -> bool {
        let ended = |slot: &Slot| {
            matches!(slot, Slot::Free | Slot::Transfer { waiter: Waiter::Done(_), .. })
        };
        !self.all.iter().all(ended)
    }

    /// The slot numbers of all polls.
    pub(super) fn polls(&self) -> Vec<u32> {
        let is_poll =
            |slot: &Slot| matches!(slot, Slot::Poll(..) | Slot::Watch { .. } | Slot::Wakeups(_));
        let numbered = self.all.iter().zip(0..);
        numbered.filter(|(slot, _)| is_poll(slot)).map(|(_, number)| number).collect()
    }

    /// Marks an epoll registration as cancelled and returns its descriptor, or `None` if it already
    /// was.
    pub(super) fn end_watch(&mut self, number: u32) -> Option<RawFd> {
        match self.at(number) {
            Slot::Watch { cancelled: true, .. } => None,
            Slot::Watch { source, cancelled } => {
                *cancelled = true;
                Some(source.raw())
            }
            Slot::Wakeups(event) => Some(*event),
            Slot::Free | Slot::Transfer { .. } | Slot::Poll(..) => {
                unreachable!("with epoll, only registrations can be cancelled")
            }
        }
    }
}
