//! Messages for quorum membership: snapshot pieces (kind 129), identities (130) and quorum changes
//! (131).

use super::encoder::Encoder;
use super::frame::{Frame, FrameError, Kind};
use super::generated::corelog::native as generated;
use super::parts::no_payload;

/// A request for a piece of a snapshot file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotPiece {
    /// The index of the last Raft entry that the snapshot covers.
    pub index: u64,
    /// The byte offset of the piece in the file.
    pub position: u64,
    /// The maximum size of the piece, in bytes.
    pub bytes_max: u32,
}

/// The response to [`SnapshotPiece`]; the payload is the piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotPieceResponse {
    /// The total file size in bytes; 0 if the snapshot no longer exists.
    pub file_bytes: u64,
}

/// A coordinator's identity, sent as both request and response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CoordinatorIdentity<'a> {
    /// The coordinator's configured id.
    pub id: u32,
    /// The disk id. A coordinator with a new disk is a new member.
    pub disk: u64,
    /// The coordinator's advertised address, as `host:port`.
    pub address: &'a str,
    /// The coordinator's cluster id; `None` on a new disk.
    pub cluster_id: Option<&'a str>,
    /// The configured initial quorum, sorted by id: `1@host:port,2@host:port`.
    pub quorum: &'a str,
    /// The recovery generation of the coordinator's metadata; 0 if the quorum was never recovered.
    pub generation: u32,
}

/// A request to describe the quorum and optionally add or remove a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QuorumRequest<'a> {
    /// The coordinator to add, as `4@host:port`.
    pub add: Option<&'a str>,
    /// The id of the member to remove.
    pub remove: Option<u32>,
}

/// A member of the quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member<'a> {
    /// The coordinator's id.
    pub id: u32,
    /// The coordinator's disk id.
    pub disk: u64,
    /// The coordinator's address.
    pub address: &'a str,
    /// Whether the member votes; false for a learner that is still catching up.
    pub voter: bool,
    /// Whether the member is the active controller.
    pub leader: bool,
    /// The highest log index known to be on the member's disk.
    pub matched: u64,
    /// For a member that the controller cannot reach, the milliseconds since its last message;
    /// otherwise 0. Older releases always send 0.
    pub down_ms: u64,
}

/// The controller's view of the quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuorumResponse<'a> {
    /// The controller's term.
    pub term: u64,
    /// The commit index.
    pub commit: u64,
    /// The members.
    pub members: &'a [Member<'a>],
}

/// A zero-copy view of a quorum response.
#[derive(Debug, Clone, Copy)]
pub struct QuorumResponseView<'a> {
    table: generated::QuorumResponse<'a>,
}

impl SnapshotPiece {
    /// Encodes the request frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::SnapshotPiece, correlation, 0, |builder| {
            let Self { index, position, bytes_max } = *self;
            let fields = generated::SnapshotPieceRequestArgs { index, position, bytes_max };
            generated::SnapshotPieceRequest::create(builder, &fields)
        })
    }

    /// Decodes the request.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'_>) -> Result<Self, FrameError> {
        let table =
            frame.table::<generated::SnapshotPieceRequest<'_>>(Kind::SnapshotPiece, false)?;
        no_payload(frame)?;
        let (index, position) = (table.index(), table.position());
        Ok(Self { index, position, bytes_max: table.bytes_max() })
    }
}

impl SnapshotPieceResponse {
    /// Encodes the response head. The caller sends the piece after it.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        piece_bytes: usize,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.response(Kind::SnapshotPiece, correlation, piece_bytes, |builder| {
            let fields = generated::SnapshotPieceResponseArgs { file_bytes: self.file_bytes };
            generated::SnapshotPieceResponse::create(builder, &fields)
        })
    }

    /// Decodes the response; the piece is the frame's payload.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'_>) -> Result<Self, FrameError> {
        let table =
            frame.table::<generated::SnapshotPieceResponse<'_>>(Kind::SnapshotPiece, true)?;
        Ok(Self { file_bytes: table.file_bytes() })
    }
}

impl<'a> CoordinatorIdentity<'a> {
    /// Encodes the request frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::Identify, correlation, 0, |builder| {
            let fields = generated::GreetRequestArgs {
                id: self.id,
                disk: self.disk,
                address: Some(builder.create_string(self.address)),
                cluster_id: self.cluster_id.map(|id| builder.create_string(id)),
                quorum: Some(builder.create_string(self.quorum)),
                generation: self.generation,
            };
            generated::GreetRequest::create(builder, &fields)
        })
    }

    /// Encodes the response frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode_response<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.response(Kind::Identify, correlation, 0, |builder| {
            let fields = generated::GreetResponseArgs {
                id: self.id,
                disk: self.disk,
                address: Some(builder.create_string(self.address)),
                cluster_id: self.cluster_id.map(|id| builder.create_string(id)),
                quorum: Some(builder.create_string(self.quorum)),
                generation: self.generation,
            };
            generated::GreetResponse::create(builder, &fields)
        })
    }

    /// Decodes the request.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::GreetRequest<'a>>(Kind::Identify, false)?;
        no_payload(frame)?;
        Ok(Self {
            id: table.id(),
            disk: table.disk(),
            address: table.address().unwrap_or_default(),
            cluster_id: table.cluster_id(),
            quorum: table.quorum().unwrap_or_default(),
            generation: table.generation(),
        })
    }

    /// Decodes the response.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read_response(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::GreetResponse<'a>>(Kind::Identify, true)?;
        no_payload(frame)?;
        Ok(Self {
            id: table.id(),
            disk: table.disk(),
            address: table.address().unwrap_or_default(),
            cluster_id: table.cluster_id(),
            quorum: table.quorum().unwrap_or_default(),
            generation: table.generation(),
        })
    }
}

impl<'a> QuorumRequest<'a> {
    /// Encodes the request frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::Quorum, correlation, 0, |builder| {
            let fields = generated::QuorumRequestArgs {
                add: self.add.map(|member| builder.create_string(member)),
                remove: self.remove.unwrap_or(0),
            };
            generated::QuorumRequest::create(builder, &fields)
        })
    }

    /// Decodes the request.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::QuorumRequest<'a>>(Kind::Quorum, false)?;
        no_payload(frame)?;
        Ok(Self { add: table.add(), remove: Some(table.remove()).filter(|id| *id != 0) })
    }
}

impl QuorumResponse<'_> {
    /// Encodes the response frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.response(Kind::Quorum, correlation, 0, |builder| {
            let member = |it: &Member<'_>| {
                let fields = generated::QuorumMemberArgs {
                    id: it.id,
                    disk: it.disk,
                    address: Some(builder.create_string(it.address)),
                    voter: it.voter,
                    leader: it.leader,
                    matched: it.matched,
                    down_ms: it.down_ms,
                };
                generated::QuorumMember::create(builder, &fields)
            };
            let members: Vec<_> = self.members.iter().map(member).collect();
            let members = Some(builder.create_vector(&members));
            let fields =
                generated::QuorumResponseArgs { term: self.term, commit: self.commit, members };
            generated::QuorumResponse::create(builder, &fields)
        })
    }
}

impl<'a> QuorumResponseView<'a> {
    /// Decodes the response.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::QuorumResponse<'a>>(Kind::Quorum, true)?;
        no_payload(frame)?;
        Ok(Self { table })
    }

    /// Returns [`QuorumResponse::term`].
    pub fn term(&self) -> u64 {
        self.table.term()
    }

    /// Returns [`QuorumResponse::commit`].
    pub fn commit(&self) -> u64 {
        self.table.commit()
    }

    /// Returns [`QuorumResponse::members`].
    pub fn members(&self) -> impl ExactSizeIterator<Item = Member<'a>> + use<'a> {
        self.table.members().unwrap_or_default().iter().map(|it| Member {
            id: it.id(),
            disk: it.disk(),
            address: it.address().unwrap_or_default(),
            voter: it.voter(),
            leader: it.leader(),
            matched: it.matched(),
            down_ms: it.down_ms(),
        })
    }
}
