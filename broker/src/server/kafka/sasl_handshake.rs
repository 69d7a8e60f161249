//! SaslHandshake (key 17), versions 0 and 1, on listeners without SASL, where it is rejected. On
//! SASL listeners `server/login.rs` handles it.

use protocol::ErrorCode;
use protocol::kafka::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};

use super::{Broken, Request};
use crate::partitions::answer::Answer;

/// Responds with `ILLEGAL_SASL_STATE` and no mechanisms.
pub(super) async fn handle(request: &Request) -> Result<Answer, Broken> {
    request.decode::<SaslHandshakeRequest<'_>>()?;
    let error_code = ErrorCode::IllegalSaslState;
    request.answer(&SaslHandshakeResponse { error_code, mechanisms: Vec::new() })
}
