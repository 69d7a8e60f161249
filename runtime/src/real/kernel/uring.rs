//! The io_uring backend. A single system call submits operations, reaps completions and sleeps.
#![expect(unsafe_code, reason = "submission queue entries contain raw pointers")]

use std::cell::RefCell;
use std::io;
use std::os::fd::RawFd;

use io_uring::types::{Fd, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue};

use super::setup::{self, Setup};
use super::transfer::{Operation, OperationKind};
use super::{Completion, NO_SLOT, Wait};
use crate::real::machine::UringUnavailable;
use crate::real::source::Direction;

/// A submission queue entry. Only the functions in this module can create one, so callers cannot
/// submit pointers to arbitrary memory.
pub(super) struct Entry(squeue::Entry);

pub(super) struct Uring {
    io: RefCell<IoUring>,
    /// The kernel supports `NO_IOWAIT`, so that waiting for events is not accounted as iowait.
    no_iowait: bool,
}

impl Uring {
    /// Opens a ring and tests it, because a seccomp profile may allow setup but block
    /// `io_uring_enter`.
    pub(super) fn new(setup: Setup) -> Result<Self, UringUnavailable> {
        let mut io = setup::open(setup).map_err(UringUnavailable::from_error)?;
        let params = io.params();
        // Multishot poll (Linux 5.13) has no feature flag. Check for resource tagging, which was
        // added in the same release.
        let complete = params.is_feature_nodrop()
            && params.is_feature_ext_arg()
            && params.is_feature_resource_tagging();
        if !complete {
            return Err(UringUnavailable::OldKernel);
        }
        let no_iowait = params.is_feature_no_iowait();
        probe(&mut io).map_err(UringUnavailable::from_error)?;
        Ok(Self { io: RefCell::new(io), no_iowait })
    }

    /// Submits queued entries. Skips the system call if there is nothing to submit, reap or wait
    /// for.
    pub(super) fn enter(&self, wait: Wait) {
        let mut io = self.io.borrow_mut();
        let queue = io.submission();
        let has_pending_work = queue.taskrun() || queue.cq_overflow();
        let idle = queue.is_empty() && !has_pending_work;
        drop(queue);
        let entered = if wait == Wait::No && idle { Ok(0) } else { self.enter_kernel(&io, wait) };
        if let Err(error) = entered {
            // Timeout, interruption, low memory and completion queue overflow are transient; the
            // next round retries.
            let transient = [libc::ETIME, libc::EINTR, libc::EAGAIN, libc::EBUSY, libc::ENOMEM];
            let is_transient = error.raw_os_error().is_some_and(|code| transient.contains(&code));
            assert!(is_transient, "io_uring_enter failed with a fatal error: {error}");
        }
    }

    /// Drains the completion queue into `into`.
    pub(super) fn reap(&self, into: &mut Vec<Completion>) {
        into.extend(self.io.borrow_mut().completion().map(|entry| Completion {
            slot: entry.user_data(),
            result: entry.result(),
            more: cqueue::more(entry.flags()),
        }));
    }

    fn enter_kernel(&self, io: &IoUring, wait: Wait) -> io::Result<usize> {
        let flags = if self.no_iowait { EnterFlags::NO_IOWAIT } else { EnterFlags::empty() };
        match wait {
            Wait::No => io.submitter().submit(),
            Wait::Event => io.submitter().submit_with_args_and_flags(1, &SubmitArgs::new(), flags),
            Wait::AtMost(time) => {
                let time = Timespec::from(time);
                let arguments = SubmitArgs::new().timespec(&time);
                io.submitter().submit_with_args_and_flags(1, &arguments, flags)
            }
        }
    }

    /// Whether a completion is pending, checked without a system call.
    pub(super) fn has_events(&self) -> bool {
        let mut io = self.io.borrow_mut();
        let has_pending_work = io.submission().taskrun();
        has_pending_work || !io.completion().is_empty()
    }

    /// Queues an entry; false if the queue is full.
    pub(super) fn push(&self, Entry(entry): &Entry) -> bool {
        // SAFETY: a transfer's slot owns the memory it points to until its last completion
        // (`Kernel::transfer`). Other entries contain no pointers.
        unsafe { self.io.borrow_mut().submission().push(entry) }.is_ok()
    }
}

/// Tests the ring by submitting a no-op and a 1 ns timeout.
fn probe(io: &mut IoUring) -> io::Result<()> {
    let pause = Timespec::new().nsec(1);
    let entries = [opcode::Nop::new().build(), opcode::Timeout::new(&raw const pause).build()];
    // SAFETY: `pause` stays valid until both entries have completed or the ring is closed.
    unsafe { io.submission().push_multiple(&entries) }.map_err(io::Error::other)?;
    let mut ended = 0;
    while ended < entries.len() {
        match io.submit_and_wait(entries.len() - ended) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
        for entry in io.completion() {
            if entry.result() != 0 && entry.result() != -libc::ETIME {
                return Err(io::Error::from_raw_os_error(-entry.result()));
            }
            ended += 1;
        }
    }
    Ok(())
}

pub(super) fn transfer(operation: &Operation, slot: u32) -> Entry {
    let Operation { kind, file, memory, count, position } = *operation;
    let entry = match kind {
        OperationKind::Read => opcode::Read::new(Fd(file), memory, count).offset(position).build(),
        OperationKind::Write => {
            opcode::Write::new(Fd(file), memory, count).offset(position).build()
        }
        OperationKind::WriteDurable => {
            opcode::Writev::new(Fd(file), memory.cast_const().cast(), count)
                .offset(position)
                .rw_flags(libc::RWF_DSYNC)
                .build()
        }
    };
    Entry(entry.user_data(slot.into()))
}

/// Builds a poll entry: multishot for reading, one-shot for writing.
pub(super) fn poll(file: RawFd, direction: Direction, slot: u32) -> Entry {
    let (events, multishot) = match direction {
        Direction::In => (libc::POLLIN | libc::POLLRDHUP, true),
        Direction::Out => (libc::POLLOUT, false),
    };
    let entry = opcode::PollAdd::new(Fd(file), events as u32).multi(multishot).build();
    Entry(entry.user_data(slot.into()))
}

pub(super) fn cancel(slot: u32) -> Entry {
    // POLL_REMOVE is not used because it fails if the poll is about to fire. The cancel's own
    // completion is ignored; the cancelled poll's completion has all the information.
    Entry(opcode::AsyncCancel::new(slot.into()).build().user_data(NO_SLOT))
}
