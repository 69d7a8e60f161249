//! Tests of read-ahead for sequential readers.

use std::time::Duration;

use super::*;

/// Reads one log while appending to another, on a disk with write latency `write`. Returns the
/// number of reads that waited for the disk, and the total number of reads.
fn catch_up(write: Duration) -> (u32, u32) {
    let writes = Latency { min: write, jitter: Duration::ZERO };
    let faults = DiskFaults { write: writes, ..DiskFaults::instant() };
    let fill = async |world: World| {
        let (store, _) = open(&world).await;
        let log = create(&store, 0).await;
        for _ in 0..200 {
            append(&store, &log, 4_000).await;
        }
        store.flush().await.unwrap();
        store.close().await.unwrap();
    };
    let read = async |world: World| {
        let (store, _) = open(&world).await;
        let log = store.log(partition(0)).unwrap();
        let other = create(&store, 1).await;
        let end = log.log_end_offset();
        let (mut from, mut waited, mut reads) = (Offset::ZERO, 0, 0);
        while from < end {
            // Simulate the consumer processing the previous response.
            world.sleep(Duration::from_secs(1)).await;
            append_without_waiting(&other, 100);
            world.sleep(Duration::from_millis(1)).await;
            let before = store.stats().read_bytes;
            let limit = ReadLimit { max_bytes: 128 << 10, end, at_least_one: true };
            from = log.read(from, limit).await.unwrap().next;
            waited += u32::from(store.stats().read_bytes > before);
            reads += 1;
        }
        assert!(store.stats().read_bytes > 800_000, "all data must have been read from disk");
        (waited, reads)
    };
    crash_scenario(fill, |disk| disk.set_faults(faults), read)
}

#[test]
fn sequential_reader_finds_next_regions_cached() {
    let (waited, reads) = catch_up(Duration::from_millis(3));
    assert!(reads >= 6 && waited <= 2, "{waited} of {reads} reads waited for the disk");
}

#[test]
fn read_ahead_is_disabled_while_disk_is_slow() {
    let (waited, reads) = catch_up(Duration::from_millis(50));
    assert!(reads >= 6 && waited >= reads - 2, "{waited} of {reads} reads waited for the disk");
}
