//! Reading a partition of an internal topic back, from its first record on.

use protocol::batch::builder::ControlMarker;
use protocol::batch::compress::{decompress, output_limit};
use protocol::batch::records::Records;
use protocol::batch::{Compression, RawBatch};
use protocol::{Offset, TopicId};
use storage::{Log, ReadError, ReadLimit};

use super::writer::TOPIC_ID_HEADER;
use super::{Now, StoredRecord};
use crate::shard::Shard;

const READ_BYTES: usize = 1 << 20;

/// What a partition holds.
pub(super) enum Found<'a> {
    /// A record: the producer in whose transaction it was written, if it was.
    Record(Option<i64>, StoredRecord<'a>),
    /// The transaction of a producer has ended, and whether it was committed.
    End(i64, bool),
}

/// Gives every record of `log` below `end` to `replay`, in order. Returns how many there were.
///
/// # Errors
/// In words for people: the log cannot be read now, or has lost records and `skips_lost` is false.
pub(super) async fn load(
    shard: &Shard,
    log: &Log,
    end: Offset,
    skips_lost: bool,
    mut replay: impl FnMut(Found<'_>, Now),
) -> Result<u64, String> {
    let mut count = 0;
    let mut from = log.log_start_offset();
    while from < end {
        let limit = ReadLimit { max_bytes: READ_BYTES, end, at_least_one: true };
        let read = match log.read(from, limit).await {
            Ok(read) => read,
            Err(ReadError::Lost(lost)) if skips_lost => {
                tracing::error!(partition = %log.partition(), ?lost, "records of an internal topic are lost");
                from = Offset::new(lost.end).ok_or("a loss without an end")?;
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
            let (batch, behind) = RawBatch::split_first(rest).map_err(|error| error.to_string())?;
            let batch = batch.check().map_err(|error| error.to_string())?;
            next = batch.base_offset().plus(batch.offset_count());
            rest = behind;
            let producer = batch.header().producer_id();
            if batch.is_control() {
                if let Some((marker, _)) = ControlMarker::read(batch.header(), batch.record_bytes())
                {
                    replay(Found::End(producer, marker == ControlMarker::Commit), now);
                }
                continue;
            }
            let producer = batch.is_transactional().then_some(producer);
            let unpacked;
            let records = if batch.compression() == Compression::None {
                batch.records()
            } else {
                let packed = batch.record_bytes();
                unpacked = decompress(batch.compression(), packed, output_limit(packed.len()))
                    .map_err(|error| error.to_string())?;
                Records::new(batch.header(), &unpacked)
            };
            for record in records {
                let record = record.map_err(|error| error.to_string())?;
                let header = record.headers.iter().find(|header| header.key == TOPIC_ID_HEADER);
                let topic_id = header.and_then(|it| it.value?.try_into().ok()).map(TopicId::new);
                let (key, value) = (record.key.unwrap_or_default(), record.value);
                replay(Found::Record(producer, StoredRecord { key, value, topic_id }), now);
                count += 1;
            }
            shard.world.turn_if_needed().await;
        }
        if next <= from {
            return Err(format!("no batch is at offset {from}"));
        }
        from = next;
    }
    Ok(count)
}
