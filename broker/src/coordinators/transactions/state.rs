//! The transactional IDs of one `__transaction_state` partition that this shard leads.
//!
//! Their state machines return actions, and this module performs them: it sends responses to
//! waiting clients, writes records to the partition, and sends markers to the leaders of the
//! transaction's partitions.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::zip;
use protocol::ErrorCode;
use protocol::kafka::group_log::GroupValue;
use protocol::kafka::transaction_log::{self, TransactionLogValue};
use protocol::wire::EncodeError;
use runtime::sync::{Notify, OneshotReceiver, OneshotSender, oneshot};
use runtime::{Map, TaskClass};

use super::markers;
use super::open::{Counted, OpenCounter, OpenGuard};
use super::settings::Settings;
use super::transaction::{
    Action, NamedPartition, NeedsProducerId, ProducerIdAndEpoch, Transaction, TransactionMetadata,
    TransactionResponse, TxnMarkers, WaiterId,
};
use crate::coordinators::engine::timers::Timer;
use crate::coordinators::engine::writer::{self, Records};
use crate::coordinators::engine::{self, CoordinatorPartitions, Now, StateMachine, StoredRecord};
use crate::shard::Shard;
use crate::shard::limits::{self, Limit};
use crate::shard::metrics::Count;

/// Interval for removing IDs that were requested but never written. Their client has given up or
/// will retry.
const UNWRITTEN_CLEANUP_INTERVAL: Duration = Duration::from_secs(60);

/// The open transactions of a shard may have this many times `open-transactions-max` partitions in
/// total. A transaction with at most this many partitions is exempt from that limit.
const PARTITIONS_PER_TRANSACTION: usize = 100;

/// The action to perform once a write has been committed or has failed.
pub(crate) enum Completion {
    /// Report the outcome to the ID's state machine.
    Written(Rc<str>),
    /// Remove the ID.
    Deleted(Rc<str>),
}

/// The key of a `__transaction_state` record: a transactional ID.
pub(crate) struct Key<'a>(&'a str);

impl writer::Key for Key<'_> {
    fn encode(&self, into: &mut Vec<u8>) -> Result<(), EncodeError> {
        transaction_log::write_key(self.0, into)
    }
}

/// The state machine of a transactional ID, with its timer and limit accounting.
struct Entry {
    transaction: Transaction,
    timer: Timer,
    /// Notifies requests that are waiting for pending writes and markers to complete.
    settled: Option<Rc<Notify>>,
    /// The open-transaction counter of the authenticated user that initialized the ID on this
    /// broker, if any. Kafka's record format cannot store the user.
    user: Option<OpenCounter>,
    open: Option<OpenGuard>,
    _slots: Counted,
    /// The transaction's partitions, as part of the shard's total.
    partitions: Option<Counted>,
    /// Held by the one transaction of the shard that may exceed the limit on partitions.
    exemption: Option<Counted>,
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
            partitions: None,
            exemption: None,
        }
    }
}

/// The transactional IDs of one partition, and their pending requests.
pub(crate) struct TransactionStateManager {
    pub(crate) settings: Rc<Settings>,
    ids: RefCell<BTreeMap<Rc<str>, Entry>>,
    /// The sum of [`slots_of`] over `ids`.
    slots: OpenCounter,
    waiting: RefCell<Map<WaiterId, OneshotSender<TransactionResponse>>>,
    next_waiter: Cell<WaiterId>,
    /// Ended transactions whose marker task has not started yet.
    ended: RefCell<VecDeque<(Rc<str>, TxnMarkers)>>,
    has_ended: Notify,
}

/// A `__transaction_state` partition that this shard leads, with its transactional IDs.
pub(crate) type TransactionPartition = engine::CoordinatorPartition<TransactionStateManager>;

impl TransactionStateManager {
    pub(crate) fn new(settings: &Rc<Settings>) -> Self {
        Self {
            settings: Rc::clone(settings),
            ids: RefCell::default(),
            slots: OpenCounter::default(),
            waiting: RefCell::default(),
            next_waiter: Cell::new(0),
            ended: RefCell::default(),
            has_ended: Notify::new(),
        }
    }

    /// Returns the number of transactional IDs.
    pub(crate) fn len(&self) -> usize {
        self.ids.borrow().len()
    }

    /// How much its ids count against `transactional-ids-max`.
    pub(crate) fn slots(&self) -> usize {
        self.slots.get()
    }

    /// Runs a read-only closure on the state machine of `id`. Returns `None` if the ID is unknown
    /// or was never written.
    pub(crate) fn inspect<T>(
        &self,
        id: &str,
        inspect: impl FnOnce(&Transaction) -> T,
    ) -> Option<T> {
        let ids = self.ids.borrow();
        ids.get(id).filter(|it| !it.transaction.is_unwritten()).map(|it| inspect(&it.transaction))
    }

    /// Calls `visit` for every transactional ID, except those that were never written.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&Rc<str>, &Transaction)) {
        let ids = self.ids.borrow();
        let written = ids.iter().filter(|(_, it)| !it.transaction.is_unwritten());
        written.for_each(|(id, it)| visit(id, &it.transaction));
    }
}

impl StateMachine for TransactionStateManager {
    const TOPIC: &'static str = super::TOPIC;
    type Completion = Completion;
    type Key = Rc<str>;

    fn led_partitions(shard: &Shard) -> &CoordinatorPartitions<Self> {
        &shard.transactions.contexts
    }

    fn clear(&self) {
        self.ids.borrow_mut().clear();
    }

    fn replay(&self, StoredRecord { key, value, .. }: StoredRecord<'_>, _now: Now) {
        let id = match transaction_log::read_key(key) {
            Ok(Some(id)) => id,
            Ok(None) => return,
            Err(error) => {
                return tracing::error!(%error, "failed to decode transaction record key; record skipped");
            }
        };
        let Some(value) = value else {
            self.ids.borrow_mut().remove(id);
            return;
        };
        let read = TransactionLogValue::read(value);
        match read.as_ref().map(TransactionMetadata::of) {
            Ok(Some(metadata)) => {
                let entry =
                    Entry::new(Transaction::restore(metadata), self.slots.add(slots_of(id)));
                self.ids.borrow_mut().insert(Rc::from(id), entry);
            }
            Ok(None) => {
                tracing::error!(id, "transaction record has an unknown state; record skipped");
            }
            Err(error) => {
                tracing::error!(id, %error, "failed to decode transaction record; record skipped");
            }
        }
    }

    fn on_loaded(context: &TransactionPartition, shard: &Shard, now: Now) {
        let ids: Vec<Rc<str>> = context.machine.ids.borrow().keys().map(Rc::clone).collect();
        for id in ids {
            // The ID was just listed, so it exists.
            let _found = context.with(shard, &id, |it, out| it.resume(now, out));
        }
    }

    fn complete_write(
        context: &TransactionPartition,
        shard: &Shard,
        completion: Completion,
        outcome: Result<(), ErrorCode>,
    ) {
        let now = shard.now();
        match completion {
            Completion::Deleted(id) if outcome.is_ok() => {
                context.machine.ids.borrow_mut().remove(&id);
            }
            Completion::Written(id) | Completion::Deleted(id) => {
                // If the ID is gone, no request is waiting for it.
                let _found =
                    context.with(shard, &id, |it, out| it.on_write_complete(now, outcome, out));
            }
        }
    }

    fn on_timer(context: &Rc<TransactionPartition>, shard: &Rc<Shard>, id: &Rc<str>) {
        if let Some(entry) = context.machine.ids.borrow_mut().get_mut(id) {
            entry.timer = Timer::NONE;
        }
        if context.tick(shard, id, None) != Err(NeedsProducerId) {
            return;
        }
        // The timed-out producer is at its last epoch, so a new producer ID must be allocated
        // before the abort.
        let (context, owner_shard, id) = (Rc::clone(context), Rc::clone(shard), Rc::clone(id));
        shard.world.spawn(TaskClass::Serve, async move {
            let new_producer_id = owner_shard.producer_ids.next(&owner_shard).await;
            let now = owner_shard.now();
            match new_producer_id {
                // With a producer ID supplied, `tick` cannot fail.
                Ok(new_producer_id) => drop(context.tick(&owner_shard, &id, Some(new_producer_id.get()))),
                Err(error) => {
                    tracing::warn!(id = id.to_string(), %error, "failed to allocate a producer ID to abort a timed-out transaction; retrying");
                    let _found = context.with(&owner_shard, &id, |it, _| it.postpone(now));
                }
            }
        });
    }

    async fn run_maintenance(context: &Rc<TransactionPartition>, shard: &Rc<Shard>) {
        zip(context.send_markers(shard), context.run_expiration(shard)).await;
    }

    fn close(&self) {
        // Dropping the senders fails the pending requests with `NotCoordinator`.
        self.waiting.borrow_mut().clear();
        for entry in self.ids.borrow_mut().values_mut() {
            (entry.open, entry.partitions, entry.exemption) = (None, None, None);
        }
        self.has_ended.notify_all();
    }
}

impl TransactionPartition {
    /// Registers a pending request, and returns its ID and the receiver for its response.
    pub(crate) fn register_waiter(&self) -> (WaiterId, OneshotReceiver<TransactionResponse>) {
        let (sender, receiver) = oneshot();
        let waiter = self.machine.next_waiter.get();
        self.machine.next_waiter.set(waiter + 1);
        self.machine.waiting.borrow_mut().insert(waiter, sender);
        (waiter, receiver)
    }

    /// Unregisters a pending request that no longer needs a response.
    pub(crate) fn remove_waiter(&self, waiter: WaiterId) {
        self.machine.waiting.borrow_mut().remove(&waiter);
    }

    /// Registers a transactional id that this coordinator has no state for.
    ///
    /// # Errors
    /// The broker has reached `transactional-ids-max`.
    pub(crate) fn ensure_id(&self, shard: &Shard, id: &str) -> Result<(), ErrorCode> {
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

    /// Sets the user whose limit the ID's future transactions count against, if any.
    pub(crate) fn set_user(&self, shard: &Shard, id: &str, user: Option<String>) {
        if let Some(entry) = self.machine.ids.borrow_mut().get_mut(id) {
            entry.user = user.map(|user| shard.transactions.open.counter_for(user));
        }
    }

    /// Returns the open-transaction limit that a new transaction of this producer would exceed.
    /// Returns `None` if no limit is reached, if the ID is unknown or already has an open
    /// transaction, or if the producer fails validation.
    pub(crate) fn exceeded_limit(
        &self,
        shard: &Shard,
        id: &str,
        producer: ProducerIdAndEpoch,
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

    /// Whether adding `added` to a transaction would exceed the limit on the partitions of all
    /// transactions of the shard. One transaction at a time is exempt, so that growing transactions
    /// do not wait for each other. An invalid producer is not limited, so that it gets its error.
    pub(crate) fn has_too_many_partitions(
        &self,
        shard: &Shard,
        (id, producer): (&str, ProducerIdAndEpoch),
        added: &[NamedPartition],
    ) -> bool {
        let (open, max) = (&shard.transactions.open, self.partitions_max());
        let all = open.partitions.get();
        let exceeds = |it: &Transaction| {
            let known = &it.metadata().partitions;
            let new = added.iter().filter(|partition| !known.contains(*partition)).count();
            new > 0
                && all + new > max
                && known.len() + new > PARTITIONS_PER_TRANSACTION
                && it.verify(producer, &[]).is_ok()
        };
        all + added.len() > max
            && open.exempt.get() > 0
            && self
                .machine
                .ids
                .borrow()
                .get(id)
                .is_some_and(|it| it.exemption.is_none() && exceeds(&it.transaction))
    }

    /// The limit on the partitions of all open transactions of the shard.
    fn partitions_max(&self) -> usize {
        self.machine.settings.open_max.saturating_mul(PARTITIONS_PER_TRANSACTION)
    }

    /// Runs `work` on the state machine of `id` and performs the resulting actions. Returns `None`
    /// if the ID does not exist.
    pub(crate) fn with<T>(
        &self,
        shard: &Shard,
        id: &str,
        work: impl FnOnce(&mut Transaction, &mut Vec<Action>) -> T,
    ) -> Option<T> {
        let mut actions = Vec::new();
        let (id, output) = {
            let mut ids = self.machine.ids.borrow_mut();
            let id = ids.get_key_value(id).map(|(id, _)| Rc::clone(id))?;
            let entry = ids.get_mut(&id)?;
            let output = work(&mut entry.transaction, &mut actions);
            let is_open = entry.transaction.is_open() && !self.is_closed();
            if is_open != entry.open.is_some() {
                entry.open = is_open.then(|| shard.transactions.open.open(entry.user.as_ref()));
            }
            let partitions = entry.transaction.metadata().partitions.len();
            let open = &shard.transactions.open;
            entry.partitions = is_open.then(|| open.partitions.add(partitions));
            if !is_open {
                entry.exemption = None;
            } else if partitions > PARTITIONS_PER_TRANSACTION
                && open.partitions.get() > self.partitions_max()
                && open.exempt.get() == 0
            {
                entry.exemption = Some(open.exempt.add(1));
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
            (id, output)
        };
        for action in actions {
            match action {
                Action::Respond(waiter, response) => {
                    let sender = self.machine.waiting.borrow_mut().remove(&waiter);
                    // Sending fails only if the request was cancelled.
                    let _sent = sender.map(|sender| sender.send(response));
                }
                Action::Write(value) => self.write_value(shard, &id, &value),
                Action::WriteMarkers(txn_markers) => {
                    self.machine.ended.borrow_mut().push_back((Rc::clone(&id), txn_markers));
                    self.machine.has_ended.notify_all();
                }
            }
        }
        Some(output)
    }

    /// Waits until the ID has no pending write or markers. May never complete if the ID is removed
    /// or the partition is closed, so callers need a timeout.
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

    /// Processes the expired deadlines of `id`, which aborts a timed-out transaction.
    fn tick(
        &self,
        shard: &Shard,
        id: &Rc<str>,
        new_producer_id: Option<i64>,
    ) -> Result<(), NeedsProducerId> {
        let now = shard.now();
        let ticked = self.with(shard, id, |it, out| it.tick(now, new_producer_id, out));
        if ticked.transpose()?.unwrap_or(false) {
            tracing::info!(id = id.to_string(), "aborting a transaction that timed out");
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
            Ok(()) => self.write(shard, records, Completion::Written(Rc::clone(id))),
            Err(_too_long) => {
                let failure = Err(ErrorCode::InvalidRequest);
                TransactionStateManager::complete_write(
                    self,
                    shard,
                    Completion::Written(Rc::clone(id)),
                    failure,
                );
            }
        }
    }

    /// Spawns one marker task per ended transaction, so that an unavailable partition does not
    /// delay other transactions.
    async fn send_markers(self: &Rc<Self>, shard: &Rc<Shard>) {
        while !self.is_closed() {
            let more = self.machine.has_ended.notified();
            let next = self.machine.ended.borrow_mut().pop_front();
            let Some((id, txn_markers)) = next else {
                more.await;
                continue;
            };
            let (context, owner_shard) = (Rc::clone(self), Rc::clone(shard));
            shard.world.spawn(TaskClass::Serve, async move {
                markers::write_all(&context, &owner_shard, &id, txn_markers).await;
            });
        }
    }

    /// Periodically deletes expired transactional IDs until the partition is closed.
    async fn run_expiration(&self, shard: &Rc<Shard>) {
        let settings = &self.machine.settings;
        let mut checked = shard.world.now();
        loop {
            let interval = settings.expiration_check_interval.min(UNWRITTEN_CLEANUP_INTERVAL);
            // Stopping the broker interrupts the sleep; closing the partition does not.
            if shard.world.timeout(interval, shard.world.stopping()).await.is_ok()
                || self.is_closed()
            {
                return;
            }
            self.machine.ids.borrow_mut().retain(|_, entry| !entry.transaction.is_unwritten());
            shard.transactions.open.drop_unused_counters();
            let now = shard.world.now();
            if now.since(checked) >= settings.expiration_check_interval {
                checked = now;
                self.delete_expired_ids(shard);
            }
        }
    }

    fn delete_expired_ids(&self, shard: &Shard) {
        let before_ms = shard.world.wall_ms().saturating_sub(self.machine.settings.expiration_ms);
        let mut old = Vec::new();
        for (id, entry) in self.machine.ids.borrow_mut().iter_mut() {
            if entry.transaction.is_idle_since(before_ms) {
                entry.transaction.begin_delete();
                old.push(Rc::clone(id));
            }
        }
        if !old.is_empty() {
            tracing::info!(ids = old.len(), "removed expired transactional ids");
        }
        for id in old {
            let mut records = Records::default();
            records.tombstone(&Key(&id)).expect("a stored transactional ID fits a record");
            self.write(shard, records, Completion::Deleted(id));
        }
    }
}
