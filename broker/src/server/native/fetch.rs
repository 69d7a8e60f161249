//! Native Fetch: reads record batches from partitions, optionally waiting for them.

use std::time::Duration;

use metadata::acl::Operation;
use protocol::native::fetch::{
    AbortedTransaction, FetchOutcome, FetchRequestView, FetchResponse as Body,
};
use protocol::native::{FrameError, PAYLOAD_BYTES_MAX};
use protocol::{BrokerId, ErrorCode};

use super::{NativeError, Request, not_found};
use crate::partitions::closest_replica::ReadSource;
use crate::partitions::read::{self, FetchLimits, PartitionFetch, PartitionFetchResult, WAIT_MAX};
use crate::partitions::response::EncodedResponse;
use crate::shard::metrics::Count;

/// Reads the partitions, waits for records if necessary, and builds the response.
pub(super) async fn handle(request: &Request<'_>) -> Result<EncodedResponse, NativeError> {
    let shard = request.shard;
    shard.metrics.add(Count::FetchRequests, 1);
    let body = FetchRequestView::read(&request.frame)?;
    let image = shard.view.image();
    let check = |topic| request.authorizer.check_topic_id(Operation::Read, &image, topic).err();
    let rejected: Vec<Option<ErrorCode>> =
        body.entries().map(|entry| check(entry.partition.topic)).collect();
    let fetches: Vec<PartitionFetch> = body
        .entries()
        .map(|entry| PartitionFetch {
            partition: entry.partition,
            offset: entry.offset,
            max_bytes: entry.bytes_max,
            current_epoch: entry.leader_epoch,
            last_fetched_epoch: -1,
            source: ReadSource::Leader,
            committed: body.read_committed(),
            watch: None,
        })
        .collect();
    let payload_max = u32::try_from(PAYLOAD_BYTES_MAX).unwrap_or(u32::MAX);
    let mut bounds = FetchLimits {
        max_bytes: body.bytes_max().min(shard.config.limits.fetch_max_bytes).min(payload_max),
        min_bytes: body.bytes_min(),
        max_wait: Duration::from_millis(body.wait_ms_max().into()).min(WAIT_MAX),
    };
    if let Some(client_quotas) = &request.client_quotas {
        client_quotas.limit_fetch(shard.world.now(), &mut bounds);
    }
    let client = &request.connection.client;
    let (mut fetched, permit): (Vec<PartitionFetchResult>, _) =
        if rejected.iter().any(Option::is_some) {
            let allowed = fetches.iter().zip(&rejected).filter(|(_, rejected)| rejected.is_none());
            let allowed: Vec<PartitionFetch> = allowed.map(|(fetch, _)| *fetch).collect();
            // Report authorization errors without waiting.
            let bounds = FetchLimits { max_wait: Duration::ZERO, ..bounds };
            let (read, permit) = read::read(shard, &allowed, bounds, client).await;
            let mut read = read.into_iter();
            let unauthorized = || PartitionFetchResult::error(ErrorCode::TopicAuthorizationFailed);
            let mut one = |rejected: &Option<ErrorCode>| match rejected {
                Some(code) => PartitionFetchResult::error(*code),
                None => read.next().unwrap_or_else(unauthorized),
            };
            (rejected.iter().map(&mut one).collect(), permit)
        } else {
            read::read(shard, &fetches, bounds, client).await
        };
    if request.authorizer.is_enabled() {
        // The client may have lost access while the fetch waited.
        let (authorizer, image) = (&request.authorizer, shard.view.image());
        for (fetch, result) in fetches.iter().zip(&mut fetched).filter(|(_, it)| it.bytes > 0) {
            if !authorizer.authorize_topic_id(Operation::Read, &image, fetch.partition.topic) {
                *result = PartitionFetchResult::error(ErrorCode::TopicAuthorizationFailed);
            }
        }
    }
    if let Some(client_quotas) = &request.client_quotas {
        client_quotas.charge_fetch(shard.world.now(), &mut fetched);
    }
    let head = match head(request, &fetches, &fetched) {
        Err(FrameError::TooLarge { .. }) => {
            // A single batch exceeds the frame size, so its partition cannot be read over the
            // native protocol.
            for fetched in fetched.iter_mut().filter(|fetched| fetched.bytes > 0) {
                *fetched = PartitionFetchResult::error(ErrorCode::MessageTooLarge);
            }
            head(request, &fetches, &fetched)?
        }
        head => head?,
    };
    shard.metrics.add(Count::FetchBytes, fetched.iter().map(|fetched| fetched.bytes as u64).sum());
    for (fetch, fetched) in fetches.iter().zip(&fetched) {
        request.connection.stats().on_fetched(fetch.partition.topic);
        request.connection.stats().on_result(fetched.error);
    }
    request.count_outcomes(fetched.iter().map(|it| it.error));
    let at = head.len();
    let pieces = fetched.into_iter().flat_map(|fetched| fetched.pieces).map(|piece| (at, piece));
    Ok(EncodedResponse::with_pieces(head, pieces.collect(), permit))
}

fn head(
    request: &Request<'_>,
    fetches: &[PartitionFetch],
    fetched: &[PartitionFetchResult],
) -> Result<Vec<u8>, FrameError> {
    let outcomes: Vec<FetchOutcome> = fetches
        .iter()
        .zip(fetched)
        .map(|(fetch, fetched)| outcome(request, fetch, fetched))
        .collect::<Result<_, _>>()?;
    let aborted: Vec<AbortedTransaction> = (0..)
        .zip(fetched)
        .flat_map(|(entry, fetched)| {
            fetched.aborted.iter().map(move |it| AbortedTransaction {
                entry,
                producer_id: it.producer,
                first_offset: it.first.get(),
            })
        })
        .collect();
    let body = Body { outcomes: &outcomes, aborted: &aborted };
    request.encode(|correlation, encoder| body.encode(correlation, encoder))
}

fn outcome(
    request: &Request<'_>,
    fetch: &PartitionFetch,
    fetched: &PartitionFetchResult,
) -> Result<FetchOutcome, FrameError> {
    let (leader, leader_epoch) = leader(request, fetch, fetched.error);
    let error = match fetched.error {
        ErrorCode::None => ErrorCode::None,
        code => not_found(&request.shard.view.image(), fetch.partition, code),
    };
    Ok(FetchOutcome {
        partition: fetch.partition,
        error,
        high_watermark: fetched.high_watermark,
        last_stable_offset: fetched.last_stable_offset,
        log_start_offset: fetched.log_start_offset,
        leader,
        leader_epoch,
        batch_bytes: u32::try_from(fetched.bytes)
            .map_err(|_ignored| FrameError::TooLarge { bytes: fetched.bytes })?,
    })
}

/// Returns the current leader and epoch for a consumer with stale leader information, otherwise
/// `(-1, -1)`.
fn leader(request: &Request<'_>, fetch: &PartitionFetch, error: ErrorCode) -> (i32, i32) {
    match error {
        ErrorCode::FencedLeaderEpoch
        | ErrorCode::UnknownLeaderEpoch
        | ErrorCode::NotLeaderOrFollower => {
            let image = request.shard.view.image();
            let assignment = image.partition(fetch.partition.topic, fetch.partition.index);
            assignment.map_or((-1, -1), |assignment| {
                (assignment.leader.map_or(-1, BrokerId::get), assignment.leader_epoch.get())
            })
        }
        _ => (-1, -1),
    }
}
