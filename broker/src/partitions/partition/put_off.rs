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
const WAIT_MAX: Duration = Duration::from_secs(3);
/// Maximum number of unknown producers tracked individually. Further producers are rejected until
/// the window ends.
const PRODUCERS_MAX: usize = 100;

/// Retriable rejections of a partition's batches within the last `REJECTION_WINDOW`.
#[derive(Debug, Default)]
pub(super) struct PutOff(RefCell<Option<Lately>>);

#[derive(Debug)]
struct Lately {
    /// The time and error code of the last rejection.
    at: Nanos,
    code: ErrorCode,
    /// The lowest rejected sequence number of each producer.
    lowest: BTreeMap<i64, i32>,
}

impl PutOff {
    /// Records a retriable rejection. `batch` is the producer id and base sequence, if the batch
    /// was idempotent.
    pub(super) fn note(&self, now: Nanos, code: ErrorCode, batch: Option<(i64, i32)>) {
        let mut lately = self.0.borrow_mut();
        let fresh = || Lately { at: now, code, lowest: BTreeMap::new() };
        let lately = lately.get_or_insert_with(fresh);
        (lately.at, lately.code) = (now, code);
        if let Some((producer, sequence)) = batch {
            lately.refuses(producer, sequence);
        }
    }

    /// Returns true if no rejection is recorded. Does not check the clock, so an expired window
    /// still counts.
    pub(super) fn is_over(&self) -> bool {
        self.0.borrow().is_none()
    }

    /// Returns the error code for a batch after a sequence gap, if the missing batch may still be
    /// retried.
    pub(super) fn code(&self, now: Nanos) -> Option<ErrorCode> {
        let mut lately = self.0.borrow_mut();
        lately.take_if(|lately| now.since(lately.at) >= WAIT_MAX);
        lately.as_ref().map(|lately| lately.code)
    }

    /// Like [`Self::code`], for a batch of a producer that is unknown to the log.
    pub(super) fn code_for_unknown(
        &self,
        now: Nanos,
        (producer, sequence): (i64, i32),
    ) -> Option<ErrorCode> {
        let code = self.code(now)?;
        let mut lately = self.0.borrow_mut();
        // A producer starts at sequence 0, so no batch can be missing before it.
        let waits = sequence != 0 && lately.as_mut()?.refuses(producer, sequence);
        waits.then_some(code)
    }
}

impl Lately {
    /// Records a batch and returns true if it must be rejected. Only a retry of the producer's
    /// lowest rejected sequence is accepted.
    fn refuses(&mut self, producer: i64, sequence: i32) -> bool {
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

    const TOLD: ErrorCode = ErrorCode::NotEnoughReplicas;

    fn at(millis: u64) -> Nanos {
        Nanos::ZERO + Duration::from_millis(millis)
    }

    #[test]
    fn what_comes_behind_a_refusal_waits_for_it() {
        let put_off = PutOff::default();
        assert!(put_off.is_over());
        assert_eq!(put_off.code_for_unknown(at(1), (1, 5)), None);
        put_off.note(at(10), TOLD, Some((1, 0)));
        assert!(!put_off.is_over());
        assert_eq!(put_off.code(at(20)), Some(TOLD));
        // The following batch arrives twice, then the rejected batch is retried.
        assert_eq!(put_off.code_for_unknown(at(20), (1, 5)), Some(TOLD));
        assert_eq!(put_off.code_for_unknown(at(30), (1, 5)), Some(TOLD));
        assert_eq!(put_off.code_for_unknown(at(40), (1, 0)), None);
        // After the window, no request can predate the client's receipt of the rejection.
        assert_eq!(put_off.code(at(3_009)), Some(TOLD));
        assert_eq!(put_off.code(at(3_010)), None);
        assert!(put_off.is_over());
    }

    #[test]
    fn a_producer_that_was_forgotten_goes_on_with_the_first_number_that_comes_again() {
        let put_off = PutOff::default();
        // The previous leader may have rejected a batch that this broker never saw.
        put_off.note(at(10), TOLD, None);
        for sequence in [25, 20, 30] {
            assert_eq!(put_off.code_for_unknown(at(20), (1, sequence)), Some(TOLD));
        }
        assert_eq!(put_off.code_for_unknown(at(30), (2, 20)), Some(TOLD), "another producer");
        assert_eq!(put_off.code_for_unknown(at(30), (1, 25)), Some(TOLD));
        assert_eq!(put_off.code_for_unknown(at(30), (1, 20)), None);
    }

    #[test]
    fn more_producers_than_can_be_told_apart_wait_until_the_time_is_over() {
        let put_off = PutOff::default();
        put_off.note(at(10), TOLD, None);
        for producer in 0..=100 {
            assert_eq!(put_off.code_for_unknown(at(20), (producer, 7)), Some(TOLD));
        }
        assert_eq!(put_off.code_for_unknown(at(30), (99, 7)), None);
        assert_eq!(put_off.code_for_unknown(at(30), (100, 7)), Some(TOLD));
        assert_eq!(put_off.code_for_unknown(at(3_010), (100, 7)), None);
    }
}
