use protocol::batch::RawBatch;
use protocol::batch::compress::decompress_into;
use protocol::batch::records::Records;

use super::*;
use crate::workload::driver::tests::with_producer;
use crate::workload::plan::tests::plan;

/// An accumulator with batches of ten records, and a schedule of one record every 100 µs.
fn producer(workload: &[&str], settings: &[&str]) -> (Accumulator, Schedule) {
    let driver = with_producer(&[&["batch.size=10600"], settings].concat());
    let mut accumulator = Accumulator::new(Arc::new(plan(workload, driver, "1/1")), 7);
    accumulator.set_leaders(|_| Some(1));
    accumulator.identity = ProducerId::new(5).zip(ProducerEpoch::new(0));
    (accumulator, Schedule::new(0, 10_000.0, 0, 1))
}

fn sequence(batch: &Batch) -> i32 {
    RawBatch(&batch.bytes).check_produced().unwrap().header().base_sequence()
}

#[test]
fn producers_interleave_their_schedules() {
    let schedules = [0, 1, 2, 3].map(|index| Schedule::new(500, 1_000.0, index, 4));
    assert_eq!(schedules.map(|it| it.due(1)), [4_500, 5_500, 6_500, 7_500]);
    assert_eq!(schedules.map(|it| it.overdue(5_500)), [2, 1, 1, 1]);
}

#[test]
fn a_batch_is_sent_when_it_has_lingered_or_is_full() {
    let (mut accumulator, mut schedule) = producer(&[], &["linger.ms=5"]);
    accumulator.append(&mut schedule, 400, 400, 400);
    let waiting =
        Readiness { brokers: vec![], wake_at: Some(5_000), records_until_full: 6, oldest: Some(0) };
    assert_eq!(accumulator.readiness(4_000, false, |_| true), waiting);
    assert_eq!(accumulator.readiness(5_000, false, |_| true).brokers, [1]);
    accumulator.append(&mut schedule, 1_000, 1_000, 1_000);
    assert_eq!(accumulator.readiness(1_000, false, |_| true).brokers, [1]);
    assert!(accumulator.readiness(1_000, false, |_| false).brokers.is_empty());
    let batches = accumulator.drain(1, 1_000);
    assert_eq!((batches.len(), batches[0].records.len()), (1, 10));
    assert!(batches[0].bytes.len() <= 10_600);
}

#[test]
fn the_remaining_linger_time_is_counted_in_whole_milliseconds() {
    for (keys, late) in [("NO_KEY", 2_900), ("KEY_ROUND_ROBIN", 2_600)] {
        let (mut accumulator, _) =
            producer(&[&format!("keyDistributor: {keys}")], &["linger.ms=2"]);
        accumulator.append(&mut Schedule::new(600, 1.0, 0, 1), 601, 601, 601);
        let readiness = |now| accumulator.readiness(now, false, |_| true);
        assert_eq!(readiness(600).wake_at, Some(2_600));
        assert_eq!(readiness(1_900).wake_at, Some(late));
        assert_eq!(readiness(2_000).brokers, [1]);
    }
}

#[test]
fn batches_in_reused_buffers_hold_values_of_the_pool() {
    let pool =
        ["useRandomizedPayloads: true", "randomBytesRatio: 1", "randomizedPayloadPoolSize: 7"];
    for codec in ["none", "lz4"] {
        let (mut accumulator, mut schedule) =
            producer(&pool, &[&format!("compression.type={codec}")]);
        let (plan, mut used) = (Arc::clone(&accumulator.plan), [false; 7]);
        for now in [1_000, 1_300, 2_000, 2_100, 3_000, 4_000, 5_000, 6_000] {
            accumulator.append(&mut schedule, now, now, now);
            for batch in accumulator.drain(1, now) {
                let checked = RawBatch(&batch.bytes).check().unwrap();
                let mut bytes = Vec::new();
                decompress_into(checked.compression(), checked.record_bytes(), 1 << 20, &mut bytes)
                    .unwrap();
                let records: Vec<_> = Records::new(checked.header(), &bytes).collect();
                assert_eq!(records.len(), batch.records.len());
                for (record, queued) in records.into_iter().zip(&batch.records) {
                    let (stamp, rest) = record.unwrap().value.unwrap().split_at(STAMP_BYTES);
                    assert_eq!(stamp, queued.due.to_be_bytes());
                    used[(0..7).find(|index| plan.value(*index).ends_with(rest)).unwrap()] = true;
                }
                accumulator.acknowledge(batch);
                assert_eq!(accumulator.spares.len(), 1);
            }
        }
        assert_eq!(used, [true; 7]);
    }
}

#[test]
fn values_may_be_empty() {
    let (mut accumulator, mut schedule) = producer(&["messageSize: 0"], &[]);
    accumulator.append(&mut schedule, 300, 300, 300);
    let batch = accumulator.drain(1, 300).remove(0);
    let checked = RawBatch(&batch.bytes).check_produced().unwrap();
    let values: Vec<_> = checked.records().map(|record| record.unwrap().value).collect();
    assert_eq!(values, [Some(&[][..]); 3]);
}

#[test]
fn a_request_has_one_batch_of_every_partition_up_to_its_size_limit() {
    let keyed = ["keyDistributor: KEY_ROUND_ROBIN"];
    let (mut accumulator, mut schedule) = producer(&keyed, &["max.request.size=32000"]);
    accumulator.append(&mut schedule, 100_000, 100_000, 100_000);
    let (first, second) = (accumulator.drain(1, 100_000), accumulator.drain(1, 100_000));
    assert_eq!((first.len(), second.len()), (3, 1));
    for batch in first.iter().chain(&second) {
        let checked = RawBatch(&batch.bytes).check_produced().unwrap();
        for (record, queued) in checked.records().zip(&batch.records) {
            let record = record.unwrap();
            let partition = client::partitioner::partition_for_key(record.key.unwrap(), 4);
            assert_eq!(partition as usize, batch.partition);
            assert_eq!(record.value.unwrap()[..STAMP_BYTES], queued.due.to_be_bytes());
        }
    }
}

#[test]
fn records_that_wait_for_buffer_space_keep_their_scheduled_time() {
    let (mut accumulator, mut schedule) = producer(&[], &["buffer.memory=5200"]);
    accumulator.append(&mut schedule, 9_000, 9_000, 9_000);
    assert_eq!((accumulator.buffered(), schedule.overdue(9_000)), (5, 85));
    let batch = accumulator.drain(1, 9_000).remove(0);
    accumulator.acknowledge(batch);
    accumulator.append(&mut schedule, 20_000, 0, 20_000);
    let record = accumulator.drain(1, 20_000)[0].records[0];
    assert_eq!((record.due, record.sent), (500, 20_000));
}

#[test]
fn failed_batches_are_retried_in_order_with_their_sequence_numbers() {
    let (mut accumulator, mut schedule) = producer(&["partitionsPerTopic: 1"], &[]);
    accumulator.append(&mut schedule, 4_000, 4_000, 4_000);
    let first = accumulator.drain(1, 4_000).remove(0);
    assert!(accumulator.drain(1, 4_000).is_empty(), "the first batch is sent alone");
    accumulator.acknowledge(first);
    let [second, third] = [(); 2].map(|()| accumulator.drain(1, 4_000).remove(0));
    accumulator.retry(third, 5_000);
    assert!(accumulator.drain(1, 6_000).is_empty(), "the second batch is still in flight");
    accumulator.retry(second, 7_000);
    assert!(accumulator.drain(1, 6_000).is_empty(), "the backoff has not ended");
    for expected in [10, 20, 30] {
        let batch = accumulator.drain(1, 7_000).remove(0);
        assert_eq!(sequence(&batch), expected);
        accumulator.acknowledge(batch);
    }
    assert_eq!(accumulator.buffered(), 0);
}
