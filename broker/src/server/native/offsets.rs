//! Native ListOffsets.

use metadata::acl::Operation;
use protocol::ErrorCode;
use protocol::native::offsets::{
    EARLIEST, LATEST, ListOffsetsOutcome, ListOffsetsRequestView, ListOffsetsResponse as Body,
    MAX_TIMESTAMP,
};

use super::{NativeError, Request, not_found};
use crate::partitions::list_offsets::{OffsetAndTimestamp, OffsetQuery, OffsetSpec, look_up};
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;

/// Looks up the requested offset of each partition.
pub(super) async fn list(request: &Request<'_>) -> Result<EncodedResponse, NativeError> {
    let body = ListOffsetsRequestView::read(&request.frame)?;
    let committed = body.read_committed();
    let image = request.shard.view.image();
    let check = |topic| request.authorizer.check_topic_id(Operation::Describe, &image, topic);
    let allowed: Vec<Result<(), ErrorCode>> =
        body.entries().map(|entry| check(entry.partition.topic)).collect();
    let queries = body.entries().zip(&allowed).map(|(entry, allowed)| {
        let (epoch, spec) = (entry.leader_epoch, offset_spec(entry.timestamp));
        (allowed.is_ok().then_some(entry.partition), OffsetQuery { epoch, spec, committed })
    });
    let results = scatter::each_concurrently(request.shard, queries.collect(), look_up).await;
    let outcomes: Vec<ListOffsetsOutcome> = body
        .entries()
        .zip(results.into_iter().zip(allowed))
        .map(|(entry, (result, allowed))| {
            let result = allowed.and(result);
            let error = result.err().map(|code| not_found(&image, entry.partition, code));
            let found = result.unwrap_or(OffsetAndTimestamp::NONE);
            ListOffsetsOutcome {
                partition: entry.partition,
                error: error.unwrap_or(ErrorCode::None),
                offset: found.offset,
                timestamp: found.timestamp,
                leader_epoch: found.epoch,
            }
        })
        .collect();
    request.count_outcomes(outcomes.iter().map(|it| it.error));
    let body = Body { outcomes: &outcomes };
    request.encode_response(|correlation, encoder| body.encode(correlation, encoder))
}

/// Converts a timestamp or sentinel value to an offset spec.
pub(super) fn offset_spec(timestamp: i64) -> Result<OffsetSpec, ErrorCode> {
    match timestamp {
        LATEST => Ok(OffsetSpec::Latest),
        EARLIEST => Ok(OffsetSpec::Earliest),
        MAX_TIMESTAMP => Ok(OffsetSpec::LargestTimestamp),
        timestamp if timestamp >= 0 => Ok(OffsetSpec::From(timestamp)),
        _ => Err(ErrorCode::UnsupportedVersion),
    }
}
