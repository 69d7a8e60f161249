//! Two shards on a simulated cloud volume: pacing, learning and writing once.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use runtime::TaskClass;
use runtime::sim::{DiskBudget, Refill};

use super::*;
use crate::{Device, DeviceLimits};

pub(super) const MILLISECOND: Duration = Duration::from_millis(1);
pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const SLICES: Refill = Refill::Slices(Duration::from_millis(100));
const BUCKET: Refill = Refill::Bucket(Duration::from_millis(20));
const AMPLE_BYTES: u32 = 125_000_000;

/// Two stores that share a disk with 1 ms of latency, and the latencies of their appends.
#[derive(Clone)]
pub(super) struct Volume {
    pub(super) world: World,
    pub(super) disk: SimDisk,
    pub(super) device: Device,
    pub(super) stores: Vec<Store>,
    latencies: Rc<RefCell<Vec<Duration>>>,
}

pub(super) fn on_volume(stated: DeviceLimits, test: impl AsyncFnOnce(Volume)) {
    let sim = Sim::new(1);
    let disk = sim.disk(NodeId(0));
    let latency = Latency { min: MILLISECOND, jitter: MILLISECOND / 10 };
    disk.set_faults(DiskFaults { read: latency, write: latency, ..DiskFaults::instant() });
    let run = sim.run(async |world| {
        let owner = DirectoryOwner { cluster: "test".into(), broker: BrokerId::new(1).unwrap() };
        drop(DataDir::open(&world, Path::new("/data"), &owner, 2).await.unwrap());
        let (device, mut stores) = (Device::new(stated), Vec::new());
        for shard in 0..2 {
            let mut config = StoreConfig::new("/data", ShardId(shard));
            config.device = device.clone();
            config.tuning.ring_file_bytes = 2 << 20;
            config.tuning.group_bytes = 512 << 10;
            stores.push(Store::open(world.clone(), config).await.unwrap().0);
        }
        test(Volume { world, disk, device, stores, latencies: Rc::default() }).await;
    });
    run.unwrap();
}

impl Volume {
    pub(super) fn set_budget(&self, iops: u32, bytes_per_second: u32, refill: Refill) {
        let budget = Some(DiskBudget { iops, bytes_per_second, refill });
        self.disk.set_faults(DiskFaults { budget, ..self.disk.faults() });
    }

    /// Creates logs on alternate shards.
    pub(super) async fn logs(&self, indexes: std::ops::Range<i32>) -> Vec<(Store, Log)> {
        let mut logs = Vec::new();
        for index in indexes {
            let store = &self.stores[index as usize % 2];
            logs.push((store.clone(), create(store, index).await));
        }
        logs
    }

    pub(super) fn append(
        &self,
        (store, log): &(Store, Log),
        batch: &[u8],
    ) -> impl Future<Output = ()> + use<> {
        let (volume, store) = (self.clone(), store.clone());
        let (since, ticket) = (self.world.now(), append_batch(log, batch));
        async move {
            store.durable(ticket).await.unwrap();
            volume.latencies.borrow_mut().push(volume.world.now().since(since));
        }
    }

    /// Appends `rate` records of `bytes` per second to two logs, whatever their latency.
    pub(super) async fn produce_at(&self, rate: u32, bytes: usize) {
        let (volume, logs, batch) = (self.clone(), self.logs(0..2).await, batch_of(bytes));
        self.world.spawn(TaskClass::Serve, async move {
            for log in logs.iter().cycle() {
                volume.world.spawn(TaskClass::Serve, volume.append(log, &batch));
                volume.world.sleep(SECOND / rate).await;
            }
        });
    }

    /// Keeps `in_flight` batches of `bytes` in flight on each of `logs` logs.
    async fn produce_windows(&self, logs: i32, in_flight: usize, bytes: usize) {
        for log in self.logs(0..logs).await {
            for client in 0..in_flight {
                let (volume, log, batch) = (self.clone(), log.clone(), batch_of(bytes));
                self.world.spawn(TaskClass::Serve, async move {
                    loop {
                        volume.append(&log, &batch).await;
                        volume.world.sleep(MILLISECOND / 4 * (1 + client as u32)).await;
                    }
                });
            }
        }
    }

    /// Returns the sorted latencies of the appends that complete in the next `seconds`.
    async fn measure(&self, seconds: u32) -> Vec<Duration> {
        self.latencies.take();
        self.world.sleep(SECOND * seconds).await;
        let mut latencies = self.latencies.take();
        latencies.sort();
        latencies
    }

    pub(super) async fn p99(&self, seconds: u32) -> Duration {
        let latencies = self.measure(seconds).await;
        latencies[latencies.len() * 99 / 100]
    }

    fn total(&self, count: fn(crate::StoreStats) -> u64) -> u64 {
        self.stores.iter().map(|store| count(store.stats())).sum()
    }

    #[track_caller]
    fn assert_iops_near(&self, expected: u64) {
        let learned = self.device.stats().limits.iops.unwrap_or(0);
        assert!(learned.abs_diff(expected) <= expected / 6, "learned {learned}, not {expected}");
    }
}

#[test]
fn pacing_settles_within_five_seconds_on_either_kind_of_budget() {
    for (refill, unpaced) in [(SLICES, 40 * MILLISECOND), (BUCKET, 10 * MILLISECOND)] {
        on_volume(DeviceLimits::default(), async |volume| {
            volume.set_budget(750, AMPLE_BYTES, refill);
            volume.produce_at(1500, 100).await;
            let before = volume.p99(1).await;
            assert!(before > unpaced, "{refill:?}: {before:?}");
            volume.world.sleep(3 * SECOND).await;
            volume.assert_iops_near(750);
            let after = volume.p99(2).await;
            assert!(after < 7 * MILLISECOND, "{refill:?}: {after:?}");
            let latency = volume.device.stats().latency.unwrap();
            assert!((MILLISECOND..MILLISECOND * 12 / 10).contains(&latency), "{latency:?}");
        });
    }
}

#[test]
fn learned_budget_follows_a_drop_and_a_rise() {
    on_volume(DeviceLimits::default(), async |volume| {
        volume.set_budget(750, AMPLE_BYTES, SLICES);
        volume.produce_at(1200, 100).await;
        volume.world.sleep(3 * SECOND).await;
        volume.assert_iops_near(750);

        volume.set_budget(250, AMPLE_BYTES, SLICES);
        volume.world.sleep(4 * SECOND).await;
        volume.assert_iops_near(250);
        let p99 = volume.p99(2).await;
        assert!(p99 < 17 * MILLISECOND, "{p99:?}");

        volume.set_budget(16_000, AMPLE_BYTES, SLICES);
        volume.world.sleep(14 * SECOND).await;
        assert_eq!(volume.device.stats().limits, DeviceLimits::default());
        let p99 = volume.p99(1).await;
        assert!(p99 <= MILLISECOND * 11 / 10, "{p99:?}");
    });
}

#[test]
fn estimate_of_a_constant_budget_does_not_oscillate() {
    on_volume(DeviceLimits::default(), async |volume| {
        volume.set_budget(300, AMPLE_BYTES, SLICES);
        volume.produce_at(600, 100).await;
        volume.world.sleep(3 * SECOND).await;
        let mut latencies = Vec::new();
        for _ in 0..40 {
            latencies.extend(volume.measure(1).await);
            volume.assert_iops_near(300);
        }
        latencies.sort();
        // This includes the probes for a larger budget.
        let p99 = latencies[latencies.len() * 99 / 100];
        assert!(p99 < 15 * MILLISECOND, "{p99:?}");
    });
}

#[test]
fn pacing_adapts_to_another_process_on_the_volume() {
    on_volume(DeviceLimits::default(), async |volume| {
        volume.set_budget(750, AMPLE_BYTES, SLICES);
        volume.produce_at(1200, 100).await;
        volume.world.sleep(3 * SECOND).await;
        let world = volume.world.clone();
        let options = runtime::OpenOptions { create: true, write: true, synchronous: false };
        let file = Rc::new(world.disk().open("/other", options).await.unwrap());
        volume.world.spawn(TaskClass::Serve, async move {
            loop {
                let file = Rc::clone(&file);
                world.spawn(TaskClass::Serve, async move { file.zero(0..4096).await.unwrap() });
                world.sleep(SECOND / 500).await;
            }
        });
        volume.world.sleep(5 * SECOND).await;
        let learned = volume.device.stats().limits.iops.unwrap();
        assert!((150..450).contains(&learned), "{learned}");
        let p99 = volume.p99(2).await;
        assert!(p99 < 20 * MILLISECOND, "{p99:?}");
    });
}

#[test]
fn fast_disk_adds_no_delay() {
    on_volume(DeviceLimits::default(), async |volume| {
        // One write in a hundred is slow, as on any real disk.
        let outlier_time = 10 * MILLISECOND;
        volume.disk.set_faults(DiskFaults { outlier: 0.01, outlier_time, ..volume.disk.faults() });
        volume.produce_at(1000, 100).await;
        volume.world.sleep(4 * SECOND).await;
        assert_eq!(volume.device.stats().limits, DeviceLimits::default());
        assert_eq!(volume.total(|it| it.budget_wait_nanos + it.background_wait_nanos), 0);
    });
}

#[test]
fn single_client_that_waits_for_each_response_is_not_delayed() {
    on_volume(
        DeviceLimits { iops: Some(300), bytes_per_second: Some(1_000_000) },
        async |volume| {
            volume.produce_windows(1, 1, 1000).await;
            let latencies = volume.measure(2).await;
            assert!(latencies.len() > 1400, "{}", latencies.len());
            assert_eq!(volume.total(|it| it.budget_wait_nanos), 0);
        },
    );
}

#[test]
fn stated_budget_applies_before_any_could_be_learned() {
    on_volume(DeviceLimits { iops: Some(750), bytes_per_second: None }, async |volume| {
        volume.set_budget(750, AMPLE_BYTES, SLICES);
        volume.produce_at(1500, 100).await;
        volume.world.sleep(SECOND / 4).await;
        let p99 = volume.p99(1).await;
        assert!(p99 < 7 * MILLISECOND, "{p99:?}");
    });
}

#[test]
fn records_are_written_once_when_bandwidth_is_the_limit() {
    const BANDWIDTH: u32 = 12_000_000;
    // Runs of five small batches are worth a direct write only if operations are known to be cheap.
    for (refill, iops, bytes) in [(SLICES, None, 16_000), (BUCKET, Some(600), 12_000)] {
        on_volume(DeviceLimits { iops, bytes_per_second: None }, async |volume| {
            volume.set_budget(600, BANDWIDTH, refill);
            volume.produce_windows(6, 5, bytes as usize).await;
            volume.world.sleep(4 * SECOND).await;
            assert!(volume.device.stats().is_bandwidth_bound, "{:?}", volume.device.stats());
            // The flusher catches up, and the journal grows to its usual size.
            volume.world.sleep(3 * SECOND).await;
            let appended = volume.measure(6).await.len() as u32 * bytes / 6;
            // Writing twice would allow less than half of the bandwidth.
            assert!(appended > BANDWIDTH / 3 * 2, "{refill:?}: {appended} bytes per second");
        });
    }
}

#[test]
fn flush_completes_while_another_shard_exceeds_the_budget() {
    on_volume(DeviceLimits { iops: None, bytes_per_second: Some(6_000_000) }, async |volume| {
        let mut logs = volume.logs(0..2).await;
        let (bulk, (store, log)) = (logs.remove(1), logs.remove(0));
        append(&store, &log, 1000).await;
        volume.set_budget(2000, 12_000_000, BUCKET);
        let (producer, batch) = (volume.clone(), batch_of(1_000_000));
        volume.world.spawn(TaskClass::Serve, async move {
            loop {
                producer.append(&bulk, &batch).await;
            }
        });
        volume.world.sleep(SECOND).await;
        volume.world.timeout(5 * SECOND, store.flush()).await.unwrap().unwrap();
    });
}

#[test]
fn readers_get_what_producers_leave_and_never_starve() {
    const BANDWIDTH: u32 = 12_000_000;
    let stated = DeviceLimits { iops: Some(2000), bytes_per_second: Some(BANDWIDTH.into()) };
    on_volume(stated, async |volume| {
        let (store, log) = volume.logs(2..3).await.remove(0);
        for _ in 0..24 {
            append(&store, &log, 1_000_000).await;
        }
        store.flush().await.unwrap();
        store.0.evict_down_to(0, usize::MAX);
        volume.set_budget(2000, BANDWIDTH, SLICES);
        volume.produce_at(500, 100).await;
        volume.world.sleep(2 * SECOND).await;

        let read = Rc::new(Cell::new(0));
        let counted = Rc::clone(&read);
        volume.world.spawn(TaskClass::Serve, async move {
            for at in (0..24).cycle() {
                let end = log.log_end_offset();
                let limit = ReadLimit { max_bytes: 1 << 20, end, at_least_one: true };
                let outcome = log.read(Offset::new(at).unwrap(), limit).await.unwrap();
                counted.set(counted.get() + outcome.bytes as u32);
            }
        });
        // The journal takes 2 MB/s.
        let p99 = volume.p99(1).await;
        assert!(p99 < 25 * MILLISECOND, "{p99:?}");
        assert!(read.replace(0) > BANDWIDTH / 2);

        let bulk = volume.logs(4..6).await;
        for log in bulk {
            let (volume, batch) = (volume.clone(), batch_of(1_000_000));
            volume.world.clone().spawn(TaskClass::Serve, async move {
                loop {
                    volume.append(&log, &batch).await;
                }
            });
        }
        volume.world.sleep(2 * SECOND).await;
        assert!(read.get() > BANDWIDTH / 10, "{}", read.get());
    });
}
