//! What users, clients and addresses have left of their quotas (KIP-13, KIP-546): one account for each, whichever shard serves
//! them.
//!
//! An account is one number, the moment at which everything is paid for, so shards change it without a lock. One that owes
//! nothing and has saved up all it can is as good as none, and its place may be another's.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use metadata::quota::{Amount, Entity, QuotaKey};
use runtime::Nanos;

use crate::shard::limits::BrokerLimits;
use crate::shard::quota::BURST;

/// How many accounts can be in use at the same time.
const PLACES: usize = 8_192;
/// How many places are tried for one. If all are in use the last one is shared: its owners have less then, never more.
const TRIES: usize = 32;
/// A client that reconnects instead of waiting must not build up hours of throttle time for every
/// client that shares its quota. Kafka forgets usage when its quota window has passed.
const CARRIED_DEBT_MAX: Duration = Duration::from_secs(300);

/// The accounts of a whole broker.
#[derive(Debug)]
pub(crate) struct Budgets {
    places: Box<[Account]>,
    hasher: RandomState,
    pub(super) limits: BrokerLimits,
}

/// Whose it is, by a hash that nobody outside can know, and when all is paid for: in nanoseconds, and later by [`BURST`].
#[derive(Debug, Default)]
struct Account {
    owner: AtomicU64,
    paid: AtomicU64,
}

/// What is left of one quota, for those who share it.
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
    /// The account of those who share a quota of this amount. Another amount than before begins anew.
    pub(crate) fn of(self: &Arc<Self>, entity: &Entity, key: QuotaKey, amount: Amount) -> Budget {
        let per_second = match key {
            // In seconds of a core.
            QuotaKey::RequestPercentage => amount.get() / 100.0,
            _ => amount.get(),
        };
        // Nobody's is 0.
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
    /// Takes what has happened already; how long until that is paid for.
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

    /// Takes what something costs, if anything is left.
    ///
    /// # Errors
    /// Nothing is left; how long until something is.
    pub(crate) fn ask(&self, now: Nanos, cost: f64) -> Result<(), Duration> {
        match self.pay(now, cost, |wait| wait.is_zero()) {
            (_, true) => Ok(()),
            (wait, false) => Err(wait),
        }
    }

    /// Pays if `pays` says so of the time that is still to be waited for what was taken before. How long has to be waited then, and whether
    /// it was paid.
    fn pay(&self, now: Nanos, cost: f64, pays: impl Fn(Duration) -> bool) -> (Duration, bool) {
        let now = now.get();
        let saved_up = u64::try_from(BURST.as_nanos()).unwrap_or(u64::MAX);
        let wait = |paid: u64| Duration::from_nanos(paid.saturating_sub(now + saved_up));
        // As much as can be said is for ever.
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
        // Ten seconds' worth are saved up.
        assert_eq!(of("alice", 100.0).owe(at(0), 1_000.0), Duration::ZERO);
        assert_eq!(of("alice", 100.0).owe(at(0), 100.0), Duration::from_secs(1));
        assert_eq!(of("alice", 100.0).ask(at(0), 1.0), Err(Duration::from_secs(1)));
        assert_eq!(of("alice", 100.0).ask(at(1), 1.0), Ok(()));
        assert_eq!(of("bob", 100.0).owe(at(0), 100.0), Duration::ZERO);
        assert_eq!(of("alice", 200.0).owe(at(0), 100.0), Duration::ZERO);
        // No more than that is ever saved up.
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
