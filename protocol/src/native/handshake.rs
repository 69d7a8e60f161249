//! The handshake (kind 1, `Hello`): the first frame of a connection in each direction.

use super::encoder::Encoder;
use super::frame::{FRAME_BYTES_MAX, Frame, FrameError, Kind};
use super::generated::corelog::native as generated;
use super::parts::no_payload;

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
    /// Encodes the request frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::Hello, correlation, 0, |builder| {
            let fields = generated::HelloRequestArgs {
                version_min: self.version_min,
                version_max: self.version_max,
                client_id: Some(builder.create_string(self.client_id)),
                software_name: Some(builder.create_string(self.software_name)),
                software_version: Some(builder.create_string(self.software_version)),
                cluster_id: self.cluster_id.map(|id| builder.create_string(id)),
                formats_known: self.formats_known,
            };
            generated::HelloRequest::create(builder, &fields)
        })
    }

    /// Decodes the request.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::HelloRequest<'a>>(Kind::Hello, false)?;
        no_payload(frame)?;
        if table.version_min() > table.version_max() {
            return Err(frame.invalid_field("a minimum version above the maximum"));
        }
        Ok(Self {
            version_min: table.version_min(),
            version_max: table.version_max(),
            client_id: table.client_id().unwrap_or_default(),
            software_name: table.software_name().unwrap_or_default(),
            software_version: table.software_version().unwrap_or_default(),
            cluster_id: table.cluster_id(),
            formats_known: table.formats_known(),
        })
    }

    /// Returns the highest version supported by both this request and the range `min..=max`.
    pub fn common_version(&self, min: u16, max: u16) -> Option<u16> {
        let common = self.version_max.min(max);
        (common >= self.version_min && common >= min).then_some(common)
    }
}

impl<'a> HandshakeResponse<'a> {
    /// Encodes the response frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.response(Kind::Hello, correlation, 0, |builder| {
            let fields = generated::HelloResponseArgs {
                version: self.version,
                cluster_id: Some(builder.create_string(self.cluster_id)),
                broker_id: self.broker_id,
                lane: self.lane,
                lanes: self.lanes,
                frame_bytes_max: self.frame_bytes_max,
                software_name: Some(builder.create_string(self.software_name)),
                software_version: Some(builder.create_string(self.software_version)),
                formats_known: self.formats_known,
                formats: self.formats,
            };
            generated::HelloResponse::create(builder, &fields)
        })
    }

    /// Decodes the response.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::HelloResponse<'a>>(Kind::Hello, true)?;
        no_payload(frame)?;
        let limit = table.frame_bytes_max();
        Ok(Self {
            version: table.version(),
            cluster_id: table.cluster_id().unwrap_or_default(),
            broker_id: table.broker_id(),
            lane: table.lane(),
            lanes: table.lanes(),
            // If the field is absent, use the protocol's maximum.
            frame_bytes_max: if limit == 0 { FRAME_BYTES_MAX as u32 } else { limit },
            software_name: table.software_name().unwrap_or_default(),
            software_version: table.software_version().unwrap_or_default(),
            formats_known: table.formats_known(),
            formats: table.formats(),
        })
    }
}
