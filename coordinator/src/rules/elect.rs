//! Handles ElectLeaders (KIP-460): preferred and unclean leader elections.

use metadata::control::Election;
use metadata::image::Partition;
use protocol::{BrokerId, ErrorCode, TopicPartition};

use super::leader_and_isr::PartitionPolicy;
use super::{CommandError, Draft};

/// The retriable error for an unclean election while `broker` has not reported its log end offset.
fn unreported(broker: BrokerId) -> CommandError {
    let message = format!(
        "Broker {broker} has not yet reported how complete its replica is. Try again, or stop that \
         broker to elect without it."
    );
    CommandError::new(ErrorCode::ReplicaNotAvailable, message)
}

impl Draft<'_> {
    /// Retries the automatic unclean elections of the partitions that `broker` has reported on.
    pub(super) fn elect_reported(&mut self, broker: BrokerId) {
        for id in self.controller.leaderless_logs.reported_by(broker) {
            let policy = self.image.topic(id.topic).map(|topic| self.policy_for(id, topic));
            if let Some(policy) = policy.filter(|it| it.unclean) {
                self.update_partition(policy, |_| {});
            }
        }
    }

    pub(super) fn elect(
        &mut self,
        partitions: Option<Vec<TopicPartition>>,
        kind: Election,
    ) -> Vec<(TopicPartition, Result<(), CommandError>)> {
        let Some(partitions) = partitions else {
            let needed = |partition: &Partition| match kind {
                Election::Preferred => partition.leader != partition.replicas.first().copied(),
                Election::Unclean => partition.leader.is_none(),
            };
            let policies = self.policies_where(needed);
            return policies
                .into_iter()
                .map(|policy| (policy.id, self.elect_one(policy, kind)))
                .collect();
        };
        let elect = |id: TopicPartition| {
            let topic = self.image.topic(id.topic);
            let Some(topic) = topic.filter(|topic| topic.partition(id.index).is_some()) else {
                let message = "This server does not host this topic-partition.";
                return (id, Err(CommandError::new(ErrorCode::UnknownTopicOrPartition, message)));
            };
            let policy = self.policy_for(id, topic);
            (id, self.elect_one(policy, kind))
        };
        partitions.into_iter().map(elect).collect()
    }

    fn elect_one(&mut self, policy: PartitionPolicy, kind: Election) -> Result<(), CommandError> {
        let reject = |code, message: &str| Err(CommandError::new(code, message));
        let partition = self.image.partition(policy.id.topic, policy.id.index);
        let partition = partition.expect("the caller found it");
        match kind {
            Election::Preferred => {
                let preferred = partition.replicas.first().copied();
                if partition.leader == preferred {
                    return reject(
                        ErrorCode::ElectionNotNeeded,
                        "Leader election not needed for topic partition.",
                    );
                }
                let can_lead = |it| {
                    partition.in_sync.contains(&it)
                        && self.is_writable(it, policy.id)
                        && !self.is_unreachable(partition, it)
                };
                if !preferred.is_some_and(can_lead) {
                    return reject(
                        ErrorCode::PreferredLeaderNotAvailable,
                        "The preferred leader was not available.",
                    );
                }
                self.update_partition(policy, |record| record.leader = preferred);
            }
            Election::Unclean => {
                if partition.leader.is_some() {
                    return reject(
                        ErrorCode::ElectionNotNeeded,
                        "Leader election not needed for topic partition.",
                    );
                }
                if metadata::recovery::awaits_log_ends(partition) {
                    return reject(
                        ErrorCode::EligibleLeadersNotAvailable,
                        "The quorum was recovered, and the most complete replica will be elected. \
                         Start the partition's brokers, or repeat 'corelog cluster recover' with \
                         --lost-brokers.",
                    );
                }
                let record = partition.to_record(policy.id.topic, policy.id.index);
                let Some(winner) = self.unclean_candidate(&record).map_err(unreported)? else {
                    let message = if partition.adding.iter().any(|it| self.is_active(*it)) {
                        "Only a partial copy of the balancer is alive. To elect it, first reassign \
                         the partition to its broker."
                    } else {
                        "No replica of the partition is alive."
                    };
                    return reject(ErrorCode::EligibleLeadersNotAvailable, message);
                };
                // The winner's log becomes authoritative; other replicas may have to truncate.
                self.update_partition(policy, |record| {
                    record.in_sync = vec![winner];
                    record.eligible.clear();
                });
            }
        }
        Ok(())
    }
}
