//! The response to all admin requests: one outcome per request item, in order.

use super::encoder::Encoder;
use super::frame::{Frame, FrameError, Kind};
use super::generated::corelog::native as generated;
use super::parts::{no_payload, topic_id, uuid};
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

/// The result for one item of an admin request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outcome<'a> {
    /// The error code, or [`ErrorCode::None`] on success.
    pub error: ErrorCode,
    /// The error message; may be empty.
    pub message: &'a str,
    /// The id of a topic that was created or deleted.
    pub topic: Option<TopicId>,
    /// The new log start offset after DeleteRecords; otherwise -1.
    pub log_start_offset: i64,
}

impl Outcome<'_> {
    /// A successful outcome.
    pub const DONE: Self =
        Self { error: ErrorCode::None, message: "", topic: None, log_start_offset: -1 };
}

/// The response to an admin request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AdminResponse<'a> {
    /// The kind of the request.
    pub kind: Kind,
    /// One per item of the request.
    pub outcomes: &'a [Outcome<'a>],
}

/// A zero-copy view of an admin response.
#[derive(Debug, Clone, Copy)]
pub struct AdminResponseView<'a> {
    table: generated::OutcomesResponse<'a>,
}

impl AdminResponse<'_> {
    /// Encodes the response frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.response(self.kind, correlation, 0, |builder| {
            let mut outcomes = Vec::with_capacity(self.outcomes.len());
            for outcome in self.outcomes {
                let message = outcome.message;
                let topic = outcome.topic.map(uuid);
                let fields = generated::OutcomeArgs {
                    error: outcome.error.code(),
                    message: (!message.is_empty()).then(|| builder.create_string(message)),
                    topic: topic.as_ref(),
                    log_start_offset: outcome.log_start_offset,
                };
                outcomes.push(generated::Outcome::create(builder, &fields));
            }
            let outcomes = Some(builder.create_vector(&outcomes));
            generated::OutcomesResponse::create(
                builder,
                &generated::OutcomesResponseArgs { outcomes },
            )
        })
    }
}

impl<'a> AdminResponseView<'a> {
    /// Decodes the response to a request of `kind`.
    ///
    /// # Errors
    /// Fails if the frame is not a valid response of that kind.
    pub fn read(frame: &Frame<'a>, kind: Kind) -> Result<Self, FrameError> {
        let table = frame.table::<generated::OutcomesResponse<'a>>(kind, true)?;
        no_payload(frame)?;
        Ok(Self { table })
    }

    /// Returns [`AdminResponse::outcomes`].
    pub fn outcomes(&self) -> impl ExactSizeIterator<Item = Outcome<'a>> + use<'a> {
        self.table.outcomes().unwrap_or_default().iter().map(|it| Outcome {
            error: ErrorCode::new(it.error()).unwrap_or(ErrorCode::UnknownServerError),
            message: it.message().unwrap_or_default(),
            topic: it.topic().map(topic_id),
            log_start_offset: it.log_start_offset(),
        })
    }
}
