//! Keeps a store's journal within the budgets of its [`Device`](crate::Device).
//!
//! Journal groups wait only where a later write can carry more records for the same budget. While
//! no budget is known, none waits. All other I/O gets what they leave (`scheduler.rs`).

use std::time::Duration;

use runtime::Nanos;

use crate::device::GroupSample;
use crate::store::StoreInner;
use crate::store::gather::{GroupItem, PendingGroup};
use crate::store::stats::add;

/// The size of one paced operation. Cloud volumes count up to 256 KiB as one.
pub(crate) const OPERATION_BYTES: usize = 256 << 10;
/// The unused budget that small journal groups may spend at once.
const JOURNAL_BURST: Duration = Duration::from_millis(10);
/// While the device is bandwidth bound, a journal group collects records for up to this long, or
/// until it holds [`GATHERED_RUN_BYTES`] per log.
const GATHER_TIME_MAX: Duration = Duration::from_millis(50);
const GATHERED_RUN_BYTES: usize = 128 << 10;
/// The group also waits at most this many times as long as its own bytes take. Otherwise other I/O,
/// such as catch-up reads, would limit producers with little in flight to one group per wait.
const GATHER_FACTOR: usize = 4;
/// Pacing of small journal groups stops after this many more useless waits than useful ones.
const CREDIT_MAX: u8 = 16;
/// Smaller runs of batches are never written directly, because their first and last partial blocks
/// are written twice in any case.
const DIRECT_BYTES_MIN: u32 = 12 << 10;
/// The share of the operation budget that direct writes of small runs may use.
const DIRECT_OPERATIONS_SHARE: f64 = 0.8;
/// A shard is CPU bound if it was busy for this share of an interval of at least [`CPU_INTERVAL`].
const CPU_BOUND_SHARE: f64 = 0.6;
const CPU_INTERVAL: Duration = Duration::from_millis(100);
/// It is also CPU bound if it was preempted, or held by a long poll, for this part of the window.
const STALLED_MAX: Duration = Duration::from_millis(100);
const STALL_WINDOW: Duration = Duration::from_millis(500);

/// Decides when the journal writer takes its next group.
#[derive(Default)]
pub(crate) struct GroupPacer {
    wait: Option<Wait>,
    /// Rises when records arrive during a write or a wait, and falls when a wait collects none. A
    /// client that waits for each response therefore never waits for the budget.
    credit: u8,
}

#[derive(Clone, Copy)]
struct Wait {
    since: Nanos,
    /// The time that was reserved for a small group.
    reserved: Option<Nanos>,
    /// The group's size when the wait began.
    bytes: usize,
}

impl GroupPacer {
    /// Returns how much longer the next group should collect records, or `None` if the writer must
    /// take it now.
    pub(crate) fn delay(&mut self, inner: &StoreInner) -> Option<Duration> {
        let device = &inner.config.device;
        if !device.is_limited() && self.wait.is_none() {
            return None;
        }
        let pending_groups = inner.journal.pending_groups.borrow();
        let group = pending_groups.front()?;
        let now = inner.world.now();
        let group_bytes = inner.config.tuning.group_bytes;
        let is_open = !group.closed && group.bytes < group_bytes && !inner.rejects_writes();
        let is_small = group.bytes < OPERATION_BYTES.min(group_bytes);
        if self.wait.is_none()
            && inner.journal.in_flight.borrow().iter().any(|it| !it.runs.is_empty())
            && group.items.iter().any(|it| matches!(it, GroupItem::Run(_)))
        {
            self.credit = CREDIT_MAX.min(self.credit + 1);
        }
        let wait = self.wait.unwrap_or_else(|| {
            let may_wait = is_open && is_small && self.credit > 0;
            let reserved = may_wait.then(|| device.reserve_group(now, JOURNAL_BURST)).flatten();
            Wait { since: now, reserved, bytes: group.bytes }
        });
        let gathers = device.is_bandwidth_bound()
            && self.credit > 0
            && group.bytes < group.items.len() * GATHERED_RUN_BYTES;
        let gathered_at = gathers.then(|| {
            let time_max = device.transfer_time(group.bytes * GATHER_FACTOR).min(GATHER_TIME_MAX);
            device.free_at().min(wait.since + time_max)
        });
        let until = wait.reserved.filter(|_| is_small).max(gathered_at);
        if let Some(until) = until.filter(|until| is_open && now < *until) {
            self.wait = Some(wait);
            return Some(until.since(now));
        }
        if self.wait.take().is_some() {
            add(&inner.counters.budget_wait_nanos, now.since(wait.since).as_nanos() as u64);
            self.credit = match group.bytes > wait.bytes {
                true => CREDIT_MAX.min(self.credit + 1),
                false => self.credit.saturating_sub(1),
            };
        }
        None
    }
}

/// Decides which runs of batches in one journal group are written directly to their segments.
///
/// A direct write saves writing the run twice and costs an operation. Large runs are always worth
/// that. While the device is bandwidth bound, smaller runs are too, until the group would use up
/// its operations as quickly as its bytes.
pub(crate) struct DirectWritePolicy {
    always_from: u32,
    /// The cost of an operation in bytes, and the part of the group's bytes that exceeds the cost
    /// of its operations. `None` if the device is not bandwidth bound.
    balance: Option<(f64, f64)>,
}

impl DirectWritePolicy {
    pub(crate) fn new(inner: &StoreInner, group: &PendingGroup) -> Self {
        let (device, always_from) = (&inner.config.device, inner.config.tuning.direct_bytes);
        let balance = device.is_bandwidth_bound().then(|| {
            let operation = device.bytes_per_operation() / DIRECT_OPERATIONS_SHARE;
            let large = group.items.iter().filter_map(|item| match item {
                GroupItem::Run(run) if run.bytes() >= always_from => Some(f64::from(run.bytes())),
                _ => None,
            });
            let spent: f64 = large.map(|bytes| bytes + operation).sum();
            (operation, 2.0 * group.bytes as f64 - operation - spent)
        });
        Self { always_from, balance }
    }

    /// Whether the group's next run, of `bytes`, is written directly.
    pub(crate) fn is_direct(&mut self, bytes: u32) -> bool {
        if bytes >= self.always_from {
            return true;
        }
        let Some((operation, surplus)) = &mut self.balance else { return false };
        let cost = *operation + f64::from(bytes);
        let is_direct = bytes >= DIRECT_BYTES_MIN && cost <= *surplus;
        if is_direct {
            *surplus -= cost;
        }
        is_direct
    }
}

impl StoreInner {
    /// Reports a journal group that was written to the device model.
    pub(crate) fn record_group(&self, now: Nanos, group: GroupSample) {
        self.config.device.record_group(now, group, || self.is_cpu_bound(now));
    }

    fn is_cpu_bound(&self, now: Nanos) -> bool {
        let (since, busy_before, was_bound) = self.cpu_check.get();
        if now.since(since) < CPU_INTERVAL {
            return was_bound;
        }
        let busy = self.world.loop_lag().sum;
        // Only the recorder notices a pause of the process while no timer is due.
        let rings = self.world.recorder().rings();
        let recent =
            rings.stalls.iter().rev().take_while(|it| now.since(it.span.end) < STALL_WINDOW);
        let stalled: Duration = recent.map(|it| it.span.end.since(it.span.start)).sum();
        let is_bound = stalled > STALLED_MAX
            || busy.saturating_sub(busy_before) > now.since(since).mul_f64(CPU_BOUND_SHARE);
        self.cpu_check.set((now, busy, is_bound));
        is_bound
    }
}
