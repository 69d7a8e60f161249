//! One partition as a share group reads it, on the shard that leads the partition: the window decides, and here its changes are
//! written down, its locks end in time, and who waits for records is woken.
//!
//! There is one write under way at most. What changes meanwhile goes with the next one, so the acknowledgements of many
//! members cost one record; and the records of all partitions of a core cost one place in the journal. Acknowledgements of a member
//! that then waits in line for records are not written before it is first, or for [`LINGER`]: its answer needs them no sooner.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use protocol::ErrorCode;
use protocol::kafka::share_fetch::AcknowledgementBatch;
use runtime::sync::{Notify, Semaphore};
use runtime::{Nanos, TaskClass};

use super::readers::Readers;
use super::settings::{GroupSettings, Reset};
use super::states::Key;
use super::window::{Acknowledged, Window, Wrong};
use super::{Work, dead_letters, keeper};
use crate::coordinators::engine::timers::Timer;
use crate::partitions::partition::Partition;
use crate::shard::Shard;
use crate::shard::metrics::Count;

/// For so long at most a change is not written because nobody needs that yet.
const LINGER: Duration = Duration::from_millis(5);

/// Where the work on a partition stands.
enum Phase {
    /// Its state is being read.
    Loading,
    Serving(Window),
    /// It cannot go on, for this reason: the next who asks gets another one, which reads the state anew.
    Over(ErrorCode),
}

/// See the module.
pub(crate) struct SharePartition {
    pub(crate) key: Key,
    pub(crate) partition: Rc<Partition>,
    phase: RefCell<Phase>,
    /// The epoch of the state that this one goes on from.
    state_epoch: Cell<i32>,
    pub(super) readers: RefCell<Readers>,
    /// Members that wait for records, in the order in which they came. Only the first is woken by one.
    pub(super) line: Semaphore,
    /// Up to which change of the window all is written.
    written: Cell<u64>,
    /// Up to which change all is to be written without delay.
    hurried: Cell<u64>,
    /// That has risen.
    in_a_hurry: Notify,
    is_writing: Cell<bool>,
    /// Whether somebody copies records that were given up.
    is_archiving: Cell<bool>,
    /// Whether the queue has taken no dead letters for half a minute.
    pub(super) queue_is_away: Cell<bool>,
    timer: Cell<Timer>,
    /// The phase, the window or what is written has changed.
    changed: Notify,
    /// How large records were of late, so that no more is read than is wanted.
    pub(crate) record_bytes: Cell<usize>,
    /// The settings by which records were last handed out.
    pub(super) obeyed: RefCell<Rc<GroupSettings>>,
}

/// What a member is told whose partition is not served any more.
const fn told(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::FencedLeaderEpoch => ErrorCode::NotLeaderOrFollower,
        ErrorCode::FencedStateEpoch | ErrorCode::NetworkException | ErrorCode::NotCoordinator => {
            ErrorCode::CoordinatorNotAvailable
        }
        code => code,
    }
}

impl SharePartition {
    /// Begins to read the state of a partition.
    pub(crate) fn open(shard: &Rc<Shard>, key: Key, partition: Rc<Partition>) -> Rc<Self> {
        let share = Rc::new(Self {
            obeyed: RefCell::new(shard.shares.settings_of(shard, &key.group)),
            key,
            partition,
            phase: RefCell::new(Phase::Loading),
            state_epoch: Cell::new(0),
            readers: RefCell::default(),
            line: Semaphore::new(1),
            written: Cell::new(0),
            hurried: Cell::new(0),
            in_a_hurry: Notify::new(),
            is_writing: Cell::new(false),
            is_archiving: Cell::new(false),
            queue_is_away: Cell::new(false),
            timer: Cell::new(Timer::NONE),
            changed: Notify::new(),
            record_bytes: Cell::new(1024),
        });
        let (here, there) = (Rc::clone(&share), Rc::clone(shard));
        shard.world.spawn(TaskClass::Serve, async move {
            let loaded = here.load(&there).await;
            *here.phase.borrow_mut() = match loaded {
                Ok(window) => Phase::Serving(window),
                Err(code) => Phase::Over(code),
            };
            here.changed.notify_all();
            // An earlier leader may not have come to it.
            here.archive_any(&there);
        });
        share
    }

    /// Has records copied that were given up, if there are any and the group wants that.
    fn archive_soon(self: &Rc<Self>, shard: &Rc<Shard>) {
        if self.settings(shard).rules.has_dead_letters {
            self.archive_any(shard);
        }
    }

    /// The same where the group may have wanted it earlier: without a queue they are just finished.
    fn archive_any(self: &Rc<Self>, shard: &Rc<Shard>) {
        let has_dead = || self.look(|window| !window.dead().is_empty()).unwrap_or(false);
        if self.is_archiving.get() || !has_dead() {
            return;
        }
        self.is_archiving.set(true);
        let (here, there) = (Rc::clone(self), Rc::clone(shard));
        shard.world.spawn(TaskClass::Serve, async move {
            dead_letters::archive(&there, &here).await;
            here.is_archiving.set(false);
            there.shares.tidy(&here);
        });
    }

    /// Reads the state, or begins where the group's settings say. Writes it in any case: from then on no leader before this
    /// one can change it, and a new group begins at the same place after a crash.
    async fn load(&self, shard: &Rc<Shard>) -> Result<Window, ErrorCode> {
        self.partition.until_current().await;
        let epoch = self.partition.epoch().get();
        let (kept, state_epoch) = keeper::read(shard, &self.key, epoch).await?;
        self.state_epoch.set(state_epoch);
        let window = match kept {
            Some(kept) => Window::restore(&kept).inherited(self.partition.high_watermark()),
            None => {
                let start = self.first_offset(&self.settings(shard).reset, shard).await?;
                Window::restore(&super::window::Kept { start, ..Default::default() })
            }
        };
        keeper::write(shard, &self.key, (epoch, state_epoch), window.keep()).await?;
        Ok(window)
    }

    /// Where a group begins that has never read the partition.
    async fn first_offset(&self, reset: &Reset, shard: &Shard) -> Result<i64, ErrorCode> {
        let (log_start, end) =
            (self.partition.log.log_start_offset().get(), self.partition.high_watermark());
        match reset {
            Reset::Earliest => Ok(log_start),
            Reset::Latest => Ok(end),
            Reset::ByDuration(back_ms) => {
                let from_ms = shard.world.wall_ms().saturating_sub(*back_ms);
                let found = self.partition.offset_for_time(from_ms).await?;
                Ok(found.map_or(end, |(offset, _)| offset.get().min(end)))
            }
        }
    }

    /// What the group has settled, as it counts now.
    pub(crate) fn settings(&self, shard: &Shard) -> Rc<GroupSettings> {
        shard.shares.settings_of(shard, &self.key.group)
    }

    /// Whether it goes on; one that does not is replaced.
    pub(crate) fn goes_on(&self) -> bool {
        !matches!(*self.phase.borrow(), Phase::Over(_)) && self.partition.serves_clients()
    }

    /// Whether its state is loaded and it goes on.
    pub(super) fn is_loaded(&self) -> bool {
        matches!(*self.phase.borrow(), Phase::Serving(_)) && self.partition.serves_clients()
    }

    /// Waits until the state was read.
    ///
    /// # Errors
    /// It cannot be read now.
    pub(crate) async fn until_served(&self) -> Result<(), ErrorCode> {
        loop {
            let changed = self.changed.notified();
            match &*self.phase.borrow() {
                Phase::Loading => {}
                Phase::Serving(_) => return Ok(()),
                Phase::Over(code) => return Err(told(*code)),
            }
            changed.await;
        }
    }

    /// Has the window do something, and sees to what follows.
    ///
    /// # Errors
    /// It is not served.
    pub(crate) fn with<T>(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        work: impl FnOnce(&mut Window) -> T,
    ) -> Result<T, ErrorCode> {
        let before = self.changes();
        let given = self.with_no_hurry(shard, work)?;
        if self.changes() != before {
            self.hurry(self.changes());
        }
        Ok(given)
    }

    /// The same, but what it changes is written within [`LINGER`], or when somebody hurries.
    fn with_no_hurry<T>(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        work: impl FnOnce(&mut Window) -> T,
    ) -> Result<T, ErrorCode> {
        let (given, openings, changes) = {
            let mut phase = self.phase.borrow_mut();
            let window = match &mut *phase {
                Phase::Serving(window) => window,
                Phase::Loading => return Err(ErrorCode::CoordinatorNotAvailable),
                Phase::Over(code) => return Err(told(*code)),
            };
            let before = window.openings();
            let given = work(window);
            let mut timer = self.timer.get();
            shard.shares.timers.set(&self.key, &mut timer, window.wake_at());
            self.timer.set(timer);
            (given, window.openings() != before, window.changes())
        };
        if openings {
            self.changed.notify_all();
        }
        if changes > self.written.get() && !self.is_writing.replace(true) {
            let (here, there) = (Rc::clone(self), Rc::clone(shard));
            shard.world.spawn(TaskClass::Serve, async move { here.write_changes(&there).await });
        }
        Ok(given)
    }

    /// The number of the window's last change.
    pub(super) fn changes(&self) -> u64 {
        self.look(Window::changes).unwrap_or(0)
    }

    /// Has all up to this change written without delay.
    pub(super) fn hurry(&self, change: u64) {
        if change > self.hurried.get() {
            self.hurried.set(change);
            self.in_a_hurry.notify_all();
        }
    }

    /// Writes until all is written.
    async fn write_changes(self: &Rc<Self>, shard: &Rc<Shard>) {
        let epoch = self.partition.epoch().get();
        while self.changes() > self.written.get() {
            if self.hurried.get() <= self.written.get() {
                let hurried = async {
                    while self.hurried.get() <= self.written.get() {
                        self.in_a_hurry.notified().await;
                    }
                };
                let _either_way = shard.world.timeout(LINGER, hurried).await;
            }
            let Some((changes, kept)) = self.look(|it| (it.changes(), it.keep())) else { break };
            shard.metrics.add(Count::ShareStateWrites, 1);
            match keeper::write(shard, &self.key, (epoch, self.state_epoch.get()), kept).await {
                Ok(()) => self.written.set(changes),
                Err(code) => {
                    tracing::warn!(group = ?self.key.group, partition = %self.key.partition, %code,
                        "the state of a share group cannot be written; it is read again");
                    *self.phase.borrow_mut() = Phase::Over(code);
                }
            }
            self.changed.notify_all();
        }
        self.is_writing.set(false);
        shard.shares.tidy(self);
    }

    /// Waits until everything is written that the window knows now.
    ///
    /// # Errors
    /// It cannot be written; what was acknowledged does not count.
    pub(crate) async fn until_written(&self) -> Result<(), ErrorCode> {
        if let Phase::Over(code) = &*self.phase.borrow() {
            return Err(told(*code));
        }
        self.until_written_to(self.changes()).await
    }

    /// The same up to this change.
    ///
    /// # Errors
    /// See [`Self::until_written`].
    pub(super) async fn until_written_to(&self, change: u64) -> Result<(), ErrorCode> {
        self.hurry(change);
        loop {
            let changed = self.changed.notified();
            if self.written.get() >= change {
                return Ok(());
            }
            if let Phase::Over(code) = &*self.phase.borrow() {
                return Err(told(*code));
            }
            changed.await;
        }
    }

    /// Takes in what a member says of its records. Who wants it written says so.
    ///
    /// # Errors
    /// Something of it is wrong, so nothing counts.
    pub(crate) fn acknowledge(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        member: &str,
        batches: &[AcknowledgementBatch],
    ) -> Result<(), Wrong> {
        let (now, rules) = (shard.world.now(), self.settings(shard));
        let work = |it: &mut Window| it.acknowledge(now, member, batches, &rules.rules);
        let done = self.with_no_hurry(shard, work)??;
        let Acknowledged { accepted, released, rejected } = done;
        shard.metrics.add(Count::ShareAccepted, accepted);
        shard.metrics.add(Count::ShareReleased, released);
        shard.metrics.add(Count::ShareRejected, rejected);
        self.archive_soon(shard);
        Ok(())
    }

    /// A member asks for records. For a new one the state is written once more, which fails if an operator has set or deleted it
    /// while the session of a member that stands still kept this window alive. Says whether there is such a write to wait for.
    pub(crate) fn enter(self: &Rc<Self>, shard: &Rc<Shard>, member: &Arc<str>) -> bool {
        let is_new = !self.readers.borrow().has(member);
        self.readers.borrow_mut().enter(shard.world.now(), member);
        is_new && self.with(shard, Window::write_again).is_ok()
    }

    /// A member's session is over: what it has is given back.
    pub(crate) fn leave(self: &Rc<Self>, shard: &Rc<Shard>, member: &str) {
        self.readers.borrow_mut().leave(member);
        let settings = self.settings(shard);
        // Of one that is not served nobody has anything.
        let now = shard.world.now();
        let _given_back = self.with(shard, |window| window.leave(now, member, &settings.rules));
        self.archive_soon(shard);
    }

    /// Whether nobody reads it and nothing is left to write. Rests are not written, so they keep it: a worker that crashes over a
    /// record would get it again at once.
    pub(crate) fn is_idle(&self) -> bool {
        self.readers.borrow().is_empty()
            && !self.is_writing.get()
            && !self.is_archiving.get()
            && self.look(Window::has_rests) != Some(true)
    }

    /// The time has come for locks to end.
    pub(crate) fn wake(self: &Rc<Self>, shard: &Rc<Shard>) {
        self.timer.set(Timer::NONE);
        let (now, settings) = (shard.world.now(), self.settings(shard));
        let ended = self.with(shard, |window| window.tick(now, &settings.rules)).unwrap_or(0);
        shard.metrics.add(Count::ShareTimedOut, u64::try_from(ended).unwrap_or(0));
        self.archive_soon(shard);
        shard.shares.tidy(self);
    }

    /// Ends when the phase changes, or what is written, or when there may be more to hand out.
    pub(super) async fn on_change(&self) {
        self.changed.notified().await;
    }

    /// The end of what members may get.
    pub(super) fn end(&self, settings: &GroupSettings) -> i64 {
        match settings.committed {
            true => self.partition.last_stable_offset(),
            false => self.partition.high_watermark(),
        }
    }

    /// Whether the log has nothing that could be handed out, however much room there were.
    pub(super) fn is_drained(&self, settings: &GroupSettings) -> bool {
        let next = self.look(|window| window.next(&settings.rules)).flatten();
        next.is_some_and(|next| next >= self.end(settings))
    }

    /// Waits until something is true of the window, or there is none.
    pub(super) async fn until(&self, holds: impl Fn(&Window) -> bool) {
        while self.look(&holds) == Some(false) {
            self.changed.notified().await;
        }
    }

    /// What is under way, if it is served.
    pub(crate) fn work(&self, shard: &Shard) -> Option<Work> {
        let (now, lock) = (shard.world.now(), self.settings(shard).rules.lock);
        let held_for = |until: Nanos| {
            let held = lock.saturating_sub(until.since(now));
            i64::try_from(held.as_millis()).unwrap_or(i64::MAX)
        };
        self.look(|window| Work {
            acquired: window.acquired(),
            acquired_for_ms: window.first_lock().map_or(-1, held_for),
            archiving: window.dead().iter().map(|dead| dead.last - dead.first + 1).sum(),
        })
    }

    /// Looks at the window, if there is one.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&Window) -> T) -> Option<T> {
        match &*self.phase.borrow() {
            Phase::Serving(window) => Some(look(window)),
            Phase::Loading | Phase::Over(_) => None,
        }
    }
}
