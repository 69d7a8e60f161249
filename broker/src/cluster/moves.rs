//! Moves replicas between this broker's shards and directories
//! (`docs/decisions/0042-log-directories.md`). Runs on shard 0.
//!
//! This module chooses the moves, in one task for each [`Purpose`] so that a long copy delays no
//! other kind; `copy` copies the files to another directory, and `handover` changes the owner.

mod copy;
mod handover;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use balancer::local::{self, DirectoryLoad, LocalMove, ShardLoad};
use metadata::Image;
use metadata::balancer::BalancerMode;
use metadata::config::Layers;
use metadata::control::Command;
use metadata::directories::{DirectoryCommand, DirectoryId};
use metadata::record::DiskState;
use protocol::TopicPartition;
use runtime::{Nanos, ShardId, TaskClass};
use storage::{Store, StoreError};

use crate::cluster::apply::assign_to_shards;
use crate::controller_client::decide::ChangeError;
use crate::shard::metrics::Count;
use crate::shard::{Shard, ShardGone, disk};

/// How soon an operator's request is noticed.
const TICK_MAX: Duration = Duration::from_millis(500);
/// How long an operator's request waits for a handover.
const HANDOVER_WAIT_MAX: Duration = Duration::from_secs(10);
/// The number of periods for which a shard must be overloaded; 5 minutes by default.
const OVERLOADED_PERIODS: u32 = 5;
/// The number of periods for which a replica does not move again; an hour by default.
const COOLDOWN_PERIODS: u32 = 60;
/// The bounds of the delay before a failed move is tried again. It doubles with each failure.
const RETRY_BACKOFF: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(600));

#[derive(Debug, Clone, Copy)]
struct Move {
    id: TopicPartition,
    from: ShardId,
    to: ShardId,
    /// The replica's requested directory when the move was chosen.
    requested: Option<DirectoryId>,
}

impl Move {
    /// Whether an operator has cancelled the move, or requested another directory.
    fn is_superseded(&self, shard: &Shard) -> bool {
        let target = shard.node.directories[shard.config.directory_of(self.to)];
        let current = shard.view.image().requested_directory(shard.node.broker_id, self.id);
        ![self.requested, Some(target)].contains(&current)
    }
}

/// Stores an operator's requests. A handover that has begun ends first, because it can no longer be
/// cancelled, and would discard a request for the directory that it leaves.
pub(crate) async fn request(
    shard: &Rc<Shard>,
    replicas: Vec<(TopicPartition, DirectoryId)>,
) -> Result<(), MoveError> {
    let stored = shard.on(ShardId(0), |it: Rc<Shard>| async move {
        let turn = it.world.timeout(HANDOVER_WAIT_MAX, it.view.moves.handover_lock.acquire(1));
        let _turn = turn.await.map_err(|_elapsed| MoveError::Busy)?;
        let own_id = it.node.broker_id;
        let epoch = it.view.image().broker(own_id).map_or(-1, |it| it.epoch);
        it.decide(Command::Directory(own_id, epoch, DirectoryCommand::Request(replicas))).await?;
        Ok(())
    });
    stored.await?
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum MoveError {
    #[error("another move is waiting for the controller or a disk")]
    Busy,
    #[error("the replica, its requested directory or the balancer's state has changed")]
    Cancelled,
    #[error("the target directory would be over 90 % full")]
    NoSpace,
    #[error("a disk is {0}")]
    Disk(DiskState),
    #[error(
        "the copy does not catch up with the producers; check replica.alter.log.dirs.io.max.bytes.per.second"
    )]
    TooSlow,
    #[error("the last part of the copy took too long")]
    TimedOut,
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Controller(#[from] ChangeError),
    #[error(transparent)]
    Stopped(#[from] ShardGone),
}

/// Runs an operation on a shard's store. It runs to its end even if the returned future is dropped:
/// a flush that stops halfway would block all later flushes, and in the end the journal.
async fn on_store<T: Send + 'static>(
    shard: &Rc<Shard>,
    target: ShardId,
    operation: impl AsyncFnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, MoveError> {
    let (shard, world, (sender, receiver)) =
        (Rc::clone(shard), &shard.world, runtime::sync::oneshot());
    world.spawn(TaskClass::Serve, async move {
        let done = shard.on(target, |it: Rc<Shard>| async move { operation(&it.store).await });
        drop(sender.send(done.await));
    });
    Ok(receiver.await.map_err(|_stopped| ShardGone)???)
}

struct Settings {
    /// `Off` while the balancer is paused.
    mode: BalancerMode,
    /// The time between two measurements; a minute by default.
    period: Duration,
    min_imbalance_bytes: Option<u64>,
}

impl Settings {
    fn of(shard: &Shard) -> Self {
        let (image, described) = (shard.view.image(), shard.view.described_settings.borrow());
        let layers =
            Layers::new(&image, None, described.as_ref().unwrap_or(&shard.config.kafka_settings));
        let mode = if image.balancer().is_paused {
            BalancerMode::Off
        } else {
            BalancerMode::of(&layers, &image)
        };
        Self {
            mode,
            period: 2 * Duration::from_millis(
                layers.number("balancer.interval.ms").unwrap_or(u32::MAX.into()),
            ),
            min_imbalance_bytes: layers
                .number("balancer.min.imbalance.bytes")
                .filter(|_| mode == BalancerMode::Full),
        }
    }
}

/// One shard's counters.
#[derive(Default)]
struct Sample {
    /// The CPU time of the shard's thread.
    busy: Duration,
    /// The size of each log, and the traffic counter of a leader, in bytes.
    logs: BTreeMap<TopicPartition, (u64, Option<u64>)>,
}

async fn sample_shards(shard: &Rc<Shard>) -> Vec<Sample> {
    let mut samples = Vec::new();
    for id in ShardId::all(shard.config.storage_shards()) {
        let sample = shard.on(id, |it: Rc<Shard>| async move {
            let logs = it.store.logs().into_iter().map(|log| {
                (
                    log.partition(),
                    (
                        log.size_bytes(),
                        it.partition(log.partition()).map(|led| led.traffic.bytes()),
                    ),
                )
            });
            let logs = it.world.collect(logs).await.into_iter().collect();
            Sample { busy: it.world.cpu_time(), logs }
        });
        samples.push(sample.await.unwrap_or_default());
    }
    samples
}

/// Whether a replica is in a state in which it can be stopped and started again.
fn is_movable(shard: &Shard, image: &Image, id: TopicPartition) -> bool {
    image.partition(id.topic, id.index).is_some_and(|it| it.leader.is_some())
        && image.pending_recovery(id).is_none()
        && image.replica_disk_state(shard.node.broker_id, id) < DiskState::Stalled
        && shard.view.owner(id).is_some()
}

#[derive(Default)]
struct Mover {
    sampled_at: Nanos,
    samples: Vec<Sample>,
    /// For how many periods each shard has been overloaded.
    overloaded: Vec<u32>,
    /// The last move between directories, after which another may be needed at once.
    previous: Option<Move>,
    /// When each replica's last move ended, and the backoff if it failed.
    attempts: BTreeMap<TopicPartition, (Nanos, Duration)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Shards,
    Directories,
    Requests,
}

/// Starts the tasks, which run until the broker stops.
pub(crate) fn start(shard: &Rc<Shard>) {
    for purpose in [Purpose::Shards, Purpose::Directories, Purpose::Requests] {
        let is_needed = match purpose {
            Purpose::Shards => shard.config.storage_shards() > shard.node.directories.len(),
            Purpose::Directories | Purpose::Requests => shard.has_several_directories(),
        };
        if is_needed {
            shard.world.spawn(TaskClass::Serve, run(Rc::clone(shard), purpose));
        }
    }
}

async fn run(shard: Rc<Shard>, purpose: Purpose) {
    let mut mover = Mover::default();
    while !shard.world.is_stopping() && !shard.is_stopping() {
        let settings = Settings::of(&shard);
        if shard.link().is_some_and(|it| it.is_controller_reachable(&shard))
            && let Some((next, reason)) = mover.choose(&shard, &settings, purpose).await
            && !shard.view.moves.active.borrow().contains_key(&next.id)
            && mover.perform(&shard, next, &reason).await
        {
            continue;
        }
        shard.world.sleep(settings.period.min(TICK_MAX)).await;
    }
}

impl Mover {
    async fn choose(
        &mut self,
        shard: &Rc<Shard>,
        settings: &Settings,
        purpose: Purpose,
    ) -> Option<(Move, String)> {
        let (now, previous) = (shard.world.now(), self.previous.take());
        let elapsed = Some(now.since(self.sampled_at)).filter(|it| *it >= settings.period);
        if elapsed.is_some() {
            self.sampled_at = now;
            self.attempts.retain(|_, (at, backoff)| {
                now.since(*at) < COOLDOWN_PERIODS * settings.period + *backoff
            });
        }
        let before = shard.view.image();
        let (id, directory, reason) = match purpose {
            Purpose::Shards => {
                let LocalMove { replica: id, from, to, reason } =
                    self.relieve_shard(shard, elapsed?).await?;
                let next = Move {
                    id,
                    from: ShardId(from as u16),
                    to: ShardId(to as u16),
                    requested: None,
                };
                return (settings.mode == BalancerMode::Full).then_some((next, reason));
            }
            Purpose::Directories
                if settings.mode == BalancerMode::Off
                    || elapsed.is_none() && previous.is_none() =>
            {
                return None;
            }
            Purpose::Directories => {
                if let Some(Move { id, from, .. }) = previous {
                    // The free space must be measured after the previous move has deleted its
                    // files.
                    shard.world.sleep(TICK_MAX).await;
                    on_store(shard, from, async move |it| Ok(it.has_files_of(id)))
                        .await
                        .ok()
                        .filter(|has_files| !has_files)?;
                    shard.world.sleep(TICK_MAX).await;
                }
                self.balance_directories(shard, settings)
                    .await
                    .map(|it| (it.replica, it.to, it.reason))?
            }
            Purpose::Requests => self
                .requested(shard)
                .map(|(id, to)| (id, to, "an operator requested it".to_owned()))?,
        };
        let (_, to) =
            assign_to_shards(shard, &shard.view.image(), vec![(id, directory)]).await.pop()?;
        let from = shard.view.owner(id).filter(|it| shard.config.directory_of(*it) != directory)?;
        let requested = before.requested_directory(shard.node.broker_id, id);
        Some((Move { id, from, to, requested }, reason))
    }

    /// The next request that can start. Those that have failed come last.
    fn requested(&self, shard: &Shard) -> Option<(TopicPartition, usize)> {
        let (image, own_id) = (shard.view.image(), shard.node.broker_id);
        let targets = image.directories(own_id).iter().filter(|it| {
            it.state == DiskState::Healthy && !image.is_directory_cordoned(own_id, &it.path)
        });
        let targets = Vec::from_iter(targets.map(|it| it.id));
        let possible = || {
            image
                .pending_directory_moves(own_id)
                .filter(|(id, to)| targets.contains(to) && is_movable(shard, &image, *id))
        };
        let (id, to) = possible().find(|it| self.retry_at(it.0).is_none()).or_else(|| {
            possible()
                .min_by_key(|it| self.retry_at(it.0))
                .filter(|it| self.retry_at(it.0) <= Some(shard.world.now()))
        })?;
        Some((id, shard.node.directories.iter().position(|it| *it == to)?))
    }

    /// `None` unless the replica's last move has failed.
    fn retry_at(&self, id: TopicPartition) -> Option<Nanos> {
        self.attempts.get(&id).filter(|it| !it.1.is_zero()).map(|(at, backoff)| *at + *backoff)
    }

    /// Whether the balancer may move a replica.
    fn is_free(&self, shard: &Shard, image: &Image, id: TopicPartition) -> bool {
        self.retry_at(id).map_or(!self.attempts.contains_key(&id), |it| it <= shard.world.now())
            && !shard.view.moves.active.borrow().contains_key(&id)
            && is_movable(shard, image, id)
            && image.partition(id.topic, id.index).is_some_and(|it| it.target.is_empty())
    }

    async fn relieve_shard(
        &mut self,
        shard: &Rc<Shard>,
        elapsed: Duration,
    ) -> Option<LocalMove<TopicPartition>> {
        let before = std::mem::replace(&mut self.samples, sample_shards(shard).await);
        let image = shard.view.image();
        self.overloaded.resize(before.len(), 0);
        let mut loads = Vec::new();
        for (index, (after, before)) in self.samples.iter().zip(&before).enumerate() {
            let busy = after.busy.saturating_sub(before.busy).div_duration_f64(elapsed);
            self.overloaded[index] =
                if busy > local::BUSY_MAX { self.overloaded[index] + 1 } else { 0 };
            let (directory, is_overloaded) = (
                shard.config.directory_of(ShardId(index as u16)),
                self.overloaded[index] >= OVERLOADED_PERIODS,
            );
            let mut load =
                ShardLoad { directory, busy, is_overloaded, traffic: 0, replicas: Vec::new() };
            let is_random = shard.config.tuning.moves_at_random;
            if is_random {
                (load.busy, load.is_overloaded) = ((shard.world.random() % 2) as f64, true);
            }
            for (count, (id, (size, led))) in
                after.logs.iter().filter(|_| is_overloaded || is_random).enumerate()
            {
                let Some((old_size, old_led)) = before.logs.get(id) else { continue };
                let (to, from) = led.zip(*old_led).unwrap_or((*size, *old_size));
                let traffic = to.saturating_sub(from);
                load.traffic += traffic;
                if traffic > 0
                    && self.is_free(shard, &image, *id)
                    && image.replica_disk_state(shard.node.broker_id, *id).is_writable()
                {
                    load.replicas.push((*id, traffic));
                }
                shard.world.yield_after(count).await;
            }
            loads.push(load);
        }
        local::between_shards(&loads)
    }

    async fn balance_directories(
        &self,
        shard: &Rc<Shard>,
        settings: &Settings,
    ) -> Option<LocalMove<TopicPartition>> {
        let (statuses, samples) = (disk::statuses(shard).await, sample_shards(shard).await);
        let (image, own_id, mut loads) = (shard.view.image(), shard.node.broker_id, Vec::new());
        for ((status, _), path) in statuses.iter().zip(shard.config.log_dirs()) {
            loads.push(DirectoryLoad {
                capacity: if status.state < DiskState::Stalled {
                    status.space.total_bytes
                } else {
                    0
                },
                used: status.space.total_bytes.saturating_sub(status.space.free_bytes),
                replica_bytes: 0,
                can_receive: status.state == DiskState::Healthy
                    && !image.is_directory_cordoned(own_id, &path.to_string_lossy()),
                replicas: Vec::new(),
            });
        }
        let mut min_imbalance_bytes = settings
            .min_imbalance_bytes
            .filter(|_| image.pending_directory_moves(own_id).next().is_none());
        for (owner, sample) in ShardId::all(samples.len()).zip(samples) {
            let directory = shard.config.directory_of(owner);
            for (count, (id, (size, _))) in sample.logs.into_iter().enumerate() {
                loads[directory].replica_bytes += size;
                if self.is_free(shard, &image, id) {
                    loads[directory].replicas.push((
                        id,
                        size,
                        image.requested_directory(own_id, id).is_some(),
                    ));
                }
                // A disk that is being refilled is not as empty as it looks.
                if image
                    .partition(id.topic, id.index)
                    .is_some_and(|it| it.leader.is_some() && !it.in_sync.contains(&own_id))
                {
                    min_imbalance_bytes = None;
                }
                shard.world.yield_after(count).await;
            }
        }
        shard
            .world
            .blocking(move || local::between_directories(&loads, min_imbalance_bytes))
            .await
            .ok()?
    }

    /// Returns whether the move succeeded.
    async fn perform(&mut self, shard: &Rc<Shard>, next: Move, reason: &str) -> bool {
        let (state, directory) = (&shard.view.moves, shard.config.directory_of(next.to));
        state.active.borrow_mut().insert(next.id, (directory, 0));
        let dirs =
            [next.from, next.to].map(|it| &shard.config.log_dirs()[shard.config.directory_of(it)]);
        let (topic, partition) =
            (shard.view.image().topic(next.id.topic).map(|it| it.name.to_string()), next.id.index);
        let (count, [from, to]) = match dirs[0] == dirs[1] {
            true => (Count::ShardMoves, [next.from, next.to].map(|it| format!("shard {it}"))),
            false => (Count::DirectoryMoves, dirs.map(|it| it.display().to_string())),
        };
        tracing::info!(topic, %partition, from, to, reason, "moving a replica within the broker");
        let result = match dirs[0] == dirs[1] {
            true => handover::to_shard(shard, next).await,
            false => copy::to_directory(shard, next).await,
        };
        state.active.borrow_mut().remove(&next.id);
        self.previous = result.is_ok().then_some(next);
        let backoff = match result {
            Ok(pause) => {
                shard.metrics.add(count, 1);
                state.errors.borrow_mut().remove(&directory);
                tracing::info!(topic, %partition, to, paused_ms = pause.as_millis(), "moved a replica within the broker");
                Duration::ZERO
            }
            Err(error @ MoveError::Cancelled) => {
                tracing::info!(topic, %partition, from, to, reason = %error, "cancelled a move within the broker");
                TICK_MAX
            }
            Err(error) => {
                shard.metrics.add(Count::LocalMoveErrors, 1);
                state.errors.borrow_mut().insert(directory, error.to_string());
                tracing::warn!(topic, %partition, from, to, %error, "failed to move a replica within the broker");
                let before = self.attempts.get(&next.id).map_or(Duration::ZERO, |it| it.1);
                (2 * before).clamp(RETRY_BACKOFF.0, RETRY_BACKOFF.1)
            }
        };
        self.attempts.insert(next.id, (shard.world.now(), backoff));
        backoff.is_zero()
    }
}
