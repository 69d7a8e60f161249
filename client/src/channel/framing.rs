//! Response framing and correlation ids for both wire protocols. All frame lengths are
//! bounds-checked here.

use protocol::native;

use crate::error::{PORT_USES_HTTP, PORT_USES_TLS};

/// How a peer's byte stream is split into responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    /// A 4-byte big-endian length, a 4-byte correlation id, then the rest. Responses are in request
    /// order.
    Kafka {
        /// Maximum response size in bytes.
        bytes_max: usize,
    },
    /// Native frames, with a prefix of length, correlation id and checksum. Responses may be in any
    /// order.
    Native {
        /// Maximum response size in bytes.
        bytes_max: usize,
    },
}

const KAFKA_PREFIX_BYTES: usize = 4;
const KAFKA_CORRELATION_BYTES: usize = 4;

impl Framing {
    /// Returns the size of the first frame in `buffer`, including its prefix, or `None` if the
    /// prefix is incomplete.
    pub(super) fn frame_bytes(self, buffer: &[u8]) -> Result<Option<usize>, String> {
        self.parse_prefix(buffer).map_err(|error| match buffer {
            // The header of a TLS alert record (RFC 8446, section 5.1).
            [0x15, 0x03, ..] => PORT_USES_TLS.to_owned(),
            [b'H', b'T', b'T', b'P', ..] => PORT_USES_HTTP.to_owned(),
            _ => error,
        })
    }

    fn parse_prefix(self, buffer: &[u8]) -> Result<Option<usize>, String> {
        match self {
            Self::Kafka { bytes_max } => {
                let Some(prefix) = buffer.first_chunk::<KAFKA_PREFIX_BYTES>() else {
                    return Ok(None);
                };
                let length = i32::from_be_bytes(*prefix);
                match usize::try_from(length) {
                    Ok(bytes) if bytes < KAFKA_CORRELATION_BYTES => {
                        Err(format!("a response of {bytes} bytes is too short"))
                    }
                    Ok(bytes) if bytes <= bytes_max => Ok(Some(KAFKA_PREFIX_BYTES + bytes)),
                    Ok(bytes) => Err(format!(
                        "a response of {bytes} bytes exceeds the limit of {bytes_max}; the port may use another protocol"
                    )),
                    Err(_) => Err(format!("invalid response length {length}")),
                }
            }
            Self::Native { bytes_max } => {
                native::frame_size(buffer, bytes_max).map_err(|error| error.to_string())
            }
        }
    }

    /// Returns the payload offset of the first frame in `buffer`, if it has a payload and enough of
    /// it has arrived.
    pub(super) fn payload_at(self, buffer: &[u8]) -> Option<usize> {
        match self {
            Self::Kafka { .. } => None,
            Self::Native { .. } => native::payload_at(buffer),
        }
    }

    /// Returns the correlation id of a complete response frame.
    pub(super) fn correlation(self, frame: &[u8]) -> Result<i32, String> {
        match self {
            Self::Kafka { .. } => {
                let correlation = frame[KAFKA_PREFIX_BYTES..].first_chunk::<4>();
                let correlation = correlation.ok_or_else(|| "no correlation id".to_owned())?;
                Ok(i32::from_be_bytes(*correlation))
            }
            Self::Native { .. } => {
                let frame = native::Frame::parse(frame).map_err(|error| error.to_string())?;
                if !frame.is_response() {
                    return Err("received a request instead of a response".to_owned());
                }
                i32::try_from(frame.correlation()).map_err(|_large| {
                    format!("a response matches no request ({})", frame.correlation())
                })
            }
        }
    }

    /// Returns whether responses may arrive out of order.
    pub(super) fn is_unordered(self) -> bool {
        match self {
            Self::Kafka { .. } => false,
            Self::Native { .. } => true,
        }
    }
}
