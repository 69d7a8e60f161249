//! Another number of shards: every log goes into a new journal, and one write of the manifest has the
//! new journals count instead of those before (`docs/format.md` 1.1).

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
use crate::store::open::{Recovered, recover};
use crate::store::report::RecoveryReport;
use crate::store::round::Depth;
use crate::store::writer::all;
use crate::store::{Inner, init};

/// What [`DataDir::set_shards`] did.
#[derive(Debug)]
pub struct Resharded {
    /// What was found in each of the journals before, by shard.
    pub reports: Vec<RecoveryReport>,
    /// Partitions whose logs were in a journal that lost groups: any of them may lack records.
    pub doubtful: Vec<TopicPartition>,
    /// Logs there are.
    pub logs: usize,
    /// Milliseconds it took.
    pub took_ms: u64,
}

/// The journals before, recovered, and in which of them a log is.
type Before = [Rc<Inner>];
type Owned = (usize, Log);

impl DataDir {
    /// Gives the directory `shards` journals, each log the one that `place` names. For the time before
    /// any store is open; `config` is that of the new shards, whichever of them it names.
    ///
    /// It reads the journals and writes what no segment has of them. If it fails or is cut short, the directory is as it was, and
    /// opens with any number of shards. The journals before stay until [`DataDir::remove_old_journals`] or the next start.
    ///
    /// # Errors
    /// A journal cannot be recovered, or the disk failed or is full.
    pub async fn set_shards(
        &mut self,
        world: &World,
        config: &StoreConfig,
        shards: u32,
        mut place: impl FnMut(TopicPartition) -> u32,
    ) -> Result<Resharded, OpenError> {
        init::check(config)?;
        let started = world.now();
        let (mut before, mut reports) = (Vec::new(), Vec::new());
        for shard in ids(self.manifest.shards)? {
            let config = StoreConfig { dir: self.dir.clone(), shard, ..config.clone() };
            let (inner, report) = take_stock(world, config, &self.manifest).await?;
            before.push(inner);
            reports.push(report);
        }
        let mut shares: Vec<Vec<Owned>> = vec![Vec::new(); shards as usize];
        let (mut doubtful, mut logs) = (Vec::new(), 0);
        for (partition, (home, log)) in logs_of(&before) {
            if reports[home].lost_groups.is_some() {
                doubtful.push(partition);
            }
            logs += usize::from(!log.is_going());
            let share = shares.get_mut(place(partition) as usize);
            share.ok_or(OpenError::Config("there is no such shard"))?.push((home, log));
        }
        let flushed = flush_large(&before, &shares, config).await;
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
        let journals = configs.zip(&shares).map(|(config, share)| {
            let logs = share.iter().map(|(_, log)| log.clone()).collect();
            journal::make(world, config, &next, logs, rules)
        });
        let made = make_set(world, &new, journals).await;
        made.map_err(|error| OpenError::Io { what: "make journals in", path: new, error })?;
        next.write(&world.disk(), &self.dir).await?;
        self.manifest = next;
        let took_ms = world.now().since(started).as_millis() as u64;
        Ok(Resharded { reports, doubtful, logs, took_ms })
    }
}

/// Makes all journals of a set, side by side; durable when it returns.
async fn make_set(
    world: &World,
    set: &Path,
    journals: impl Iterator<Item = impl Future<Output = io::Result<()>>>,
) -> io::Result<()> {
    all(journals).await?;
    let disk = world.disk();
    disk.sync_dir(set).await?;
    // Its name, before the manifest names it.
    disk.sync_dir(set.parent().unwrap_or(set)).await
}

fn ids(shards: u32) -> Result<impl Iterator<Item = ShardId>, OpenError> {
    let shards = u16::try_from(shards).ok().filter(|shards| *shards > 0);
    let shards = shards.ok_or(OpenError::Config("invalid number of shards"))?;
    Ok((0..shards).map(ShardId))
}

/// Recovers a journal that is to be given up. It stays as it is: a start that is cut short finds the same
/// once more.
async fn take_stock(
    world: &World,
    config: StoreConfig,
    manifest: &Manifest,
) -> Result<(Rc<Inner>, RecoveryReport), OpenError> {
    let (started, shard) = (world.now(), config.shard);
    let mut report = RecoveryReport::default();
    let recovered = recover(world, config, manifest, &mut report).await?;
    let Recovered { inner, found, .. } = recovered;
    inner.journal.ring.borrow_mut().files.clear();
    inner.finish_removals(found).await;
    report.took_ms = world.now().since(started).as_millis() as u64;
    if !report.lost.is_empty() || report.lost_groups.is_some() {
        tracing::error!(shard = shard.0, "a journal of the shards before has losses: {report}");
    }
    Ok((inner, report))
}

/// The logs to take over, one for each partition.
fn logs_of(before: &Before) -> BTreeMap<TopicPartition, Owned> {
    let mut logs = BTreeMap::new();
    for (home, inner) in before.iter().enumerate() {
        for log in inner.by_id.borrow().values() {
            match logs.entry(log.partition()) {
                Entry::Vacant(free) => {
                    free.insert((home, log.clone()));
                }
                Entry::Occupied(mut taken) => {
                    let (_, other) = taken.get();
                    if !log.is_going() && !other.is_going() {
                        tracing::error!(partition = %log.partition(), "two journals have its log");
                    }
                    // The files are those of the log that lives, or was made last.
                    let rank = |log: &Log| (!log.is_going(), log.with_state(|state| state.epoch));
                    if rank(log) >= rank(other) {
                        taken.insert((home, log.clone()));
                    }
                }
            }
        }
    }
    logs
}

/// Writes to segments what is too much for the first groups of a journal, or is not in memory in one
/// piece: some of it is in the segment already.
async fn flush_large(
    before: &Before,
    shares: &[Vec<Owned>],
    config: &StoreConfig,
) -> io::Result<()> {
    let mut large: Vec<Vec<Log>> = vec![Vec::new(); before.len()];
    for share in shares {
        // A ring of as many files as may be would have room for several times as much.
        let ring_bytes = config.tuning.ring_file_bytes * u64::from(RING_SLOTS_MAX);
        let mut room = config.journal_bytes.min(ring_bytes / 4);
        for (home, log) in share {
            let bytes = journal::owed_bytes(log).unwrap_or(u64::MAX);
            if bytes > room.min(config.tuning.group_bytes as u64) {
                large[*home].push(log.clone());
            } else {
                room -= bytes;
            }
        }
    }
    for (inner, logs) in before.iter().zip(large) {
        inner.flush_in_rounds(logs, Depth::Everything).await?;
    }
    Ok(())
}
