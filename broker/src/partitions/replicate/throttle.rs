//! Replication quotas for out-of-sync followers (KIP-73), so that a large catch-up leaves disk and
//! network capacity for clients.
//!
//! Only leaders throttle. They read both rates from the metadata: the rate at which a broker may
//! send to throttled followers (`leader.replication.throttled.rate`), and the rate at which such a
//! follower may receive (`follower.replication.throttled.rate`), which its leaders share equally.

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

/// Followers are tracked by broker id modulo this number. Followers in the same slot share one
/// rate.
const FOLLOWER_SLOTS: usize = 64;
/// Upper bound on one pause, because the rates may have changed by then.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The bytes sent against each rate. Shared by all shards of a broker; only throttled replication
/// writes to it.
#[derive(Debug)]
pub(crate) struct ReplicationThrottle {
    sent: RateClock,
    received: [RateClock; FOLLOWER_SLOTS],
}

/// The time, as [`Nanos`], until which the bytes already sent have used up `rate`.
#[derive(Debug, Default)]
struct RateClock {
    until: AtomicU64,
    rate: AtomicU64,
}

impl RateClock {
    /// The time at `rate`. Bytes that were sent at a low rate must not keep a raised one waiting.
    fn at_rate(&self, now: Nanos, rate: u64) -> &AtomicU64 {
        let before = self.rate.swap(rate, Ordering::Relaxed);
        if before != rate {
            let left = self.until.load(Ordering::Relaxed).saturating_sub(now.get());
            let left = u128::from(left) * u128::from(before.max(1)) / u128::from(rate.max(1));
            let left = u64::try_from(left).unwrap_or(u64::MAX);
            self.until.store(now.get().saturating_add(left), Ordering::Relaxed);
        }
        &self.until
    }
}

/// The throttle rates for one follower's replica, in bytes per second; `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rates {
    sending: Option<u64>,
    receiving: Option<u64>,
}

impl Default for ReplicationThrottle {
    /// Creates a throttle with no bytes recorded.
    fn default() -> Self {
        Self { sent: RateClock::default(), received: std::array::from_fn(|_| RateClock::default()) }
    }
}

impl ReplicationThrottle {
    /// Returns how long to pause sending to `follower`, if its rate is exceeded.
    pub(super) fn pause(&self, now: Nanos, follower: BrokerId, rates: Rates) -> Option<Duration> {
        let deadlines =
            self.limits(now, follower, rates).map(|(until, _)| until.load(Ordering::Relaxed));
        let until = deadlines.max().filter(|until| *until > now.get())?;
        Some(Duration::from_nanos(until - now.get()).min(PAUSE_MAX))
    }

    /// Records that `bytes` were sent to `follower`.
    pub(super) fn record(&self, now: Nanos, follower: BrokerId, rates: Rates, bytes: usize) {
        for (until, rate) in self.limits(now, follower, rates) {
            let cost = u128::from(bytes as u64) * 1_000_000_000 / u128::from(rate.max(1));
            let cost = u64::try_from(cost).unwrap_or(u64::MAX);
            let advance = |until: u64| until.max(now.get()).saturating_add(cost);
            until.update(Ordering::Relaxed, Ordering::Relaxed, advance);
        }
    }

    fn limits(
        &self,
        now: Nanos,
        follower: BrokerId,
        rates: Rates,
    ) -> impl Iterator<Item = (&AtomicU64, u64)> {
        let slot = usize::try_from(follower.get()).unwrap_or(0) % FOLLOWER_SLOTS;
        let sending = rates.sending.map(|rate| (self.sent.at_rate(now, rate), rate));
        let receiving = rates.receiving.map(|rate| (self.received[slot].at_rate(now, rate), rate));
        sending.into_iter().chain(receiving)
    }
}

/// Returns the throttle rates for `follower`'s replica of `partition`, which this broker leads, or
/// `None` if it is not throttled. `throttled_leader_count` returns how many leaders share the
/// follower's rate.
pub(super) fn rates(
    shard: &Shard,
    partition: &Partition,
    follower: BrokerId,
    throttled_leader_count: impl FnOnce(&Image) -> u64,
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
    let receiving = receiving.map(|rate| rate / throttled_leader_count(&image).max(1));
    (sending.is_some() || receiving.is_some()).then_some(Rates { sending, receiving })
}

fn rate(layers: &Layers<'_>, name: &str) -> Option<u64> {
    // The maximum value means unlimited.
    layers.number(name).filter(|rate| *rate < i64::MAX.unsigned_abs())
}

/// Returns true if `follower` is a replica of the partition but not in the ISR.
pub(super) fn is_behind(image: &Image, id: TopicPartition, follower: BrokerId) -> bool {
    image.partition(id.topic, id.index).is_some_and(|assignment| {
        assignment.replicas.contains(&follower) && !assignment.in_sync.contains(&follower)
    })
}

/// Counts the brokers that lead partitions which `follower` replicates under a throttle.
pub(super) fn throttled_leader_count(image: &Image, follower: BrokerId) -> u64 {
    let mut leaders = BTreeSet::new();
    for topic in image.topics() {
        let Some(text) = topic.configs.get("follower.replication.throttled.replicas") else {
            continue;
        };
        let throttled = ThrottledReplicas::parse(text);
        for (index, assignment) in topic.indexed() {
            let id = TopicPartition { topic: topic.id, index };
            if throttled.contains(index, follower) && is_behind(image, id, follower) {
                leaders.extend(assignment.leader);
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
    fn sent_bytes_cause_proportional_pause() {
        let throttle = ReplicationThrottle::default();
        let rates = Rates { sending: Some(1_000_000), receiving: None };
        assert_eq!(throttle.pause(at(1), id(2), rates), None, "nothing was sent yet");
        throttle.record(at(1), id(2), rates, 500_000);
        assert_eq!(throttle.pause(at(1), id(2), rates), Some(Duration::from_millis(500)));
        assert_eq!(throttle.pause(at(401), id(3), rates), Some(Duration::from_millis(100)));
        assert_eq!(throttle.pause(at(501), id(2), rates), None);
        // Idle time does not accumulate as credit.
        throttle.record(at(10_000), id(2), rates, 5_000_000);
        assert_eq!(throttle.pause(at(10_000), id(2), rates), Some(PAUSE_MAX));
        assert_eq!(throttle.pause(at(14_900), id(2), rates), Some(Duration::from_millis(100)));
    }

    #[test]
    fn raised_rate_applies_to_the_bytes_already_sent() {
        let throttle = ReplicationThrottle::default();
        let rates = |rate| Rates { sending: Some(rate), receiving: Some(rate) };
        throttle.record(at(0), id(2), rates(1_000), 1_000_000);
        let pause = throttle.pause(at(0), id(2), rates(100_000_000));
        assert_eq!(pause, Some(Duration::from_millis(10)));
    }

    #[test]
    fn each_follower_has_its_own_rate() {
        let throttle = ReplicationThrottle::default();
        let rates = Rates { sending: None, receiving: Some(1_000) };
        throttle.record(at(0), id(2), rates, 100);
        assert_eq!(throttle.pause(at(0), id(2), rates), Some(Duration::from_millis(100)));
        assert_eq!(throttle.pause(at(0), id(3), rates), None);
        let unlimited = Rates { sending: None, receiving: None };
        assert_eq!(throttle.pause(at(0), id(2), unlimited), None);
    }
}
