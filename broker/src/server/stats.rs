//! Statistics by topic, group and shard, for `/metrics` and for Inspect.
//!
//! Shard 0 samples the load of every shard each second, and topics and groups every 10 s. Work
//! that grows with the number of partitions or groups yields after each item.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use inspect::shards::{JournalStats, ShardStats};
use runtime::{Nanos, ShardId, TaskClass};
use storage::StoreStats;

use crate::shard::Shard;
use crate::shard::metrics::Count;
use crate::shard::metrics::history::{STEP_SECONDS, SUBJECTS_MAX};
use crate::shard::metrics::traffic::Totals;

pub(crate) mod lag;
mod positions;
pub(crate) mod topics;

/// How long the history waits for other brokers' high watermarks.
const LAG_WAIT: Duration = Duration::from_secs(2);

/// Starts recording the history. Called on shard 0.
pub(crate) fn start(shard: &Rc<Shard>) {
    shard.metrics.samples.history.borrow_mut().since_ms = shard.world.wall_ms();
    shard.world.spawn(TaskClass::Serve, record_load(Rc::clone(shard)));
    shard.world.spawn(TaskClass::Serve, record_topics_and_groups(Rc::clone(shard)));
}

/// Runs `work` and records the most CPU time that it uses between two yields.
pub(crate) async fn timed<T>(shard: &Shard, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|context| {
        let before = shard.world.cpu_time();
        let polled = work.as_mut().poll(context);
        let took = shard.world.cpu_time().saturating_sub(before);
        shard.metrics.samples.step_max.update(|longest| longest.max(took));
        polled
    })
    .await
}

/// Keeps the `count` rows with the highest `weight`, in no particular order. Returns the number of
/// rows removed.
pub(crate) async fn keep_highest<T>(
    shard: &Shard,
    rows: &mut Vec<T>,
    count: usize,
    weight: impl Fn(&T) -> f64,
) -> usize {
    let excess = rows.len().saturating_sub(count);
    if excess > 0 {
        shard.world.yield_now().await;
        rows.select_nth_unstable_by(count, |a, b| weight(b).total_cmp(&weight(a)));
    }
    while rows.len() > count {
        rows.pop();
        shard.world.yield_if_needed().await;
    }
    excess
}

/// Sleeps until the wall clock reaches the next multiple of `step` seconds, and returns that time
/// in seconds since the Unix epoch.
async fn next_step(shard: &Shard, step: i64) -> i64 {
    // The margin keeps a timer that fires slightly early from repeating a step.
    let now_ms = shard.world.wall_ms();
    let second = ((now_ms + 100).div_euclid(step * 1_000) + 1) * step;
    shard.world.sleep(Duration::from_millis((second * 1_000 - now_ms).unsigned_abs())).await;
    second
}

/// A shard's cumulative counts at one time.
#[derive(Clone, Copy)]
struct Counts {
    at: Nanos,
    cpu_time: Duration,
    traffic: Totals,
    requests: u64,
    errors: u64,
    store: StoreStats,
    connections: usize,
    partitions: usize,
}

impl Counts {
    fn of(shard: &Shard) -> Self {
        let metrics = &shard.metrics;
        Self {
            at: shard.world.now(),
            cpu_time: shard.world.cpu_time(),
            traffic: Totals {
                bytes_in: metrics.get(Count::ProduceBytes),
                records_in: metrics.get(Count::ProduceRecords),
                bytes_out: metrics.get(Count::FetchBytes),
            },
            requests: metrics.get(Count::Requests),
            errors: metrics.apis.errors(),
            store: shard.store.stats(),
            connections: shard.network.connections.len(),
            partitions: shard.partition_count(),
        }
    }

    /// The load since `earlier`, and the errors per second.
    fn load(&self, earlier: &Self, shard: usize) -> (ShardStats, f64) {
        let elapsed = self.at.since(earlier.at);
        let seconds = elapsed.as_secs_f64().max(1e-3);
        let more = |count: fn(&Self) -> u64| count(self).saturating_sub(count(earlier)) as f64;
        let writes = more(|it| it.store.groups);
        let stats = ShardStats {
            shard,
            busy: (self.cpu_time.saturating_sub(earlier.cpu_time).as_secs_f64() / seconds).min(1.0),
            connections: self.connections,
            partitions: self.partitions,
            requests: more(|it| it.requests) / seconds,
            rates: self.traffic.rates(earlier.traffic, elapsed),
            journal: JournalStats {
                writes: writes / seconds,
                bytes: more(|it| it.store.journal_bytes) / seconds,
                write_seconds: more(|it| it.store.group_nanos) / 1e9 / writes.max(1.0),
                stalls: self.store.ring_stalls,
                unflushed_bytes: self.store.unflushed_bytes,
            },
            hottest: Vec::new(),
        };
        (stats, more(|it| it.errors) / seconds)
    }
}

async fn record_load(shard: Rc<Shard>) {
    let (mut previous, mut second) = (Vec::new(), None);
    while !shard.is_stopping() {
        let (mut counts, mut loads, mut sums) = (Vec::new(), Vec::new(), [0.0; 5]);
        for id in ShardId::all(shard.count()) {
            let read = shard.on(id, |shard| async move { Counts::of(&shard) });
            let Ok(now) = read.await else { return };
            let (load, errors) = now.load(previous.get(id.index()).unwrap_or(&now), id.index());
            let rates = load.rates;
            let values = [rates.bytes_in, rates.records_in, rates.bytes_out, load.requests, errors];
            sums.iter_mut().zip(values).for_each(|(sum, value)| *sum += value as f32);
            counts.push(now);
            loads.push(load);
        }
        previous = counts;
        shard.metrics.samples.loads.replace(loads);
        if let Some(second) = second {
            shard.metrics.samples.history.borrow_mut().record_broker(second, sums);
        }
        second = Some(next_step(&shard, 1).await);
    }
}

async fn record_topics_and_groups(shard: Rc<Shard>) {
    let mut sampled_at = shard.world.now();
    loop {
        let second = next_step(&shard, STEP_SECONDS).await;
        if shard.is_stopping() {
            return;
        }
        let elapsed =
            shard.world.now().since(std::mem::replace(&mut sampled_at, shard.world.now()));
        timed(&shard, record_topics(&shard, second, elapsed)).await;
        timed(&shard, record_groups(&shard, second)).await;
    }
}

async fn record_topics(shard: &Rc<Shard>, second: i64, elapsed: Duration) {
    let (image, mut points) = (shard.view.image(), Vec::new());
    for (id, rates) in topics::sample(shard, elapsed).await {
        if let Some(topic) = image.topic(id) {
            let values = [rates.bytes_in, rates.records_in, rates.bytes_out].map(|it| it as f32);
            points.push((topic.name.to_string(), values));
        }
        shard.world.yield_if_needed().await;
    }
    keep_highest(shard, &mut points, SUBJECTS_MAX, |(_, it)| f64::from(it[0] + it[2])).await;
    shard.metrics.samples.history.borrow_mut().topics.record(second, points);
}

async fn record_groups(shard: &Rc<Shard>, second: i64) {
    let mut points = Vec::new();
    for group in lag::groups(shard, LAG_WAIT).await.groups {
        let values = [group.lag() as f32, group.lag_seconds() as f32];
        if values[0] > 0.0 {
            points.push((group.id, values));
        }
        shard.world.yield_if_needed().await;
    }
    keep_highest(shard, &mut points, SUBJECTS_MAX, |(_, it)| f64::from(it[0])).await;
    shard.metrics.samples.history.borrow_mut().groups.record(second, points);
}
