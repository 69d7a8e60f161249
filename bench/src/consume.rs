//! Consumer tasks. Each reads its assigned partitions with one fetch in flight.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use client::{BatchConnection, FetchLimits, Isolation};
use protocol::batch::compress::{Compression, DECOMPRESSED_BYTES_MAX, decompress};
use protocol::batch::records::Records;
use protocol::batch::{Attributes, BatchHeader, HEADER_BYTES};
use runtime::sync::Notify;
use runtime::{Nanos, TaskClass, World};

use crate::recorder::Shared as Stream;
use crate::round::RunState;
use crate::template::due_of;
use crate::{BenchError, ConsumePlan};

/// Offset of the end of the length field in a batch header.
const LENGTH_ENDS_AT: usize = 12;

/// The fetch position of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) partition: u32,
    pub(crate) next: i64,
    /// The offset at which reading stops, or `i64::MAX` to keep tailing.
    pub(crate) end: i64,
}

/// State shared by all consumers.
pub(crate) struct Consumers {
    pub(crate) plan: Rc<ConsumePlan>,
    pub(crate) round: Rc<RunState>,
    pub(crate) stream: Stream,
    pub(crate) world: World,
    /// The ID that marks this run's records, if they carry their scheduled send time.
    pub(crate) run: Option<u64>,
    /// Number of timestamped records consumed.
    pub(crate) seen: Cell<u64>,
    /// Notified when `seen` may have increased.
    pub(crate) progress: Notify,
    /// Set to stop the consumers.
    pub(crate) is_over: Cell<bool>,
}

/// Spawns a task that consumes `positions` over one connection.
pub(crate) fn start(
    consumers: &Rc<Consumers>,
    connection: BatchConnection,
    positions: Vec<Position>,
) {
    consumers.round.consuming.begin();
    let shared = Rc::clone(consumers);
    consumers.world.spawn(TaskClass::Serve, async move {
        if let Err(error) = read_all(&shared, connection, positions).await {
            shared.round.fail(error);
        }
        shared.progress.notify_all();
        shared.round.consuming.finish();
    });
}

async fn read_all(
    shared: &Consumers,
    connection: BatchConnection,
    mut positions: Vec<Position>,
) -> Result<(), BenchError> {
    let (follows, plan) = (shared.run.is_some(), &shared.plan);
    let signed = |bytes: u32| i32::try_from(bytes).unwrap_or(i32::MAX);
    let limits = FetchLimits {
        isolation: Isolation::Uncommitted,
        wait_ms: i32::try_from(plan.fetch_wait.as_millis()).unwrap_or(i32::MAX),
        bytes_min: signed(plan.fetch_bytes_min),
        bytes_max: signed(plan.fetch_bytes),
        partition_bytes_max: signed(plan.partition_bytes),
    };
    while !shared.is_over.get() && !shared.round.is_stopped() {
        positions.retain(|position| position.next < position.end);
        let is_late = !follows && shared.world.now() >= shared.round.window.end;
        if positions.is_empty() || is_late {
            break;
        }
        let wanted = positions.iter().map(|it| (it.partition.cast_signed(), it.next));
        let sent_at = shared.world.now();
        let response = connection.fetch(limits, wanted).await?;
        handle_response(shared, &response, sent_at, &mut positions)?;
        // Rotate the partitions so that each gets a fair share of size-limited responses.
        positions.rotate_left(1);
    }
    Ok(())
}

fn handle_response(
    shared: &Consumers,
    response: &[Bytes],
    sent_at: Nanos,
    positions: &mut [Position],
) -> Result<(), BenchError> {
    let now = shared.world.now();
    let mut stream = shared.stream.borrow_mut();
    let (mut records, mut bytes, mut seen) = (0, 0, 0);
    for (position, mut data) in positions.iter_mut().zip(response.iter().map(|it| &it[..])) {
        bytes += data.len() as u64;
        while let Some((batch, rest)) = split_batch(data) {
            data = rest;
            let header = BatchHeader::peek(batch).expect("a batch has a header");
            position.next = header.base_offset() + i64::from(header.last_offset_delta()) + 1;
            records += u64::try_from(header.record_count()).unwrap_or(0);
            if let Some(run) = shared.run {
                for due in scheduled_times(header, &batch[HEADER_BYTES..], run)? {
                    stream.record_latency(due, now, 1);
                    seen += 1;
                }
            }
        }
    }
    if shared.run.is_none() && records > 0 {
        stream.record_latency(sent_at, now, 1);
    }
    if records > 0 {
        stream.record_response(now, records, bytes);
    }
    drop(stream);
    shared.seen.set(shared.seen.get() + seen);
    shared.progress.notify_all();
    Ok(())
}

/// Splits off the first complete batch.
fn split_batch(data: &[u8]) -> Option<(&[u8], &[u8])> {
    let header = BatchHeader::peek(data)?;
    let bytes = usize::try_from(header.length()).ok()?.checked_add(LENGTH_ENDS_AT)?;
    (bytes >= HEADER_BYTES).then(|| data.split_at_checked(bytes)).flatten()
}

/// The scheduled send times of the batch's records that belong to `run`.
fn scheduled_times(
    header: &BatchHeader,
    packed: &[u8],
    run: u64,
) -> Result<Vec<Nanos>, BenchError> {
    let unreadable = |error: String| BenchError::InvalidResponse(error);
    let codec = Compression::from_id(header.attributes().0 & Attributes::COMPRESSION)
        .ok_or_else(|| unreadable("unknown compression codec".to_owned()))?;
    let unpacked;
    let records = match codec {
        Compression::None => packed,
        codec => {
            unpacked = decompress(codec, packed, DECOMPRESSED_BYTES_MAX)
                .map_err(|error| unreadable(error.to_string()))?;
            &unpacked
        }
    };
    let mut dues =
        Vec::with_capacity(usize::try_from(header.record_count()).unwrap_or(0).min(1 << 20));
    for record in Records::new(header, records) {
        let record = record.map_err(|error| unreadable(error.to_string()))?;
        dues.extend(record.value.and_then(|value| due_of(value, run)));
    }
    Ok(dues)
}
