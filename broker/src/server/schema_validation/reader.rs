//! Reads the committed records of `_schemas` from its leader, which may be another broker.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::Fetched;
use metadata::control::Command;
use protocol::{ErrorCode, TopicPartition};

use super::{may_log, subjects};
use crate::controller_client::decide::decide;
use crate::partitions::closest_replica::ReadSource;
use crate::partitions::read::{self, FetchLimits, PartitionFetch};
use crate::partitions::response::RecordSlice;
use crate::partitions::scatter;
use crate::server::kafka::list_offsets::{EARLIEST, LATEST, offset_from_leader};
use crate::shard::Shard;
use crate::shard::metrics::Count;
use crate::shard::peers::CommittedRecords;
use crate::shard::schema_ids::{Cursor, Subjects};

const TOPIC: &str = "_schemas";
const FETCH_BYTES: u32 = 256 << 10;
/// Timeout for each request to the leader or the controller.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// After a longer pause the topic is read from its start, because compaction may have removed
/// tombstones in between.
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// Returns the subjects as of the partition's current last stable offset, and advances the cursor.
/// The caller stores them.
pub(super) async fn read(shard: &Rc<Shard>) -> Result<Subjects, ErrorCode> {
    let state = &shard.view.schema_ids;
    let Some(id) = find_partition(shard).await? else {
        state.cursor.set(None);
        return Ok(Subjects::default());
    };
    let epoch = shard.view.image().partition(id.topic, id.index).map(|it| it.leader_epoch);
    let offset_at = |timestamp| timed(shard, offset_from_leader(shard, id, timestamp, true));
    let end = offset_at(LATEST).await?;
    let now = shard.world.now();
    let is_valid = |it: &Cursor| {
        (it.topic, it.epoch) == (id.topic, epoch)
            && it.offset <= end
            && now.since(it.at) < PAUSE_MAX
    };
    let (mut subjects, mut offset) = match state.cursor.get().filter(is_valid) {
        Some(cursor) => (Subjects::clone(&state.subjects.borrow()), cursor.offset),
        None => (Subjects::default(), offset_at(EARLIEST).await?),
    };
    while offset < end {
        let fetched = timed(shard, fetch(shard, id, offset)).await;
        if matches!(fetched, Err(ErrorCode::OffsetOutOfRange)) {
            state.cursor.set(None);
        }
        let CommittedRecords { batches, aborted, last_stable_offset } = fetched?;
        let (fetched, next) = Fetched::from_batches((TOPIC, 0), &batches, &aborted, offset)
            .map_err(|_malformed| ErrorCode::CorruptMessage)?;
        for record in fetched.iter().flat_map(Fetched::records) {
            let key = record.key.unwrap_or_default();
            if let Err(error) = subjects::apply(&mut subjects, key, record.value) {
                report_malformed(shard, record.offset, &error);
            }
            shard.world.yield_if_needed().await;
        }
        offset = match next {
            Some(next) if next > offset => next,
            // An empty read means that compaction has removed the remaining batches. That does not
            // hold for a tiered log, whose reads are also empty during a download.
            None if last_stable_offset >= end && shard.view.image().remote_log(id).is_none() => end,
            _ => return Err(ErrorCode::OffsetNotAvailable),
        };
    }
    state.cursor.set(Some(Cursor { topic: id.topic, epoch, offset, at: now }));
    Ok(subjects)
}

/// Returns `None` only if the controller confirms that the topic does not exist.
async fn find_partition(shard: &Rc<Shard>) -> Result<Option<TopicPartition>, ErrorCode> {
    let find = || scatter::find(&shard.view.image(), TOPIC, 0);
    if find().is_none() {
        // An empty command returns once all earlier metadata is applied on this broker.
        let barrier = decide(shard, Command::Reassign(Vec::new()));
        timed(shard, async { barrier.await.map_err(|error| error.code) }).await?;
    }
    Ok(find())
}

async fn fetch(
    shard: &Rc<Shard>,
    partition: TopicPartition,
    offset: i64,
) -> Result<CommittedRecords, ErrorCode> {
    let image = shard.view.image();
    let leader = image.partition(partition.topic, partition.index).and_then(|it| it.leader);
    let leader = leader.ok_or(ErrorCode::LeaderNotAvailable)?;
    if leader != shard.node.broker_id {
        let peers = &shard.network.peers;
        return peers.fetch_committed(shard, leader, partition, offset, FETCH_BYTES).await;
    }
    let fetch = [PartitionFetch {
        partition,
        offset,
        max_bytes: FETCH_BYTES,
        current_epoch: -1,
        last_fetched_epoch: -1,
        source: ReadSource::Leader,
        committed: true,
        watch: None,
    }];
    let limits = FetchLimits { max_bytes: FETCH_BYTES, min_bytes: 0, max_wait: Duration::ZERO };
    let (mut results, _permit) = read::read(shard, &fetch, limits, &Rc::default()).await;
    let result = results.pop().ok_or(ErrorCode::UnknownServerError)?;
    if result.error.is_error() {
        return Err(result.error);
    }
    let pieces: Vec<_> = result.pieces.iter().map(RecordSlice::as_slice).collect();
    Ok(CommittedRecords {
        batches: Bytes::from(pieces.concat()),
        aborted: result.aborted.iter().map(|it| (it.producer, it.first.get())).collect(),
        last_stable_offset: result.last_stable_offset,
    })
}

async fn timed<T>(
    shard: &Shard,
    request: impl Future<Output = Result<T, ErrorCode>>,
) -> Result<T, ErrorCode> {
    shard.world.timeout(REQUEST_TIMEOUT, request).await.unwrap_or(Err(ErrorCode::RequestTimedOut))
}

fn report_malformed(shard: &Shard, offset: i64, error: &serde_json::Error) {
    shard.metrics.add(Count::SchemaReadErrors, 1);
    if may_log(&shard.view.schema_ids.next_failure_log, shard.world.now()) {
        let error = error.to_string();
        tracing::warn!(offset, error, "schema validation skips a malformed record in {TOPIC}");
    }
}
