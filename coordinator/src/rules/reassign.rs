//! Partitions move to other brokers (AlterPartitionReassignments, KIP-455).
//!
//! The new replicas are added behind the old ones and copy the log. Once all of them are in sync the others go, the
//! preferred leader becomes the first of the target, and the reassignment is over (see `seats.rs`).

use metadata::control::Reassignment;
use metadata::image::Partition;
use protocol::{BrokerId, ErrorCode};

use super::{Draft, Refusal};

impl Draft<'_> {
    pub(super) fn reassign(&mut self, requests: Vec<Reassignment>) -> Vec<Result<(), Refusal>> {
        requests.into_iter().map(|request| self.reassign_one(request)).collect()
    }

    fn reassign_one(&mut self, request: Reassignment) -> Result<(), Refusal> {
        let id = request.partition;
        let topic = self.image.topic(id.topic);
        let found = topic.and_then(|topic| Some((topic, topic.partition(id.index)?)));
        let Some((topic, partition)) = found else {
            let message = "This server does not host this topic-partition.";
            return Err(Refusal::new(ErrorCode::UnknownTopicOrPartition, message));
        };
        let seat = self.seat(id, topic);
        // Those that held it before any reassignment began.
        let settled = partition.replicas.iter().filter(|it| !partition.adding.contains(it));
        let settled: Vec<BrokerId> = settled.copied().collect();
        let Some(target) = request.target else {
            if partition.target.is_empty() {
                return Err(Refusal::new(
                    ErrorCode::NoReassignmentInProgress,
                    "No partition reassignment is in progress.",
                ));
            }
            check_remaining(partition, &settled)?;
            self.reseat(seat, |record| {
                record.replicas = settled;
                record.target.clear();
                record.adding.clear();
                let replicas = &record.replicas;
                record.in_sync.retain(|broker| replicas.contains(broker));
            });
            return Ok(());
        };
        let numbers: Vec<i32> = target.iter().map(|broker| broker.get()).collect();
        self.check_assignment(&numbers, None)?;
        let adding: Vec<BrokerId> =
            target.iter().copied().filter(|broker| !settled.contains(broker)).collect();
        let replicas = [settled, adding.clone()].concat();
        check_remaining(partition, &replicas)?;
        self.reseat(seat, |record| {
            record.in_sync.retain(|broker| replicas.contains(broker));
            record.replicas = replicas;
            record.adding = adding;
            record.target = target;
        });
        Ok(())
    }
}

/// Whoever has every committed record must not go with a reassignment that is given up.
fn check_remaining(partition: &Partition, replicas: &[BrokerId]) -> Result<(), Refusal> {
    if partition.in_sync.is_empty() || partition.in_sync.iter().any(|it| replicas.contains(it)) {
        Ok(())
    } else {
        Err(Refusal::new(
            ErrorCode::InvalidReplicaAssignment,
            "Only replicas that the reassignment under way has brought are in sync: let it finish first.",
        ))
    }
}
