//! Raft (kind 128): the messages with which coordinators replicate the metadata log.
//!
//! These frames have no response; a reply is a separate message on the peer's own connection. Types
//! and fields follow etcd's Raft implementation. This module only encodes and decodes.

use super::encoder::Encoder;
use super::frame::{Frame, FrameError, Kind};
use super::generated::corelog::native as generated;
use super::parts::{check_payload, take_payload};

/// One Raft message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Message<'a> {
    /// The Raft message type.
    pub kind: u8,
    /// The sender.
    pub from: u64,
    /// The recipient.
    pub to: u64,
    /// The sender's term; 0 in messages that have none.
    pub term: u64,
    /// The term of the entry preceding `entries`.
    pub log_term: u64,
    /// The index of the entry preceding `entries`.
    pub index: u64,
    /// The sender's commit index.
    pub commit: u64,
    /// The term of the entry at the commit index.
    pub commit_term: u64,
    /// Whether this reply rejects the request.
    pub reject: bool,
    /// On rejection, a hint for the index to try next.
    pub reject_hint: u64,
    /// The index from which the sender needs a snapshot; 0 for none.
    pub request_snapshot: u64,
    /// The candidate's election priority.
    pub priority: i64,
    /// Opaque data that the reply echoes.
    pub context: &'a [u8],
    /// The entries to append, in order.
    pub entries: &'a [Entry<'a>],
    /// A snapshot, sent if the needed entries have been compacted.
    pub snapshot: Option<Snapshot<'a>>,
}

/// One Raft log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry<'a> {
    /// 0 is a normal entry; 1 and 2 are membership changes.
    pub kind: u8,
    /// The entry's log index.
    pub index: u64,
    /// The term in which it was appended.
    pub term: u64,
    /// The entry's data.
    pub data: &'a [u8],
    /// Additional opaque data.
    pub context: &'a [u8],
}

/// The metadata of a Raft snapshot. The snapshot data is fetched separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Snapshot<'a> {
    /// The index of the last entry that the snapshot covers.
    pub index: u64,
    /// The term of the last entry that the snapshot covers.
    pub term: u64,
    /// The voters as of the snapshot.
    pub voters: &'a [u64],
    /// The learners as of the snapshot.
    pub learners: &'a [u64],
}

/// A zero-copy view of a Raft message.
#[derive(Debug, Clone, Copy)]
pub struct MessageView<'a> {
    table: generated::RaftRequest<'a>,
    payload: &'a [u8],
}

impl Message<'_> {
    /// Encodes the frame head. The caller sends each entry's data and context after it, in order.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(&self, encoder: &'e mut Encoder) -> Result<&'e [u8], FrameError> {
        let bytes = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let payload: usize = self.entries.iter().map(|it| it.data.len() + it.context.len()).sum();
        encoder.request(Kind::Raft, 0, payload, |builder| {
            let entries = self.entries.iter().map(|it| {
                let (data, context) = (bytes(it.data), bytes(it.context));
                generated::RaftEntry::new(it.index, it.term, data, context, it.kind, 0, 0, 0)
            });
            let entries = Some(builder.create_vector_from_iter(entries));
            let snapshot = self.snapshot.map(|it| {
                let fields = generated::RaftSnapshotArgs {
                    index: it.index,
                    term: it.term,
                    voters: Some(builder.create_vector(it.voters)),
                    learners: Some(builder.create_vector(it.learners)),
                };
                generated::RaftSnapshot::create(builder, &fields)
            });
            let fields = generated::RaftRequestArgs {
                type_: self.kind,
                from: self.from,
                to: self.to,
                term: self.term,
                log_term: self.log_term,
                index: self.index,
                commit: self.commit,
                commit_term: self.commit_term,
                reject: self.reject,
                reject_hint: self.reject_hint,
                request_snapshot: self.request_snapshot,
                priority: self.priority,
                context: Some(builder.create_vector(self.context)),
                entries,
                snapshot,
            };
            generated::RaftRequest::create(builder, &fields)
        })
    }
}

impl<'a> MessageView<'a> {
    /// Decodes the message.
    ///
    /// # Errors
    /// Fails if the frame is not a valid Raft message, or the entry sizes do not add up to the
    /// payload length.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::RaftRequest<'a>>(Kind::Raft, false)?;
        let entries = table.entries().unwrap_or_default();
        frame.check_entry_count(entries.len())?;
        check_payload(frame, entries.iter().flat_map(|it| [it.data_bytes(), it.context_bytes()]))?;
        Ok(Self { table, payload: frame.payload() })
    }

    /// Returns the message without its entries and snapshot.
    pub fn fixed(&self) -> Message<'a> {
        let table = &self.table;
        Message {
            kind: table.type_(),
            from: table.from(),
            to: table.to(),
            term: table.term(),
            log_term: table.log_term(),
            index: table.index(),
            commit: table.commit(),
            commit_term: table.commit_term(),
            reject: table.reject(),
            reject_hint: table.reject_hint(),
            request_snapshot: table.request_snapshot(),
            priority: table.priority(),
            context: table.context().map(|it| it.bytes()).unwrap_or_default(),
            entries: &[],
            snapshot: None,
        }
    }

    /// Returns [`Message::entries`].
    pub fn entries(&self) -> impl ExactSizeIterator<Item = Entry<'a>> + use<'a> {
        let mut rest = self.payload;
        self.table.entries().unwrap_or_default().iter().map(move |it| Entry {
            kind: it.type_(),
            index: it.index(),
            term: it.term(),
            data: take_payload(&mut rest, it.data_bytes()),
            context: take_payload(&mut rest, it.context_bytes()),
        })
    }

    /// Returns the snapshot's index, term, voters and learners, if the message has a snapshot.
    pub fn snapshot(&self) -> Option<(u64, u64, Vec<u64>, Vec<u64>)> {
        let it = self.table.snapshot()?;
        let ids = |list: Option<flatbuffers::Vector<'_, u64>>| {
            list.map(|list| list.iter().collect()).unwrap_or_default()
        };
        Some((it.index(), it.term(), ids(it.voters()), ids(it.learners())))
    }
}
