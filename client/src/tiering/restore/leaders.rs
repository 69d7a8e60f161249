//! Waits for the leaders of the restored partitions, and checks what they have recovered.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use inspect::tiering::TieringQuery;
use metadata::remote::backup::Backup;
use protocol::{PartitionIndex, TopicPartition};

use super::groups::Ends;
use super::{Restore, RestoreError, RestoreEvent, RestoredOffsets};
use crate::{ClientError, ErrorCode, OffsetQuery, OpenTransaction, TopicView};

/// How long to wait for leaders if none of them finishes a partition and one reports an error.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long failed aborts are retried. They can fail while followers copy the restored records.
const ABORT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a producer of this cluster must be idle before its transaction counts as hanging. A
/// restore can be repeated while producers run, and must not abort their transactions.
const IDLE_MIN: Duration = Duration::from_secs(30);
/// How long failed OffsetForLeaderEpoch requests are retried, counted from the last success.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How many different errors are shown while waiting.
const ERRORS_SHOWN: usize = 10;

/// A leader's responses to ListOffsets and OffsetForLeaderEpoch for one partition.
struct Found {
    /// The log start offset.
    start: i64,
    /// Where the lost cluster's records end. `None` if the log may have none of them.
    lost_end: Option<i64>,
    /// Where the records end that the leader has loaded, if the restore point is unconfirmed.
    loaded_end: Option<i64>,
}

/// The numbers of hanging transactions that a restore has left open in a topic.
#[derive(Default)]
struct Open {
    /// Those that began after the restored records. An unclean election may have lost their commit
    /// markers.
    own: usize,
    /// Those in the restored records whose producer has not yet been idle for [`IDLE_MIN`].
    recent: usize,
}

impl Restore<'_> {
    /// Asks a partition's leader for its highest leader epoch up to `epoch`, and where that ends.
    /// `None` if the partition has not reached `epoch`.
    async fn epoch_end(
        &self,
        view: &TopicView,
        (topic, partition): (&str, i32),
        epoch: i32,
    ) -> Result<Option<(i32, i64)>, ClientError> {
        let leader = view.partitions.iter().find(|it| it.index == partition);
        let no_leader = || ClientError::NoLeader { topic: topic.to_owned(), partition };
        let leader = leader.and_then(|it| it.leader).ok_or_else(no_leader)?;
        self.cluster.peer(leader).await?.epoch_end((topic, partition), epoch).await
    }

    async fn ask_leader(
        &self,
        view: &TopicView,
        topic: &str,
        id: TopicPartition,
    ) -> Result<Found, ClientError> {
        let index = id.index.get();
        let start = self.admin.list_offset(topic, index, OffsetQuery::Earliest).await?;
        let mut found =
            Found { start: start.offset.unwrap_or(0), lost_end: None, loaded_end: None };
        if !self.ask_leaders.contains(&id.topic) {
            return Ok(found);
        }
        let ask = async |epoch| self.epoch_end(view, (topic, index), epoch).await;
        if let Some(known) = self.epoch_ends.get(&id) {
            // Two logs are equal up to the lower of their end offsets of a common epoch (KIP-279).
            for &(epoch, known_end) in known.iter().rev() {
                if let Some((_, end)) = ask(epoch).await?.filter(|it| it.0 == epoch) {
                    found.lost_end = Some(end.min(known_end));
                    break;
                }
            }
        } else {
            found.lost_end = ask(self.lost_epochs[&id]).await?.map(|it| it.1);
        }
        if let Some(point) = self.unconfirmed_point(id) {
            found.loaded_end = ask(point.epoch_max).await?.map(|it| it.1);
        }
        Ok(found)
    }

    /// Lowers `ends` to where the leaders' logs say that the lost cluster's records end. That is
    /// below the plan if a snapshot was corrupt, or if another restored cluster has added records.
    /// Also confirms the restore points, and gets the log start wherever `backups` have a group's
    /// offset to restore. Removes and reports a topic if its leaders do not respond.
    pub(super) async fn confirm_ends(
        &mut self,
        backups: &[Backup],
        ends: &mut Ends,
    ) -> Result<(), RestoreError> {
        let committed = self.partitions_with_offsets(backups).await?;
        let (world, mut partitions) =
            (self.store.world, std::mem::take(&mut self.report.partitions));
        let mut deadline = world.now() + CONFIRM_TIMEOUT;
        for all in partitions.chunk_by_mut(|a, b| a.partition.topic == b.partition.topic) {
            let (topic, id) = (all[0].topic.clone(), all[0].partition.topic);
            let mut asked = Vec::from_iter(all);
            let (existed, is_compared) =
                (self.existing.contains_key(&id), self.ask_leaders.contains(&id));
            asked.retain(|RestoredOffsets { partition, offsets, .. }| {
                let Some(end) = ends.get(partition) else { return false };
                is_compared && (*end > 0 || self.unconfirmed_point(*partition).is_some())
                    || committed.contains(partition) && (existed || offsets.end > 0)
            });
            if asked.is_empty() || self.options.dry_run && !existed {
                continue;
            }
            let attempt = async || {
                let (view, mut found) = (self.admin.describe_topic(&topic).await?, Vec::new());
                for it in &asked {
                    found.push(self.ask_leader(&view, &topic, it.partition).await?);
                }
                Ok::<_, ClientError>(found)
            };
            let outcome = loop {
                match attempt().await {
                    Err(_) if world.now() < deadline => world.sleep(POLL_INTERVAL).await,
                    outcome => break outcome,
                }
            };
            match outcome {
                Ok(found) => {
                    let mut loaded = Vec::new();
                    for (offsets, found) in asked.into_iter().zip(found) {
                        let partition = offsets.partition;
                        if let Some(end) =
                            ends.get_mut(&partition).filter(|it| is_compared && **it > 0)
                        {
                            *end = self.confirm_end(offsets, *end, &found);
                        }
                        self.log_starts.insert(partition, found.start);
                        loaded.extend(found.loaded_end.map(|end| (partition, end)));
                    }
                    self.confirm_points((id, &topic), &loaded).await?;
                    deadline = world.now() + CONFIRM_TIMEOUT;
                }
                Err(error) => {
                    ends.retain(|it, _| it.topic != id);
                    self.report.left_out.push(format!(
                        "the groups' offsets in topic {topic}, if this run had any to restore; \
                         repeat the command: {error}"
                    ));
                }
            }
        }
        self.report.partitions = partitions;
        Ok(())
    }

    /// Returns the end of the lost cluster's records in `partition`, given the `planned` upper
    /// bound and the leader's response. Adds to `partition` the records that only the leader has.
    fn confirm_end(&mut self, partition: &mut RestoredOffsets, planned: i64, found: &Found) -> i64 {
        let RestoredOffsets { topic, partition, offsets, missing, .. } = partition;
        match found.lost_end {
            Some(end) => {
                let end = end.min(planned);
                for range in missing.iter_mut().filter(|it| it.start >= offsets.end) {
                    range.start = range.start.max(end);
                }
                missing.retain(|it| !it.is_empty());
                offsets.end = offsets.end.max(end);
                end
            }
            // A cluster's own backup has the partition's current epoch.
            None if self.report.cluster_id == self.own_id => planned.min(offsets.end),
            None if found.start >= planned => planned,
            None => {
                self.report.notes.push(format!(
                    "partition {} of topic {topic} may have other records than cluster {} had, so \
                     offsets restored in it are set to its start",
                    partition.index, self.report.cluster_id
                ));
                found.start
            }
        }
    }

    /// Reports the partitions of compacted topics that had records, and have none restored.
    pub(super) fn report_missing_snapshots(&mut self) {
        for RestoredOffsets { topic, partition, offsets, missing, .. } in &self.report.partitions {
            if self.compacted.contains(&partition.topic) && offsets.end == 0 && !missing.is_empty()
            {
                let place = format!("partition {} of topic {topic}", partition.index);
                self.report.left_out.push(format!("{place}: it has no snapshot"));
            }
        }
    }

    /// Waits until the leaders have recovered the restored partitions from the store. Returns the
    /// topics that are still offline after a timeout.
    pub(super) async fn until_recovered(&mut self) -> Result<BTreeSet<String>, RestoreError> {
        let world = self.store.world;
        let names: BTreeSet<&str> = self.report.partitions.iter().map(|it| &*it.topic).collect();
        let query = TieringQuery { topic: None, problems_only: true };
        let (mut fewest, mut progressed_at, mut shown) = (usize::MAX, world.now(), BTreeSet::new());
        loop {
            let (mut pending, mut error) = (BTreeSet::new(), None);
            for (broker, report) in self.admin.inspect_all(&query, QUERY_TIMEOUT).await? {
                let Ok(report) = report else {
                    error = Some(format!("broker {broker} does not respond"));
                    continue;
                };
                error = report.store_problem.map(|it| format!("broker {broker}: {it}")).or(error);
                for it in report.recovering.into_iter().filter(|it| names.contains(&*it.topic)) {
                    let place = |error| {
                        format!("partition {} of topic {}: {error}", it.partition, it.topic)
                    };
                    error = it.error.map(place).or(error);
                    pending.insert((it.topic, it.partition));
                }
            }
            if pending.is_empty() {
                // A leader begins to serve shortly after its recovery has been committed.
                world.sleep(POLL_INTERVAL).await;
                return Ok(BTreeSet::new());
            }
            (self.on_event)(RestoreEvent::Recovering(pending.len()));
            if error.is_none() {
                error = self.find_leaderless(&pending).await;
            }
            if pending.len() < fewest || error.is_none() {
                (fewest, progressed_at) = (pending.len(), world.now());
            }
            if let Some(error) = error {
                if world.now().since(progressed_at) >= RECOVERY_TIMEOUT {
                    let count = pending.len();
                    self.report.left_out.push(format!(
                        "{count} partitions are still offline, and their leaders keep trying; \
                         repeat the command for the groups' offsets in their topics: {error}"
                    ));
                    return Ok(pending.into_iter().map(|it| it.0).collect());
                }
                if shown.len() < ERRORS_SHOWN && shown.insert(error.clone()) {
                    (self.on_event)(RestoreEvent::Retrying(error));
                }
            }
            world.sleep(POLL_INTERVAL).await;
        }
    }

    /// Describes one of `partitions` that has no leader. No broker reports an error for it.
    async fn find_leaderless(&self, partitions: &BTreeSet<(String, i32)>) -> Option<String> {
        self.admin.describe_all_topics().await.ok()?.iter().find_map(|topic| {
            let leaderless = topic.partitions.iter().filter(|it| it.leader.is_none());
            let mut keys = leaderless.map(|it| (topic.name().to_owned(), it.index));
            let (name, index) = keys.find(|it| partitions.contains(it))?;
            Some(format!("partition {index} of topic {name} has no leader"))
        })
    }

    /// Aborts the transactions that were open at the end of a snapshot, and would otherwise block
    /// `read_committed` consumers for ever.
    pub(super) async fn abort_lost_transactions(&mut self) {
        let (world, partitions) = (self.store.world, &self.report.partitions);
        let with_records = partitions.iter().filter(|it| !it.offsets.is_empty());
        let deadline = world.now() + ABORT_TIMEOUT;
        for topic in BTreeSet::from_iter(with_records.map(|it| &*it.topic)) {
            let problem = loop {
                match self.abort_unknown_transactions(topic).await {
                    Ok(Open { recent: 1.., .. }) if world.now() < deadline => {
                        world.sleep(POLL_INTERVAL).await;
                    }
                    Ok(Open { own: 0, recent: 0 }) => break None,
                    Ok(Open { own, recent }) => {
                        let count = own + recent;
                        break Some(format!(
                            "topic {topic} has {count} hanging transactions that may be this cluster's \
                             own, and were not aborted; see 'corelog transaction hanging'"
                        ));
                    }
                    // The topic is now a mirror, and copies its markers from the source cluster.
                    Err(ClientError::Rejected { code: ErrorCode::PolicyViolation, .. }) => {
                        break None;
                    }
                    Err(error) if world.now() >= deadline => {
                        break Some(format!(
                            "topic {topic} may have open transactions of the lost cluster, which \
                             repeating the command aborts: {error}"
                        ));
                    }
                    Err(_) => world.sleep(POLL_INTERVAL).await,
                }
            };
            self.report.left_out.extend(problem);
        }
    }

    /// Aborts the open transactions in `topic` whose producer id no transaction coordinator has,
    /// and the hanging ones of other producers, which a quorum recovery can leave.
    async fn abort_unknown_transactions(&self, topic: &str) -> Result<Open, ClientError> {
        let view = self.admin.describe_topic(topic).await?;
        let mut open = self.admin.open_transactions(topic).await?;
        if open.is_empty() {
            return Ok(Open::default());
        }
        let known = self.admin.list_transactions().await?;
        let known = BTreeSet::from_iter(known.iter().map(|it| it.producer_id));
        let hanging = self.admin.hanging_transactions(Some(topic), IDLE_MIN).await?;
        let untracked = self.admin.hanging_transactions(Some(topic), Duration::ZERO).await?;
        let is_ended =
            |it: &OpenTransaction| hanging.contains(it) || !known.contains(&it.producer_id);
        open.retain(|it| is_ended(it) || untracked.contains(it));
        let mut kept = Open::default();
        for it in &open {
            let index = it.partition.1;
            let id =
                PartitionIndex::new(index).map(|index| TopicPartition { topic: view.id(), index });
            let epoch =
                id.and_then(|id| self.points.get(&id.topic)?.get(id)).map(|it| it.epoch_max);
            let is_restored = match epoch.or_else(|| self.lost_epochs.get(&id?).copied()) {
                None => false,
                Some(epoch) => match self.epoch_end(&view, (topic, index), epoch).await? {
                    None => false,
                    // If the restored records have been deleted, the leader returns the log start
                    // offset, which says nothing about where the transaction came from.
                    Some((_, end)) => {
                        let start = self.admin.list_offset(topic, index, OffsetQuery::Earliest);
                        it.start_offset < end && start.await?.offset.is_some_and(|it| it < end)
                    }
                },
            };
            match (is_restored, is_ended(it)) {
                (true, true) => self.admin.abort_hanging(it).await?,
                (true, false) => kept.recent += 1,
                (false, true) => kept.own += 1,
                (false, false) => {}
            }
        }
        Ok(kept)
    }

    /// Corrects the report where a leader has less than the store showed. The objects have then
    /// changed during the restore, or since an earlier one.
    pub(super) async fn compare_with_leaders(&mut self, ends: &Ends) -> Result<(), RestoreError> {
        let mut found = BTreeMap::new();
        for (_, report) in self.admin.inspect_all(&TieringQuery::default(), QUERY_TIMEOUT).await? {
            let report = report.unwrap_or_default();
            for it in report.partitions {
                let end = it.remote_end_offset.unwrap_or(it.start_offset);
                let hole = it.missing_offsets.map(|it| it.start..it.end);
                found.insert((it.topic, it.partition), (end, hole));
            }
            let compacted = report.compacted.into_iter();
            found.extend(compacted.map(|it| ((it.topic, it.partition), (it.log_end_offset, None))));
        }
        for it in &mut self.report.partitions {
            let index = it.partition.index.get();
            let Some((end, hole)) = found.remove(&(it.topic.clone(), index)) else { continue };
            // If this cluster has enabled tiering, its leader may have more than it has uploaded.
            let confirmed =
                ends.get(&it.partition).filter(|_| self.ask_leaders.contains(&it.partition.topic));
            let end = confirmed.map_or(end, |it| end.max(*it));
            let hole = hole.filter(|hole| {
                !it.missing.iter().any(|it| it.start <= hole.start && hole.end <= it.end)
            });
            for range in
                hole.into_iter().chain((end < it.offsets.end).then_some(end..it.offsets.end))
            {
                self.report.left_out.push(format!(
                    "partition {index} of topic {}: offsets {}-{} lacked their objects when it was \
                     recovered; if the store has them now, stop this cluster and restore into a new one, \
                     which loses the records that this cluster has not uploaded",
                    it.topic,
                    range.start,
                    range.end - 1
                ));
                it.missing.push(range);
            }
            it.missing.sort_by_key(|it| it.start);
            it.offsets = it.offsets.start.min(end)..it.offsets.end.min(end);
        }
        Ok(())
    }
}
