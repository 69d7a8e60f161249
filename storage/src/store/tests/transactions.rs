//! Tests of transaction state in stored logs: recovery and compaction.

use protocol::batch::Compression;
use protocol::epoch::ProducerEpoch;
use protocol::ids::ProducerId;

use super::*;
use crate::{AbortedTransaction, AppendError, CompactionBounds, CompactionConfig, TransactionEnd};

const NOW_MS: i64 = 1_700_000_000_000;

fn context(now_ms: i64) -> AppendContext {
    let (epoch, origin, max_timestamp) = (LeaderEpoch::ZERO, AppendOrigin::Client, None);
    AppendContext { epoch, now_ms, origin, max_timestamp }
}

/// Appends one record of a transaction.
fn write(log: &Log, id: i64, sequence: i32, key: &str, bytes: usize) -> Result<(), AppendError> {
    let mut builder = BatchBuilder::new(Compression::None);
    let producer = (ProducerId::new(id).unwrap(), ProducerEpoch::new(0).unwrap());
    builder.set_producer(producer.0, producer.1, sequence).set_transactional();
    builder.append(Some(key.as_bytes()), Some(&vec![7; bytes]), &[], NOW_MS).unwrap();
    let mut batch = Vec::new();
    builder.build(&mut batch).unwrap();
    log.append(&RawBatch(&batch).check().unwrap(), context(NOW_MS)).map(drop)
}

fn ended(id: i64, epoch: i16, committed: bool) -> TransactionEnd {
    TransactionEnd {
        producer: ProducerId::new(id).unwrap(),
        epoch: ProducerEpoch::new(epoch).unwrap(),
        committed,
        coordinator_epoch: 3,
        bumps_epoch: false,
    }
}

fn end(log: &Log, id: i64, committed: bool) {
    log.end_transaction(&ended(id, 0, committed), context(NOW_MS)).unwrap();
}

/// Returns the first undecided offset, where `read_committed` consumers stop, and the aborted
/// transactions below it.
async fn committed_view(log: &Log) -> (Option<i64>, Vec<(i64, i64)>) {
    let settled = log.durable_offset();
    let undecided = log.first_undecided(settled);
    let (mut from, end) = (log.log_start_offset(), undecided.unwrap_or(settled));
    let mut aborted = Vec::new();
    while from < end {
        let limit = ReadLimit { max_bytes: 1 << 20, end, at_least_one: true };
        let (read, found) = log.read_committed(from, limit).await.unwrap();
        assert!(read.next > from, "{from} of {end}");
        aborted.extend(found.iter().map(|it: &AbortedTransaction| (it.first.get(), it.producer)));
        from = read.next;
    }
    aborted.dedup();
    (undecided.map(Offset::get), aborted)
}

/// Producer 1 commits, 2 aborts and 3 stays open. Large batches are written directly to the
/// segment, so the journal has only their headers.
async fn write_transactions(store: &Store, log: &Log) {
    for round in 0..12 {
        let bytes = if round % 3 == 0 { 80_000 } else { 100 };
        for id in [1, 2] {
            write(log, id, round, "k", bytes).unwrap();
            write(log, 10 + id, round, "k", bytes).unwrap();
            end(log, id, id == 1);
        }
        end(log, 12, round % 2 == 0);
        end(log, 11, true);
        if round % 4 == 0 {
            store.durable(log.last_ticket()).await.unwrap();
        }
    }
    write(log, 3, 0, "k", 90_000).unwrap();
    write(log, 1, 12, "k", 100).unwrap();
    end(log, 1, false);
    store.durable(log.last_ticket()).await.unwrap();
}

#[test]
fn recovery_restores_open_and_aborted_transactions() {
    let before = std::rc::Rc::new(std::cell::RefCell::default());
    let noted = std::rc::Rc::clone(&before);
    let after = crash_scenario(
        async |world| {
            let (store, _) = open(&world).await;
            let log = create(&store, 0).await;
            write_transactions(&store, &log).await;
            let (undecided, aborted) = committed_view(&log).await;
            assert_eq!(undecided, Some(log.log_end_offset().get() - 3), "3 is open");
            assert_eq!(aborted.len(), 12 + 6, "{aborted:?}");
            assert!(store.stats().direct_bytes > 0, "no direct write occurred");
            // Put part of the state into a checkpoint and leave the rest only in the journal.
            store.flush().await.unwrap();
            write(&log, 2, 12, "k", 70_000).unwrap();
            end(&log, 2, false);
            store.durable(log.last_ticket()).await.unwrap();
            *noted.borrow_mut() = (committed_view(&log).await, log.producers());
        },
        |_| {},
        async |world| {
            let (store, report) = open(&world).await;
            assert!(report.lost.is_empty(), "{:?}", report.lost);
            let log = store.log(partition(0)).unwrap();
            (committed_view(&log).await, log.producers())
        },
    );
    assert_eq!(after, before.take());
}

#[test]
fn stale_epochs_and_batches_outside_open_transaction_are_rejected() {
    let sim = Sim::new(1);
    sim.run(async |world| {
        let (store, _) = open(&world).await;
        let log = create(&store, 0).await;
        let end = |end: TransactionEnd| log.end_transaction(&end, context(NOW_MS)).map(drop);
        write(&log, 1, 0, "k", 10).unwrap();
        // With an epoch bump per transaction, this is a late marker of the previous one.
        let late = TransactionEnd { bumps_epoch: true, ..ended(1, 0, true) };
        assert_eq!(end(late), Err(AppendError::ProducerFenced { current: 0 }));
        let next = TransactionEnd { bumps_epoch: true, ..ended(1, 1, true) };
        assert_eq!(end(next), Ok(()));
        // A retry after a lost response succeeds.
        assert_eq!(end(next), Ok(()));
        assert_eq!(write(&log, 1, 1, "k", 10), Err(AppendError::ProducerFenced { current: 1 }));
        assert_eq!(end(ended(1, 0, true)), Err(AppendError::ProducerFenced { current: 1 }));
        let old = TransactionEnd { coordinator_epoch: 2, ..next };
        assert_eq!(end(old), Err(AppendError::CoordinatorFenced { current: 3 }));

        write(&log, 2, 0, "k", 10).unwrap();
        let mut builder = BatchBuilder::new(Compression::None);
        let producer = (ProducerId::new(2).unwrap(), ProducerEpoch::new(0).unwrap());
        builder.set_producer(producer.0, producer.1, 1);
        builder.append(None, Some(b"outside"), &[], NOW_MS).unwrap();
        let mut batch = Vec::new();
        builder.build(&mut batch).unwrap();
        let outside = log.append(&RawBatch(&batch).check().unwrap(), context(NOW_MS));
        assert_eq!(outside, Err(AppendError::InTransaction));
    })
    .unwrap();
}

/// Describes the remaining records and markers, in order.
async fn remaining_records(log: &Log) -> Vec<String> {
    let (mut from, end) = (log.log_start_offset(), log.log_end_offset());
    let mut found = Vec::new();
    while from < end {
        let limit = ReadLimit { max_bytes: 1, end, at_least_one: true };
        let read = log.read(from, limit).await.unwrap();
        let bytes: Vec<u8> = read.slices.iter().flat_map(|it| it.to_vec()).collect();
        let batch = RawBatch(&bytes).check().unwrap();
        let producer = batch.header().producer_id();
        if batch.is_control() {
            found.push(format!("{producer} ends"));
        }
        for record in batch.records().filter(|_| !batch.is_control()) {
            let key = record.unwrap().key.unwrap_or_default().to_vec();
            found.push(format!("{producer}: {}", String::from_utf8(key).unwrap()));
        }
        from = read.next;
    }
    found
}

#[test]
fn compaction_removes_aborted_records_then_markers_and_stops_at_open_transaction() {
    let sim = Sim::new(1);
    sim.run(async |world| {
        let (store, _) = open(&world).await;
        let compaction = CompactionConfig {
            dirty_ratio_min: 0.0,
            delete_retention_ms: 1_000,
            ..Default::default()
        };
        let config = LogConfig {
            segment_bytes: 2_000,
            retention_ms: -1,
            compaction: Some(compaction),
            ..LogConfig::default()
        };
        let log = store.create(partition(0), config, LeaderEpoch::ZERO).await.unwrap();
        // Two segments that fit into one once the first is compacted. The last batch of a segment
        // is always kept.
        write(&log, 1, 0, "a", 100).unwrap();
        end(&log, 1, true);
        write(&log, 2, 0, "a", 1_000).unwrap();
        end(&log, 2, false);
        write(&log, 3, 0, "b", 700).unwrap();
        write(&log, 1, 1, "c", 100).unwrap();
        end(&log, 1, true);
        write(&log, 1, 2, "c", 100).unwrap();
        end(&log, 1, true);
        store.durable(log.last_ticket()).await.unwrap();

        while store.compact(NOW_MS).await.unwrap() {}
        let all = ["3: b", "1: c", "1 ends", "1: c", "1 ends"];
        let found = remaining_records(&log).await;
        assert_eq!(
            found[..3],
            ["1: a", "1 ends", "2 ends"],
            "the aborted record does not hide the other"
        );
        assert_eq!(found[3..], all, "3 is open");

        end(&log, 3, true);
        write(&log, 1, 3, "d", 3_000).unwrap();
        end(&log, 1, true);
        write(&log, 1, 4, "e", 3_000).unwrap();
        store.durable(log.last_ticket()).await.unwrap();
        while store.compact(NOW_MS + 5_000).await.unwrap() {}
        let found = remaining_records(&log).await;
        assert!(!found.contains(&"2 ends".to_owned()), "{found:?}");
        assert_eq!(found.iter().filter(|it| **it == "1: c").count(), 1, "{found:?}");
        assert!(found.contains(&"3 ends".to_owned()), "its record is there: {found:?}");
        assert!(log.first_undecided(log.durable_offset()).is_some(), "1 is open");
    })
    .unwrap();
}

#[test]
fn producer_with_open_transaction_is_evicted_last() {
    let sim = Sim::new(1);
    sim.run(async |world| {
        let identity = DirectoryOwner { cluster: "test".into(), broker: BrokerId::new(1).unwrap() };
        drop(DataDir::open(&world, Path::new("/data"), &identity, 1).await.unwrap());
        let limited = StoreConfig { producers_max: 20, ..config() };
        let (store, _) = Store::open(world, limited).await.unwrap();
        let log = create(&store, 0).await;
        write(&log, 0, 0, "k", 10).unwrap();
        for id in 1..=20 {
            write(&log, id, 0, "k", 10).unwrap();
            end(&log, id, true);
        }
        let known: Vec<i64> = log.producers().iter().map(|it| it.id).collect();
        assert_eq!(known, std::iter::once(0).chain(4..=20).collect::<Vec<i64>>());
        let before = log.log_end_offset();
        write(&log, 0, 0, "k", 10).unwrap();
        assert_eq!(log.log_end_offset(), before, "its retry is not written again");
    })
    .unwrap();
}

/// A compacted log with one committed record of producer 1 and the key `a`.
async fn log_with_a_transaction(store: &Store) -> Log {
    let compaction =
        CompactionConfig { dirty_ratio_min: 0.0, delete_retention_ms: 1_000, ..Default::default() };
    let config = LogConfig {
        segment_bytes: 2_000,
        retention_ms: -1,
        compaction: Some(compaction),
        ..LogConfig::default()
    };
    let log = store.create(partition(0), config, LeaderEpoch::ZERO).await.unwrap();
    write(&log, 1, 0, "a", 10).unwrap();
    end(&log, 1, true);
    log
}

/// Appends a record or a tombstone, seals its segment, and compacts at `after_ms` past [`NOW_MS`].
async fn put_and_compact(
    store: &Store,
    log: &Log,
    (key, value): (&str, Option<&str>),
    after_ms: i64,
) {
    let filler = "x".repeat(1_900);
    for (key, value) in [(key, value), ("filler", Some("")), ("filler", Some(&filler))] {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.append(Some(key.as_bytes()), value.map(str::as_bytes), &[], NOW_MS).unwrap();
        let mut batch = Vec::new();
        builder.build(&mut batch).unwrap();
        store.durable(append_batch(log, &batch)).await.unwrap();
    }
    if log.is_replicated() {
        log.update_high_watermark(log.durable_offset());
    }
    assert!(store.compact(NOW_MS + after_ms).await.unwrap());
}

async fn has(log: &Log, record: &str) -> bool {
    remaining_records(log).await.iter().any(|it| it == record)
}

#[test]
fn marker_is_retained_for_the_delete_retention_after_its_last_record() {
    let ran = Sim::new(1).run(async |world| {
        let (store, _) = open(&world).await;
        let log = log_with_a_transaction(&store).await;
        put_and_compact(&store, &log, ("b", Some("1")), 50_000).await;
        put_and_compact(&store, &log, ("a", Some("2")), 60_000).await;
        assert!(!has(&log, "1: a").await);
        put_and_compact(&store, &log, ("b", Some("3")), 60_999).await;
        assert!(has(&log, "1 ends").await, "the marker is old, but its record was just removed");
        put_and_compact(&store, &log, ("b", Some("4")), 61_000).await;
        assert!(!has(&log, "1 ends").await);
    });
    ran.unwrap();
}

#[test]
fn removal_of_tombstones_and_markers_can_be_paused_and_is_recorded() {
    let ran = Sim::new(1).run(async |world| {
        let (store, _) = open(&world).await;
        let log = log_with_a_transaction(&store).await;
        let marker_end = log.log_end_offset();
        put_and_compact(&store, &log, ("a", Some("2")), 0).await;
        let tombstone = log.log_end_offset();

        let paused = log.pause_removals();
        put_and_compact(&store, &log, ("gone", None), 10_000).await;
        put_and_compact(&store, &log, ("b", Some("1")), 10_001).await;
        assert!(has(&log, "1 ends").await);
        assert_eq!(log.removed_below(), Offset::ZERO);
        drop(paused);
        put_and_compact(&store, &log, ("b", Some("2")), 10_002).await;
        assert!(!has(&log, "1 ends").await);
        assert_eq!(log.removed_below(), marker_end, "the tombstone has not expired");

        let paused = log.pause_removals();
        put_and_compact(&store, &log, ("b", Some("3")), 20_000).await;
        assert!(has(&log, "-1: gone").await);
        drop(paused);
        put_and_compact(&store, &log, ("b", Some("4")), 20_001).await;
        assert!(!has(&log, "-1: gone").await);
        assert_eq!(log.removed_below().get(), tombstone.get() + 1);
    });
    ran.unwrap();
}

#[test]
fn replicated_log_removes_tombstones_and_markers_only_within_its_bounds() {
    let allow = |log: &Log, removal| {
        log.set_compaction_bounds(CompactionBounds { removal, ..log.compaction_bounds() }).unwrap();
    };
    let ran = Sim::new(1).run(async |world| {
        let (store, _) = open(&world).await;
        let log = log_with_a_transaction(&store).await;
        log.update_high_watermark(Offset::ZERO);
        put_and_compact(&store, &log, ("gone", None), 0).await;
        let before_overwrite = log.cleaned_offset();
        put_and_compact(&store, &log, ("a", Some("2")), 10_000).await;
        put_and_compact(&store, &log, ("b", Some("1")), 20_000).await;
        assert!(has(&log, "-1: gone").await && has(&log, "1 ends").await);
        assert!(!log.can_restore_state_at(before_overwrite), "the old value of a is gone");

        allow(&log, before_overwrite);
        put_and_compact(&store, &log, ("b", Some("2")), 30_000).await;
        assert!(!has(&log, "-1: gone").await);
        assert!(has(&log, "1 ends").await, "another replica may still have the record");

        log.set_being_copied(true);
        allow(&log, log.cleaned_offset());
        put_and_compact(&store, &log, ("b", Some("3")), 35_000).await;
        assert!(has(&log, "1 ends").await, "a copy may end between the record and the marker");

        log.set_being_copied(false);
        allow(&log, log.cleaned_offset());
        put_and_compact(&store, &log, ("b", Some("3")), 40_000).await;
        assert!(!has(&log, "1 ends").await);
    });
    ran.unwrap();
}

#[test]
fn compaction_bounds_survive_replay_and_checkpoints() {
    let [removal, superseding] = [3, 9].map(|it| Offset::new(it).unwrap());
    let bounds = CompactionBounds { removal, superseding };
    for has_checkpoint in [false, true] {
        crash_scenario(
            async |world| {
                let (store, _) = open(&world).await;
                let log = create(&store, 0).await;
                log.set_compaction_bounds(bounds).unwrap();
                append(&store, &log, 100).await;
                if has_checkpoint {
                    store.flush().await.unwrap();
                }
            },
            |_disk| {},
            async |world| {
                let (store, _) = open(&world).await;
                assert_eq!(store.log(partition(0)).unwrap().compaction_bounds(), bounds);
            },
        );
    }
}

#[test]
fn first_batch_of_a_leader_epoch_survives_compaction() {
    let ran = Sim::new(1).run(async |world| {
        let (store, _) = open(&world).await;
        let log = log_with_a_transaction(&store).await;
        let (start, epoch) = (log.log_end_offset(), LeaderEpoch::new(1).unwrap());
        for bytes in [10, 10, 1_900] {
            let mut builder = BatchBuilder::new(Compression::None);
            builder.append(Some(b"b"), Some(&vec![7; bytes]), &[], NOW_MS).unwrap();
            let mut batch = Vec::new();
            builder.build(&mut batch).unwrap();
            let context = AppendContext { epoch, ..context(NOW_MS) };
            log.append(&RawBatch(&batch).check().unwrap(), context).unwrap();
        }
        store.durable(log.last_ticket()).await.unwrap();
        assert!(store.compact(NOW_MS).await.unwrap());
        let limit = ReadLimit { max_bytes: 1, end: log.log_end_offset(), at_least_one: true };
        let read = log.read(start, limit).await.unwrap();
        let bytes: Vec<u8> = read.slices.iter().flat_map(|it| it.to_vec()).collect();
        let batch = RawBatch(&bytes).check().unwrap();
        assert_eq!((batch.base_offset(), batch.record_count()), (start, 0));
    });
    ran.unwrap();
}

#[test]
fn throttled_compaction_finishes_at_any_rate() {
    let ran = Sim::new(1).run(async |world| {
        let (store, _) = open(&world).await;
        let log = log_with_a_transaction(&store).await;
        for rate in 9_000..9_020 {
            let bytes_per_second = Some(f64::from(rate));
            store
                .limit_compaction(crate::CompactionLimits { key_bytes: 1 << 20, bytes_per_second });
            let pass = put_and_compact(&store, &log, ("b", Some("1")), 0);
            let finished = world.timeout(std::time::Duration::from_secs(600), pass).await;
            assert!(finished.is_ok(), "{rate} bytes per second");
        }
    });
    ran.unwrap();
}

#[test]
fn replica_that_is_always_ahead_of_the_others_removes_markers() {
    let ran = Sim::new(1).run(async |world| {
        let (store, _) = open(&world).await;
        let log = log_with_a_transaction(&store).await;
        log.update_high_watermark(Offset::ZERO);
        let mut cleaned = vec![Offset::ZERO];
        for pass in 0..6 {
            // The other replicas are one pass behind. The third pass removes the record.
            let removal = cleaned[cleaned.len().saturating_sub(2)];
            log.set_compaction_bounds(CompactionBounds { removal, ..log.compaction_bounds() })
                .unwrap();
            let key = if pass == 2 { "a" } else { "b" };
            put_and_compact(&store, &log, (key, Some("2")), 10_000 * pass).await;
            cleaned.push(log.cleaned_offset());
            assert_eq!(has(&log, "1 ends").await, pass < 4, "pass {pass}");
        }
    });
    ran.unwrap();
}

#[test]
fn copy_of_a_compacted_log_does_not_renew_an_old_producer() {
    let ran = Sim::new(1).run(async |world| {
        let (store, _) = open(&world).await;
        let log = create(&store, 0).await;
        let superseding = Offset::new(1).unwrap();
        log.set_compaction_bounds(CompactionBounds { removal: Offset::ZERO, superseding }).unwrap();
        for id in [1, 2] {
            let mut builder = BatchBuilder::new(Compression::None);
            builder.set_producer(ProducerId::new(id).unwrap(), ProducerEpoch::new(0).unwrap(), 0);
            builder.append(Some(b"k"), Some(b"v"), &[], NOW_MS).unwrap();
            let mut batch = Vec::new();
            builder.build(&mut batch).unwrap();
            log.append(&RawBatch(&batch).check().unwrap(), context(NOW_MS + 9)).unwrap();
        }
        log.with_state(|state| {
            let times = state.producers.iter().map(|(_, it)| it.last_append_ms);
            assert_eq!(times.collect::<Vec<_>>(), [NOW_MS, NOW_MS + 9]);
        });
    });
    ran.unwrap();
}

#[test]
fn trim_during_a_disk_read_does_not_expose_aborted_records() {
    crash_scenario(
        async |world| {
            let (store, _) = open(&world).await;
            write_transactions(&store, &create(&store, 0).await).await;
            store.flush().await.unwrap();
        },
        |disk| disk.set_faults(DiskFaults::default()),
        async |world| {
            let (store, _) = open(&world).await;
            let log = store.log(partition(0)).unwrap();
            let end = log.first_undecided(log.durable_offset()).unwrap();
            let limit = ReadLimit { max_bytes: 1 << 20, end, at_least_one: true };
            let read = log.read_committed(Offset::ZERO, limit);
            let (read, _) = futures_lite::future::zip(read, async { log.trim(end).unwrap() }).await;
            assert!(matches!(read, Err(ReadError::OutOfRange { .. })));
        },
    );
}
