//! Elects the first leaders after a quorum recovery from the replicas' logs, like the unclean
//! recovery of KIP-966. The recovered ISRs may be outdated, so they are not used.

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;

use metadata::control::LogEnd;
use metadata::record::{
    BoundaryKind, BrokerRecord, BrokerState, DeferredMarker, LogBoundary, PartitionRecord, Record,
};
use metadata::recovery::{LEADER_EPOCH_STEP, awaits_log_ends, missing_brokers};
use metadata::remote::objects::Namespace;
use protocol::mutation::{self, Bug};
use protocol::{BrokerId, LeaderEpoch, TopicPartition, formats};

use super::Draft;
use super::brokers::clock_epoch;

/// The first leader epoch after a loss of metadata, if `used` is the highest one that is known.
///
/// Clients cache leader epochs, and an epoch without a leader is in no log. The clock keeps two
/// recoveries from the same backups from using the same epoch.
pub(super) fn epoch_after(used: LeaderEpoch, now_ms: i64) -> Option<LeaderEpoch> {
    let clock = clock_epoch(now_ms);
    let margin = LEADER_EPOCH_STEP + 1 + clock.get() % (LEADER_EPOCH_STEP / 2);
    Some(LeaderEpoch::new(used.get().checked_add(margin)?)?.max(clock))
}

/// Orders two logs by their last records. The epoch of the last record is unknown once all records
/// are deleted. Then the end offsets decide, and at the same end, the log that has deleted more.
fn compare_records(a: &LogEnd, b: &LogEnd) -> Ordering {
    let is_emptied = |it: &LogEnd| it.end > 0 && it.start >= it.end;
    if (is_emptied(a) || is_emptied(b)) && !mutation::on(Bug::EmptiedLogLosesElection) {
        (a.end, a.start).cmp(&(b.end, b.start))
    } else {
        (a.last_epoch, a.end).cmp(&(b.last_epoch, b.end))
    }
}

/// Whether `log` ends with records that a later leader, whose log is in `all`, has replaced with
/// those of a lower epoch. That happens when a topic becomes a mirror.
fn is_replaced(log: &LogEnd, all: &[&LogEnd]) -> bool {
    let begun = all.iter().map(|it| it.begun_epoch).max().filter(|it| *it > log.begun_epoch);
    let mut later = all.iter().filter(|it| Some(it.begun_epoch) == begun);
    later.any(|it| it.last_epoch < log.last_epoch && it.end > log.tail_start)
        && !mutation::on(Bug::MirrorReplacedTailElected)
}

impl Draft<'_> {
    /// Elects a leader for each waiting partition whose registered replicas are all in `reports`.
    pub(super) fn elect_from_log_ends(&mut self, reports: &[LogEnd], now_ms: i64) {
        if self.image.balancer().awaits_survivor || missing_brokers(&self.image).next().is_some() {
            return;
        }
        let mut by_partition: BTreeMap<TopicPartition, Vec<&LogEnd>> = BTreeMap::new();
        for report in reports {
            by_partition.entry(report.partition).or_default().push(report);
        }
        for (id, reports) in by_partition {
            if let Some(record) = self.elect_most_complete(id, &reports, now_ms) {
                self.extend_markers(id, record.leader_epoch);
                self.keep_deletions(id, &reports);
                self.require_recovery(id);
                self.add_record(Record::Partition(record));
                if let Some(topic) = self.image.topic(id.topic) {
                    // The new leader may be all that a reassignment was waiting for.
                    self.update_partition(self.policy_for(id, topic), |_| {});
                }
            }
        }
    }

    /// Whether partitions wait for their first election, and the balancer may have moved them.
    pub(super) fn is_recovering(&self) -> bool {
        let topics = self.image.topics().chain(self.image.deleted_topics().map(|it| &it.topic));
        self.image.formats() >= formats::BALANCER
            && topics.flat_map(|it| &it.partitions).any(awaits_log_ends)
    }

    pub(super) fn recover_broker(&mut self, record: BrokerRecord) {
        let is_known = self
            .image
            .brokers()
            .any(|it| it.broker == record.broker || it.directory == record.directory);
        if !is_known && !self.image.balancer().lost.contains(&record.broker) && self.is_recovering()
        {
            self.add_record(Record::BrokerRegistered(BrokerRecord {
                state: BrokerState::Fenced,
                ..record
            }));
        }
    }

    /// Makes `broker` a replica of waiting partitions whose logs it has, which may have moved to it
    /// after the recovered metadata was saved. The election decides whether it stays one.
    pub(super) fn recover_replicas(&mut self, broker: BrokerId, partitions: &[TopicPartition]) {
        // A leader may have been elected without its logs, which would now be truncated.
        if self.image.balancer().lost.contains(&broker) {
            return;
        }
        for id in partitions {
            let found =
                self.image.live_or_deleted_topic(id.topic).and_then(|it| it.partition(id.index));
            let Some(partition) =
                found.filter(|it| awaits_log_ends(it) && !it.replicas.contains(&broker))
            else {
                continue;
            };
            let mut record = partition.to_record(id.topic, id.index);
            if record.target.is_empty() {
                record.target.clone_from(&record.replicas);
            }
            record.replicas.push(broker);
            record.partition_epoch += 1;
            self.add_record(Record::Partition(record));
        }
    }

    /// Makes the first leader compare a tiered or compacted partition with the object store.
    fn require_recovery(&mut self, partition: TopicPartition) {
        let source = self.recovery_source(partition.topic);
        if source == Some(Namespace::Tiered) && self.image.formats() >= formats::REMOTE_MANIFESTS {
            self.add_record(Record::RecoveryPending { partition, source });
        }
        self.require_snapshot(partition);
    }

    /// Stores the log start offsets that some replica has not reached, because the most complete
    /// log may have missed a DeleteRecords request.
    fn keep_deletions(&mut self, partition: TopicPartition, reports: &[&LogEnd]) {
        // Local retention advances the start of a tiered log, but the records remain readable.
        if self.image.remote_log(partition).is_some()
            || self.recovery_source(partition.topic) == Some(Namespace::Tiered)
            || self.image.formats() < formats::REPLICATED_LOG_START
        {
            return;
        }
        let kind = BoundaryKind::Deleted;
        for report in reports {
            let (leader_epoch, offset) = (report.leader_epoch, report.start.min(report.end));
            let covers = |it: &LogBoundary| it.leader_epoch == leader_epoch && it.offset >= offset;
            if reports.iter().any(|it| it.start < offset)
                && !self.image.log_boundaries(partition, kind).any(covers)
            {
                let boundary = LogBoundary { partition, kind, leader_epoch, offset };
                self.add_record(Record::LogBoundary(boundary));
            }
        }
    }

    /// Resets the offsets that [`Self::keep_deletions`] has stored. A resync may copy the deleted
    /// records again, with the same epochs, and those copies must stay.
    pub(super) fn forget_deletions(&mut self, partition: TopicPartition) {
        let stored = self.image.log_boundaries(partition, BoundaryKind::Deleted);
        for boundary in Vec::from_iter(stored.filter(|it| it.offset > 0).copied()) {
            self.add_record(Record::LogBoundary(LogBoundary { offset: 0, ..boundary }));
        }
    }

    /// Makes the markers that were deferred since the recovery cover every epoch below `elected`.
    /// The logs may have higher epochs than the one in which the partition has waited.
    fn extend_markers(&mut self, id: TopicPartition, elected: LeaderEpoch) {
        // The waiting epoch may have been raised since a marker was deferred.
        let waiting =
            self.image.partition(id.topic, id.index).map_or(0, |it| it.leader_epoch.get());
        let is_waiting =
            |epoch: i32| (1..=waiting).contains(&epoch) && epoch % LEADER_EPOCH_STEP == 0;
        let leader_epoch = LeaderEpoch::new(elected.get() - 1).unwrap_or_default();
        let markers =
            self.image.deferred_markers(id).filter(|it| is_waiting(it.leader_epoch.get()));
        for marker in markers.copied().collect::<Vec<_>>() {
            self.add_record(Record::MarkerDeferred(DeferredMarker { leader_epoch, ..marker }));
        }
    }

    /// A leader had every record that was committed before its epoch, and logs with the same newest
    /// epoch are prefixes of one another. The longest log of the newest epoch therefore has every
    /// committed record that any of the logs has. Among equal logs, one may have missed a
    /// DeleteRecords request.
    ///
    /// Mirrors need one exception. Their batches keep the source cluster's lower epochs, and
    /// appending them removes the leader's own epoch from a log's epoch cache, so a replica that
    /// appended nothing would win. A log with newer records is therefore preferred if it has
    /// started that replica's epoch or a later one. This applies to every topic, because the backup
    /// may predate an adoption or a promotion.
    fn elect_most_complete(
        &self,
        id: TopicPartition,
        reports: &[&LogEnd],
        now_ms: i64,
    ) -> Option<PartitionRecord> {
        let partition =
            self.image.partition(id.topic, id.index).filter(|it| awaits_log_ends(it))?;
        let registered = partition.replicas.iter().filter_map(|it| self.image.broker(*it));
        // A report from before a broker's restart may describe a disk that it no longer has.
        let current = registered.map(|broker| {
            reports.iter().find(|it| (it.broker, it.broker_epoch) == (broker.broker, broker.epoch))
        });
        let current: Vec<_> = current.map(Option::<&_>::copied).collect::<Option<_>>()?;
        // A replica that has missed a resync reports again when it has discarded its records.
        let truncation = self.image.links().partition(id).and_then(|it| it.truncation);
        if truncation
            .is_some_and(|due| current.iter().any(|it| it.end > 0 && it.begun_epoch < due.epoch))
        {
            return None;
        }
        // `max_by_key` returns the last maximum; reversed, a tie goes to the preferred replica.
        let candidates = || current.iter().rev().filter(|it| !is_replaced(it, &current));
        let newest =
            candidates().max_by_key(|it| (it.leader_epoch, it.end, it.is_intact, it.start))?;
        let begun = newest.begun_epoch.max(newest.leader_epoch);
        let compare = |a: &LogEnd, b: &LogEnd| {
            compare_records(a, b).then((a.is_intact, a.start).cmp(&(b.is_intact, b.start)))
        };
        let later = candidates().filter(|it| {
            it.begun_epoch >= begun
                && compare(it, newest).is_gt()
                && !mutation::on(Bug::MirrorIdleLeaderElected)
        });
        let best = later.max_by(|a, b| compare(a, b));
        let best = best.unwrap_or(newest);
        if !self.is_active(best.broker) {
            return None;
        }
        let used = self.image.deferred_markers(id).map(|it| it.leader_epoch);
        let used = used.chain(current.iter().map(|it| it.leader_epoch));
        let begun = current.iter().map(|it| it.begun_epoch);
        let used = used.chain(begun.filter(|_| !mutation::on(Bug::StandbyEpochLowered)));
        let used = used.chain(self.image.renamed_after(id));
        let used = used.fold(partition.leader_epoch, LeaderEpoch::max);
        // The most complete logs stay, whichever of them the recovered metadata had assigned.
        let rank = |id: BrokerId| {
            let report = current.iter().find(|it| it.broker == id);
            report.map(|it| (id == best.broker, it.leader_epoch, it.end))
        };
        let mut others =
            Vec::from_iter(partition.replicas.iter().filter(|it| !partition.target.contains(it)));
        let mut target = partition.target.to_vec();
        let mut kept =
            Vec::from_iter(target.iter_mut().filter(|it| !partition.adding.contains(it)));
        others.sort_by_key(|it| Reverse(rank(**it)));
        kept.sort_by_key(|it| rank(**it));
        for (kept, other) in kept.into_iter().zip(others) {
            if self.image.formats() >= formats::BALANCER && rank(*other) > rank(*kept) {
                *kept = *other;
            }
        }
        Some(PartitionRecord {
            leader: Some(best.broker),
            in_sync: vec![best.broker],
            target,
            leader_epoch: epoch_after(used, now_ms)?,
            partition_epoch: partition.partition_epoch.checked_add(1)?,
            ..partition.to_record(id.topic, id.index)
        })
    }
}
