//! File reads and writes without io_uring: Linux AIO, with a thread pool for operations that would
//! block.
//!
//! AIO passes reads, and overwrites of allocated blocks such as journal writes, straight to the
//! device. It rejects operations that would first have to wait for block allocation, a lock or
//! space in the device queue (`RWF_NOWAIT`); those run on the blocking pool. io_uring does the same
//! inside the kernel.
#![expect(unsafe_code, reason = "system calls with pointers")]

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::rc::Rc;
use std::slice;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use super::Completion;
use super::aio::{Aio, BATCH_MAX};
use super::transfer::{Operation, OperationKind};
use crate::Map;
use crate::real::blocking::BlockingPool;
use crate::real::clock;
use crate::real::cross_thread::LoopWaker;
use crate::recorder::{STALL_MIN, Span};

/// Maximum AIO operations in flight; the rest are queued. The limit for all processes of a host
/// together is 65,536 (`fs.aio-max-nr`).
const IN_FLIGHT_MAX: usize = 256;

pub(super) struct Files {
    /// Opened on the first operation. `None` if AIO is unavailable.
    aio: OnceCell<Option<Aio>>,
    use_aio: bool,
    queued: RefCell<VecDeque<(u32, Operation)>>,
    /// Operations in flight in AIO, by slot.
    submitted: RefCell<Map<u32, Operation>>,
    threads: Threads,
    /// A call of `io_submit` that took long, and the last slot that it submitted.
    long_submit: Cell<Option<(Span, u32)>>,
    /// The time for which the file system last blocked `io_submit`.
    pub(super) blocked: Cell<Option<Span>>,
}

impl Files {
    /// If `aio` is false, all operations run on the blocking pool.
    pub(super) fn new(aio: bool, loop_waker: &Arc<LoopWaker>, blocking: &Rc<BlockingPool>) -> Self {
        let finished = Arc::new(Finished {
            completions: Mutex::default(),
            any: AtomicBool::new(false),
            loop_waker: loop_waker.clone(),
        });
        Self {
            aio: OnceCell::new(),
            use_aio: aio,
            queued: RefCell::default(),
            submitted: RefCell::default(),
            long_submit: Cell::new(None),
            blocked: Cell::new(None),
            threads: Threads { blocking: blocking.clone(), finished },
        }
    }

    pub(super) fn start(&self, slot: u32, operation: Operation) {
        self.queued.borrow_mut().push_back((slot, operation));
    }

    /// Submits the queued operations. `register_eventfd` is called once, with the eventfd that
    /// completions signal.
    pub(super) fn submit(&self, register_eventfd: impl FnOnce(RawFd) -> io::Result<()>) {
        if self.queued.borrow().is_empty() {
            return;
        }
        let aio = self.aio.get_or_init(|| {
            let open = || Aio::new(IN_FLIGHT_MAX).and_then(|aio| register_eventfd(aio.event()).map(|()| aio));
            let opened = self.use_aio.then(open)?;
            opened.inspect_err(|error| tracing::debug!(%error, "Linux AIO is unavailable; using threads for file I/O")).ok()
        });
        let Some(aio) = aio else {
            // Pop one at a time: if no thread can be started, the work runs inline here.
            while let Some((slot, operation)) = self.next() {
                self.threads.start(slot, operation);
            }
            return;
        };
        while self.submitted.borrow().len() < IN_FLIGHT_MAX && !self.queued.borrow().is_empty() {
            let free_slots = IN_FLIGHT_MAX - self.submitted.borrow().len();
            let began = clock::now();
            // A single journal write is the usual case.
            let taken = match &*self.queued.borrow() {
                queued if queued.len() == 1 => aio.submit::<1>(queued.iter()),
                queued => aio.submit::<BATCH_MAX>(queued.iter().take(free_slots)),
            };
            match taken {
                Ok(count @ 1..) => {
                    let span = Span::new(began, clock::now());
                    for (slot, operation) in std::iter::from_fn(|| self.next()).take(count) {
                        if span.nanos() >= STALL_MIN {
                            self.long_submit.set(Some((span, slot)));
                        }
                        self.submitted.borrow_mut().insert(slot, operation);
                    }
                }
                // AIO rejected the first operation, so run it on a thread.
                _ => {
                    if let Some((slot, operation)) = self.next() {
                        self.threads.start(slot, operation);
                    }
                }
            }
        }
    }

    /// Sets `blocked` if the last [`Self::submit`] waited for the file system, as it does on a
    /// frozen one despite `RWF_NOWAIT`. A signal stops the thread only after the submission, so in
    /// that case the operation has completed meanwhile.
    pub(super) fn check_long_submit(&self, into: &mut Vec<Completion>) {
        if let Some((span, slot)) = self.long_submit.take() {
            self.reap(into);
            self.blocked.set(self.submitted.borrow().contains_key(&slot).then_some(span));
        }
    }

    fn next(&self) -> Option<(u32, Operation)> {
        self.queued.borrow_mut().pop_front()
    }

    /// Appends all available completions to `into`.
    pub(super) fn reap(&self, into: &mut Vec<Completion>) {
        if let Some(Some(aio)) = self.aio.get()
            && !self.submitted.borrow().is_empty()
        {
            aio.reap(|slot, result| {
                let operation = self.submitted.borrow_mut().remove(&slot);
                match operation {
                    Some(operation) if needs_blocking_retry(&operation, result) => {
                        self.threads.start(slot, operation);
                    }
                    _ => into.push(Completion { slot: slot.into(), result, more: false }),
                }
            });
        }
        self.threads.finished.take(into);
    }

    /// Whether threads have completed operations that were not yet reaped.
    pub(super) fn has_finished(&self) -> bool {
        self.threads.finished.any.load(Ordering::SeqCst)
    }
}

/// Whether AIO rejected the operation, or wrote only the part that did not block.
fn needs_blocking_retry(operation: &Operation, result: i32) -> bool {
    match (operation.kind, usize::try_from(result)) {
        (_, Err(_negative)) => result == -libc::EAGAIN || result == -libc::EOPNOTSUPP,
        // A short read is either the end of the file or is continued by the reader.
        (OperationKind::Read, Ok(_)) => false,
        (OperationKind::Write, Ok(done)) => done < operation.count as usize,
        (OperationKind::WriteDurable, Ok(done)) => {
            let parts = operation.memory.cast_const().cast::<libc::iovec>();
            // SAFETY: the slot keeps this list of `count` iovecs alive until the completion is
            // dispatched.
            let parts = unsafe { slice::from_raw_parts(parts, operation.count as usize) };
            done < parts.iter().map(|part| part.iov_len).sum()
        }
    }
}

/// The shard's blocking pool and the queue for its completions.
struct Threads {
    blocking: Rc<BlockingPool>,
    finished: Arc<Finished>,
}

struct Finished {
    completions: Mutex<Vec<Completion>>,
    any: AtomicBool,
    loop_waker: Arc<LoopWaker>,
}

impl Threads {
    fn start(&self, slot: u32, operation: Operation) {
        let (work, finished) = (Work(operation), self.finished.clone());
        self.blocking.start(Box::new(move || finished.put(slot, work.run())));
    }
}

impl Finished {
    /// All accesses are `SeqCst`: a shard that has consumed the wake-up sees `any` set, and a shard
    /// that is going to sleep sees the wake-up.
    fn put(&self, slot: u32, result: i32) {
        let completion = Completion { slot: slot.into(), result, more: false };
        self.completions.lock().unwrap_or_else(PoisonError::into_inner).push(completion);
        self.any.store(true, Ordering::SeqCst);
        self.loop_waker.notify();
    }

    fn take(&self, into: &mut Vec<Completion>) {
        if self.any.load(Ordering::SeqCst) {
            // Clear the flag first, so that a later `put` sets it again.
            self.any.store(false, Ordering::SeqCst);
            into.append(&mut self.completions.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }
}

/// An operation that is sent to a pool thread.
struct Work(Operation);

// SAFETY: the operation's slot owns the memory it points to and is kept until the thread posts the
// completion. Until then no other code writes that memory or reads the part being written.
unsafe impl Send for Work {}

impl Work {
    fn run(self) -> i32 {
        let Self(Operation { kind, file, memory, count, position }) = self;
        let (bytes, position) = (count as usize, position as libc::off_t);
        loop {
            // SAFETY: the slot keeps the file open and owns `count` bytes at `memory`, or a list of
            // `count` iovecs and their buffers.
            let done = unsafe {
                match kind {
                    OperationKind::Read => libc::pread(file, memory.cast(), bytes, position),
                    OperationKind::Write => libc::pwrite(file, memory.cast(), bytes, position),
                    OperationKind::WriteDurable => {
                        let parts = memory.cast_const().cast();
                        libc::pwritev2(file, parts, count as i32, position, libc::RWF_DSYNC)
                    }
                }
            };
            if done >= 0 {
                // Fits in an `i32`: the kernel transfers at most 2 GiB minus one page per call.
                return done as i32;
            }
            let error = io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO);
            if error != libc::EINTR {
                return -error;
            }
        }
    }
}
