//! The native protocol: dispatches each frame by kind to its handler.
//!
//! As with the Kafka protocol, a frame is handled completely before the next one on its connection
//! starts, except for produce, whose response is sent once it is durable. Responses are sent in
//! request order. `docs/native-protocol.md` lists which errors close the connection and which get a
//! response.

use std::rc::Rc;

use ::metadata::Image;
use ::metadata::control;
use bytes::Bytes;
use protocol::native::outcomes::Outcome;
use protocol::native::refusal::Refusal;
use protocol::native::{Encoder, FRAME_BYTES_MAX, Frame, FrameError, Kind, frame_size};
use protocol::{ErrorCode, TopicPartition};
use runtime::Nanos;

use crate::partitions::answer::Answer;
use crate::server::account::Account;
use crate::server::audit;
use crate::server::connection::{Connection, Handled};
use crate::server::pending::Pending;
use crate::server::rights::Rights;
use crate::shard::Shard;
use crate::shard::listener::NATIVE_LISTENER;
use crate::shard::metrics::Stage;

mod configs;
mod fetch;
mod hello;
mod kafka_call;
mod login;
mod metadata;
mod offsets;
mod produce;
mod producer;
mod replica;
mod topics;

/// Maximum frame size before the handshake and authentication are complete: far more than any
/// handshake needs, far less than a produce.
const STRANGER_BYTES_MAX: usize = 64 * 1024;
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
    arrived: Nanos,
    /// Authorizes the peer's operations.
    rights: Rights,
    /// The client's quota state, if any quotas are configured.
    account: Option<Rc<Account>>,
}

/// A failure that results in an error response or closes the connection.
#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Refused(#[from] control::Refusal),
}

impl Fault {
    /// Creates an error that rejects the whole request.
    fn refused(code: ErrorCode, message: impl Into<String>) -> Self {
        Self::Refused(control::Refusal { code, message: message.into() })
    }
}

impl Request<'_> {
    /// Encodes a frame head with the shard's encoder and returns a copy.
    fn encode(
        &self,
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> Result<Vec<u8>, FrameError> {
        encode_answer(self.shard, self.frame.correlation(), encode)
    }

    /// Encodes a response without a payload.
    fn answer(
        &self,
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> Result<Answer, Fault> {
        Ok(Answer::new(self.encode(encode)?))
    }

    /// Writes the requested changes and their results to the audit log.
    fn note<'n>(&self, names: impl Iterator<Item = &'n str>, outcomes: &[Outcome<'_>]) {
        let what = format!("{:?}", self.frame.kind());
        let told = names.zip(outcomes.iter().map(|it| it.error));
        audit::changed(self.shard, &self.connection.caller(), &what, told);
    }
}

fn encode_answer(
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
pub(crate) fn frame_bytes(connection: &Connection, buffer: &[u8]) -> Result<Option<usize>, String> {
    let is_stranger = connection.login.as_ref().is_some_and(|login| login.is_stranger());
    let max_bytes = if connection.greeted.get() && !is_stranger {
        frame_bytes_max(&connection.shard)
    } else {
        STRANGER_BYTES_MAX
    };
    frame_size(buffer, max_bytes).map_err(|error| error.to_string())
}

/// The maximum frame size that this broker accepts.
fn frame_bytes_max(shard: &Shard) -> usize {
    FRAME_BYTES_MAX.min(shard.config.limits.request_max_bytes as usize)
}

/// Handles one frame.
pub(crate) async fn handle(connection: &Rc<Connection>, bytes: Bytes, arrived: Nanos) -> Handled {
    let shard = &connection.shard;
    let frame = match Frame::parse(&bytes) {
        Ok(frame) => frame,
        Err(error @ FrameError::UnknownKind { correlation, .. }) => {
            return refuse(shard, correlation, &Fault::Frame(error));
        }
        Err(error) => return close(connection, &error),
    };
    if frame.is_answer() {
        return Handled::Close("unexpected response frame");
    }
    if let Some(login) = connection.login.as_ref().filter(|_| connection.greeted.get()) {
        match login::call(&frame) {
            Some(call) => return Box::pin(login::handle(connection, login, call, frame)).await,
            None if login.holds(arrived) => {}
            None => return Handled::Close(login.missing()),
        }
    }
    let rights = match connection.is_broker.get() {
        true => Rights::all(),
        false => Rights::of(shard, &connection.caller()),
    };
    // Frames that brokers send are exempt from quotas, even before the broker has authenticated.
    let is_free = matches!(frame.kind(), Kind::Hello | Kind::KafkaCall | Kind::ReplicaFetch);
    let account =
        if is_free || connection.is_broker.get() { None } else { connection.native_account() };
    let request = Request { connection, shard, bytes: &bytes, frame, arrived, rights, account };
    match serve(&request).await {
        Ok(handled) => handled,
        Err(Fault::Frame(error)) if error.is_fatal() => close(connection, &error),
        Err(fault) => refuse(shard, frame.correlation(), &fault),
    }
}

fn close(connection: &Connection, error: &FrameError) -> Handled {
    tracing::info!(peer = %connection.peer, %error, "invalid frame");
    Handled::Close("invalid frame")
}

async fn serve(request: &Request<'_>) -> Result<Handled, Fault> {
    let kind = request.frame.kind();
    if kind != Kind::Hello && !request.connection.greeted.get() {
        return Err(Fault::refused(ErrorCode::InvalidRequest, "the first frame must be a hello"));
    }
    let is_for_brokers = match kind {
        Kind::ReplicaFetch => true,
        Kind::KafkaCall => !kafka_call::is_for_clients(request)?,
        _ => false,
    };
    // Brokers of older releases do not authenticate, but they also support neither ACLs nor
    // additional listeners.
    let needs_proof = || {
        request.rights.are_checked() || request.connection.caller().listener.name != NATIVE_LISTENER
    };
    if is_for_brokers && !request.connection.is_broker.get() && needs_proof() {
        // Close the connection; a real broker reconnects and authenticates.
        request.connection.client.leave();
        let message = "this request is only for brokers, and the sender has not authenticated as one";
        return Err(Fault::refused(ErrorCode::ClusterAuthorizationFailed, message));
    }
    let answer = match kind {
        Kind::Produce => {
            request.shard.room().await;
            return produce::handle(request).await;
        }
        Kind::Fetch => return Ok(owe(fetch::handle(request).await?, Stage::FetchTotal)),
        Kind::ReplicaFetch => return replica::handle(request),
        Kind::Hello => hello::handle(request),
        Kind::Metadata => metadata::handle(request).await,
        Kind::ListOffsets => offsets::list(request).await,
        Kind::DeleteRecords => offsets::delete_records(request).await,
        Kind::InitProducer => producer::handle(request).await,
        Kind::CreateTopics => topics::create(request).await,
        Kind::DeleteTopics => topics::delete(request).await,
        Kind::CreatePartitions => topics::grow(request).await,
        Kind::DescribeConfigs => configs::describe(request),
        Kind::AlterConfigs => configs::alter(request).await,
        Kind::KafkaCall => kafka_call::handle(request).await,
        Kind::Heartbeat
        | Kind::Follow
        | Kind::Decide
        | Kind::Raft
        | Kind::SnapshotPiece
        | Kind::Greet
        | Kind::Quorum => {
            Err(Fault::refused(ErrorCode::MismatchedEndpointType, "this request is for a coordinator, not a broker"))
        }
        Kind::Error => {
            Err(Fault::refused(ErrorCode::InvalidRequest, "an error frame is not a valid request"))
        }
    };
    Ok(owe(answer?, Stage::OtherTotal))
}

fn owe(answer: Answer, stage: Stage) -> Handled {
    Handled::Owe(Pending::Ready(answer), stage)
}

fn refuse(shard: &Shard, correlation: u64, fault: &Fault) -> Handled {
    owe(refusal(shard, correlation, fault), Stage::OtherTotal)
}

/// Builds the error response for a request that failed as a whole.
fn refusal(shard: &Shard, correlation: u64, fault: &Fault) -> Answer {
    let (code, message) = match fault {
        Fault::Frame(error) => (error.code(), error.to_string()),
        Fault::Refused(refusal) => (refusal.code, refusal.message.clone()),
    };
    let refusal = Refusal { code, message: brief(&message) };
    let head = encode_answer(shard, correlation, |correlation, encoder| {
        refusal.encode(correlation, encoder)
    });
    Answer::new(head.expect("a code and a short message fit every frame"))
}

/// Truncates an error message to `MESSAGE_BYTES_MAX`.
fn brief(message: &str) -> &str {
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
