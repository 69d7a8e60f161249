//! SaslAuthenticate (key 36), versions 0 to 2, on listeners without SASL. On SASL listeners
//! `server/sasl_session.rs` handles it.

use protocol::ErrorCode;
use protocol::kafka::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};

use super::{Request, RequestError};
use crate::partitions::response::EncodedResponse;

/// Responds with `ILLEGAL_SASL_STATE`.
pub(super) async fn handle(request: &Request) -> Result<EncodedResponse, RequestError> {
    request.decode::<SaslAuthenticateRequest<'_>>()?;
    request.encode_response(&SaslAuthenticateResponse {
        error_code: ErrorCode::IllegalSaslState,
        error_message: Some("SaslAuthenticate request received after successful authentication"),
        ..SaslAuthenticateResponse::default()
    })
}
