//! SASL over the native protocol: Kafka's two SASL requests as payloads of [`Kind::KafkaCall`].
//!
//! [`Kind::KafkaCall`]: protocol::native::Kind::KafkaCall

use protocol::kafka::Api;
use protocol::native::kafka_call::{KafkaCallRequest, KafkaCallResponse as Head};
use protocol::native::{Frame, Kind};

use super::{encode_head, reject};
use crate::partitions::response::EncodedResponse;
use crate::server::connection::{Connection, RequestOutcome};
use crate::server::sasl_session::{self, SaslRequest, SaslSession};

/// Returns the frame's call if it is a SASL request.
pub(super) fn call(frame: &Frame<'_>) -> Option<KafkaCallRequest> {
    let call =
        (frame.kind() == Kind::KafkaCall).then(|| KafkaCallRequest::read(frame).ok()).flatten()?;
    let is_sasl = matches!(Api::new(call.api), Some(Api::SaslHandshake | Api::SaslAuthenticate));
    is_sasl.then_some(call)
}

/// Passes the SASL request to the session and frames the response.
pub(super) async fn handle(
    connection: &Connection,
    sasl_session: &SaslSession,
    call: KafkaCallRequest,
    frame: Frame<'_>,
) -> RequestOutcome {
    let api = Api::new(call.api);
    let version = api.and_then(|api| api.version(call.version));
    let Some((api, version)) = api.zip(version) else {
        return RequestOutcome::reject("unsupported SASL request version");
    };
    let message = SaslRequest { connection, api, version, body: frame.payload() };
    let reply = match sasl_session::handle(sasl_session, &message).await {
        Ok(reply) => reply,
        Err(reason) => return RequestOutcome::Close(reason),
    };
    let (shard, head) = (&connection.shard, Head { version: version.number });
    let head = encode_head(shard, frame.correlation(), |correlation, encoder| {
        head.encode(reply.body.len(), correlation, encoder)
    });
    match head {
        Ok(mut bytes) => {
            bytes.extend_from_slice(&reply.body);
            reply.handled(EncodedResponse::new(bytes))
        }
        Err(error) => reject(shard, frame.correlation(), &error.into()),
    }
}
