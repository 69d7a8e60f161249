//! Reports where this broker's logs of partitions without a leader end, so that the controller can
//! elect the most complete one: after a quorum recovery (`metadata::recovery`), or uncleanly.

use std::rc::Rc;
use std::time::Duration;

use metadata::Partition;
use metadata::control::{Command, LogEnd};
use metadata::recovery::{awaits_log_ends, generation, missing_brokers};
use metadata::topic_name::is_internal;
use protocol::{BrokerId, LeaderEpoch, TopicPartition};
use runtime::ShardId;
use storage::Log;

use crate::coordinators::transactions::marker_file;
use crate::shard::Shard;

/// Reports are repeated, because a new controller has none of them.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Keeps a command from delaying the heartbeats behind it on a slow link.
const LOGS_PER_COMMAND: usize = 500;
/// Number of reports between two warnings.
const WARNING_PERIOD: u32 = 30;

/// Runs until no partition waits any more. A later recovery restarts the broker.
pub(super) async fn report(shard: Rc<Shard>) {
    // No transaction coordinator may be elected while markers that it deferred are missing.
    while !shard.is_stopping() && !marker_file::recover(&shard).await {
        shard.world.sleep(REPORT_INTERVAL).await;
    }
    for round in 1_u32.. {
        let image = shard.view.image();
        if shard.is_stopping() || generation(image.version().get()) == 0 {
            return;
        }
        let partitions = image.topics().flat_map(|topic| &topic.partitions);
        let waiting = partitions.filter(|it| awaits_log_ends(it)).count();
        if waiting == 0 {
            // A deleted topic needs its first election when it is restored.
            if !image.deleted_topics().flat_map(|it| &it.topic.partitions).any(awaits_log_ends) {
                return;
            }
            shard.world.sleep(REPORT_INTERVAL).await;
            continue;
        }
        if round.is_multiple_of(WARNING_PERIOD) && image.balancer().awaits_survivor {
            tracing::warn!(
                partitions = waiting,
                "after a quorum recovery, only empty brokers have started; start one that has its data, or repeat the recovery with all brokers in --lost-brokers"
            );
        } else if round.is_multiple_of(WARNING_PERIOD) {
            tracing::warn!(
                partitions = waiting,
                missing_brokers = ?Vec::from_iter(missing_brokers(&image).map(BrokerId::get)),
                "after a quorum recovery, partitions stay offline until all brokers have \
                 restarted with all their directories; see docs/user/runbooks/lost-quorum.md"
            );
        }
        // Until the object store has been read, any other topic may turn out to be tiered.
        let only_internal = !shard.tiering.is_rolled_forward.get();
        send(&shard, &collect(&shard, awaits_log_ends, only_internal).await).await;
        shard.world.sleep(REPORT_INTERVAL).await;
    }
}

/// Reports the logs among which an unclean election would choose, until the broker stops.
pub(super) async fn report_leaderless(shard: Rc<Shard>) {
    let is_leaderless =
        |it: &Partition| it.leader.is_none() && it.replicas.len() > 1 && !awaits_log_ends(it);
    let (mut version, mut is_needed) = (None, false);
    while !shard.is_stopping() {
        let image = shard.view.image();
        if version.replace(image.version()) != Some(image.version()) {
            // From this level on, the elections after a recovery wait for every broker to register
            // again, so they never use these reports.
            is_needed = image.formats() >= protocol::formats::BALANCER
                && image.topics().flat_map(|topic| &topic.partitions).any(is_leaderless);
        }
        drop(image);
        if is_needed {
            let mut logs = missing_logs(&shard, is_leaderless);
            logs.extend(collect(&shard, is_leaderless, false).await);
            send(&shard, &logs).await;
        }
        shard.world.sleep(REPORT_INTERVAL).await;
    }
}

/// Returns the log ends of all shards.
async fn collect(
    shard: &Rc<Shard>,
    is_wanted: fn(&Partition) -> bool,
    only_internal: bool,
) -> Vec<LogEnd> {
    let mut all = Vec::new();
    for id in ShardId::all(shard.count()) {
        let ends = shard.on(id, move |target_shard: Rc<Shard>| async move {
            log_ends(&target_shard, is_wanted, only_internal)
        });
        all.extend(ends.await.unwrap_or_default());
    }
    all
}

async fn send(shard: &Rc<Shard>, logs: &[LogEnd]) {
    for logs in logs.chunks(LOGS_PER_COMMAND) {
        let command = Command::ReportLogEnds { broker: shard.node.broker_id, logs: logs.to_vec() };
        if let Err(error) = shard.decide(command).await {
            tracing::warn!(%error, "failed to report log end offsets; retrying");
        }
    }
}

/// Describes the replicas whose logs could not be created as empty, so that no election waits.
fn missing_logs(shard: &Shard, is_wanted: fn(&Partition) -> bool) -> Vec<LogEnd> {
    let (image, broker) = (shard.view.image(), shard.node.broker_id);
    let empty = |partition: TopicPartition| {
        image.partition(partition.topic, partition.index).filter(|it| is_wanted(it))?;
        Some(LogEnd {
            partition,
            broker,
            broker_epoch: image.broker(broker)?.epoch,
            leader_epoch: LeaderEpoch::ZERO,
            begun_epoch: LeaderEpoch::ZERO,
            last_epoch: LeaderEpoch::ZERO,
            tail_start: 0,
            start: 0,
            end: 0,
            is_intact: false,
        })
    };
    shard.view.missing_logs().into_iter().filter_map(empty).collect()
}

fn log_ends(shard: &Shard, is_wanted: fn(&Partition) -> bool, only_internal: bool) -> Vec<LogEnd> {
    let (image, broker) = (shard.view.image(), shard.node.broker_id);
    let Some(registration) = image.broker(broker) else { return Vec::new() };
    let reports_start = image.formats() >= protocol::formats::REPLICATED_LOG_START;
    let reports_epochs = image.formats() >= protocol::formats::LINKS;
    let is_waiting = |log: &Log| {
        let id = log.partition();
        image.partition(id.topic, id.index).is_some_and(is_wanted)
            && (!only_internal || image.topic(id.topic).is_some_and(|it| is_internal(&it.name)))
    };
    let logs = shard.store.logs().into_iter().filter(is_waiting).map(|log| {
        // An offline log cannot be read, so any other replica is a better leader.
        let is_usable = !log.is_offline();
        LogEnd {
            partition: log.partition(),
            broker,
            broker_epoch: registration.epoch,
            leader_epoch: newest_epoch(&log).filter(|_| is_usable).unwrap_or(LeaderEpoch::ZERO),
            begun_epoch: log.leader_epoch().filter(|_| reports_epochs).unwrap_or_default(),
            last_epoch: log
                .last_epoch()
                .filter(|_| reports_epochs && is_usable)
                .unwrap_or_default(),
            tail_start: if reports_epochs { tail_start(&log) } else { 0 },
            start: if reports_start { log.log_start_offset().get() } else { 0 },
            end: if is_usable { log.log_end_offset().get() } else { 0 },
            is_intact: is_usable
                && !log.has_lost_data()
                && !shard.loss.doubtful.contains(&log.partition()),
        }
    });
    logs.collect()
}

/// See [`LogEnd::tail_start`].
fn tail_start(log: &Log) -> i64 {
    let starts = log.latest_epochs(2).into_iter().map(|it| it.1);
    let last = starts.filter(|it| *it < log.log_end_offset().get()).max();
    last.unwrap_or(i64::MAX).min(log.high_watermark().get())
}

/// The newest epoch whose start is still in the log. An epoch without records counts, because its
/// leader may have committed older records in it; an epoch that was truncated away does not.
fn newest_epoch(log: &Log) -> Option<LeaderEpoch> {
    LeaderEpoch::new(log.latest_epochs(1).first()?.0)
}
