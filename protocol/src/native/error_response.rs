//! The error response to a request of any kind that failed as a whole.

use super::encoder::Encoder;
use super::frame::{Frame, FrameError, Kind};
use super::generated::corelog::native as generated;
use super::parts::no_payload;
use crate::error_code::ErrorCode;

/// An error that is sent in place of the normal response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ErrorResponse<'a> {
    /// The Kafka error code. Unknown codes decode as [`ErrorCode::UnknownServerError`].
    pub code: ErrorCode,
    /// A one-line error message; may be empty.
    pub message: &'a str,
}

impl<'a> ErrorResponse<'a> {
    /// Encodes the error as the response to the request with this correlation id.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.response(Kind::Error, correlation, 0, |builder| {
            let message = Some(builder.create_string(self.message));
            let fields = generated::ErrorArgs { code: self.code.code(), message };
            generated::Error::create(builder, &fields)
        })
    }

    /// Decodes an error response. Returns `None` if the frame has another kind.
    ///
    /// # Errors
    /// Fails if the frame is an error frame but is malformed or has no error code.
    pub fn read(frame: &Frame<'a>) -> Result<Option<Self>, FrameError> {
        if frame.kind() != Kind::Error {
            return Ok(None);
        }
        no_payload(frame)?;
        let table = frame.table::<generated::Error<'a>>(Kind::Error, true)?;
        let code = ErrorCode::new(table.code()).unwrap_or(ErrorCode::UnknownServerError);
        if code == ErrorCode::None {
            return Err(frame.invalid_field("an error frame without an error code"));
        }
        Ok(Some(Self { code, message: table.message().unwrap_or_default() }))
    }
}
