//! Socket polls and file operations on glommio's reactor.
//!
//! Each operation is a glommio task of its own, because dropping one of glommio's futures cancels
//! its operation. A write whose caller has gone therefore completes, as on the default engine.
#![expect(unsafe_code, reason = "copies between glommio's buffers and the memory of a slot")]

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::rc::Rc;
use std::slice;

use glommio::GlommioError;
use glommio::io::{DmaFile, PollableFd};

use super::Engine;
use super::tasks::{Scheduler, cancellable};
use crate::OpenOptions;
use crate::real::disk::Descriptor;
use crate::real::kernel::{Operation, OperationKind};
use crate::real::source::{Direction, Source};
use crate::sync::oneshot;

impl Engine {
    fn running(&self) -> Rc<Scheduler> {
        self.scheduler().expect("I/O starts only in tasks, and tasks run only in the executor")
    }

    /// Completes `slot` once `source` is ready for `direction`.
    pub(in crate::real) fn poll(&self, slot: u32, source: Rc<Source>, direction: Direction) {
        let scheduler = self.running();
        let finisher = scheduler.clone();
        let (cancel, poll) = cancellable(async move {
            let outcome = wait_until_ready(&source, direction).await;
            finisher.polls.borrow_mut().remove(&slot);
            finisher.world.0.kernel.finish(slot, outcome.map_or_else(|it| -errno(&it), |()| 0));
        });
        scheduler.polls.borrow_mut().insert(slot, cancel);
        scheduler.start_operation(poll);
    }

    /// Cancels the poll in `slot`. The caller completes the slot.
    pub(in crate::real) fn cancel(&self, slot: u32) {
        self.running().polls.borrow_mut().remove(&slot);
    }

    /// Starts a read or write, and completes `slot` with its byte count or negated errno.
    ///
    /// # Safety
    /// The memory of `operation` must stay valid until `slot` completes. No other code may write to
    /// it meanwhile, nor read the target of a read.
    pub(in crate::real) unsafe fn transfer(
        &self,
        slot: u32,
        operation: Operation,
        file: Rc<Descriptor>,
    ) {
        let scheduler = self.running();
        let kernel = scheduler.world.0.kernel.clone();
        scheduler.start_operation(async move {
            // SAFETY: the caller keeps the memory valid until the slot completes, below.
            let outcome = unsafe { transfer(file.dma_file(), operation) }.await;
            drop(file);
            // Linux transfers less than 2 GiB per call.
            kernel.finish(slot, outcome.map_or_else(|it| -errno(&it), |count| count as i32));
        });
    }

    /// Opens `file` again as a glommio file. It is named by its descriptor, because glommio accepts
    /// only a path and requires that path to remain valid throughout the call.
    pub(in crate::real) async fn reopen(
        &self,
        file: OwnedFd,
        options: OpenOptions,
    ) -> io::Result<DmaFile> {
        let (sender, receiver) = oneshot();
        self.running().start_operation(async move {
            let opened = glommio::io::OpenOptions::new()
                .read(true)
                .write(options.write)
                .custom_flags(if options.synchronous { libc::O_DSYNC } else { 0 })
                .dma_open(format!("/proc/self/fd/{}", file.as_raw_fd()))
                .await;
            // If the caller has gone, this closes the file.
            drop(sender.send(opened));
        });
        let opened = receiver.await.expect("operations run to completion");
        opened.map_err(|error| io::Error::from_raw_os_error(errno(&error)))
    }

    /// Closes `file`, whether or not the returned future is polled.
    pub(in crate::real) fn close(
        &self,
        file: DmaFile,
    ) -> impl Future<Output = io::Result<()>> + use<> {
        let (sender, receiver) = oneshot();
        // After the executor has ended, dropping the file closes it.
        if let Some(scheduler) = self.scheduler() {
            let world = scheduler.world.clone();
            scheduler.start_operation(async move {
                // The last close of a deleted file frees its blocks. A duplicate moves that from
                // the shard's thread to the blocking pool.
                let last = file.as_fd().try_clone_to_owned();
                let closed = file.close().await;
                drop(world.blocking(move || drop(last)).await);
                drop(sender.send(closed));
            });
        }
        async { Ok(receiver.await.unwrap_or(Ok(()))?) }
    }
}

async fn wait_until_ready(source: &Source, direction: Direction) -> glommio::Result<(), ()> {
    let socket = PollableFd::new(source.raw())?;
    match direction {
        Direction::In => socket.readable().await,
        Direction::Out => socket.writable().await,
    }
}

/// Performs `operation` through a glommio buffer: glommio cannot use memory that it did not
/// allocate. Returns the number of bytes transferred.
///
/// # Safety
/// As for [`Engine::transfer`], until the future completes.
async unsafe fn transfer(file: &DmaFile, operation: Operation) -> glommio::Result<usize, ()> {
    let Operation { kind, memory, position, .. } = operation;
    let count = operation.count as usize;
    match kind {
        OperationKind::Read => {
            let read = file.read_at_aligned(position, count).await?;
            assert!(read.len() <= count, "a read returns no more than was requested");
            // SAFETY: `memory` is valid for writing `count` bytes and is not glommio's buffer.
            unsafe { memory.copy_from_nonoverlapping(read.as_ptr(), read.len()) };
            Ok(read.len())
        }
        OperationKind::Write => {
            // SAFETY: `memory` points to `count` published bytes.
            write(file, &[unsafe { slice::from_raw_parts(memory, count) }], position).await
        }
        OperationKind::WriteDurable => {
            // SAFETY: `memory` points to `count` iovecs.
            let list = unsafe { slice::from_raw_parts(memory.cast::<libc::iovec>(), count) };
            let part = |part: &libc::iovec| {
                // SAFETY: each iovec describes published bytes.
                unsafe { slice::from_raw_parts(part.iov_base.cast::<u8>(), part.iov_len) }
            };
            let written = write(file, &list.iter().map(part).collect::<Vec<_>>(), position).await?;
            // glommio has no `RWF_DSYNC`. A failed sync fails the write and is not retried.
            file.fdatasync().await?;
            Ok(written)
        }
    }
}

async fn write(file: &DmaFile, parts: &[&[u8]], position: u64) -> glommio::Result<usize, ()> {
    let count = parts.iter().map(|part| part.len()).sum();
    if count == 0 {
        return Ok(0);
    }
    let mut buffer = file.alloc_dma_buffer(count);
    let mut target = buffer.as_mut_ptr();
    for part in parts {
        // SAFETY: the new buffer has the total length of the parts. It is uninitialized, so it is
        // written through a pointer.
        unsafe { target.copy_from_nonoverlapping(part.as_ptr(), part.len()) };
        target = target.wrapping_add(part.len());
    }
    file.write_at(buffer, position).await
}

fn errno(error: &GlommioError<()>) -> i32 {
    error.raw_os_error().unwrap_or(libc::EIO)
}
