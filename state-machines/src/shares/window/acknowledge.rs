//! Applies members' acknowledgements to the window.

use protocol::ErrorCode;
use protocol::kafka::share_fetch::AcknowledgementBatch;
use runtime::Nanos;

use super::{Reason, Rules, State, Window};

/// The acknowledge type codes of the wire protocol.
const GAP: i8 = 0;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

/// The error code and message with which acknowledgements are rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wrong {
    pub code: ErrorCode,
    pub message: &'static str,
}

impl From<ErrorCode> for Wrong {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: "" }
    }
}

const fn bad(message: &'static str) -> Wrong {
    Wrong { code: ErrorCode::InvalidRequest, message }
}

const NOT_ITS_OWN: Wrong = Wrong {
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
        rules: &Rules,
    ) -> Result<Acknowledged, Wrong> {
        let mut before = i64::MIN;
        for batch in batches {
            self.check(member, batch, rules)?;
            if batch.first_offset <= before {
                return Err(bad("The acknowledgement batches must be in order."));
            }
            before = batch.last_offset;
        }
        let mut done = Acknowledged::default();
        let mut renews_only = true;
        let (mut places, mut kinds) = (Vec::new(), Vec::new());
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
                        ACCEPT => done.accepted += records,
                        RELEASE => done.released += records,
                        REJECT => done.rejected += records,
                        _ => {}
                    }
                    places.push((first, run_last));
                    kinds.push(run[0]);
                }
                run_first = run_last + 1;
            }
        }
        let until = now + rules.lock;
        self.spans.edit(&places, |number, span| {
            span.state = match (kinds[number], &span.state) {
                (ACCEPT, _) => State::Accepted,
                (RELEASE, _) => rules.after(now, span.count),
                (REJECT, _) => rules.given_up(Reason::Rejected),
                (RENEW, State::Acquired(owner, _)) => State::Acquired(owner.clone(), until),
                _ => State::Archived,
            };
        });
        self.came_back(&places);
        if !renews_only {
            self.changed();
        }
        Ok(done)
    }

    /// Returns the offset below which acknowledgements are ignored without an error.
    fn floor(&self) -> i64 {
        self.start.max(self.log_start)
    }

    fn check(
        &self,
        member: &str,
        batch: &AcknowledgementBatch,
        rules: &Rules,
    ) -> Result<(), Wrong> {
        let AcknowledgementBatch { first_offset: first, last_offset: last, acknowledge_types } =
            batch;
        if *first < 0 || first > last {
            return Err(bad("The acknowledgement batch has no valid offsets."));
        }
        let types = i64::try_from(acknowledge_types.len()).unwrap_or(i64::MAX);
        if types != 1 && last.checked_sub(*first).is_none_or(|more| more != types - 1) {
            return Err(bad("There must be one acknowledge type for all records or one for each."));
        }
        if acknowledge_types.iter().any(|one| !(GAP..=RENEW).contains(one)) {
            return Err(bad("Unknown acknowledge type."));
        }
        if !rules.renews && acknowledge_types.contains(&RENEW) {
            let message = "Lock renewal is not enabled for the group.";
            return Err(Wrong { code: ErrorCode::InvalidRecordState, message });
        }
        if *last < self.floor() {
            return Ok(());
        }
        if *last >= self.end {
            let never = bad("The records were never acquired.");
            return Err(if *last < self.inherited_end { NOT_ITS_OWN } else { never });
        }
        let its = |state: &State| matches!(state, State::Acquired(owner, _) if **owner == *member);
        let spans = self.spans.from((*first).max(self.floor())).iter();
        if spans.take_while(|span| span.first <= *last).all(|span| its(&span.state)) {
            Ok(())
        } else {
            Err(NOT_ITS_OWN)
        }
    }
}
