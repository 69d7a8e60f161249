//! InitProducer (kind 35): assigns an id and epoch to an idempotent or transactional producer
//! (KIP-98).

use super::encoder::Encoder;
use super::frame::{Frame, FrameError, Kind};
use super::generated::corelog::native as generated;
use super::parts::no_payload;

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
    /// Encodes the request frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::InitProducer, correlation, 0, |builder| {
            let fields = generated::InitProducerRequestArgs {
                transactional_id: self.transactional_id.map(|id| builder.create_string(id)),
                transaction_timeout_ms: self.transaction_timeout_ms,
                producer_id: self.producer_id,
                producer_epoch: self.producer_epoch,
            };
            generated::InitProducerRequest::create(builder, &fields)
        })
    }

    /// Decodes the request.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::InitProducerRequest<'a>>(Kind::InitProducer, false)?;
        no_payload(frame)?;
        Ok(Self {
            transactional_id: table.transactional_id(),
            transaction_timeout_ms: table.transaction_timeout_ms(),
            producer_id: table.producer_id(),
            producer_epoch: table.producer_epoch(),
        })
    }
}

impl InitProducerResponse {
    /// Encodes the response frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.response(Kind::InitProducer, correlation, 0, |builder| {
            let Self { producer_id, producer_epoch } = *self;
            let fields = generated::InitProducerResponseArgs { producer_id, producer_epoch };
            generated::InitProducerResponse::create(builder, &fields)
        })
    }

    /// Decodes the response.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'_>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::InitProducerResponse<'_>>(Kind::InitProducer, true)?;
        no_payload(frame)?;
        Ok(Self { producer_id: table.producer_id(), producer_epoch: table.producer_epoch() })
    }
}
