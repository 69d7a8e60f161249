//! A model of the block device that holds a log directory, shared by all shards.
//!
//! Cloud volumes have two budgets: operations per second and bytes per second. I/O beyond a budget
//! is queued, often for tens of milliseconds. The stores report their I/O to the [`Device`], the
//! [`estimator`] derives the budgets from those reports, and the stores delay I/O that would exceed
//! a budget (`store/scheduler.rs`). With or without a budget, the [`window`] limits background I/O
//! by the latency of journal writes. `docs/internals/device.md` explains the design.
//!
//! A budget is enforced with a virtual clock, as in the generic cell rate algorithm: each operation
//! advances the clock by its cost, and an operation that can wait does so while the clock is ahead
//! of the real time. The clocks and counters are atomics, so no shard waits for another one.
#![expect(
    clippy::disallowed_types,
    reason = "taken twice a second and for metrics, never per write"
)]

mod estimator;
pub(crate) mod window;

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use runtime::Nanos;

use estimator::{Estimator, Sample};
use window::Window;

/// How long the estimator collects each sample.
const SAMPLE_TIME: Duration = Duration::from_millis(500);
/// The share of each budget that paced I/O may use. The rest covers errors of the estimate and I/O
/// that is not reported, such as file system metadata.
const USABLE_SHARE: f64 = 0.95;
/// The share of the operation budget for small journal groups. The rest is for segment I/O.
const JOURNAL_SHARE: f64 = 0.6;
/// The share of each budget that background I/O gets even if producers leave nothing. It is larger
/// while bandwidth limits the producers, because their latency is then high in any case.
const BACKGROUND_SHARE: f64 = 0.1;
const BACKGROUND_SHARE_SATURATED: f64 = 0.5;
/// The share of each budget that segment flushes get even if producers leave nothing.
const FLUSH_SHARE: f64 = 0.1;
/// How far I/O that cannot wait may advance a clock beyond the real time.
const LEAD_MAX: Duration = Duration::from_millis(100);
/// The operation size at which both budgets are assumed to be used up together, as long as the
/// operation budget is unknown. It matches the common volume of 3,000 IOPS and 125 MB/s.
const BALANCED_OPERATION_BYTES: f64 = 125e6 / 3e3;
/// The lowest transfer rate, in bytes per microsecond, that does not count as queueing.
const TRANSFER_BYTES_PER_MICROSECOND: u64 = 200;
/// How much longer than usual a write may take before it counts as queued.
const LATENCY_TOLERANCE: Duration = Duration::from_micros(750);

/// The budgets of a device. `None` means that a budget is unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeviceLimits {
    /// Read and write operations per second.
    pub iops: Option<u64>,
    /// Bytes read and written per second.
    pub bytes_per_second: Option<u64>,
}

/// What a [`Device`] has learned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeviceStats {
    /// The budgets in use. A budget is learned only once the load has reached it.
    pub limits: DeviceLimits,
    /// The budgets that the operator stated.
    pub stated: DeviceLimits,
    /// The latency of a small durable write that is not queued. `None` before the first sample.
    pub latency: Option<Duration>,
    /// Whether bandwidth limits the producers, so that records bypass the journal where possible.
    pub is_bandwidth_bound: bool,
    /// Total time in which a journal write was queued in the device.
    pub queued: Duration,
    /// The bytes of background I/O that may be in flight while producers write.
    pub window_bytes: u64,
}

/// A handle to the model of one device. Clones share the model, also across threads.
#[derive(Debug, Clone)]
pub struct Device(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    estimator: Mutex<Estimator>,
    sample: Counters,
    window: Window,
    /// The rates to pace at, as the bits of an `f64`; 0 if the budget is unknown.
    iops: AtomicU64,
    bytes_per_second: AtomicU64,
    /// The latency of a write that is not queued, in nanoseconds; 0 if unknown.
    latency: AtomicU64,
    is_bandwidth_bound: AtomicU64,
    /// The clocks of all I/O, of small journal groups, of flushes, and of background I/O.
    operations_clock: Clock,
    bytes_clock: Clock,
    journal_clock: Clock,
    flush_clock: Clock,
    background_clock: Clock,
    queued_until: AtomicU64,
    queued_total: AtomicU64,
}

/// The counters of the current sample. Times are in nanoseconds.
#[derive(Debug, Default)]
struct Counters {
    since: AtomicU64,
    operations: AtomicU64,
    bytes: AtomicU64,
    /// The bytes that journal groups and their later flushes take without direct writes.
    doubled_bytes: AtomicU64,
    background_bytes: AtomicU64,
    queued: AtomicU64,
    /// The complement of the lowest latency, so that 0 means none.
    latency_complement: AtomicU64,
    journal_delays: AtomicU64,
}

#[derive(Debug, Default)]
struct Clock(AtomicU64);

impl Clock {
    fn time(&self) -> Nanos {
        Nanos::ZERO + Duration::from_nanos(self.0.load(Relaxed))
    }

    /// Advances the clock by `seconds`, and returns the time at which that interval begins.
    fn advance(&self, now: Nanos, seconds: f64) -> Nanos {
        self.advance_within(now, seconds, LEAD_MAX)
    }

    /// Like [`Self::advance`], but the interval begins at most `lead` after `now`.
    fn advance_within(&self, now: Nanos, seconds: f64, lead: Duration) -> Nanos {
        let (now, cost) = (nanos(now), (seconds * 1e9) as u64);
        let limit = now.saturating_add(cost).saturating_add(lead.as_nanos() as u64);
        let advance = |time: u64| time.max(now).saturating_add(cost).min(limit);
        let before = self.0.update(Relaxed, Relaxed, advance);
        Nanos::ZERO + Duration::from_nanos(before.max(now))
    }
}

fn nanos(time: Nanos) -> u64 {
    time.since(Nanos::ZERO).as_nanos() as u64
}

/// A number of disk operations and their total size.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Cost {
    pub(crate) operations: u64,
    pub(crate) bytes: u64,
}

/// A completed write of a journal group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GroupSample {
    pub(crate) since: Nanos,
    /// The journal write and the group's direct segment writes.
    pub(crate) cost: Cost,
    /// The size of the records and entries in the group.
    pub(crate) appended_bytes: u64,
}

impl Default for Device {
    fn default() -> Self {
        Self::new(DeviceLimits::default())
    }
}

impl Device {
    /// Creates a model that uses the `stated` budgets and learns the others. A budget of 0 counts
    /// as not stated.
    pub fn new(stated: DeviceLimits) -> Self {
        let estimator = Estimator::new(stated);
        let device = Self(Arc::default());
        device.publish(&estimator);
        *device.0.estimator.lock().unwrap_or_else(PoisonError::into_inner) = estimator;
        device
    }

    /// The current state of the model.
    pub fn stats(&self) -> DeviceStats {
        let stats = self.0.estimator.lock().unwrap_or_else(PoisonError::into_inner).stats();
        let queued = Duration::from_nanos(self.0.queued_total.load(Relaxed));
        DeviceStats { queued, window_bytes: self.0.window.size(), ..stats }
    }

    pub(crate) fn window(&self) -> &Window {
        &self.0.window
    }

    fn iops(&self) -> Option<f64> {
        Some(self.0.iops.load(Relaxed)).filter(|bits| *bits != 0).map(f64::from_bits)
    }

    fn bytes_per_second(&self) -> Option<f64> {
        Some(self.0.bytes_per_second.load(Relaxed)).filter(|bits| *bits != 0).map(f64::from_bits)
    }

    /// Whether any budget is known.
    pub(crate) fn is_limited(&self) -> bool {
        self.0.iops.load(Relaxed) | self.0.bytes_per_second.load(Relaxed) != 0
    }

    /// Whether the appended records would exceed the bandwidth if they were written twice.
    pub(crate) fn is_bandwidth_bound(&self) -> bool {
        self.0.is_bandwidth_bound.load(Relaxed) != 0
    }

    /// The bytes that the device can transfer for the budget of one operation.
    pub(crate) fn bytes_per_operation(&self) -> f64 {
        let known = self.bytes_per_second().zip(self.iops());
        known.map_or(BALANCED_OPERATION_BYTES, |(bytes, operations)| bytes / operations)
    }

    /// Charges I/O that starts now to the budgets.
    pub(crate) fn charge(&self, now: Nanos, cost: Cost) {
        if let Some(rate) = self.iops() {
            self.0.operations_clock.advance(now, cost.operations as f64 / (rate * USABLE_SHARE));
        }
        if let Some(rate) = self.bytes_per_second() {
            self.0.bytes_clock.advance(now, cost.bytes as f64 / (rate * USABLE_SHARE));
        }
    }

    /// The time for which `bytes` take the whole bandwidth; zero if it is unknown.
    pub(crate) fn transfer_time(&self, bytes: usize) -> Duration {
        let seconds = self.bytes_per_second().map_or(0.0, |rate| bytes as f64 / rate);
        Duration::from_nanos((seconds * 1e9) as u64)
    }

    /// The time for which `cost` takes the whole of the scarcer budget.
    pub(crate) fn seconds_of(&self, cost: Cost) -> f64 {
        let operations = self.iops().map_or(0.0, |rate| cost.operations as f64 / rate);
        let bytes = self.bytes_per_second().map_or(0.0, |rate| cost.bytes as f64 / rate);
        operations.max(bytes)
    }

    /// Charges a flush that starts now to the budgets and to the guaranteed share.
    pub(crate) fn charge_flush(&self, now: Nanos, cost: Cost) {
        self.charge(now, cost);
        self.0.flush_clock.advance(now, self.seconds_of(cost) / FLUSH_SHARE);
    }

    /// Charges background I/O that starts now to the budgets and to the guaranteed share.
    pub(crate) fn charge_background(&self, now: Nanos, cost: Cost) {
        self.charge(now, cost);
        self.charge_background_share(now, cost);
    }

    /// Charges background I/O only to the guaranteed share, because journal groups carry it.
    pub(crate) fn charge_background_share(&self, now: Nanos, cost: Cost) {
        let is_saturated = self.is_bandwidth_bound();
        let share = if is_saturated { BACKGROUND_SHARE_SATURATED } else { BACKGROUND_SHARE };
        self.0.background_clock.advance(now, self.seconds_of(cost) / share);
    }

    /// When the budgets have covered all I/O that was charged.
    pub(crate) fn free_at(&self) -> Nanos {
        self.0.operations_clock.time().max(self.0.bytes_clock.time())
    }

    /// When a flush may start even if the budgets are used up.
    pub(crate) fn flush_guaranteed_at(&self) -> Nanos {
        self.0.flush_clock.time()
    }

    /// When background I/O may start even if the budgets are used up.
    pub(crate) fn background_guaranteed_at(&self) -> Nanos {
        self.0.background_clock.time()
    }

    /// Reserves one of the operations for small journal groups, and returns when it is available.
    /// Up to `burst` of unused budget can be spent at once. `None` if the group need not wait.
    pub(crate) fn reserve_group(&self, now: Nanos, burst: Duration) -> Option<Nanos> {
        let at = self.0.journal_clock.advance(now, 1.0 / (self.iops()? * JOURNAL_SHARE));
        let wait = at.since(now).checked_sub(burst).filter(|wait| !wait.is_zero())?;
        self.0.sample.journal_delays.fetch_add(1, Relaxed);
        Some(now + wait)
    }

    /// Counts completed I/O.
    pub(crate) fn record(&self, now: Nanos, cost: Cost) {
        let sample = &self.0.sample;
        sample.operations.fetch_add(cost.operations, Relaxed);
        sample.bytes.fetch_add(cost.bytes, Relaxed);
        if nanos(now) >= sample.since.load(Relaxed) + SAMPLE_TIME.as_nanos() as u64 {
            self.finish_sample(now);
        }
    }

    /// Counts completed background I/O.
    pub(crate) fn record_background(&self, now: Nanos, cost: Cost) {
        self.0.sample.background_bytes.fetch_add(cost.bytes, Relaxed);
        self.record(now, cost);
    }

    /// Counts a completed journal group. Journal writes are the only I/O whose latency is
    /// evaluated, because they are frequent and producers wait for them. `is_cpu_bound` is called
    /// for a slow write: a busy shard notices completions late, which is no evidence of queueing.
    pub(crate) fn record_group(
        &self,
        now: Nanos,
        group: GroupSample,
        is_cpu_bound: impl FnOnce() -> bool,
    ) {
        let sample = &self.0.sample;
        let took = now.since(group.since).as_nanos() as u64;
        sample.doubled_bytes.fetch_add(group.cost.bytes + group.appended_bytes, Relaxed);
        if !took > sample.latency_complement.load(Relaxed) {
            sample.latency_complement.fetch_max(!took, Relaxed);
        }
        let usual = self.0.latency.load(Relaxed);
        let tolerance = LATENCY_TOLERANCE.as_nanos() as u64 * group.cost.operations;
        let transfer = group.cost.bytes * 1000 / TRANSFER_BYTES_PER_MICROSECOND;
        if usual != 0 && took > usual + usual / 2 + tolerance + transfer && !is_cpu_bound() {
            // Concurrent writes are queued for the same time, which must be counted once.
            let counted_until = self.0.queued_until.fetch_max(nanos(now), Relaxed);
            let queued = nanos(now).saturating_sub(counted_until.max(nanos(group.since)));
            sample.queued.fetch_add(queued, Relaxed);
            self.0.queued_total.fetch_add(queued, Relaxed);
        }
        self.record(now, group.cost);
    }

    #[cold]
    fn finish_sample(&self, now: Nanos) {
        let Ok(mut estimator) = self.0.estimator.try_lock() else { return };
        let counters = &self.0.sample;
        // Another shard may have finished this sample in the meantime.
        let time = Duration::from_nanos(nanos(now).saturating_sub(counters.since.load(Relaxed)));
        if time < SAMPLE_TIME {
            return;
        }
        counters.since.store(nanos(now), Relaxed);
        let per_second = |count: &AtomicU64| count.swap(0, Relaxed) as f64 / time.as_secs_f64();
        let latency = Some(counters.latency_complement.swap(0, Relaxed)).filter(|it| *it != 0);
        let bytes = per_second(&counters.bytes);
        let written = bytes - per_second(&counters.background_bytes);
        estimator.add(&Sample {
            time,
            rates: [per_second(&counters.operations), bytes],
            demand: per_second(&counters.doubled_bytes).max(written),
            queued_share: per_second(&counters.queued) / 1e9,
            latency_min: latency.map(|complement| Duration::from_nanos(!complement)),
            journal_was_delayed: counters.journal_delays.swap(0, Relaxed) > 0,
        });
        self.publish(&estimator);
    }

    fn publish(&self, estimator: &Estimator) {
        let [iops, bytes_per_second] =
            estimator.pacing_rates().map(|it| it.map_or(0, f64::to_bits));
        let stats = estimator.stats();
        self.0.iops.store(iops, Relaxed);
        self.0.bytes_per_second.store(bytes_per_second, Relaxed);
        self.0.latency.store(stats.latency.map_or(0, |it| it.as_nanos() as u64), Relaxed);
        self.0.is_bandwidth_bound.store(stats.is_bandwidth_bound.into(), Relaxed);
    }
}
