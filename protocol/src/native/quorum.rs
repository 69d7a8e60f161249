//! Messages for quorum membership: snapshot pieces (kind 129), identities (130) and quorum changes
//! (131).

use super::encoder::Encoder;
use super::flat::{Field, codec};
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

impl<'a> SnapshotPiece {
    codec!(encode, read: request SnapshotPiece,
        SnapshotPieceRequest(SnapshotPieceRequestArgs { index, position, bytes_max }));
}

impl<'a> SnapshotPieceResponse {
    codec!(encode(payload_bytes), read: response SnapshotPiece,
        SnapshotPieceResponse(SnapshotPieceResponseArgs { file_bytes }));
}

impl<'a> CoordinatorIdentity<'a> {
    codec!(encode, read: request Identify,
        Identity(IdentityArgs { id, disk, address, cluster_id, quorum, generation }));
    codec!(encode_response, read_response: response Identify,
        Identity(IdentityArgs { id, disk, address, cluster_id, quorum, generation }));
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
