//! Reads a topic from the table's offsets, and commits the rows together with the new offsets.
//!
//! Nothing is buffered between two commits.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use client::tables::Phase;
use client::{
    Admin, ClientError, CommittedBatches, CommittedRead, LogPosition, OffsetQuery, RecordView,
    TopicView,
};
use inspect::tables::TableTopic;
use parquet::schema::types::ColumnPath;
use protocol::schema_id::SchemaId;
use runtime::Nanos;

use super::{Table, describe};
use crate::convert::{Converter, Prepared};
use crate::data_file::FileWriter;
use crate::error::{Error, Result};
use crate::metadata::{Changes, Offsets};

const SCHEMAS_TOPIC: &str = "_schemas";
/// A table that is behind commits after this time or this many files, so that others get a turn.
const READ_TIME_MAX: Duration = Duration::from_secs(10);
const FILES_MAX: usize = 16;
/// The least time for converting the records of a fetch, however long that fetch took.
const CONVERT_TIME_MIN: Duration = Duration::from_secs(2);
/// A broker does not serve outdated metadata for this long.
const STALE_METADATA_MAX: Duration = Duration::from_secs(60);
/// A link mirrors a new topic of its source within this time.
const NEW_MIRROR_DELAY_MAX: Duration = Duration::from_secs(45);
const PARTITIONS_PER_FETCH: usize = 500;
/// For records that exist, but are being downloaded from the remote tier.
const FETCH_WAIT_MS: i32 = 500;
const SCHEMAS_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of [`Table::ingest`].
#[derive(Default)]
pub(crate) struct Progress {
    /// The offsets that the table is known to lack.
    pub(crate) lag: u64,
    /// Whether more records could be read at once.
    pub(crate) is_behind: bool,
    /// Why some records cannot be read. The table stays usable.
    pub(crate) error: Option<Error>,
}

struct Ingest<'a> {
    table: &'a mut Table,
    admin: &'a Admin,
    topic: &'a TableTopic,
    view: Rc<TopicView>,
    deadline: Nanos,
    converter: Converter,
    /// The end of `_schemas` at some time after the latest fetch.
    synced: Option<i64>,
    /// See [`Self::find_schemas_copied_at`].
    schemas_copied_at: Option<Nanos>,
    /// The open file, with the id of its schema.
    file: Option<(i32, FileWriter)>,
    /// The leaf columns whose dictionary overflowed in this turn's previous file.
    plain: Vec<ColumnPath>,
    changes: Changes,
    /// The last stable offset of each partition at its first fetch.
    ends: BTreeMap<i32, i64>,
    truncated: BTreeMap<i32, LogPosition>,
    /// The start offsets at some time after the latest fetch.
    starts: Option<BTreeMap<i32, Option<i64>>>,
    has_holes: bool,
    has_logged: bool,
    records: u64,
    bad_records: u64,
    error: Option<Error>,
}

impl Table {
    pub(crate) async fn ingest(&mut self, admin: &Admin, topic: &TableTopic) -> Result<Progress> {
        let (began_ms, upsert) = (self.writer.world.wall_ms(), self.metadata.properties.upsert);
        let view = if topic.upsert == upsert {
            describe(admin, topic).await
        } else {
            Err(Error::UpsertChanged(upsert))
        };
        let view = match view {
            Ok(view) => view,
            Err(error) => return Ok(Progress { error: Some(error), ..Progress::default() }),
        };
        let positions = &mut self.metadata.properties.offsets.partitions;
        positions.resize(positions.len().max(view.partitions.len()), LogPosition::at(0));
        let before = positions.clone();
        let mut ingest = Ingest {
            deadline: self.writer.world.now() + READ_TIME_MAX,
            converter: Converter::new(&self.entry, self.writer.config.record_bytes_max() as usize),
            table: self,
            admin,
            topic,
            view,
            synced: None,
            schemas_copied_at: None,
            starts: None,
            file: None,
            plain: Vec::new(),
            changes: Changes::default(),
            ends: BTreeMap::new(),
            truncated: BTreeMap::new(),
            has_holes: false,
            has_logged: false,
            records: 0,
            bad_records: 0,
            error: None,
        };
        ingest.check_partitions();
        let is_copied_again = ingest.check_copies();
        let is_resynced = ingest.check_resyncs();
        let is_behind = !ingest.read_all().await?;
        ingest.close_file().await?;
        ingest.check_tombstones();
        let Ingest { mut changes, ends, truncated, records, bad_records, error, .. } = ingest;
        let properties = &mut self.metadata.properties;
        if !is_behind && error.is_none() && truncated.is_empty() {
            properties.offsets.complete_ms = began_ms;
            properties.offsets.tombstone_retention_ms = topic.tombstone_retention_ms;
        }
        let positions = &properties.offsets.partitions;
        let lag = ends
            .iter()
            .map(|(index, end)| (end - positions[*index as usize].offset).max(0).unsigned_abs())
            .sum();
        if *positions != before || is_copied_again || is_resynced {
            properties.bad_records += bad_records;
            self.add_deletes(&mut changes, false).await?;
            self.commit(changes).await?;
            self.writer.metrics.records.add(records);
            self.writer.metrics.bad_records.add(bad_records);
        }
        if let Some((partition, LogPosition { offset: end, .. })) = truncated.first_key_value() {
            let error = format!(
                "the table has records that the topic has lost, as in partition {partition} from offset {end}"
            );
            tracing::error!(
                topic = topic.name,
                error,
                "an Iceberg table is stopped; see 'corelog table resume --help'"
            );
            self.update_entry(|it| (it.phase, it.error) = (Phase::Stopped(truncated), Some(error)))
                .await?;
        }
        Ok(Progress { lag, is_behind, error })
    }
}

impl Ingest<'_> {
    fn offsets(&mut self) -> &mut Offsets {
        &mut self.table.metadata.properties.offsets
    }

    fn position(&self, partition: i32) -> LogPosition {
        self.table.metadata.properties.offsets.partitions[partition as usize]
    }

    /// Finds the partitions that were lost with the cluster's metadata, which no fetch reports.
    fn check_partitions(&mut self) {
        let positions = (0..).zip(&self.table.metadata.properties.offsets.partitions);
        let lost = Vec::from_iter(
            positions
                .filter(|(index, it)| {
                    self.view
                        .partition(*index)
                        .map_or(it.offset > 0, |found| (0..it.epoch).contains(&found.leader_epoch))
                })
                .map(|it| it.0),
        );
        let now = self.table.writer.world.now();
        self.table.regressed_at =
            self.table.regressed_at.or(Some(now)).filter(|_| !lost.is_empty());
        if self.table.regressed_at.is_some_and(|it| now.since(it) >= STALE_METADATA_MAX) {
            self.truncated.extend(lost.into_iter().map(|it| (it, LogPosition::at(0))));
        }
    }

    /// A mirror that is copied again gets the same offsets, but not the tombstones that it has
    /// missed. Returns whether that has happened.
    fn check_copies(&mut self) -> bool {
        let copies = &self.topic.copies;
        let known = std::mem::replace(&mut self.offsets().copies, copies.clone());
        // A topic that was just adopted has not been copied yet.
        let known = if known.is_empty() { vec![0; copies.len()] } else { known };
        let is_changed = known.iter().zip(copies).any(|(known, now)| known != now)
            && !self.table.files.recent.is_empty();
        if is_changed {
            let gap = "the mirror was copied again, so the table may keep keys that its source has deleted";
            self.add_gap(gap.to_owned());
        }
        is_changed
    }

    /// A resync can replace records with others of the same leader epoch, which no fetch reports.
    /// Returns whether the table has taken note of one.
    fn check_resyncs(&mut self) -> bool {
        let mut is_noted = false;
        for (partition, resyncs) in &self.topic.resyncs {
            let offsets = &mut self.table.metadata.properties.offsets;
            let known = offsets.resyncs.get(partition).copied();
            let mut new = resyncs.iter().filter(|it| Some(it.0) > known);
            let position = offsets.partitions.get(*partition as usize);
            match (new.next(), resyncs.last()) {
                (Some((_, from)), _) if position.is_some_and(|it| it.offset > *from) => {
                    self.truncated.insert(*partition, LogPosition::at(*from));
                }
                (Some(_), Some((epoch, _))) => {
                    offsets.resyncs.insert(*partition, *epoch);
                    is_noted = true;
                }
                _ => {}
            }
        }
        is_noted
    }

    fn is_over(&self) -> bool {
        // A turn rather ends early with a full file, which no merge has to rewrite.
        let is_full = self
            .file
            .as_ref()
            .is_some_and(|it| it.1.weight() >= self.table.writer.config.file_bytes);
        let margin = if is_full { READ_TIME_MAX / 2 } else { Duration::ZERO };
        self.changes.data.added.len() >= FILES_MAX
            || self.table.writer.world.polled_at() + margin > self.deadline
    }

    /// Returns whether every partition has reached its end or has failed.
    async fn read_all(&mut self) -> Result<bool> {
        // In random order, so that no leader and no partition can starve the others.
        let (world, mut by_leader) =
            (self.table.writer.world.clone(), BTreeMap::<_, Vec<_>>::new());
        for it in self.view.partitions.iter().filter(|it| !self.truncated.contains_key(&it.index)) {
            by_leader.entry(it.leader).or_default().push(it.index);
        }
        let mut groups = Vec::from_iter(
            by_leader
                .values()
                .flat_map(|it| it.chunks(PARTITIONS_PER_FETCH))
                .map(|it| (it.to_vec(), 0)),
        );
        groups.sort_by_cached_key(|_| world.random());
        let (mut groups, deadline) = (VecDeque::from(groups), self.deadline);
        while !self.is_over()
            && world.now() < deadline
            && let Some((mut partitions, wait_ms)) = groups.pop_front()
        {
            partitions.sort_by_cached_key(|_| world.random());
            let positions = Vec::from_iter(partitions.iter().map(|it| (*it, self.position(*it))));
            let results = self.admin.read_committed(&self.view, &positions, wait_ms).await;
            (self.synced, self.starts) = (None, None);
            self.deadline = deadline.max(world.now() + CONVERT_TIME_MIN);
            let mut unfinished = Vec::new();
            for (partition, result) in partitions
                .into_iter()
                .zip(results.unwrap_or_else(|it| vec![CommittedRead::Failed(it)]))
            {
                match self.read(partition, result).await {
                    Ok(true) => {}
                    Ok(false) => unfinished.push(partition),
                    // These occur between two records.
                    Err(error @ (Error::Cluster(_) | Error::Schemas(_) | Error::Memory(_))) => {
                        self.error = Some(error);
                    }
                    Err(error) => return Err(error),
                }
            }
            groups.extend((!unfinished.is_empty()).then_some((unfinished, FETCH_WAIT_MS)));
        }
        Ok(groups.is_empty())
    }

    /// Returns whether the partition is finished for this commit.
    async fn read(&mut self, partition: i32, result: CommittedRead) -> Result<bool> {
        let position = self.position(partition);
        match result {
            CommittedRead::Batches(batches, end) => {
                let end = *self.ends.entry(partition).or_insert(end);
                if position.epoch < 0 && position.offset > 0 {
                    // Until a batch arrives, the position is known to be valid in the leader's
                    // epoch.
                    let epoch = self.view.partition(partition).map_or(-1, |it| it.leader_epoch);
                    self.offsets().seek(partition, LogPosition { epoch, ..position });
                }
                self.append_batches(partition, batches).await?;
                return Ok(self.position(partition).offset >= end);
            }
            CommittedRead::Throttled => {}
            CommittedRead::Failed(error) => return Err(error.into()),
            CommittedRead::Diverged(end) => {
                let common = self.offsets().common_end(partition, end);
                if common.offset >= position.offset
                    || end.offset >= position.offset
                        && self.is_compacted_away(partition, common.offset).await?
                {
                    self.offsets().seek(partition, LogPosition { epoch: end.epoch, ..position });
                } else {
                    self.truncated.insert(partition, common);
                }
            }
            CommittedRead::OutOfRange => {
                if self.starts.is_none() {
                    let starts = self.admin.topic_offsets(&self.view, OffsetQuery::Earliest).await;
                    // The lookup names the topic, which may have been recreated.
                    describe(self.admin, self.topic).await?;
                    self.starts = Some(starts);
                }
                let start = self.starts.as_ref().and_then(|it| *it.get(&partition)?);
                match start.ok_or_else(|| ClientError::NoLeader {
                    topic: self.topic.name.clone(),
                    partition,
                })? {
                    start if start > position.offset => self.skip_to(partition, start),
                    start => drop(self.truncated.insert(partition, LogPosition::at(start))),
                }
            }
        }
        Ok(self.truncated.contains_key(&partition))
    }

    /// Whether compaction has left no batch between `from` and the table's position. A replica that
    /// was copied afterwards lacks the epochs of those batches.
    async fn is_compacted_away(&self, partition: i32, from: i64) -> Result<bool> {
        if self.topic.tombstone_retention_ms.is_none() {
            return Ok(false);
        }
        match self
            .admin
            .read_committed(&self.view, &[(partition, LogPosition::at(from))], 0)
            .await?
            .pop()
        {
            Some(CommittedRead::Batches(mut batches, end)) => {
                batches.set_bytes_max(0);
                Ok(batches.next().transpose()?.map_or(Some(end), |it| it.skipped_to)
                    >= Some(self.position(partition).offset))
            }
            Some(CommittedRead::Failed(error)) => Err(error.into()),
            _ => Ok(false),
        }
    }

    fn skip_to(&mut self, partition: i32, next: i64) {
        let LogPosition { offset: first, epoch } = self.position(partition);
        self.offsets().seek(partition, LogPosition::at(next));
        // A truncation below `first` cannot be detected, because those records are deleted too.
        let has_new_leader =
            self.view.partition(partition).is_some_and(|it| it.leader_epoch > epoch);
        let earlier = match first > 0 && has_new_leader {
            true => {
                "; if a leader was elected uncleanly since, so were those that replaced lost records"
            }
            false => "",
        };
        self.add_gap(format!(
            "offsets {first} to {} of partition {partition} were removed before they were read{earlier}",
            next - 1
        ));
    }

    fn add_gap(&mut self, gap: String) {
        tracing::error!(topic = self.topic.name, gap, "an Iceberg table has a gap");
        self.table.metadata.properties.add_gap(gap);
    }

    /// An upsert table that misses a tombstone keeps a deleted key.
    fn check_tombstones(&mut self) {
        let behind_ms =
            (self.table.writer.world.wall_ms() - self.table.complete_ms()).max(0).unsigned_abs();
        // While no writer read the topic's settings, `delete.retention.ms` may have been 0.
        let known_since_ms =
            self.table.entry.opened_ms.max(self.table.writer.settings_read_since_ms.get());
        let unknown = (self.table.complete_ms() < known_since_ms).then_some(0);
        let lowest = self
            .offsets()
            .tombstone_retention_ms
            .into_iter()
            .chain(unknown)
            .chain(self.topic.tombstone_retention_ms)
            .min();
        self.offsets().tombstone_retention_ms = lowest;
        let is_late = lowest.is_some_and(|it| behind_ms > it);
        if self.topic.upsert && self.has_holes && is_late && !self.table.files.recent.is_empty() {
            let cause = match lowest {
                Some(0) => {
                    "the topic was compacted while the table was not being written; if delete.retention.ms was shorter than that time"
                }
                _ => {
                    "the table was behind for longer than delete.retention.ms; if keys were deleted in that time"
                }
            };
            self.add_gap(format!(
                "{cause}, the table may keep keys whose tombstones it has missed"
            ));
        }
    }

    async fn append_batches(
        &mut self,
        partition: i32,
        mut batches: CommittedBatches,
    ) -> Result<()> {
        batches.set_bytes_max(self.table.writer.config.batch_bytes_max() as usize);
        while !self.is_over()
            && let Some(batch) = batches.next()
        {
            let batch = batch?;
            if batch.is_too_large {
                return Err(Error::Memory("a large batch"));
            }
            self.has_holes |= batch.has_holes;
            if let Some(base) =
                batch.skipped_to.filter(|_| self.topic.tombstone_retention_ms.is_none())
            {
                self.skip_to(partition, base);
            }
            match &batch.records {
                Ok(fetched) => {
                    for record in fetched.records() {
                        if self.records > 0 && self.is_over() {
                            return Ok(());
                        }
                        if let Some(id) = self.converter.missing(&record) {
                            Box::pin(self.load_schema(&record, id)).await?;
                        }
                        let prepared = self
                            .converter
                            .prepare(&record, &mut self.table.metadata.properties.schema);
                        self.append(&record, &prepared).await?;
                        self.offsets().seek(
                            partition,
                            LogPosition { offset: record.offset + 1, ..batch.next },
                        );
                    }
                }
                Err((reason, bytes)) => {
                    let offset = batch.next.offset - 1;
                    self.add_gap(format!(
                        "the batch that ends at offset {offset} of partition {partition} cannot be \
                         decoded, so its records have no rows: {reason}"
                    ));
                    let record = RecordView {
                        topic: "",
                        partition,
                        offset,
                        timestamp_ms: -1,
                        key: None,
                        value: Some(bytes),
                        headers: Default::default(),
                    };
                    let body = Err(format!(
                        "the value is a whole record batch, which is invalid: {reason}"
                    )
                    .into());
                    self.append(&record, &Prepared { schema_id: None, body }).await?;
                }
            }
            self.offsets().seek(partition, batch.next);
            self.table.writer.world.yield_if_needed().await;
        }
        Ok(())
    }

    async fn load_schema(&mut self, record: &RecordView<'_>, id: SchemaId) -> Result<()> {
        let synced = self.sync_schemas().await?;
        self.converter.load(&*self.table.writer.schemas, id, synced)?;
        let Some(link) = self.topic.link.as_ref() else { return Ok(()) };
        if self.converter.missing(record).is_none() {
            return Ok(());
        }
        // A link copies records and their schemas independently. The id is unknown only once
        // `_schemas` is as recent as the record.
        let next = (self.ends[&record.partition], self.table.writer.world.now());
        let waiting = self.table.unknown_ids.entry(record.partition).or_insert(next);
        if record.offset >= waiting.0 {
            *waiting = next;
        }
        let since = waiting.1;
        if self.schemas_copied_at.is_none() {
            self.schemas_copied_at = Some(self.find_schemas_copied_at(link).await?);
            self.synced = None;
        }
        if self.schemas_copied_at < Some(since) {
            return Err(Error::Schemas(format!("waiting for link {link} to copy {id}")));
        }
        let synced = self.sync_schemas().await?;
        self.converter.load(&*self.table.writer.schemas, id, synced)
    }

    /// Returns a time such that this cluster has every schema that the source had registered by
    /// then and that the link will copy.
    async fn find_schemas_copied_at(&self, link: &str) -> Result<Nanos> {
        let now = self.table.writer.world.now();
        let status = self.admin.link(link, &[SCHEMAS_TOPIC.to_owned()]).await?;
        let lag = match status.topics.first().filter(|it| it.phase != "promoted") {
            Some(mirror) => mirror.lag.lag_ms.map(|it| Duration::from_millis(it.unsigned_abs())),
            None => Some(NEW_MIRROR_DELAY_MAX),
        };
        Ok(lag.map_or(Nanos::ZERO, |lag| Nanos::ZERO + now.since(Nanos::ZERO).saturating_sub(lag)))
    }

    async fn sync_schemas(&mut self) -> Result<i64> {
        if let Some(error) = self.error.take_if(|it| matches!(it, Error::Schemas(_))) {
            return Err(error);
        }
        if let Some(synced) = self.synced {
            return Ok(synced);
        }
        let synced = self
            .table
            .writer
            .world
            .timeout(SCHEMAS_TIMEOUT, self.table.writer.schemas.sync())
            .await;
        let synced = synced.map_err(|_elapsed| {
            Error::Schemas(
                "reading _schemas timed out; the log of the service has the cause".to_owned(),
            )
        })??;
        if synced == 0 && self.table.metadata.properties.schema.id > 0 {
            return Err(Error::Schemas("the topic _schemas is missing or empty".to_owned()));
        }
        Ok(*self.synced.insert(synced))
    }

    async fn append(&mut self, record: &RecordView<'_>, prepared: &Prepared<'_>) -> Result<()> {
        let parts = record
            .headers
            .iter()
            .flat_map(|it| [Some(it.key), it.value])
            .chain([record.key, record.value]);
        if parts.flatten().map(|it| it.len() as u64).sum::<u64>()
            > self.table.writer.config.record_bytes_max()
        {
            return Err(Error::Memory("a large record"));
        }
        if prepared.json_bytes() as u64 > self.table.writer.config.json_bytes_max() {
            return Err(Error::Memory("a large JSON value"));
        }
        let (schema_id, limit) =
            (self.table.metadata.properties.schema.id, self.table.writer.config.file_bytes);
        if self.file.as_ref().is_some_and(|(id, file)| *id != schema_id || file.weight() >= limit) {
            Box::pin(self.close_file()).await?;
        }
        let (_, file) = match &mut self.file {
            Some(open) => open,
            none => none.insert((
                schema_id,
                FileWriter::new(&self.table.metadata.properties.schema.columns, &self.plain)?,
            )),
        };
        let has_row = self.table.keys.is_none() || record.key.is_none() || record.value.is_some();
        if let Some(keys) = &mut self.table.keys {
            keys.set(record.partition, record.key, has_row.then_some(file.rows), keys.may_grow())?;
        }
        self.records += 1;
        if has_row && self.converter.append(record, prepared, file)? {
            self.bad_records += 1;
            // A topic without schemas would otherwise log at every commit.
            if (self.table.metadata.properties.bad_records + self.bad_records).is_power_of_two()
                && !std::mem::replace(&mut self.has_logged, true)
            {
                tracing::info!(
                    topic = self.topic.name,
                    record.partition,
                    record.offset,
                    "a record is written with kafka_error; further ones are logged less often"
                );
            }
        }
        self.table.writer.world.yield_if_needed().await;
        Ok(())
    }

    async fn close_file(&mut self) -> Result<()> {
        let Some((_, file)) = self.file.take().filter(|it| it.1.rows > 0) else { return Ok(()) };
        let mut file = file.finish()?;
        self.plain = std::mem::take(&mut file.plain);
        let file = self.table.upload(file).await?;
        self.table.keys.iter_mut().for_each(|it| it.close_file(file.name));
        self.changes.data.added.push(file);
        Ok(())
    }
}
