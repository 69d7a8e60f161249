//! The native protocol: dispatches each frame by kind to its handler.
//!
//! As with the Kafka protocol, a frame is handled completely before the next one on its connection
//! starts, except for produce, whose response is sent once it is durable. Responses are sent in
//! request order. `docs/internals/native-protocol.md` lists which errors close the connection and
//! which get a response.

use std::rc::Rc;

use ::metadata::Image;
use ::metadata::control;
use bytes::Bytes;
use protocol::native::error_response::ErrorResponse;
use protocol::native::{Encoder, FRAME_BYTES_MAX, Frame, FrameError, Kind, frame_size};
use protocol::{ErrorCode, TopicPartition};
use runtime::Nanos;

use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;
use crate::server::client_quotas::ClientQuotas;
use crate::server::connection::{CloseReason, Connection, RequestOutcome};
use crate::server::pending::PendingResponse;
use crate::shard::Shard;
use crate::shard::latency::trace::ApiId;
use crate::shard::listener::NATIVE_LISTENER;
use crate::shard::metrics::apis::AnyApi;

mod fetch;
mod handshake;
mod kafka_call;
mod metadata;
mod offsets;
mod produce;
mod producer;
mod replica;
mod sasl_session;

/// Maximum frame size before the handshake and authentication are complete: far more than any
/// handshake needs, far less than a produce.
const UNAUTHENTICATED_BYTES_MAX: usize = 64 * 1024;
/// Maximum length of an error message in a response, in bytes. Some messages quote client input.
const MESSAGE_BYTES_MAX: usize = 512;
/// The shard's encoder is replaced if it grows beyond this size.
const ENCODER_KEEP_BYTES: usize = 256 * 1024;

/// A native request: its sender and frame.
struct Request<'a> {
    connection: &'a Connection,
    shard: &'a Rc<Shard>,
    /// The frame's bytes. Appends on other shards keep a reference to them.
    bytes: &'a Bytes,
    frame: Frame<'a>,
    /// Authorizes the peer's operations.
    authorizer: Authorizer,
    /// The client's quota state, if any quotas are configured.
    client_quotas: Option<Rc<ClientQuotas>>,
}

/// A failure that results in an error response or closes the connection.
#[derive(Debug, thiserror::Error)]
enum NativeError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Rejected(#[from] control::CommandError),
}

impl NativeError {
    fn code(&self) -> ErrorCode {
        match self {
            Self::Frame(error) => error.code(),
            Self::Rejected(error) => error.code,
        }
    }

    /// Creates an error that rejects the whole request.
    fn rejected(code: ErrorCode, message: impl Into<String>) -> Self {
        Self::Rejected(control::CommandError { code, message: message.into() })
    }
}

impl Request<'_> {
    /// Encodes a frame head with the shard's encoder and returns a copy.
    fn encode(
        &self,
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> Result<Vec<u8>, FrameError> {
        encode_head(self.shard, self.frame.correlation(), encode)
    }

    /// Encodes a response without a payload.
    fn encode_response(
        &self,
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> Result<EncodedResponse, NativeError> {
        Ok(EncodedResponse::new(self.encode(encode)?))
    }

    /// Counts the error codes of the response.
    fn count_outcomes(&self, codes: impl IntoIterator<Item = ErrorCode>) {
        let api = AnyApi::Native(self.frame.kind());
        codes.into_iter().for_each(|code| self.shard.metrics.apis.outcome(api, code));
    }
}

fn encode_head(
    shard: &Shard,
    correlation: u64,
    encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
) -> Result<Vec<u8>, FrameError> {
    let mut encoder = shard.network.encoder.borrow_mut();
    let head = encode(correlation, &mut encoder).map(<[u8]>::to_vec);
    if head.as_ref().map_or(true, |head| head.len() > ENCODER_KEEP_BYTES) {
        *encoder = Encoder::new();
    }
    head
}

/// Returns the length of the frame at the start of the buffer, if its prefix has arrived.
pub(crate) fn frame_bytes(
    connection: &Connection,
    buffer: &[u8],
) -> Result<Option<usize>, FrameError> {
    let is_unauthenticated = connection
        .sasl_session
        .as_ref()
        .is_some_and(|sasl_session| sasl_session.is_unauthenticated());
    let max_bytes = if connection.has_handshake.get() && !is_unauthenticated {
        frame_bytes_max(&connection.shard)
    } else {
        UNAUTHENTICATED_BYTES_MAX
    };
    frame_size(buffer, max_bytes)
}

/// The maximum frame size that this broker accepts.
fn frame_bytes_max(shard: &Shard) -> usize {
    FRAME_BYTES_MAX.min(shard.config.limits.request_max_bytes as usize)
}

/// Handles one frame.
pub(crate) async fn handle(
    connection: &Rc<Connection>,
    bytes: Bytes,
    arrived: Nanos,
) -> RequestOutcome {
    let shard = &connection.shard;
    let frame = match Frame::parse(&bytes) {
        Ok(frame) => frame,
        Err(error @ FrameError::UnknownKind { correlation, .. }) => {
            return reject(shard, correlation, &NativeError::Frame(error));
        }
        Err(error) => return close(connection, &error),
    };
    let client_id = connection.native_client_id.get().map(|id| &**id);
    connection.tracer.identify(
        ApiId::of_native(frame.kind()),
        frame.correlation() as i32,
        client_id,
    );
    if frame.is_response() {
        return RequestOutcome::reject("unexpected response frame");
    }
    shard.metrics.apis.request(AnyApi::Native(frame.kind()));
    if let Some(sasl_session) =
        connection.sasl_session.as_ref().filter(|_| connection.has_handshake.get())
    {
        match sasl_session::call(&frame) {
            Some(call) => {
                return Box::pin(sasl_session::handle(connection, sasl_session, call, frame)).await;
            }
            None if sasl_session.is_valid(arrived) => {}
            None => return RequestOutcome::reject(sasl_session.close_reason()),
        }
    }
    if connection.is_broker() && connection.broker_key.get() != shard.view.image().member_key() {
        // A broker connects again, with the new key.
        connection.stats().set_close_reason("the cluster key was rotated");
        return RequestOutcome::Close(CloseReason::Reported);
    }
    let authorizer = match connection.is_broker() {
        true => Authorizer::allow_all(),
        false => Authorizer::of(shard, &connection.caller()),
    };
    // Frames that brokers send are exempt from quotas, even before the broker has authenticated.
    let is_exempt = matches!(frame.kind(), Kind::Hello | Kind::KafkaCall | Kind::ReplicaFetch);
    let client_quotas =
        if is_exempt || connection.is_broker() { None } else { connection.native_client_quotas() };
    let request = Request { connection, shard, bytes: &bytes, frame, authorizer, client_quotas };
    match serve(&request).await {
        Ok(handled) => handled,
        Err(NativeError::Frame(error)) if error.is_fatal() => close(connection, &error),
        Err(fault) => {
            request.count_outcomes([fault.code()]);
            reject(shard, frame.correlation(), &fault)
        }
    }
}

fn close(connection: &Connection, error: &FrameError) -> RequestOutcome {
    tracing::info!(peer = %connection.peer, %error, "invalid frame; closing the connection");
    RequestOutcome::reject("invalid frame")
}

async fn serve(request: &Request<'_>) -> Result<RequestOutcome, NativeError> {
    let kind = request.frame.kind();
    if kind != Kind::Hello && !request.connection.has_handshake.get() {
        return Err(NativeError::rejected(
            ErrorCode::InvalidRequest,
            "the first frame must be a hello",
        ));
    }
    let is_for_brokers = match kind {
        Kind::ReplicaFetch => true,
        Kind::KafkaCall => !kafka_call::is_for_clients(request)?,
        _ => false,
    };
    // Brokers of older releases do not authenticate, but they also support neither ACLs nor
    // additional listeners.
    let needs_proof = || {
        request.authorizer.is_enabled()
            || request.connection.caller().listener.name != NATIVE_LISTENER
    };
    if is_for_brokers && !request.connection.is_broker() && needs_proof() {
        // Close the connection; a real broker reconnects and authenticates.
        request.connection.client.cancel();
        let message =
            "this request is only for brokers, and the sender has not authenticated as one";
        return Err(NativeError::rejected(ErrorCode::ClusterAuthorizationFailed, message));
    }
    if is_for_brokers {
        request.connection.stats().is_broker.set(true);
    }
    let response = match kind {
        Kind::Produce => {
            if request.shard.has_too_many_deferred(request.bytes.len()) {
                Box::pin(request.shard.wait_for_deferred()).await;
            }
            if request.shard.delays_producers() {
                request.shard.wait_for_capacity().await;
            }
            return produce::handle(request).await;
        }
        Kind::Fetch => return Ok(respond(fetch::handle(request).await?)),
        Kind::ReplicaFetch => return replica::handle(request),
        Kind::Hello => handshake::handle(request),
        Kind::Metadata => metadata::handle(request).await,
        Kind::ListOffsets => offsets::list(request).await,
        Kind::InitProducer => producer::handle(request).await,
        Kind::KafkaCall => kafka_call::handle(request).await,
        Kind::Heartbeat
        | Kind::Follow
        | Kind::Decide
        | Kind::Raft
        | Kind::SnapshotPiece
        | Kind::Identify
        | Kind::Quorum => Err(NativeError::rejected(
            ErrorCode::MismatchedEndpointType,
            "this request is for a coordinator, not a broker",
        )),
        Kind::Error => Err(NativeError::rejected(
            ErrorCode::InvalidRequest,
            "an error frame is not a valid request",
        )),
    };
    Ok(respond(response?))
}

fn respond(response: EncodedResponse) -> RequestOutcome {
    RequestOutcome::Respond(PendingResponse::Ready(response))
}

fn reject(shard: &Shard, correlation: u64, fault: &NativeError) -> RequestOutcome {
    respond(error_response(shard, correlation, fault))
}

/// Builds the error response for a request that failed as a whole.
fn error_response(shard: &Shard, correlation: u64, fault: &NativeError) -> EncodedResponse {
    let (code, message) = match fault {
        NativeError::Frame(error) => (error.code(), error.to_string()),
        NativeError::Rejected(api_error) => (api_error.code, api_error.message.clone()),
    };
    let api_error = ErrorResponse { code, message: truncate_message(&message) };
    let head = encode_head(shard, correlation, |correlation, encoder| {
        api_error.encode(correlation, encoder)
    });
    EncodedResponse::new(head.expect("a code and a short message fit every frame"))
}

/// Truncates an error message to `MESSAGE_BYTES_MAX`.
fn truncate_message(message: &str) -> &str {
    &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]
}

/// Refines the error for a partition that was not found. Native clients identify topics by id, so
/// an unknown id is reported as `UnknownTopicId`.
fn not_found(image: &Image, partition: TopicPartition, code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::UnknownTopicOrPartition if image.topic(partition.topic).is_none() => {
            ErrorCode::UnknownTopicId
        }
        code => code,
    }
}
