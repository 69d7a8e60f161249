//! Bindings for Linux AIO (`linux/aio_abi.h`, `fs/aio.c`), for which libc has no wrappers.
#![expect(unsafe_code, reason = "system calls with pointers, and memory that the kernel writes")]

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicU32, Ordering};

use super::transfer::{Operation, OperationKind};
use crate::real::signal::event;

/// Maximum number of operations submitted with one system call.
pub(super) const BATCH_MAX: usize = 32;

const READ: u16 = 0;
const WRITE: u16 = 1;
const WRITE_LIST: u16 = 8;
/// Flag in [`Request::flags`]: signal an eventfd on completion.
const SIGNAL_EVENTFD: u32 = 1;

/// `struct iocb` on a little-endian machine.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Request {
    slot: u64,
    key: u32,
    rw_flags: i32,
    opcode: u16,
    priority: i16,
    file: u32,
    memory: u64,
    count: u64,
    position: i64,
    reserved: u64,
    flags: u32,
    event: u32,
}

const _: () = assert!(size_of::<Request>() == 64 && cfg!(target_endian = "little"));

/// `struct io_event`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Event {
    slot: u64,
    request: u64,
    result: i64,
    more: i64,
}

/// `struct aio_ring`: the header of the completion ring that the kernel maps into the process; the
/// events follow it. User space may consume events directly, as fio, QEMU and Seastar do.
#[repr(C)]
struct Ring {
    id: u32,
    count: u32,
    head: AtomicU32,
    tail: AtomicU32,
    magic: u32,
    compatible: u32,
    incompatible: u32,
    header_bytes: u32,
}

/// Magic number of a ring with this layout. Linux-compatible systems may leave the ring empty.
const MAGIC: u32 = 0xa10a_10a1;

pub(super) struct Aio {
    /// The AIO context id, which is also the address of its ring.
    context: usize,
    event: OwnedFd,
}

impl Aio {
    /// Creates a context for up to `max_in_flight` concurrent operations.
    pub(super) fn new(max_in_flight: usize) -> io::Result<Self> {
        let event = event()?;
        let mut context = 0_usize;
        // SAFETY: `context` is valid for writing the context id.
        check(unsafe { libc::syscall(libc::SYS_io_setup, max_in_flight, &raw mut context) })?;
        Ok(Self { context, event })
    }

    /// The eventfd that every completion signals.
    pub(super) fn event(&self) -> RawFd {
        self.event.as_raw_fd()
    }

    /// Submits up to `N` operations until the kernel rejects one, and returns the number accepted.
    /// An error refers to the first operation. Buffers and files must stay valid until
    /// [`Aio::reap`] reports the completion.
    pub(super) fn submit<'a, const N: usize>(
        &self,
        operations: impl Iterator<Item = &'a (u32, Operation)>,
    ) -> io::Result<usize> {
        let mut requests = [Request::default(); N];
        let mut list = [std::ptr::null_mut::<Request>(); N];
        let mut count = 0;
        for ((request, pointer), (slot, operation)) in
            requests.iter_mut().zip(&mut list).zip(operations)
        {
            *request = self.request(*slot, operation);
            *pointer = request;
            count += 1;
        }
        // SAFETY: `list` points to `count` valid requests, which the kernel copies before the call
        // returns.
        let taken =
            unsafe { libc::syscall(libc::SYS_io_submit, self.context, count, list.as_mut_ptr()) };
        check(taken)
    }

    fn request(&self, slot: u32, operation: &Operation) -> Request {
        let (opcode, durable) = match operation.kind {
            OperationKind::Read => (READ, 0),
            OperationKind::Write => (WRITE, 0),
            OperationKind::WriteDurable => (WRITE_LIST, libc::RWF_DSYNC),
        };
        Request {
            slot: slot.into(),
            // Fail with EAGAIN instead of blocking the shard.
            rw_flags: durable | libc::RWF_NOWAIT,
            opcode,
            file: operation.file as u32,
            memory: operation.memory.expose_provenance() as u64,
            count: operation.count.into(),
            position: operation.position as i64,
            flags: SIGNAL_EVENTFD,
            event: self.event.as_raw_fd() as u32,
            ..Request::default()
        }
    }

    /// Calls `on_completion` with the slot and result of each completed operation.
    pub(super) fn reap(&self, mut on_completion: impl FnMut(u32, i32)) {
        let start = std::ptr::with_exposed_provenance::<Ring>(self.context);
        // SAFETY: the kernel keeps the ring mapped at this address until `io_destroy`, and the
        // fields it modifies are atomics.
        let ring = unsafe { &*start };
        if ring.magic != MAGIC || ring.incompatible != 0 {
            return self.reap_with_syscall(on_completion);
        }
        // SAFETY: the event array starts `header_bytes` into the same mapping.
        let events = unsafe { start.byte_add(ring.header_bytes as usize) }.cast::<Event>();
        let mut head = ring.head.load(Ordering::Relaxed);
        while head != ring.tail.load(Ordering::Acquire) {
            // SAFETY: `head < count`, so the read is in bounds, and the kernel has initialized all
            // events before `tail`.
            let event = unsafe { events.add(head as usize).read() };
            head = (head + 1) % ring.count;
            // Release the entry to the kernel.
            ring.head.store(head, Ordering::Release);
            on_completion(event.slot as u32, event.result as i32);
        }
    }

    /// Like `reap`, but uses the `io_getevents` system call.
    fn reap_with_syscall(&self, mut on_completion: impl FnMut(u32, i32)) {
        let (mut events, no_wait) =
            ([Event::default(); BATCH_MAX], libc::timespec { tv_sec: 0, tv_nsec: 0 });
        loop {
            let (max_events, limit) = (events.len(), &raw const no_wait);
            // SAFETY: `events` is valid for writing `max_events` events, and the timeout outlives
            // the call.
            let count = unsafe {
                let events = events.as_mut_ptr();
                libc::syscall(
                    libc::SYS_io_getevents,
                    self.context,
                    0_usize,
                    max_events,
                    events,
                    limit,
                )
            };
            let count = check(count).unwrap_or_default();
            events[..count]
                .iter()
                .for_each(|event| on_completion(event.slot as u32, event.result as i32));
            if count < max_events {
                return;
            }
        }
    }
}

impl Drop for Aio {
    fn drop(&mut self) {
        // SAFETY: the context is not used after this call, which waits for operations in flight.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.context) };
    }
}

fn check(outcome: libc::c_long) -> io::Result<usize> {
    usize::try_from(outcome).map_err(|_negative| io::Error::last_os_error())
}
