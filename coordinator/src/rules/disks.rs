//! Handles the disk states that brokers report. `leader_and_isr.rs` derives leaders and ISRs from
//! them.

use metadata::record::{DiskState, Record};
use protocol::{BrokerId, TopicPartition, formats};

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
        self.update_replicas_of(broker);
    }

    /// Recomputes the leader and the ISR of each partition with a replica on `broker`.
    pub(super) fn update_replicas_of(&mut self, broker: BrokerId) {
        for policy in self.policies_where(|partition| partition.replicas.contains(&broker)) {
            self.update_partition(policy, |_| {});
        }
    }

    /// Whether a replica's broker is active and its disk can store new records.
    pub(super) fn is_writable(&self, broker: BrokerId, id: TopicPartition) -> bool {
        self.is_active(broker) && self.image.replica_disk_state(broker, id).is_writable()
    }
}
