//! Checks partition metadata invariants: each leader epoch has one leader, the leader is in the
//! ISR, and the ISR is a subset of the replicas.

use std::collections::BTreeMap;

/// A partition's state as reported in one metadata response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Told {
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
pub enum Offence {
    /// Two brokers were reported as leader in the same epoch.
    TwoLeaders { partition: String, leader_epoch: i32, leaders: [i32; 2] },
    /// The leader is not in the ISR.
    LeaderBehind(Told),
    /// The ISR contains a broker that is not a replica.
    StrangerInSync(Told),
    /// The replica list or the ISR contains a broker twice.
    NamedTwice(Told),
    /// The partition has no replicas. An empty ISR is legal: it occurs when the last in-sync
    /// replica loses its disk, until a replica with all committed data returns (KIP-966).
    Nobody(Told),
}

/// Checks observations from any brokers, in any order.
pub fn judge(told: &[Told]) -> Vec<Offence> {
    let mut leaders: BTreeMap<(&str, i32), i32> = BTreeMap::new();
    let mut found = Vec::new();
    for it in told {
        if let Some(leader) = it.leader {
            let first = *leaders.entry((&it.partition, it.leader_epoch)).or_insert(leader);
            if first != leader {
                found.push(Offence::TwoLeaders {
                    partition: it.partition.clone(),
                    leader_epoch: it.leader_epoch,
                    leaders: [first, leader],
                });
            }
            if !it.in_sync.contains(&leader) {
                found.push(Offence::LeaderBehind(it.clone()));
            }
        }
        if it.in_sync.iter().any(|broker| !it.replicas.contains(broker)) {
            found.push(Offence::StrangerInSync(it.clone()));
        }
        if has_twice(&it.replicas) || has_twice(&it.in_sync) {
            found.push(Offence::NamedTwice(it.clone()));
        }
        if it.replicas.is_empty() {
            found.push(Offence::Nobody(it.clone()));
        }
    }
    found
}

fn has_twice(brokers: &[i32]) -> bool {
    brokers.iter().enumerate().any(|(at, broker)| brokers[..at].contains(broker))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(leader: Option<i32>, leader_epoch: i32) -> Told {
        let (replicas, in_sync) = (vec![1, 2, 3], vec![1, 2]);
        Told { partition: "t/0".into(), leader, leader_epoch, replicas, in_sync }
    }

    #[test]
    fn a_sound_story_passes_and_each_offence_is_found() {
        let sound = [told(Some(1), 4), told(None, 5), told(Some(2), 5), told(Some(1), 4)];
        assert_eq!(judge(&sound), vec![]);
        let waits = Told { in_sync: vec![], ..told(None, 5) };
        assert_eq!(judge(&[waits]), vec![]);
        let alone = Told { in_sync: vec![], ..told(Some(1), 5) };
        assert!(matches!(judge(&[alone])[..], [Offence::LeaderBehind(_)]));

        let two = judge(&[told(Some(1), 4), told(Some(2), 4)]);
        assert!(matches!(two[..], [Offence::TwoLeaders { leaders: [1, 2], .. }]), "{two:?}");
        assert!(matches!(judge(&[told(Some(3), 4)])[..], [Offence::LeaderBehind(_)]));
        let planted = |change: fn(&mut Told)| {
            let mut it = told(Some(1), 4);
            change(&mut it);
            judge(&[it])
        };
        assert!(matches!(planted(|it| it.in_sync.push(7))[..], [Offence::StrangerInSync(_)]));
        assert!(matches!(planted(|it| it.in_sync.push(1))[..], [Offence::NamedTwice(_)]));
        assert!(matches!(planted(|it| it.replicas.push(1))[..], [Offence::NamedTwice(_)]));
        let nobody = planted(|it| {
            (it.leader, it.replicas, it.in_sync) = (None, vec![], vec![]);
        });
        assert!(matches!(nobody[..], [Offence::Nobody(_)]));
    }
}
