//! Handles the disk states that brokers report. `leader_and_isr.rs` derives leaders and ISRs from
//! them.

use metadata::record::{DiskState, Record};
use protocol::{BrokerId, formats};

use super::Draft;

impl Draft<'_> {
    /// Records the state of a broker's disk. Ignores a stale broker epoch.
    pub(super) fn set_disk_state(&mut self, broker: BrokerId, epoch: i64, state: DiskState) {
        let is_current = self.image.broker(broker).is_some_and(|known| known.epoch == epoch);
        let is_supported = self.image.formats() >= formats::DISK_STATES;
        if !is_current || !is_supported || self.image.disk_state(broker) == state {
            return;
        }
        self.add_record(Record::DiskStateChanged { broker, state });
        for policy in self.policies_where(|partition| partition.replicas.contains(&broker)) {
            self.update_partition(policy, |_| {});
        }
    }

    /// Whether a broker is active and can store new records.
    pub(super) fn is_writable(&self, broker: BrokerId) -> bool {
        self.is_active(broker) && self.image.disk_state(broker).is_writable()
    }
}
