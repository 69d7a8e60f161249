//! Inter-broker Kafka requests (kind 160), used for transactions. The Kafka message bodies are the
//! payloads.

use super::encoder::Encoder;
use super::frame::{Frame, FrameError, Kind};
use super::generated::corelog::native as generated;

/// The header of a tunneled Kafka request; the payload is the request body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KafkaCallRequest {
    /// The API's key.
    pub api: i16,
    /// The version of request and response.
    pub version: i16,
}

impl KafkaCallRequest {
    /// Encodes the request head. The caller sends the body after it.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        payload_bytes: usize,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::KafkaCall, correlation, payload_bytes, |builder| {
            let fields = generated::KafkaRequestArgs { api: self.api, version: self.version };
            generated::KafkaRequest::create(builder, &fields)
        })
    }

    /// Decodes the request; the body is the frame's payload.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'_>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::KafkaRequest<'_>>(Kind::KafkaCall, false)?;
        Ok(Self { api: table.api(), version: table.version() })
    }
}

/// The header of a tunneled Kafka response; the payload is the response body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KafkaCallResponse {
    /// The version that the response is written in.
    pub version: i16,
}

impl KafkaCallResponse {
    /// Encodes the response head. The caller sends the body after it.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        payload_bytes: usize,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.response(Kind::KafkaCall, correlation, payload_bytes, |builder| {
            let fields = generated::KafkaResponseArgs { version: self.version };
            generated::KafkaResponse::create(builder, &fields)
        })
    }

    /// Decodes the response; the body is the frame's payload.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'_>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::KafkaResponse<'_>>(Kind::KafkaCall, true)?;
        Ok(Self { version: table.version() })
    }
}
