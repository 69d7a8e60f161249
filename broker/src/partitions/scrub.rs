//! Reads everything that is on disk now and then, and gives up replicas in which something is lost.
//!
//! ```text
//!   scrub ── Log::verify ──▶ lost offsets ◀── a reader meets damage
//!                                 │ report: the cluster counts on this replica no more
//!                                 ▼
//!            cluster/apply.rs: it follows another leader, begins anew, and is copied (`replicate/fetcher.rs`)
//! ```
//! A partition that is nowhere else keeps what is left of it.

use std::rc::Rc;
use std::time::Duration;

use metadata::control::Command;
use protocol::TopicPartition;
use runtime::Nanos;
use storage::{Log, ReadError};

use crate::shard::Shard;

/// Bytes read at a time: requests behind it wait for no more than that.
const PIECE_BYTES: usize = 64 << 10;
/// A rest is at least as long as the work before it times this: 2 % of the time is work at most.
const REST_FACTOR: u32 = 49;
const REST_MAX: Duration = Duration::from_millis(200);
/// How often it is looked whether a replica has lost something, and the shortest round.
const REPORT_EVERY: Duration = Duration::from_secs(1);

/// A round over all logs, spread over its time: an idle broker is to be idle.
#[derive(Debug)]
struct Round {
    began: Nanos,
    interval: Duration,
    /// Pieces there are, and those that were read.
    pieces: u64,
    done: u64,
}

impl Round {
    fn new(began: Nanos, interval: Duration, logs: &[Log]) -> Self {
        let pieces = logs.iter().map(|log| log.size_bytes().div_ceil(PIECE_BYTES as u64).max(1));
        Self { began, interval, pieces: pieces.sum(), done: 0 }
    }

    /// Time that is left when all is read, or none was there.
    fn left(&self, now: Nanos) -> Duration {
        self.interval.saturating_sub(now.since(self.began))
    }

    /// How long to rest after a piece that took so long: until the next one is due, if there is time.
    fn rest(&mut self, now: Nanos, work: Duration) -> Duration {
        self.done = (self.done + 1).min(self.pieces);
        let due = self.interval.mul_f64(self.done as f64 / self.pieces as f64);
        due.saturating_sub(now.since(self.began)).max((work * REST_FACTOR).min(REST_MAX))
    }
}

/// Reads all logs of the shard, again and again, a round in each `interval` if 2 % of the time are enough.
pub(crate) async fn run(shard: Rc<Shard>, interval: Duration) {
    let interval = interval.max(REPORT_EVERY);
    while !shard.is_stopping() {
        let mut logs = shard.store.logs();
        let mut round = Round::new(shard.world.now(), interval, &logs);
        // A round ends with the process: not always the same logs are to come first.
        let first = shard.world.random() as usize % logs.len().max(1);
        logs.rotate_left(first);
        for log in logs {
            let mut at = Some(log.log_start_offset());
            while let Some(from) = at {
                let since = shard.world.now();
                at = match log.verify(from, PIECE_BYTES).await {
                    Ok(next) => next,
                    Err(ReadError::Deleted) => None,
                    Err(error) => {
                        let partition = log.partition();
                        tracing::error!(%partition, %from, %error, "a log cannot be verified");
                        None
                    }
                };
                let now = shard.world.now();
                pause(&shard, round.rest(now, now.since(since))).await;
                if shard.is_stopping() {
                    return;
                }
            }
        }
        pause(&shard, round.left(shard.world.now())).await;
    }
}

/// Waits, but not longer than the broker runs.
async fn pause(shard: &Shard, rest: Duration) {
    // The other outcome is that the broker stops.
    let _elapsed = shard.world.timeout(rest, shard.until_stopping()).await;
}

/// Tells the controller of replicas that lost something, until they have begun anew, and of those that have no log yet.
pub(crate) async fn report(shard: Rc<Shard>) {
    while shard.world.timeout(REPORT_EVERY, shard.until_stopping()).await.is_err() {
        let logs = unsound(&shard);
        let Some(first) = logs.first() else { continue };
        tracing::warn!(%first, count = logs.len(), "replicas lack records: others are to take over");
        let broker = shard.node.broker_id;
        let epoch = shard.view.image().broker(broker).map_or(-1, |it| it.epoch);
        if let Err(error) = shard.decide(Command::ReportLoss { broker, epoch, logs }).await {
            tracing::debug!(%error, "the controller was not notified; retrying");
        }
    }
}

/// Replicas here that lack records, where another broker's is in sync. Those that are not in sync themselves could join at
/// any moment, unless they have no log.
fn unsound(shard: &Shard) -> Vec<TopicPartition> {
    let (image, ours) = (shard.view.image(), shard.node.broker_id);
    let counts = |id: &TopicPartition, without_us: bool| {
        image.partition(id.topic, id.index).is_some_and(|placed| {
            let others = placed.in_sync.iter().any(|member| *member != ours);
            others && (without_us || placed.in_sync.contains(&ours))
        })
    };
    let lost = shard.store.logs().into_iter().filter(Log::has_lost).map(|log| log.partition());
    let unmade = shard.view.unmade().into_iter().filter(|id| counts(id, false));
    lost.filter(|id| counts(id, true)).chain(unmade).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_is_spread_over_its_time_and_takes_two_percent_at_most() {
        let second = Duration::from_secs(1);
        let began = Nanos::new(5_000_000_000);
        let mut round = Round { began, interval: 100 * second, pieces: 10, done: 0 };
        let work = Duration::from_millis(1);
        assert_eq!(round.rest(began + work, work), 10 * second - work, "a tenth of the time each");
        let late = began + 50 * second;
        assert_eq!(
            round.rest(late, work),
            49 * work,
            "behind its time it hurries, but so much only"
        );
        assert_eq!(
            round.rest(late, second),
            REST_MAX,
            "one slow read is no reason for a long rest"
        );
        for _ in 0..20 {
            let rest = round.rest(began + 99 * second, work);
            assert!(
                rest <= second,
                "what was written meanwhile does not lengthen the round: {rest:?}"
            );
        }
        assert_eq!(round.left(began + 99 * second), second);
    }
}
