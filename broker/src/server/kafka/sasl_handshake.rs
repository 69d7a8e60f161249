//! SaslHandshake (key 17), versions 0 and 1, on listeners without SASL, where it is rejected. On
//! SASL listeners `server/sasl_session.rs` handles it.

use protocol::ErrorCode;
use protocol::kafka::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};

use super::{Request, RequestError};
use crate::partitions::response::EncodedResponse;

/// Responds with `ILLEGAL_SASL_STATE` and no mechanisms.
pub(super) async fn handle(request: &Request) -> Result<EncodedResponse, RequestError> {
    request.decode::<SaslHandshakeRequest<'_>>()?;
    let error_code = ErrorCode::IllegalSaslState;
    request.encode_response(&SaslHandshakeResponse { error_code, mechanisms: Vec::new() })
}
