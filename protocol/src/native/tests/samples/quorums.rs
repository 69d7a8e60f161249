//! Sample messages between coordinators.

use crate::native::{quorum, raft};

pub(super) const RAFT: raft::Message<'_> = raft::Message {
    kind: 3,
    from: u64::MAX,
    to: 2,
    term: 4,
    log_term: 3,
    index: 8,
    commit: 7,
    commit_term: 3,
    reject: true,
    reject_hint: 6,
    request_snapshot: 1,
    priority: -1,
    context: b"as it came",
    entries: &[
        raft::Entry { kind: 0, index: 9, term: 4, data: b"data", context: b"" },
        raft::Entry { kind: 1, index: 10, term: 4, data: b"more", context: b"who" },
    ],
    snapshot: None,
};

pub(super) const PIECE: quorum::SnapshotPiece =
    quorum::SnapshotPiece { index: 9, position: 1 << 20, bytes_max: 5 };
pub(super) const PIECE_RESPONSE: quorum::SnapshotPieceResponse =
    quorum::SnapshotPieceResponse { file_bytes: 3 << 20 };
pub(super) const IDENTITY: quorum::CoordinatorIdentity<'_> = quorum::CoordinatorIdentity {
    id: 3,
    disk: u64::MAX,
    address: "c:9500",
    cluster_id: Some("here"),
    quorum: "1@a:9500,3@c:9500",
    generation: 0,
};
pub(super) const QUORUM: quorum::QuorumRequest<'_> =
    quorum::QuorumRequest { add: Some("4@d:9500"), remove: Some(3) };
pub(super) const QUORUM_RESPONSE: quorum::QuorumResponse<'_> = quorum::QuorumResponse {
    term: 4,
    commit: 99,
    members: &[
        quorum::Member {
            id: 1,
            disk: 77,
            address: "a:9500",
            voter: true,
            leader: true,
            matched: 99,
            down_ms: 0,
        },
        quorum::Member {
            id: 4,
            disk: 78,
            address: "d:9500",
            voter: false,
            leader: false,
            matched: 0,
            down_ms: 0,
        },
    ],
};
