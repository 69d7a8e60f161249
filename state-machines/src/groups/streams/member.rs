//! A member of a streams group.

use std::collections::BTreeMap;
use std::time::Duration;

use runtime::Nanos;

use super::tasks::{Task, Tasks};

/// The metadata that a member reports about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Profile {
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    /// How long the member may take to revoke tasks.
    pub rebalance_timeout: Duration,
    /// The epoch of the member's topology.
    pub topology_epoch: i32,
    /// The ID of the member's process. Kafka Streams stores it in the state directory.
    pub process_id: String,
    /// The member's host and port for Interactive Queries.
    pub endpoint: Option<(String, u16)>,
    pub tags: Vec<(String, String)>,
}

/// A member of a streams group.
#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) profile: Profile,
    pub(super) epoch: i32,
    /// The previous member epoch, still accepted because the response with the new epoch may have
    /// been lost.
    pub(super) previous_epoch: i32,
    /// The tasks currently assigned to the member.
    pub(super) assigned: Tasks,
    /// The tasks pending revocation.
    pub(super) revoking: Tasks,
    /// The epoch in which each active task was assigned. Tasks with an unknown epoch are absent.
    pub(super) assignment_epochs: BTreeMap<Task, i32>,
    /// The member's target assignment.
    pub(super) target: Tasks,
    /// When the member's session expires, unless it sends a heartbeat.
    pub(super) deadline: Nanos,
    /// The member is removed if it has not revoked its tasks by this time.
    pub(super) revocation_deadline: Option<Nanos>,
}

impl Member {
    /// Returns the earlier of the session deadline and the revocation deadline.
    pub(super) fn due(&self) -> Nanos {
        self.revocation_deadline.map_or(self.deadline, |until| until.min(self.deadline))
    }

    /// Whether the member has fully reconciled to the target assignment of `target_epoch`.
    pub(super) fn has_reached(&self, target_epoch: i32) -> bool {
        self.epoch == target_epoch && self.revoking.is_empty() && self.assigned == self.target
    }

    /// Records the current epoch for newly assigned active tasks, and drops the entries of released
    /// tasks.
    pub(super) fn update_assignment_epochs(&mut self) {
        let before = std::mem::take(&mut self.assignment_epochs);
        let assigned = self.assigned.active.iter().chain(&self.revoking.active);
        let since = |task: &Task| before.get(task).copied().unwrap_or(self.epoch);
        self.assignment_epochs = assigned.map(|task| (task.clone(), since(task))).collect();
    }

    /// Whether `task` has been active on this member continuously since the earlier epoch `epoch`.
    pub(super) fn has_owned_since(&self, task: &Task, epoch: i32) -> bool {
        epoch < self.epoch && self.assignment_epochs.get(task).is_some_and(|since| *since <= epoch)
    }

    pub(super) fn set_epoch(&mut self, epoch: i32) {
        self.previous_epoch = std::mem::replace(&mut self.epoch, epoch);
    }
}
