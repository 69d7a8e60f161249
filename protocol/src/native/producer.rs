//! InitProducer (kind 35): assigns an id and epoch to an idempotent or transactional producer
//! (KIP-98).

use super::encoder::Encoder;
use super::flat::{Field, codec};
use super::frame::{Frame, FrameError, Kind};
use super::generated::corelog::native as generated;

/// A request for a producer id and epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InitProducerRequest<'a> {
    /// Set for a transactional producer.
    pub transactional_id: Option<&'a str>,
    /// The transaction timeout, in milliseconds.
    pub transaction_timeout_ms: i32,
    /// The current producer id, to bump its epoch (KIP-360); otherwise -1.
    pub producer_id: i64,
    /// The current producer epoch; otherwise -1.
    pub producer_epoch: i16,
}

/// The assigned producer id and epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InitProducerResponse {
    /// The producer id.
    pub producer_id: i64,
    /// The producer epoch.
    pub producer_epoch: i16,
}

impl<'a> InitProducerRequest<'a> {
    codec!(encode, read: request InitProducer,
        InitProducerRequest(InitProducerRequestArgs { transactional_id, transaction_timeout_ms,
            producer_id, producer_epoch }));
}

impl<'a> InitProducerResponse {
    codec!(encode, read: response InitProducer,
        InitProducerResponse(InitProducerResponseArgs { producer_id, producer_epoch }));
}
