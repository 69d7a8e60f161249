//! Splits a byte stream into Kafka frames and detects peers that use another protocol.
//!
//! A frame is a big-endian 32-bit length followed by that many bytes. The length is validated
//! before waiting for the body, so a false length consumes no resources.

use crate::kafka::RequestHead;

/// The size of the length prefix, in bytes.
pub const PREFIX_BYTES: usize = 4;

/// Kafka's default maximum request size, in bytes.
pub const REQUEST_BYTES_MAX: usize = 100 * 1024 * 1024;

/// An invalid length prefix. The connection must be closed, because the next frame boundary is
/// unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The length exceeds the configured limit.
    #[error("a frame of {bytes} bytes exceeds the limit of {max_bytes} bytes")]
    TooLarge {
        /// The declared length, in bytes.
        bytes: usize,
        /// The limit, in bytes.
        max_bytes: usize,
    },
    /// The length is negative or smaller than any request.
    #[error("a frame of {0} bytes is not a request")]
    TooSmall(i32),
    /// The peer started a TLS handshake on a plaintext port.
    #[error("the peer sent a TLS handshake to a plaintext port (check security.protocol)")]
    Tls,
    /// The peer sent an HTTP request.
    #[error("the peer sent an HTTP request to a Kafka port")]
    Http,
}

/// Validates a request's length prefix and returns the number of bytes that follow it.
///
/// # Errors
/// Fails if the length is below [`RequestHead::BYTES`] or above `max_bytes`. Oversized lengths that
/// match TLS or HTTP get their own errors.
pub fn request_bytes(prefix: [u8; PREFIX_BYTES], max_bytes: usize) -> Result<usize, FrameError> {
    let length = i32::from_be_bytes(prefix);
    let Ok(bytes) = usize::try_from(length) else { return Err(FrameError::TooSmall(length)) };
    if bytes < RequestHead::BYTES {
        return Err(FrameError::TooSmall(length));
    }
    if bytes <= max_bytes {
        return Ok(bytes);
    }
    Err(match prefix {
        // A handshake record, of TLS 1.0 to 1.3 or SSL 3.
        [0x16, 0x03, 0..=4, _] => FrameError::Tls,
        _ if HTTP.contains(&&prefix) => FrameError::Http,
        _ => FrameError::TooLarge { bytes, max_bytes },
    })
}

/// The first four bytes of HTTP requests. The last entry is the HTTP/2 preface.
const HTTP: [&[u8; 4]; 10] =
    [b"GET ", b"HEAD", b"POST", b"PUT ", b"DELE", b"CONN", b"OPTI", b"TRAC", b"PATC", b"PRI "];

/// The result of looking for a frame at the start of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextFrame<'a> {
    /// A complete frame, without its length prefix.
    Frame {
        /// The request header and body.
        frame: &'a [u8],
        /// The bytes after the frame.
        rest: &'a [u8],
    },
    /// The stream does not yet hold a complete frame.
    Partial {
        /// The total stream length needed to make progress: first the prefix, then the whole frame.
        needed_bytes: usize,
    },
}

/// Returns the first frame in `stream`, or the number of bytes needed to complete it.
///
/// # Errors
/// Fails if the length prefix is invalid; see [`request_bytes`].
pub fn split_frame(stream: &[u8], max_bytes: usize) -> Result<NextFrame<'_>, FrameError> {
    let Some((&prefix, body)) = stream.split_first_chunk() else {
        return Ok(NextFrame::Partial { needed_bytes: PREFIX_BYTES });
    };
    let bytes = request_bytes(prefix, max_bytes)?;
    Ok(match body.split_at_checked(bytes) {
        Some((frame, rest)) => NextFrame::Frame { frame, rest },
        None => NextFrame::Partial { needed_bytes: PREFIX_BYTES + bytes },
    })
}

#[cfg(test)]
mod tests;
