//! Broker-to-controller messages: heartbeat (kind 97), follow (98) and decide (99). See
//! `docs/internals/replication.md`.

use super::encoder::{Builder, Encoder};
use super::flat::{Field, codec};
use super::frame::{Frame, FrameError, Kind};
use super::generated::corelog::native as generated;
use super::parts::no_payload;
use crate::BrokerState;

/// A broker's heartbeat to the controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heartbeat {
    /// The broker id.
    pub broker: i32,
    /// The broker epoch.
    pub epoch: i64,
    /// All of the broker's shards have applied every metadata record below this version.
    pub version: i64,
    /// Whether the broker requests a controlled shutdown.
    pub leaving: bool,
}

/// The controller's response to a heartbeat. A stale broker epoch gets a
/// [`StaleBrokerEpoch`](crate::ErrorCode::StaleBrokerEpoch) error instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatResponse {
    /// The broker's current state.
    pub state: BrokerState,
    /// The controller's Raft term.
    pub controller_epoch: i32,
    /// Every metadata record below this version is committed.
    pub version: i64,
}

/// A request for metadata records starting at a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowRequest {
    /// The requesting broker's id; -1 if the sender is not a broker.
    pub broker: i32,
    /// The offset of the first record to fetch.
    pub version: i64,
    /// The maximum time to wait for a new record, in milliseconds.
    pub wait_ms: u32,
    /// The payload size limit in bytes. At least one batch is always returned.
    pub bytes_max: u32,
    /// To continue a partially fetched snapshot: its [`end`](FollowResponse::end) version and the
    /// number of batches already received.
    pub part: Option<(i64, u32)>,
}

/// The response to a [`FollowRequest`]. The payload holds whole batches of the metadata log or of a
/// snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowResponse {
    /// The metadata version before applying the payload; 0 for a snapshot.
    pub start: i64,
    /// The metadata version after applying the payload; equal to `start` if there are no new
    /// records.
    pub end: i64,
    /// Set if the requested records are no longer in the log. The snapshot replaces the receiver's
    /// image.
    pub snapshot: Option<SnapshotPart>,
}

/// The position of a payload within a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotPart {
    /// The index of the payload's first batch. Restarts at 0 if a newer snapshot has replaced the
    /// one being fetched.
    pub first: u32,
    /// The total number of batches in the snapshot.
    pub total: u32,
}

/// A command for the controller; the payload is the encoded command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecideRequest {
    /// The request timeout, in milliseconds.
    pub timeout_ms: u32,
}

/// The response to a [`DecideRequest`]; the payload is the encoded reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecideResponse {
    /// The command's effects are visible once every metadata record below this version is applied.
    pub version: i64,
}

impl<'a> Heartbeat {
    codec!(encode, read: request Heartbeat,
        HeartbeatRequest(HeartbeatRequestArgs { broker, epoch, version, leaving }));
}

impl<'a> HeartbeatResponse {
    codec!(encode, read: response Heartbeat,
        HeartbeatResponse(HeartbeatResponseArgs { state, controller_epoch, version }));
}

impl Field for BrokerState {
    type Written = generated::BrokerState;
    type Read = generated::BrokerState;

    fn write(self, _builder: &mut Builder) -> Self::Written {
        match self {
            Self::Fenced => generated::BrokerState::Fenced,
            Self::Serving => generated::BrokerState::Serving,
            Self::Leaving => generated::BrokerState::Leaving,
        }
    }

    fn read(value: Self::Read) -> Self {
        match value {
            generated::BrokerState::Serving => Self::Serving,
            generated::BrokerState::Leaving => Self::Leaving,
            // Treat states from a newer controller as fenced.
            _ => Self::Fenced,
        }
    }
}

impl FollowRequest {
    /// Encodes the request frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::Follow, correlation, 0, |builder| {
            let Self { broker, version, wait_ms, bytes_max, part } = *self;
            let (snapshot, batches) = part.unwrap_or((-1, 0));
            let fields = generated::FollowRequestArgs {
                broker,
                version,
                wait_ms,
                bytes_max,
                snapshot,
                batches,
            };
            generated::FollowRequest::create(builder, &fields)
        })
    }

    /// Decodes the request.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'_>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::FollowRequest<'_>>(Kind::Follow, false)?;
        no_payload(frame)?;
        if table.version() < 0 {
            return Err(frame.invalid_field("a negative version"));
        }
        let snapshot = Some(table.snapshot()).filter(|version| *version >= 0);
        Ok(Self {
            broker: table.broker(),
            version: table.version(),
            wait_ms: table.wait_ms(),
            bytes_max: table.bytes_max(),
            part: snapshot.map(|version| (version, table.batches())),
        })
    }
}

impl FollowResponse {
    /// Encodes the response head. The caller sends `payload_bytes` bytes of batches after it.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        payload_bytes: usize,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.response(Kind::Follow, correlation, payload_bytes, |builder| {
            let SnapshotPart { first, total } =
                self.snapshot.unwrap_or(SnapshotPart { first: 0, total: 0 });
            let fields = generated::FollowResponseArgs {
                start: self.start,
                end: self.end,
                snapshot: self.snapshot.is_some(),
                first_batch: first,
                batches: total,
            };
            generated::FollowResponse::create(builder, &fields)
        })
    }

    /// Decodes the response; the batches are the frame's payload.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'_>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::FollowResponse<'_>>(Kind::Follow, true)?;
        if table.start() < 0 || table.end() < table.start() {
            return Err(frame.invalid_field("a negative or decreasing version range"));
        }
        let part = SnapshotPart { first: table.first_batch(), total: table.batches() };
        if table.snapshot() && part.first >= part.total {
            return Err(frame.invalid_field("a batch index beyond the snapshot"));
        }
        let snapshot = table.snapshot().then_some(part);
        Ok(Self { start: table.start(), end: table.end(), snapshot })
    }
}

impl<'a> DecideRequest {
    codec!(encode(payload_bytes), read: request Decide,
        DecideRequest(DecideRequestArgs { timeout_ms }));
}

impl<'a> DecideResponse {
    codec!(encode(payload_bytes), read: response Decide,
        DecideResponse(DecideResponseArgs { version }));
}
