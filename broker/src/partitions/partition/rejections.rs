//! Tracks batches recently rejected with a retriable error, so that the batches sent after them are
//! rejected in the same way.
//!
//! A producer has several requests in flight. If one gets a retriable error (no leader yet, not
//! enough replicas) and the next arrives after the condition has cleared, the second has a sequence
//! gap although the producer did nothing wrong. For a few seconds such a batch gets the same
//! retriable error, so that both are retried in order. Given `OUT_OF_ORDER_SEQUENCE_NUMBER`,
//! librdkafka would bump its producer epoch for all partitions and resend batches that some of them
//! already have.
//!
//! For a producer unknown to the log any sequence number is valid, so gaps cannot be detected. The
//! lowest rejected sequence number is then accepted as soon as it is retried.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use protocol::ErrorCode;
use runtime::Nanos;

/// How long after a rejection the requests that the client sent before receiving it may still
/// arrive.
const REJECTION_WINDOW: Duration = Duration::from_secs(3);
/// Maximum number of unknown producers tracked individually. Further producers are rejected until
/// the window ends.
const PRODUCERS_MAX: usize = 100;

/// Retriable rejections of a partition's batches within the last `REJECTION_WINDOW`.
#[derive(Debug, Default)]
pub(super) struct RecentRejections(RefCell<Option<Window>>);

#[derive(Debug)]
struct Window {
    /// The time and error code of the last rejection.
    at: Nanos,
    code: ErrorCode,
    /// The lowest rejected sequence number of each producer.
    lowest: BTreeMap<i64, i32>,
}

impl RecentRejections {
    /// Records a retriable rejection. `batch` is the producer id and base sequence, if the batch
    /// was idempotent.
    pub(super) fn record(&self, now: Nanos, code: ErrorCode, batch: Option<(i64, i32)>) {
        let mut window = self.0.borrow_mut();
        let fresh = || Window { at: now, code, lowest: BTreeMap::new() };
        let window = window.get_or_insert_with(fresh);
        (window.at, window.code) = (now, code);
        if let Some((producer, sequence)) = batch {
            window.rejects(producer, sequence);
        }
    }

    /// Returns true if no rejection is recorded. Does not check the clock, so an expired window
    /// still counts.
    pub(super) fn is_empty(&self) -> bool {
        self.0.borrow().is_none()
    }

    /// Returns the error code for a batch after a sequence gap, if the missing batch may still be
    /// retried.
    pub(super) fn code(&self, now: Nanos) -> Option<ErrorCode> {
        let mut window = self.0.borrow_mut();
        window.take_if(|window| now.since(window.at) >= REJECTION_WINDOW);
        window.as_ref().map(|window| window.code)
    }

    /// Like [`Self::code`], for a batch of a producer that is unknown to the log.
    pub(super) fn code_for_unknown(
        &self,
        now: Nanos,
        (producer, sequence): (i64, i32),
    ) -> Option<ErrorCode> {
        let code = self.code(now)?;
        let mut window = self.0.borrow_mut();
        // A producer starts at sequence 0, so no batch can be missing before it.
        let is_rejected = sequence != 0 && window.as_mut()?.rejects(producer, sequence);
        is_rejected.then_some(code)
    }
}

impl Window {
    /// Records a batch and returns true if it must be rejected. Only a retry of the producer's
    /// lowest rejected sequence is accepted.
    fn rejects(&mut self, producer: i64, sequence: i32) -> bool {
        if self.lowest.len() >= PRODUCERS_MAX && !self.lowest.contains_key(&producer) {
            return true;
        }
        let before = self.lowest.get(&producer).copied();
        self.lowest.insert(producer, before.map_or(sequence, |before| before.min(sequence)));
        before != Some(sequence)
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
    fn later_batches_are_rejected_until_the_rejected_batch_is_retried() {
        let rejections = RecentRejections::default();
        assert!(rejections.is_empty());
        assert_eq!(rejections.code_for_unknown(at(1), (1, 5)), None);
        rejections.record(at(10), CODE, Some((1, 0)));
        assert!(!rejections.is_empty());
        assert_eq!(rejections.code(at(20)), Some(CODE));
        // The following batch arrives twice, then the rejected batch is retried.
        assert_eq!(rejections.code_for_unknown(at(20), (1, 5)), Some(CODE));
        assert_eq!(rejections.code_for_unknown(at(30), (1, 5)), Some(CODE));
        assert_eq!(rejections.code_for_unknown(at(40), (1, 0)), None);
        // After the window, no request can predate the client's receipt of the rejection.
        assert_eq!(rejections.code(at(3_009)), Some(CODE));
        assert_eq!(rejections.code(at(3_010)), None);
        assert!(rejections.is_empty());
    }

    #[test]
    fn unknown_producer_resumes_at_lowest_retried_sequence() {
        let rejections = RecentRejections::default();
        // The previous leader may have rejected a batch that this broker never saw.
        rejections.record(at(10), CODE, None);
        for sequence in [25, 20, 30] {
            assert_eq!(rejections.code_for_unknown(at(20), (1, sequence)), Some(CODE));
        }
        assert_eq!(rejections.code_for_unknown(at(30), (2, 20)), Some(CODE), "another producer");
        assert_eq!(rejections.code_for_unknown(at(30), (1, 25)), Some(CODE));
        assert_eq!(rejections.code_for_unknown(at(30), (1, 20)), None);
    }

    #[test]
    fn producers_beyond_the_limit_are_rejected_until_the_window_ends() {
        let rejections = RecentRejections::default();
        rejections.record(at(10), CODE, None);
        for producer in 0..=100 {
            assert_eq!(rejections.code_for_unknown(at(20), (producer, 7)), Some(CODE));
        }
        assert_eq!(rejections.code_for_unknown(at(30), (99, 7)), None);
        assert_eq!(rejections.code_for_unknown(at(30), (100, 7)), Some(CODE));
        assert_eq!(rejections.code_for_unknown(at(3_010), (100, 7)), None);
    }
}
