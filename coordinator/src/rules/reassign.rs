//! Handles AlterPartitionReassignments (KIP-455).
//!
//! The new replicas are appended to the replica list and start replicating. Once they are all in
//! sync, the old replicas are removed and the first target replica becomes the preferred leader
//! (see `leader_and_isr.rs`).

use metadata::Record;
use metadata::balancer::BalancerRecord;
use metadata::control::Reassignment;
use metadata::image::Partition;
use metadata::recovery::awaits_log_ends;
use protocol::{BrokerId, ErrorCode};

use super::{CommandError, Draft};

impl Draft<'_> {
    pub(super) fn reassign(
        &mut self,
        requests: Vec<Reassignment>,
    ) -> Vec<Result<(), CommandError>> {
        let by_operator = |request: Reassignment| {
            let (id, is_manual) = (request.partition, self.is_manual(&request));
            self.reassign_one(request)?;
            if is_manual {
                self.set_pinned(id, true);
            }
            if self.image.balancer().move_of(id).is_some() {
                self.add_record(Record::Balancer(BalancerRecord::Move(id, None)));
            }
            Ok(())
        };
        requests.into_iter().map(by_operator).collect()
    }

    pub(super) fn reassign_one(&mut self, request: Reassignment) -> Result<(), CommandError> {
        let id = request.partition;
        let topic = self.image.topic(id.topic);
        let found = topic.and_then(|topic| Some((topic, topic.partition(id.index)?)));
        let Some((topic, partition)) = found else {
            let message = "This server does not host this topic-partition.";
            return Err(CommandError::new(ErrorCode::UnknownTopicOrPartition, message));
        };
        let policy = self.policy_for(id, topic);
        // The replicas from before any ongoing reassignment.
        let original = partition.replicas.iter().filter(|it| !partition.adding.contains(it));
        let original: Vec<BrokerId> = original.copied().collect();
        let Some(target) = request.target else {
            if partition.target.is_empty() {
                return Err(CommandError::new(
                    ErrorCode::NoReassignmentInProgress,
                    "No partition reassignment is in progress.",
                ));
            }
            check_remaining(partition, &original)?;
            check_stays_writable(partition, &original, policy.in_sync_min)?;
            self.update_partition(policy, |record| {
                record.replicas = original;
                record.target.clear();
                record.adding.clear();
                let replicas = &record.replicas;
                record.in_sync.retain(|broker| replicas.contains(broker));
            });
            return Ok(());
        };
        let numbers: Vec<i32> = target.iter().map(|broker| broker.get()).collect();
        self.check_assignment(&numbers, &partition.replicas, None)?;
        let adding: Vec<BrokerId> =
            target.iter().copied().filter(|broker| !original.contains(broker)).collect();
        let replicas = [original, adding.clone()].concat();
        check_remaining(partition, &replicas)?;
        self.update_partition(policy, |record| {
            record.in_sync.retain(|broker| replicas.contains(broker));
            record.replicas = replicas;
            record.adding = adding;
            record.target = target;
        });
        Ok(())
    }
}

/// Rejects cancelling or replacing a reassignment if that could remove the last replicas that have
/// all committed records.
fn check_remaining(partition: &Partition, replicas: &[BrokerId]) -> Result<(), CommandError> {
    let stays = |broker| replicas.contains(broker);
    let complete =
        if partition.in_sync.is_empty() { &partition.eligible[..] } else { &partition.in_sync[..] };
    let message = if awaits_log_ends(partition) && !partition.replicas.iter().all(stays) {
        "The quorum was recovered, and any replica may be the only complete one; wait for a leader."
    } else if partition.leader.is_none() && !complete.iter().chain(&*partition.eligible).all(stays)
    {
        "The partition has no leader, and a new replica may be the only complete one; start its brokers."
    } else if !complete.is_empty() && !complete.iter().any(stays) {
        "Only replicas added by the ongoing reassignment are in sync; let it finish first, or start an original replica."
    } else {
        return Ok(());
    };
    Err(CommandError::new(ErrorCode::InvalidReplicaAssignment, message))
}

/// Rejects a cancellation that would take the ISR below `min.insync.replicas` (KAFKA-14424).
fn check_stays_writable(
    partition: &Partition,
    original: &[BrokerId],
    in_sync_min: u32,
) -> Result<(), CommandError> {
    let needed = (in_sync_min as usize).min(original.len());
    let staying = partition.in_sync.iter().filter(|it| original.contains(it)).count();
    if staying < needed && partition.in_sync.len() >= needed {
        let message = "Fewer than min.insync.replicas of the original replicas are in sync, so writes would stop; start their brokers, or reassign the partition to its in-sync replicas.";
        return Err(CommandError::new(ErrorCode::InvalidReplicaAssignment, message));
    }
    Ok(())
}
