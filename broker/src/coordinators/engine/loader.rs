//! Replays a partition of an internal topic from its first record.

use std::collections::BTreeSet;

use protocol::batch::builder::ControlMarker;
use protocol::batch::compress::{DECOMPRESSED_BYTES_MAX, decompress};
use protocol::batch::records::Records;
use protocol::batch::{Compression, RawBatch};
use protocol::ids::ProducerId;
use protocol::{Offset, TopicId};
use storage::{Log, ReadError, ReadLimit};

use super::writer::TOPIC_ID_HEADER;
use super::{Now, StoredRecord};
use crate::shard::Shard;

const READ_BYTES: usize = 1 << 20;

/// An entry read from the partition during replay.
pub(super) enum ReplayEntry<'a> {
    /// A data record, with its producer ID if the record is transactional.
    Record(Option<i64>, StoredRecord<'a>),
    /// A transaction marker: the producer ID, and whether the transaction was committed.
    Marker(i64, bool),
}

/// Passes every record of `log` below `end` to `replay`, in order. Returns the number of data
/// records.
///
/// # Errors
/// A human-readable message if the log cannot be read or decoded, or if it has lost records and
/// `skip_lost` is false.
pub(super) async fn load(
    shard: &Shard,
    log: &Log,
    end: Offset,
    skip_lost: bool,
    mut replay: impl FnMut(ReplayEntry<'_>, Now),
) -> Result<u64, String> {
    let mut count = 0;
    let mut from = log.log_start_offset();
    // The producers with replayed records whose marker has not been replayed yet.
    let (mut pending, mut has_skipped) = (BTreeSet::new(), false);
    while from < end {
        let limit = ReadLimit { max_bytes: READ_BYTES, end, at_least_one: true };
        let read = match log.read(from, limit).await {
            Ok(read) => read,
            Err(ReadError::Lost(lost)) if skip_lost => {
                tracing::error!(partition = %log.partition(), first = lost.start, next = lost.end, "internal topic has lost records; skipping them during load");
                // Replay the abort markers that were in the lost range. Otherwise the producer's
                // next commit marker would apply the aborted records too.
                for aborted in log.aborted_spans(lost.clone()) {
                    if lost.contains(&aborted.marker) && pending.remove(&aborted.producer) {
                        replay(ReplayEntry::Marker(aborted.producer, false), shard.now());
                    }
                }
                has_skipped = true;
                from =
                    Offset::new(lost.end).ok_or("lost offset range has an invalid end offset")?;
                continue;
            }
            Err(error) => return Err(error.to_string()),
        };
        let mut bytes = Vec::with_capacity(read.bytes);
        for slice in &read.slices {
            bytes.extend_from_slice(slice);
        }
        let now = shard.now();
        let mut rest = bytes.as_slice();
        let mut next = from;
        while !rest.is_empty() {
            let (batch, tail) = RawBatch::split_first(rest).map_err(|error| error.to_string())?;
            let batch = batch.check().map_err(|error| error.to_string())?;
            next = batch.base_offset().plus(batch.offset_count());
            rest = tail;
            let producer = batch.header().producer_id();
            if batch.is_control() {
                if let Some((marker, _)) = ControlMarker::read(batch.header(), batch.record_bytes())
                {
                    pending.remove(&producer);
                    replay(ReplayEntry::Marker(producer, marker == ControlMarker::Commit), now);
                }
                continue;
            }
            let producer = batch.is_transactional().then_some(producer);
            pending.extend(producer);
            let decompressed;
            let records = if batch.compression() == Compression::None {
                batch.records()
            } else {
                let compressed = batch.record_bytes();
                decompressed = decompress(batch.compression(), compressed, DECOMPRESSED_BYTES_MAX)
                    .map_err(|error| error.to_string())?;
                Records::new(batch.header(), &decompressed)
            };
            for record in records {
                let record = record.map_err(|error| error.to_string())?;
                let header = record.headers.iter().find(|header| header.key == TOPIC_ID_HEADER);
                let topic_id = header.and_then(|it| it.value?.try_into().ok()).map(TopicId::new);
                let is_mirrored =
                    record.headers.iter().any(|it| it.key == state_machines::MIRRORED_HEADER);
                let (key, value) = (record.key.unwrap_or_default(), record.value);
                replay(
                    ReplayEntry::Record(
                        producer,
                        StoredRecord { key, value, topic_id, is_mirrored },
                    ),
                    now,
                );
                count += 1;
            }
            shard.world.yield_if_needed().await;
        }
        if next <= from {
            return Err(format!("no batch found at offset {from}"));
        }
        from = next;
    }
    // A transaction that has ended and was not aborted has lost its commit marker.
    for producer in pending.into_iter().filter(|_| has_skipped) {
        if ProducerId::new(producer).is_some_and(|it| log.open_transaction(it).is_none()) {
            replay(ReplayEntry::Marker(producer, true), shard.now());
        }
    }
    Ok(count)
}
