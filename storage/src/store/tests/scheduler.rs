//! Tests of background work that competes with appends for one device.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Waker};
use std::time::Duration;

use runtime::TaskClass;

use super::budget::{MILLISECOND, SECOND, SLICES, Volume, on_volume};
use super::*;
use crate::DeviceLimits;
use crate::store::scheduler::Work;

const READERS: i32 = 10;
const BYTES_PER_SECOND: u32 = 500_000_000;

/// Runs readers that repeatedly read one log each, while batches of `bytes` are appended with
/// `pause` between them. Returns the slowest append and the fraction of the device's bandwidth that
/// was used for reads.
fn append_with_concurrent_readers(
    latency: Duration,
    bytes: usize,
    pause: Duration,
) -> (Duration, f64) {
    let latency = Latency { min: latency, jitter: latency / 4 };
    let faults = DiskFaults {
        read: latency,
        write: latency,
        bytes_per_second: Some(BYTES_PER_SECOND),
        ..DiskFaults::instant()
    };
    let fill = async |world: World| {
        let (store, _) = open(&world).await;
        for index in 0..READERS {
            let log = create(&store, index).await;
            for _ in 0..3 {
                append(&store, &log, 1_000_000).await;
            }
        }
        store.flush().await.unwrap();
        store.close().await.unwrap();
    };
    let read = async move |world: World| {
        let (store, _) = open(&world).await;
        let busy = create(&store, READERS).await;
        append(&store, &busy, bytes).await;
        let (began, reading) = (world.now(), Rc::new(Cell::new(READERS)));
        for index in 0..READERS {
            let (log, reading) = (store.log(partition(index)).unwrap(), Rc::clone(&reading));
            world.spawn(TaskClass::Serve, async move {
                let end = log.log_end_offset();
                let limit = ReadLimit { max_bytes: 1 << 20, end, at_least_one: true };
                for round in 0..9 {
                    let read = log.read(Offset::new(round % 3).unwrap(), limit).await.unwrap();
                    assert!(read.bytes > 1_000_000);
                }
                reading.set(reading.get() - 1);
            });
        }
        let mut slowest = Duration::ZERO;
        while reading.get() > 0 {
            world.sleep(pause).await;
            let append_started = world.now();
            append(&store, &busy, bytes).await;
            slowest = slowest.max(world.now().since(append_started));
        }
        let possible_bytes = world.now().since(began).as_secs_f64() * f64::from(BYTES_PER_SECOND);
        (slowest, store.stats().read_bytes as f64 / possible_bytes)
    };
    crash_scenario(fill, |disk| disk.set_faults(faults), read)
}

/// Waiting for all ten 1 MB reads would take 20 ms, and for a minimal piece of each 1.3 ms.
#[test]
fn append_waits_for_one_read_piece_not_all_readers() {
    let (slowest, read) =
        append_with_concurrent_readers(Duration::from_micros(50), 100, Duration::from_millis(1));
    assert!(slowest < Duration::from_micros(800) && read > 0.6, "{slowest:?}, {read}");
}

/// Minimal pieces would use only a tenth of the bandwidth.
#[test]
fn high_latency_device_gets_large_read_pieces() {
    let (slowest, read) =
        append_with_concurrent_readers(Duration::from_millis(1), 100, Duration::from_millis(5));
    assert!(slowest < Duration::from_millis(5) && read > 0.35, "{slowest:?}, {read}");
}

/// One minimal piece per journal group would be only a sixteenth of the bandwidth.
#[test]
fn readers_keep_bandwidth_share_under_saturating_appends() {
    let (_, read) =
        append_with_concurrent_readers(Duration::from_micros(50), 1_000_000, Duration::ZERO);
    assert!(read > 0.4, "{read}");
}

/// This happens when a follower does not consume its previous response.
#[test]
fn unpolled_read_does_not_block_other_reads() {
    let read = Sim::new(1).run(async |world| {
        let (store, _) = open(&world).await;
        let log = create(&store, 0).await;
        append(&store, &log, 500_000).await;
        store.flush().await.unwrap();
        append(&store, &log, 100).await;
        let mut stalled = pin!(log.load(&store.0, 0, 0..400_000));
        assert!(stalled.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        let other = world.timeout(Duration::from_secs(1), log.load(&store.0, 0, 0..400_000));
        other.await.expect("the second read is not blocked").unwrap().len()
    });
    assert_eq!(read.unwrap(), 400_000);
}

impl Volume {
    /// Makes operations queue behind each other's transfers.
    fn limit_transfers(&self) {
        let bytes_per_second = Some(BYTES_PER_SECOND);
        self.disk.set_faults(DiskFaults { bytes_per_second, ..self.disk.faults() });
    }

    /// Starts `tasks` that write without end as `work` on a shard, and counts their bytes.
    async fn keep_busy(&self, shard: usize, work: Work, tasks: usize) -> Rc<Cell<u64>> {
        let options = runtime::OpenOptions { create: true, write: true, synchronous: false };
        let file = self.world.disk().open(format!("/{shard}-{work:?}"), options).await.unwrap();
        let (file, done) = (Rc::new(file), Rc::new(Cell::new(0)));
        let chunk = self.world.chunk(4 << 20);
        chunk.push(&vec![0; 4 << 20]).unwrap();
        for _ in 0..tasks {
            let chunk = chunk.clone();
            let (store, file, done) = (self.stores[shard].clone(), file.clone(), done.clone());
            self.world.spawn(TaskClass::Serve, async move {
                loop {
                    let bytes = store.piece_bytes().min(4 << 20);
                    let write = file.write_chunk(&chunk, 0..bytes, 0);
                    store.0.in_background(work, bytes, write).await.unwrap();
                    done.update(|it| it + bytes as u64);
                }
            });
        }
        done
    }

    /// Appends a small record to a log on shard 0 every 2 ms.
    async fn produce_on_first_shard(&self) {
        let (volume, log) = (self.clone(), self.logs(0..1).await.remove(0));
        self.world.spawn(TaskClass::Serve, async move {
            loop {
                volume.world.spawn(TaskClass::Serve, volume.append(&log, &batch_of(100)));
                volume.world.sleep(2 * MILLISECOND).await;
            }
        });
        self.world.sleep(SECOND / 10).await;
    }

    /// The bytes that each counter gains in the next `time`.
    async fn progress(&self, counters: &[Rc<Cell<u64>>], time: Duration) -> Vec<u64> {
        counters.iter().for_each(|it| it.set(0));
        self.world.sleep(time).await;
        counters.iter().map(|it| it.get()).collect()
    }
}

/// Eight writes of 4 MiB would take 67 ms.
#[test]
fn work_yields_to_the_producers_of_another_shard_without_a_budget() {
    on_volume(DeviceLimits::default(), async |volume| {
        volume.limit_transfers();
        let done = volume.keep_busy(1, Work::Write, 8).await;
        volume.produce_on_first_shard().await;
        volume.world.sleep(SECOND / 2).await;
        done.set(0);
        let p99 = volume.p99(1).await;
        assert!(p99 < 4 * MILLISECOND, "{p99:?}");
        assert!(done.get() > u64::from(BYTES_PER_SECOND) / 3, "{}", done.get());
        assert_eq!(volume.device.stats().limits, DeviceLimits::default());
    });
}

#[test]
fn each_kind_and_shard_gets_a_similar_share_whatever_its_number_of_tasks() {
    on_volume(DeviceLimits::default(), async |volume| {
        volume.limit_transfers();
        volume.produce_on_first_shard().await;
        let mut counters = Vec::new();
        for (shard, work, tasks) in
            [(0, Work::Read, 20), (0, Work::Write, 1), (0, Work::Create, 1), (1, Work::Read, 1)]
        {
            counters.push(volume.keep_busy(shard, work, tasks).await);
        }
        volume.world.sleep(SECOND / 2).await;
        let shares = volume.progress(&counters, SECOND).await;
        let (least, most) = (shares.iter().min().unwrap(), shares.iter().max().unwrap());
        assert!(*least > 20_000_000 && *most < least * 3 / 2, "{shares:?}");
    });
}

#[test]
fn rate_of_constant_work_does_not_oscillate() {
    on_volume(DeviceLimits::default(), async |volume| {
        volume.limit_transfers();
        volume.produce_on_first_shard().await;
        let done = [volume.keep_busy(1, Work::Read, 4).await];
        volume.world.sleep(SECOND / 2).await;
        let mut rates = Vec::new();
        for _ in 0..20 {
            rates.extend(volume.progress(&done, SECOND / 10).await);
        }
        let (least, most) = (rates.iter().min().unwrap(), rates.iter().max().unwrap());
        assert!(*most < least * 5 / 4, "{rates:?}");
    });
}

#[test]
fn every_kind_progresses_when_producers_never_meet_the_target() {
    on_volume(DeviceLimits::default(), async |volume| {
        volume.produce_on_first_shard().await;
        let mut counters = Vec::new();
        for work in [Work::Read, Work::Write, Work::Create] {
            counters.push(volume.keep_busy(1, work, 1).await);
        }
        let write = Latency { min: 5 * MILLISECOND, jitter: MILLISECOND };
        volume.disk.set_faults(DiskFaults { write, ..volume.disk.faults() });
        for _ in 0..10 {
            let progress = volume.progress(&counters, SECOND / 4).await;
            assert!(progress.iter().all(|it| *it > 0), "{progress:?}");
        }
    });
}

#[test]
fn replica_copy_gets_what_producers_leave_of_the_budget() {
    const BANDWIDTH: u32 = 24_000_000;
    let stated = DeviceLimits { iops: Some(2000), bytes_per_second: Some(BANDWIDTH.into()) };
    on_volume(stated, async |volume| {
        volume.set_budget(2000, BANDWIDTH, SLICES);
        let (store, log) = volume.logs(1..2).await.remove(0);
        log.set_catching_up(true);
        append(&store, &log, 250_000).await;
        let is_paused = store.charge_catch_up(250_000) > volume.world.now();
        assert!(!is_paused, "a copy does not yield to its own writes");

        volume.produce_on_first_shard().await;
        let (world, copied) = (volume.world.clone(), Rc::new(Cell::new(0)));
        let counted = Rc::clone(&copied);
        volume.world.spawn(TaskClass::Serve, async move {
            let batch = batch_of(250_000);
            loop {
                append_batch(&log, &batch);
                counted.update(|it| it + 250_000);
                world.sleep_until(store.charge_catch_up(250_000)).await;
            }
        });
        volume.world.sleep(2 * SECOND).await;
        copied.set(0);
        let p99 = volume.p99(2).await;
        assert!(p99 < 25 * MILLISECOND, "{p99:?}");
        assert!(copied.get() / 2 > BANDWIDTH / 3, "{}", copied.get());
    });
}

/// A flush would create their files for a few bytes each.
#[test]
fn journal_grows_instead_of_flushing_many_new_logs() {
    on_volume(DeviceLimits::default(), async |volume| {
        let store = &volume.stores[0];
        let mut logs = Vec::new();
        for index in 0..100 {
            logs.push(create(store, index).await);
        }
        for log in logs.iter().cycle().take(3000) {
            append(store, log, 100).await;
        }
        assert!(store.stats().journal_bytes > 12_000_000);
        assert_eq!(store.stats().segment_bytes, 0);
    });
}

#[test]
fn stalled_write_pauses_a_replica_copy_only_briefly() {
    on_volume(DeviceLimits::default(), async |volume| {
        let (store, log) = volume.logs(0..1).await.remove(0);
        let write = Latency { min: 10 * SECOND, jitter: MILLISECOND };
        volume.disk.set_faults(DiskFaults { write, ..volume.disk.faults() });
        append(&store, &log, 100).await;
        assert_eq!(store.charge_catch_up(1 << 20), volume.world.now() + SECOND);
    });
}
