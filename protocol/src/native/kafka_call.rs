//! Inter-broker Kafka requests (kind 160), used for transactions. The Kafka message bodies are the
//! payloads.

use super::encoder::Encoder;
use super::flat::{Field, codec};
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

impl<'a> KafkaCallRequest {
    codec!(encode(payload_bytes), read: request KafkaCall,
        KafkaRequest(KafkaRequestArgs { api, version }));
}

/// The header of a tunneled Kafka response; the payload is the response body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KafkaCallResponse {
    /// The version that the response is written in.
    pub version: i16,
}

impl<'a> KafkaCallResponse {
    codec!(encode(payload_bytes), read: response KafkaCall,
        KafkaResponse(KafkaResponseArgs { version }));
}
