//! Quota usage of users, client ids and IP addresses (KIP-13, KIP-546): one bucket per entity,
//! shared by all shards.
//!
//! A bucket is a single timestamp, the time at which its usage is paid off, so shards update it
//! without a lock. A bucket with no debt and a full burst allowance is equivalent to a new one, so
//! its slot can be reused.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use metadata::quota::{Amount, QuotaEntity, QuotaKey};
use runtime::Nanos;

use crate::shard::limits::BrokerLimits;
use crate::shard::quota::BURST;

/// Maximum number of buckets in use at the same time.
const SLOTS: usize = 8_192;
/// Number of slots probed for a bucket. If all are in use, the last one is shared, which can only
/// lower its owners' rates.
const PROBES: usize = 32;
/// A client that reconnects instead of waiting must not build up hours of throttle time for every
/// client that shares its quota. Kafka forgets usage when its quota window has passed.
const CARRIED_DEBT_MAX: Duration = Duration::from_secs(300);

/// The quota buckets of the whole broker.
#[derive(Debug)]
pub(crate) struct QuotaBudgets {
    slots: Box<[Bucket]>,
    hasher: RandomState,
    pub(super) limits: BrokerLimits,
}

/// One slot: a randomly keyed hash of the owner, and the time at which its usage is paid off, in
/// nanoseconds and offset by [`BURST`].
#[derive(Debug, Default)]
struct Bucket {
    owner: AtomicU64,
    paid: AtomicU64,
}

/// A handle to the bucket of one quota, shared by all clients that the quota applies to.
#[derive(Debug)]
pub(crate) struct QuotaBudget {
    budgets: Arc<QuotaBudgets>,
    owner: u64,
    per_second: f64,
}

impl Default for QuotaBudgets {
    fn default() -> Self {
        let slots = (0..SLOTS).map(|_| Bucket::default()).collect();
        Self { slots, hasher: RandomState::new(), limits: BrokerLimits::default() }
    }
}

impl QuotaBudgets {
    /// Returns the budget for an entity's quota. Changing `amount` starts a fresh bucket.
    pub(crate) fn of(
        self: &Arc<Self>,
        entity: &QuotaEntity,
        key: QuotaKey,
        amount: Amount,
    ) -> QuotaBudget {
        let per_second = match key {
            // Convert the percentage to CPU seconds per second.
            QuotaKey::RequestPercentage => amount.get() / 100.0,
            _ => amount.get(),
        };
        // 0 marks an unused slot.
        let owner = self.hasher.hash_one((entity, key, amount)).max(1);
        QuotaBudget { budgets: Arc::clone(self), owner, per_second }
    }

    fn bucket(&self, owner: u64, now: u64) -> &Bucket {
        let first = usize::try_from(owner % SLOTS as u64).unwrap_or(0);
        let tried = || (first..first + PROBES).map(|slot| &self.slots[slot % SLOTS]);
        let is_own = |bucket: &&Bucket| bucket.owner.load(Ordering::Relaxed) == owner;
        let take = |bucket: &&Bucket| {
            let before = bucket.owner.load(Ordering::Relaxed);
            let is_free = before == 0 || bucket.paid.load(Ordering::Relaxed) <= now;
            let order = Ordering::Relaxed;
            is_free && bucket.owner.compare_exchange(before, owner, order, order).is_ok()
        };
        let found = tried().find(is_own).or_else(|| tried().find(take));
        found.unwrap_or(&self.slots[(first + PROBES - 1) % SLOTS])
    }
}

impl QuotaBudget {
    /// Charges usage that has already occurred and returns the resulting throttle time.
    pub(crate) fn charge(&self, now: Nanos, cost: f64) -> Duration {
        self.charge_if(now, cost, |_wait| true).0
    }

    /// Like [`Self::charge`], but first forgives earlier debt beyond [`CARRIED_DEBT_MAX`].
    pub(crate) fn charge_with_bounded_debt(&self, now: Nanos, cost: f64) -> Duration {
        let latest = (now + BURST + CARRIED_DEBT_MAX).get();
        self.budgets.bucket(self.owner, now.get()).paid.fetch_min(latest, Ordering::Relaxed);
        self.charge(now, cost)
    }

    /// How much can be taken now without being throttled; negative while over the quota.
    pub(crate) fn balance(&self, now: Nanos) -> f64 {
        let paid = self.budgets.bucket(self.owner, now.get()).paid.load(Ordering::Relaxed);
        let used = Duration::from_nanos(paid.saturating_sub(now.get()));
        (BURST.as_secs_f64() - used.as_secs_f64()) * self.per_second
    }

    /// The quota's rate, in its unit per second.
    pub(crate) fn per_second(&self) -> f64 {
        self.per_second
    }

    /// Charges `cost` if the quota is not exceeded.
    ///
    /// # Errors
    /// Returns the time to wait if the quota is exceeded.
    pub(crate) fn try_charge(&self, now: Nanos, cost: f64) -> Result<(), Duration> {
        match self.charge_if(now, cost, |wait| wait.is_zero()) {
            (_, true) => Ok(()),
            (wait, false) => Err(wait),
        }
    }

    /// Charges `cost` if `should_charge` accepts the current throttle time. Returns the resulting
    /// throttle time and whether the cost was charged.
    fn charge_if(
        &self,
        now: Nanos,
        cost: f64,
        should_charge: impl Fn(Duration) -> bool,
    ) -> (Duration, bool) {
        let now = now.get();
        let burst = u64::try_from(BURST.as_nanos()).unwrap_or(u64::MAX);
        let wait = |paid: u64| Duration::from_nanos(paid.saturating_sub(now + burst));
        // The cast saturates, so a huge cost throttles indefinitely.
        let time = (cost / self.per_second * 1e9) as u64;
        let bucket = self.budgets.bucket(self.owner, now);
        let order = Ordering::Relaxed;
        let after = |paid: u64| paid.max(now).saturating_add(time);
        let before = bucket
            .paid
            .try_update(order, order, |paid| should_charge(wait(paid)).then(|| after(paid)));
        match before {
            Ok(before) => (wait(after(before)), true),
            Err(before) => (wait(before), false),
        }
    }
}

#[cfg(test)]
mod tests {
    use metadata::quota::EntityName;

    use super::*;

    fn named(name: &str) -> QuotaEntity {
        QuotaEntity { user: Some(EntityName::Exactly(name.to_owned())), ..QuotaEntity::default() }
    }

    fn at(seconds: u64) -> Nanos {
        Nanos::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn clients_with_the_same_quota_share_one_budget() {
        let budgets = Arc::new(QuotaBudgets::default());
        let of = |name: &str, amount| {
            budgets.of(&named(name), QuotaKey::ProducerByteRate, Amount::new(amount))
        };
        // The burst allowance is ten seconds' worth.
        assert_eq!(of("alice", 100.0).charge(at(0), 1_000.0), Duration::ZERO);
        assert_eq!(of("alice", 100.0).charge(at(0), 100.0), Duration::from_secs(1));
        assert_eq!(of("alice", 100.0).try_charge(at(0), 1.0), Err(Duration::from_secs(1)));
        assert_eq!(of("alice", 100.0).try_charge(at(1), 1.0), Ok(()));
        assert_eq!(of("bob", 100.0).charge(at(0), 100.0), Duration::ZERO);
        assert_eq!(of("alice", 200.0).charge(at(0), 100.0), Duration::ZERO);
        // The allowance never exceeds that.
        assert_eq!(of("alice", 100.0).charge(at(1_000), 1_100.0), Duration::from_secs(1));
    }

    #[test]
    fn debt_that_was_never_waited_for_is_bounded() {
        let budgets = Arc::new(QuotaBudgets::default());
        let budget = budgets.of(&named("alice"), QuotaKey::ProducerByteRate, Amount::new(100.0));
        assert_eq!(budget.balance(at(0)).round() as i64, 1_000);
        let waits = (0..100).map(|_| budget.charge_with_bounded_debt(at(0), 2_000.0));
        assert_eq!(waits.max(), Some(CARRIED_DEBT_MAX + Duration::from_secs(20)));
        assert_eq!(budget.balance(at(319)).round() as i64, -100);
    }

    #[test]
    fn many_distinct_users_do_not_evict_a_throttled_bucket() {
        let budgets = Arc::new(QuotaBudgets::default());
        let one =
            |name: &str| budgets.of(&named(name), QuotaKey::ConsumerByteRate, Amount::new(1.0));
        assert_eq!(one("alice").charge(at(0), 1_010.0), Duration::from_secs(1_000));
        for second in 0..100 {
            for number in 0..100 {
                one(&format!("{second}-{number}")).charge(at(second), 0.5);
            }
        }
        assert_eq!(one("alice").charge(at(100), 0.0), Duration::from_secs(900));
    }
}
