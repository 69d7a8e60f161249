//! Counts the open transactions of a shard, in total and per user. Each one blocks `read_committed`
//! consumers, so both counts are limited (S23); the per-user limit keeps one user from using up the
//! total.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use super::settings::Settings;
use crate::shard::limits::Limit;

/// A count, such as that of the open transactions of one user.
#[derive(Debug, Clone, Default)]
pub(super) struct Tally(Rc<Cell<usize>>);

/// An amount in a [`Tally`], until this is dropped.
#[derive(Debug)]
pub(super) struct Counted(Tally, usize);

impl Tally {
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
        let Tally(count) = &self.0;
        count.set(count.get() - self.1);
    }
}

/// A guard that is held while a transaction is open.
#[derive(Debug)]
pub(super) struct Open {
    _among_all: Counted,
    _of_user: Option<Counted>,
}

/// The open-transaction counters of one shard. See the module documentation.
#[derive(Debug, Default)]
pub(super) struct OpenTransactions {
    all: Tally,
    users: RefCell<BTreeMap<String, Tally>>,
}

impl OpenTransactions {
    pub(super) fn len(&self) -> usize {
        self.all.0.get()
    }

    /// Returns the counter of `user`, creating it if necessary.
    pub(super) fn of(&self, user: String) -> Tally {
        self.users.borrow_mut().entry(user).or_default().clone()
    }

    /// The limit that one more transaction would exceed, if any.
    pub(super) fn exceeded(&self, user: Option<&Tally>, settings: &Settings) -> Option<Limit> {
        if self.len() >= settings.open_max {
            return Some(Limit::OpenTransactions);
        }
        (user?.get() >= settings.open_per_user_max).then_some(Limit::OpenTransactionsPerUser)
    }

    /// Counts an open transaction regardless of the limits, because a previous transaction
    /// coordinator may have admitted it.
    pub(super) fn open(&self, user: Option<&Tally>) -> Open {
        Open { _among_all: self.all.count(), _of_user: user.map(Tally::count) }
    }

    /// Drops the counters of users that no longer have a transactional ID.
    pub(super) fn forget_unused(&self) {
        self.users.borrow_mut().retain(|_, tally| Rc::strong_count(&tally.0) > 1);
    }
}
