//! Buffers the bytes received from a peer until they form a complete frame.
//!
//! Memory is granted according to the peer's history: the first read gets 4 KiB, and a frame may
//! reserve at once as much as the peer's largest completed frame, or otherwise as much as has
//! already arrived. A frame over 64 KiB acquires its full size from the shard's request memory
//! before the buffer grows.
//!
//! A large frame with records gets a dedicated buffer in which the records are block-aligned, so
//! the log can keep them without copying. This requires that the peer has completed a frame at
//! least half as large.

use std::future::pending;
use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use runtime::recorder::Span;
use runtime::sync::{Permit, Semaphore};
use runtime::{Frame, World};
use security::stream::Receiver;

use super::CloseReason;
use storage::limits::ZERO_COPY_MIN_BYTES;

/// The initial buffer capacity, which an idle connection also keeps.
const CAPACITY_MIN: usize = 4 * 1024;
/// Maximum read-ahead capacity beyond the current frame.
const READ_AHEAD_MAX: usize = 64 * 1024;
/// Beyond this size, a buffer grows to its whole frame, because each doubling would copy it.
const DOUBLING_BYTES_MAX: usize = 4 << 20;
/// The largest frame with a dedicated buffer, all of whose pages are faulted in at once.
const DEDICATED_BYTES_MAX: usize = 32 << 20;
/// An empty buffer larger than this is released when the connection is idle.
const IDLE_BYTES: usize = 256 * 1024;
/// Idle time after which a large empty buffer is released.
const SHRINK_AFTER: Duration = Duration::from_secs(5);

/// The state of the first frame in the buffer.
pub(super) enum NextFrame {
    /// A complete frame, removed from the buffer.
    Frame(Bytes),
    /// An incomplete frame: `have` of `total` bytes have arrived.
    Part { have: usize, total: usize },
    /// The buffer is empty.
    Empty,
}

/// Upper estimate of how much of a frame has arrived when `have` bytes have been read. The kernel
/// holds further bytes until there are enough for a read: see [`Receiver::expect`].
fn estimate_arrived(have: usize, total: usize) -> usize {
    (have + READ_AHEAD_MAX).min(total)
}

/// A connection's receive buffer.
pub(super) struct ReceiveBuffer {
    buffer: BytesMut,
    /// The current frame, if it has a dedicated buffer; `buffer` is then empty.
    large: Option<Frame>,
    /// Whether the last frame had a dedicated buffer. The next one probably will too, so read ahead
    /// less: those bytes would have to be copied.
    was_large: bool,
    trusted_bytes: usize,
    /// Bytes still missing from the buffered frame, or 0 unless the peer has completed a frame this
    /// large before.
    missing: usize,
    permit: Option<Permit>,
}

impl ReceiveBuffer {
    /// Creates an empty buffer, which allocates nothing before the first read.
    pub(super) fn new() -> Self {
        Self {
            buffer: BytesMut::new(),
            large: None,
            was_large: false,
            trusted_bytes: CAPACITY_MIN,
            missing: 0,
            permit: None,
        }
    }

    /// Whether bytes have arrived that [`Self::take`] has not returned yet.
    pub(super) fn has_more(&self) -> bool {
        !self.buffer.is_empty() || self.large.is_some()
    }

    /// Takes the next frame. `measure` returns a frame's total length given its first bytes.
    pub(super) fn take(
        &mut self,
        measure: impl FnOnce(&[u8]) -> Result<Option<usize>, CloseReason>,
    ) -> Result<NextFrame, CloseReason> {
        if let Some(large) = self.large.take() {
            let (have, total) = (large.received(), large.bytes());
            if have < total {
                self.large = Some(large);
                return Ok(NextFrame::Part { have: estimate_arrived(have, total), total });
            }
            self.trusted_bytes = self.trusted_bytes.max(total);
            return Ok(NextFrame::Frame(large.finish()));
        }
        let have = self.buffer.len();
        if have == 0 {
            self.permit = None;
            return Ok(NextFrame::Empty);
        }
        match measure(&self.buffer)? {
            Some(total) if have >= total => {
                self.trusted_bytes = self.trusted_bytes.max(total);
                self.was_large = false;
                Ok(NextFrame::Frame(self.buffer.split_to(total).freeze()))
            }
            Some(total) if total <= self.trusted_bytes => {
                Ok(NextFrame::Part { have: estimate_arrived(have, total), total })
            }
            Some(total) => Ok(NextFrame::Part { have, total }),
            None => Ok(NextFrame::Part { have, total: have }),
        }
    }

    /// Reserves space for the rest of a frame of `total` bytes. `records_at` returns the position
    /// of the records given the frame's first bytes.
    pub(super) async fn reserve(
        &mut self,
        total: usize,
        (world, memory): (&World, Option<&Semaphore>),
        records_at: impl FnOnce(&[u8]) -> Option<usize>,
        on_memory_wait: impl FnOnce(Span),
    ) {
        if self.large.is_some() {
            return;
        }
        let missing = total.saturating_sub(self.buffer.len());
        self.missing = if total <= self.trusted_bytes { missing } else { 0 };
        if let Some(memory) = memory
            && total > READ_AHEAD_MAX
            && self.permit.as_ref().is_none_or(|permit| permit.units() < total as u64)
        {
            self.permit = None;
            self.permit = memory.try_acquire(total as u64);
            if self.permit.is_none() {
                let since = world.now();
                self.permit = Some(memory.acquire(total as u64).await);
                on_memory_wait(Span::new(since, world.now()));
            }
        }
        // A peer's batches tend to be of similar size.
        if (ZERO_COPY_MIN_BYTES..=DEDICATED_BYTES_MAX).contains(&total)
            && total / 2 <= self.trusted_bytes
            && let Some(at) = records_at(&self.buffer)
        {
            let mut frame = world.frame(total, at);
            frame.unfilled()[..self.buffer.len()].copy_from_slice(&self.buffer);
            frame.advance(self.buffer.len());
            self.large = Some(frame);
            self.was_large = true;
            self.buffer = BytesMut::new();
            return;
        }
        let ahead =
            if self.was_large { CAPACITY_MIN } else { self.trusted_bytes.min(READ_AHEAD_MAX) };
        if missing > ahead {
            // Reserve exactly up to the frame's end; bytes after it would have to be moved.
            let have = self.buffer.len();
            let granted =
                if have > DOUBLING_BYTES_MAX { missing } else { self.trusted_bytes.max(have) };
            self.buffer.reserve(missing.min(granted));
        } else {
            self.buffer.reserve(ahead);
        }
    }

    /// Reads the bytes that follow the frame being handled. Never completes once the buffer is
    /// full. Returns 0 at end of stream.
    pub(super) async fn read_ahead(&mut self, receiver: &mut Receiver) -> io::Result<usize> {
        if self.buffer.len() == self.buffer.capacity() {
            if self.buffer.len() >= self.trusted_bytes.min(READ_AHEAD_MAX) {
                return pending().await;
            }
            self.buffer.reserve(CAPACITY_MIN);
        }
        receiver.expect(1);
        receiver.read_buf(&mut self.buffer).await
    }

    /// Reads the available bytes. Returns 0 at end of stream.
    pub(super) async fn read(
        &mut self,
        world: &World,
        receiver: &mut Receiver,
    ) -> io::Result<usize> {
        if let Some(large) = &mut self.large {
            receiver.expect(large.unfilled().len());
            let count = receiver.read(large.unfilled()).await?;
            large.advance(count);
            return Ok(count);
        }
        // Some clients send a request in many small parts.
        receiver.expect(self.missing.max(1));
        if self.buffer.is_empty() && self.buffer.capacity() > IDLE_BYTES {
            match world.timeout(SHRINK_AFTER, receiver.read_buf(&mut self.buffer)).await {
                Ok(outcome) => return outcome,
                Err(_silent) => self.buffer = BytesMut::with_capacity(CAPACITY_MIN),
            }
        }
        receiver.read_buf(&mut self.buffer).await
    }
}
