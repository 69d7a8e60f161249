//! Applies members' acknowledgements to the window.

use protocol::ErrorCode;
use protocol::kafka::share_fetch::AcknowledgementBatch;
use runtime::Nanos;

use super::{ArchiveReason, RecordState, Window, WindowConfig};

/// The acknowledge type codes of the wire protocol.
const GAP: i8 = 0;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

/// The error code and message with which acknowledgements are rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcknowledgeError {
    pub code: ErrorCode,
    pub message: &'static str,
}

impl From<ErrorCode> for AcknowledgeError {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: "" }
    }
}

const fn invalid_request(message: &'static str) -> AcknowledgeError {
    AcknowledgeError { code: ErrorCode::InvalidRequest, message }
}

const NOT_ACQUIRED_BY_MEMBER: AcknowledgeError = AcknowledgeError {
    code: ErrorCode::InvalidRecordState,
    message: "The record state is invalid. The acknowledgement of delivery could not be completed.",
};

/// The numbers of records that were accepted, released and rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Acknowledged {
    pub accepted: u64,
    pub released: u64,
    pub rejected: u64,
}

impl Window {
    /// Applies `member`'s acknowledgements atomically: all of them, or none if any is invalid.
    ///
    /// # Errors
    /// A batch is malformed, or a record was never delivered or is not acquired by `member`.
    /// Records below the start offset are ignored.
    pub fn acknowledge(
        &mut self,
        now: Nanos,
        member: &str,
        batches: &[AcknowledgementBatch],
        config: &WindowConfig,
    ) -> Result<Acknowledged, AcknowledgeError> {
        let mut before = i64::MIN;
        for batch in batches {
            self.check(member, batch, config)?;
            if batch.first_offset <= before {
                return Err(invalid_request("The acknowledgement batches must be in order."));
            }
            before = batch.last_offset;
        }
        let mut counts = Acknowledged::default();
        let mut renews_only = true;
        let (mut ranges, mut kinds) = (Vec::new(), Vec::new());
        for batch in batches {
            let mut first = batch.first_offset.max(self.floor());
            let runs = batch.acknowledge_types.chunk_by(|one, next| one == next);
            let mut run_first = batch.first_offset;
            for run in runs {
                let is_one_for_all = batch.acknowledge_types.len() == 1;
                let run_last = if is_one_for_all {
                    batch.last_offset
                } else {
                    run_first + i64::try_from(run.len()).unwrap_or(i64::MAX) - 1
                };
                first = first.max(run_first);
                if first <= run_last {
                    let records = u64::try_from(run_last - first + 1).unwrap_or(0);
                    renews_only &= run[0] == RENEW;
                    match run[0] {
                        ACCEPT => counts.accepted += records,
                        RELEASE => counts.released += records,
                        REJECT => counts.rejected += records,
                        _ => {}
                    }
                    ranges.push((first, run_last));
                    kinds.push(run[0]);
                }
                run_first = run_last + 1;
            }
        }
        let until = now + config.lock_duration;
        self.spans.edit(&ranges, |number, span| {
            span.state = match (kinds[number], &span.state) {
                (ACCEPT, _) => RecordState::Accepted,
                (RELEASE, _) => config.state_after_release(now, span.count),
                (REJECT, _) => config.archive_state(ArchiveReason::Rejected),
                (RENEW, RecordState::Acquired(owner, _)) => {
                    RecordState::Acquired(owner.clone(), until)
                }
                _ => RecordState::Archived,
            };
        });
        self.on_records_returned(&ranges);
        if !renews_only {
            self.changed();
        }
        Ok(counts)
    }

    /// Returns the offset below which acknowledgements are ignored without an error.
    fn floor(&self) -> i64 {
        self.start.max(self.log_start)
    }

    fn check(
        &self,
        member: &str,
        batch: &AcknowledgementBatch,
        config: &WindowConfig,
    ) -> Result<(), AcknowledgeError> {
        let AcknowledgementBatch { first_offset: first, last_offset: last, acknowledge_types } =
            batch;
        if *first < 0 || first > last {
            return Err(invalid_request("The acknowledgement batch has no valid offsets."));
        }
        let types = i64::try_from(acknowledge_types.len()).unwrap_or(i64::MAX);
        if types != 1 && last.checked_sub(*first).is_none_or(|more| more != types - 1) {
            return Err(invalid_request(
                "There must be one acknowledge type for all records or one for each.",
            ));
        }
        if acknowledge_types.iter().any(|one| !(GAP..=RENEW).contains(one)) {
            return Err(invalid_request("Unknown acknowledge type."));
        }
        if !config.allow_renew && acknowledge_types.contains(&RENEW) {
            let message = "Lock renewal is not enabled for the group.";
            return Err(AcknowledgeError { code: ErrorCode::InvalidRecordState, message });
        }
        if *last < self.floor() {
            return Ok(());
        }
        if *last >= self.end {
            let never = invalid_request("The records were never acquired.");
            return Err(if *last < self.inherited_end { NOT_ACQUIRED_BY_MEMBER } else { never });
        }
        let is_owned = |state: &RecordState| matches!(state, RecordState::Acquired(owner, _) if **owner == *member);
        let spans = self.spans.from((*first).max(self.floor())).iter();
        if spans.take_while(|span| span.first <= *last).all(|span| is_owned(&span.state)) {
            Ok(())
        } else {
            Err(NOT_ACQUIRED_BY_MEMBER)
        }
    }
}
