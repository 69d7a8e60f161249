//! The problems of brokers' disks, and of the records on them.

use inspect::disk::{DiskReport, LossReport};

use super::{ClusterHealth, HealthProblem, Severity};

/// A disk may be the cause of missing replicas, but need not be the only one.
const FIX_DISKS: &str = "first fix the disks that accept no writes";

impl ClusterHealth {
    pub(super) fn add_disk(&mut self, id: i32, disk: DiskReport) {
        if let Some(reason) = &disk.reason {
            let severity = if disk.is_writable { Severity::Warning } else { Severity::Critical };
            let remedy = match disk.state.as_str() {
                "low" | "full" => "shorten a topic's retention, delete topics, or grow the volume",
                "healthy" | "failed" if !disk.directories.is_empty() => "see docs/user/log-dirs.md",
                "failed" => {
                    "check the device, and read docs/user/disks.md before you restart the node or \
                     unmount the disk"
                }
                _ => "check the device, and replace it if necessary",
            };
            self.add(severity, "disk", format!("broker {id}: {reason}"), remedy);
            let lacks_replicas = |it: &&mut HealthProblem| {
                matches!(it.kind, "offline_partitions" | "under_min_isr" | "under_replicated")
            };
            if !disk.is_writable && self.brokers_down().iter().all(|down| *down == id) {
                for problem in self.problems.iter_mut().filter(lacks_replicas) {
                    if !problem.remedy.starts_with(FIX_DISKS) {
                        problem.remedy = format!("{FIX_DISKS}; if it persists, {}", problem.remedy);
                    }
                }
            }
            if disk.state == "failed" {
                // List the failed disk first. It causes other problems, such as a stopped
                // coordinator, whose advice to restart or to wait would mislead the operator.
                self.problems.sort_by_key(|it| (it.severity, it.kind != "disk"));
            }
        }
        disk.losses.iter().for_each(|it| self.add_loss(id, it));
        self.disks.insert(id, disk);
    }

    fn add_loss(&mut self, broker: i32, loss: &LossReport) {
        let LossReport { topic, partition, first_offset, last_offset } = loss;
        let name = topic.as_ref().map_or("a partition".into(), |it| format!("{it}:{partition}"));
        let message = format!(
            "broker {broker} has the only in-sync replica of {name}, and records between offsets \
             {first_offset} and {last_offset} are lost or corrupt; consumers and new replicas stop \
             there"
        );
        let remedy = "see \"Data corruption\" in docs/user/data-directory.md";
        self.add(Severity::Critical, "records_lost", message, remedy);
    }
}
