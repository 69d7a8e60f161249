//! The flight recorder: fixed rings in which a shard notes what delays requests.
//!
//! Each shard has its own [`Recorder`], so there are no locks or atomics. The recorder makes no
//! system calls and holds no record contents. The event loop, real or simulated, reports polls and
//! stalls; files report their I/O; the store reports its journal groups. The broker reads the rings
//! to explain slow requests. See `docs/internals/latency.md`.

mod events;
mod ring;

use std::cell::{Cell, Ref, RefCell};
use std::time::Duration;

pub use events::{
    BusyPeriod, DiskIo, GroupWrite, IoKind, Purpose, Span, Stall, StoreWait, StoreWaitKind, Usage,
};
pub use ring::Ring;

use crate::{Nanos, World};

/// Polls, late wake-ups and busy periods that are shorter than this many nanoseconds are not
/// recorded individually.
pub const STALL_MIN: u64 = 500_000;
/// The task name of a [`Stall`] in which the file system blocked the submission of disk I/O.
pub const DISK_SUBMIT: &str = "disk-submit";
/// A busy period ends after this many nanoseconds, so that its list of tasks stays meaningful.
const BUSY_PERIOD_MAX: u64 = 5_000_000;
/// A disk operation of this many nanoseconds can make a request slow.
const SLOW_IO: u64 = 1_000_000;

/// Which sources of evidence a shard has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sources {
    /// The event loop times its polls and wake-ups. glommio's does not.
    pub event_loop: bool,
    /// The kernel reports the thread's run-queue delay (`/proc/thread-self/schedstat`).
    pub run_delay: bool,
    /// The process has no CPU quota, or its cgroup reports the throttled time (`cpu.stat`).
    pub throttling: bool,
    /// The kernel supports receive timestamps on sockets (`SO_TIMESTAMPNS`).
    pub receive_time: bool,
}

impl Sources {
    /// The sources of a simulated machine.
    pub const ALL: Self =
        Self { event_loop: true, run_delay: true, throttling: true, receive_time: true };

    /// Probes the sources that this machine offers to the default engine.
    pub fn of_this_machine() -> Self {
        crate::real::sampler::UsageSampler::open().sources()
    }
}

/// What the recorder keeps about a task.
#[derive(Clone, Copy)]
pub(crate) struct TaskTag {
    /// The type name of the task's future.
    pub(crate) name: &'static str,
    pub(crate) purpose: Purpose,
}

/// A shard's recorded events. Each ring is in the order in which its entries were added.
#[derive(Default)]
pub struct Rings {
    /// Long polls and late wake-ups.
    pub stalls: Ring<Stall, 1024>,
    /// Runs of short polls.
    pub busy: Ring<BusyPeriod, 512>,
    /// Disk operations other than journal writes.
    pub disk: Ring<DiskIo, 2048>,
    /// Journal writes.
    pub groups: Ring<GroupWrite, 2048>,
    /// Waits of the store.
    pub waits: Ring<StoreWait, 1024>,
}

impl Rings {
    /// The heap memory of the full rings, in bytes.
    pub const BYTES: usize = Ring::<Stall, 1024>::BYTES
        + Ring::<BusyPeriod, 512>::BYTES
        + Ring::<DiskIo, 2048>::BYTES
        + Ring::<GroupWrite, 2048>::BYTES
        + Ring::<StoreWait, 1024>::BYTES;
}

/// The time that the tasks of one name have run, in nanoseconds.
struct TaskTime {
    name: &'static str,
    total: u64,
    /// The part of `total` that falls into the busy period that started at `period_start`.
    in_period: u64,
    period_start: Nanos,
}

/// The busy time by task name, and the current busy period.
#[derive(Default)]
struct CoreTime {
    tasks: Vec<TaskTime>,
    /// Indexes into `tasks`, by a hash of the name's address.
    recent: [[u8; 32]; 4],
    period: Span,
    polls: u64,
    ready_max: u64,
}

impl CoreTime {
    #[inline]
    fn task(&mut self, name: &'static str) -> &mut TaskTime {
        let hash = (name.as_ptr().addr() as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 57;
        let mut index = usize::from(self.recent.as_flattened()[hash as usize]);
        if !self.tasks.get(index).is_some_and(|task| std::ptr::eq(task.name, name)) {
            index = self.find_or_add(name);
            self.recent.as_flattened_mut()[hash as usize] = index as u8;
        }
        &mut self.tasks[index]
    }

    #[cold]
    fn find_or_add(&mut self, name: &'static str) -> usize {
        self.tasks.iter().position(|task| std::ptr::eq(task.name, name)).unwrap_or_else(|| {
            // Bounded by the number of places in the code that spawn a task.
            self.tasks.push(TaskTime { name, total: 0, in_period: 0, period_start: Nanos::ZERO });
            self.tasks.len() - 1
        })
    }

    /// Ends the current busy period, and returns it if it was long enough.
    #[inline]
    fn end_period(&mut self) -> Option<BusyPeriod> {
        let span = std::mem::take(&mut self.period);
        let (polls, ready_max) =
            (std::mem::take(&mut self.polls), std::mem::take(&mut self.ready_max));
        (span.nanos() >= STALL_MIN).then(|| self.describe_period(span, polls, ready_max))
    }

    #[cold]
    fn describe_period(&self, span: Span, polls: u64, ready_max: u64) -> BusyPeriod {
        let mut tasks = [("", 0); 3];
        for task in self.tasks.iter().filter(|task| task.period_start == span.start) {
            if task.in_period > tasks[2].1 {
                tasks[2] = (task.name, task.in_period);
                tasks.sort_by_key(|(_, time)| std::cmp::Reverse(*time));
            }
        }
        BusyPeriod { span, queue_time: span.nanos() / polls.max(1) * ready_max, tasks }
    }
}

/// One shard's flight recorder. It records nothing before [`World::start_recorder`].
#[derive(Default)]
pub struct Recorder {
    is_enabled: Cell<bool>,
    sources: Cell<Sources>,
    /// The purpose of the task that is being polled.
    purpose: Cell<Purpose>,
    /// When the event loop last woke tasks.
    round_start: Cell<Nanos>,
    io_in_flight: Cell<u32>,
    /// Whether something was slow that a late wake-up could explain.
    suspects_wakeup: Cell<bool>,
    /// Why and since when the journal writer has been waiting.
    writer_wait: Cell<Option<(StoreWaitKind, Nanos)>>,
    /// The position of a journal group in its ring, minus its sequence number.
    group_offset: Cell<u64>,
    rings: RefCell<Rings>,
    core: RefCell<CoreTime>,
}

impl Recorder {
    pub(crate) fn start(&self, sources: Sources) {
        self.is_enabled.set(true);
        self.sources.set(sources);
    }

    /// Whether the recorder was started.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.get()
    }

    /// The sources of evidence. There are none before the recorder is started.
    #[inline]
    pub fn sources(&self) -> Sources {
        self.sources.get()
    }

    /// The recorded events. The borrow must end before the task yields or starts I/O.
    #[inline]
    pub fn rings(&self) -> Ref<'_, Rings> {
        self.rings.borrow()
    }

    /// Sets the purpose of the current task's disk I/O and returns the previous one. Tasks inherit
    /// the purpose of the task that spawns them.
    #[inline]
    pub fn set_purpose(&self, purpose: Purpose) -> Purpose {
        self.purpose.replace(purpose)
    }

    /// The time for which the shard has run tasks and its event loop.
    pub fn busy(&self) -> Duration {
        Duration::from_nanos(self.core.borrow().tasks.iter().map(|task| task.total).sum())
    }

    /// [`Self::busy`] in nanoseconds, by the type name of the task's future. A name can occur more
    /// than once. Later calls return the same names in the same order, and possibly more.
    pub fn busy_by_task(&self) -> Vec<(&'static str, u64)> {
        self.core.borrow().tasks.iter().map(|task| (task.name, task.total)).collect()
    }

    /// A time at which the current task had already been woken, if the event loop reports one.
    #[inline]
    pub fn woken_by(&self) -> Option<Nanos> {
        self.sources.get().event_loop.then(|| self.round_start.get())
    }

    /// Records that the journal writer cannot write the next group now. The wait lasts until the
    /// next call with another `kind`, or until [`Self::group_submitted`].
    pub fn writer_waits(&self, kind: StoreWaitKind, now: impl FnOnce() -> Nanos) {
        if self.is_enabled() && self.writer_wait.get().is_none_or(|(open, _)| open != kind) {
            let now = now();
            self.end_writer_wait(now);
            self.writer_wait.set(Some((kind, now)));
        }
    }

    fn end_writer_wait(&self, now: Nanos) {
        if let Some((kind, since)) = self.writer_wait.take() {
            self.store_waited(kind, Span::new(since, now));
        }
    }

    /// Records a wait of the store. It is merged with the previous one if they touch.
    pub fn store_waited(&self, kind: StoreWaitKind, span: Span) {
        if !self.is_enabled() {
            return;
        }
        let waits = &mut self.rings.borrow_mut().waits;
        match waits.get_mut(waits.next_position().wrapping_sub(1)) {
            Some(last) if last.kind == kind && span.start <= last.span.end => {
                last.span = Span::new(last.span.start.min(span.start), last.span.end.max(span.end));
            }
            _ => _ = waits.push(StoreWait { span, kind }),
        }
    }

    /// Records that the write of a journal group begins. Sequence numbers must be consecutive.
    pub fn group_submitted(&self, sequence: u64, bytes: usize, now: Nanos) {
        if !self.is_enabled() {
            return;
        }
        self.end_writer_wait(now);
        let group = GroupWrite { span: Span::new(now, Nanos::MAX), sequence, bytes: bytes as u64 };
        let position = self.rings.borrow_mut().groups.push(group);
        self.group_offset.set(position.wrapping_sub(sequence));
    }

    /// Records that a journal group and all earlier ones are durable.
    pub fn group_durable(&self, sequence: u64, now: Nanos) {
        let mut rings = self.rings.borrow_mut();
        let Some(group) = rings.groups.get_mut(sequence.wrapping_add(self.group_offset.get()))
        else {
            return;
        };
        group.span.end = now;
        let span = group.span;
        drop(rings);
        if span.nanos() >= SLOW_IO {
            self.suspect_wakeup();
            // A group or transaction coordinator holds its next batch until this write completes.
            self.store_waited(StoreWaitKind::Device, span);
        }
    }

    /// The write of the journal group `sequence`, unless it has been overwritten.
    #[inline]
    pub fn group(&self, sequence: u64) -> Option<GroupWrite> {
        let position = sequence.wrapping_add(self.group_offset.get());
        self.rings.borrow().groups.get(position).filter(|it| it.sequence == sequence).copied()
    }

    /// The tag for a task that the current task spawns.
    #[inline]
    pub(crate) fn tag<F>(&self) -> TaskTag {
        TaskTag { name: std::any::type_name::<F>(), purpose: self.purpose.get() }
    }

    pub(crate) fn begin_round(&self, now: Nanos) {
        self.round_start.set(now);
    }

    pub(crate) fn has_io_in_flight(&self) -> bool {
        self.io_in_flight.get() > 0
    }

    /// Makes the event loop check whether its last wake-up was late.
    pub(crate) fn suspect_wakeup(&self) {
        self.suspects_wakeup.set(true);
    }

    pub(crate) fn take_suspicion(&self) -> bool {
        self.suspects_wakeup.take()
    }

    /// Accounts a poll of the task `name` while `ready` tasks were queued. If the poll lasted
    /// [`STALL_MIN`], the caller must also report it to [`Self::stalled`].
    #[inline]
    pub(crate) fn polled(&self, name: &'static str, span: Span, ready: usize) {
        let mut core = self.core.borrow_mut();
        let is_long = span.nanos() >= STALL_MIN;
        if is_long || span.start != core.period.end || core.period.nanos() >= BUSY_PERIOD_MAX {
            if let Some(period) = core.end_period() {
                self.rings.borrow_mut().busy.push(period);
            }
            core.period.start = if is_long { span.end } else { span.start };
        }
        core.period.end = span.end;
        let period_start = core.period.start;
        let task = core.task(name);
        task.total += span.nanos();
        if !is_long {
            let earlier = if task.period_start == period_start { task.in_period } else { 0 };
            (task.in_period, task.period_start) = (earlier + span.nanos(), period_start);
            core.polls += 1;
            core.ready_max = core.ready_max.max(ready as u64);
        }
    }

    /// Adds the current busy period to its ring, so that a reader sees it.
    pub fn end_busy_period(&self) {
        if let Some(period) = self.core.borrow_mut().end_period() {
            self.rings.borrow_mut().busy.push(period);
        }
    }

    pub(crate) fn stalled(&self, stall: Stall) {
        self.rings.borrow_mut().stalls.push(stall);
    }
}

/// Records a disk operation from its creation until it is dropped.
pub(crate) struct IoInFlight<'a> {
    world: &'a World,
    /// The position in the disk ring. Journal writes are recorded as groups instead.
    position: Option<u64>,
}

impl<'a> IoInFlight<'a> {
    pub(crate) fn begin(world: &'a World, kind: IoKind, bytes: u64) -> Self {
        let recorder = world.recorder();
        recorder.io_in_flight.set(recorder.io_in_flight.get().wrapping_add(1));
        let purpose = match (recorder.purpose.get(), kind) {
            (Purpose::Journal, _) => return Self { world, position: None },
            (Purpose::Other, IoKind::Read) => Purpose::ColdRead,
            (purpose, _) => purpose,
        };
        let position = recorder.sources().event_loop.then(|| {
            let span = Span::new(world.now(), Nanos::MAX);
            recorder.rings.borrow_mut().disk.push(DiskIo { span, bytes, kind, purpose })
        });
        Self { world, position }
    }
}

impl Drop for IoInFlight<'_> {
    fn drop(&mut self) {
        let recorder = self.world.recorder();
        recorder.io_in_flight.set(recorder.io_in_flight.get().wrapping_sub(1));
        if let Some(position) = self.position
            && let Some(io) = recorder.rings.borrow_mut().disk.get_mut(position)
        {
            io.span.end = self.world.now();
            if io.span.nanos() >= SLOW_IO {
                recorder.suspect_wakeup();
            }
        }
    }
}
