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

use metadata::quota::{Amount, Entity, QuotaKey};
use runtime::Nanos;

use crate::shard::limits::BrokerLimits;
use crate::shard::quota::BURST;

/// Maximum number of buckets in use at the same time.
const PLACES: usize = 8_192;
/// Number of slots probed for a bucket. If all are in use, the last one is shared, which can only
/// lower its owners' rates.
const TRIES: usize = 32;
/// A client that reconnects instead of waiting must not build up hours of throttle time for every
/// client that shares its quota. Kafka forgets usage when its quota window has passed.
const CARRIED_DEBT_MAX: Duration = Duration::from_secs(300);

/// The quota buckets of the whole broker.
#[derive(Debug)]
pub(crate) struct Budgets {
    places: Box<[Account]>,
    hasher: RandomState,
    pub(super) limits: BrokerLimits,
}

/// One slot: a randomly keyed hash of the owner, and the time at which its usage is paid off, in
/// nanoseconds and offset by [`BURST`].
#[derive(Debug, Default)]
struct Account {
    owner: AtomicU64,
    paid: AtomicU64,
}

/// A handle to the bucket of one quota, shared by all clients that the quota applies to.
#[derive(Debug)]
pub(crate) struct Budget {
    budgets: Arc<Budgets>,
    owner: u64,
    per_second: f64,
}

impl Default for Budgets {
    fn default() -> Self {
        let places = (0..PLACES).map(|_| Account::default()).collect();
        Self { places, hasher: RandomState::new(), limits: BrokerLimits::default() }
    }
}

impl Budgets {
    /// Returns the budget for an entity's quota. Changing `amount` starts a fresh bucket.
    pub(crate) fn of(self: &Arc<Self>, entity: &Entity, key: QuotaKey, amount: Amount) -> Budget {
        let per_second = match key {
            // Convert the percentage to CPU seconds per second.
            QuotaKey::RequestPercentage => amount.get() / 100.0,
            _ => amount.get(),
        };
        // 0 marks an unused slot.
        let owner = self.hasher.hash_one((entity, key, amount)).max(1);
        Budget { budgets: Arc::clone(self), owner, per_second }
    }

    fn account(&self, owner: u64, now: u64) -> &Account {
        let first = usize::try_from(owner % PLACES as u64).unwrap_or(0);
        let tried = || (first..first + TRIES).map(|place| &self.places[place % PLACES]);
        let is_own = |account: &&Account| account.owner.load(Ordering::Relaxed) == owner;
        let take = |account: &&Account| {
            let before = account.owner.load(Ordering::Relaxed);
            let is_free = before == 0 || account.paid.load(Ordering::Relaxed) <= now;
            let order = Ordering::Relaxed;
            is_free && account.owner.compare_exchange(before, owner, order, order).is_ok()
        };
        let found = tried().find(is_own).or_else(|| tried().find(take));
        found.unwrap_or(&self.places[(first + TRIES - 1) % PLACES])
    }
}

impl Budget {
    /// Charges usage that has already occurred and returns the resulting throttle time.
    pub(crate) fn owe(&self, now: Nanos, cost: f64) -> Duration {
        self.pay(now, cost, |_wait| true).0
    }

    /// Like [`Self::owe`], but first forgives earlier debt beyond [`CARRIED_DEBT_MAX`].
    pub(crate) fn charge_with_bounded_debt(&self, now: Nanos, cost: f64) -> Duration {
        let latest = (now + BURST + CARRIED_DEBT_MAX).get();
        self.budgets.account(self.owner, now.get()).paid.fetch_min(latest, Ordering::Relaxed);
        self.owe(now, cost)
    }

    /// How much can be taken now without being throttled; negative while over the quota.
    pub(crate) fn balance(&self, now: Nanos) -> f64 {
        let paid = self.budgets.account(self.owner, now.get()).paid.load(Ordering::Relaxed);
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
    pub(crate) fn ask(&self, now: Nanos, cost: f64) -> Result<(), Duration> {
        match self.pay(now, cost, |wait| wait.is_zero()) {
            (_, true) => Ok(()),
            (wait, false) => Err(wait),
        }
    }

    /// Charges `cost` if `should_charge` accepts the current throttle time. Returns the resulting
    /// throttle time and whether the cost was charged.
    fn pay(&self, now: Nanos, cost: f64, pays: impl Fn(Duration) -> bool) -> (Duration, bool) {
        let now = now.get();
        let saved_up = u64::try_from(BURST.as_nanos()).unwrap_or(u64::MAX);
        let wait = |paid: u64| Duration::from_nanos(paid.saturating_sub(now + saved_up));
        // The cast saturates, so a huge cost throttles indefinitely.
        let time = (cost / self.per_second * 1e9) as u64;
        let account = self.budgets.account(self.owner, now);
        let order = Ordering::Relaxed;
        let after = |paid: u64| paid.max(now).saturating_add(time);
        let before =
            account.paid.fetch_update(order, order, |paid| pays(wait(paid)).then(|| after(paid)));
        match before {
            Ok(before) => (wait(after(before)), true),
            Err(before) => (wait(before), false),
        }
    }
}

#[cfg(test)]
mod tests {
    use metadata::quota::Named;

    use super::*;

    fn named(name: &str) -> Entity {
        Entity { user: Some(Named::Exactly(name.to_owned())), ..Entity::default() }
    }

    fn at(seconds: u64) -> Nanos {
        Nanos::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn who_shares_a_quota_shares_what_is_left_of_it() {
        let budgets = Arc::new(Budgets::default());
        let of = |name: &str, amount| {
            budgets.of(&named(name), QuotaKey::ProducerByteRate, Amount::new(amount))
        };
        // The burst allowance is ten seconds' worth.
        assert_eq!(of("alice", 100.0).owe(at(0), 1_000.0), Duration::ZERO);
        assert_eq!(of("alice", 100.0).owe(at(0), 100.0), Duration::from_secs(1));
        assert_eq!(of("alice", 100.0).ask(at(0), 1.0), Err(Duration::from_secs(1)));
        assert_eq!(of("alice", 100.0).ask(at(1), 1.0), Ok(()));
        assert_eq!(of("bob", 100.0).owe(at(0), 100.0), Duration::ZERO);
        assert_eq!(of("alice", 200.0).owe(at(0), 100.0), Duration::ZERO);
        // The allowance never exceeds that.
        assert_eq!(of("alice", 100.0).owe(at(1_000), 1_100.0), Duration::from_secs(1));
    }

    #[test]
    fn debt_that_was_never_waited_for_is_bounded() {
        let budgets = Arc::new(Budgets::default());
        let budget = budgets.of(&named("alice"), QuotaKey::ProducerByteRate, Amount::new(100.0));
        assert_eq!(budget.balance(at(0)).round() as i64, 1_000);
        let waits = (0..100).map(|_| budget.charge_with_bounded_debt(at(0), 2_000.0));
        assert_eq!(waits.max(), Some(CARRIED_DEBT_MAX + Duration::from_secs(20)));
        assert_eq!(budget.balance(at(319)).round() as i64, -100);
    }

    #[test]
    fn a_million_names_harm_nobody_who_owes() {
        let budgets = Arc::new(Budgets::default());
        let one =
            |name: &str| budgets.of(&named(name), QuotaKey::ConsumerByteRate, Amount::new(1.0));
        assert_eq!(one("alice").owe(at(0), 1_010.0), Duration::from_secs(1_000));
        for second in 0..100 {
            for number in 0..100 {
                one(&format!("{second}-{number}")).owe(at(second), 0.5);
            }
        }
        assert_eq!(one("alice").owe(at(100), 0.0), Duration::from_secs(900));
    }
}
