//! Handles a leader's ISR changes (AlterPartition; KIP-497, KIP-841, KIP-903).
//!
//! A change is rejected if the leader's epochs are stale. A replica may join only if it is unfenced
//! and has the broker epoch that the leader saw, because a replica that was fenced in between may
//! have lost its log.

use metadata::control::{AlterInSync, InSyncChange, InSyncState};
use metadata::image::Partition;
use metadata::record::BrokerState;
use protocol::mutation::{self, Bug};
use protocol::{BrokerId, ErrorCode};

use super::{CommandError, Draft};

impl Draft<'_> {
    pub(super) fn alter_in_sync(
        &mut self,
        request: &AlterInSync,
    ) -> Vec<Result<InSyncState, CommandError>> {
        let current = self.image.broker(request.broker).map(|broker| broker.epoch);
        if current != Some(request.broker_epoch) {
            let rejection = CommandError::new(
                ErrorCode::StaleBrokerEpoch,
                format!("Broker {} is registered with another epoch.", request.broker),
            );
            return vec![Err(rejection); request.changes.len()];
        }
        request.changes.iter().map(|change| self.alter_one(request.broker, change)).collect()
    }

    fn alter_one(
        &mut self,
        leader: BrokerId,
        change: &InSyncChange,
    ) -> Result<InSyncState, CommandError> {
        let id = change.partition;
        let topic = self.image.topic(id.topic);
        let found = topic.and_then(|topic| Some((topic, topic.partition(id.index)?)));
        let Some((topic, partition)) = found else {
            let message = "This server does not host this topic-partition.";
            return Err(CommandError::new(ErrorCode::UnknownTopicOrPartition, message));
        };
        check_epochs(partition, leader, change)?;
        self.check_members(partition, leader, change)?;
        let policy = self.policy_for(id, topic);
        self.update_partition(policy, |record| {
            let requested_isr = change.in_sync.iter().map(|(broker, _)| *broker).collect();
            let before = std::mem::replace(&mut record.in_sync, requested_isr);
            // A replica with an unwritable disk may be removed again at once. The leader then
            // still needs a new partition epoch, which also invalidates duplicates of the request.
            if record.in_sync != before {
                record.partition_epoch = record.partition_epoch.saturating_add(1);
            }
            record.eligible.extend(before);
        });
        let now = self.image.partition(id.topic, id.index).expect("it was found above");
        Ok(InSyncState {
            leader: now.leader,
            leader_epoch: now.leader_epoch,
            in_sync: now.in_sync.to_vec(),
            partition_epoch: now.partition_epoch,
        })
    }

    fn check_members(
        &self,
        partition: &Partition,
        leader: BrokerId,
        change: &InSyncChange,
    ) -> Result<(), CommandError> {
        let members = &change.in_sync;
        let twice = members
            .iter()
            .enumerate()
            .any(|(index, (member, _))| members[..index].iter().any(|(other, _)| other == member));
        let known = members.iter().all(|(member, _)| partition.replicas.contains(member));
        if twice || !known || !members.iter().any(|(member, _)| *member == leader) {
            return Err(CommandError::new(
                ErrorCode::InvalidRequest,
                "The ISR must include the leader and contain only distinct replicas of the partition.",
            ));
        }
        for (member, epoch) in members {
            let registered = self.image.broker(*member);
            let current = registered.is_some_and(|it| *epoch == -1 || it.epoch == *epoch)
                || mutation::on(Bug::StaleBrokerJoinsIsr);
            let state = self.replica_state(*member, change.partition);
            // A leader in controlled shutdown may add the replica that will succeed it.
            let serves = state == BrokerState::Serving
                || (state == BrokerState::Leaving && *member == leader);
            if !current || !serves {
                return Err(CommandError::new(
                    ErrorCode::IneligibleReplica,
                    format!("Broker {member} is not active with broker epoch {epoch}."),
                ));
            }
        }
        Ok(())
    }
}

/// Checks that the request comes from the current leader and has the current epochs.
fn check_epochs(
    partition: &Partition,
    leader: BrokerId,
    change: &InSyncChange,
) -> Result<(), CommandError> {
    let reject = |code, message: &str| Err(CommandError::new(code, message));
    if change.leader_epoch > partition.leader_epoch
        || change.partition_epoch > partition.partition_epoch
    {
        return reject(
            ErrorCode::NotController,
            "The leader's epoch is newer than this controller's.",
        );
    }
    if change.leader_epoch < partition.leader_epoch {
        return reject(ErrorCode::FencedLeaderEpoch, "A newer leader epoch has begun.");
    }
    if partition.leader != Some(leader) {
        return reject(ErrorCode::InvalidRequest, "Only the leader may change the ISR.");
    }
    if change.partition_epoch < partition.partition_epoch {
        return reject(ErrorCode::InvalidUpdateVersion, "The partition epoch is stale.");
    }
    Ok(())
}
