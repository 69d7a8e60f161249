//! Consumer tasks. Each reads its assigned partitions with one fetch in flight.

use std::cell::Cell;
use std::io::IoSlice;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use client::WireProtocol;
use protocol::batch::compress::{Compression, DECOMPRESSED_BYTES_MAX, decompress};
use protocol::batch::records::Records;
use protocol::batch::{Attributes, BatchHeader, HEADER_BYTES};
use runtime::sync::Notify;
use runtime::{Nanos, TaskClass, World};

use crate::recorder::Shared as Stream;
use crate::round::RunState;
use crate::template::due_of;
use crate::wire::{self, Connection};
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
    pub(crate) wire_protocol: WireProtocol,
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
    (addr, connection): (SocketAddr, Connection),
    positions: Vec<Position>,
) {
    consumers.round.consuming.begin();
    let shared = Rc::clone(consumers);
    consumers.world.spawn(TaskClass::Serve, async move {
        if let Err(error) = read_all(&shared, connection, positions).await {
            shared.round.fail(match error {
                BenchError::Machine(error) => BenchError::Connection { addr, error },
                other => other,
            });
        }
        shared.progress.notify_all();
        shared.round.consuming.finish();
    });
}

async fn read_all(
    shared: &Consumers,
    mut connection: Connection,
    mut positions: Vec<Position>,
) -> Result<(), BenchError> {
    let follows = shared.run.is_some();
    while !shared.is_over.get() && !shared.round.is_stopped() {
        positions.retain(|position| position.next < position.end);
        let is_late = !follows && shared.world.now() >= shared.round.window.end;
        if positions.is_empty() || is_late {
            break;
        }
        let wanted: Vec<(u32, i64)> = positions.iter().map(|it| (it.partition, it.next)).collect();
        let request = connection.writer.fetch(&shared.plan, &wanted)?;
        let sent_at = shared.world.now();
        connection.sender.send(&mut [IoSlice::new(&request)]).await?;
        let response = connection.frames.next().await?;
        handle_response(shared, &response.bytes, sent_at, &mut positions)?;
        // Rotate the partitions so that each gets a fair share of size-limited responses.
        positions.rotate_left(1);
    }
    Ok(())
}

fn handle_response(
    shared: &Consumers,
    response: &Bytes,
    sent_at: Nanos,
    positions: &mut [Position],
) -> Result<(), BenchError> {
    let now = shared.world.now();
    let mut stream = shared.stream.borrow_mut();
    let (mut records, mut bytes, mut seen) = (0, 0, 0);
    let mut cursor = 0;
    wire::read_fetched(shared.wire_protocol, response, |partition, mut data| {
        // Responses usually list partitions in request order.
        let mine = (cursor..positions.len()).chain(0..cursor);
        let Some(found) = mine.into_iter().find(|at| positions[*at].partition == partition) else {
            return Ok(());
        };
        cursor = found + 1;
        bytes += data.len() as u64;
        while let Some((batch, rest)) = split_batch(data) {
            data = rest;
            let header = BatchHeader::peek(batch).expect("a batch has a header");
            let position = &mut positions[found];
            position.next = header.base_offset() + i64::from(header.last_offset_delta()) + 1;
            records += u64::try_from(header.record_count()).unwrap_or(0);
            if let Some(run) = shared.run {
                for due in scheduled_times(header, &batch[HEADER_BYTES..], run)? {
                    stream.record_latency(due, now, 1);
                    seen += 1;
                }
            }
        }
        Ok(())
    })?;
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
