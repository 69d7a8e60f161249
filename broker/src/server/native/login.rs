//! SASL over the native protocol: Kafka's two SASL requests as payloads of [`Kind::KafkaCall`].
//!
//! [`Kind::KafkaCall`]: protocol::native::Kind::KafkaCall

use protocol::kafka::Api;
use protocol::native::kafka_call::{Answer as Head, Call};
use protocol::native::{Frame, Kind};

use super::{encode_answer, refuse};
use crate::partitions::answer::Answer;
use crate::server::connection::{Connection, Handled};
use crate::server::login::{self, Login, Message};

/// Returns the frame's call if it is a SASL request.
pub(super) fn call(frame: &Frame<'_>) -> Option<Call> {
    let call = (frame.kind() == Kind::KafkaCall).then(|| Call::read(frame).ok()).flatten()?;
    let is_login = matches!(Api::new(call.api), Some(Api::SaslHandshake | Api::SaslAuthenticate));
    is_login.then_some(call)
}

/// Passes the SASL request to the session and frames the response.
pub(super) async fn handle(
    connection: &Connection,
    login: &Login,
    call: Call,
    frame: Frame<'_>,
) -> Handled {
    let api = Api::new(call.api);
    let version = api.and_then(|api| api.version(call.version));
    let Some((api, version)) = api.zip(version) else {
        return Handled::Close("unsupported SASL request version");
    };
    let message = Message { connection, api, version, body: frame.payload() };
    let reply = match login::handle(login, &message).await {
        Ok(reply) => reply,
        Err(reason) => return Handled::Close(reason),
    };
    let (shard, head) = (&connection.shard, Head { version: version.number });
    let head = encode_answer(shard, frame.correlation(), |correlation, encoder| {
        head.encode(reply.body.len(), correlation, encoder)
    });
    match head {
        Ok(mut bytes) => {
            bytes.extend_from_slice(&reply.body);
            reply.handled(Answer::new(bytes))
        }
        Err(error) => refuse(shard, frame.correlation(), &error.into()),
    }
}
