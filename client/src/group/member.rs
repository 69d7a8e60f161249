//! The client-side state of a group member. It is updated with heartbeat responses and the
//! application's progress, and supplies the contents of the next requests. It does no I/O.
//!
//! ```text
//!   broker ── assigned ──▶ owned ── poll ──▶ application
//!                           │ processed
//!                           ▼
//!   broker ◀── commit ── offsets      revoked partitions are committed first, then released
//! ```

use std::collections::{BTreeMap, BTreeSet};

use protocol::error_code::ErrorCode;
use protocol::ids::TopicId;

use crate::admin::groups::GroupOffset;

#[cfg(test)]
mod tests;

/// A set of partitions, as (topic id, partition index).
pub(crate) type PartitionSet = BTreeSet<(TopicId, i32)>;

/// The member epoch that requests to join.
const JOIN: i32 = 0;
/// The member epoch that requests to leave.
pub(crate) const LEAVE: i32 = -1;

/// The contents of a heartbeat request.
#[derive(Debug)]
pub(crate) struct HeartbeatRequest<'a> {
    pub(crate) group: &'a str,
    pub(crate) member_id: &'a str,
    pub(crate) epoch: i32,
    /// How long the member may take to release revoked partitions.
    pub(crate) rebalance_timeout_ms: i32,
    pub(crate) topics: &'a [String],
    pub(crate) owned: PartitionSet,
}

/// The contents of a heartbeat response.
#[derive(Debug, Clone)]
pub(crate) struct HeartbeatResponse {
    pub(crate) member_id: Option<String>,
    pub(crate) epoch: i32,
    /// Milliseconds until the next heartbeat.
    pub(crate) interval_ms: u64,
    /// The member's assignment; `None` if it is unchanged.
    pub(crate) assigned: Option<PartitionSet>,
}

/// The difference between the owned and the assigned partitions.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct AssignmentChange {
    /// Partitions lost by fencing. Their new owners consume uncommitted records again.
    pub(crate) lost: PartitionSet,
    /// Partitions to commit and then release.
    pub(crate) revoked: PartitionSet,
    pub(crate) added: PartitionSet,
}

/// A group member's epoch, partitions and uncommitted offsets.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) id: String,
    epoch: i32,
    assigned: PartitionSet,
    owned: PartitionSet,
    /// Whether the member was fenced after acquiring the partitions in `owned`.
    is_fenced: bool,
    /// Offsets processed since the last commit.
    processed: BTreeMap<(String, i32), i64>,
}

impl Member {
    pub(crate) fn new(id: String) -> Self {
        Self {
            id,
            epoch: JOIN,
            assigned: PartitionSet::new(),
            owned: PartitionSet::new(),
            is_fenced: false,
            processed: BTreeMap::new(),
        }
    }

    pub(crate) fn epoch(&self) -> i32 {
        self.epoch
    }

    /// Returns the epoch for transactional offset commits. After fencing, this is an epoch that the
    /// group rejects until the lost partitions are released, because other members already consume
    /// them.
    pub(crate) fn epoch_to_commit(&self) -> i32 {
        if self.is_fenced { JOIN } else { self.epoch }
    }

    /// Returns whether the member has joined, as of the last heartbeat response.
    pub(crate) fn has_joined(&self) -> bool {
        self.epoch > JOIN
    }

    /// Returns the owned partitions to report in a heartbeat. A fenced member reports none, even if
    /// the application is still processing.
    pub(crate) fn reported_partitions(&self) -> PartitionSet {
        if self.is_fenced || !self.has_joined() { PartitionSet::new() } else { self.owned.clone() }
    }

    /// Returns the assignment from the broker.
    pub(crate) fn assigned(&self) -> &PartitionSet {
        &self.assigned
    }

    pub(crate) fn owned(&self) -> &PartitionSet {
        &self.owned
    }

    /// Returns the owned partitions of one topic.
    pub(crate) fn owned_of(&self, topic: TopicId) -> impl Iterator<Item = (TopicId, i32)> {
        self.owned.range((topic, i32::MIN)..=(topic, i32::MAX)).copied()
    }

    /// Applies a heartbeat response.
    pub(crate) fn on_heartbeat(&mut self, on_heartbeat: HeartbeatResponse) {
        if let Some(id) = on_heartbeat.member_id {
            self.id = id;
        }
        self.epoch = on_heartbeat.epoch;
        if let Some(assigned) = on_heartbeat.assigned {
            self.assigned = assigned;
        }
    }

    /// If `code` means that the member was fenced or is unknown, resets the state for a rejoin and
    /// returns `true`.
    pub(crate) fn reset_if_fenced(&mut self, code: ErrorCode) -> bool {
        let is_fencing_error =
            matches!(code, ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId);
        if is_fencing_error {
            self.epoch = JOIN;
            self.assigned.clear();
            self.is_fenced = !self.owned.is_empty();
            self.processed.clear();
        }
        is_fencing_error
    }

    /// Computes the pending assignment change without applying it.
    pub(crate) fn change(&self) -> AssignmentChange {
        if self.is_fenced {
            return AssignmentChange { lost: self.owned.clone(), ..AssignmentChange::default() };
        }
        AssignmentChange {
            lost: PartitionSet::new(),
            revoked: &self.owned - &self.assigned,
            added: &self.assigned - &self.owned,
        }
    }

    /// Records that `parts` were released and drops their uncommitted offsets. `names` maps topic
    /// ids to names.
    pub(crate) fn on_released(&mut self, parts: &PartitionSet, names: &BTreeMap<TopicId, String>) {
        for part in parts {
            self.owned.remove(part);
            if let Some(name) = names.get(&part.0) {
                self.processed.remove(&(name.clone(), part.1));
            }
        }
        self.is_fenced &= !self.owned.is_empty();
    }

    /// Records that the application now consumes `parts`.
    pub(crate) fn on_assigned(&mut self, parts: &PartitionSet) {
        self.owned.extend(parts);
    }

    /// Records that the application has processed a partition up to `offset`, exclusive.
    pub(crate) fn mark_processed(&mut self, topic: &str, partition: i32, offset: i64) {
        // A fenced member must not commit offsets of partitions that it has lost.
        if !self.is_fenced {
            self.processed.insert((topic.to_owned(), partition), offset);
        }
    }

    /// Returns the offsets to commit, sorted by topic and partition.
    pub(crate) fn uncommitted(&self) -> Vec<GroupOffset> {
        let offset = |((topic, partition), offset): (&(String, i32), &i64)| GroupOffset {
            topic: topic.clone(),
            partition: *partition,
            offset: *offset,
        };
        self.processed.iter().map(offset).collect()
    }

    /// Records a successful commit, keeping offsets that have advanced since it was sent.
    pub(crate) fn committed(&mut self, offsets: &[GroupOffset]) {
        for one in offsets {
            let key = (one.topic.clone(), one.partition);
            if self.processed.get(&key) == Some(&one.offset) {
                self.processed.remove(&key);
            }
        }
    }
}
