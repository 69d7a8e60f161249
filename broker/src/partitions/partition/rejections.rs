//! Keeps a producer's batches in order when an earlier one was rejected.
//!
//! A producer has several requests in flight. If one gets a retriable error (no leader yet, not
//! enough replicas) and the next arrives after the condition has cleared, the second has a sequence
//! gap although the producer did nothing wrong. For a few seconds such a batch gets the same
//! retriable error, so that both are retried in order. Given `OUT_OF_ORDER_SEQUENCE_NUMBER`,
//! librdkafka would bump its producer epoch for all partitions and resend batches that some of them
//! already have.
//!
//! The log cannot detect a gap before a producer's first batch, and would reject every retry of the
//! missing batch (KAFKA-15591). That batch may have failed anywhere and at any time. Unless it has
//! sequence number 0, a first batch is therefore accepted only as a retry: clients retry their
//! earliest batch first.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use protocol::ErrorCode;
use runtime::Nanos;
use storage::sequence_precedes;

/// How long after a rejection the requests that the client sent before receiving it may still
/// arrive.
const REJECTION_WINDOW: Duration = Duration::from_secs(3);
/// After this time without a retry, the client is assumed to have given up on a batch.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of producers whose retry is awaited. Further producers wait for one of them.
const PRODUCERS_MAX: usize = 1_000;

/// Retriable rejections of a partition's batches.
#[derive(Debug, Default)]
pub(super) struct RecentRejections {
    /// The time and error code of the last rejection.
    last: Cell<Option<(Nanos, ErrorCode)>>,
    /// By producer id: the lowest rejected sequence number, and when it was rejected.
    lowest: RefCell<BTreeMap<i64, (i32, Nanos)>>,
    /// Whether a rejection was dropped because `PRODUCERS_MAX` producers were already tracked.
    /// `Partition::check_first_batch` reads and resets it.
    pub(super) has_overflowed: Cell<bool>,
}

impl RecentRejections {
    /// Records a retriable rejection. `batch` is the producer id and base sequence, if the batch
    /// was idempotent.
    pub(super) fn record(&self, now: Nanos, code: ErrorCode, batch: Option<(i64, i32)>) {
        self.last.set(Some((now, code)));
        if let Some((producer, sequence)) = batch {
            self.await_retry(now, producer, sequence);
        }
    }

    /// Returns the error code for a batch after a sequence gap, if the missing batch may still be
    /// retried.
    pub(super) fn code(&self, now: Nanos) -> Option<ErrorCode> {
        self.last.get().filter(|(at, _)| now.since(*at) < REJECTION_WINDOW).map(|(_, code)| code)
    }

    /// Decides on a batch with a sequence number above 0 from a producer that is unknown to the
    /// log. Only a retry of the producer's lowest rejected batch is accepted.
    pub(super) fn accepts_first_batch(&self, now: Nanos, producer: i64, sequence: i32) -> bool {
        let is_retry = self.lowest.borrow().get(&producer).is_some_and(|it| it.0 == sequence);
        if is_retry {
            self.lowest.borrow_mut().remove(&producer);
        } else {
            self.await_retry(now, producer, sequence);
        }
        is_retry
    }

    /// Whether a batch with a sequence number below `sequence` may await its retry. If so, the
    /// caller must reject this batch and record that; its retry then passes. `is_complete` is
    /// whether all rejections since the producer's last appended batch were recorded here.
    pub(super) fn take_earlier_rejection(
        &self,
        producer: i64,
        sequence: i32,
        is_complete: bool,
    ) -> bool {
        let lowest = self.lowest.borrow().get(&producer).map(|it| it.0);
        let may_exist = lowest.map_or(!is_complete, |it| sequence_precedes(it, sequence));
        if may_exist {
            self.forget(producer);
        }
        may_exist
    }

    /// Stops waiting for a retry of `producer`, one of whose batches was appended. From now on the
    /// log detects its sequence gaps.
    pub(super) fn forget(&self, producer: i64) {
        if producer >= 0 {
            self.lowest.borrow_mut().remove(&producer);
        }
    }

    fn await_retry(&self, now: Nanos, producer: i64, sequence: i32) {
        let mut lowest = self.lowest.borrow_mut();
        if lowest.len() >= PRODUCERS_MAX && !lowest.contains_key(&producer) {
            self.has_overflowed.set(true);
            let oldest = lowest.iter().map(|(id, (_, at))| (*at, *id)).min();
            match oldest.filter(|(at, _)| now.since(*at) >= RETRY_TIMEOUT) {
                Some((_, id)) => lowest.remove(&id),
                None => return,
            };
        }
        let entry = lowest.entry(producer).or_insert((sequence, now));
        if !sequence_precedes(entry.0, sequence) || now.since(entry.1) >= RETRY_TIMEOUT {
            *entry = (sequence, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODE: ErrorCode = ErrorCode::NotEnoughReplicas;

    fn at(millis: u64) -> Nanos {
        Nanos::ZERO + Duration::from_millis(millis)
    }

    #[test]
    fn gap_gets_the_last_error_within_the_window() {
        let rejections = RecentRejections::default();
        assert_eq!(rejections.code(at(1)), None);
        rejections.record(at(10), CODE, None);
        assert_eq!(rejections.code(at(1)), Some(CODE), "it arrived earlier, and was deferred");
        assert_eq!(rejections.code(at(3_009)), Some(CODE));
        assert_eq!(rejections.code(at(3_010)), None);
    }

    #[test]
    fn later_batches_are_rejected_until_the_rejected_batch_is_retried_or_given_up() {
        let rejections = RecentRejections::default();
        for producer in [1, 2] {
            rejections.record(at(0), CODE, Some((producer, 3)));
            assert!(!rejections.accepts_first_batch(at(20), producer, 5));
            assert!(!rejections.accepts_first_batch(at(29_999), producer, 5));
        }
        assert!(rejections.accepts_first_batch(at(30_000), 1, 3));
        assert!(!rejections.accepts_first_batch(at(30_000), 2, 5));
        assert!(rejections.accepts_first_batch(at(30_100), 2, 5));
    }

    #[test]
    fn earlier_or_unrecorded_rejection_delays_a_batch_once() {
        let rejections = RecentRejections::default();
        assert!(!rejections.take_earlier_rejection(1, 5, true));
        assert!(rejections.take_earlier_rejection(1, 5, false));
        rejections.record(at(0), CODE, Some((1, 4)));
        assert!(rejections.take_earlier_rejection(1, 5, true));
        rejections.record(at(1), CODE, Some((1, 5)));
        assert!(!rejections.take_earlier_rejection(1, 5, false));
        rejections.record(at(2), CODE, Some((2, i32::MAX)));
        rejections.record(at(2), CODE, Some((2, 0)));
        assert!(rejections.take_earlier_rejection(2, 0, true), "sequence numbers wrap");
    }

    #[test]
    fn unknown_producer_resumes_at_lowest_retried_sequence() {
        let rejections = RecentRejections::default();
        for sequence in [25, 20, 30] {
            assert!(!rejections.accepts_first_batch(at(20), 1, sequence));
        }
        assert!(!rejections.accepts_first_batch(at(30), 2, 20), "another producer");
        assert!(!rejections.accepts_first_batch(at(30), 1, 25));
        assert!(rejections.accepts_first_batch(at(600_000), 1, 20));
    }

    #[test]
    fn producers_beyond_the_limit_wait_for_a_retry_or_its_timeout() {
        let rejections = RecentRejections::default();
        let twice = |millis, producer| {
            [(); 2].map(|()| rejections.accepts_first_batch(at(millis), producer, 7))
        };
        (0..1_000).for_each(|producer| rejections.record(at(0), CODE, Some((producer, 7))));
        assert!(!rejections.has_overflowed.get());
        assert_eq!(twice(10, 1_000), [false, false]);
        assert!(rejections.has_overflowed.get());
        assert!(rejections.accepts_first_batch(at(20), 99, 7));
        assert_eq!(twice(30, 1_000), [false, true]);
        rejections.record(at(40), CODE, Some((1_001, 7)));
        assert_eq!(twice(29_999, 1_002), [false, false]);
        assert_eq!(twice(30_000, 1_002), [false, true]);
    }

    #[test]
    fn producer_with_an_appended_batch_does_not_count_towards_the_limit() {
        let rejections = RecentRejections::default();
        (0..1_000).for_each(|producer| rejections.record(at(0), CODE, Some((producer, 0))));
        rejections.forget(5);
        assert!(!rejections.accepts_first_batch(at(10), 1_000, 7));
        assert!(rejections.accepts_first_batch(at(20), 1_000, 7));
    }
}
