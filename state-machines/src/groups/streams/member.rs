//! One member of a group of Kafka Streams.

use std::collections::BTreeMap;
use std::time::Duration;

use runtime::Nanos;

use super::tasks::{Task, Tasks};

/// What a member tells of itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Profile {
    /// The name by which a static member comes back.
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    /// How long it may take to give tasks up.
    pub rebalance_timeout: Duration,
    /// The version of the topology that it knows.
    pub topology_epoch: i32,
    /// The process it is part of. Kafka Streams keeps this name in the directory with the states.
    pub process_id: String,
    /// Where it can be asked for its state.
    pub endpoint: Option<(String, u16)>,
    pub tags: Vec<(String, String)>,
}

/// A member.
#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) who: Profile,
    pub(super) epoch: i32,
    /// The epoch before: the answer that told of the new one may have been lost.
    pub(super) previous_epoch: i32,
    /// What it has been given.
    pub(super) held: Tasks,
    /// What it must give up.
    pub(super) revoking: Tasks,
    /// The epoch in which it got each task that it works on; none where that is not known.
    pub(super) held_since: BTreeMap<Task, i32>,
    /// What it shall hold.
    pub(super) target: Tasks,
    /// If nothing is heard from it until then, it is dead.
    pub(super) deadline: Nanos,
    /// If it has not given up until then what it must, it is sent away.
    pub(super) revoke_until: Option<Nanos>,
}

impl Member {
    /// When it is sent away if nothing happens.
    pub(super) fn due(&self) -> Nanos {
        self.revoke_until.map_or(self.deadline, |until| until.min(self.deadline))
    }

    /// Whether it holds all that it shall, and nothing else.
    pub(super) fn has_reached(&self, target_epoch: i32) -> bool {
        self.epoch == target_epoch && self.revoking.is_empty() && self.held == self.target
    }

    /// Notes the present epoch for the tasks that it works on since now.
    pub(super) fn note_held(&mut self) {
        let before = std::mem::take(&mut self.held_since);
        let held = self.held.active.iter().chain(&self.revoking.active);
        let since = |task: &Task| before.get(task).copied().unwrap_or(self.epoch);
        self.held_since = held.map(|task| (task.clone(), since(task))).collect();
    }

    /// Whether it worked on a task in an epoch that has passed, and does ever since.
    pub(super) fn has_kept(&self, task: &Task, epoch: i32) -> bool {
        epoch < self.epoch && self.held_since.get(task).is_some_and(|since| *since <= epoch)
    }

    /// Whether another member of the process `process` cannot have a task yet because of this one. `to_work` is whether it
    /// shall work on it: only one member does. A state is in the directory of a process only once.
    pub(super) fn blocks(&self, task: &Task, to_work: bool, process: &str) -> bool {
        let is_near = self.who.process_id == process;
        let has = |tasks: &Tasks| {
            to_work && tasks.active.contains(task) || is_near && tasks.contains(task)
        };
        has(&self.held) || has(&self.revoking)
    }

    pub(super) fn set_epoch(&mut self, epoch: i32) {
        self.previous_epoch = std::mem::replace(&mut self.epoch, epoch);
    }
}
