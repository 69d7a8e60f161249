use std::rc::Rc;

use protocol::batch::BatchHeader;
use protocol::batch::compress::Compression;
use protocol::error_code::ErrorCode;

use super::*;

const MS: Nanos = 1_000_000;
type TestAccumulator = Accumulator<Rc<()>>;

fn policy() -> AccumulatorConfig {
    AccumulatorConfig {
        draft: BatchConfig {
            batch_bytes: 1_000,
            record_bytes_max: 10_000,
            compression: Compression::None,
            level: None,
            transactional: false,
        },
        memory_bytes: 100_000,
        linger: 0,
        in_flight_max: 5,
        delivery_timeout: 10_000 * MS,
        backoff: 100 * MS,
        backoff_max: 1_000 * MS,
        idempotent: true,
        seed: 7,
    }
}

fn identity() -> ProducerIdAndEpoch {
    ProducerIdAndEpoch { id: ProducerId::new(9).unwrap(), epoch: ProducerEpoch::ZERO }
}

/// An accumulator with one partition, and a record of the actions that it emitted.
struct Fixture {
    accumulator: TestAccumulator,
    slot: SlotId,
    now: Nanos,
    sent: Vec<(BatchId, i32, i16, u32)>,
    done: Vec<(u32, u32, Result<Delivered, SendError>)>,
    refreshes: usize,
}

impl Fixture {
    fn new(policy: AccumulatorConfig) -> Self {
        let mut accumulator = TestAccumulator::new(policy);
        accumulator.set_identity(identity());
        let slot = accumulator.slot();
        Self { accumulator, slot, now: 0, sent: Vec::new(), done: Vec::new(), refreshes: 0 }
    }

    fn append(&mut self, value: &[u8]) -> Result<u32, AppendError> {
        let record = Record::to("t").value(value);
        let accepted = self.accumulator.append(self.now, self.slot, &record, 5)?;
        Ok(accepted.index)
    }

    /// Appends one record as its own batch and polls.
    fn batch(&mut self) {
        self.append(b"v").unwrap();
        self.accumulator.flush();
        self.poll();
    }

    fn poll(&mut self) {
        let mut actions = Vec::new();
        self.accumulator.poll(self.now, &mut actions);
        self.note(actions);
    }

    fn respond(&mut self, batch: BatchId, respond: BatchResponse) {
        let mut actions = Vec::new();
        self.accumulator.on_response(self.now, self.slot, (batch, respond), &mut actions);
        self.note(actions);
        self.poll();
    }

    fn reject(&mut self, batch: BatchId, code: ErrorCode) {
        self.respond(batch, BatchResponse::Rejected(code, None));
    }

    fn note(&mut self, actions: Vec<Action<Rc<()>>>) {
        for action in actions {
            match action {
                Action::Send { batch, bytes, .. } => {
                    let header = BatchHeader::peek(&bytes).unwrap();
                    let count = u32::try_from(header.record_count()).unwrap();
                    self.sent.push((batch, header.base_sequence(), header.producer_epoch(), count));
                }
                Action::Done { first, count, outcome, .. } => {
                    self.done.push((first, count, outcome));
                }
                Action::Refresh { .. } => self.refreshes += 1,
            }
        }
    }

    fn take_sent(&mut self) -> Vec<(BatchId, i32, i16, u32)> {
        std::mem::take(&mut self.sent)
    }

    fn take_sequences(&mut self) -> Vec<i32> {
        self.take_sent().iter().map(|sent| sent.1).collect()
    }

    /// Advances time to the next wake-up and polls.
    fn wait(&mut self) {
        self.now = self.accumulator.wake_at().expect("a timer is pending").max(self.now);
        self.poll();
    }

    fn outcomes(&self) -> Vec<&'static str> {
        let name = |outcome: &Result<Delivered, SendError>| match outcome {
            Ok(_) => "ok",
            Err(SendError::Rejected { .. }) => "rejected",
            Err(SendError::Expired { .. }) => "expired",
            Err(SendError::Uncertain { .. }) => "uncertain",
            Err(_) => "other",
        };
        self.done.iter().map(|(_, _, outcome)| name(outcome)).collect()
    }
}

fn appended(base: i64) -> BatchResponse {
    BatchResponse::Appended(Delivered { base_offset: Some(base), log_append_time_ms: None })
}

#[test]
fn batch_is_sent_when_full_or_after_linger() {
    let mut fixture = Fixture::new(AccumulatorConfig { linger: 5 * MS, ..policy() });
    for index in 0..3 {
        assert_eq!(fixture.append(b"v"), Ok(index));
    }
    fixture.poll();
    assert_eq!(fixture.take_sent(), []);
    assert_eq!(fixture.accumulator.wake_at(), Some(5 * MS));
    fixture.wait();
    assert_eq!(fixture.take_sent().iter().map(|sent| sent.3).collect::<Vec<_>>(), [3]);
    for _ in 0..12 {
        fixture.append(&[0; 90]).unwrap();
    }
    fixture.poll();
    let counts: Vec<u32> = fixture.take_sent().iter().map(|sent| sent.3).collect();
    assert!(
        counts.len() == 1 && counts[0] > 3,
        "only the full batch is sent immediately: {counts:?}"
    );
}

#[test]
fn at_most_five_batches_per_partition_are_in_flight() {
    let mut fixture = Fixture::new(policy());
    for _ in 0..7 {
        fixture.batch();
    }
    let sent = fixture.take_sent();
    assert_eq!(sent.iter().map(|sent| sent.1).collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
    fixture.respond(sent[0].0, appended(0));
    let next = fixture.take_sent();
    assert_eq!(next.iter().map(|sent| (sent.1, sent.3)).collect::<Vec<_>>(), [(5, 2)]);
}

#[test]
fn nothing_is_sent_without_producer_id() {
    let mut accumulator = TestAccumulator::new(policy());
    let slot = accumulator.slot();
    accumulator.append(0, slot, &Record::to("t").value("v"), 0).unwrap();
    let mut actions = Vec::new();
    accumulator.poll(0, &mut actions);
    assert!(actions.is_empty() && accumulator.needs_identity());
    accumulator.set_identity(identity());
    accumulator.poll(0, &mut actions);
    assert!(matches!(actions[..], [Action::Send { .. }]));
}

#[test]
fn order_is_kept_when_first_of_five_batches_is_rejected() {
    let mut fixture = Fixture::new(policy());
    for _ in 0..5 {
        fixture.batch();
    }
    let sent = fixture.take_sent();
    fixture.reject(sent[0].0, ErrorCode::NotLeaderOrFollower);
    fixture.batch();
    for sent in &sent[1..] {
        fixture.reject(sent.0, ErrorCode::OutOfOrderSequenceNumber);
        assert_eq!(
            fixture.sent,
            [],
            "nothing is sent until all responses arrive and the backoff ends"
        );
    }
    assert!(fixture.refreshes > 0, "the leader moved");
    fixture.wait();
    let resent = fixture.take_sent();
    assert_eq!(resent[..5], sent[..], "the same batches with the same sequence numbers");
    for (index, sent) in resent.iter().enumerate() {
        fixture.respond(sent.0, appended(index as i64));
    }
    assert_eq!(fixture.take_sequences(), [5]);
    assert_eq!(fixture.outcomes(), ["ok"; 5]);
}

#[test]
fn in_flight_batches_are_resent_in_order_after_connection_loss() {
    let mut fixture = Fixture::new(policy());
    for _ in 0..3 {
        fixture.batch();
    }
    let sent = fixture.take_sent();
    for sent in &sent {
        fixture.respond(sent.0, BatchResponse::Lost);
    }
    fixture.wait();
    assert_eq!(fixture.take_sent(), sent);
    fixture.respond(sent[0].0, appended(10));
    fixture.reject(sent[1].0, ErrorCode::DuplicateSequenceNumber);
    fixture.respond(sent[2].0, appended(12));
    let offsets: Vec<_> =
        fixture.done.iter().map(|(_, _, outcome)| outcome.as_ref().unwrap().base_offset).collect();
    assert_eq!(offsets, [Some(10), None, Some(12)], "a duplicate counts as delivered");
}

#[test]
fn backoff_grows_and_resets_on_success() {
    let mut fixture = Fixture::new(policy());
    fixture.batch();
    let mut backoffs = Vec::new();
    for _ in 0..6 {
        let batch = fixture.take_sent()[0].0;
        let before = fixture.now;
        fixture.reject(batch, ErrorCode::NotEnoughReplicas);
        fixture.wait();
        backoffs.push((fixture.now - before) / MS);
    }
    for (backoff, nominal) in backoffs.iter().zip([100, 200, 400, 800, 1_000, 1_000]) {
        assert!((nominal * 4 / 5..=nominal * 6 / 5).contains(backoff), "{backoffs:?}");
    }
    let batch = fixture.take_sent()[0].0;
    fixture.respond(batch, appended(0));
    fixture.batch();
    let (batch, before) = (fixture.take_sent()[0].0, fixture.now);
    fixture.reject(batch, ErrorCode::NotEnoughReplicas);
    fixture.wait();
    assert!((fixture.now - before) / MS <= 120);
}

#[test]
fn permanent_failure_bumps_epoch_and_restarts_sequences() {
    let mut fixture = Fixture::new(policy());
    for _ in 0..3 {
        fixture.batch();
    }
    let sent = fixture.take_sent();
    fixture.reject(sent[0].0, ErrorCode::InvalidRecord);
    fixture.reject(sent[1].0, ErrorCode::OutOfOrderSequenceNumber);
    assert_eq!(fixture.sent, []);
    fixture.reject(sent[2].0, ErrorCode::OutOfOrderSequenceNumber);
    let resent = fixture.take_sent();
    let numbers: Vec<_> = resent.iter().map(|sent| (sent.1, sent.2)).collect();
    assert_eq!(numbers, [(0, 1), (1, 1)], "sequence numbers restart under the next epoch");
    for sent in resent {
        fixture.respond(sent.0, appended(0));
    }
    assert_eq!(fixture.outcomes(), ["rejected", "ok", "ok"]);
}

#[test]
fn uncertain_batch_is_not_resent_after_sequence_gap() {
    let mut fixture = Fixture::new(policy());
    for _ in 0..3 {
        fixture.batch();
    }
    let sent = fixture.take_sent();
    fixture.reject(sent[0].0, ErrorCode::TopicAuthorizationFailed);
    fixture.respond(sent[1].0, BatchResponse::Lost);
    fixture.respond(sent[2].0, BatchResponse::NotSent);
    fixture.wait();
    assert_eq!(fixture.take_sequences(), [0]);
    assert_eq!(fixture.outcomes(), ["rejected", "uncertain"]);
}

#[test]
fn rejection_after_lost_response_is_reported_as_uncertain() {
    let mut fixture = Fixture::new(policy());
    fixture.batch();
    let sent = fixture.take_sent();
    fixture.respond(sent[0].0, BatchResponse::Lost);
    fixture.wait();
    let resent = fixture.take_sent();
    fixture.reject(resent[0].0, ErrorCode::InvalidTimestamp);
    assert_eq!(fixture.outcomes(), ["uncertain"]);
}

#[test]
fn out_of_order_error_for_oldest_batch_fails_it_and_bumps_epoch() {
    let mut fixture = Fixture::new(policy());
    fixture.batch();
    let sent = fixture.take_sent();
    fixture.reject(sent[0].0, ErrorCode::OutOfOrderSequenceNumber);
    assert_eq!(fixture.outcomes(), ["rejected"]);
    fixture.batch();
    assert_eq!(
        fixture.take_sent().iter().map(|sent| (sent.1, sent.2)).collect::<Vec<_>>(),
        [(0, 1)]
    );
}

#[test]
fn out_of_order_error_is_retried_if_batch_was_not_oldest_when_sent() {
    let mut fixture = Fixture::new(policy());
    fixture.batch();
    fixture.batch();
    let sent = fixture.take_sent();
    // The second batch reached the new leader before the first, which the old leader had appended.
    fixture.respond(sent[0].0, appended(0));
    fixture.reject(sent[1].0, ErrorCode::OutOfOrderSequenceNumber);
    assert_eq!(fixture.outcomes(), ["ok"]);
    assert_eq!(fixture.take_sent(), [sent[1]], "resent with the same sequence number");
}

#[test]
fn unacknowledged_batch_stays_within_deduplication_window() {
    let mut fixture = Fixture::new(policy());
    for _ in 0..8 {
        fixture.batch();
    }
    let sent = fixture.take_sent();
    // All batches but the first are acknowledged. The first was written but gets an error.
    for sent in &sent[1..] {
        fixture.respond(sent.0, appended(0));
    }
    assert_eq!(
        fixture.take_sent(),
        [],
        "another batch would push the first out of the deduplication window"
    );
    fixture.reject(sent[0].0, ErrorCode::RequestTimedOut);
    fixture.wait();
    assert_eq!(
        fixture.take_sent(),
        [sent[0]],
        "resent alone, because four later batches were delivered"
    );
    fixture.respond(sent[0].0, appended(0));
    assert_eq!(fixture.take_sequences(), [5]);
}

#[test]
fn unknown_producer_id_resends_batch_under_new_epoch() {
    let mut fixture = Fixture::new(policy());
    fixture.batch();
    let sent = fixture.take_sent();
    fixture.reject(sent[0].0, ErrorCode::UnknownProducerId);
    fixture.wait();
    assert_eq!(
        fixture.take_sent().iter().map(|sent| (sent.1, sent.2)).collect::<Vec<_>>(),
        [(0, 1)]
    );
}

#[test]
fn exhausted_epoch_requires_new_producer_id() {
    let mut fixture = Fixture::new(policy());
    let last = ProducerEpoch::new(i16::MAX - 1).unwrap();
    fixture.accumulator.set_identity(ProducerIdAndEpoch { epoch: last, ..identity() });
    fixture.batch();
    fixture.batch();
    let sent = fixture.take_sent();
    fixture.reject(sent[0].0, ErrorCode::InvalidRecord);
    fixture.reject(sent[1].0, ErrorCode::OutOfOrderSequenceNumber);
    assert!(fixture.accumulator.needs_identity());
    assert_eq!(fixture.sent, []);
    fixture
        .accumulator
        .set_identity(ProducerIdAndEpoch { id: ProducerId::new(10).unwrap(), ..identity() });
    fixture.poll();
    assert_eq!(fixture.take_sequences(), [0]);
}

#[test]
fn delivery_timeout_distinguishes_expired_from_uncertain() {
    let cases = [
        (BatchResponse::Rejected(ErrorCode::NotEnoughReplicas, None), "expired"),
        (BatchResponse::Rejected(ErrorCode::RequestTimedOut, None), "uncertain"),
        (BatchResponse::NotSent, "expired"),
        (BatchResponse::Lost, "uncertain"),
    ];
    for (response, outcome) in cases {
        let mut fixture = Fixture::new(policy());
        fixture.batch();
        while fixture.done.is_empty() {
            if let Some((batch, ..)) = fixture.take_sent().pop() {
                fixture.respond(batch, response.clone());
            } else {
                fixture.wait();
            }
        }
        assert_eq!(fixture.outcomes(), [outcome], "{response:?}");
        assert!(fixture.now >= 10_000 * MS && fixture.now < 12_000 * MS, "{}", fixture.now / MS);
        assert_eq!(fixture.accumulator.used_bytes(), 0);
    }
}

#[test]
fn memory_is_bounded_and_released() {
    let mut fixture =
        Fixture::new(AccumulatorConfig { memory_bytes: 5_000, in_flight_max: 100, ..policy() });
    let mut accepted = 0;
    while fixture.append(&[0; 90]).is_ok() {
        accepted += 1;
        assert!(fixture.accumulator.used_bytes() <= 5_000);
    }
    assert!((20..50).contains(&accepted), "{accepted}");
    fixture.accumulator.flush();
    fixture.poll();
    for (batch, ..) in fixture.take_sent() {
        fixture.respond(batch, appended(0));
    }
    assert_eq!(fixture.accumulator.used_bytes(), 0);
    assert_eq!(fixture.append(&[0; 90]), Ok(0));
    assert!(matches!(fixture.append(&[0; 20_000]), Err(AppendError::TooLarge { .. })));
}

#[test]
fn pieces_of_a_split_batch_are_sent_one_at_a_time() {
    let mut fixture = Fixture::new(policy());
    for _ in 0..4 {
        fixture.append(&[0; 90]).unwrap();
    }
    fixture.accumulator.flush();
    fixture.poll();
    let [(whole, ..)] = fixture.take_sent()[..] else { panic!("one batch holds all records") };
    fixture.reject(whole, ErrorCode::MessageTooLarge);
    let [(first, 0, _, 2)] = fixture.take_sent()[..] else { panic!("only the first half is sent") };
    fixture.respond(first, appended(0));
    assert_eq!(fixture.take_sequences(), [2]);
}

#[test]
fn oversized_batch_is_split_until_it_fits() {
    let mut fixture = Fixture::new(policy());
    for _ in 0..4 {
        fixture.append(&[0; 90]).unwrap();
    }
    fixture.accumulator.flush();
    fixture.poll();
    let mut offset = 0;
    let mut in_flight = VecDeque::from(fixture.take_sent());
    while let Some((batch, sequence, _, count)) = in_flight.pop_front() {
        if count > 1 {
            fixture.reject(batch, ErrorCode::MessageTooLarge);
            for (later, ..) in in_flight.drain(..) {
                fixture.reject(later, ErrorCode::OutOfOrderSequenceNumber);
            }
        } else {
            assert_eq!(i64::from(sequence), offset, "a split keeps the sequence numbers");
            fixture.respond(batch, appended(offset));
            offset += 1;
        }
        in_flight.extend(fixture.take_sent());
    }
    assert_eq!(
        fixture.done.iter().map(|done| (done.0, done.1)).collect::<Vec<_>>(),
        [(0, 1), (1, 1), (2, 1), (3, 1)]
    );
    assert_eq!(fixture.outcomes(), ["ok"; 4]);
    assert_eq!((fixture.accumulator.used_bytes(), fixture.accumulator.oldest()), (0, None));
}

#[test]
fn non_idempotent_producer_keeps_order_with_one_batch_in_flight() {
    let mut fixture =
        Fixture::new(AccumulatorConfig { idempotent: false, in_flight_max: 1, ..policy() });
    fixture.batch();
    fixture.batch();
    let sent = fixture.take_sent();
    assert_eq!(sent.iter().map(|sent| sent.1).collect::<Vec<_>>(), [-1]);
    fixture.respond(sent[0].0, BatchResponse::Lost);
    fixture.wait();
    assert_eq!(fixture.take_sent(), sent);
    fixture.respond(sent[0].0, appended(0));
    assert_eq!(fixture.take_sent().len(), 1);
}

#[test]
fn fail_all_completes_each_record_once() {
    let mut fixture = Fixture::new(policy());
    fixture.batch();
    fixture.append(b"open").unwrap();
    let sent = fixture.take_sent();
    let mut actions = Vec::new();
    fixture.accumulator.fail_all(&SendError::Closed, &mut actions);
    fixture.note(actions);
    assert_eq!(fixture.outcomes(), ["uncertain", "other"]);
    fixture.respond(sent[0].0, appended(0));
    assert_eq!(fixture.done.len(), 2, "a late response is ignored");
    assert_eq!(fixture.accumulator.used_bytes(), 0);
}

#[test]
fn sequence_numbers_wrap_as_in_kafka() {
    assert_eq!(slot::sequence_after(i32::MAX, 1), 0);
    assert_eq!(slot::sequence_after(i32::MAX - 1, 3), 1);
    assert_eq!(slot::sequence_after(0, 5), 5);
}
