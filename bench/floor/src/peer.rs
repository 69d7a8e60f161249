//! A producer connection: buffers requests and sends responses in request order.

use std::collections::VecDeque;
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsRawFd, RawFd};

/// Size of the receive buffer: the largest request plus the data that follows it.
const RECEIVE_BUFFER_BYTES: usize = 8 << 20;
/// Maximum request size. A larger request closes the connection.
const FRAME_BYTES_MAX: usize = 4 << 20;

/// A connection and its buffers. No buffer moves while the kernel holds a pointer into it: the
/// receive buffer has a fixed size, and the send buffer is not modified during a send.
pub(crate) struct Peer {
    stream: TcpStream,
    receive_buffer: Box<[u8]>,
    /// Start of the unprocessed data in the receive buffer; `to` is its end.
    from: usize,
    to: usize,
    pub(crate) receiving: bool,
    /// Encoded responses. The first `sendable` bytes are ready to be sent.
    out: Vec<u8>,
    sendable: usize,
    /// For each delayed response, the write it waits for and its end position in `out`.
    delayed: VecDeque<(u64, usize)>,
    sending: Vec<u8>,
    sent: usize,
    pub(crate) closed: bool,
}

/// The state of the next request frame in the receive buffer.
pub(crate) enum NextFrame {
    /// A complete frame; the range excludes the length prefix.
    Frame(std::ops::Range<usize>),
    Incomplete,
    TooLarge,
}

impl Peer {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self {
            stream,
            receive_buffer: vec![0; RECEIVE_BUFFER_BYTES].into_boxed_slice(),
            from: 0,
            to: 0,
            receiving: false,
            out: Vec::new(),
            sendable: 0,
            delayed: VecDeque::new(),
            sending: Vec::new(),
            sent: 0,
            closed: false,
        }
    }

    pub(crate) fn fd(&self) -> RawFd {
        self.stream.as_raw_fd()
    }

    pub(crate) fn received(&mut self, bytes: usize) {
        self.to += bytes;
    }

    /// Returns the first unprocessed request frame.
    pub(crate) fn next_frame(&self) -> NextFrame {
        let have = &self.receive_buffer[self.from..self.to];
        let Some((prefix, rest)) = have.split_first_chunk::<4>() else {
            return NextFrame::Incomplete;
        };
        let bytes = u32::from_be_bytes(*prefix) as usize;
        if bytes > FRAME_BYTES_MAX {
            return NextFrame::TooLarge;
        }
        if rest.len() < bytes {
            return NextFrame::Incomplete;
        }
        NextFrame::Frame(self.from + 4..self.from + 4 + bytes)
    }

    /// Returns the frame's bytes and the buffer for its response.
    pub(crate) fn buffers(&mut self, frame: &std::ops::Range<usize>) -> (&[u8], &mut Vec<u8>) {
        (&self.receive_buffer[frame.clone()], &mut self.out)
    }

    /// Marks the frame as processed. Its response, if any, is delayed until `write` completes.
    pub(crate) fn handled(&mut self, frame: &std::ops::Range<usize>, write: Option<u64>) {
        self.from = frame.end;
        match (write, self.delayed.back_mut()) {
            // A response queued after a delayed one is delayed with it, to preserve order.
            (None, None) => self.sendable = self.out.len(),
            (None, Some(last)) => last.1 = self.out.len(),
            (Some(write), Some(last)) if last.0 == write => last.1 = self.out.len(),
            (Some(write), _) => self.delayed.push_back((write, self.out.len())),
        }
    }

    /// Makes all responses whose writes have completed ready to send.
    pub(crate) fn release(&mut self, done: impl Fn(u64) -> bool) {
        while let Some(&(write, end)) = self.delayed.front()
            && done(write)
        {
            self.sendable = end;
            self.delayed.pop_front();
        }
    }

    /// Compacts the receive buffer and returns its free space.
    pub(crate) fn spare_capacity(&mut self) -> &mut [u8] {
        if self.from > 0 {
            self.receive_buffer.copy_within(self.from..self.to, 0);
            self.to -= self.from;
            self.from = 0;
        }
        &mut self.receive_buffer[self.to..]
    }

    /// Returns the bytes to send next, or `None` if a send is in flight or no response is ready.
    pub(crate) fn start_sending(&mut self) -> Option<&[u8]> {
        if !self.sending.is_empty() || self.sendable == 0 {
            return None;
        }
        self.sending.extend_from_slice(&self.out[..self.sendable]);
        self.out.drain(..self.sendable);
        for (_, end) in &mut self.delayed {
            *end -= self.sendable;
        }
        self.sendable = 0;
        self.sent = 0;
        Some(&self.sending)
    }

    /// Records that `bytes` bytes were sent and returns the unsent remainder, if any.
    pub(crate) fn sent(&mut self, bytes: usize) -> Option<&[u8]> {
        self.sent += bytes;
        if self.sent < self.sending.len() {
            return Some(&self.sending[self.sent..]);
        }
        self.sending.clear();
        None
    }

    /// Shuts down the socket, which ends its pending operations. Returns whether the kernel has
    /// released this peer's buffers.
    pub(crate) fn close(&self) -> bool {
        // The socket may already be closed.
        let _closed = self.stream.shutdown(Shutdown::Both);
        !self.receiving && self.sending.is_empty()
    }

    /// Discards the output after a failed send and marks the connection as closed.
    pub(crate) fn drop_output(&mut self) {
        self.sending.clear();
        self.closed = true;
    }
}

#[cfg(test)]
mod tests;
