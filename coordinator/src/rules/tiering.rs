//! Changes to remote logs (KIP-405) and to the claim on the object store.
//!
//! Only the current leader can change a remote log. A new leader applies the metadata in order, so
//! its image already lists every segment of its predecessors when it starts leading.

use metadata::balancer::BalancerRecord;
use metadata::config::{ICEBERG_ENABLE, REMOTE_STORAGE_ENABLE, check_tiering, is_set};
use metadata::image::ConfigMap;
use metadata::record::{PartitionRecord, Record, Resource};
use metadata::remote::manifest::Manifest;
use metadata::remote::objects::Namespace;
use metadata::remote::{RemoteLog, RemoteLogChange, TieringCommand};
use metadata::{Topic, topic_name};
use protocol::{ErrorCode, LeaderEpoch, TopicId, TopicPartition};

use super::{CommandError, Draft};

pub(super) fn invalid(message: impl Into<String>) -> CommandError {
    CommandError::new(ErrorCode::InvalidRequest, message)
}

/// Whether this change of a topic's configs deletes its remote tier.
pub(super) fn ends_tiering(before: &ConfigMap, after: &ConfigMap) -> bool {
    is_set(before, REMOTE_STORAGE_ENABLE) && !is_set(after, REMOTE_STORAGE_ENABLE)
}

impl Draft<'_> {
    pub(super) fn tiering(
        &mut self,
        command: TieringCommand,
        now_ms: i64,
    ) -> Result<(), CommandError> {
        match command {
            TieringCommand::AddManifest(id, epoch, manifest) => {
                self.add_manifest(id, epoch, manifest)
            }
            TieringCommand::FinishRecovery(id, epoch, log) => self.finish_recovery(id, epoch, log),
            TieringCommand::Claim(expected, claim) => {
                // The sender learns from the metadata whose claim was first.
                if self.image.store_claim() == expected {
                    self.add_record(Record::StoreClaimed(claim));
                }
                Ok(())
            }
            TieringCommand::RecoverWithoutDisks => {
                self.add_record(Record::Balancer(BalancerRecord::AwaitsSurvivor(false)));
                Ok(())
            }
            TieringCommand::RollForward(topic) => self.roll_forward(&topic, now_ms),
            TieringCommand::ValidateRestore(topic) => {
                let added =
                    topic.partitions.len().saturating_sub(self.partition_count_of(topic.id));
                let outcome = self.check_cluster_partitions(added);
                let outcome = outcome.and_then(|()| self.restore_tiered_topic(&topic, now_ms));
                self.records.clear();
                outcome
            }
        }
    }

    /// Returns the partition's topic if `epoch` is the partition's leader epoch.
    fn led_in(&self, id: TopicPartition, epoch: LeaderEpoch) -> Result<&Topic, CommandError> {
        let topic = self.image.topic(id.topic);
        match topic.and_then(|topic| Some((topic, topic.partition(id.index)?))) {
            Some((topic, assignment)) if assignment.leader_epoch == epoch => Ok(topic),
            Some(_) => Err(CommandError::new(
                ErrorCode::FencedLeaderEpoch,
                "Another leader epoch has begun.",
            )),
            None => {
                let message = "This server does not host this topic-partition.";
                Err(CommandError::new(ErrorCode::UnknownTopicOrPartition, message))
            }
        }
    }

    fn add_manifest(
        &mut self,
        partition: TopicPartition,
        epoch: LeaderEpoch,
        manifest: Manifest,
    ) -> Result<(), CommandError> {
        let mut log = self.image.remote_log(partition).map(|it| (**it).clone()).unwrap_or_default();
        if log.lists(&manifest.name) {
            // A retry whose first attempt was committed.
            return Ok(());
        }
        self.led_in(partition, epoch)?;
        if log.tail().is_empty() || !log.add_manifest(manifest) {
            return Err(invalid("The manifest does not match the remote log."));
        }
        self.add_record(Record::RemoteManifestAdded { partition, manifest });
        Ok(())
    }

    fn finish_recovery(
        &mut self,
        partition: TopicPartition,
        epoch: LeaderEpoch,
        log: Option<RemoteLog>,
    ) -> Result<(), CommandError> {
        self.led_in(partition, epoch)?;
        match (self.image.pending_recovery(partition), log) {
            (None, _) => return Ok(()),
            (Some(_), None) => {}
            (Some(Namespace::Tiered), Some(log)) => {
                let known = self.image.remote_log(partition).cloned().unwrap_or_default();
                if (log.generation(), log.start()) < (known.generation(), known.start()) {
                    return Err(invalid("The recovered log starts before the current one."));
                }
                self.add_record(Record::RemoteLogCleared { partition });
                log.records(partition, i64::MIN).for_each(|record| self.add_record(record));
            }
            // The followers have yet to copy the records that the leader has loaded.
            (Some(Namespace::Snapshots), Some(_)) => {
                if let Some(before) = self.image.partition(partition.topic, partition.index) {
                    self.add_record(Record::Partition(PartitionRecord {
                        in_sync: before.leader.into_iter().collect(),
                        eligible: Vec::new(),
                        partition_epoch: before.partition_epoch.saturating_add(1),
                        ..before.to_record(partition.topic, partition.index)
                    }));
                }
            }
        }
        self.add_record(Record::RecoveryPending { partition, source: None });
        Ok(())
    }

    pub(super) fn change_remote_log(
        &mut self,
        change: &RemoteLogChange,
    ) -> Result<(), CommandError> {
        let partition = change.partition;
        let known = self.image.remote_log(partition).cloned();
        let mut log = known.as_deref().cloned().unwrap_or_default();
        if change.segment.is_some_and(|it| log.lists(&it.name)) && change.start <= log.start() {
            // A retry whose first attempt was committed.
            return Ok(());
        }
        let topic = self.led_in(partition, change.leader_epoch)?;
        if !is_set(&topic.configs, REMOTE_STORAGE_ENABLE) {
            return Err(invalid("Tiered storage is not enabled for the topic."));
        }
        let (generation, start) = (log.generation(), change.start.max(log.start()));
        let advances = known.is_none() || start > log.start();
        log.advance(generation, start);
        if change.segment.is_some_and(|segment| !log.accepts(&segment)) {
            return Err(invalid("The segment overlaps an uploaded one or is already deleted."));
        }
        if advances {
            self.add_record(Record::RemoteLogAdvanced { partition, generation, start });
        }
        if let Some(segment) = change.segment {
            self.add_record(Record::RemoteSegmentAdded { partition, segment });
        }
        Ok(())
    }

    /// Forgets the remote logs of a deleted topic, once a broker has deleted their objects.
    pub(super) fn remove_remote_logs(&mut self, topic: TopicId) {
        if self.image.topic(topic).is_none() && self.image.remote_logs_of(topic).next().is_some() {
            self.add_record(Record::RemoteLogsRemoved { topic });
        }
    }

    /// Checks the new configs of the topic `name` against the rules of tiered storage.
    pub(super) fn check_tiering(
        &self,
        name: &str,
        before: &ConfigMap,
        after: &ConfigMap,
    ) -> Result<(), CommandError> {
        let rejected = |message: String| CommandError::new(ErrorCode::InvalidConfig, message);
        if topic_name::is_internal(name) && is_set(after, REMOTE_STORAGE_ENABLE) {
            return Err(rejected("An internal topic cannot use tiered storage.".to_owned()));
        }
        if inspect::cluster::is_internal_topic(name) && is_set(after, ICEBERG_ENABLE) {
            return Err(rejected("An internal topic cannot have an Iceberg table.".to_owned()));
        }
        check_tiering(&self.controller.layers(&self.image), before, after).map_err(rejected)
    }

    /// Validates a change of a resource's configs, and discards the remote tier of a topic for
    /// which the change disables tiering. Must be the last check of the change.
    pub(super) fn alter_tiering(
        &mut self,
        resource: &Resource,
        before: &ConfigMap,
        after: &ConfigMap,
    ) -> Result<(), CommandError> {
        let Resource::Topic(id) = *resource else { return Ok(()) };
        let name = self.image.topic(id).map_or("", |topic| &topic.name);
        self.check_tiering(name, before, after)?;
        if ends_tiering(before, after) {
            let logs = self.image.remote_logs_of(id);
            let discards = logs.map(|(partition, log)| Record::RemoteLogAdvanced {
                partition,
                generation: log.generation().saturating_add(1),
                start: log.start(),
            });
            let pending = self.image.pending_recoveries().filter(|(it, _)| it.topic == id);
            let ended =
                pending.map(|(partition, _)| Record::RecoveryPending { partition, source: None });
            let records: Vec<Record> = discards.chain(ended).collect();
            records.into_iter().for_each(|record| self.add_record(record));
        }
        Ok(())
    }
}
