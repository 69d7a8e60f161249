//! The state of a log directory's disk: how it follows from observations, and how it is reported.
//!
//! `broker/src/cluster/link/disk.rs` makes the observations and acts on the state.

use std::rc::Rc;
use std::time::Duration;

use metadata::Image;
use metadata::record::DiskState;
use protocol::TopicPartition;
use runtime::{DiskSpace, Nanos, ShardId};

use crate::shard::{Shard, ShardCore};

/// The disk is stalled if a write has made no progress for this long.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(5);
/// The disk is almost full at this percentage of used space, and until it falls to the second.
const LOW_PERCENT: (u64, u64) = (90, 88);
/// Records are rejected below this free space, as a divisor of the size and a cap in bytes. The
/// rest is left for flushes, metadata and other processes.
const FULL_BELOW: (u64, u64) = (100, 256 << 20);
/// After that, records are accepted again from this free space on.
const RESUME_FROM: (u64, u64) = (25, 1 << 30);
/// How long a disk must work before the broker rejoins. The time doubles, up to the maximum,
/// whenever the disk fails again within [`RELAPSE_WITHIN`].
const REJOIN_DELAY_MIN: Duration = Duration::from_secs(2);
const REJOIN_DELAY_MAX: Duration = Duration::from_secs(32);
const RELAPSE_WITHIN: Duration = Duration::from_secs(60);

/// The state of a shard's disk. Shard 0 updates every shard's copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct DiskStatus {
    pub(crate) state: DiskState,
    pub(crate) space: DiskSpace,
    /// Whether the broker has just given up leaderships because of its disk. Produce requests are
    /// then rejected without delay, so that their clients find the new leaders.
    pub(crate) is_redirecting: bool,
}

impl DiskStatus {
    /// Describes the problem, or returns `None` if the disk is healthy.
    pub(crate) fn reason(&self) -> Option<String> {
        let DiskSpace { free_bytes, total_bytes } = self.space;
        let free = format!("{} of {} MiB are free", free_bytes >> 20, total_bytes >> 20);
        Some(match self.state {
            DiskState::Healthy => return None,
            DiskState::Low => format!("the disk is almost full: {free}"),
            DiskState::Full => {
                let wanted = threshold(self.space, RESUME_FROM).div_ceil(1 << 20);
                format!("the disk is full: {free}, and {wanted} MiB are needed to resume")
            }
            DiskState::Stalled => {
                format!("the disk is stalled: a write took over {} s", STALLED_AFTER.as_secs())
            }
            DiskState::Failed => "the disk has failed: a write or a sync returned an error".into(),
        })
    }
}

fn threshold(space: DiskSpace, (divisor, cap): (u64, u64)) -> u64 {
    (space.total_bytes / divisor).min(cap)
}

/// What the shards have observed since the previous check.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Observation {
    pub(crate) space: DiskSpace,
    pub(crate) is_fenced: bool,
    /// A flush has failed because the file system is full.
    pub(crate) is_flush_out_of_space: bool,
    pub(crate) is_stalled: bool,
}

/// Derives the disk state from observations, with hysteresis so that leadership does not move back
/// and forth.
#[derive(Debug, Default)]
pub(crate) struct DiskClassifier {
    state: DiskState,
    is_low: bool,
    is_out_of_space: bool,
    last_fault: Option<Nanos>,
    rejoin_delay: Duration,
}

impl DiskClassifier {
    /// Whether appends must be rejected for lack of space. Unlike the state, this ends as soon as
    /// there is enough space.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.is_out_of_space
    }

    /// Processes an observation and returns the state.
    pub(crate) fn update(&mut self, now: Nanos, observed: Observation) -> DiskState {
        let DiskSpace { free_bytes, total_bytes } = observed.space;
        let needed = if self.is_out_of_space { RESUME_FROM } else { FULL_BELOW };
        self.is_out_of_space =
            observed.is_flush_out_of_space || free_bytes < threshold(observed.space, needed);
        let percent = if self.is_low { LOW_PERCENT.1 } else { LOW_PERCENT.0 };
        self.is_low = total_bytes > 0 && free_bytes <= total_bytes / 100 * (100 - percent);
        let fault = [
            (observed.is_fenced, DiskState::Failed),
            (self.is_out_of_space, DiskState::Full),
            (observed.is_stalled, DiskState::Stalled),
        ];
        let since_fault = self.last_fault.map_or(Duration::MAX, |at| now.since(at));
        if let Some((_, state)) = fault.into_iter().find(|(applies, _)| *applies) {
            if self.state.is_writable() {
                let is_relapse = since_fault < self.rejoin_delay + RELAPSE_WITHIN;
                let delay = if is_relapse { 2 * self.rejoin_delay } else { REJOIN_DELAY_MIN };
                self.rejoin_delay = delay.min(REJOIN_DELAY_MAX);
            }
            (self.state, self.last_fault) = (state, Some(now));
        } else if since_fault >= self.rejoin_delay {
            self.state = if self.is_low { DiskState::Low } else { DiskState::Healthy };
        }
        self.state
    }
}

impl Shard {
    pub(crate) fn has_several_directories(&self) -> bool {
        self.node.directories.len() > 1
    }

    /// Whether this shard's directory has failed, and the broker continues with its others.
    pub(crate) fn is_offline(&self) -> bool {
        self.has_several_directories() && self.store.fenced().is_some()
    }

    /// The position of the directory to which `image` assigns a replica, if that is configured.
    pub(crate) fn assigned_directory(&self, image: &Image, id: TopicPartition) -> Option<usize> {
        let Some(assigned) = image.directory_of(self.node.broker_id, id) else { return Some(0) };
        self.node.directories.iter().position(|it| *it == assigned)
    }

    /// Whether a produce request must wait for this shard's store before it is routed. One bad disk
    /// must not delay the records for the others.
    pub(crate) fn delays_producers(&self) -> bool {
        !self.store.has_capacity()
            && (!self.has_several_directories() || self.disk.get().state.is_writable())
    }
}

/// The status of each log directory, with the description of its problem.
pub(crate) async fn statuses(shard: &Rc<Shard>) -> Vec<(DiskStatus, Option<String>)> {
    let mut all = Vec::new();
    for id in ShardId::all(shard.node.directories.len()) {
        let status = shard.on(id, |first: Rc<Shard>| async move {
            let (status, dir) = (first.disk.get(), first.store.dir().display());
            match first.store.fenced() {
                Some(fence)
                    if !first.has_several_directories() && status.state == DiskState::Failed =>
                {
                    (status, Some(format!("the disk has failed: {}", fence.error)))
                }
                _ if !first.has_several_directories() => (status, status.reason()),
                Some(fence) => (
                    DiskStatus { state: DiskState::Failed, ..DiskStatus::default() },
                    Some(format!("{dir} is offline: {}", fence.error)),
                ),
                None => (status, status.reason().map(|it| format!("{dir}: {it}"))),
            }
        });
        all.push(status.await.unwrap_or_default());
    }
    all
}

/// The directories that the metadata lists for this broker, but its configuration does not.
pub(crate) fn unconfigured<'a>(
    shard: &'a Shard,
    image: &'a Image,
) -> impl Iterator<Item = &'a metadata::directories::LogDirectory> {
    image
        .directories(shard.node.broker_id)
        .iter()
        .filter(|it| !shard.node.directories.contains(&it.id))
}

/// The space of the directories that are online.
pub(crate) fn total_space(statuses: &[(DiskStatus, Option<String>)]) -> DiskSpace {
    let spaces = statuses.iter().map(|it| it.0.space);
    DiskSpace {
        free_bytes: spaces.clone().map(|it| it.free_bytes).sum(),
        total_bytes: spaces.map(|it| it.total_bytes).sum(),
    }
}

/// Explains to a producer why this broker's store has no capacity, if its disk is the cause.
pub(crate) fn capacity_message(shard: &Shard) -> Option<String> {
    let state = if shard.store.is_disk_full() { DiskState::Full } else { shard.disk.get().state };
    (!state.is_writable())
        .then(|| format!("the disk of broker {} is {state}", shard.node.broker_id))
}

/// Explains to a producer why a partition has too few in-sync replicas, if a disk is the cause.
pub(crate) fn too_few_replicas_message(shard: &ShardCore, id: TopicPartition) -> Option<String> {
    let image = shard.view.image();
    let replicas = image.partition(id.topic, id.index)?.replicas.iter();
    let (broker, state) = replicas
        .map(|it| (it, image.replica_disk_state(*it, id)))
        .find(|(_, state)| !state.is_writable())?;
    Some(format!("too few replicas are in sync: the disk of broker {broker} is {state}"))
}

/// Adds the disk metrics to a scrape. Several directories are distinguished by the label `dir`.
pub(crate) fn collect(shard: &Shard, page: &mut openmetrics::Page) {
    let Some(dir) = shard.config.log_dirs().get(shard.id.index()).map(|it| it.display()) else {
        return;
    };
    let labels = &[("dir", &dir as _)][..usize::from(shard.has_several_directories())];
    let DiskStatus { state, space, .. } = shard.disk.get();
    let flag = |is_set: bool| f64::from(u8::from(is_set));
    let gauges = [
        ("corelog_disk_free_bytes", "Free space for the data directory.", space.free_bytes as f64),
        ("corelog_disk_total_bytes", "Used plus free space.", space.total_bytes as f64),
        ("corelog_disk_low", "1 if the disk is almost full or full.", flag(state.needs_space())),
        ("corelog_disk_full", "1 if the disk is full.", flag(state == DiskState::Full)),
        ("corelog_disk_stalled", "1 if the disk is stalled.", flag(state == DiskState::Stalled)),
    ];
    for (name, help, value) in gauges {
        page.gauge(name, help, labels, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Nanos {
        Nanos::ZERO + Duration::from_secs(seconds)
    }

    /// A disk of 1,000 MiB.
    fn with_free(mebibytes: u64) -> Observation {
        let space = DiskSpace { free_bytes: mebibytes << 20, total_bytes: 1_000 << 20 };
        Observation { space, ..Observation::default() }
    }

    #[test]
    fn space_thresholds_have_hysteresis() {
        use DiskState::{Full, Healthy, Low};
        let mut classifier = DiskClassifier::default();
        let steps = [
            (101, Healthy),
            (100, Low),
            (119, Low),
            (121, Healthy),
            (10, Low),
            (9, Full),
            (39, Full),
            (40, Low),
            (10, Low),
        ];
        for (minute, (free, expected)) in (0..).zip(steps) {
            assert_eq!(classifier.update(at(60 * minute), with_free(free)), expected, "{free} MiB");
            assert_eq!(classifier.is_out_of_space(), expected == Full);
        }
    }

    #[test]
    fn file_system_without_a_size_is_full_only_when_a_flush_fails() {
        let mut classifier = DiskClassifier::default();
        assert_eq!(classifier.update(at(0), Observation::default()), DiskState::Healthy);
        let failed = Observation { is_flush_out_of_space: true, ..Observation::default() };
        assert_eq!(classifier.update(at(1), failed), DiskState::Full);
    }

    #[test]
    fn rejoining_takes_longer_after_each_relapse() {
        let mut classifier = DiskClassifier::default();
        let stalled = Observation { is_stalled: true, ..with_free(500) };
        let mut now = 0;
        for (pause, delay) in [(0, 2), (1, 4), (59, 8), (1, 16), (1, 32), (1, 32), (60, 2)] {
            now += pause;
            assert_eq!(classifier.update(at(now), stalled), DiskState::Stalled);
            now += delay;
            assert_eq!(classifier.update(at(now - 1), with_free(500)), DiskState::Stalled);
            assert_eq!(classifier.update(at(now), with_free(500)), DiskState::Healthy);
        }
    }
}
