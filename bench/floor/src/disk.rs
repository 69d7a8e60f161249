//! The data file and its aligned write buffers.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::ring::{Ring, Write};

/// Maximum size of one write.
const BUFFER_BYTES: usize = 256 * 1024;
const BUFFERS: usize = 32;
const BLOCK_BYTES: usize = 4096;
/// Size of the file, which is written circularly.
const FILE_BYTES: u64 = 1 << 30;
/// Maximum number of writes in flight before a partially filled buffer has to wait. Two keep the
/// device busy.
const GROUPS_MAX: u64 = 2;

/// Collects appends in buffers and writes the buffers to the file.
pub(crate) struct Disk {
    file: File,
    durable: bool,
    buffers: Vec<&'static mut [u8]>,
    /// Number of bytes in the current buffer.
    filled: usize,
    /// Sequence number of the next write. Its buffer, the current one, is `next % BUFFERS`.
    next: u64,
    /// All writes with a lower sequence number have completed.
    done: u64,
    /// Writes that completed out of order, indexed by sequence number modulo `BUFFERS`.
    ahead: [bool; BUFFERS],
    file_offset: u64,
}

impl Disk {
    /// Opens the file and pre-writes all its blocks, so that later writes do not change its
    /// extents.
    pub(crate) fn open(path: &Path, durable: bool) -> io::Result<Self> {
        let mut file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .custom_flags(libc::O_DIRECT)
            .open(path)?;
        let mut buffers: Vec<&'static mut [u8]> = (0..BUFFERS).map(|_| aligned()).collect();
        if file.metadata()?.len() < FILE_BYTES {
            for _ in 0..FILE_BYTES / BUFFER_BYTES as u64 {
                file.write_all(buffers[0])?;
            }
            file.sync_all()?;
        }
        // Touch the buffers now to avoid page faults under load.
        for buffer in &mut buffers {
            buffer.fill(0);
        }
        Ok(Self {
            file,
            durable,
            buffers,
            filled: 0,
            next: 0,
            done: 0,
            ahead: [false; BUFFERS],
            file_offset: 0,
        })
    }

    /// Registers the buffers with io_uring.
    pub(crate) fn register(&self, ring: &Ring) -> io::Result<()> {
        ring.register(&self.buffers)
    }

    /// Whether `bytes` bytes fit into the free buffers.
    pub(crate) fn has_capacity(&self, bytes: usize) -> bool {
        let free = BUFFERS as u64 - (self.next - self.done);
        bytes <= (free as usize * BUFFER_BYTES).saturating_sub(self.filled)
    }

    /// Copies a batch into the buffers, which must have capacity. Returns the sequence number of
    /// the write that contains the end of the batch.
    pub(crate) fn append(&mut self, ring: &mut Ring, mut batch: &[u8]) -> io::Result<u64> {
        let mut last = self.next;
        while !batch.is_empty() {
            let index = (self.next % BUFFERS as u64) as usize;
            let count = batch.len().min(BUFFER_BYTES - self.filled);
            let (now, rest) = batch.split_at(count);
            self.buffers[index][self.filled..self.filled + count].copy_from_slice(now);
            batch = rest;
            self.filled += count;
            last = self.next;
            if self.filled == BUFFER_BYTES {
                self.submit(ring)?;
            }
        }
        Ok(last)
    }

    /// Submits the current buffer if responses are waiting for it and fewer than `GROUPS_MAX`
    /// writes are in flight.
    pub(crate) fn flush(&mut self, ring: &mut Ring) -> io::Result<()> {
        if self.durable && self.filled > 0 && self.next - self.done < GROUPS_MAX {
            self.submit(ring)?;
        }
        Ok(())
    }

    fn submit(&mut self, ring: &mut Ring) -> io::Result<()> {
        let index = (self.next % BUFFERS as u64) as usize;
        let bytes = self.filled.next_multiple_of(BLOCK_BYTES);
        if self.file_offset + bytes as u64 > FILE_BYTES {
            self.file_offset = 0;
        }
        ring.write(&Write {
            fd: self.file.as_raw_fd(),
            offset: self.file_offset,
            bytes: &self.buffers[index][..bytes],
            buffer: index as u16,
            durable: self.durable,
            number: self.next as u32,
        })?;
        self.file_offset += bytes as u64;
        self.next += 1;
        self.filled = 0;
        Ok(())
    }

    /// Records the completion of a write.
    pub(crate) fn written(&mut self, number: u32, result: i32) -> io::Result<()> {
        if result <= 0 || !(result as usize).is_multiple_of(BLOCK_BYTES) {
            return Err(io::Error::from_raw_os_error(result.saturating_neg()));
        }
        self.ahead[number as usize % BUFFERS] = true;
        // Advance in sequence order, so that responses stay ordered even if the device completes
        // writes out of order.
        while self.done < self.next {
            let ended = &mut self.ahead[(self.done % BUFFERS as u64) as usize];
            if !std::mem::take(ended) {
                break;
            }
            self.done += 1;
        }
        Ok(())
    }

    /// Whether the response for a batch in write `number` may be sent.
    pub(crate) fn may_respond(&self, number: u64) -> bool {
        !self.durable || number < self.done
    }
}

/// A buffer on a block boundary, for the life of the process.
fn aligned() -> &'static mut [u8] {
    let memory = vec![0; BUFFER_BYTES + BLOCK_BYTES].leak();
    let start = memory.as_ptr().align_offset(BLOCK_BYTES);
    &mut memory[start..start + BUFFER_BYTES]
}
