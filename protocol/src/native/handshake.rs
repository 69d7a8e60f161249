//! The handshake (kind 1, `Hello`): the first frame of a connection in each direction.

use super::encoder::Encoder;
use super::flat::{Field, codec};
use super::frame::{FRAME_BYTES_MAX, Frame, FrameError, Kind};
use super::generated::corelog::native as generated;

/// The handshake request: the client's identity and supported protocol versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HandshakeRequest<'a> {
    /// The lowest supported protocol version.
    pub version_min: u16,
    /// The highest supported protocol version.
    pub version_max: u16,
    /// A name for logs, metrics and quotas; may be empty.
    pub client_id: &'a str,
    /// The library's name.
    pub software_name: &'a str,
    /// The library's version.
    pub software_version: &'a str,
    /// The cluster id that the client expects, if known.
    pub cluster_id: Option<&'a str>,
    /// The highest format level that the sending node supports; 0 from clients. See
    /// [`crate::formats`].
    pub formats_known: u16,
}

/// The handshake response: the server's identity and limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HandshakeResponse<'a> {
    /// The negotiated protocol version.
    pub version: u16,
    /// The cluster's id.
    pub cluster_id: &'a str,
    /// The broker's id. A coordinator sends the id of the broker in its process, or -1.
    pub broker_id: i32,
    /// The shard that serves this connection.
    pub lane: u16,
    /// The broker's shard count.
    pub lanes: u16,
    /// The maximum frame size that the broker accepts, in bytes.
    pub frame_bytes_max: u32,
    /// The server software's name.
    pub software_name: &'a str,
    /// The server software's version.
    pub software_version: &'a str,
    /// The highest format level that the server supports; 0 if not reported.
    pub formats_known: u16,
    /// The cluster's current format level; 0 if not reported.
    pub formats: u16,
}

impl<'a> HandshakeRequest<'a> {
    codec!(encode, read: request Hello,
        HelloRequest(HelloRequestArgs { version_min, version_max, client_id, software_name,
            software_version, cluster_id, formats_known }), then Self::validate);

    fn validate(self, frame: &Frame<'_>) -> Result<Self, FrameError> {
        if self.version_min > self.version_max {
            return Err(frame.invalid_field("a minimum version above the maximum"));
        }
        Ok(self)
    }

    /// Returns the highest version supported by both this request and the range `min..=max`.
    pub fn common_version(&self, min: u16, max: u16) -> Option<u16> {
        let common = self.version_max.min(max);
        (common >= self.version_min && common >= min).then_some(common)
    }
}

impl<'a> HandshakeResponse<'a> {
    codec!(encode, read: response Hello,
        HelloResponse(HelloResponseArgs { version, cluster_id, broker_id, lane, lanes,
            frame_bytes_max, software_name, software_version, formats_known, formats }), then
            Self::with_default_limit);

    fn with_default_limit(self, _frame: &Frame<'_>) -> Result<Self, FrameError> {
        let limit = Some(self.frame_bytes_max).filter(|it| *it > 0);
        Ok(Self { frame_bytes_max: limit.unwrap_or(FRAME_BYTES_MAX as u32), ..self })
    }
}
