//! Native Fetch: reads record batches from partitions, optionally waiting for them.

use std::time::Duration;

use metadata::acl::Operation;
use protocol::native::fetch::{Aborted, Answer as Body, Outcome, RequestView};
use protocol::native::{FrameError, PAYLOAD_BYTES_MAX};
use protocol::{BrokerId, ErrorCode};

use super::{Fault, Request, not_found};
use crate::partitions::answer::Answer;
use crate::partitions::closest_replica::Source;
use crate::partitions::read::{self, Bounds, Found, WAIT_MAX, Wanted};
use crate::shard::metrics::Count;

/// Reads the partitions, waits for records if necessary, and builds the response.
pub(super) async fn handle(request: &Request<'_>) -> Result<Answer, Fault> {
    let shard = request.shard;
    shard.metrics.add(Count::FetchRequests, 1);
    let body = RequestView::read(&request.frame)?;
    let image = shard.view.image();
    let may = |topic| request.rights.id(Operation::Read, &image, topic);
    let refused: Vec<bool> = body.entries().map(|entry| !may(entry.partition.topic)).collect();
    let wanted: Vec<Wanted> = body
        .entries()
        .map(|entry| Wanted {
            partition: entry.partition,
            offset: entry.offset,
            max_bytes: entry.bytes_max,
            current_epoch: entry.leader_epoch,
            source: Source::Leader,
            committed: body.read_committed(),
        })
        .collect();
    let payload_max = u32::try_from(PAYLOAD_BYTES_MAX).unwrap_or(u32::MAX);
    let mut bounds = Bounds {
        max_bytes: body.bytes_max().min(shard.config.limits.fetch_max_bytes).min(payload_max),
        min_bytes: body.bytes_min(),
        max_wait: Duration::from_millis(body.wait_ms_max().into()).min(WAIT_MAX),
    };
    if let Some(account) = &request.account {
        account.limit_fetch(shard.world.now(), &mut bounds);
    }
    let client = &request.connection.client;
    let (mut found, loan): (Vec<Found>, _) = if refused.contains(&true) {
        let allowed = wanted.iter().zip(&refused).filter(|(_, refused)| !**refused);
        let allowed: Vec<Wanted> = allowed.map(|(want, _)| *want).collect();
        // Report authorization errors without waiting.
        let bounds = Bounds { max_wait: Duration::ZERO, ..bounds };
        let (read, loan) = read::read(shard, &allowed, bounds, client).await;
        let mut read = read.into_iter();
        let refusal = || Found::error(ErrorCode::TopicAuthorizationFailed);
        let mut one = |refused: &bool| match refused {
            true => refusal(),
            false => read.next().unwrap_or_else(refusal),
        };
        (refused.iter().map(&mut one).collect(), loan)
    } else {
        read::read(shard, &wanted, bounds, client).await
    };
    if let Some(account) = &request.account {
        account.charge_fetch(shard.world.now(), &mut found);
    }
    let head = match head(request, &wanted, &found) {
        Err(FrameError::TooLarge { .. }) => {
            // A single batch exceeds the frame size, so its partition cannot be read over the
            // native protocol.
            for found in found.iter_mut().filter(|found| found.bytes > 0) {
                *found = Found::error(ErrorCode::MessageTooLarge);
            }
            head(request, &wanted, &found)?
        }
        head => head?,
    };
    shard.metrics.add(Count::FetchBytes, found.iter().map(|found| found.bytes as u64).sum());
    let at = head.len();
    let pieces = found.into_iter().flat_map(|found| found.pieces).map(|piece| (at, piece));
    Ok(Answer::with_pieces(head, pieces.collect(), loan))
}

fn head(request: &Request<'_>, wanted: &[Wanted], found: &[Found]) -> Result<Vec<u8>, FrameError> {
    let outcomes: Vec<Outcome> = wanted
        .iter()
        .zip(found)
        .map(|(want, found)| outcome(request, want, found))
        .collect::<Result<_, _>>()?;
    let aborted: Vec<Aborted> = (0..)
        .zip(found)
        .flat_map(|(entry, found)| {
            found.aborted.iter().map(move |it| Aborted {
                entry,
                producer_id: it.producer,
                first_offset: it.first.get(),
            })
        })
        .collect();
    let body = Body { outcomes: &outcomes, aborted: &aborted };
    request.encode(|correlation, encoder| body.encode(correlation, encoder))
}

fn outcome(request: &Request<'_>, want: &Wanted, found: &Found) -> Result<Outcome, FrameError> {
    let (leader, leader_epoch) = leader(request, want, found.error);
    let error = match found.error {
        ErrorCode::None => ErrorCode::None,
        code => not_found(&request.shard.view.image(), want.partition, code),
    };
    Ok(Outcome {
        partition: want.partition,
        error,
        high_watermark: found.high_watermark,
        last_stable_offset: found.last_stable_offset,
        log_start_offset: found.log_start_offset,
        leader,
        leader_epoch,
        batch_bytes: u32::try_from(found.bytes)
            .map_err(|_ignored| FrameError::TooLarge { bytes: found.bytes })?,
    })
}

/// Returns the current leader and epoch for a consumer with stale leader information, otherwise
/// `(-1, -1)`.
fn leader(request: &Request<'_>, want: &Wanted, error: ErrorCode) -> (i32, i32) {
    match error {
        ErrorCode::FencedLeaderEpoch
        | ErrorCode::UnknownLeaderEpoch
        | ErrorCode::NotLeaderOrFollower => {
            let image = request.shard.view.image();
            let placed = image.partition(want.partition.topic, want.partition.index);
            placed.map_or((-1, -1), |placed| {
                (placed.leader.map_or(-1, BrokerId::get), placed.leader_epoch.get())
            })
        }
        _ => (-1, -1),
    }
}
