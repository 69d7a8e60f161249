//! A Kafka request, and the steps that all handlers share: decoding, quotas, audit and encoding.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use metadata::control::CommandError;
use protocol::ErrorCode;
use protocol::kafka::{Api, RequestHeader};
use protocol::reader::{DecodeError, Reader};
use protocol::wire::{Version, Wire};
use runtime::Nanos;
use runtime::sync::Permit;

use super::with_length;
use crate::partitions::read::cancellation::CancellationToken;
use crate::partitions::response::EncodedResponse;
use crate::server::audit;
use crate::server::authorizer::Authorizer;
use crate::server::caller::Caller;
use crate::server::client_quotas::ClientQuotas;
use crate::shard::Shard;
use crate::shard::metrics::apis::AnyApi;

/// Requests above this size yield while they are handled. Smaller ones take a few milliseconds.
const LARGE_BYTES: usize = 16 << 10;

/// A Kafka request: its sender, header fields and bytes.
pub(crate) struct Request {
    pub(crate) shard: Rc<Shard>,
    pub(crate) api: Api,
    pub(crate) version: Version,
    pub(crate) correlation_id: i32,
    /// The frame without its length prefix. The request body starts at `body_at`.
    pub(crate) frame: Bytes,
    pub(crate) body_at: usize,
    pub(crate) caller: Rc<Caller>,
    /// Cancelled when the client disconnects.
    pub(crate) client: Rc<CancellationToken>,
    /// The client's quota state, if any quotas are configured.
    pub(crate) client_quotas: Option<Rc<ClientQuotas>>,
}

/// A failure that closes the connection without a response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("the request cannot be decoded: {0}")]
    Decode(#[from] DecodeError),
    #[error("the response cannot be encoded: {0}")]
    Encode(#[from] protocol::wire::EncodeError),
    #[error("this broker is isolated from its cluster; use another broker")]
    Isolated,
    #[error("the response of {0} bytes exceeds the maximum frame size")]
    TooLarge(usize),
    #[error("EndTxn arrived on an older connection than its transaction used; the client retries")]
    StaleConnection,
}

fn code_of<T>(result: &Result<T, CommandError>) -> ErrorCode {
    result.as_ref().err().map_or(ErrorCode::None, |api_error| api_error.code)
}

impl Request {
    /// Whether the client may have `topic` cached under a former name; see `renamed_topics.rs`.
    #[inline]
    pub(super) fn may_use_former_name(
        &self,
        image: &metadata::Image,
        topic: protocol::TopicId,
    ) -> bool {
        image.former_name_ended_ms(topic).is_some_and(|ended_ms| {
            self.caller.renamed_topics.must_reject(&self.shard.world, topic, ended_ms)
        })
    }

    /// Decodes the body, borrowing from this request.
    pub(crate) fn decode<'a, T: Wire<'a>>(&'a self) -> Result<T, DecodeError> {
        let mut reader = self.body();
        // Trailing bytes are ignored, as in Kafka: librdkafka 2.16 sends three extra bytes when it
        // requests metadata for all topics.
        T::decode(&mut reader, self.version)
    }

    /// Whether one pass over the request's contents may take more than a few milliseconds.
    pub(super) fn is_large(&self) -> bool {
        self.frame.len() > LARGE_BYTES
    }

    /// Separates two passes over the contents of a large request. Does nothing for a small one.
    pub(crate) async fn yield_if_large(&self) {
        if self.is_large() {
            self.shard.world.yield_if_needed().await;
        }
    }

    /// Returns a reader positioned at the request body.
    pub(crate) fn body(&self) -> Reader<'_> {
        Reader::request(&self.frame[self.body_at..])
    }

    /// Returns the authorizer for the request's sender.
    pub(super) fn authorizer(&self) -> Authorizer {
        Authorizer::of(&self.shard, &self.caller)
    }

    /// Applies `charge` and returns the response's `throttle_time_ms`.
    pub(super) fn throttle_time_ms(
        &self,
        charge: impl FnOnce(&ClientQuotas, Nanos) -> Duration,
    ) -> i32 {
        let Some(client_quotas) = &self.client_quotas else { return 0 };
        let wait = charge(client_quotas, self.shard.world.now());
        i32::try_from(wait.as_millis()).unwrap_or(i32::MAX)
    }

    /// Checks the client's controller mutation quota.
    pub(super) fn check_mutation_quota(&self) -> Result<(), CommandError> {
        let client_quotas = self.client_quotas.as_ref();
        client_quotas.map_or(Ok(()), |client_quotas| {
            client_quotas.check_mutation_quota(self.shard.world.now())
        })
    }

    /// Charges the controller mutation quota for created or deleted partitions.
    pub(super) fn charge_mutations(&self, partitions: usize) {
        if let Some(client_quotas) = &self.client_quotas {
            client_quotas.charge_mutations(self.shard.world.now(), partitions);
        }
    }

    /// Writes the requested changes and their results to the audit log.
    pub(super) fn audit<'a, T: 'a>(
        &self,
        names: impl Iterator<Item = &'a str>,
        results: impl IntoIterator<Item = &'a Result<T, CommandError>>,
    ) {
        self.audit_codes(names.zip(results.into_iter().map(code_of)));
    }

    /// Like [`Self::audit`], for results that are plain error codes.
    pub(super) fn audit_codes<'a>(&self, outcomes: impl Iterator<Item = (&'a str, ErrorCode)>) {
        audit::changed(&self.shard, &self.caller, self.api.name(), outcomes);
    }

    /// Like [`Self::audit`], for thousands of names. Yields as needed.
    pub(super) async fn audit_many<'a, T: 'a>(
        &self,
        names: impl Iterator<Item = &'a str>,
        results: impl IntoIterator<Item = &'a Result<T, CommandError>>,
    ) {
        self.audit_many_codes(names.zip(results.into_iter().map(code_of))).await;
    }

    /// Like [`Self::audit_codes`], for thousands of names. Yields as needed.
    pub(super) async fn audit_many_codes<'a>(
        &self,
        outcomes: impl Iterator<Item = (&'a str, ErrorCode)>,
    ) {
        audit::changed_many(&self.shard, &self.caller, self.api.name(), outcomes).await;
        self.yield_if_large().await;
    }

    /// The client id. Parsed from the frame on each call, because few requests need it.
    pub(crate) fn client_id(&self) -> &str {
        let header = RequestHeader::decode(&mut Reader::request(&self.frame));
        header.ok().and_then(|header| header.client_id).unwrap_or_default()
    }

    /// The client's address in Kafka's format.
    pub(crate) fn client_host(&self) -> String {
        format!("/{}", self.caller.peer.ip())
    }

    /// Waits until the client's address may build another response whose size depends on the
    /// broker's state. Hold the result until the response is encoded.
    pub(super) async fn listing_turn(&self) -> Permit {
        let is_administrative = !matches!(self.api, Api::Metadata | Api::OffsetFetch);
        let connections = &self.shard.network.connections;
        connections.listings_of(self.caller.peer.ip(), is_administrative).acquire(1).await
    }

    /// Starts a response: a four-byte length placeholder, then the response header.
    pub(crate) fn response_header(&self) -> Vec<u8> {
        let mut head = Vec::with_capacity(256);
        head.extend_from_slice(&[0; 4]);
        head.extend_from_slice(&self.correlation_id.to_be_bytes());
        // ApiVersions always uses header version 0, because the client parses it before learning
        // the broker's versions.
        if self.version.flexible && self.api != Api::ApiVersions {
            head.push(0);
        }
        head
    }

    /// Drops the request's bytes, keeping the sender and header fields for a deferred response.
    pub(crate) fn without_body(mut self) -> Self {
        self.frame = Bytes::new();
        self.body_at = 0;
        self
    }

    /// Encodes a complete response with `body`.
    pub(crate) fn encode_response<'a, T: Wire<'a>>(
        &self,
        body: &T,
    ) -> Result<EncodedResponse, RequestError> {
        let mut bytes = self.response_header();
        let body_at = bytes.len();
        body.encode(&mut bytes, self.version)?;
        body.each_error_code(&mut |code| self.count_outcome(code));
        i32::try_from(bytes.len()).map_err(|_overflow| RequestError::TooLarge(bytes.len()))?;
        if self.client_quotas.is_some() && T::begins_with_throttle_time(self.version) {
            self.patch_throttle_time(&mut bytes[body_at..]);
        }
        Ok(EncodedResponse::new(with_length(bytes, 0)))
    }

    /// Counts an error code of the response. [`Self::encode_response`] does this for its body.
    pub(super) fn count_outcome(&self, code: ErrorCode) {
        self.shard.metrics.apis.outcome(AnyApi::Kafka(self.api), code);
    }

    /// Raises the `throttle_time_ms` at the start of `body` to the client's current throttle time.
    pub(super) fn patch_throttle_time(&self, body: &mut [u8]) {
        let throttle_time = self.throttle_time_ms(ClientQuotas::throttle_time);
        if let Some(field) =
            body.first_chunk_mut().filter(|it| i32::from_be_bytes(**it) < throttle_time)
        {
            *field = throttle_time.to_be_bytes();
        }
    }
}
