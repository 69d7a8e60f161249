//! Decides what to do with a batch, given the broker's response.

use protocol::error_code::ErrorCode;

/// The result of one attempt to send a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BatchResponse {
    /// The batch was appended to the log or, with acks=0, written to the socket.
    Appended(Delivered),
    /// The broker returned an error code, with an optional message.
    Rejected(ErrorCode, Option<String>),
    /// The connection closed or the request timed out, so the batch may or may not have been
    /// written.
    Lost,
    /// The batch was not sent, because the leader is unknown or unreachable.
    NotSent,
}

/// The offset and append time of a delivered batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Delivered {
    /// The first record's offset. `None` with acks=0, or for a duplicate whose offset the broker no
    /// longer has.
    pub(crate) base_offset: Option<i64>,
    /// The broker's timestamp in Unix milliseconds, if the topic uses `LogAppendTime`.
    pub(crate) log_append_time_ms: Option<i64>,
}

/// What to do with a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// Report success.
    Deliver(Delivered),
    /// Resend the batch.
    Retry(Retry),
    /// The broker has no state for this producer: resend the batch under a new epoch.
    BumpEpoch,
    /// Split the batch in two and send both halves.
    Split,
    /// Fail the batch permanently.
    Fail(ErrorCode),
}

/// How to retry a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Retry {
    /// Whether the failed attempt may have written the batch.
    pub(super) is_uncertain: bool,
    /// Whether the leader may have changed.
    pub(super) must_refresh: bool,
    /// Retry without backoff and without counting a failure: the batch only arrived before its
    /// predecessors.
    pub(super) at_once: bool,
}

impl Retry {
    /// A retry with backoff, for a batch that was certainly not written.
    pub(super) const WITH_BACKOFF: Self =
        Self { is_uncertain: false, must_refresh: false, at_once: false };
}

/// A batch's position among its partition's incomplete batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum QueuePosition {
    /// The batch was the oldest incomplete one when it was sent.
    First,
    /// Older batches were still incomplete when it was sent.
    Later,
    /// An older batch failed permanently, so the broker cannot accept this batch's sequence number.
    AfterGap,
}

/// Decides how to handle `response`. `divisible` is whether the batch has more than one record.
pub(super) fn decide(
    response: &BatchResponse,
    position: QueuePosition,
    divisible: bool,
) -> Decision {
    use ErrorCode as Code;
    let lost = Retry { is_uncertain: true, must_refresh: true, at_once: false };
    let code = match response {
        BatchResponse::Appended(delivered) => return Decision::Deliver(*delivered),
        BatchResponse::Lost => return Decision::Retry(lost),
        BatchResponse::NotSent => return Decision::Retry(Retry { is_uncertain: false, ..lost }),
        BatchResponse::Rejected(code, _) => *code,
    };
    match code {
        // The broker detected a duplicate by its sequence number, so the batch is already in the
        // log.
        Code::DuplicateSequenceNumber => {
            Decision::Deliver(Delivered { base_offset: None, log_append_time_ms: None })
        }
        Code::OutOfOrderSequenceNumber | Code::UnknownProducerId
            if position != QueuePosition::First =>
        {
            Decision::Retry(Retry { is_uncertain: false, must_refresh: false, at_once: true })
        }
        Code::UnknownProducerId | Code::InvalidProducerEpoch => Decision::BumpEpoch,
        Code::MessageTooLarge | Code::RecordListTooLarge if divisible => Decision::Split,
        // The previous transaction's markers are still being written.
        Code::ConcurrentTransactions => Decision::Retry(Retry::WITH_BACKOFF),
        // The broker returns these errors before appending anything.
        Code::NotEnoughReplicas
        | Code::UnknownTopicOrPartition
        | Code::UnknownTopicId
        | Code::LeaderNotAvailable
        | Code::CorruptMessage
        | Code::ThrottlingQuotaExceeded => Decision::Retry(Retry { is_uncertain: false, ..lost }),
        // Other retriable errors can occur after the append, while the leader waits for its
        // replicas or its disk.
        code if code.retriable() => Decision::Retry(lost),
        code => Decision::Fail(code),
    }
}
