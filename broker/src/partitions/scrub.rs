//! Periodically verifies all data on disk, and reports replicas that have lost data.
//!
//! ```text
//!   scrub ── Log::verify ──▶ lost offsets ◀── a read finds corruption
//!                                 │ report: the controller removes the replica from the ISR
//!                                 ▼
//!            cluster/apply.rs: the replica becomes a follower, is emptied
//!            and is replicated again (`replicate/fetcher.rs`)
//! ```
//! A partition with no other replica keeps its remaining data.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use metadata::control::Command;
use protocol::TopicPartition;
use runtime::Nanos;
use runtime::recorder::Purpose;
use storage::{Log, ReadError};

use crate::shard::Shard;

/// Bytes verified per read, which bounds how long other requests wait behind the scrubber.
const PIECE_BYTES: usize = 64 << 10;
/// Interval between checks for replicas with lost data; also the minimum duration of a round.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// One pass over all logs, spread evenly over the interval so that an idle broker stays nearly
/// idle.
#[derive(Debug)]
struct Round {
    began: Nanos,
    interval: Duration,
    /// Total and completed number of reads.
    pieces: u64,
    done: u64,
}

impl Round {
    fn new(began: Nanos, interval: Duration, logs: &[Log]) -> Self {
        let pieces = logs.iter().map(|log| log.size_bytes().div_ceil(PIECE_BYTES as u64).max(1));
        Self { began, interval, pieces: pieces.sum(), done: 0 }
    }

    /// The time remaining in the interval.
    fn left(&self, now: Nanos) -> Duration {
        self.interval.saturating_sub(now.since(self.began))
    }

    /// Counts a read, and returns the pause until the next one is due.
    fn next_pause(&mut self, now: Nanos) -> Duration {
        self.done = (self.done + 1).min(self.pieces);
        let due = self.interval.mul_f64(self.done as f64 / self.pieces as f64);
        due.saturating_sub(now.since(self.began))
    }
}

/// Verifies all logs of the shard repeatedly, one round per `interval` if the store's scheduler
/// allows enough reads.
pub(crate) async fn run(shard: Rc<Shard>, interval: Duration) {
    shard.world.recorder().set_purpose(Purpose::Scrub);
    let interval = interval.max(REPORT_INTERVAL);
    while !shard.is_stopping() {
        let mut logs = shard.store.logs();
        let mut round = Round::new(shard.world.now(), interval, &logs);
        // A restart abandons the round, so start at a random log to avoid always verifying the same
        // ones.
        let first = shard.world.random() as usize % logs.len().max(1);
        logs.rotate_left(first);
        for log in logs {
            let mut at = Some(log.log_start_offset());
            while let Some(from) = at {
                at = match log.verify(from, PIECE_BYTES).await {
                    Ok(next) => next,
                    Err(ReadError::Deleted) => None,
                    Err(error) => {
                        let partition = log.partition();
                        tracing::error!(%partition, %from, %error, "failed to verify a log's checksums; skipping the rest of the log");
                        None
                    }
                };
                pause(&shard, round.next_pause(shard.world.now())).await;
                if shard.is_stopping() || shard.is_offline() {
                    return;
                }
            }
        }
        pause(&shard, round.left(shard.world.now())).await;
    }
}

/// Sleeps for `duration`, or until the broker stops.
async fn pause(shard: &Shard, duration: Duration) {
    // Both the timeout and shutdown end the pause.
    let _elapsed = shard.world.timeout(duration, shard.until_stopping()).await;
}

/// Reports to the controller the replicas that have lost data, until they are restarted, and those
/// that have no log yet.
pub(crate) async fn report(shard: Rc<Shard>) {
    while shard.world.timeout(REPORT_INTERVAL, shard.until_stopping()).await.is_err() {
        let logs = damaged_replicas(&shard);
        let Some(first) = logs.first() else { continue };
        tracing::warn!(%first, count = logs.len(), "replicas lack records; reporting the loss so that other replicas take over");
        let broker = shard.node.broker_id;
        let epoch = shard.view.image().broker(broker).map_or(-1, |it| it.epoch);
        if let Err(error) = shard.decide(Command::ReportLoss { broker, epoch, logs }).await {
            tracing::debug!(%error, "the controller was not notified; retrying");
        }
    }
}

/// Returns this broker's replicas that lack records and for which another broker is in sync. A
/// damaged replica outside the ISR is included because it could rejoin at any moment; one without a
/// log cannot.
fn damaged_replicas(shard: &Shard) -> Vec<TopicPartition> {
    let (image, own_id) = (shard.view.image(), shard.node.broker_id);
    let should_report = |id: &TopicPartition, even_outside_isr: bool| {
        image.partition(id.topic, id.index).is_some_and(|assignment| {
            let others = assignment.in_sync.iter().any(|member| *member != own_id);
            others && (even_outside_isr || assignment.in_sync.contains(&own_id))
        })
    };
    let lost = shard.store.logs().into_iter().filter(Log::has_lost_data).map(|log| log.partition());
    let missing = shard.view.missing_logs().into_iter().filter(|id| should_report(id, false));
    lost.filter(|id| should_report(id, true)).chain(missing).collect()
}

/// Returns the partitions of which this shard has the only in-sync replica and has lost records,
/// each with the offsets from the first lost one to the last.
pub(crate) fn unrepaired_losses(shard: &Shard) -> Vec<(TopicPartition, Range<i64>)> {
    let (image, own_id) = (shard.view.image(), shard.node.broker_id);
    let loss = |log: Log| {
        let (id, start) = (log.partition(), log.log_start_offset().get());
        let lost = log.lost_ranges().into_iter().filter(|it| it.end > start);
        let lost = lost.reduce(|all, it| all.start.min(it.start)..all.end.max(it.end))?;
        let is_alone = *image.partition(id.topic, id.index)?.in_sync == [own_id];
        is_alone.then_some((id, lost.start.max(start)..lost.end))
    };
    shard.store.logs().into_iter().filter_map(loss).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_is_spread_over_interval() {
        let second = Duration::from_secs(1);
        let began = Nanos::new(5_000_000_000);
        let mut round = Round { began, interval: 100 * second, pieces: 10, done: 0 };
        assert_eq!(round.next_pause(began + second), 9 * second, "a tenth of the time each");
        assert_eq!(round.next_pause(began + 50 * second), Duration::ZERO, "the round is late");
        for _ in 0..20 {
            let rest = round.next_pause(began + 99 * second);
            assert!(rest <= second, "data written during the round does not extend it: {rest:?}");
        }
        assert_eq!(round.left(began + 99 * second), second);
    }
}
