//! Copies a log's files to another directory while the log is in use.

use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use metadata::balancer::BalancerMode;
use metadata::record::DiskState;
use storage::{FilePart, LogFiles, StoreError};

use super::{Move, MoveError, Settings, TICK_MAX, handover, on_store};
use crate::shard::{Shard, settings};

const PART_BYTES: u32 = 1 << 20;
/// Each pass copies what was appended during the previous one. The replica is stopped for the last,
/// which should take no longer than this.
const LAST_PASS: Duration = Duration::from_millis(200);
/// The copy is given up after this many passes that hardly reduced the remainder.
const SLOW_PASSES_MAX: u32 = 3;
/// Opening and syncing a file counts like copying this many bytes.
const FILE_COST: u64 = 32 << 10;
/// How long a copy waits for a stalled disk.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
const RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

/// How a pass shares the disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// It yields to producers.
    Background,
    /// The passes before it were hardly faster than the producers.
    Urgent,
    /// The replica is stopped, so the operator's limit does not apply either.
    Final,
}

pub(super) struct LogCopy<'a> {
    shard: &'a Rc<Shard>,
    of: Move,
    /// What the target has.
    files: LogFiles,
}

/// Moves a replica to a shard of another directory. Returns for how long it was stopped.
pub(super) async fn to_directory(shard: &Rc<Shard>, of: Move) -> Result<Duration, MoveError> {
    let (id, directory) = (of.id, shard.config.directory_of(of.to));
    for other in shard.config.shards_of(directory) {
        on_store(
            shard,
            other,
            async move |it| if it.has_files_of(id) { Err(StoreError::Exists) } else { Ok(()) },
        )
        .await?;
    }
    let mut copy = LogCopy { shard, of, files: LogFiles::default() };
    let pause_compaction = async |is_paused| {
        on_store(shard, of.from, async move |it| {
            Ok(it.log(id).map(|log| log.pause_compaction(is_paused)))
        })
        .await
    };
    pause_compaction(true).await?;
    let result = match or(async { Err(until_obstructed(shard, of).await) }, copy.catch_up()).await {
        Ok(()) => handover::to_directory(shard, of, &mut copy).await,
        Err(error) => Err(error),
    };
    if result.is_err() {
        pause_compaction(false).await?;
        on_store(shard, of.to, async move |it| {
            it.cancel_copy(id);
            Ok(())
        })
        .await?;
    }
    result
}

/// Waits until the copy must be given up.
async fn until_obstructed(shard: &Shard, of: Move) -> MoveError {
    let Move { id, from, to, requested } = of;
    let (own_id, target) =
        (shard.node.broker_id, shard.node.directories[shard.config.directory_of(to)]);
    let mut responded_at = shard.world.now();
    loop {
        let image = shard.view.image();
        let listed = image.directories(own_id).iter().find(|it| it.id == target);
        if shard.view.owner(id) != Some(from)
            || image.topic(id.topic).is_none()
            || listed.is_some_and(|it| image.is_directory_cordoned(own_id, &it.path))
            || of.is_superseded(shard)
            || requested != Some(target) && Settings::of(shard).mode == BalancerMode::Off
        {
            return MoveError::Cancelled;
        }
        let state = listed.map_or(DiskState::Failed, |it| it.state);
        match state.max(image.replica_disk_state(own_id, id)) {
            DiskState::Stalled if shard.world.now().since(responded_at) < STALL_TIMEOUT => {}
            worst @ (DiskState::Stalled | DiskState::Failed) => return MoveError::Disk(worst),
            _ if state.needs_space() => return MoveError::NoSpace,
            _ => responded_at = shard.world.now(),
        }
        drop(image);
        shard.world.sleep(TICK_MAX).await;
    }
}

fn total(files: &LogFiles) -> u64 {
    files.lengths.values().copied().map(u64::from).sum()
}

impl LogCopy<'_> {
    /// Copies until little is left.
    async fn catch_up(&mut self) -> Result<(), MoveError> {
        let (shard, Move { id, from, to, .. }) = (self.shard, self.of);
        let (mut previous, mut slow_passes, mut last_pass_cost, mut unread) = (None, 0, 0, None);
        loop {
            let files = on_store(shard, from, async move |it| it.list_files(id).await).await?;
            let space = shard.on(to, |it: Rc<Shard>| async move { it.disk.get().space }).await?;
            let remaining = total(&files).saturating_sub(total(&self.files));
            if space.total_bytes > 0 && space.free_bytes < remaining + space.total_bytes / 10 {
                return Err(MoveError::NoSpace);
            }
            let cost = self.cost(&files);
            match previous.replace(cost) {
                None => on_store(shard, to, async move |it| it.begin_copy(id).await).await?,
                Some(_) if cost <= last_pass_cost => return Ok(()),
                Some(before) => slow_passes += u32::from(cost > before / 8 * 7),
            }
            if slow_passes == SLOW_PASSES_MAX {
                return Err(unread.unwrap_or(MoveError::TooSlow));
            }
            let began = shard.world.now();
            unread = self
                .update(&files, if slow_passes == 0 { Pace::Background } else { Pace::Urgent })
                .await?;
            let copied = cost.saturating_sub(self.cost(&files)) as f64;
            let share = LAST_PASS.div_duration_f64(shard.world.now().since(began)).min(4.0);
            last_pass_cost = ((copied * share) as u64).max(PART_BYTES.into());
        }
    }

    /// The work that [`Self::update`] would have, in bytes.
    fn cost(&self, files: &LogFiles) -> u64 {
        let copied = |name| {
            self.files.lengths.get(name).filter(|_| self.files.version == files.version).copied()
        };
        let missing = files
            .lengths
            .iter()
            .map(|(name, length)| length.saturating_sub(copied(name).unwrap_or(0)));
        missing.filter(|it| *it > 0).map(|it| u64::from(it) + FILE_COST).sum()
    }

    fn count_progress(&self, update: impl FnOnce(u64) -> u64) {
        self.shard
            .view
            .moves
            .active
            .borrow_mut()
            .entry(self.of.id)
            .and_modify(|it| it.1 = update(it.1));
    }

    /// Makes the copy durably equal to `files`. Before the final pass, a file that is gone is left
    /// out, and its error is returned.
    pub(super) async fn update(
        &mut self,
        files: &LogFiles,
        pace: Pace,
    ) -> Result<Option<MoveError>, MoveError> {
        let (shard, Move { id, to, .. }) = (self.shard, self.of);
        let is_rewritten =
            std::mem::replace(&mut self.files.version, files.version) != files.version;
        let obsolete = self
            .files
            .lengths
            .extract_if(.., |name, _| is_rewritten || !files.lengths.contains_key(name));
        let obsolete = Vec::from_iter(obsolete.map(|it| it.0));
        if !obsolete.is_empty() {
            on_store(shard, to, async move |it| it.sync_copy(id, &obsolete).await).await?;
        }
        let (mut unread, count) = (None, self.files.lengths.len());
        self.count_progress(|_| total(&self.files));
        for (name, length) in &files.lengths {
            let start = *self.files.lengths.entry(name.clone()).or_default();
            match self.copy_file(name, start..*length, pace).await {
                Ok(()) => _ = self.files.lengths.insert(name.clone(), *length),
                // Retention, compaction or a truncation has changed it, as the next pass will find.
                Err(
                    error @ MoveError::Store(StoreError::Io(
                        ErrorKind::NotFound | ErrorKind::UnexpectedEof,
                    )),
                ) if pace != Pace::Final => unread = Some(error),
                Err(error) => return Err(error),
            }
            shard.world.yield_if_needed().await;
        }
        if pace != Pace::Final || count < files.lengths.len() {
            on_store(shard, to, async move |it| it.sync_copy(id, &[]).await).await?;
        }
        Ok(unread)
    }

    async fn copy_file(
        &self,
        name: &str,
        range: std::ops::Range<u32>,
        pace: Pace,
    ) -> Result<(), MoveError> {
        let (shard, Move { id, from, to, .. }) = (self.shard, self.of);
        for start in range.clone().step_by(PART_BYTES as usize) {
            let (began, end) = (shard.world.now(), range.end.min(start.saturating_add(PART_BYTES)));
            let part = FilePart {
                partition: id,
                name: name.to_owned(),
                range: start..end,
                is_last: end == range.end,
                is_urgent: pace != Pace::Background,
            };
            let (bytes, part) =
                on_store(shard, from, async move |it| Ok((it.read_part(&part).await?, part)))
                    .await?;
            on_store(shard, to, async move |it| it.write_part(&part, &bytes).await).await?;
            self.count_progress(|it| it + u64::from(end - start));
            // The limit may be raised during the wait.
            while pace != Pace::Final
                && let Some(rate) = settings::layers(shard, &shard.view.image()).number::<u64>(RATE)
                && let due =
                    began + Duration::from_secs_f64(f64::from(end - start) / rate.max(1) as f64)
                && due > shard.world.now()
            {
                shard.world.sleep_until(due.min(shard.world.now() + TICK_MAX)).await;
            }
        }
        Ok(())
    }
}
