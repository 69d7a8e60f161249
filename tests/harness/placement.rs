//! Checks partition metadata invariants: each leader epoch has one leader, the leader is in the
//! ISR, and the ISR is a subset of the replicas.

use std::collections::BTreeMap;

/// A partition's state as reported in one metadata response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedPartition {
    /// The partition's name.
    pub partition: String,
    /// The leader's broker id, or `None` if there is currently no leader.
    pub leader: Option<i32>,
    /// The leader epoch.
    pub leader_epoch: i32,
    /// The broker ids of the replicas.
    pub replicas: Vec<i32>,
    /// The broker ids of the in-sync replicas.
    pub in_sync: Vec<i32>,
}

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    /// Two brokers were reported as leader in the same epoch.
    TwoLeaders { partition: String, leader_epoch: i32, leaders: [i32; 2] },
    /// The leader is not in the ISR.
    LeaderNotInSync(ObservedPartition),
    /// The ISR contains a broker that is not a replica.
    NonReplicaInSync(ObservedPartition),
    /// The replica list or the ISR contains a broker twice.
    DuplicateBroker(ObservedPartition),
    /// The partition has no replicas. An empty ISR is legal: it occurs when the last in-sync
    /// replica loses its disk, until a replica with all committed data returns (KIP-966).
    NoReplicas(ObservedPartition),
}

/// Checks observations from any brokers, in any order.
pub fn check(observed: &[ObservedPartition]) -> Vec<Violation> {
    let mut leaders: BTreeMap<(&str, i32), i32> = BTreeMap::new();
    let mut found = Vec::new();
    for it in observed {
        if let Some(leader) = it.leader {
            let first = *leaders.entry((&it.partition, it.leader_epoch)).or_insert(leader);
            if first != leader {
                found.push(Violation::TwoLeaders {
                    partition: it.partition.clone(),
                    leader_epoch: it.leader_epoch,
                    leaders: [first, leader],
                });
            }
            if !it.in_sync.contains(&leader) {
                found.push(Violation::LeaderNotInSync(it.clone()));
            }
        }
        if it.in_sync.iter().any(|broker| !it.replicas.contains(broker)) {
            found.push(Violation::NonReplicaInSync(it.clone()));
        }
        if has_duplicates(&it.replicas) || has_duplicates(&it.in_sync) {
            found.push(Violation::DuplicateBroker(it.clone()));
        }
        if it.replicas.is_empty() {
            found.push(Violation::NoReplicas(it.clone()));
        }
    }
    found
}

fn has_duplicates(brokers: &[i32]) -> bool {
    brokers.iter().enumerate().any(|(at, broker)| brokers[..at].contains(broker))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observed(leader: Option<i32>, leader_epoch: i32) -> ObservedPartition {
        let (replicas, in_sync) = (vec![1, 2, 3], vec![1, 2]);
        ObservedPartition { partition: "t/0".into(), leader, leader_epoch, replicas, in_sync }
    }

    #[test]
    fn valid_observations_pass_and_each_violation_is_detected() {
        let sound =
            [observed(Some(1), 4), observed(None, 5), observed(Some(2), 5), observed(Some(1), 4)];
        assert_eq!(check(&sound), vec![]);
        let waits = ObservedPartition { in_sync: vec![], ..observed(None, 5) };
        assert_eq!(check(&[waits]), vec![]);
        let alone = ObservedPartition { in_sync: vec![], ..observed(Some(1), 5) };
        assert!(matches!(check(&[alone])[..], [Violation::LeaderNotInSync(_)]));

        let two = check(&[observed(Some(1), 4), observed(Some(2), 4)]);
        assert!(matches!(two[..], [Violation::TwoLeaders { leaders: [1, 2], .. }]), "{two:?}");
        assert!(matches!(check(&[observed(Some(3), 4)])[..], [Violation::LeaderNotInSync(_)]));
        let planted = |change: fn(&mut ObservedPartition)| {
            let mut it = observed(Some(1), 4);
            change(&mut it);
            check(&[it])
        };
        assert!(matches!(planted(|it| it.in_sync.push(7))[..], [Violation::NonReplicaInSync(_)]));
        assert!(matches!(planted(|it| it.in_sync.push(1))[..], [Violation::DuplicateBroker(_)]));
        assert!(matches!(planted(|it| it.replicas.push(1))[..], [Violation::DuplicateBroker(_)]));
        let no_replicas = planted(|it| {
            (it.leader, it.replicas, it.in_sync) = (None, vec![], vec![]);
        });
        assert!(matches!(no_replicas[..], [Violation::NoReplicas(_)]));
    }
}
