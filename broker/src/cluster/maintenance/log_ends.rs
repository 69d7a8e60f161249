//! Reports where this broker's logs end after a quorum recovery, so that the controller can elect
//! the replica with the most complete log (`metadata::recovery`).

use std::rc::Rc;
use std::time::Duration;

use metadata::Image;
use metadata::control::{Command, LogEnd};
use metadata::links::{LinkCommand, MirrorEvent};
use metadata::recovery::{awaits_log_ends, generation, missing_brokers};
use metadata::topic_name::is_internal;
use protocol::mutation::{self, Bug};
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
    let broker = shard.node.broker_id;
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
        for id in ShardId::all(shard.count()) {
            let ends = shard.on(id, move |target_shard: Rc<Shard>| async move {
                log_ends(&target_shard, only_internal)
            });
            let (logs, raises) = ends.await.unwrap_or_default();
            let logs = logs
                .chunks(LOGS_PER_COMMAND)
                .map(|it| Command::ReportLogEnds { broker, logs: it.to_vec() });
            let raises = raises
                .chunks(LOGS_PER_COMMAND)
                .map(|it| Command::Link(String::new(), LinkCommand::Report(it.to_vec())));
            for command in logs.chain(raises) {
                if let Err(error) = shard.decide(command).await {
                    tracing::warn!(%error, "failed to report log end offsets; retrying");
                }
            }
        }
        shard.world.sleep(REPORT_INTERVAL).await;
    }
}

type Raise = (TopicPartition, LeaderEpoch, MirrorEvent);

/// Returns a request to raise a mirror partition's leader epoch if its log has begun a higher one.
/// The election chooses its epoch from those of the batches, which in a mirror are the source's.
fn raise(image: &Image, log: &Log) -> Option<Raise> {
    let (id, begun) = (log.partition(), log.leader_epoch()?);
    let waiting =
        image.links().partition(id).and(image.partition(id.topic, id.index))?.leader_epoch;
    let is_behind = waiting < begun && !mutation::on(Bug::StandbyEpochLowered);
    is_behind.then_some((id, waiting, MirrorEvent::RaiseEpoch(begun)))
}

fn log_ends(shard: &Shard, only_internal: bool) -> (Vec<LogEnd>, Vec<Raise>) {
    let (image, broker) = (shard.view.image(), shard.node.broker_id);
    let Some(registration) = image.broker(broker) else { return Default::default() };
    let reports_start = image.formats() >= protocol::formats::REPLICATED_LOG_START;
    let reports_epochs = image.formats() >= protocol::formats::LINKS;
    let is_waiting = |log: &Log| {
        let id = log.partition();
        image.partition(id.topic, id.index).is_some_and(awaits_log_ends)
            && (!only_internal || image.topic(id.topic).is_some_and(|it| is_internal(&it.name)))
    };
    let waiting = Vec::from_iter(shard.store.logs().into_iter().filter(is_waiting));
    let logs = waiting.iter().filter(|log| raise(&image, log).is_none()).map(|log| {
        // An offline log cannot be read, so any other replica is a better leader.
        let is_usable = !log.is_offline();
        LogEnd {
            partition: log.partition(),
            broker,
            broker_epoch: registration.epoch,
            leader_epoch: newest_epoch(log).filter(|_| is_usable).unwrap_or(LeaderEpoch::ZERO),
            begun_epoch: log.leader_epoch().filter(|_| reports_epochs).unwrap_or_default(),
            last_epoch: log
                .last_epoch()
                .filter(|_| reports_epochs && is_usable)
                .unwrap_or_default(),
            start: if reports_start { log.log_start_offset().get() } else { 0 },
            end: if is_usable { log.log_end_offset().get() } else { 0 },
            is_intact: is_usable
                && log.lost_ranges().is_empty()
                && !shard.loss.doubtful.contains(&log.partition()),
        }
    });
    (logs.collect(), waiting.iter().filter_map(|log| raise(&image, log)).collect())
}

/// The newest epoch whose start is still in the log. An epoch without records counts, because its
/// leader may have committed older records in it; an epoch that was truncated away does not.
fn newest_epoch(log: &Log) -> Option<LeaderEpoch> {
    LeaderEpoch::new(log.latest_epochs(1).first()?.0)
}
