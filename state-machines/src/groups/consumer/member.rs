//! A member of a consumer group (KIP-848).

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use protocol::TopicPartition;
use runtime::Nanos;

use super::super::classic::Protocol;
use super::super::subscribers::TopicNames;
use super::Partitions;

/// The member epoch that a member sends to leave the group.
pub const LEAVE_GROUP_EPOCH: i32 = -1;
/// The member epoch that a static member sends to leave temporarily. The member keeps this epoch
/// until it rejoins.
pub const LEAVE_GROUP_STATIC_EPOCH: i32 = -2;

/// A member's progress towards its target assignment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemberState {
    /// The member owns its whole target assignment for its epoch.
    Stable,
    /// The member must revoke partitions and has not acknowledged that yet (Kafka:
    /// `UNREVOKED_PARTITIONS`).
    Revoking,
    /// The member is waiting for other members to release partitions (Kafka:
    /// `UNRELEASED_PARTITIONS`).
    Waiting,
}

/// A member of a consumer group.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) instance_id: Option<Rc<str>>,
    pub(super) rack_id: Option<Rc<str>>,
    pub(super) client_id: Rc<str>,
    pub(super) client_host: Rc<str>,
    /// How long the member may take to revoke partitions.
    pub(super) rebalance_timeout: Duration,
    /// The names of the subscribed topics. Members with equal names share the list.
    pub(super) topic_names: TopicNames,
    pub(super) topic_regex: Option<Rc<str>>,
    pub(super) assignor: Option<Rc<str>>,
    pub(super) epoch: i32,
    /// The previous member epoch, still accepted because the response with the new epoch may have
    /// been lost.
    pub(super) previous_epoch: i32,
    pub(super) state: MemberState,
    /// The partitions currently assigned to the member.
    pub(super) assigned: Partitions,
    /// The partitions pending revocation.
    pub(super) revoking: Partitions,
    /// The epoch in which each owned partition was assigned (KIP-1251). Partitions with an unknown
    /// epoch are absent.
    pub(super) assignment_epochs: BTreeMap<TopicPartition, i32>,
    /// The member's target assignment.
    pub(super) target: Partitions,
    /// When the member's session expires, unless it sends a heartbeat.
    pub(super) deadline: Nanos,
    /// The member is removed if it has not revoked its partitions by this time.
    pub(super) revocation_deadline: Option<Nanos>,
    /// Set if the member uses the classic protocol.
    pub(super) classic: Option<ClassicMemberState>,
}

/// The additional state of a member that uses the classic protocol.
#[derive(Debug)]
pub(super) struct ClassicMemberState {
    pub(super) session_timeout: Duration,
    /// The supported protocols, in order of preference. Responses use the first.
    pub(super) protocols: Vec<Protocol>,
    /// The consumer protocol version in which the member's assignment is encoded.
    pub(super) version: i16,
    /// The member is removed if it has not sent the expected JoinGroup or SyncGroup request by this
    /// time.
    pub(super) rebalance_deadline: Option<Nanos>,
}

impl Member {
    /// Creates a member with no metadata and no partitions.
    pub(super) fn new() -> Self {
        let empty: Rc<str> = Rc::from("");
        Self {
            instance_id: None,
            rack_id: None,
            client_id: Rc::clone(&empty),
            client_host: empty,
            rebalance_timeout: Duration::ZERO,
            topic_names: TopicNames::default(),
            topic_regex: None,
            assignor: None,
            epoch: 0,
            previous_epoch: 0,
            state: MemberState::Stable,
            assigned: Partitions::new(),
            revoking: Partitions::new(),
            assignment_epochs: BTreeMap::new(),
            target: Partitions::new(),
            deadline: Nanos::MAX,
            revocation_deadline: None,
            classic: None,
        }
    }

    /// Returns a classic member's own session timeout. Other members use the group's.
    pub(super) fn session_timeout(&self) -> Option<Duration> {
        self.classic.as_ref().map(|classic| classic.session_timeout)
    }

    /// Returns the deadline for a classic member's next JoinGroup or SyncGroup request.
    pub(super) fn rebalance_deadline(&self) -> Option<Nanos> {
        self.classic.as_ref().and_then(|classic| classic.rebalance_deadline)
    }

    /// Whether the member has fully reconciled to the target assignment of `target_epoch`.
    pub(super) fn has_reached(&self, target_epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == target_epoch
    }

    /// Records the current epoch for newly assigned partitions, and drops the entries of released
    /// partitions.
    pub(super) fn update_assignment_epochs(&mut self) {
        let before = std::mem::take(&mut self.assignment_epochs);
        let held = self.assigned.iter().chain(&self.revoking);
        let since = |one: &TopicPartition| before.get(one).copied().unwrap_or(self.epoch);
        self.assignment_epochs = held.map(|one| (*one, since(one))).collect();
    }

    /// Whether the member has owned `partition` continuously since the earlier epoch `epoch`.
    pub(super) fn has_owned_since(&self, partition: &TopicPartition, epoch: i32) -> bool {
        epoch < self.epoch
            && self.assignment_epochs.get(partition).is_some_and(|since| *since <= epoch)
    }

    pub(super) fn set_epoch(&mut self, epoch: i32) {
        self.previous_epoch = std::mem::replace(&mut self.epoch, epoch);
    }
}
