//! Brokers and their controller: heartbeat (kind 97), follow (98) and decide (99). See `docs/replication.md`.

use super::encoder::Encoder;
use super::frame::{Frame, FrameError, Kind};
use super::generated::corelog::native as generated;
use super::parts::no_payload;
use crate::BrokerState;

/// A broker says that it lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heartbeat {
    /// Which one.
    pub broker: i32,
    /// The epoch of its registration.
    pub epoch: i64,
    /// The metadata that all its shards have applied: every record below this version.
    pub version: i64,
    /// Whether it wants to stop, and hand over before.
    pub leaving: bool,
}

/// What the controller makes of it. For a registration that counts no more it refuses instead, with
/// [`StaleBrokerEpoch`](crate::ErrorCode::StaleBrokerEpoch).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatAnswer {
    /// What the broker may do.
    pub state: BrokerState,
    /// The term of the controller that answers.
    pub controller_epoch: i32,
    /// The metadata that is committed: every record below this version.
    pub version: i64,
}

/// Asks for metadata from a version on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Follow {
    /// Who asks; -1 for somebody who is no broker.
    pub broker: i32,
    /// Where the next record is missing.
    pub version: i64,
    /// How many milliseconds to wait if there is none yet.
    pub wait_ms: u32,
    /// How large the answer's payload may be; one batch is always sent.
    pub bytes_max: u32,
    /// The snapshot that is being read, if the last answer brought a part of one: its
    /// [`end`](FollowAnswer::end) and how many batches of it are there.
    pub part: Option<(i64, u32)>,
}

/// Says what the payload is: whole batches of the metadata log, or of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowAnswer {
    /// The version at which the payload begins; 0 for a snapshot.
    pub start: i64,
    /// The version that it leads to; equal to `start` if there is nothing new.
    pub end: i64,
    /// Set if the log no longer has what was asked for: what is known is to be replaced.
    pub snapshot: Option<Part>,
}

/// Which batches of a snapshot a payload holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part {
    /// The place of its first batch. 0 also when the snapshot that was being read is gone and a newer one begins.
    pub first: u32,
    /// How many batches the whole snapshot has.
    pub of: u32,
}

/// A request for the controller; the payload is the command's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Decide {
    /// How many milliseconds the answer may take.
    pub timeout_ms: u32,
}

/// The answer to a request; the payload is the reply's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecideAnswer {
    /// The reply holds for whoever has applied every record below this version.
    pub version: i64,
}

impl Heartbeat {
    /// The request's head; it has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`].
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::Heartbeat, correlation, 0, |builder| {
            let Self { broker, epoch, version, leaving } = *self;
            let fields = generated::HeartbeatRequestArgs { broker, epoch, version, leaving };
            generated::HeartbeatRequest::create(builder, &fields)
        })
    }

    /// Reads the request.
    ///
    /// # Errors
    /// [`FrameError`].
    pub fn read(frame: &Frame<'_>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::HeartbeatRequest<'_>>(Kind::Heartbeat, false)?;
        no_payload(frame)?;
        Ok(Self {
            broker: table.broker(),
            epoch: table.epoch(),
            version: table.version(),
            leaving: table.leaving(),
        })
    }
}

impl HeartbeatAnswer {
    /// The answer's head; it has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`].
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.answer(Kind::Heartbeat, correlation, 0, |builder| {
            let state = match self.state {
                BrokerState::Fenced => generated::BrokerState::Fenced,
                BrokerState::Serving => generated::BrokerState::Serving,
                BrokerState::Leaving => generated::BrokerState::Leaving,
            };
            let Self { controller_epoch, version, .. } = *self;
            let fields = generated::HeartbeatAnswerArgs { state, controller_epoch, version };
            generated::HeartbeatAnswer::create(builder, &fields)
        })
    }

    /// Reads the answer.
    ///
    /// # Errors
    /// [`FrameError`].
    pub fn read(frame: &Frame<'_>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::HeartbeatAnswer<'_>>(Kind::Heartbeat, true)?;
        no_payload(frame)?;
        let state = match table.state() {
            generated::BrokerState::Serving => BrokerState::Serving,
            generated::BrokerState::Leaving => BrokerState::Leaving,
            // Whatever a newer controller calls it: less than serving.
            _ => BrokerState::Fenced,
        };
        Ok(Self { state, controller_epoch: table.controller_epoch(), version: table.version() })
    }
}

impl Follow {
    /// The request's head; it has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`].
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

    /// Reads the request.
    ///
    /// # Errors
    /// [`FrameError`].
    pub fn read(frame: &Frame<'_>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::FollowRequest<'_>>(Kind::Follow, false)?;
        no_payload(frame)?;
        if table.version() < 0 {
            return Err(frame.wrong("a negative version"));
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

impl FollowAnswer {
    /// The answer's head, to be sent before `payload_bytes` bytes of batches.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`].
    pub fn encode<'e>(
        &self,
        payload_bytes: usize,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.answer(Kind::Follow, correlation, payload_bytes, |builder| {
            let Part { first, of } = self.snapshot.unwrap_or(Part { first: 0, of: 0 });
            let fields = generated::FollowAnswerArgs {
                start: self.start,
                end: self.end,
                snapshot: self.snapshot.is_some(),
                first_batch: first,
                batches: of,
            };
            generated::FollowAnswer::create(builder, &fields)
        })
    }

    /// Reads the answer; the batches are the frame's payload.
    ///
    /// # Errors
    /// [`FrameError`].
    pub fn read(frame: &Frame<'_>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::FollowAnswer<'_>>(Kind::Follow, true)?;
        if table.start() < 0 || table.end() < table.start() {
            return Err(frame.wrong("versions that go back"));
        }
        let part = Part { first: table.first_batch(), of: table.batches() };
        if table.snapshot() && part.first >= part.of {
            return Err(frame.wrong("a part that the snapshot does not have"));
        }
        let snapshot = table.snapshot().then_some(part);
        Ok(Self { start: table.start(), end: table.end(), snapshot })
    }
}

impl Decide {
    /// The request's head, to be sent before the command's bytes.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`].
    pub fn encode<'e>(
        &self,
        payload_bytes: usize,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::Decide, correlation, payload_bytes, |builder| {
            let fields = generated::DecideRequestArgs { timeout_ms: self.timeout_ms };
            generated::DecideRequest::create(builder, &fields)
        })
    }

    /// Reads the request; the command's bytes are the frame's payload.
    ///
    /// # Errors
    /// [`FrameError`].
    pub fn read(frame: &Frame<'_>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::DecideRequest<'_>>(Kind::Decide, false)?;
        Ok(Self { timeout_ms: table.timeout_ms() })
    }
}

impl DecideAnswer {
    /// The answer's head, to be sent before the reply's bytes.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`].
    pub fn encode<'e>(
        &self,
        payload_bytes: usize,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.answer(Kind::Decide, correlation, payload_bytes, |builder| {
            let fields = generated::DecideAnswerArgs { version: self.version };
            generated::DecideAnswer::create(builder, &fields)
        })
    }

    /// Reads the answer; the reply's bytes are the frame's payload.
    ///
    /// # Errors
    /// [`FrameError`].
    pub fn read(frame: &Frame<'_>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::DecideAnswer<'_>>(Kind::Decide, true)?;
        Ok(Self { version: table.version() })
    }
}
