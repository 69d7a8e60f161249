//! What must hold at every step (`docs/replication.md` 5), and what clients see.

use metadata::control::Lost;

use super::cluster::{Cluster, Role};
use super::disk::Item;

/// What is known to be committed, and what clients were told.
pub(super) struct Witness {
    /// By partition: everything that any leader has ever called committed.
    committed: Vec<Vec<Item>>,
    /// By partition: the newest epoch of which a client has heard, and the end of the log that it was told.
    told: Vec<(i32, i64)>,
}

impl Witness {
    pub(super) fn new(parts: usize) -> Self {
        Self { committed: vec![Vec::new(); parts], told: vec![(0, 0); parts] }
    }

    pub(super) fn look(&mut self, cluster: &Cluster) {
        for part in 0..cluster.parts {
            self.note_committed(cluster, part);
            self.check_members(cluster, part);
        }
    }

    /// V5 begins here: what one leader called committed is what every other one calls so.
    fn note_committed(&mut self, cluster: &Cluster, part: usize) {
        let known = &mut self.committed[part];
        for node in &cluster.nodes {
            let replica = &node.replicas[part];
            let Role::Leads { leader, .. } = &replica.role else { continue };
            let committed = leader.high_watermark().get();
            while (known.len() as i64) < committed {
                let item = replica.disk.item(known.len() as i64);
                known.push(item.expect("a leader has what it calls committed"));
            }
            if committed > replica.disk.start {
                let last = replica.disk.item(committed - 1);
                assert_eq!(
                    last,
                    Some(known[committed as usize - 1]),
                    "V5: two truths at {committed}"
                );
            }
        }
    }

    /// V1, V2 and V6: whoever is in the agreed in-sync set, or eligible, has all that is committed on its disk.
    fn check_members(&self, cluster: &Cluster, part: usize) {
        let known = &self.committed[part];
        let Some(last) = known.last() else { return };
        let seats = cluster.seats(part);
        for member in seats.in_sync.iter().chain(&seats.eligible) {
            let node = &cluster.nodes[member.get() as usize];
            if node.lost != Lost::Nothing {
                // It is down, and will say so before anybody asks it for anything.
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

    /// V4: two logs that have a record of the same offset and epoch are equal up to it.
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

    /// A client asks a leader where the log ends, and believes nobody who leads in an older epoch than one it has
    /// heard of.
    pub(super) fn ask_for_end(&mut self, cluster: &mut Cluster, at: usize, part: usize) {
        let Role::Leads { leader, .. } = &cluster.nodes[at].replicas[part].role else { return };
        let told = &mut self.told[part];
        if leader.epoch().get() < told.0 {
            return;
        }
        if !leader.is_current() {
            cluster.marks.note("a new leader did not know yet what is committed");
            return;
        }
        let end = leader.high_watermark().get();
        assert!(end >= told.1, "V5: a client was told {}, and now {end}", told.1);
        *told = (leader.epoch().get(), end);
    }

    /// In the end, when all is well, everybody has everything: nothing acknowledged is lost, doubled or out of order.
    pub(super) fn finish(&self, cluster: &Cluster) {
        for part in 0..cluster.parts {
            let seats = cluster.seats(part);
            assert_eq!(seats.in_sync.len(), seats.replicas.len(), "not everybody is in sync again");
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
                assert_eq!(sorted.len(), values.len(), "a record is there twice");
                for (offset, value) in &cluster.acked[part] {
                    let there = disk.item(*offset).map(|it| it.value);
                    assert!(
                        *offset < disk.start || there == Some(*value),
                        "{value} was acknowledged at {offset}, where {there:?} is now"
                    );
                }
            }
        }
    }
}
