//! Opens and commits one table. After any error of its methods, a [`Table`] must be dropped,
//! because it may differ from what is committed.

mod ingest;
mod maintenance;
pub(crate) mod read_back;
mod upsert;

use std::collections::BTreeMap;
use std::rc::Rc;

use client::tables::{Phase, TableEntry};
use client::{Admin, ClientError, LogPosition, OffsetQuery, TopicView};
use inspect::tables::TableTopic;
use protocol::TopicId;
use protocol::mutation::{self, Bug};
use runtime::Nanos;

pub(crate) use self::maintenance::{Sweeper, delete_dropped};
use self::upsert::KeyIndex;
use crate::data_file::EncodedFile;
use crate::error::{Error, Result};
use crate::manifest::{
    Content, DataFile, Manifest, NewManifest, decode_list, decode_manifest, encode_list,
};
use crate::metadata::{Changes, Offsets, Snapshot, TableMetadata};
use crate::objects::{FileKind, FileName, Objects};
use crate::scheduler::Writer;

/// This many large files move from the first manifest to an older one, which takes up to
/// [`MANIFEST_FILES_MAX`].
const LARGE_FILES_MAX: usize = 32;
const MANIFEST_FILES_MAX: u64 = 4096;
const FORMER_TOPICS_MAX: usize = 8;

/// The files of the current snapshot.
#[derive(Default)]
struct Files {
    /// The data files of the first manifest, which each snapshot rewrites: those that may still be
    /// merged, and all those of an upsert table.
    recent: Vec<DataFile>,
    /// The other manifests of data files.
    older: Vec<Manifest>,
    deletes: Vec<DataFile>,
}

pub(crate) struct Table {
    writer: Rc<Writer>,
    id: TopicId,
    pub(crate) entry: TableEntry,
    objects: Objects,
    metadata: TableMetadata,
    files: Files,
    /// Present in an upsert table.
    keys: Option<KeyIndex>,
    /// The data files that merges leave out until the next sweep, each with its error, if any.
    pub(crate) unmergeable: BTreeMap<FileName, Option<String>>,
    /// The version hint, as it was last read or written.
    hint: Option<FileName>,
    /// Since when the topic lacks a partition or a leader epoch that the table has.
    regressed_at: Option<Nanos>,
    /// For the partitions of a mirror that have an unknown schema id: an end offset, and when it
    /// was read.
    unknown_ids: BTreeMap<i32, (i64, Nanos)>,
}

pub(crate) fn metadata_name(entry: &TableEntry) -> Option<FileName> {
    FileName::parse(FileKind::Metadata, entry.metadata.as_ref()?)
}

fn list_name(snapshot: &Snapshot) -> Result<FileName> {
    FileName::of_path(&snapshot.manifest_list)
        .ok_or_else(|| Error::Corrupt(snapshot.manifest_list.clone()))
}

impl Files {
    async fn load(objects: &Objects, metadata: &TableMetadata) -> Result<Self> {
        let mut files = Self::default();
        let Some(snapshot) = metadata.snapshots.last() else { return Ok(files) };
        for (at, manifest) in
            objects.decode(list_name(snapshot)?, decode_list).await?.into_iter().enumerate()
        {
            match manifest.content {
                Content::Deletes => {
                    files.deletes.extend(objects.decode(manifest.name, decode_manifest).await?);
                }
                Content::Data if at == 0 => {
                    files.recent = objects.decode(manifest.name, decode_manifest).await?;
                }
                Content::Data => files.older.push(manifest),
            }
        }
        Ok(files)
    }
}

async fn describe(admin: &Admin, topic: &TableTopic) -> Result<Rc<TopicView>> {
    let view =
        Some(admin.describe_topic(&topic.name).await?).filter(|it| it.id().get() == topic.id);
    Ok(view.ok_or_else(|| ClientError::NoSuchTopic(topic.name.clone()))?)
}

impl Table {
    /// Raises the epoch, which fences the previous writer, and loads or creates the table.
    pub(crate) async fn open(
        writer: &Rc<Writer>,
        admin: &Admin,
        topic: &TableTopic,
    ) -> Result<Self> {
        let (id, world) = (TopicId::new(topic.id), &writer.world);
        let (view, mut objects) =
            (describe(admin, topic).await?, Objects::new(world, &writer.config.store, id));
        let (hint, nonce) = (objects.hint().await?, world.random());
        let claim = writer.log.update(id, |known| {
            let mut entry = claimed(named(known, &topic.name, world.wall_ms()), hint)?;
            entry.catalog.clone_from(&writer.config.catalog_url);
            Some(TableEntry { nonce, opened_ms: world.wall_ms(), ..entry })
        });
        let entry = claim.await?.ok_or(Error::Conflict)?;
        objects.epoch = entry.epoch;
        let current = metadata_name(&entry);
        let metadata = match current {
            Some(name) => match objects.decode(name, TableMetadata::decode).await {
                Err(error @ Error::Missing(_)) if current == hint => {
                    skip_outdated_hint(writer, id, &objects, &entry).await?;
                    return Err(error);
                }
                metadata => metadata?,
            },
            None => {
                let starts = admin.topic_offsets(&view, OffsetQuery::Earliest).await;
                let mut partitions = Vec::new();
                for it in &view.partitions {
                    let start = match starts.get(&it.index) {
                        Some(start) => *start,
                        None => {
                            admin
                                .list_offset(&topic.name, it.index, OffsetQuery::Earliest)
                                .await?
                                .offset
                        }
                    };
                    partitions.push(LogPosition::at(start.unwrap_or(0)));
                }
                let uuid = uuid::Builder::from_random_bytes(
                    (u128::from(nonce) << 64 | u128::from(world.random())).to_be_bytes(),
                );
                let offsets = Offsets {
                    topic_id: id.to_string(),
                    partitions,
                    copies: topic.copies.clone(),
                    resyncs: topic
                        .resyncs
                        .iter()
                        .filter_map(|(index, it)| Some((*index, it.last()?.0)))
                        .collect(),
                    complete_ms: world.wall_ms(),
                    ..Offsets::default()
                };
                TableMetadata::new(
                    uuid.into_uuid().to_string(),
                    objects.location.clone(),
                    offsets,
                    topic.upsert,
                )
            }
        };
        if metadata.location != objects.location {
            return Err(Error::Moved(metadata.location));
        }
        let files = Files::load(&objects, &metadata).await?;
        let keys = if metadata.properties.upsert {
            Some(KeyIndex::load(writer, &objects, &files).await?)
        } else {
            None
        };
        let mut table = Self {
            writer: Rc::clone(writer),
            id,
            entry,
            objects,
            metadata,
            files,
            keys,
            unmergeable: BTreeMap::new(),
            hint,
            regressed_at: None,
            unknown_ids: BTreeMap::new(),
        };
        if let Phase::Resuming(ends) = &table.entry.phase {
            let offsets = &mut table.metadata.properties.offsets;
            for (&index, &(mut end)) in ends.range(0..offsets.partitions.len() as i32) {
                // A lost record may have replaced or deleted an older one, which counts again.
                if table.keys.is_some() && view.partition(index).is_some() {
                    let start =
                        admin.list_offset(&topic.name, index, OffsetQuery::Earliest).await?;
                    // If unread records were removed meanwhile, the next read must report the gap.
                    end = LogPosition::at(start.offset.unwrap_or(0).min(end.offset));
                    let resync = topic.resyncs.get(&index).and_then(|it| it.last());
                    offsets.resyncs.extend(resync.map(|it| (index, it.0)));
                }
                offsets.seek(index, end);
            }
        }
        // This also repairs the figures of an entry that was behind its hint.
        if current.is_none()
            || table.entry.phase != Phase::Active
            || table.entry.disabled_ms.is_some()
            || table.entry.totals != table.metadata.totals()
        {
            table.commit(Changes::default()).await?;
        }
        tracing::info!(
            topic = topic.name,
            epoch = table.entry.epoch,
            location = table.objects.location,
            "opened an Iceberg table"
        );
        Ok(table)
    }

    pub(crate) const fn complete_ms(&self) -> i64 {
        self.metadata.properties.offsets.complete_ms
    }

    /// Changes the entry, unless another writer or an operator has done so.
    pub(crate) async fn update_entry(
        &mut self,
        change: impl FnOnce(&mut TableEntry),
    ) -> Result<()> {
        let mut next = self.entry.clone();
        change(&mut next);
        if next != self.entry {
            let is_unchanged = |it: Option<&TableEntry>| {
                it == Some(&self.entry) || mutation::on(Bug::TableWriterNotFenced)
            };
            self.entry = self
                .writer
                .log
                .update(self.id, |it| is_unchanged(it).then(|| next.clone()))
                .await?
                .ok_or(Error::Conflict)?;
        }
        Ok(())
    }

    /// Stores a file for the next snapshot.
    async fn upload(&self, file: EncodedFile) -> Result<DataFile> {
        Ok(DataFile {
            name: self.objects.write(FileKind::Parquet, file.weight, &file.pieces).await?,
            sequence: self.metadata.last_sequence_number + 1,
            rows: file.rows,
            bytes: file.pieces.iter().map(|it| it.len() as u64).sum(),
            stats: file.stats,
        })
    }

    async fn write_manifest(
        &self,
        content: Content,
        live: &[DataFile],
        removed: &[DataFile],
    ) -> Result<Option<Manifest>> {
        if live.is_empty() && removed.is_empty() {
            return Ok(None);
        }
        let manifest = NewManifest {
            content,
            sequence: self.metadata.last_sequence_number + 1,
            live,
            removed,
        };
        let name = self.objects.write_avro(manifest.encode(&self.metadata)).await?;
        Ok(Some(manifest.list_entry(name)))
    }

    /// Keeps the first manifest small, so that the cost of a commit does not grow with the table.
    async fn move_large_files(&mut self) -> Result<()> {
        let is_large =
            |it: &DataFile| maintenance::is_large(it.name.number, self.writer.config.file_bytes);
        if self.keys.is_some()
            || self.files.recent.iter().filter(|it| is_large(it)).count() < LARGE_FILES_MAX
        {
            return Ok(());
        }
        let mut moved = match self.files.older.pop_if(|it| it.live_files() < MANIFEST_FILES_MAX) {
            Some(last) => self.objects.decode(last.name, decode_manifest).await?,
            None => Vec::new(),
        };
        moved.extend(self.files.recent.extract_if(.., |it| is_large(it)));
        let manifest = self.write_manifest(Content::Data, &moved, &[]).await?;
        self.files.older.extend(manifest);
        Ok(())
    }

    /// An estimate of the memory that it holds between its turns, without its keys, in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let files = self.files.recent.iter().chain(&self.files.deletes);
        let stats = files.flat_map(|it| &it.stats).map(|it| {
            size_of_val(it) + it.bounds.iter().flatten().map(Vec::capacity).sum::<usize>()
        });
        (self.metadata.memory_bytes() + stats.sum::<usize>()) as u64
    }

    /// Commits `changes` together with the properties as they are in memory.
    async fn commit(&mut self, changes: Changes) -> Result<()> {
        let now_ms = self.writer.world.wall_ms();
        self.metadata.advance(now_ms);
        if let Some(operation) = changes.operation() {
            for (files, changes) in [
                (&mut self.files.recent, &changes.data),
                (&mut self.files.deletes, &changes.deletes),
            ] {
                let is_removed =
                    |it: &DataFile| changes.removed.iter().any(|removed| removed.name == it.name);
                let at = files.iter().position(is_removed).unwrap_or(files.len());
                files.retain(|it| !is_removed(it));
                files.splice(at..at, changes.added.iter().cloned());
            }
            self.move_large_files().await?;
            let mut manifests = Vec::from_iter(
                self.write_manifest(Content::Data, &self.files.recent, &changes.data.removed)
                    .await?,
            );
            manifests.extend(self.files.older.iter().cloned());
            manifests.extend(
                self.write_manifest(
                    Content::Deletes,
                    &self.files.deletes,
                    &changes.deletes.removed,
                )
                .await?,
            );
            let list = self.objects.write_avro(encode_list(&manifests, &self.metadata)).await?;
            self.metadata.add_snapshot(operation, list, &changes);
        }
        self.metadata.expire(now_ms);
        let version = metadata_name(&self.entry).map_or(1, |it| it.number + 1);
        let name = self
            .objects
            .write(FileKind::Metadata, version, &[self.metadata.encode()?.into()])
            .await?;
        let offsets =
            self.metadata.properties.offsets.partitions.iter().map(|it| it.offset).collect();
        let next = TableEntry {
            metadata: Some(name.to_string()),
            phase: Phase::Active,
            disabled_ms: None,
            offsets,
            totals: self.metadata.totals(),
            ..self.entry.clone()
        };
        self.update_entry(|it| *it = next).await?;
        self.writer.metrics.commits.add(1);
        self.publish_hint().await
    }

    /// A cluster that may be a copy writes no hint, which the original could take for its own.
    pub(crate) async fn publish_hint(&mut self) -> Result<()> {
        if let Some(name) = metadata_name(&self.entry)
            .filter(|it| Some(*it) != self.hint && self.writer.may_delete.get())
        {
            self.objects.write_hint(name).await?;
            self.hint = Some(name);
        }
        Ok(())
    }
}

/// If `hint`, the metadata file that `version-hint.text` names, is newer than that of `entry`,
/// returns an entry that points to it.
///
/// A hint is written only after its commit. If it is ahead, `_iceberg` has lost that commit, and
/// going on from the entry would delete rows that the topic may no longer have.
fn rolled_forward(entry: &TableEntry, hint: Option<FileName>) -> Option<TableEntry> {
    let dropped = if entry.phase == Phase::Dropping { entry.epoch } else { entry.dropped_epoch };
    let hint = hint.filter(|it| {
        it.epoch() > dropped
            && Some(it.order()) > metadata_name(entry).map(FileName::order)
            && !mutation::on(Bug::TableHintIgnored)
    })?;
    tracing::warn!(topic = entry.topic, %hint, "_iceberg has lost commits of a table; continuing from its version hint");
    Some(TableEntry {
        metadata: Some(hint.to_string()),
        epoch: entry.epoch.max(hint.epoch()),
        phase: Phase::Active,
        totals: Default::default(),
        ..entry.clone()
    })
}

/// Updates a table's entry in `_iceberg` to the newest metadata file in the store, if that is newer
/// than the missing file that the entry names.
///
/// A delayed write can replace the hint with one whose file a sweep has deleted. If `_iceberg` is
/// lost before the next commit or sweep corrects the hint, only a listing finds the table.
async fn skip_outdated_hint(
    writer: &Writer,
    id: TopicId,
    objects: &Objects,
    entry: &TableEntry,
) -> Result<()> {
    if let Some(next) = rolled_forward(entry, objects.newest_metadata().await?) {
        writer.log.update(id, |it| (it == Some(entry)).then(|| next.clone())).await?;
    }
    Ok(())
}

/// Returns `known`, or a new entry, with `name` as its topic. A different earlier name is added to
/// the former ones.
pub(crate) fn named(known: Option<&TableEntry>, name: &str, now_ms: i64) -> TableEntry {
    let mut entry = known.cloned().unwrap_or_default();
    let former = std::mem::replace(&mut entry.topic, name.to_owned());
    if former != name {
        let written = entry.created_ms..entry.disabled_ms.unwrap_or(now_ms);
        if !former.is_empty() && entry.former_topics.len() < FORMER_TOPICS_MAX {
            entry.former_topics.insert(former, written);
        }
        entry.created_ms = entry.former_topics.remove(name).map_or(now_ms, |it| it.start);
    }
    entry
}

/// The entry with which a new writer begins; `None` if the table must not be written.
fn claimed(entry: TableEntry, hint: Option<FileName>) -> Option<TableEntry> {
    let mut entry = rolled_forward(&entry, hint).unwrap_or(entry);
    match entry.phase {
        Phase::Stopped(_) | Phase::Dropping => return None,
        Phase::Dropped => entry.phase = Phase::Active,
        Phase::Active | Phase::Resuming(_) => {}
    }
    entry.epoch = entry.epoch.checked_add(1).filter(|it| u32::try_from(*it).is_ok())?;
    Some(entry)
}

/// Stores the time at which the table was disabled or its topic deleted. If the topic is restored
/// under another name, later schemas of its former subject are not used.
pub(crate) async fn note_disabled(writer: &Writer, id: TopicId, entry: &TableEntry) -> Result<()> {
    let next = TableEntry { disabled_ms: Some(writer.world.wall_ms()), ..entry.clone() };
    writer.log.update(id, |it| (it == Some(entry)).then(|| next.clone())).await?;
    Ok(())
}

/// Compares the entry of a table that no writer opens with its hint.
pub(crate) async fn recover(writer: &Writer, id: TopicId, entry: &TableEntry) -> Result<()> {
    let objects = Objects::new(&writer.world, &writer.config.store, id);
    let hint = objects.hint().await?;
    if let Some((mut next, name)) = rolled_forward(entry, hint).zip(hint) {
        // A table whose metadata is lost must still get the hint's epoch, so that it can be
        // dropped.
        if let Ok(metadata) = objects.decode(name, TableMetadata::decode).await {
            (next.offsets, next.totals) = (
                metadata.properties.offsets.partitions.iter().map(|it| it.offset).collect(),
                metadata.totals(),
            );
        }
        writer.log.update(id, |it| (it == Some(entry)).then(|| next.clone())).await?;
    }
    Ok(())
}
