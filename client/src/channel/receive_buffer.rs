//! Buffers received bytes until they form a complete response.
//!
//! A large response with a payload gets its own buffer, in which the payload is block-aligned as on
//! disk. A follower's log can then keep those batches without copying them.

use std::io;

use bytes::{Bytes, BytesMut};
use runtime::{Frame, World};
use security::stream::Receiver;

use super::framing::Framing;

/// The smallest read size after a response that is not large.
const READ_BYTES: usize = 64 << 10;
/// Read size after a large response. The next one is probably large too, and these bytes would have
/// to be copied.
const READ_BYTES_MIN: usize = 4 << 10;
/// Responses of at least this size get their own buffer.
const LARGE_BYTES: usize = 256 << 10;

/// A connection's receive buffer.
pub(super) struct ReceiveBuffer {
    buffer: BytesMut,
    /// The large response being received, if any; `buffer` is empty in that case.
    large: Option<Frame>,
    /// The space to reserve for the next response. A response that outgrows it is copied.
    read_bytes: usize,
}

impl ReceiveBuffer {
    pub(super) fn new() -> Self {
        Self { buffer: BytesMut::new(), large: None, read_bytes: READ_BYTES }
    }

    /// Removes the next complete response. If there is none, reserves space for the missing bytes.
    pub(super) fn take(
        &mut self,
        world: &World,
        framing: Framing,
    ) -> Result<Option<Bytes>, String> {
        if let Some(large) = self.large.take_if(|large| large.received() == large.bytes()) {
            self.read_bytes = READ_BYTES_MIN;
            return Ok(Some(large.finish()));
        }
        if self.large.is_some() {
            return Ok(None);
        }
        let Some(total) = framing.frame_bytes(&self.buffer)? else {
            self.buffer.reserve(self.read_bytes);
            return Ok(None);
        };
        let have = self.buffer.len();
        if have >= total {
            self.read_bytes = match framing {
                Framing::Kafka { .. } => {
                    (2 * total.min(LARGE_BYTES / 2)).next_power_of_two().max(READ_BYTES)
                }
                // More could take in a large response whose payload is to be aligned.
                Framing::Native { .. } => READ_BYTES,
            };
            return Ok(Some(self.buffer.split_to(total).freeze()));
        }
        match framing.payload_at(&self.buffer).filter(|_| total >= LARGE_BYTES) {
            Some(at) => {
                let mut large = world.frame(total, at);
                large.unfilled()[..have].copy_from_slice(&self.buffer);
                large.advance(have);
                self.large = Some(large);
                self.buffer = BytesMut::new();
            }
            None => self.buffer.reserve((total - have).max(READ_BYTES / 4)),
        }
        Ok(None)
    }

    /// Reads from the connection. Returns the number of bytes read, or 0 at end of stream.
    pub(super) async fn read(&mut self, receiver: &mut Receiver) -> io::Result<usize> {
        match &mut self.large {
            Some(large) => {
                let count = receiver.read(large.unfilled()).await?;
                large.advance(count);
                Ok(count)
            }
            None => receiver.read_buf(&mut self.buffer).await,
        }
    }

    /// Returns whether no bytes of the next response have arrived.
    pub(super) fn is_empty(&self) -> bool {
        self.large.is_none() && self.buffer.is_empty()
    }
}
