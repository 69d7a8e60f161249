//! Tests of catch-up reads that compete with appends for one device.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Waker};
use std::time::Duration;

use runtime::TaskClass;

use super::*;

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
