//! Changes the shard count. Every log moves to a new journal, and a single manifest write switches
//! from the old journal set to the new one (`docs/internals/format.md`, section 1.1).

mod journal;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::Path;
use std::rc::Rc;

use protocol::ids::TopicPartition;
use runtime::{ShardId, World};

use crate::config::StoreConfig;
use crate::error::OpenError;
use crate::limits::RING_SLOTS_MAX;
use crate::log::Log;
use crate::manifest::{DataDir, Manifest};
use crate::store::files::set_name;
use crate::store::open::{RecoveredStore, recover};
use crate::store::report::RecoveryReport;
use crate::store::round::FlushDepth;
use crate::store::writer::join_all;
use crate::store::{StoreInner, init};

/// The result of [`DataDir::set_shards`].
#[derive(Debug)]
pub struct ReshardReport {
    /// The recovery report of each old journal, by shard.
    pub reports: Vec<RecoveryReport>,
    /// Partitions whose old journal lost journal groups. Any of them may be missing records.
    pub possibly_incomplete: Vec<TopicPartition>,
    /// Number of live logs.
    pub logs: usize,
    /// Duration of the change in milliseconds.
    pub took_ms: u64,
}

/// The recovered old journals, and a log with the index of its old journal.
type OldJournals = [Rc<StoreInner>];
type SourcedLog = (usize, Log);

impl DataDir {
    /// Changes the directory to `shards` journals and assigns the logs to the shards that
    /// `assign` returns for their sorted partitions. Call this method before any store is opened.
    /// `config` applies to all new shards; its shard id is ignored.
    ///
    /// The method recovers the old journals and copies their unflushed data. If the change fails or
    /// is interrupted, the directory keeps its old journals and can be opened with any shard count.
    /// The old journals remain until [`DataDir::remove_old_journals`] or the next start.
    ///
    /// # Errors
    /// Fails if a journal cannot be recovered, the shard count or an assignment is invalid, or the
    /// disk fails or is full.
    pub async fn set_shards(
        &mut self,
        world: &World,
        config: &StoreConfig,
        shards: u32,
        assign: impl FnOnce(&[TopicPartition]) -> Vec<u32>,
    ) -> Result<ReshardReport, OpenError> {
        init::check(config)?;
        let started = world.now();
        let (mut old_journals, mut reports) = (Vec::new(), Vec::new());
        for shard in ids(self.manifest.shards)? {
            let config = StoreConfig { dir: self.dir.clone(), shard, ..config.clone() };
            let (inner, report) = recover_old_journal(world, config, &self.manifest).await?;
            old_journals.push(inner);
            reports.push(report);
        }
        let mut assignments: Vec<Vec<SourcedLog>> = vec![Vec::new(); shards as usize];
        let (mut possibly_incomplete, mut logs) = (Vec::new(), 0);
        let all = logs_of(&old_journals);
        let mut owners = assign(&all.keys().copied().collect::<Vec<_>>()).into_iter();
        for (partition, (source, log)) in all {
            if reports[source].lost_groups.is_some() {
                possibly_incomplete.push(partition);
            }
            logs += usize::from(!log.is_being_deleted());
            let assigned = owners.next().and_then(|it| assignments.get_mut(it as usize));
            assigned.ok_or(OpenError::Config("there is no such shard"))?.push((source, log));
        }
        let flushed = flush_large(&old_journals, &assignments, config).await;
        flushed.map_err(|error| {
            let path = self.dir.clone();
            OpenError::Io { what: "write segments in", path, error }
        })?;
        let next = Manifest {
            shards,
            journal_set: self.manifest.journal_set + 1,
            ..self.manifest.clone()
        };
        let rules = reports.iter().fold(0, |all, report| all | report.rule_bits());
        let new = self.dir.join(set_name(next.journal_set));
        let configs = ids(shards)?.map(|shard| StoreConfig {
            dir: self.dir.clone(),
            shard,
            ..config.clone()
        });
        let journals = configs.zip(&assignments).map(|(config, assigned)| {
            let logs = assigned.iter().map(|(_, log)| log.clone()).collect();
            journal::create_journal(world, config, &next, logs, rules)
        });
        let made = create_journal_set(world, &new, journals).await;
        made.map_err(|error| OpenError::Io { what: "create journals in", path: new, error })?;
        next.write(&world.disk(), &self.dir).await?;
        self.manifest = next;
        let took_ms = world.now().since(started).as_millis() as u64;
        Ok(ReshardReport { reports, possibly_incomplete, logs, took_ms })
    }
}

/// Creates all journals of a journal set concurrently, and makes them durable.
async fn create_journal_set(
    world: &World,
    set: &Path,
    journals: impl Iterator<Item = impl Future<Output = io::Result<()>>>,
) -> io::Result<()> {
    join_all(journals).await?;
    let disk = world.disk();
    disk.sync_dir(set).await?;
    // The journal set's directory entry must be durable before the manifest refers to it.
    disk.sync_dir(set.parent().unwrap_or(set)).await
}

fn ids(shards: u32) -> Result<impl Iterator<Item = ShardId>, OpenError> {
    let shards = u16::try_from(shards).ok().filter(|shards| *shards > 0);
    let shards = shards.ok_or(OpenError::Config("invalid number of shards"))?;
    Ok((0..shards).map(ShardId))
}

/// Recovers an old journal without adding journal groups to it, so that an interrupted change can
/// be repeated.
async fn recover_old_journal(
    world: &World,
    config: StoreConfig,
    manifest: &Manifest,
) -> Result<(Rc<StoreInner>, RecoveryReport), OpenError> {
    let (started, shard) = (world.now(), config.shard);
    let mut report = RecoveryReport::default();
    let recovered = recover(world, config, manifest, &mut report).await?;
    let RecoveredStore { inner, replayed, .. } = recovered;
    inner.journal.ring.borrow_mut().files.clear();
    inner.finish_removals(replayed).await;
    report.took_ms = world.now().since(started).as_millis() as u64;
    if !report.lost.is_empty() || report.lost_groups.is_some() {
        tracing::error!(
            shard = shard.0,
            "a journal from the previous shard count has lost data: {report}"
        );
    }
    Ok((inner, report))
}

/// The logs to move, one per partition.
fn logs_of(old_journals: &OldJournals) -> BTreeMap<TopicPartition, SourcedLog> {
    let mut logs = BTreeMap::new();
    for (source, inner) in old_journals.iter().enumerate() {
        for log in inner.by_id.borrow().values() {
            match logs.entry(log.partition()) {
                Entry::Vacant(free) => {
                    free.insert((source, log.clone()));
                }
                Entry::Occupied(mut taken) => {
                    let (_, other) = taken.get();
                    // An interrupted move between shards leaves two equal logs.
                    if !log.is_being_deleted()
                        && !other.is_being_deleted()
                        && log.log_end_offset() != other.log_end_offset()
                    {
                        tracing::error!(partition = %log.partition(), "two journals have a live log for this partition; keeping the one with the newer epoch");
                    }
                    // The files belong to the live log, or else to the log with the newest leader
                    // epoch.
                    let rank =
                        |log: &Log| (!log.is_being_deleted(), log.with_state(|state| state.epoch));
                    if rank(log) >= rank(other) {
                        taken.insert((source, log.clone()));
                    }
                }
            }
        }
    }
    logs
}

/// Flushes the logs whose unflushed data is too large for the new journal's first groups,
/// or is not contiguous in memory because part of it is already in the segment.
async fn flush_large(
    old_journals: &OldJournals,
    assignments: &[Vec<SourcedLog>],
    config: &StoreConfig,
) -> io::Result<()> {
    let mut large: Vec<Vec<Log>> = vec![Vec::new(); old_journals.len()];
    for assigned in assignments {
        // Use at most a quarter of the largest possible journal.
        let ring_bytes = config.tuning.ring_file_bytes * u64::from(RING_SLOTS_MAX);
        let mut budget = config.journal_bytes.min(ring_bytes / 4);
        for (source, log) in assigned {
            let bytes = journal::unflushed_bytes(log).unwrap_or(u64::MAX);
            if bytes > budget.min(config.tuning.group_bytes as u64) {
                large[*source].push(log.clone());
            } else {
                budget -= bytes;
            }
        }
    }
    for (inner, logs) in old_journals.iter().zip(large) {
        inner.flush_in_rounds(logs, FlushDepth::Everything).await?;
    }
    Ok(())
}
