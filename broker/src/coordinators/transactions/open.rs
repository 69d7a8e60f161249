//! Counts the open transactions of a shard, in total and per user. Each one blocks `read_committed`
//! consumers, so both counts are limited (limit S23 in `docs/user/limits.md`); the per-user
//! limit keeps one user from using up the total.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use super::settings::Settings;
use crate::shard::limits::Limit;

/// A shared counter, for example of the open transactions of one user.
#[derive(Debug, Clone, Default)]
pub(super) struct OpenCounter(Rc<Cell<usize>>);

/// Adds an amount to an [`OpenCounter`] until dropped.
#[derive(Debug)]
pub(super) struct Counted(OpenCounter, usize);

impl OpenCounter {
    fn count(&self) -> Counted {
        self.add(1)
    }

    pub(super) fn add(&self, amount: usize) -> Counted {
        self.0.set(self.0.get() + amount);
        Counted(self.clone(), amount)
    }

    pub(super) fn get(&self) -> usize {
        self.0.get()
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let OpenCounter(count) = &self.0;
        count.set(count.get() - self.1);
    }
}

/// A guard that is held while a transaction is open.
#[derive(Debug)]
pub(super) struct OpenGuard {
    _total: Counted,
    _per_user: Option<Counted>,
}

/// The open-transaction counters of one shard. See the module documentation.
#[derive(Debug, Default)]
pub(super) struct OpenTransactions {
    all: OpenCounter,
    /// The number of partitions in all transactions.
    pub(super) partitions: OpenCounter,
    /// 1 while a transaction is exempt from the limit on `partitions`, and otherwise 0.
    pub(super) exempt: OpenCounter,
    users: RefCell<BTreeMap<String, OpenCounter>>,
}

impl OpenTransactions {
    pub(super) fn len(&self) -> usize {
        self.all.0.get()
    }

    /// Returns the counter of `user`, creating it if necessary.
    pub(super) fn counter_for(&self, user: String) -> OpenCounter {
        self.users.borrow_mut().entry(user).or_default().clone()
    }

    /// The limit that one more transaction would exceed, if any.
    pub(super) fn exceeded(
        &self,
        user: Option<&OpenCounter>,
        settings: &Settings,
    ) -> Option<Limit> {
        if self.len() >= settings.open_max {
            return Some(Limit::OpenTransactions);
        }
        (user?.get() >= settings.open_per_user_max).then_some(Limit::OpenTransactionsPerUser)
    }

    /// Counts an open transaction regardless of the limits, because a previous transaction
    /// coordinator may have admitted it.
    pub(super) fn open(&self, user: Option<&OpenCounter>) -> OpenGuard {
        OpenGuard { _total: self.all.count(), _per_user: user.map(OpenCounter::count) }
    }

    /// Drops the counters of users that no longer have a transactional ID.
    pub(super) fn drop_unused_counters(&self) {
        self.users.borrow_mut().retain(|_, counter| Rc::strong_count(&counter.0) > 1);
    }
}
