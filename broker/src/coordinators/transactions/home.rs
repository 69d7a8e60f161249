//! One partition of `__transaction_state` that is led here, and the transactional ids that live in it.
//!
//! Their machines decide; here their actions are carried out: answers go to the clients that wait, records to the
//! partition, markers to whoever leads what a transaction wrote to.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::zip;
use protocol::ErrorCode;
use protocol::kafka::group_log::GroupValue;
use protocol::kafka::transaction_log::{self, TransactionLogValue};
use protocol::wire::EncodeError;
use runtime::sync::{Notify, OneReceiver, OneSender, oneshot};
use runtime::{Map, TaskClass};

use super::markers;
use super::open::{Counted, Open, Tally};
use super::settings::Settings;
use super::transaction::{Action, Answer, Asker, Facts, Marks, NeedsId, Producer, Transaction};
use crate::coordinators::engine::timers::Timer;
use crate::coordinators::engine::writer::{self, Records};
use crate::coordinators::engine::{self, Homes, Machine, Now, StoredRecord};
use crate::shard::Shard;
use crate::shard::limits::{self, Limit};
use crate::shard::metrics::Count;

/// An id that was named and never written is forgotten after so long: its client gave up, or comes again.
const UNWRITTEN_KEPT: Duration = Duration::from_secs(60);

/// What follows once a record is committed, or could not be written.
pub(crate) enum Then {
    /// The machine of an id is told.
    Written(Rc<str>),
    /// The id is gone.
    Forgotten(Rc<str>),
}

/// The key of a record: a transactional id.
pub(crate) struct Key<'a>(&'a str);

impl writer::Key for Key<'_> {
    fn encode(&self, into: &mut Vec<u8>) -> Result<(), EncodeError> {
        transaction_log::write_key(self.0, into)
    }
}

/// A transactional id and when it is woken.
struct Entry {
    transaction: Transaction,
    timer: Timer,
    /// Those who wait until nothing is under way for it.
    settled: Option<Rc<Notify>>,
    /// Who began with the id, if that was here and by name. Kafka's record has no place for it.
    user: Option<Tally>,
    open: Option<Open>,
    _slots: Counted,
}

/// How much an id counts against `transactional-ids-max`. A long one counts several times, so that
/// the limit bounds memory.
fn slots_of(id: &str) -> usize {
    1 + id.len() / 256
}

impl Entry {
    fn new(transaction: Transaction, slots: Counted) -> Self {
        Self {
            transaction,
            timer: Timer::NONE,
            settled: None,
            user: None,
            open: None,
            _slots: slots,
        }
    }
}

/// The transactional ids of one partition, and the clients that wait for their answers.
pub(crate) struct TransactionsOf {
    pub(crate) settings: Rc<Settings>,
    ids: RefCell<BTreeMap<Rc<str>, Entry>>,
    /// The sum of [`slots_of`] over `ids`.
    slots: Tally,
    waiting: RefCell<Map<Asker, OneSender<Answer>>>,
    next_asker: Cell<Asker>,
    /// Transactions that have ended and whose markers nobody writes yet.
    ended: RefCell<VecDeque<(Rc<str>, Marks)>>,
    has_ended: Notify,
}

/// One partition of `__transaction_state` that is led here, with its transactional ids.
pub(crate) type Home = engine::Home<TransactionsOf>;

impl TransactionsOf {
    pub(crate) fn new(settings: &Rc<Settings>) -> Self {
        Self {
            settings: Rc::clone(settings),
            ids: RefCell::default(),
            slots: Tally::default(),
            waiting: RefCell::default(),
            next_asker: Cell::new(0),
            ended: RefCell::default(),
            has_ended: Notify::new(),
        }
    }

    /// How many ids are known.
    pub(crate) fn len(&self) -> usize {
        self.ids.borrow().len()
    }

    /// How much its ids count against `transactional-ids-max`.
    pub(crate) fn slots(&self) -> usize {
        self.slots.get()
    }

    /// Looks at one id.
    pub(crate) fn look<T>(&self, id: &str, look: impl FnOnce(&Transaction) -> T) -> Option<T> {
        let ids = self.ids.borrow();
        ids.get(id).filter(|it| !it.transaction.is_unwritten()).map(|it| look(&it.transaction))
    }

    /// Looks at every id.
    pub(crate) fn each(&self, mut look: impl FnMut(&Rc<str>, &Transaction)) {
        let ids = self.ids.borrow();
        let written = ids.iter().filter(|(_, it)| !it.transaction.is_unwritten());
        written.for_each(|(id, it)| look(id, &it.transaction));
    }
}

impl Machine for TransactionsOf {
    const TOPIC: &'static str = super::TOPIC;
    type Then = Then;
    type Key = Rc<str>;

    fn homes(shard: &Shard) -> &Homes<Self> {
        &shard.transactions.homes
    }

    fn clear(&self) {
        self.ids.borrow_mut().clear();
    }

    fn replay(&self, StoredRecord { key, value, .. }: StoredRecord<'_>, _now: Now) {
        let id = match transaction_log::read_key(key) {
            Ok(Some(id)) => id,
            Ok(None) => return,
            Err(error) => {
                return tracing::error!(%error, "the key of a transaction's record cannot be read");
            }
        };
        let Some(value) = value else {
            self.ids.borrow_mut().remove(id);
            return;
        };
        let read = TransactionLogValue::read(value);
        match read.as_ref().map(Facts::of) {
            Ok(Some(facts)) => {
                let entry = Entry::new(Transaction::restore(facts), self.slots.add(slots_of(id)));
                self.ids.borrow_mut().insert(Rc::from(id), entry);
            }
            Ok(None) => tracing::error!(id, "a transaction is in a state that is not known"),
            Err(error) => tracing::error!(id, %error, "a transaction's record cannot be read"),
        }
    }

    fn loaded(home: &Home, shard: &Shard, now: Now) {
        let ids: Vec<Rc<str>> = home.machine.ids.borrow().keys().map(Rc::clone).collect();
        for id in ids {
            // It was there just now.
            let _there = home.with(shard, &id, |it, out| it.resume(now, out));
        }
    }

    fn settle(home: &Home, shard: &Shard, then: Then, outcome: Result<(), ErrorCode>) {
        let now = shard.now();
        match then {
            Then::Forgotten(id) if outcome.is_ok() => {
                home.machine.ids.borrow_mut().remove(&id);
            }
            Then::Written(id) | Then::Forgotten(id) => {
                // An id whose partition was given up has nobody who waits.
                let _there = home.with(shard, &id, |it, out| it.written(now, outcome, out));
            }
        }
    }

    fn wake(home: &Rc<Home>, shard: &Rc<Shard>, id: &Rc<str>) {
        if let Some(entry) = home.machine.ids.borrow_mut().get_mut(id) {
            entry.timer = Timer::NONE;
        }
        if home.tick(shard, id, None) != Err(NeedsId) {
            return;
        }
        // The last epoch of a producer that took too long: the next one must be known before.
        let (home, there, id) = (Rc::clone(home), Rc::clone(shard), Rc::clone(id));
        shard.world.spawn(TaskClass::Serve, async move {
            let fresh = there.producer_ids.next(&there).await;
            let now = there.now();
            match fresh {
                // It has what it needs.
                Ok(fresh) => drop(home.tick(&there, &id, Some(fresh.get()))),
                Err(refusal) => {
                    tracing::warn!(?id, %refusal, "a transaction cannot be aborted yet");
                    let _there = home.with(&there, &id, |it, _| it.put_off(now));
                }
            }
        });
    }

    async fn tend(home: &Rc<Home>, shard: &Rc<Shard>) {
        zip(home.send_markers(shard), home.forget_old_ids(shard)).await;
    }

    fn close(&self) {
        // Clients whose sender is dropped are told to look for the coordinator elsewhere.
        self.waiting.borrow_mut().clear();
        self.ids.borrow_mut().values_mut().for_each(|entry| entry.open = None);
        self.has_ended.notify_all();
    }
}

impl Home {
    /// Somebody who will wait for an answer.
    pub(crate) fn await_answer(&self) -> (Asker, OneReceiver<Answer>) {
        let (sender, receiver) = oneshot();
        let asker = self.machine.next_asker.get();
        self.machine.next_asker.set(asker + 1);
        self.machine.waiting.borrow_mut().insert(asker, sender);
        (asker, receiver)
    }

    /// Nobody waits for that answer any more.
    pub(crate) fn forget_asker(&self, asker: Asker) {
        self.machine.waiting.borrow_mut().remove(&asker);
    }

    /// Makes an id known that nobody has heard of.
    ///
    /// # Errors
    /// The broker has reached `transactional-ids-max`.
    pub(crate) fn know(&self, shard: &Shard, id: &str) -> Result<(), ErrorCode> {
        if self.machine.ids.borrow().contains_key(id) {
            return Ok(());
        }
        let (used, max) = (shard.transactions.slots(), shard.config.limits.transactional_ids_max);
        if !limits::admit(shard, Limit::TransactionalIds, used, slots_of(id), max) {
            return Err(ErrorCode::PolicyViolation);
        }
        let entry = Entry::new(Transaction::new(), self.machine.slots.add(slots_of(id)));
        self.machine.ids.borrow_mut().insert(Rc::from(id), entry);
        Ok(())
    }

    /// Removes an id whose first InitProducerId failed, so that it counts against no limit.
    pub(crate) fn forget_if_unwritten(&self, shard: &Shard, id: &str) {
        let mut ids = self.machine.ids.borrow_mut();
        if ids.get(id).is_some_and(|entry| entry.transaction.is_unwritten()) {
            ids.remove(id);
            limits::publish(shard, Limit::TransactionalIds, shard.transactions.slots());
        }
    }

    /// From now on the transactions of an id count as a user's, or as nobody's.
    pub(crate) fn set_user(&self, shard: &Shard, id: &str, user: Option<String>) {
        if let Some(entry) = self.machine.ids.borrow_mut().get_mut(id) {
            entry.user = user.map(|user| shard.transactions.open.of(user));
        }
    }

    /// The limit that keeps a producer from beginning a transaction, if nothing else does.
    pub(crate) fn exceeded_limit(
        &self,
        shard: &Shard,
        id: &str,
        producer: Producer,
    ) -> Option<Limit> {
        let (ids, settings) = (self.machine.ids.borrow(), &self.machine.settings);
        let entry = ids.get(id).filter(|entry| entry.open.is_none())?;
        entry.transaction.verify(producer, &[]).ok()?;
        if let Some(user) = &entry.user {
            limits::observe(
                shard,
                Limit::OpenTransactionsPerUser,
                user.get(),
                settings.open_per_user_max,
            );
        }
        shard.transactions.open.exceeded(entry.user.as_ref(), settings)
    }

    /// Has the machine of an id do something, and carries out what follows. `None`: there is no such id.
    pub(crate) fn with<T>(
        &self,
        shard: &Shard,
        id: &str,
        work: impl FnOnce(&mut Transaction, &mut Vec<Action>) -> T,
    ) -> Option<T> {
        let mut actions = Vec::new();
        let (id, given) = {
            let mut ids = self.machine.ids.borrow_mut();
            let id = ids.get_key_value(id).map(|(id, _)| Rc::clone(id))?;
            let entry = ids.get_mut(&id)?;
            let given = work(&mut entry.transaction, &mut actions);
            let is_open = entry.transaction.is_open() && !self.is_closed();
            if is_open != entry.open.is_some() {
                entry.open = is_open.then(|| shard.transactions.open.open(entry.user.as_ref()));
            }
            if entry.transaction.is_settled()
                && let Some(settled) = entry.settled.take()
            {
                settled.notify_all();
            }
            if let Some(due_ms) = entry.transaction.due_ms() {
                let now = shard.now();
                let left = u64::try_from(due_ms.saturating_sub(now.wall_ms)).unwrap_or(0);
                let at = now.at + Duration::from_millis(left);
                self.set_timer(&id, &mut entry.timer, at);
            }
            (id, given)
        };
        for action in actions {
            match action {
                Action::Tell(asker, answer) => {
                    let sender = self.machine.waiting.borrow_mut().remove(&asker);
                    // The caller is gone; drop the reply.
                    let _heard = sender.map(|sender| sender.send(answer));
                }
                Action::Write(value) => self.write_value(shard, &id, &value),
                Action::Mark(marks) => {
                    self.machine.ended.borrow_mut().push_back((Rc::clone(&id), marks));
                    self.machine.has_ended.notify_all();
                }
            }
        }
        Some(given)
    }

    /// Waits until nothing is under way for an id. It may wait longer, if the id is gone or the partition is given up.
    pub(crate) async fn until_settled(&self, id: &str) {
        let settled = {
            let mut ids = self.machine.ids.borrow_mut();
            let Some(entry) = ids.get_mut(id).filter(|it| !it.transaction.is_settled()) else {
                return;
            };
            Rc::clone(entry.settled.get_or_insert_with(Rc::default))
        };
        settled.notified().await;
    }

    /// Has the machine of an id look at the time.
    fn tick(&self, shard: &Shard, id: &Rc<str>, fresh: Option<i64>) -> Result<(), NeedsId> {
        let now = shard.now();
        let ticked = self.with(shard, id, |it, out| it.tick(now, fresh, out));
        if ticked.transpose()?.unwrap_or(false) {
            tracing::info!(?id, "aborting a transaction that timed out");
            shard.metrics.add(Count::TransactionsTimedOut, 1);
        }
        Ok(())
    }

    fn write_value(&self, shard: &Shard, id: &Rc<str>, value: &[u8]) {
        let mut records = Records::default();
        let put = |into: &mut Vec<u8>| {
            into.extend_from_slice(value);
            Ok(())
        };
        match records.add(&Key(id), Some(put)) {
            Ok(()) => self.write(shard, records, Then::Written(Rc::clone(id))),
            Err(_too_long) => {
                let refused = Err(ErrorCode::InvalidRequest);
                TransactionsOf::settle(self, shard, Then::Written(Rc::clone(id)), refused);
            }
        }
    }

    /// Sees to it that partitions get their markers, those of each transaction beside all others: a partition that cannot
    /// have one now holds up nobody else.
    async fn send_markers(self: &Rc<Self>, shard: &Rc<Shard>) {
        while !self.is_closed() {
            let more = self.machine.has_ended.notified();
            let next = self.machine.ended.borrow_mut().pop_front();
            let Some((id, marks)) = next else {
                more.await;
                continue;
            };
            let (home, there) = (Rc::clone(self), Rc::clone(shard));
            shard.world.spawn(TaskClass::Serve, async move {
                markers::write_all(&home, &there, &id, marks).await;
            });
        }
    }

    /// Forgets ids that nobody has used for long, until the partition is given up.
    async fn forget_old_ids(&self, shard: &Rc<Shard>) {
        let settings = &self.machine.settings;
        let mut checked = shard.world.now();
        loop {
            let nap = settings.check_every.min(UNWRITTEN_KEPT);
            // Closing the partition does not end the sleep; the broker's stop does.
            if shard.world.timeout(nap, shard.world.stopping()).await.is_ok() || self.is_closed() {
                return;
            }
            self.machine.ids.borrow_mut().retain(|_, entry| !entry.transaction.is_unwritten());
            shard.transactions.open.forget_unused();
            let now = shard.world.now();
            if now.since(checked) >= settings.check_every {
                checked = now;
                self.forget_unused(shard);
            }
        }
    }

    fn forget_unused(&self, shard: &Shard) {
        let before_ms = shard.world.wall_ms().saturating_sub(self.machine.settings.expiration_ms);
        let mut old = Vec::new();
        for (id, entry) in self.machine.ids.borrow_mut().iter_mut() {
            if entry.transaction.is_idle_since(before_ms) {
                entry.transaction.forget();
                old.push(Rc::clone(id));
            }
        }
        if !old.is_empty() {
            tracing::info!(ids = old.len(), "removed expired transactional ids");
        }
        for id in old {
            let mut records = Records::default();
            records.tombstone(&Key(&id)).expect("a name that a record carried");
            self.write(shard, records, Then::Forgotten(id));
        }
    }
}
