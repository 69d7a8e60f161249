//! Carries out the balancer's moves, and the operator's instructions to the balancer.

use metadata::balancer::{BalancerCommand, BalancerMove, BalancerRecord};
use metadata::control::{Election, Reassignment};
use metadata::{Image, Record};
use protocol::{BrokerId, ErrorCode, TopicId, TopicPartition, formats};

use super::{CommandError, Controller, Draft};

/// The longest maintenance: 30 days. One without an end would be forgotten.
const MAINTENANCE_MS_MAX: u64 = 30 * 24 * 3_600_000;

/// A move to start or to cancel.
#[derive(Debug, Clone)]
pub(crate) struct BalancerAction {
    pub(crate) partition: TopicPartition,
    /// `None` cancels the move in progress.
    pub(crate) target: Option<Vec<BrokerId>>,
    pub(crate) details: BalancerMove,
}

impl Controller {
    /// Returns the records for `actions`, and removes those that were not taken. They were planned
    /// on `planned`, and anything that has happened to a partition since then takes precedence.
    pub(crate) fn balance(
        &self,
        actions: &mut Vec<BalancerAction>,
        local_rebuilds: &[(TopicPartition, BrokerId, u64)],
        planned: &Image,
        image: &Image,
    ) -> Vec<Record> {
        let (before, now) = (planned.balancer(), image.balancer());
        let is_current = !now.is_paused && now.maintenance == before.maintenance;
        let mut draft = Draft::new(self, image, 0);
        actions.retain(|action| {
            let id = action.partition;
            let replicas =
                image.partition(id.topic, id.index).into_iter().flat_map(|it| &it.replicas);
            let mut involved = replicas.chain(action.target.iter().flatten());
            is_current
                && involved.all(|it| image.broker(*it) == planned.broker(*it))
                && image.partition(id.topic, id.index) == planned.partition(id.topic, id.index)
                && (now.is_pinned(id), now.move_of(id))
                    == (before.is_pinned(id), before.move_of(id))
                && draft.take(action).is_ok()
        });
        for (id, broker, bytes) in local_rebuilds.iter().filter(|_| is_current) {
            draft.replica_bytes = *bytes;
            draft.rebuild_in_place(*broker, *id);
        }
        draft.records
    }
}

impl Draft<'_> {
    fn take(&mut self, action: &BalancerAction) -> Result<(), CommandError> {
        let partition = action.partition;
        self.replica_bytes = action.details.bytes;
        self.reassign_one(Reassignment { partition, target: action.target.clone() })?;
        if self
            .image
            .partition(partition.topic, partition.index)
            .is_some_and(|it| !it.target.is_empty())
        {
            self.add_record(Record::Balancer(BalancerRecord::Move(
                partition,
                Some(action.details.clone()),
            )));
        } else if action.details.goal == balancer::Goal::Leaders.name() {
            // If this fails, the periodic election of preferred leaders follows.
            self.elect(Some(vec![partition]), Election::Preferred);
        }
        Ok(())
    }

    pub(super) fn alter_balancer(
        &mut self,
        command: BalancerCommand,
        now_ms: i64,
    ) -> Result<(), CommandError> {
        match command {
            BalancerCommand::Pause { cancel } => {
                self.add_record(Record::Balancer(BalancerRecord::Paused(true)));
                for partition in
                    Vec::from_iter(self.image.balancer().moves().filter(|_| cancel).map(|it| it.0))
                {
                    // A move whose cancellation would stop writes or lose records continues.
                    let _continues = self.reassign_one(Reassignment { partition, target: None });
                }
            }
            BalancerCommand::Resume => {
                self.add_record(Record::Balancer(BalancerRecord::Paused(false)));
            }
            BalancerCommand::Maintenance(broker, _) if self.image.broker(broker).is_none() => {
                let message = format!("Broker {broker} is not registered.");
                return Err(CommandError::new(ErrorCode::BrokerIdNotRegistered, message));
            }
            BalancerCommand::Maintenance(_, ms) if ms > MAINTENANCE_MS_MAX => {
                return Err(CommandError::new(
                    ErrorCode::InvalidRequest,
                    "A maintenance lasts at most 30 days.",
                ));
            }
            BalancerCommand::Maintenance(broker, ms) => {
                let until_ms = (ms > 0).then(|| now_ms.saturating_add_unsigned(ms));
                self.add_record(Record::Balancer(BalancerRecord::Maintenance(broker, until_ms)));
            }
            BalancerCommand::Unpin(partitions) => {
                for id in partitions {
                    self.set_pinned(id, false);
                    self.unpin_directories(id);
                }
            }
        }
        Ok(())
    }

    pub(super) fn set_pinned(&mut self, partition: TopicPartition, is_pinned: bool) {
        if self.image.formats() >= formats::BALANCER
            && self.image.balancer().is_pinned(partition) != is_pinned
        {
            self.add_record(Record::Balancer(BalancerRecord::Pinned(partition, is_pinned)));
        }
    }

    /// Pins the partitions of `topic` from the index `first` on.
    pub(super) fn pin_from(&mut self, topic: TopicId, first: usize) {
        let partitions =
            self.image.topic(topic).into_iter().flat_map(|it| it.indexed()).skip(first);
        for index in Vec::from_iter(partitions.map(|(index, _)| index)) {
            self.set_pinned(TopicPartition { topic, index }, true);
        }
    }

    /// Whether a reassignment expresses where an operator wants the partition. Emptying a cordoned
    /// broker does not, and neither does the growth of an internal topic.
    pub(super) fn is_manual(&self, Reassignment { partition: id, target }: &Reassignment) -> bool {
        let found = self.image.topic(id.topic).zip(self.image.partition(id.topic, id.index));
        let Some(((topic, partition), target)) = found.zip(target.as_ref()) else { return false };
        let grows = target.len() + partition.adding.len() > partition.replicas.len();
        let drains =
            partition.replicas.iter().any(|it| !target.contains(it) && self.image.is_cordoned(*it));
        !(drains || grows && inspect::cluster::is_internal_topic(&topic.name))
    }
}
