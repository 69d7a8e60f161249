//! Fetched records. Batches are validated and decompressed once, then read without copying.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::rc::Rc;

use bytes::Bytes;
use protocol::batch::builder::ControlMarker;
use protocol::batch::compress::{
    Compression, DECOMPRESSED_BYTES_MAX, DecompressError, decompress, decompress_in_little_memory,
};
use protocol::batch::records::{Headers, Records};
use protocol::batch::{BatchHeader, CheckedBatch, HEADER_BYTES, RawBatch};

use crate::LogPosition;
use crate::call::AbortedTransaction;

#[cfg(test)]
mod tests;

/// Maximum decompressed size of a batch. Brokers accept batches of a few MiB, so this allows high
/// compression ratios but stops decompression bombs.
const UNPACKED_BYTES_MAX: usize = 256 << 20;

/// Records of one partition, in offset order.
#[derive(Debug, Clone)]
pub struct Fetched {
    pub(super) topic: Rc<str>,
    pub(super) partition: i32,
    batches: Vec<DecompressedBatch>,
    /// The fetch offset. Earlier records in the first batch are skipped.
    from: i64,
}

#[derive(Debug, Clone)]
struct DecompressedBatch {
    /// The whole batch as received. If it is compressed, only its header is used.
    batch: Bytes,
    /// The batch's records, decompressed.
    records: Bytes,
}

/// A record borrowed from a fetch response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordView<'a> {
    /// The topic's name.
    pub topic: &'a str,
    /// The partition index.
    pub partition: i32,
    /// The record's offset.
    pub offset: i64,
    /// The timestamp in Unix milliseconds; -1 if the record has none.
    pub timestamp_ms: i64,
    /// The key; `None` if it is null.
    pub key: Option<&'a [u8]>,
    /// The value; `None` for a tombstone.
    pub value: Option<&'a [u8]>,
    /// The headers, in order.
    pub headers: Headers<'a>,
}

impl Fetched {
    /// Parses the batches that a fetch from offset `from` returned for a topic and partition.
    /// `aborted` has the producer id and first offset of each aborted transaction to skip.
    ///
    /// Returns the visible records, if any, and the offset after the last complete batch, if any.
    ///
    /// # Errors
    /// Fails if a batch is invalid.
    pub fn from_batches(
        (topic, partition): (&str, i32),
        batches: &Bytes,
        aborted: &[(i64, i64)],
        from: i64,
    ) -> Result<(Option<Self>, Option<i64>), String> {
        let parsed = parse((&topic.into(), partition), (batches, &transactions(aborted)), from)?;
        Ok((parsed.fetched, parsed.next))
    }

    /// The topic's name.
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// Returns the partition index.
    pub fn partition(&self) -> i32 {
        self.partition
    }

    /// Returns whether any of the records was written in a transaction.
    pub fn is_transactional(&self) -> bool {
        let mut headers = self.batches.iter().filter_map(|it| BatchHeader::peek(&it.batch));
        headers.any(|it| it.attributes().has(protocol::batch::Attributes::TRANSACTIONAL))
    }

    /// The records, in offset order.
    pub fn records(&self) -> impl Iterator<Item = RecordView<'_>> {
        self.batches.iter().flat_map(|unpacked| {
            let header = BatchHeader::peek(&unpacked.batch).expect("checked when it arrived");
            Records::new(header, &unpacked.records)
                .map_while(Result::ok)
                .filter(|record| record.offset >= self.from)
                .map(|record| RecordView {
                    topic: &self.topic,
                    partition: self.partition,
                    offset: record.offset,
                    timestamp_ms: record.timestamp,
                    key: record.key,
                    value: record.value,
                    headers: record.headers,
                })
        })
    }
}

/// The batches of a fetch, which are decompressed one at a time. An item is an error if its batch
/// was damaged on its way.
pub struct CommittedBatches {
    /// Has no batches.
    empty: Fetched,
    rest: Bytes,
    filter: AbortedFilter,
    bytes_max: usize,
}

/// An item of [`CommittedBatches`].
pub struct CommittedBatch {
    /// The committed records; none for a marker or an aborted transaction. If the producer has sent
    /// an invalid batch: the reason, and the batch.
    pub records: Result<Fetched, (String, Bytes)>,
    /// Whether `records` failed only because of [`CommittedBatches::set_bytes_max`].
    pub is_too_large: bool,
    /// The position after the batch.
    pub next: LogPosition,
    /// Whether offsets are missing between the previous position and `next`.
    pub has_holes: bool,
    /// Whether a whole batch is missing before this one; if so, the base offset of this one.
    pub skipped_to: Option<i64>,
}

impl CommittedBatches {
    pub(crate) fn new(
        topic: Rc<str>,
        partition: i32,
        from: i64,
        part: crate::call::FetchedPart,
    ) -> Self {
        let empty = Fetched { topic, partition, batches: Vec::new(), from };
        Self {
            empty,
            rest: part.records,
            filter: AbortedFilter::new(&part.aborted),
            bytes_max: DECOMPRESSED_BYTES_MAX,
        }
    }

    /// Lowers the limit on the decompressed size of a batch, in bytes.
    pub fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max.min(DECOMPRESSED_BYTES_MAX);
    }

    fn try_next(&mut self) -> Result<Option<CommittedBatch>, String> {
        while let Some(length) = whole_batch_bytes(&self.rest)? {
            let bytes = self.rest.split_to(length);
            let batch = RawBatch(&bytes).check().map_err(|error| error.to_string())?;
            let (base, from) = (batch.header().base_offset(), self.empty.from);
            let next = LogPosition {
                offset: base + i64::from(batch.offset_count()),
                epoch: batch.header().leader_epoch(),
            };
            let is_hidden = self.filter.is_aborted(&batch) || batch.is_control();
            if next.offset <= from {
                continue;
            }
            let mut is_too_large = false;
            let decompress = |codec, input: &[u8]| {
                decompress_in_little_memory(codec, input, self.bytes_max).inspect_err(|error| {
                    is_too_large = matches!(error, DecompressError::TooLarge { .. })
                        && self.bytes_max < DECOMPRESSED_BYTES_MAX;
                })
            };
            let records =
                match (!is_hidden).then(|| unpack(bytes.clone(), &batch, decompress)).transpose() {
                    Ok(unpacked) => {
                        Ok(Fetched { batches: Vec::from_iter(unpacked), ..self.empty.clone() })
                    }
                    Err(reason) => Err((reason, bytes.clone())),
                };
            self.empty.from = next.offset;
            let has_holes = base > from || batch.record_count() < batch.offset_count();
            return Ok(Some(CommittedBatch {
                records,
                is_too_large,
                next,
                has_holes,
                skipped_to: (base > from).then_some(base),
            }));
        }
        Ok(None)
    }
}

impl Iterator for CommittedBatches {
    type Item = Result<CommittedBatch, crate::ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        let damaged = |reason| crate::ClientError::Rejected {
            code: protocol::ErrorCode::CorruptMessage,
            message: Some(reason),
        };
        self.try_next().inspect_err(|_| self.rest.clear()).map_err(damaged).transpose()
    }
}

/// The parsed records of one partition in a fetch response.
#[derive(Debug)]
pub(crate) struct ParsedRecords {
    /// `None` if there are no visible records: only control batches and aborted transactions, or no
    /// complete batch.
    pub(crate) fetched: Option<Fetched>,
    /// Memory used by `fetched`, in bytes.
    pub(crate) bytes: usize,
    /// The offset after the last whole batch; `None` without a whole batch.
    pub(crate) next: Option<i64>,
    /// The leader epoch of that batch.
    pub(crate) last_epoch: Option<i32>,
    /// Whether even the first batch was truncated by the fetch size.
    pub(crate) is_truncated: bool,
}

/// Validates and decompresses the batches of one partition. `from` is the fetch offset.
///
/// # Errors
/// Fails if any batch is invalid; earlier valid batches are then discarded too.
pub(crate) fn parse(
    (topic, partition): (&Rc<str>, i32),
    (records, aborted): (&Bytes, &[AbortedTransaction]),
    from: i64,
) -> Result<ParsedRecords, String> {
    let mut filter = AbortedFilter::new(aborted);
    let mut batches = Vec::new();
    let mut bytes = 0;
    let (mut next, mut last_epoch) = (None, None);
    let mut rest: &[u8] = records;
    while let Some(length) = whole_batch_bytes(rest)? {
        let (first, behind) = rest.split_at(length);
        rest = behind;
        let checked = RawBatch(first).check().map_err(|error| error.to_string())?;
        let end = checked.header().base_offset() + i64::from(checked.offset_count());
        (next, last_epoch) = (Some(end), Some(checked.header().leader_epoch()));
        if filter.is_aborted(&checked) || end <= from || checked.is_control() {
            continue;
        }
        let unpacked = unpack(records.slice_ref(first), &checked, |codec, input| {
            decompress(codec, input, UNPACKED_BYTES_MAX)
        })?;
        bytes += unpacked.batch.len() + unpacked.records.len();
        batches.push(unpacked);
    }
    let is_truncated = next.is_none() && !rest.is_empty();
    let visible = Fetched { topic: Rc::clone(topic), partition, batches, from };
    let fetched = Some(visible).filter(|fetched| !fetched.batches.is_empty());
    Ok(ParsedRecords { fetched, bytes, next, last_epoch, is_truncated })
}

/// Finds the first visible record at or after `from`, and breaks with its timestamp. Otherwise
/// continues with the offset after the last whole batch. Returns `None` if a batch is invalid.
///
/// At most one batch is decompressed. If it is large, its newest timestamp is the result.
pub(crate) fn first_timestamp(
    mut batches: &[u8],
    aborted: &[(i64, i64)],
    from: i64,
) -> Option<ControlFlow<i64, i64>> {
    const BYTES_MAX: usize = 1 << 20;
    let (mut filter, mut next) = (AbortedFilter::new(&transactions(aborted)), from);
    while let Some(length) = whole_batch_bytes(batches).ok()? {
        let batch = RawBatch(batches.split_off(..length)?).check().ok()?;
        next = batch.header().base_offset() + i64::from(batch.offset_count());
        if filter.is_aborted(&batch) || next <= from || batch.is_control() {
            continue;
        }
        let first = |records: &[u8]| {
            let mut records = Records::new(batch.header(), records).map_while(Result::ok);
            Some(records.find(|it| it.offset >= from)?.timestamp)
        };
        let found = match batch.compression() {
            Compression::None => first(batch.record_bytes()),
            codec => decompress(codec, batch.record_bytes(), BYTES_MAX)
                .map_or(Some(batch.max_timestamp()), |it| first(&it)),
        };
        return Some(found.map_or(ControlFlow::Continue(next), ControlFlow::Break));
    }
    Some(ControlFlow::Continue(next))
}

fn transactions(pairs: &[(i64, i64)]) -> Vec<AbortedTransaction> {
    Vec::from_iter(
        pairs
            .iter()
            .map(|&(producer_id, first_offset)| AbortedTransaction { producer_id, first_offset }),
    )
}

/// Identifies the batches of aborted transactions. Each starts at an offset listed by the broker
/// and ends at its abort marker.
struct AbortedFilter {
    /// Aborted transactions not yet reached, in descending order of first offset.
    upcoming: Vec<AbortedTransaction>,
    /// Producer ids that are inside an aborted transaction at the current offset.
    open: BTreeSet<i64>,
}

impl AbortedFilter {
    fn new(aborted: &[AbortedTransaction]) -> Self {
        let mut upcoming = aborted.to_vec();
        upcoming.sort_unstable_by_key(|it| std::cmp::Reverse(it.first_offset));
        Self { upcoming, open: BTreeSet::new() }
    }

    /// Returns whether `batch` belongs to an aborted transaction. Call it for every batch, in
    /// order.
    fn is_aborted(&mut self, batch: &CheckedBatch<'_>) -> bool {
        let header = batch.header();
        let end = header.base_offset() + i64::from(batch.offset_count());
        while let Some(next) = self.upcoming.pop_if(|next| next.first_offset < end) {
            self.open.insert(next.producer_id);
        }
        if !batch.is_control() {
            return batch.is_transactional() && self.open.contains(&header.producer_id());
        }
        let marker = ControlMarker::read(header, batch.record_bytes());
        if matches!(marker, Some((ControlMarker::Abort, _))) {
            self.open.remove(&header.producer_id());
        }
        false
    }
}

/// Returns the size of the first batch, or `None` if it is incomplete. A broker may truncate the
/// last batch of a response.
fn whole_batch_bytes(bytes: &[u8]) -> Result<Option<usize>, String> {
    let Some(header) = BatchHeader::peek(bytes) else { return Ok(None) };
    let length =
        usize::try_from(header.length()).map_err(|_negative| "a batch of negative length")?;
    let whole = length + protocol::batch::LENGTH_COVERS_FROM;
    if whole < HEADER_BYTES {
        return Err(format!("a batch of {whole} bytes"));
    }
    Ok((whole <= bytes.len()).then_some(whole))
}

fn unpack(
    batch: Bytes,
    checked: &CheckedBatch<'_>,
    decompress: impl FnOnce(Compression, &[u8]) -> Result<Vec<u8>, DecompressError>,
) -> Result<DecompressedBatch, String> {
    let compressed = batch.slice(HEADER_BYTES..);
    let records = match checked.compression() {
        Compression::None => compressed,
        codec => decompress(codec, &compressed).map_err(|error| error.to_string())?.into(),
    };
    // Validate all records now, so that iterating over them later cannot fail.
    for record in Records::new(checked.header(), &records) {
        record.map_err(|error| error.to_string())?;
    }
    Ok(DecompressedBatch { batch, records })
}
