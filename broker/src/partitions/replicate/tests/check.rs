//! Checks the replication invariants (`docs/internals/replication.md` 5) and the client-visible
//! guarantees at every step.

use metadata::control::Lost;

use super::cluster::{Cluster, Role};
use super::disk::Item;

/// Tracks the committed records and the offsets exposed to clients.
pub(super) struct Checker {
    /// Per partition: every record that any leader has reported as committed.
    committed: Vec<Vec<Item>>,
    /// Per partition: the newest leader epoch and the latest offset that a client has seen.
    exposed: Vec<(i32, i64)>,
}

impl Checker {
    pub(super) fn new(parts: usize) -> Self {
        Self { committed: vec![Vec::new(); parts], exposed: vec![(0, 0); parts] }
    }

    pub(super) fn check(&mut self, cluster: &Cluster) {
        for part in 0..cluster.parts {
            self.note_committed(cluster, part);
            self.check_members(cluster, part);
        }
    }

    /// Part of V5: all leaders agree on the committed records.
    fn note_committed(&mut self, cluster: &Cluster, part: usize) {
        let known = &mut self.committed[part];
        for node in &cluster.nodes {
            let replica = &node.replicas[part];
            let Role::Leads { leader, .. } = &replica.role else { continue };
            let committed = leader.high_watermark().get();
            while (known.len() as i64) < committed {
                let item = replica.disk.item(known.len() as i64);
                known.push(item.expect("a leader has all its committed records"));
            }
            if committed > replica.disk.start {
                let last = replica.disk.item(committed - 1);
                assert_eq!(
                    last,
                    Some(known[committed as usize - 1]),
                    "V5: leaders disagree on the committed record at {committed}"
                );
            }
        }
    }

    /// V1, V2 and V6: every ISR member and eligible leader replica has all committed records on
    /// disk.
    fn check_members(&self, cluster: &Cluster, part: usize) {
        let known = &self.committed[part];
        let Some(last) = known.last() else { return };
        let assignment = cluster.assignment(part);
        for member in assignment.in_sync.iter().chain(&assignment.eligible) {
            let node = &cluster.nodes[member.get() as usize];
            if node.lost != Lost::Nothing {
                // The broker is down and reports its loss before it can be elected.
                continue;
            }
            let disk = &node.replicas[part].disk;
            let committed = known.len() as i64;
            assert!(
                disk.synced >= committed,
                "V2: {member} has {} of {committed} committed records of {part}",
                disk.synced
            );
            if disk.start < committed {
                assert_eq!(disk.item(committed - 1).as_ref(), Some(last), "V2: {member} differs");
            }
        }
    }

    /// V4: if two logs have a record with the same offset and epoch, they are identical up to that
    /// record.
    pub(super) fn compare_logs(cluster: &Cluster) {
        for part in 0..cluster.parts {
            let disks: Vec<_> =
                cluster.nodes.iter().map(|node| &node.replicas[part].disk).collect();
            for (nth, one) in disks.iter().enumerate() {
                for other in &disks[..nth] {
                    let start = one.start.max(other.start);
                    let mut shared = false;
                    for at in (start..one.end_offset().min(other.end_offset())).rev() {
                        let (a, b) = (one.item(at), other.item(at));
                        shared |= a.map(|it| it.epoch) == b.map(|it| it.epoch);
                        assert!(!shared || a == b, "V4: {a:?} and {b:?} at {at}");
                    }
                }
            }
        }
    }

    /// Models a client that queries the latest offset and ignores leaders with an older epoch than
    /// it has seen.
    pub(super) fn query_latest_offset(&mut self, cluster: &mut Cluster, at: usize, part: usize) {
        let Role::Leads { leader, .. } = &cluster.nodes[at].replicas[part].role else { return };
        let exposed = &mut self.exposed[part];
        if leader.epoch().get() < exposed.0 {
            return;
        }
        if !leader.is_current() {
            cluster.coverage.note("a new leader's high watermark was not yet current");
            return;
        }
        let end = leader.high_watermark().get();
        assert!(
            end >= exposed.1,
            "V5: a client saw latest offset {}, and now sees {end}",
            exposed.1
        );
        *exposed = (leader.epoch().get(), end);
    }

    /// Final check after healing: all replicas are complete, and no acknowledged record is lost,
    /// duplicated or reordered.
    pub(super) fn finish(&self, cluster: &Cluster) {
        for part in 0..cluster.parts {
            let assignment = cluster.assignment(part);
            assert_eq!(
                assignment.in_sync.len(),
                assignment.replicas.len(),
                "not all replicas rejoined the ISR"
            );
            for node in &cluster.nodes {
                let disk = &node.replicas[part].disk;
                let first = &cluster.nodes[0].replicas[part].disk;
                assert_eq!((disk.synced, disk.end_offset()), (first.synced, first.synced));
                let values: Vec<u32> = (disk.start..disk.end_offset())
                    .filter_map(|at| disk.item(at))
                    .map(|it| it.value)
                    .collect();
                let mut sorted = values.clone();
                sorted.sort_unstable();
                sorted.dedup();
                assert_eq!(sorted.len(), values.len(), "a record is duplicated");
                for (offset, value) in &cluster.acked[part] {
                    let actual = disk.item(*offset).map(|it| it.value);
                    assert!(
                        *offset < disk.start || actual == Some(*value),
                        "{value} was acknowledged at {offset}, where {actual:?} is now"
                    );
                }
            }
        }
    }
}
