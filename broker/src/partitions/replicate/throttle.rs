//! Followers that are not in sync are held to a rate where an operator wants it (KIP-73), so that a large copy leaves disks
//! and network to the clients.
//!
//! Leaders alone hold back. They know both rates from the metadata: what a broker may send to such followers
//! (`leader.replication.throttled.rate`), and what one of these may receive (`follower.replication.throttled.rate`), of which
//! each of its leaders takes an equal share.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use metadata::Image;
use metadata::config::{Layers, ThrottledReplicas};
use metadata::image::ConfigMap;
use protocol::{BrokerId, TopicPartition};
use runtime::Nanos;

use crate::partitions::partition::Partition;
use crate::shard::Shard;
use crate::shard::settings;

/// Followers are told apart by their number modulo this. Those that share a place share its rate as well.
const PLACES: usize = 64;
/// However much is owed, rates may have changed after this time.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// For how long what was sent has used up the rates, in nanoseconds of [`Nanos`]. All shards of a broker share it; only copies
/// that are held back write to it.
#[derive(Debug)]
pub(crate) struct Pace {
    sent_until: AtomicU64,
    received_until: [AtomicU64; PLACES],
}

/// What holds for one follower's copy of a partition, in bytes a second; `None` is no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rates {
    sending: Option<u64>,
    receiving: Option<u64>,
}

impl Default for Pace {
    /// Nothing was sent yet.
    fn default() -> Self {
        Self {
            sent_until: AtomicU64::new(0),
            received_until: std::array::from_fn(|_| AtomicU64::new(0)),
        }
    }
}

impl Pace {
    /// How long to send nothing to `follower`, if it has had what it may have for now.
    pub(super) fn pause(&self, now: Nanos, follower: BrokerId, rates: Rates) -> Option<Duration> {
        let owed = self.places(follower, rates).map(|(until, _)| until.load(Ordering::Relaxed));
        let until = owed.max().filter(|until| *until > now.get())?;
        Some(Duration::from_nanos(until - now.get()).min(PAUSE_MAX))
    }

    /// `bytes` were sent to `follower`.
    pub(super) fn pay(&self, now: Nanos, follower: BrokerId, rates: Rates, bytes: usize) {
        for (until, rate) in self.places(follower, rates) {
            let cost = u128::from(bytes as u64) * 1_000_000_000 / u128::from(rate.max(1));
            let cost = u64::try_from(cost).unwrap_or(u64::MAX);
            let paid = |until: u64| Some(until.max(now.get()).saturating_add(cost));
            // It never refuses.
            let _before = until.fetch_update(Ordering::Relaxed, Ordering::Relaxed, paid);
        }
    }

    fn places(&self, follower: BrokerId, rates: Rates) -> impl Iterator<Item = (&AtomicU64, u64)> {
        let place = usize::try_from(follower.get()).unwrap_or(0) % PLACES;
        let sending = rates.sending.map(|rate| (&self.sent_until, rate));
        let receiving = rates.receiving.map(|rate| (&self.received_until[place], rate));
        sending.into_iter().chain(receiving)
    }
}

/// What holds for `follower`'s copy of `partition`, which is led here. `None`: it is not held back. `feeders` says how many
/// brokers the follower copies from.
pub(super) fn rates(
    shard: &Shard,
    partition: &Partition,
    follower: BrokerId,
    feeders: impl FnOnce(&Image) -> u64,
) -> Option<Rates> {
    let (config, id, broker) = (partition.config(), partition.id, shard.node.broker_id);
    let sends = config.leader_throttled.contains(id.index, broker);
    let receives = config.follower_throttled.contains(id.index, follower);
    if !sends && !receives {
        return None;
    }
    let image = shard.view.image();
    if !is_behind(&image, id, follower) {
        return None;
    }
    let unknown = ConfigMap::new();
    let own = settings::layers(shard, &image);
    let other = Layers::new(&image, follower, &unknown);
    let sending = if sends { rate(&own, "leader.replication.throttled.rate") } else { None };
    let receiving =
        if receives { rate(&other, "follower.replication.throttled.rate") } else { None };
    let receiving = receiving.map(|rate| rate / feeders(&image).max(1));
    (sending.is_some() || receiving.is_some()).then_some(Rates { sending, receiving })
}

fn rate(layers: &Layers<'_>, name: &str) -> Option<u64> {
    // As much as can be said is no limit.
    layers.number(name).filter(|rate| *rate < i64::MAX.unsigned_abs())
}

/// Whether `follower` holds the partition and is not in sync.
fn is_behind(image: &Image, id: TopicPartition, follower: BrokerId) -> bool {
    image.partition(id.topic, id.index).is_some_and(|placed| {
        placed.replicas.contains(&follower) && !placed.in_sync.contains(&follower)
    })
}

/// How many brokers lead partitions that `follower` copies at a limited rate.
pub(super) fn feeders(image: &Image, follower: BrokerId) -> u64 {
    let mut leaders = BTreeSet::new();
    for topic in image.topics() {
        let Some(text) = topic.configs.get("follower.replication.throttled.replicas") else {
            continue;
        };
        let throttled = ThrottledReplicas::parse(text);
        for (index, placed) in topic.indexed() {
            let id = TopicPartition { topic: topic.id, index };
            if throttled.contains(index, follower) && is_behind(image, id, follower) {
                leaders.extend(placed.leader);
            }
        }
    }
    leaders.len() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: i32) -> BrokerId {
        BrokerId::new(number).expect("not negative")
    }

    fn at(millis: u64) -> Nanos {
        Nanos::ZERO + Duration::from_millis(millis)
    }

    #[test]
    fn what_was_sent_is_paid_for_with_time() {
        let pace = Pace::default();
        let rates = Rates { sending: Some(1_000_000), receiving: None };
        assert_eq!(pace.pause(at(1), id(2), rates), None, "nothing was sent yet");
        pace.pay(at(1), id(2), rates, 500_000);
        assert_eq!(pace.pause(at(1), id(2), rates), Some(Duration::from_millis(500)));
        assert_eq!(pace.pause(at(401), id(3), rates), Some(Duration::from_millis(100)));
        assert_eq!(pace.pause(at(501), id(2), rates), None);
        // Time in which nothing was sent is not saved up.
        pace.pay(at(10_000), id(2), rates, 5_000_000);
        assert_eq!(pace.pause(at(10_000), id(2), rates), Some(PAUSE_MAX));
        assert_eq!(pace.pause(at(14_900), id(2), rates), Some(Duration::from_millis(100)));
    }

    #[test]
    fn each_follower_has_its_own_rate() {
        let pace = Pace::default();
        let rates = Rates { sending: None, receiving: Some(1_000) };
        pace.pay(at(0), id(2), rates, 100);
        assert_eq!(pace.pause(at(0), id(2), rates), Some(Duration::from_millis(100)));
        assert_eq!(pace.pause(at(0), id(3), rates), None);
        let unlimited = Rates { sending: None, receiving: None };
        assert_eq!(pace.pause(at(0), id(2), unlimited), None);
    }
}
