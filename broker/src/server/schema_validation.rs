//! Broker-side schema validation: rejects records whose schema id is not registered for the
//! topic's subject.
//!
//! Validation runs on the connection's shard before the append, where a request can wait without
//! being overtaken. An unknown id is rejected only after a refresh that started after the request
//! arrived, so the rejection is never based on an outdated copy of `_schemas`.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use protocol::batch::records::Records;
use protocol::batch::{Attributes, BatchHeader, Compression, HEADER_BYTES, RawBatch};
use protocol::schema_id::{RecordPart, SchemaId};
use protocol::{ErrorCode, TopicId, TopicPartition};
use runtime::Nanos;

use crate::partitions::decompression::{ValidationError, WorkBudget};
use crate::partitions::partition::ProduceError;
use crate::server::caller::Caller;
use crate::shard::Shard;
use crate::shard::latency::trace::WaitReason;
use crate::shard::metrics::Count;
use crate::shard::schema_ids::{Subjects, TopicRules, Versions};

mod reader;
mod refresh;
mod subjects;

/// Maximum number of record errors for one batch.
const RECORD_ERRORS_MAX: usize = 100;
/// The error of a batch that was not checked because its request had used up its decompression
/// budget.
const BUDGET_EXHAUSTED: ErrorCode = ErrorCode::RequestTimedOut;
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A batch to validate, with its position among the partitions of the request.
pub(crate) struct ProducedBatch<'a> {
    pub(crate) slot: usize,
    pub(crate) partition: TopicPartition,
    pub(crate) records: &'a [u8],
}

/// A batch that failed validation.
struct Failure {
    error: ProduceError,
    /// Whether a refresh could make the batch valid.
    is_unknown_id: bool,
}

impl From<ProduceError> for Failure {
    fn from(error: ProduceError) -> Self {
        Self { error, is_unknown_id: false }
    }
}

/// Validates a request's batches, and sets the slot of each rejected batch in `errors`
/// unless it already has an error.
///
/// `batches` lists the authorized batches for topics with validation, as slices of `frame`. It is
/// called again after a wait, because topics may have changed; the caller must append without
/// waiting in between.
pub(crate) async fn validate<'a>(
    shard: &Rc<Shard>,
    caller: &Caller,
    frame: &Bytes,
    batches: impl Fn() -> Vec<ProducedBatch<'a>>,
    errors: &mut Vec<Option<ProduceError>>,
) {
    let new_budget = || WorkBudget::new(shard.config.tuning.inline_cost_max);
    let (mut refreshed, mut budget) = (None, new_budget());
    // By slot: the topic for which the batch was checked, and the result.
    let mut checked = BTreeMap::<usize, (TopicId, Option<Failure>)>::new();
    let failures = loop {
        let mut batches = batches();
        // The append rejects the batches of other brokers' partitions.
        batches.retain(|batch| {
            errors.get(batch.slot).is_none_or(Option::is_none)
                && shard.view.owner(batch.partition).is_some()
        });
        if batches.is_empty() {
            return;
        }
        if refreshed.is_some() || refresh::keep_recent(shard) {
            let mut has_waited = false;
            for batch in &batches {
                let topic = batch.partition.topic;
                if checked.get(&batch.slot).is_none_or(|(it, _)| *it != topic) {
                    let mut checking = pin!(check(shard, frame, batch, &mut budget));
                    let poll_check = |context: &mut Context<'_>| {
                        let polled = checking.as_mut().poll(context);
                        has_waited |= polled.is_pending();
                        polled
                    };
                    checked.insert(batch.slot, (topic, poll_fn(poll_check).await));
                }
            }
            if has_waited {
                continue;
            }
            let failure = |it: ProducedBatch<'a>| Some((checked.remove(&it.slot)?.1?, it));
            let failures: Vec<_> = batches.into_iter().filter_map(failure).collect();
            if refreshed.is_some() || !failures.iter().any(|(it, _)| it.is_unknown_id) {
                break failures;
            }
        }
        refreshed = Some(refresh::catch_up(shard).await);
        (checked, budget) = (BTreeMap::new(), new_budget());
    };
    for (failure, batch) in failures {
        let error = match refreshed {
            Some(Err(cause)) if failure.is_unknown_id => unavailable(shard, &batch, cause),
            _ if failure.error.code == BUDGET_EXHAUSTED => {
                unavailable(shard, &batch, BUDGET_EXHAUSTED)
            }
            _ => rejected(shard, caller, &batch, failure.error),
        };
        errors.resize(errors.len().max(batch.slot + 1), None);
        errors[batch.slot] = Some(error);
    }
}

/// Checks one batch, on another thread if that is expensive.
async fn check(
    shard: &Shard,
    frame: &Bytes,
    batch: &ProducedBatch<'_>,
    budget: &mut WorkBudget,
) -> Option<Failure> {
    shard.world.yield_if_needed().await;
    let (rules, subjects) = {
        let state = &shard.view.schema_ids;
        let (topics, subjects) = (state.topics.borrow(), state.subjects.borrow());
        let rules = topics.get(&batch.partition.topic)?;
        match check_batch(batch.records, rules, &subjects, budget) {
            Ok(failure) => return failure,
            Err(ValidationError::Rejected(error)) => return Some(error.into()),
            Err(ValidationError::OverCost) => (rules.clone(), Arc::clone(&subjects)),
        }
    };
    let (records, before) = (frame.slice_ref(batch.records), *budget);
    let work = move || before.without_cost_limit(|it| check_batch(&records, &rules, &subjects, it));
    let _timer = shard.time_wait(WaitReason::Validation);
    let result;
    (result, *budget) =
        shard.world.compute(work).await.unwrap_or_else(|error| (Err(error.into()), before));
    result.unwrap_or_else(|error| Some(error.into()))
}

fn check_batch(
    batch: &[u8],
    rules: &TopicRules,
    subjects: &Subjects,
    budget: &mut WorkBudget,
) -> Result<Option<Failure>, ValidationError> {
    if budget.is_exhausted() {
        return Err(ProduceError::from(BUDGET_EXHAUSTED).into());
    }
    budget.charge(batch.len())?;
    let result = check_records(batch, rules, subjects, budget);
    // The append verifies the checksum of a valid batch. Verify it here only after a failure, so
    // that corruption is reported as such.
    if !matches!(result, Ok(None) | Err(ValidationError::OverCost))
        && let Err(error) = RawBatch::split_first(batch).and_then(|(it, _)| it.check_produced())
    {
        return Err(ProduceError::new(error.code(), error.to_string()).into());
    }
    result
}

fn check_records(
    batch: &[u8],
    rules: &TopicRules,
    subjects: &Subjects,
    budget: &mut WorkBudget,
) -> Result<Option<Failure>, ValidationError> {
    let malformed = || ProduceError::from(ErrorCode::CorruptMessage);
    let header = BatchHeader::peek(batch).ok_or_else(malformed)?;
    let codec = Compression::from_id(header.attributes().0 & Attributes::COMPRESSION);
    let mut section = &batch[HEADER_BYTES..];
    let decompressed;
    let codec = codec.ok_or_else(malformed)?;
    if codec != Compression::None {
        decompressed = budget.decompress(codec, section)?;
        section = &decompressed;
    }
    let mut checks = [None, None];
    for (check, (part, subject)) in checks.iter_mut().zip(rules) {
        let (subject, found) = match subjects.get(subject.as_str()) {
            Some(found) => found
                .alias
                .as_ref()
                .map_or((subject, Some(found)), |it| (it, subjects.get(it.as_str()))),
            None => (subject, None),
        };
        let versions = found.map(|it| &it.versions);
        *check = Some(PartCheck { part: *part, subject, versions, last_valid: None, all: None });
    }
    let mut errors = Vec::new();
    let mut is_unknown_id = true;
    for (index, record) in (0..).zip(Records::new(header, section)) {
        let record = record.map_err(|error| ProduceError::of_records(&[error]))?;
        for check in checks.iter_mut().flatten() {
            let data = if check.part == RecordPart::Key { record.key } else { record.value };
            let Some(data) = data else { continue };
            let id = SchemaId::split(check.part.id_header(&record.headers).unwrap_or(data));
            let id = id.map(|(id, _)| id);
            if !id.is_some_and(|id| check.is_registered(id)) {
                is_unknown_id &= id.is_some();
                errors.push((index, id, check.part, check.subject));
                break;
            }
        }
        if errors.len() == RECORD_ERRORS_MAX {
            break;
        }
    }
    if errors.is_empty() {
        return Ok(None);
    }
    // A record without an id decides the batch. Report only such records then, because the ids of
    // the others have not been checked against a refreshed copy.
    let errors = errors.into_iter().filter(|(_, id, ..)| is_unknown_id || id.is_none());
    let records: Vec<_> =
        errors.map(|(index, id, part, subject)| (index, describe(id, part, subject))).collect();
    let Some((index, reason)) = records.first() else { return Ok(None) };
    let message = Some(format!("record {index} of the batch failed schema validation: {reason}"));
    let error = ProduceError { code: ErrorCode::InvalidRecord, message, records };
    budget.charge_errors(&error);
    Ok(Some(Failure { error, is_unknown_id }))
}

/// Checks the keys or the values of one batch.
struct PartCheck<'a> {
    part: RecordPart,
    subject: &'a str,
    versions: Option<&'a Versions>,
    last_valid: Option<SchemaId>,
    /// The registered ids, once the batch has used more than one.
    all: Option<BTreeSet<SchemaId>>,
}

impl PartCheck<'_> {
    #[inline]
    fn is_registered(&mut self, id: SchemaId) -> bool {
        if self.last_valid == Some(id) {
            return true;
        }
        let ids = || self.versions.into_iter().flat_map(|it| it.values().rev().flatten().copied());
        let is_found = match self.last_valid {
            None => ids().any(|it| it == id),
            Some(_) => self.all.get_or_insert_with(|| ids().collect()).contains(&id),
        };
        if is_found {
            self.last_valid = Some(id);
        }
        is_found
    }
}

fn describe(id: Option<SchemaId>, part: RecordPart, subject: &str) -> String {
    match id {
        Some(id) => format!("the {part} has {id}, which is not registered for subject {subject}"),
        None => {
            format!("the {part} has no schema id; serialize it with a schema of subject {subject}")
        }
    }
}

fn rejected(
    shard: &Shard,
    caller: &Caller,
    batch: &ProducedBatch<'_>,
    error: ProduceError,
) -> ProduceError {
    shard.metrics.add(Count::SchemaRejections, 1);
    if may_log(&shard.view.schema_ids.next_rejection_log, shard.world.now()) {
        let image = shard.view.image();
        tracing::warn!(
            topic = image.topic(batch.partition.topic).map(|topic| &*topic.name),
            peer = %caller.peer,
            user = caller.principal.to_string(),
            reason = error.message.as_deref(),
            "schema validation rejected a batch"
        );
    }
    error
}

/// The retriable error for a batch whose ids cannot be checked now.
fn unavailable(shard: &Rc<Shard>, batch: &ProducedBatch<'_>, cause: ErrorCode) -> ProduceError {
    // Every producer retries this code on the same broker.
    const CODE: ErrorCode = ErrorCode::NotEnoughReplicas;
    shard.metrics.add(Count::SchemaUnavailable, 1);
    shard.record_rejection(batch.partition, batch.records, CODE);
    let message = format!("schema ids cannot be validated now ({cause}); retry the batch");
    ProduceError::new(CODE, message)
}

fn may_log(next: &Cell<Nanos>, now: Nanos) -> bool {
    let is_due = now >= next.get();
    if is_due {
        next.set(now + LOG_INTERVAL);
    }
    is_due
}
