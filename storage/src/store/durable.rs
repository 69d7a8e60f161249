//! Tracks durability. Journal groups complete in any order, but become durable in sequence order.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use runtime::{Nanos, TaskClass};

use crate::device::{Cost, GroupSample};
use crate::error::Fenced;
use crate::log::Log;
use crate::store::StoreInner;
use crate::store::stats::add;

/// A healthy disk writes a journal group within this time.
const GROUP_TIME_USUAL: Duration = Duration::from_millis(10);

/// A journal group whose write is in flight.
pub(crate) struct InFlightGroup {
    pub(crate) sequence: u64,
    pub(crate) since: Nanos,
    /// The journal group's end position in the journal.
    pub(crate) end: u64,
    /// Bytes of records and entries, including those written directly to segments.
    pub(crate) bytes: usize,
    /// The part of them that are records of logs which are not catching up.
    pub(crate) foreground_bytes: u64,
    /// The journal write and the direct segment writes.
    pub(crate) cost: Cost,
    pub(crate) done: bool,
    pub(crate) runs: Vec<InFlightRun>,
}

/// A run of one log's batches that becomes durable together with its journal group.
pub(crate) struct InFlightRun {
    pub(crate) log: Log,
    pub(crate) segment: i64,
    pub(crate) to: u32,
    pub(crate) next: i64,
}

impl StoreInner {
    /// Whether the disk is overloaded, so that writers are waiting for it.
    pub(crate) fn disk_is_slow(&self) -> bool {
        let in_flight = self.journal.in_flight.borrow();
        let age = in_flight.front().map(|it| self.world.now().since(it.since));
        age.is_some_and(|age| age.max(self.durability.last_group_latency.get()) > GROUP_TIME_USUAL)
    }

    /// Records that a journal group and all its extents (direct segment writes) are on disk.
    pub(crate) fn group_done(self: &Rc<Self>, sequence: u64) {
        let now = self.world.now();
        if let Some(group) =
            self.journal.in_flight.borrow_mut().iter_mut().find(|it| it.sequence == sequence)
        {
            group.done = true;
            let took = now.since(group.since);
            self.record_foreground(group.since, now, group.foreground_bytes);
            let (since, cost, appended_bytes) = (group.since, group.cost, group.bytes as u64);
            self.record_group(now, GroupSample { since, cost, appended_bytes });
            self.durability.last_group_latency.set(took);
            add(&self.counters.group_nanos, took.as_nanos() as u64);
        }
        let next_done = || self.journal.in_flight.borrow_mut().pop_front_if(|it| it.done);
        let before = self.durability.durable_sequence.get();
        while let Some(group) = next_done() {
            self.world.recorder().group_durable(group.sequence, now);
            let previous = self.durability.durable_sequence.replace(group.sequence);
            debug_assert_eq!(group.sequence, previous + 1, "a group overtook an earlier one");
            self.durability.durable_position.set(group.end);
            for run in &group.runs {
                run.log.became_durable(run.segment, run.to, run.next);
            }
        }
        if self.durability.durable_sequence.get() == before {
            return;
        }
        self.wake_waiting(self.durability.durable_sequence.get());
        self.memory.io_progress.notify_all();
        if self.journal.pending_groups.borrow().front().is_some() {
            self.journal.wake_writer.notify_one();
        }
        self.schedule_idle_marker();
    }

    fn wake_waiting(&self, upto: u64) {
        loop {
            let wakers = {
                let mut waiting = self.durability.waiting.borrow_mut();
                match waiting.front() {
                    Some((sequence, _)) if *sequence <= upto => waiting.pop_front(),
                    _ => None,
                }
            };
            let Some((_, wakers)) = wakers else { return };
            wakers.into_iter().for_each(std::task::Waker::wake);
        }
    }

    /// Waits for a journal group that records all currently durable groups as durable. Files may be
    /// deleted only after that (`docs/internals/format.md`, section 3.4, rule 6). Otherwise replay
    /// would treat a missing extent (direct segment write) as a torn write and stop at the journal
    /// group that describes the extent.
    pub(crate) async fn confirm_durable(&self) -> Result<(), Fenced> {
        let sequence =
            self.journal.pending_groups.borrow_mut().add_marker(self.config.tuning.group_bytes);
        self.journal.wake_writer.notify_one();
        self.durable(sequence).await
    }

    /// Waits until the journal group with this sequence number is durable.
    pub(crate) async fn durable(&self, sequence: u64) -> Result<(), Fenced> {
        poll_fn(|context| {
            if self.durability.durable_sequence.get() >= sequence {
                return Poll::Ready(Ok(()));
            }
            if self.is_stopped() {
                return Poll::Ready(Err(Fenced));
            }
            let mut waiting = self.durability.waiting.borrow_mut();
            let at = waiting.partition_point(|(it, _)| *it < sequence);
            let waker = context.waker().clone();
            match waiting.get_mut(at) {
                Some((it, wakers)) if *it == sequence => wakers.push(waker),
                _ => waiting.insert(at, (sequence, vec![waker])),
            }
            Poll::Pending
        })
        .await
    }

    /// If the journal is idle and its last journal group had entries, schedules an empty group. The
    /// empty group records that all earlier groups are durable, so that recovery can distinguish
    /// corruption from an incomplete last write (torn tail).
    fn schedule_idle_marker(self: &Rc<Self>) {
        let idle = self.journal.in_flight.borrow().is_empty()
            && self.journal.pending_groups.borrow().front().is_none();
        if !idle
            || !self.journal.last_group_had_entries.get()
            || self.journal.marker_due.replace(true)
        {
            return;
        }
        let (weak, world) = (Rc::downgrade(self), self.world.clone());
        let wait = Duration::from_millis(self.config.tuning.marker_ms);
        self.world.spawn(TaskClass::Serve, async move {
            world.sleep(wait).await;
            let Some(inner) = weak.upgrade() else { return };
            inner.journal.marker_due.set(false);
            let idle = inner.journal.in_flight.borrow().is_empty()
                && inner.journal.pending_groups.borrow().front().is_none();
            if inner.rejects_writes()
                || inner.is_stopped()
                || !inner.journal.last_group_had_entries.get()
            {
                return;
            }
            if idle {
                inner
                    .journal
                    .pending_groups
                    .borrow_mut()
                    .add_marker(inner.config.tuning.group_bytes);
                inner.journal.wake_writer.notify_one();
            }
        });
    }
}
