//! Collects the log ends that brokers report after a quorum recovery. They are kept in memory only:
//! a broker repeats its report until the partition has a leader.

use std::collections::BTreeMap;

use metadata::Image;
use metadata::control::LogEnd;
use metadata::recovery::awaits_log_ends;
use protocol::{BrokerId, TopicPartition};

/// The latest report of each replica of the partitions that have no leader yet.
#[derive(Default)]
pub(crate) struct LogEnds(BTreeMap<TopicPartition, BTreeMap<BrokerId, LogEnd>>);

impl LogEnds {
    /// Stores the reports of `broker`, and returns all reports about the same partitions.
    pub(crate) fn merge(
        &mut self,
        image: &Image,
        broker: BrokerId,
        reports: Vec<LogEnd>,
    ) -> Vec<LogEnd> {
        let waiting = |id: &TopicPartition| {
            image.partition(id.topic, id.index).filter(|partition| awaits_log_ends(partition))
        };
        self.0.retain(|id, _| waiting(id).is_some());
        let mut merged = Vec::new();
        for report in reports.into_iter().filter(|it| it.broker == broker) {
            if waiting(&report.partition).is_some_and(|it| it.replicas.contains(&broker)) {
                let replicas = self.0.entry(report.partition).or_default();
                replicas.insert(broker, report);
                merged.extend(replicas.values().copied());
            }
        }
        merged
    }
}
