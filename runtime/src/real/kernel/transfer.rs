//! File read and write operations, and the future that awaits them.

use std::future::Future;
use std::io;
use std::os::fd::RawFd;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use super::Kernel;
use super::slots::{Slot, Waiter};
use crate::real::disk::Descriptor;

/// A read or write to submit. Its slot owns the file and memory that it refers to.
#[derive(Clone, Copy)]
pub(in crate::real) struct Operation {
    pub(in crate::real) kind: OperationKind,
    pub(in crate::real) file: RawFd,
    pub(in crate::real) memory: *mut u8,
    /// Buffer length in bytes, or the number of iovecs for a vectored write.
    pub(in crate::real) count: u32,
    pub(in crate::real) position: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::real) enum OperationKind {
    Read,
    Write,
    /// A vectored write that completes when the data is durable.
    WriteDurable,
}

impl Operation {
    pub(super) fn new(
        kind: OperationKind,
        file: &Descriptor,
        memory: *mut u8,
        count: usize,
        position: u64,
    ) -> Self {
        Self { kind, file: file.raw(), memory, count: count as u32, position }
    }
}

/// A future for a read or write in flight. Dropping it discards the result but does not cancel the
/// operation.
pub(crate) struct Transfer {
    kernel: Rc<Kernel>,
    slot: Option<u32>,
}

impl Transfer {
    pub(super) fn new(kernel: &Rc<Kernel>, slot: u32) -> Self {
        Self { kernel: kernel.clone(), slot: Some(slot) }
    }
}

impl Future for Transfer {
    type Output = io::Result<usize>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let number = self.slot.expect("polled after completion");
        let mut slots = self.kernel.slots.borrow_mut();
        let Slot::Transfer { waiter, .. } = slots.at(number) else {
            unreachable!("the slot lives until this future has its result")
        };
        let Waiter::Done(result) = waiter else {
            *waiter = Waiter::Waiting(Some(context.waker().clone()));
            return Poll::Pending;
        };
        let result = *result;
        let held = slots.remove(number);
        drop(slots);
        drop(held);
        self.slot = None;
        Poll::Ready(
            usize::try_from(result).map_err(|_negative| io::Error::from_raw_os_error(-result)),
        )
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        let Some(number) = self.slot else { return };
        let mut slots = self.kernel.slots.borrow_mut();
        if let Slot::Transfer { waiter, .. } = slots.at(number)
            && !matches!(waiter, Waiter::Done(_))
        {
            *waiter = Waiter::Dropped;
            return;
        }
        let held = slots.remove(number);
        drop(slots);
        drop(held);
    }
}
