//! Raft messages as native protocol frames, using our own encoding instead of the `raft` crate's.

use std::fmt;

use bytes::Bytes;
use protocol::native::raft::{Entry, Message as Body, MessageView, Snapshot};
use protocol::native::{Encoder, Frame, FrameError};
use raft::eraftpb::{self, EntryType, MessageType};

/// The message types sent between nodes. All other types are local to one node.
const KINDS: &[MessageType] = &[
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgTransferLeader,
    MessageType::MsgTimeoutNow,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

/// A Raft message.
#[derive(Clone, PartialEq)]
pub(crate) struct Message(eraftpb::Message);

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(it) = self;
        write!(
            f,
            "{:?} {} -> {} term {} index {} +{} commit {}",
            it.msg_type,
            it.from,
            it.to,
            it.term,
            it.index,
            it.entries.len(),
            it.commit
        )
    }
}

/// The metadata of a snapshot offered by the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SnapshotOffer {
    pub(crate) from: u64,
    pub(crate) index: u64,
    pub(crate) term: u64,
}

impl Message {
    pub(super) fn new(message: eraftpb::Message) -> Self {
        Self(message)
    }

    pub(super) fn into_inner(self) -> eraftpb::Message {
        self.0
    }

    /// The recipient's disk ID.
    pub(crate) fn to(&self) -> u64 {
        self.0.to
    }

    /// The sender's disk ID.
    pub(crate) fn from(&self) -> u64 {
        self.0.from
    }

    /// The snapshot that the message offers, if any. Its data must be fetched before the message is
    /// processed.
    pub(crate) fn offer(&self) -> Option<SnapshotOffer> {
        if self.0.get_msg_type() != MessageType::MsgSnapshot {
            return None;
        }
        let about = self.0.get_snapshot().get_metadata();
        Some(SnapshotOffer { from: self.0.from, index: about.index, term: about.term })
    }

    /// Whether this heartbeat's commit index exceeds the local log, which means that the disk has
    /// lost entries and the node must stop.
    pub(super) fn is_beyond(&self, last_index: u64) -> bool {
        self.0.get_msg_type() == MessageType::MsgHeartbeat && self.0.commit > last_index
    }

    /// Encodes the frame's head; [`Self::payload`] must be sent after it.
    ///
    /// # Errors
    /// Returns [`FrameError::TooLarge`] if the message exceeds the frame size limit.
    pub(crate) fn encode<'e>(&self, encoder: &'e mut Encoder) -> Result<&'e [u8], FrameError> {
        let Self(it) = self;
        let entries: Vec<Entry<'_>> = it.entries.iter().map(entry).collect();
        let about = it.get_snapshot().get_metadata();
        let members = about.get_conf_state();
        let snapshot = Snapshot {
            index: about.index,
            term: about.term,
            voters: &members.voters,
            learners: &members.learners,
        };
        let body = Body {
            kind: it.get_msg_type() as u8,
            from: it.from,
            to: it.to,
            term: it.term,
            log_term: it.log_term,
            index: it.index,
            commit: it.commit,
            commit_term: it.commit_term,
            reject: it.reject,
            reject_hint: it.reject_hint,
            request_snapshot: it.request_snapshot,
            priority: it.priority,
            context: &it.context,
            entries: &entries,
            snapshot: self.offer().map(|_| snapshot),
        };
        body.encode(encoder)
    }

    /// The payload that follows the head: each entry's data and context.
    pub(crate) fn payload(&self) -> Vec<Bytes> {
        let parts = self.0.entries.iter().flat_map(|it| [it.data.clone(), it.context.clone()]);
        parts.filter(|part| !part.is_empty()).collect()
    }

    /// Decodes a message. Returns `None` for a type that nodes never send to each other.
    ///
    /// # Errors
    /// Fails if the frame is malformed.
    pub(crate) fn read(frame: &Frame<'_>) -> Result<Option<Self>, FrameError> {
        let view = MessageView::read(frame)?;
        let body = view.fixed();
        let Some(kind) = KINDS.iter().find(|kind| **kind as u8 == body.kind) else {
            return Ok(None);
        };
        let mut message = eraftpb::Message::default();
        message.set_msg_type(*kind);
        (message.from, message.to, message.term) = (body.from, body.to, body.term);
        (message.log_term, message.index) = (body.log_term, body.index);
        (message.commit, message.commit_term) = (body.commit, body.commit_term);
        (message.reject, message.reject_hint) = (body.reject, body.reject_hint);
        (message.request_snapshot, message.priority) = (body.request_snapshot, body.priority);
        message.context = Bytes::copy_from_slice(body.context);
        message.set_entries(view.entries().map(|it| to_library(&it)).collect());
        if let Some((index, term, voters, learners)) = view.snapshot() {
            let about = message.mut_snapshot().mut_metadata();
            (about.index, about.term) = (index, term);
            about.mut_conf_state().set_voters(voters);
            about.mut_conf_state().set_learners(learners);
        }
        Ok(Some(Self(message)))
    }
}

fn entry(it: &eraftpb::Entry) -> Entry<'_> {
    Entry {
        kind: it.get_entry_type() as u8,
        index: it.index,
        term: it.term,
        data: &it.data,
        context: &it.context,
    }
}

fn to_library(it: &Entry<'_>) -> eraftpb::Entry {
    let mut entry = eraftpb::Entry::default();
    entry.set_entry_type(match it.kind {
        0 => EntryType::EntryNormal,
        1 => EntryType::EntryConfChange,
        _ => EntryType::EntryConfChangeV2,
    });
    (entry.index, entry.term) = (it.index, it.term);
    entry.data = Bytes::copy_from_slice(it.data);
    entry.context = Bytes::copy_from_slice(it.context);
    entry
}
