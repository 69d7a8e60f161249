//! Collects the log ends that brokers report for partitions without a leader. They are kept in
//! memory only: a broker repeats its report until the partition has a leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use metadata::Image;
use metadata::control::LogEnd;
use metadata::recovery::awaits_log_ends;
use protocol::mutation::{self, Bug};
use protocol::{BrokerId, LeaderEpoch, Offset, TopicPartition, formats};

/// The latest report of each replica of the partitions that wait after a quorum recovery.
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

/// The latest report of each replica of the other partitions without a leader, with the
/// partition's leader epoch at that time. Clones share the reports.
#[derive(Debug, Clone, Default)]
pub struct LeaderlessLogs {
    reports: Arc<BTreeMap<(TopicPartition, BrokerId), (LeaderEpoch, LogEnd)>>,
    /// The metadata version at which outdated reports were last removed.
    pruned_at: Option<Offset>,
}

impl LeaderlessLogs {
    /// Stores the reports of `broker`. Removes earlier reports whose partition now has a leader or
    /// another leader epoch, or no longer has that replica.
    pub(crate) fn merge(&mut self, image: &Image, broker: BrokerId, reports: &[LogEnd]) {
        let all = Arc::make_mut(&mut self.reports);
        if self.pruned_at.replace(image.version()) != Some(image.version()) {
            all.retain(|(id, broker), (epoch, _)| {
                leaderless_epoch(image, *id, *broker) == Some(*epoch)
            });
        }
        for report in reports.iter().filter(|it| it.broker == broker) {
            if let Some(epoch) = leaderless_epoch(image, report.partition, broker) {
                all.insert((report.partition, broker), (epoch, *report));
            }
        }
    }

    /// The candidate whose unclean election loses the fewest records: as in KIP-966, the one with
    /// the newest epoch and then the highest end offset. In a tie, it is one that has not missed a
    /// DeleteRecords. If a report is missing, as from an older release, it is the first candidate
    /// that is not known to be empty.
    pub(crate) fn most_complete(
        &self,
        image: &Image,
        id: TopicPartition,
        candidates: &[BrokerId],
    ) -> Option<BrokerId> {
        let report = |broker: BrokerId| {
            let log = self.current(image, id, broker);
            let log = log.filter(|_| !mutation::on(Bug::LogEndsNotCompared))?;
            Some((log.end > 0, log.leader_epoch, log.end, log.start))
        };
        let mut candidates = candidates.iter().copied();
        if candidates.clone().all(|it| report(it).is_some()) {
            // `max_by_key` returns the last maximum; reversed, a tie goes to the first candidate.
            candidates.rev().max_by_key(|it| report(*it))
        } else {
            candidates.find(|it| report(*it).is_none_or(|(has_records, ..)| has_records))
        }
    }

    /// The report of the broker's running process from the partition's current leader epoch.
    fn current(&self, image: &Image, id: TopicPartition, broker: BrokerId) -> Option<&LogEnd> {
        let (epoch, log) = self.reports.get(&(id, broker))?;
        let is_current = leaderless_epoch(image, id, broker) == Some(*epoch)
            && image.broker(broker)?.epoch == log.broker_epoch;
        is_current.then_some(log)
    }

    /// Returns a candidate that has not reported its log end offset yet, if an unclean election
    /// needs that report to compare the candidates.
    pub(crate) fn awaited(
        &self,
        image: &Image,
        id: TopicPartition,
        candidates: &[BrokerId],
    ) -> Option<BrokerId> {
        let must_compare = candidates.len() > 1 && image.formats() >= formats::AWAITED_LOG_ENDS;
        candidates.iter().copied().find(|it| must_compare && self.current(image, id, *it).is_none())
    }

    /// The partitions for which `broker` has reported a log.
    pub(crate) fn reported_by(&self, broker: BrokerId) -> impl Iterator<Item = TopicPartition> {
        self.reports.keys().filter(move |(_, it)| *it == broker).map(|(id, _)| *id)
    }
}

/// The leader epoch of a partition that has a replica on `broker`, and that only an unclean
/// election or the return of a replica gives a leader.
fn leaderless_epoch(image: &Image, id: TopicPartition, broker: BrokerId) -> Option<LeaderEpoch> {
    let it = image.partition(id.topic, id.index)?;
    (it.leader.is_none() && !awaits_log_ends(it) && it.replicas.contains(&broker))
        .then_some(it.leader_epoch)
}
