//! SaslAuthenticate (key 36), versions 0 to 2, on listeners without SASL. On SASL listeners
//! `server/login.rs` handles it.

use protocol::ErrorCode;
use protocol::kafka::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};

use super::{Broken, Request};
use crate::partitions::answer::Answer;

/// Responds with `ILLEGAL_SASL_STATE`.
pub(super) async fn handle(request: &Request) -> Result<Answer, Broken> {
    request.decode::<SaslAuthenticateRequest<'_>>()?;
    request.answer(&SaslAuthenticateResponse {
        error_code: ErrorCode::IllegalSaslState,
        error_message: Some("SaslAuthenticate request received after successful authentication"),
        ..SaslAuthenticateResponse::default()
    })
}
