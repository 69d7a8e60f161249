//! Reports the disk use, and the size and traffic of partitions, to the controller's balancer.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use metadata::balancer::{LoadReport, ReplicaLoad};
use metadata::config::Layers;
use metadata::control::Command;
use protocol::formats;
use runtime::ShardId;

use crate::shard::{Shard, disk};

/// Keeps a command from delaying the heartbeats behind it on a slow link.
const REPLICAS_PER_COMMAND: usize = 500;
/// The longest time until a change of the interval is noticed.
const TICK_MAX: Duration = Duration::from_secs(2);

/// Reports three times in each `balancer.interval.ms`, until the broker stops.
pub(super) async fn report(shard: Rc<Shard>) {
    let (mut last, mut previous_other) = (None, u64::MAX);
    while !shard.is_stopping() {
        let (interval, now) = (interval(&shard), shard.world.now());
        if interval.is_some_and(|it| last.is_none_or(|last| now.since(last) >= it)) {
            last = Some(now);
            send(&shard, &mut previous_other).await;
        }
        shard.world.sleep(interval.unwrap_or(TICK_MAX).min(TICK_MAX)).await;
    }
}

/// `None` if there is nothing to balance.
fn interval(shard: &Shard) -> Option<Duration> {
    let (image, settings) = (shard.view.image(), shard.view.described_settings.borrow());
    image.brokers().nth(1).filter(|_| image.formats() >= formats::BALANCER)?;
    let layers =
        Layers::new(&image, None, settings.as_ref().unwrap_or(&shard.config.kafka_settings));
    Some(Duration::from_millis(layers.number("balancer.interval.ms")?) / 3)
}

async fn send(shard: &Rc<Shard>, previous_other: &mut u64) {
    let (space, mut replicas, mut bytes) =
        (disk::total_space(&disk::statuses(shard).await), Vec::new(), 0);
    for id in ShardId::all(shard.count()) {
        let Ok((loads, total)) = shard.on(id, measure).await else { return };
        replicas.extend(loads);
        bytes += total;
    }
    // The files of a removed replica take a moment to delete, and must not cause another move.
    let other = space.total_bytes.saturating_sub(space.free_bytes).saturating_sub(bytes);
    let other_bytes = other.min(std::mem::replace(previous_other, other));
    let parts = replicas.chunks(REPLICAS_PER_COMMAND).chain(replicas.is_empty().then_some(&[][..]));
    for part in parts {
        let (broker, capacity_bytes) = (shard.node.broker_id, space.total_bytes);
        let report = LoadReport { broker, capacity_bytes, other_bytes, replicas: part.to_vec() };
        if let Err(error) = shard.decide(Command::ReportLoad(report)).await {
            return tracing::debug!(%error, "the load was not reported");
        }
    }
}

/// The loads to report from this shard, and the size of all its replicas.
async fn measure(shard: Rc<Shard>) -> (Vec<ReplicaLoad>, u64) {
    let (image, own_id) = (shard.view.image(), shard.node.broker_id);
    let led = shard.partitions().into_iter().map(|it| (it.id, it.traffic.bytes()));
    let traffic: BTreeMap<_, _> = shard.world.collect(led).await.into_iter().collect();
    let (mut loads, mut total) = (Vec::new(), 0);
    for (count, log) in shard.store.logs().into_iter().enumerate() {
        shard.world.yield_after(count).await;
        let (partition, bytes) = (log.partition(), log.size_bytes());
        let Some(state) = image.partition(partition.topic, partition.index) else { continue };
        total += bytes;
        let copying = state.adding.contains(&own_id).then_some(0);
        if let Some(traffic_bytes) = traffic.get(&partition).copied().or(copying) {
            loads.push(ReplicaLoad {
                partition,
                leader_epoch: state.leader_epoch,
                bytes,
                traffic_bytes,
            });
        }
    }
    (loads, total)
}
