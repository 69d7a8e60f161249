//! Watches the broker's disks from shard 0, and reports their states to the controller, which moves
//! leadership away from a disk that accepts no writes.
//!
//! Three tasks run independently, because a stalled disk blocks the first and an unreachable
//! controller the last: one measures the free space of a disk, one checks the stores, and one
//! reports.
//!
//! Below format level [`DISK_STATES`] the metadata cannot hold the state. The broker then requests
//! a controlled shutdown without stopping, and registers again when the disk has recovered.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::{or, zip};
use futures_util::future::join_all;
use metadata::Image;
use metadata::control::{Command, Lost};
use metadata::directories::{DirectoryCommand, LogDirectory};
use metadata::record::{BrokerState, DiskState};
use protocol::formats::DISK_STATES;
use runtime::sync::Notify;
use runtime::{DiskSpace, Nanos, ShardId, TaskClass};
use storage::{Manifest, OpenError, WriteProgress};

use super::ControllerLink;
use crate::controller_client::decide::ChangeError;
use crate::shard::Shard;
use crate::shard::disk::{DiskClassifier, DiskStatus, Observation, STALLED_AFTER, statuses};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long clients are redirected after this broker has given up leaderships.
const REDIRECT_FOR: Duration = Duration::from_secs(5);
/// How long a broker with a failed disk waits for other replicas to take over before it exits.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// One shard's part of an [`Observation`].
#[derive(Debug, Clone, Copy, Default)]
struct ShardSample {
    is_fenced: bool,
    is_flush_out_of_space: bool,
    progress: WriteProgress,
    /// The number of partitions that the shard leads.
    led: usize,
}

/// The state of the task that checks the stores.
#[derive(Default)]
struct Checker {
    /// The position of the directory.
    directory: usize,
    status: DiskStatus,
    classifier: DiskClassifier,
    /// Each shard's previous sample, and for how long its writes have made no progress.
    previous: Vec<(ShardSample, Duration)>,
    redirect_until: Nanos,
}

impl Checker {
    /// Samples the directory's stores, and updates their shards' [`DiskStatus`].
    async fn check(&mut self, shard: &Rc<Shard>, space: DiskSpace) {
        let before = self.status;
        let mut observed = Observation { space, ..Observation::default() };
        let (mut has_resigned, mut is_journal_blocked) = (false, false);
        self.previous.resize(shard.count(), Default::default());
        for (id, (previous, blocked)) in
            shard.config.shards_of(self.directory).zip(&mut self.previous)
        {
            let Ok(sample) = shard.on(id, |it| async move { sample(&it) }).await else { return };
            let is_same = |now: Option<u64>, before| now.is_some() && now == before;
            let (now, earlier) = (sample.progress, previous.progress);
            let journal = is_same(now.journal, earlier.journal);
            // A full journal may wait long for a flush of many partitions that does make progress.
            let is_flushing =
                now.journal_flush.zip(earlier.journal_flush).is_some_and(|(to, from)| to != from);
            let is_blocked =
                journal && !is_flushing || is_same(now.unflushed_bytes, earlier.unflushed_bytes);
            // Counting checks rather than time keeps a paused process from blaming its disk.
            let is_stalling = is_blocked && !sample.is_flush_out_of_space;
            *blocked = if is_stalling { *blocked + CHECK_INTERVAL } else { Duration::ZERO };
            observed.is_stalled |= *blocked >= STALLED_AFTER;
            observed.is_fenced |= sample.is_fenced;
            observed.is_flush_out_of_space |= sample.is_flush_out_of_space;
            is_journal_blocked |= journal && !sample.is_fenced;
            has_resigned |= !before.state.is_writable() && sample.led < previous.led;
            *previous = sample;
        }
        let now = shard.world.now();
        let state = self.classifier.update(now, observed);
        if has_resigned {
            self.redirect_until = now + REDIRECT_FOR;
        }
        let status = DiskStatus { state, space, is_redirecting: now < self.redirect_until };
        self.status = status;
        if state != before.state {
            log_change(shard, self.directory, &status).await;
        }
        // Responses are sent in order, so a produce request that waits for a blocked journal would
        // keep its client from learning about the new leaders.
        let must_disconnect = has_resigned && is_journal_blocked;
        let is_out_of_space = self.classifier.is_out_of_space();
        if status == before && state.is_writable() {
            return;
        }
        for id in ShardId::all(shard.count()) {
            let is_affected = shard.config.directory_of(id) == self.directory;
            let update = shard.on(id, move |target_shard: Rc<Shard>| async move {
                if is_affected {
                    target_shard.disk.set(status);
                    target_shard.store.set_out_of_space(is_out_of_space);
                }
                if must_disconnect {
                    target_shard.network.connections.close_all();
                }
            });
            // A stopped shard does not need the update.
            let _stopped = update.await;
        }
    }
}

fn sample(shard: &Shard) -> ShardSample {
    shard.store.check_device();
    ShardSample {
        is_fenced: shard.store.fenced().is_some(),
        is_flush_out_of_space: shard.store.is_flush_out_of_space(),
        progress: shard.store.write_progress(),
        led: shard.partition_count(),
    }
}

async fn log_change(shard: &Rc<Shard>, directory: usize, status: &DiskStatus) {
    let dir = shard.config.log_dirs()[directory].display();
    let offline = match status.state == DiskState::Failed && shard.has_several_directories() {
        true => statuses(shard).await.swap_remove(directory).1,
        false => None,
    };
    match offline.or(status.reason()) {
        None => tracing::info!(%dir, "the disk is healthy again"),
        Some(reason) if status.state.is_writable() => tracing::warn!(%dir, "{reason}"),
        Some(reason) => tracing::error!(
            %dir,
            "{reason}; other in-sync replicas take over its partitions where possible"
        ),
    }
}

/// A disk's last status and its last measured space.
type WatchedDisk = (Cell<DiskStatus>, Cell<DiskSpace>);

/// Measures the free space into `space`, and allocates the reserve when it is missing or used.
async fn measure_space(shard: &Rc<Shard>, directory: usize, (status, space): &WatchedDisk) {
    let (disk, dir) = (shard.world.disk(), &shard.config.log_dirs()[directory]);
    let mut has_reserve = false;
    loop {
        if !status.get().state.is_writable() {
            has_reserve = false;
        } else if !has_reserve {
            let allocated = storage::reserve::allocate(&disk, dir, &shard.config.tuning).await;
            has_reserve = allocated.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot allocate the disk reserve; the broker may be unable to start on a full disk");
                true
            });
        }
        shard.world.sleep(CHECK_INTERVAL).await;
        if status.get().state != DiskState::Failed {
            check_identity(shard, directory).await;
        }
        // A disk that cannot be measured also fails writes, which the stores report.
        space.set(disk.space(dir).await.unwrap_or(space.get()));
    }
}

impl ControllerLink {
    /// Determines the state of each disk, and starts the tasks that keep it current.
    pub(crate) async fn watch_disk(self: &Rc<Self>, shard: &Rc<Shard>) {
        let (mut checkers, mut disks) = (Vec::new(), Vec::new());
        for (directory, dir) in shard.config.log_dirs().iter().enumerate() {
            let space = shard.world.disk().space(dir).await.unwrap_or_default();
            let mut checker = Checker { directory, ..Checker::default() };
            checker.check(shard, space).await;
            disks.push((Cell::new(checker.status), Cell::new(space)));
            checkers.push(checker);
        }
        let (link, shard) = (Rc::clone(self), Rc::clone(shard));
        shard.world.clone().spawn(TaskClass::Serve, async move {
            let checked = Notify::new();
            let check = async {
                loop {
                    shard.world.sleep(CHECK_INTERVAL).await;
                    for (checker, (status, space)) in checkers.iter_mut().zip(&disks) {
                        checker.check(&shard, space.get()).await;
                        status.set(checker.status);
                    }
                    if disks.len() > 1
                        && checkers.iter().all(|it| it.status.state == DiskState::Failed)
                    {
                        shard.fail(
                            &"the disk failed in every log directory; see docs/user/disks.md",
                        );
                    }
                    checked.notify_all();
                }
            };
            let measure = join_all(
                disks.iter().enumerate().map(|(index, it)| measure_space(&shard, index, it)),
            );
            let tasks = async {
                zip(zip(measure, link.report_disks(&shard, &disks, &checked)), check).await;
            };
            or(shard.until_stopping(), tasks).await;
        });
    }

    /// Whether the metadata needs a list of this broker's directories.
    pub(super) fn lists_directories(&self, shard: &Shard, image: &Image) -> bool {
        shard.node.directories != [self.record.directory]
            || shard.node.had_several_directories
                && self.persisted.formats() >= protocol::formats::BALANCER
            || !image.directories(self.record.broker).is_empty()
    }

    pub(super) fn describe_directories(
        &self,
        shard: &Shard,
        statuses: &[DiskStatus],
    ) -> Vec<LogDirectory> {
        let describe = |(index, status): (usize, &DiskStatus)| LogDirectory {
            id: shard.node.directories[index],
            path: shard.config.log_dirs()[index].display().to_string(),
            state: status.state,
            free_bytes: if status.state == DiskState::Failed { 0 } else { status.space.free_bytes },
            total_bytes: status.space.total_bytes,
            replicas_max: shard
                .config
                .limits
                .partitions_max
                .saturating_mul(shard.config.storage_shards_of(index))
                as u64,
            registration: self.persisted.by_directory[index].get(),
        };
        statuses.iter().enumerate().map(describe).collect()
    }

    pub(super) fn directory_command(&self, command: DirectoryCommand) -> Command {
        Command::Directory(self.record.broker, self.epoch.get(), command)
    }

    /// Reports the states after each check, unless the controller already has them.
    async fn report_disks(&self, shard: &Shard, disks: &[WatchedDisk], checked: &Notify) {
        let broker = shard.node.broker_id;
        let mut sent: Option<DiskState> = None;
        loop {
            let (image, statuses) =
                (shard.view.image(), Vec::from_iter(disks.iter().map(|it| it.0.get())));
            let directories = self.describe_directories(shard, &statuses);
            let is_listed = |(now, status): (&LogDirectory, &DiskStatus)| {
                image.directories(broker).iter().any(|it| {
                    (it.id, it.state) == (now.id, now.state)
                        && it.free_bytes.abs_diff(now.free_bytes) <= status.space.total_bytes / 20
                })
            };
            // The controller drops a directory that is not configured once it has no replicas.
            let is_obsolete = |it: &LogDirectory| {
                !shard.node.directories.contains(&it.id)
                    && image
                        .replicas_of(broker)
                        .all(|(id, _)| image.directory_of(broker, id) != Some(it.id))
            };
            let is_current = directories.iter().zip(&statuses).all(is_listed)
                && !image.directories(broker).iter().any(is_obsolete);
            if self.lists_directories(shard, &image)
                && !is_current
                && let Err(error) = self
                    .send_command(&self.directory_command(DirectoryCommand::Report(directories)))
                    .await
            {
                tracing::debug!(%error, "the directories were not reported; retrying");
            }
            let state = statuses.iter().map(|it| it.state).min().unwrap_or_default();
            // The image may not reflect the previous report yet.
            let is_known = image.disk_state(broker) == state && sent.is_none_or(|it| it == state);
            if image.formats() >= DISK_STATES && !is_known {
                let command = Command::ReportDiskState { broker, epoch: self.epoch.get(), state };
                match self.send_command(&command).await {
                    Ok(_) => sent = Some(state),
                    Err(error) => {
                        tracing::debug!(%error, "the disk state was not reported; retrying");
                    }
                }
            }
            checked.notified().await;
        }
    }

    /// Whether heartbeats request a controlled shutdown, because the broker is stopping or because
    /// its disk is unwritable and the format level has no disk states.
    pub(super) fn is_leaving(&self, shard: &Shard) -> bool {
        if self.leaving.get() || shard.disk.get().state.is_writable() {
            return self.leaving.get();
        }
        let image = shard.view.image();
        // A fenced broker must be unfenced first, to lead the partitions that no other broker can.
        image.formats() < DISK_STATES
            && image.brokers().nth(1).is_some()
            && self.lease.borrow().state != BrokerState::Fenced
    }

    /// Whether the broker must register again, which is the only way out of controlled shutdown.
    pub(super) fn must_rejoin(&self, shard: &Shard, state: BrokerState) -> bool {
        state == BrokerState::Leaving && !self.is_leaving(shard)
    }

    /// Replaces the registration of the running broker, which is fenced until it has caught up.
    pub(super) async fn register_again(&self, shard: &Shard) {
        self.update_state(BrokerState::Fenced, self.applied.get());
        match self.register(shard, Lost::Nothing).await {
            Ok(_) => {}
            Err(error @ ChangeError::Replaced(_)) => shard.fail(&error),
            Err(error) => {
                tracing::error!(%error, "the controller rejected this broker's registration");
            }
        }
    }
}

/// Fences a directory that was unmounted, deleted or has become unreadable. Its open files may
/// still work, while new ones would be created elsewhere.
pub(crate) async fn check_identity(shard: &Rc<Shard>, directory: usize) {
    let reason = match Manifest::read(&shard.world, &shard.config.log_dirs()[directory]).await {
        Ok(it) if it.directory != shard.node.directories[directory] => {
            "another directory has taken its path".to_owned()
        }
        Err(OpenError::Manifest("missing")) => {
            "it was unmounted or deleted while in use".to_owned()
        }
        Err(OpenError::Io { error, .. }) if runtime::is_unreadable(&error) => error.to_string(),
        Ok(_) | Err(_) => return,
    };
    fence_directory(shard, directory, reason).await;
}

/// Fences all stores of the directory at this position.
pub(crate) async fn fence_directory(shard: &Rc<Shard>, directory: usize, reason: String) {
    for id in shard.config.shards_of(directory) {
        let reason = reason.clone();
        let _stopped = shard.on(id, |it: Rc<Shard>| async move { it.store.fence(&reason) }).await;
    }
}

/// Stops the replicas of a shard whose store is fenced, and makes its directory's other shards do
/// the same.
pub(crate) async fn take_offline(shard: &Rc<Shard>) {
    let Some(fence) = shard.store.fenced() else { return };
    shard.update_replica_roles(shard.store.take_offline().into_iter());
    fence_directory(shard, shard.config.directory_of(shard.id), fence.error.to_string()).await;
}

/// Waits until a broker with a failed disk should exit, so that its supervisor restarts it and
/// recovery runs. It keeps serving reads while it leads a partition whose other replicas are down.
pub(crate) async fn until_replaceable(shard: &Shard) {
    let own_id = shard.node.broker_id;
    let mut deadline = shard.world.now() + HANDOVER_TIMEOUT;
    loop {
        let image = shard.view.image();
        let is_other_running =
            |id| id != own_id && image.broker(id).is_some_and(|it| it.state != BrokerState::Fenced);
        let partitions = image.topics().flat_map(|topic| &topic.partitions);
        let led: Vec<_> = partitions.filter(|it| it.leader == Some(own_id)).collect();
        let is_needed = image.brokers().nth(1).is_none()
            || led.iter().any(|it| !it.replicas.iter().copied().any(is_other_running));
        if is_needed {
            deadline = shard.world.now() + HANDOVER_TIMEOUT;
        } else if led.is_empty() || shard.world.now() >= deadline {
            return;
        }
        shard.world.sleep(CHECK_INTERVAL).await;
    }
}
