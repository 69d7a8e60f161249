//! Moves leadership away from a broker that sends heartbeats but that its followers cannot reach.

use std::collections::BTreeSet;

use protocol::BrokerId;
use protocol::mutation::{self, Bug};

use super::{Draft, Partition};

/// The connections that currently fail, as pairs of the reporting broker and its peer.
pub type Unreachable = BTreeSet<(BrokerId, BrokerId)>;

impl Draft<'_> {
    /// Elects another leader for each partition that `leader` leads, if no replica that has all
    /// committed records can reach `leader`, and one of them is reachable.
    pub(super) fn replace_unreachable_leader(&mut self, leader: BrokerId) {
        if mutation::on(Bug::UnreachableLeaderKept) {
            return;
        }
        for policy in self.policies_where(|partition| partition.leader == Some(leader)) {
            let partition = self.image.partition(policy.id.topic, policy.id.index);
            let Some(partition) = partition.filter(|it| self.is_unreachable(it, leader)) else {
                continue;
            };
            // A replica that is out of sync can catch up only with a leader that it reaches.
            let is_better = |it: &BrokerId| {
                !self.is_unreachable(partition, *it)
                    || !self.has_follower(partition, leader) && self.has_follower(partition, *it)
            };
            let candidates = self
                .complete_replicas(partition)
                .filter(|it| self.is_writable(*it, policy.id) && is_better(it));
            let Some(successor) = candidates.min_by_key(|it| !partition.in_sync.contains(it))
            else {
                continue;
            };
            self.update_partition(policy, |record| {
                record.leader = Some(successor);
                if !record.in_sync.contains(&successor) {
                    record.eligible.append(&mut record.in_sync);
                    record.in_sync = vec![successor];
                }
            });
        }
    }

    /// Whether `replica` could not replicate the partition as its leader: there are other active
    /// replicas with all committed records, and none of them can reach it.
    pub(super) fn is_unreachable(&self, partition: &Partition, replica: BrokerId) -> bool {
        let mut others = self.complete_replicas(partition).filter(|it| *it != replica).peekable();
        others.peek().is_some()
            && others.all(|other| self.controller.unreachable.contains(&(other, replica)))
    }

    /// Whether any other active replica can reach `replica`, as far as it has reported.
    fn has_follower(&self, partition: &Partition, replica: BrokerId) -> bool {
        let mut others = partition.replicas.iter().filter(|it| **it != replica);
        others
            .any(|it| self.is_active(*it) && !self.controller.unreachable.contains(&(*it, replica)))
    }

    /// The active replicas that have all committed records, in order of preference.
    fn complete_replicas(&self, partition: &Partition) -> impl Iterator<Item = BrokerId> {
        let is_complete =
            |it: &BrokerId| partition.in_sync.contains(it) || partition.eligible.contains(it);
        partition.replicas.iter().copied().filter(is_complete).filter(|it| self.is_active(*it))
    }
}
