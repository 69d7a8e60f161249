//! SASL/SCRAM-SHA-512 authentication of the connections that carry the load.
//!
//! They never re-authenticate (KIP-368): that would stall the pipeline and distort the latencies.

use std::time::Duration;

use bytes::Bytes;
use client::{Credentials, WireProtocol};
use metadata::ScramMechanism;
use protocol::kafka::Api;
use protocol::kafka::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use protocol::kafka::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use protocol::native::kafka_call::KafkaCallRequest;
use protocol::wire::{Version, Wire};
use security::scram::Client;

use super::{Connection, Writer, decode, native_frame};
use crate::BenchError;

const MECHANISM: ScramMechanism = ScramMechanism::Sha512;

/// The version of both SaslHandshake and SaslAuthenticate.
const SASL: Version = Version { number: 1, flexible: false };

impl Connection {
    /// Authenticates the connection. Fails if the session would not outlast `run_time`.
    pub(super) async fn authenticate(
        &mut self,
        credentials: &Credentials,
        run_time: Duration,
    ) -> Result<(), BenchError> {
        let request = SaslHandshakeRequest { mechanism: MECHANISM.name() };
        let response = self.kafka_call(Api::SaslHandshake, &request).await?;
        let code = decode::<SaslHandshakeResponse<'_>>(&response, SASL)?.error_code;
        if code.is_error() {
            return Err(BenchError::Rejected { what: "the SASL handshake", code });
        }
        let (client, first) = Client::begin(MECHANISM, &credentials.user, &credentials.password);
        let (challenge, _) = self.sasl_message(&first).await?;
        let (proof, expected) = client
            .prove(&challenge)
            .map_err(|error| BenchError::Authentication(error.to_string()))?;
        let (signature, lifetime_ms) = self.sasl_message(&proof).await?;
        if signature != expected.as_bytes() {
            return Err(BenchError::Authentication(
                "the broker's SCRAM signature is invalid".to_owned(),
            ));
        }
        if lifetime_ms > 0 && Duration::from_millis(lifetime_ms.unsigned_abs()) <= run_time {
            return Err(BenchError::Authentication(format!(
                "the session expires after {lifetime_ms} ms; shorten the run or raise the broker's connections.max.reauth.ms"
            )));
        }
        Ok(())
    }

    /// Sends one SCRAM message. Returns the broker's message and the session lifetime in
    /// milliseconds, which is 0 if the session does not expire.
    async fn sasl_message(&mut self, message: &str) -> Result<(Vec<u8>, i64), BenchError> {
        let request = SaslAuthenticateRequest { auth_bytes: message.as_bytes() };
        let response = self.kafka_call(Api::SaslAuthenticate, &request).await?;
        let body: SaslAuthenticateResponse<'_> = decode(&response, SASL)?;
        if body.error_code.is_error() {
            let reason = body.error_message.unwrap_or("the broker gave no reason");
            return Err(BenchError::Authentication(reason.to_owned()));
        }
        Ok((body.auth_bytes.to_vec(), body.session_lifetime_ms))
    }

    /// Sends a Kafka SASL request over either wire protocol and returns the response body.
    async fn kafka_call<'a>(
        &mut self,
        api: Api,
        request: &impl Wire<'a>,
    ) -> Result<Bytes, BenchError> {
        if self.writer.wire_protocol == WireProtocol::Kafka {
            return self.round_trip(|writer| writer.kafka(api, SASL, request)).await;
        }
        let mut body = Vec::new();
        request.encode(&mut body, SASL).map_err(|error| BenchError::Plan(error.to_string()))?;
        let call = KafkaCallRequest { api: api.key(), version: SASL.number };
        let encode = |writer: &mut Writer| {
            let mut frame = writer.native(|id, encoder| call.encode(body.len(), id, encoder))?;
            frame.extend_from_slice(&body);
            Ok(frame)
        };
        let response = self.round_trip(encode).await?;
        Ok(response.slice_ref(native_frame(&response)?.payload()))
    }
}
