//! Merges small files, applies retention, and deletes the files that no snapshot uses.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use client::tables::{Phase, TableEntry};
use futures_util::{StreamExt, stream};
use inspect::tables::TableTopic;
use parquet::errors::ParquetError;
use protocol::TopicId;
use runtime::{Nanos, World};

use super::{Table, list_name, metadata_name};
use crate::data_file::{self, StoredFile};
use crate::error::{Error, Result};
use crate::manifest::{Content, DataFile, decode_list, decode_manifest};
use crate::metadata::{Changes, FileChanges, TableMetadata};
use crate::objects::{FileName, LISTED_MAX, Objects};
use crate::scheduler::Writer;

/// The least number of files in a merge, unless fewer make a large one.
const MERGE_FILES_MIN: usize = 16;
const MERGE_FILES_MAX: usize = 48;
const MERGES_PER_TURN: usize = 16;
const MERGE_TIME_MAX: Duration = Duration::from_secs(10);
/// A file with more values and nulls is not merged. Added columns can multiply them.
const MERGE_ENTRIES_MAX: u64 = 24 << 20;
/// The first sweeps of all tables are spread over this time.
const FIRST_SWEEP_MS_MAX: u64 = 600_000;
const RETRY_BACKOFF_MS: u64 = 60_000;
const CONCURRENT_READS: usize = 4;
/// A sweep needs this much of the memory limit for each file of its table, of which it uses an
/// eighth.
const SWEEP_BYTES_PER_FILE: u64 = 128;
const DELETE_FILES_MAX: usize = 16;
const DEFAULT_SWEEP_INTERVAL_MS: u64 = 3_600_000;
/// A table spends at most one part in this many of its time on sweeps.
const SWEEP_TIME_DIVISOR: u32 = 10;

/// Whether a file of this weight is no longer merged. `limit` is the weight of a full file.
pub(super) const fn is_large(weight: u64, limit: u64) -> bool {
    weight >= limit / 2
}

/// Chooses adjacent small files to merge. The result is large, or four times as heavy as any input,
/// so that a row is rewritten only a few times.
fn plan_merge(weights: &[u64], limit: u64) -> Option<Range<usize>> {
    let mut ranges = (0..weights.len()).flat_map(|start| {
        (start + 2..=weights.len().min(start + MERGE_FILES_MAX)).rev().map(move |end| start..end)
    });
    let similar = ranges.find(|range| {
        let files = &weights[range.clone()];
        let total = files.iter().sum();
        // A merged file is smaller than its inputs, so their sum must exceed a large file's weight.
        total <= limit + limit / 4
            && (total >= limit - limit / 4
                || files.len() >= MERGE_FILES_MIN && files.iter().all(|it| 4 * it <= total))
    });
    // Where sizes alternate, no range qualifies, and the lightest one keeps the count bounded.
    let windows = weights.windows(MERGE_FILES_MIN).map(|it| it.iter().sum::<u64>()).zip(0..);
    let lightest = windows.min().filter(|_| weights.len() > MERGE_FILES_MAX);
    similar.or(lightest.map(|(_, start)| start..start + MERGE_FILES_MIN))
}

/// What the sweeps of a table remember. It outlasts a [`Table`], which an error replaces.
#[derive(Default)]
pub(crate) struct Sweeper {
    /// When the latest sweep ended, and how long it took.
    latest: Option<(Nanos, Duration)>,
    /// The files that it found unused, sorted.
    unused: Vec<FileName>,
    first_at: Option<Nanos>,
    /// Why the latest sweep deleted nothing.
    pub(crate) error: Option<String>,
}

impl Sweeper {
    pub(crate) fn is_due(&mut self, world: &World, topic: &TableTopic) -> bool {
        let (now, mut interval_ms) =
            (world.now(), topic.sweep_interval_ms.unwrap_or(DEFAULT_SWEEP_INTERVAL_MS));
        let Some((at, took)) = self.latest else {
            let first = self.first_at.get_or_insert_with(|| {
                now + Duration::from_millis(world.random() % FIRST_SWEEP_MS_MAX)
            });
            *first = (*first).min(now + Duration::from_millis(interval_ms));
            return now >= *first;
        };
        if self.error.is_some() {
            interval_ms = interval_ms.min(RETRY_BACKOFF_MS);
        }
        now.since(at) >= Duration::from_millis(interval_ms).max(took * SWEEP_TIME_DIVISOR)
    }
}

/// Returns the sorted nonces of the files that the metadata file `name` needs, including its own.
pub(super) async fn used_files(
    objects: &Objects,
    name: Option<FileName>,
    metadata: &TableMetadata,
) -> Result<Vec<u64>> {
    let (mut used, mut manifests) = (Vec::from_iter(name.map(FileName::nonce)), BTreeSet::new());
    let lists = metadata.snapshots.iter().map(list_name).collect::<Result<Vec<_>>>()?;
    let mut reads =
        stream::iter(&lists).map(|it| objects.decode(*it, decode_list)).buffered(CONCURRENT_READS);
    while let Some(list) = reads.next().await {
        manifests.extend(list?.iter().map(|it| it.name));
    }
    let mut reads = stream::iter(&manifests)
        .map(|it| objects.decode(*it, decode_manifest))
        .buffered(CONCURRENT_READS);
    while let Some(files) = reads.next().await {
        used.extend(files?.iter().map(|it| it.name.nonce()));
    }
    used.extend(lists.iter().chain(&manifests).map(|it| it.nonce()));
    used.sort_unstable();
    used.dedup();
    Ok(used)
}

impl Table {
    fn deleted_rows(&self, file: &DataFile) -> &[bool] {
        self.keys.as_ref().map_or(&[], |it| it.deleted(file.name))
    }

    fn live_rows(&self, file: &DataFile) -> u64 {
        file.rows - self.deleted_rows(file).iter().filter(|it| **it).count() as u64
    }

    fn next_merge(&self) -> Option<Vec<DataFile>> {
        let limit = self.writer.config.file_bytes;
        let files =
            || self.files.recent.iter().filter(|it| !self.unmergeable.contains_key(&it.name));
        let small = Vec::from_iter(files().filter(|it| !is_large(it.name.number, limit)));
        match plan_merge(&Vec::from_iter(small.iter().map(|it| it.name.number)), limit) {
            Some(range) => Some(small[range].iter().copied().cloned().collect()),
            None => files()
                .find(|it| it.name.number >= limit / 256 && 2 * self.live_rows(it) <= it.rows)
                .map(|it| vec![it.clone()]),
        }
    }

    /// Merges small files, and applies deletes. A missing or corrupt file is left out from then on.
    pub(crate) async fn compact(&mut self) -> Result<()> {
        let deadline = self.writer.world.now() + MERGE_TIME_MAX;
        'merges: for _ in 0..MERGES_PER_TURN {
            let Some(removed) = self.next_merge().filter(|_| self.writer.world.now() < deadline)
            else {
                break;
            };
            let mut inputs = Vec::new();
            for file in &removed {
                match self.objects.read(file.name).await {
                    Err(error @ (Error::Missing(_) | Error::Corrupt(_))) => {
                        self.unmergeable.insert(file.name, Some(error.to_string()));
                        continue 'merges;
                    }
                    bytes => {
                        inputs.push(StoredFile::new(bytes?, self.deleted_rows(file).to_vec())?);
                    }
                }
            }
            let columns = self.metadata.properties.schema.columns.clone();
            if let Some(at) =
                inputs.iter().position(|it| it.entries_with(&columns, 0) > MERGE_ENTRIES_MAX)
            {
                self.unmergeable.insert(removed[at].name, None);
                continue;
            }
            let merged =
                self.writer.world.blocking(move || data_file::merge(&columns, &inputs)).await;
            let merged = merged.map_err(|it| ParquetError::General(it.to_string()))??;
            assert_eq!(
                merged.rows,
                removed.iter().map(|it| self.live_rows(it)).sum::<u64>(),
                "a merge keeps the live rows"
            );
            let added = if merged.rows > 0 { vec![self.upload(merged).await?] } else { Vec::new() };
            self.writer.metrics.merged_files.add(removed.len() as u64);
            self.replace_files(FileChanges { added, removed }, true).await?;
        }
        if self.files.deletes.len() > DELETE_FILES_MAX {
            self.replace_files(FileChanges::default(), true).await?;
        }
        Ok(())
    }

    async fn replace_files(&mut self, data: FileChanges, is_rewrite: bool) -> Result<()> {
        self.keys.iter_mut().for_each(|it| it.replace(&data.removed, data.added.first()));
        let mut changes = Changes { data, is_rewrite, ..Changes::default() };
        self.add_deletes(&mut changes, true).await?;
        self.commit(changes).await
    }

    /// Removes the files whose records are all older than `cutoff_ms`.
    async fn remove_expired(&mut self, cutoff_ms: i64) -> Result<()> {
        let is_expired = |it: &DataFile| it.newest_ms().is_some_and(|it| it < cutoff_ms);
        for at in (0..self.files.older.len()).rev() {
            let files = self.objects.decode(self.files.older[at].name, decode_manifest).await?;
            let (removed, kept): (Vec<_>, Vec<_>) = files.into_iter().partition(is_expired);
            if !removed.is_empty() {
                let manifest = self.write_manifest(Content::Data, &kept, &[]).await?;
                self.files.older.splice(at..=at, manifest);
                self.replace_files(FileChanges { added: Vec::new(), removed }, false).await?;
            }
        }
        let removed = Vec::from_iter(self.files.recent.iter().filter(|it| is_expired(it)).cloned());
        if removed.is_empty() {
            Ok(())
        } else {
            self.replace_files(FileChanges { added: Vec::new(), removed }, false).await
        }
    }

    /// Applies retention, and deletes the files that were unused in the previous sweep too.
    ///
    /// A successor uses only files that this writer's last commit used, and files of later epochs.
    /// A writer that has been replaced may therefore still finish its sweep.
    pub(crate) async fn sweep(&mut self, topic: &TableTopic, sweeper: &mut Sweeper) -> Result<()> {
        let (began, now_ms) = (self.writer.world.now(), self.writer.world.wall_ms());
        self.unmergeable.clear();
        // A sweep that fails must not be repeated in every turn.
        (sweeper.latest, sweeper.error) = (
            Some((began, Duration::ZERO)),
            Some("the latest sweep failed; the log of the service has the cause".to_owned()),
        );
        if let Some(retention_ms) = topic.retention_ms {
            self.remove_expired(now_ms.saturating_sub_unsigned(retention_ms)).await?;
        }
        // The commit puts this writer's epoch into `version-hint.text`. Even if `_iceberg` is lost,
        // the next writer then takes a higher epoch, whose files this sweep does not delete.
        if self.metadata.expire(now_ms)
            || metadata_name(&self.entry).is_none_or(|it| it.epoch() < self.entry.epoch)
        {
            self.commit(Changes::default()).await?;
        }
        sweeper.error = self
            .delete_unused(&mut sweeper.unused)
            .await
            .err()
            .map(|it| format!("the sweep failed: {it}"));
        let now = self.writer.world.now();
        sweeper.latest = Some((now, now.since(began)));
        Ok(())
    }

    async fn delete_unused(&mut self, earlier: &mut Vec<FileName>) -> Result<()> {
        // A delayed write can have replaced the hint with one whose files are about to be deleted.
        self.hint = self.objects.hint().await?;
        if self.hint.is_some_and(|it| it.epoch() > self.entry.epoch) {
            return Err(Error::Conflict);
        }
        self.publish_hint().await?;
        if self.hint != metadata_name(&self.entry) {
            return Ok(());
        }
        if self.entry.totals.files > self.writer.config.memory_bytes / SWEEP_BYTES_PER_FILE {
            return Err(Error::Memory("the names of all files"));
        }
        let used = used_files(&self.objects, metadata_name(&self.entry), &self.metadata).await?;
        let is_own = |it: &FileName| it.epoch() <= self.entry.epoch;
        let mut is_listed = vec![false; used.len()];
        let unused = self
            .objects
            .list(|it| {
                used.binary_search(&it.nonce()).map(|at| is_listed[at] = true).is_err()
                    && is_own(it)
            })
            .await?;
        if let Some(at) = is_listed.iter().position(|it| !it) {
            return Err(Error::Missing(format!(
                "{}/**/*-{:04x}-{:04x}-*",
                self.objects.location,
                used[at] >> 48,
                (used[at] >> 32) as u16
            )));
        }
        let (twice, once): (Vec<_>, Vec<_>) =
            unused.into_iter().partition(|it| earlier.binary_search(it).is_ok());
        self.objects.delete(&twice).await?;
        self.writer.metrics.deleted_files.add(twice.len() as u64);
        *earlier = once;
        Ok(())
    }
}

/// Deletes the files of a table in [`Phase::Dropping`].
pub(crate) async fn delete_dropped(
    writer: &Writer,
    id: TopicId,
    checked: &TableEntry,
) -> Result<()> {
    let objects = Objects::new(&writer.world, &writer.config.store, id);
    let files = objects.list(|_| true).await?;
    // If the table is still being dropped after the listing, that has no file of a new table.
    let newest = files.iter().map(|it| it.epoch()).max().unwrap_or(0);
    let nonce = writer.world.random();
    let confirm = |it: Option<&TableEntry>| {
        it.filter(|it| *it == checked).map(|it| TableEntry {
            epoch: it.epoch.max(newest),
            nonce,
            ..it.clone()
        })
    };
    let entry = writer.log.update(id, confirm).await?.ok_or(Error::Conflict)?;
    objects.delete_hint().await?;
    objects.delete(&files).await?;
    writer.metrics.deleted_files.add(files.len() as u64);
    if files.len() == LISTED_MAX {
        return Ok(());
    }
    let TableEntry { topic, former_topics, created_ms, epoch, opened_ms, .. } = entry.clone();
    tracing::info!(topic, files = files.len(), "deleted the files of a dropped Iceberg table");
    let dropped = TableEntry {
        topic,
        former_topics,
        created_ms,
        epoch,
        opened_ms,
        disabled_ms: Some(entry.disabled_ms.unwrap_or_else(|| writer.world.wall_ms())),
        dropped_epoch: epoch,
        phase: Phase::Dropped,
        ..TableEntry::default()
    };
    writer
        .log
        .update(id, |it| (it == Some(&entry)).then(|| dropped.clone()))
        .await?
        .map(drop)
        .ok_or(Error::Conflict)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_files_and_rewrites_stay_bounded() {
        const LIMIT: u64 = 32 << 20;
        let sizes: [fn(u64) -> u64; 4] = [
            |_| 3000,
            |it| 3000 << (it % 13),
            |it| 3000 << (12 - it % 13),
            |it| if it % 15 == 0 { 200_000 } else { 3000 },
        ];
        for size in sizes {
            let (mut small, mut written, mut rewritten) = (Vec::new(), 0, 0);
            for commit in 0..3000 {
                small.push(size(commit));
                written += size(commit);
                while let Some(range) = plan_merge(&small, LIMIT) {
                    let total = small[range.clone()].iter().sum();
                    rewritten += total;
                    small.splice(range, Some(total).filter(|it| !is_large(*it, LIMIT)));
                }
                assert!(small.len() <= 80, "{small:?}");
            }
            assert!(rewritten <= 6 * written, "{rewritten} of {written}");
        }
    }
}
