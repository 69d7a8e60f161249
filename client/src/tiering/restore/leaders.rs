//! Waits for the leaders of the restored partitions, and checks what they have recovered.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use inspect::tiering::TieringQuery;
use protocol::{PartitionIndex, TopicPartition};

use super::{Restore, RestoreError, RestoreEvent};
use crate::ClientError;

/// How long to wait for leaders if none of them finishes a partition and one reports an error.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long failed aborts are retried. They can fail while followers copy the restored records.
const ABORT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a producer of this cluster must be idle before its transaction counts as hanging. A
/// restore can be repeated while producers run, and must not abort their transactions.
const IDLE_MIN: Duration = Duration::from_secs(30);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How many different errors are shown while waiting.
const ERRORS_SHOWN: usize = 10;

impl Restore<'_> {
    /// Asks a partition's leader where the leader epochs up to `epoch` end. `None` if that fails.
    pub(super) async fn epoch_end(&self, topic: &str, partition: i32, epoch: i32) -> Option<i64> {
        let view = self.cluster.topic(topic).await.ok()?;
        let leader = view.partitions.iter().find(|it| it.index == partition)?.leader?;
        let peer = self.cluster.peer(leader).await.ok()?;
        peer.epoch_end((topic, partition), epoch).await.ok()?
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

    /// Aborts the transactions that were open at the end of a snapshot, and would otherwise block
    /// `read_committed` consumers for ever.
    pub(super) async fn abort_lost_transactions(&mut self) {
        let (world, partitions) = (self.store.world, &self.report.partitions);
        let with_records = partitions.iter().filter(|it| !it.offsets.is_empty());
        let deadline = world.now() + ABORT_TIMEOUT;
        for topic in BTreeSet::from_iter(with_records.map(|it| &*it.topic)) {
            let problem = loop {
                match self.abort_unknown_transactions(topic).await {
                    Ok(0) => break None,
                    Ok(count) => {
                        break Some(format!(
                            "topic {topic} has {count} hanging transactions that may be this cluster's \
                         own, and were not aborted; see 'corelog transaction hanging'"
                        ));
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
    /// and the hanging ones of other producers, which a quorum recovery can leave. Those that began
    /// after the restored records stay open: an unclean election may have lost their commit markers.
    /// Returns their number.
    async fn abort_unknown_transactions(&self, topic: &str) -> Result<usize, ClientError> {
        let id = self.admin.describe_topic(topic).await?.id();
        let mut open = self.admin.open_transactions(topic).await?;
        if open.is_empty() {
            return Ok(0);
        }
        let known = self.admin.list_transactions().await?;
        let known = BTreeSet::from_iter(known.iter().map(|it| it.producer_id));
        let hanging = self.admin.hanging_transactions(Some(topic), IDLE_MIN).await?;
        open.retain(|it| !known.contains(&it.producer_id) || hanging.contains(it));
        let marked = self.markers.get(&id).and_then(|it| it.restored_ends.as_ref());
        let restored_end = |index: i32| {
            let partition = TopicPartition { topic: id, index: PartitionIndex::new(index)? };
            let marked = marked.and_then(|ends| ends.get(usize::try_from(index).ok()?));
            marked.max(self.lost_ends.get(&partition)).copied()
        };
        for it in Vec::from_iter(
            open.extract_if(.., |it| Some(it.start_offset) < restored_end(it.partition.1)),
        ) {
            self.admin.abort_hanging(&it).await?;
        }
        Ok(open.len())
    }

    /// Corrects the report where a leader has less than the store showed. The objects have then
    /// changed during the restore, or since an earlier one.
    pub(super) async fn compare_with_leaders(&mut self) -> Result<(), RestoreError> {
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
            let hole = hole.filter(|hole| {
                !it.missing.iter().any(|it| it.start <= hole.start && hole.end <= it.end)
            });
            for range in
                hole.into_iter().chain((end < it.offsets.end).then_some(end..it.offsets.end))
            {
                self.report.left_out.push(format!(
                    "partition {index} of topic {}: offsets {}-{} lacked their objects when it was \
                     recovered; if the store has them now, stop this cluster and restore into a new one",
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
