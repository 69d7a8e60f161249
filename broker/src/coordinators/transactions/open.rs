//! How many transactions are open on a shard, and whose they are. Each keeps readers of committed records waiting, so there are
//! limits (S23): one for all together, and one for each user, who cannot take the room of all others then.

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

/// Held for as long as a transaction is open.
#[derive(Debug)]
pub(super) struct Open {
    _among_all: Counted,
    _of_user: Option<Counted>,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct OpenTransactions {
    all: Tally,
    users: RefCell<BTreeMap<String, Tally>>,
}

impl OpenTransactions {
    pub(super) fn len(&self) -> usize {
        self.all.0.get()
    }

    /// Those of a user, by name.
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

    /// Counts one, with or without room: what another coordinator has let begin is open all the same.
    pub(super) fn open(&self, user: Option<&Tally>) -> Open {
        Open { _among_all: self.all.count(), _of_user: user.map(Tally::count) }
    }

    /// Forgets the users who have no transactional id any more.
    pub(super) fn forget_unused(&self) {
        self.users.borrow_mut().retain(|_, tally| Rc::strong_count(&tally.0) > 1);
    }
}
