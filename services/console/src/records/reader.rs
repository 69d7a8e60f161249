//! Reads a range of offsets of one partition, with the transaction state of each record.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use client::{Admin, BatchFetch, Isolation, OffsetQuery, TopicView};
use protocol::batch::builder::ControlMarker;
use protocol::batch::compress::{Compression, decompress};
use protocol::batch::records::{Record, Records};
use protocol::batch::{CheckedBatch, RawBatch};
use protocol::schema_id::{RecordPart, SchemaId};
use runtime::Nanos;
use service_schemas::limits::MAX_RECORD_STEPS;
use service_schemas::{Deserializer, Schema, SchemaType};

use super::cursor::OffsetRange;
use super::filter::Filter;
use super::formats::Formats;
use crate::error::{Error, Result};
use crate::registry::{MAX_CACHED_BYTES, SchemaLookup};
use crate::request::Request;

const MAX_DECOMPRESSED_BYTES: usize = 128 << 20;
/// Larger batches and costlier records are processed on another thread, because all requests share
/// this one.
const INLINE_DECOMPRESSED_BYTES: usize = 4 << 20;
const INLINE_STEPS: usize = 50_000;
/// Failed lookups in one API request. Binary data can resemble a new schema id in every record.
const MAX_FAILED_LOOKUPS: usize = 16;
/// The time for the records of one batch if the budget has less left. A small compressed batch can
/// have millions of records that are slow to decode or match.
const BATCH_TIME: Duration = Duration::from_secs(1);
/// Maximum size of a record that the console exports or copies, which takes several times that
/// much memory.
const MAX_WHOLE_BYTES: usize = 64 << 20;
/// The headers of a record that are searched, exported or copied.
pub(crate) const MAX_HEADERS: usize = 10_000;
/// How long to sleep per header after a record with more than `MAX_HEADERS`. This is several times
/// as long as parsing a header takes.
const HEADER_PAUSE: Duration = Duration::from_nanos(30);
const MIN_FETCH_BYTES: u64 = 16 << 10;
const MAX_FETCH_BYTES: u64 = 1 << 20;

/// The offsets of a partition when the request began.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) start: i64,
    /// The last stable offset.
    pub(crate) stable: i64,
    /// The high watermark.
    pub(crate) end: i64,
}

/// A record or a transaction marker.
pub(crate) struct Entry<'a> {
    pub(crate) partition: i32,
    pub(crate) record: Record<'a>,
    pub(crate) batch: &'a CheckedBatch<'a>,
    /// `committed`, `aborted`, `open` or `unknown`, if the record is part of a transaction.
    pub(crate) transaction: Option<&'static str>,
    pub(crate) marker: Option<ControlMarker>,
    /// The decoded key and value, if they have a schema id and the reader decodes.
    pub(crate) key: Option<Decoded>,
    pub(crate) value: Option<Decoded>,
}

/// The schemas of one request, by whether they are for keys, and by id.
type Schemas = BTreeMap<(bool, SchemaId), Result<Arc<Schema>>>;

/// A key or value that starts with a schema id, or whose format the user has chosen.
pub(crate) struct Decoded {
    pub(crate) id: Option<SchemaId>,
    /// `None` unless the registry returned the schema.
    pub(crate) schema_type: Option<SchemaType>,
    pub(crate) json: Result<String, String>,
}

impl Entry<'_> {
    /// Fails with 413 if the record is too large to be exported or copied.
    pub(crate) fn check_size(&self) -> Result<()> {
        let Record { offset, key, value, headers, .. } = self.record;
        let fields = headers.iter().flat_map(|it| [Some(it.key), it.value]).chain([key, value]);
        if headers.len() <= MAX_HEADERS
            && fields.flatten().map(<[u8]>::len).sum::<usize>() <= MAX_WHOLE_BYTES
        {
            return Ok(());
        }
        let partition = self.partition;
        let message = format!(
            "the record at offset {offset} of partition {partition} has more than 64 MiB or \
             {MAX_HEADERS} headers; read it with corelog consume"
        );
        Err(Error::new(413, message))
    }
}

/// The schema id of a key or value, and the two pieces of its body. A schema id in a header is
/// followed by Protobuf's message indexes.
fn split<'a>(record: &Record<'a>, part: RecordPart) -> Option<(SchemaId, [&'a [u8]; 2])> {
    let data = if part == RecordPart::Key { record.key } else { record.value }?;
    let header = (record.headers.len() <= MAX_HEADERS).then(|| part.id_header(&record.headers));
    let header = header.flatten();
    let (id, rest) = SchemaId::split(header.unwrap_or(data))?;
    let pieces = if header.is_some() { [rest, data] } else { [&[][..], rest] };
    (id != SchemaId::Number(0)).then_some((id, pieces))
}

/// When a read stops early.
#[derive(Clone, Copy)]
pub(crate) struct ScanBudget {
    pub(crate) deadline: Nanos,
    /// A value of [`Reader::scanned_bytes`].
    pub(crate) bytes: u64,
}

pub(crate) type Visitor<'a> = &'a mut dyn FnMut(&Entry<'_>) -> ControlFlow<()>;

pub(crate) struct Reader<'a> {
    pub(crate) request: &'a Request,
    pub(crate) admin: Admin,
    pub(crate) topic: Rc<TopicView>,
    /// Without the partitions whose leader did not respond.
    pub(crate) bounds: BTreeMap<i32, Bounds>,
    /// Whether markers and the records of aborted and open transactions are visited.
    pub(crate) shows_all: bool,
    /// Whether the read counts against the console's scan rate.
    pub(crate) is_scan: bool,
    /// Whether schemas are fetched from the registry.
    pub(crate) decodes: bool,
    formats: Formats,
    /// The keys and values that the filter checked as stored, because they do not fit their format.
    pub(crate) undecodable: Cell<u64>,
    /// Only the entries that match are visited.
    pub(crate) filter: Arc<Filter>,
    /// The size of the visited batches, decompressed.
    pub(crate) scanned_bytes: Cell<u64>,
    pub(crate) scanned_records: Cell<u64>,
    /// The first offset of each open transaction, by partition and producer id.
    open: BTreeMap<(i32, i64), i64>,
    schemas: RefCell<Schemas>,
    /// Why the filter may have missed a record, if it had to check one without decoding it.
    pub(crate) incomplete: OnceCell<String>,
    /// The memory of the value schemas and of the key schemas.
    schema_bytes: [Cell<usize>; 2],
    failed_lookups: Cell<usize>,
}

impl<'a> Reader<'a> {
    /// Looks up the partitions and offsets of `topic`. `shows_all` selects `read_uncommitted`.
    pub(crate) async fn open(request: &'a Request, topic: &str, shows_all: bool) -> Result<Self> {
        request.acquire_reader_permit().await?;
        let admin = Admin::new(&request.identity.data);
        let view = admin.describe_topic(topic).await?;
        let mut open = BTreeMap::new();
        let bounds = bounds(&admin, &view).await;
        if shows_all && bounds.values().any(|it| it.stable < it.end) {
            let found = request.optional("open transactions", admin.open_transactions(topic).await);
            let found = found.into_iter().flatten();
            open.extend(found.map(|it| ((it.partition.1, it.producer_id), it.start_offset)));
        }
        Ok(Self {
            request,
            admin,
            topic: view,
            bounds,
            shows_all,
            is_scan: false,
            decodes: false,
            formats: Formats::parse(request)?,
            undecodable: Cell::new(0),
            filter: Arc::default(),
            scanned_bytes: Cell::new(0),
            scanned_records: Cell::new(0),
            open,
            schemas: RefCell::default(),
            incomplete: OnceCell::new(),
            schema_bytes: Default::default(),
            failed_lookups: Cell::new(0),
        })
    }

    /// The offset at which reading ends.
    pub(crate) fn end(&self, bounds: Bounds) -> i64 {
        if self.shows_all { bounds.end } else { bounds.stable }
    }

    pub(crate) fn budget(&self, time: Duration, bytes: u64) -> ScanBudget {
        let deadline = self.request.console.world.now() + time;
        ScanBudget { deadline, bytes: self.scanned_bytes.get().saturating_add(bytes) }
    }

    pub(crate) fn is_spent(&self, budget: ScanBudget) -> bool {
        self.scanned_bytes.get() >= budget.bytes
            || self.request.console.world.now() >= budget.deadline
    }

    /// Visits the entries of `range` in order, and returns the first offset that was not visited.
    /// Stops when `visit` breaks or, after at least one fetch, when `budget` is spent.
    pub(crate) async fn read(
        &self,
        range: OffsetRange,
        budget: ScanBudget,
        visit: Visitor<'_>,
    ) -> Result<i64> {
        let partition = range.partition;
        if self.topic.partition(partition).is_none() {
            return Err(Error::new(404, format_args!("the topic has no partition {partition}")));
        }
        let Some(bounds) = self.bounds.get(&partition).copied() else {
            return Err(Error::new(503, format_args!("partition {partition} has no leader")));
        };
        let (mut position, end) = (range.start.max(bounds.start), range.end.min(self.end(bounds)));
        while position < end {
            // Only a read_committed fetch lists the aborted transactions.
            let is_stable = position < bounds.stable;
            let isolation = if is_stable { Isolation::Committed } else { Isolation::Uncommitted };
            let bytes_max = self.fetch_bytes(end - position);
            let fetch = BatchFetch { partition, offset: position, isolation, bytes_max };
            let fetched = self.admin.fetch_batches(&self.topic, fetch).await?;
            self.throttle(fetched.batches.len()).await;
            let batches = split_batches(&fetched.batches, partition)?;
            let mut outcomes = Outcomes::new(&batches, is_stable.then_some(fetched.aborted));
            let fetch_offset = position;
            for batch in &batches {
                let transaction = outcomes.of(batch, &self.open, partition);
                let header = batch.header();
                if header.base_offset() >= end {
                    return Ok(range.end);
                }
                self.scanned_bytes.update(|sum| sum + batch.bytes().len() as u64);
                if self.shows_all || !(batch.is_control() || transaction == Some("aborted")) {
                    let wanted = OffsetRange { partition, start: position, end };
                    let deadline = budget.deadline.max(self.budget(BATCH_TIME, 0).deadline);
                    let stopped = self.visit(batch, wanted, transaction, deadline, visit).await?;
                    if let Some(next) = stopped {
                        return Ok(next);
                    }
                }
                position = position.max(header.base_offset() + i64::from(batch.offset_count()));
                if self.is_spent(budget) && position > fetch_offset {
                    return Ok(if position < end { position } else { range.end });
                }
            }
            // Compaction keeps a batch at the end of each segment, so the range has more batches.
            if position == fetch_offset {
                let message =
                    format!("timed out reading offset {position} of partition {partition}");
                return Err(Error::new(503, message));
            }
        }
        Ok(range.end)
    }

    /// A fetch size that fits `offsets` records like those read so far.
    fn fetch_bytes(&self, offsets: i64) -> i32 {
        let per_record = self.scanned_bytes.get().checked_div(self.scanned_records.get());
        let bytes = per_record.unwrap_or(1024).saturating_mul(offsets.unsigned_abs());
        let most = if self.is_scan { MAX_FETCH_BYTES } else { MAX_FETCH_BYTES / 4 };
        bytes.saturating_add(MIN_FETCH_BYTES).min(most) as i32
    }

    /// Visits the records of `batch` in `range`. Returns the next offset if `visit` breaks or
    /// `deadline` passes.
    async fn visit(
        &self,
        batch: &CheckedBatch<'_>,
        range: OffsetRange,
        transaction: Option<&'static str>,
        deadline: Nanos,
        visit: Visitor<'_>,
    ) -> Result<Option<i64>> {
        let partition = range.partition;
        let plain = match batch.compression() {
            Compression::None => Cow::Borrowed(batch.record_bytes()),
            _ => {
                let plain = self.decompress(batch, partition).await?;
                let growth = plain.len().saturating_sub(batch.record_bytes().len());
                self.scanned_bytes.update(|sum| sum + growth as u64);
                Cow::Owned(plain)
            }
        };
        let (world, check_cancellation) =
            (&self.request.console.world, self.request.cancellation_check());
        for record in Records::new(batch.header(), &plain) {
            world.yield_if_needed().await;
            check_cancellation()?;
            let record = record.map_err(|error| damaged(partition, &error))?;
            if record.headers.len() > MAX_HEADERS {
                // Yielding would give other requests only one step for each such record.
                world.sleep(HEADER_PAUSE * record.headers.len() as u32).await;
            }
            let offset = record.offset;
            if (range.start..range.end).contains(&offset) {
                self.scanned_records.update(|sum| sum + 1);
                let marker = batch.is_control().then(|| ControlMarker::of(&record)).flatten();
                let (key, value) = (None, None);
                let mut entry = Entry { partition, record, batch, transaction, marker, key, value };
                if self.decode_and_match(&mut entry).await? && visit(&entry).is_break()
                    || world.now() >= deadline
                {
                    return Ok(Some(offset + 1));
                }
            }
        }
        Ok(None)
    }

    async fn decompress(&self, batch: &CheckedBatch<'_>, partition: i32) -> Result<Vec<u8>> {
        let (codec, bytes) = (batch.compression(), batch.record_bytes());
        if let Ok(plain) = decompress(codec, bytes, INLINE_DECOMPRESSED_BYTES) {
            return Ok(plain);
        }
        let bytes = bytes.to_vec();
        let plain =
            self.request.blocking(move || decompress(codec, &bytes, MAX_DECOMPRESSED_BYTES));
        plain.await?.map_err(|error| damaged(partition, &error))
    }

    /// Whether the filter selects `entry`. Its value is decoded only if its key and headers match.
    async fn decode_and_match(&self, entry: &mut Entry<'_>) -> Result<bool> {
        if entry.batch.is_control() {
            return Ok(self.filter.is_empty());
        }
        if entry.record.headers.len() > MAX_HEADERS && self.filter.reads_headers() {
            self.note_incomplete(format_args!("a record has more than {MAX_HEADERS} headers"));
        }
        entry.key = self.decode(&entry.record, RecordPart::Key).await;
        if !self.filter.matches_key_and_header(entry) {
            return Ok(false);
        }
        entry.value = self.decode(&entry.record, RecordPart::Value).await;
        self.filter.matches_contents(self.request, entry).await
    }

    async fn decode(&self, record: &Record<'_>, part: RecordPart) -> Option<Decoded> {
        let data = if part == RecordPart::Key { record.key } else { record.value };
        let data = data.filter(|_| self.decodes)?;
        if let Some(format) = self.formats.of(part) {
            return Some(Decoded {
                id: None,
                schema_type: None,
                json: self.convert(format, part, data).await,
            });
        }
        let (id, [indexes, body]) = split(record, part)?;
        let (schema_type, json) = match self.look_up(part, id).await {
            Some(Ok(schema)) => {
                let schema_type = schema.schema_type();
                (
                    Some(schema_type),
                    self.convert(&Deserializer::Schema(schema, indexes.to_vec()), part, body).await,
                )
            }
            Some(Err(error)) => {
                match error.status() {
                    422 | 500.. => self.note_undecoded(part, &error.0),
                    _ => self.note_undecodable(part),
                }
                (None, Err(error.0.to_string()))
            }
            None => {
                self.note_undecodable(part);
                return None;
            }
        };
        Some(Decoded { id: Some(id), schema_type, json })
    }

    async fn convert(
        &self,
        format: &Deserializer,
        part: RecordPart,
        data: &[u8],
    ) -> Result<String, String> {
        let json = match format.decode(data, INLINE_STEPS) {
            Err(service_schemas::Error::LimitExceeded { limit: INLINE_STEPS, .. }) => {
                let (format, data) = (format.clone(), data.to_vec());
                self.request
                    .blocking(move || format.decode(&data, MAX_RECORD_STEPS))
                    .await
                    .map_err(|it| it.0.to_string())?
            }
            json => json,
        };
        match &json {
            Ok(_) => {}
            Err(service_schemas::Error::InvalidData { .. }) => self.note_undecodable(part),
            Err(error) => self.note_undecoded(part, error),
        }
        json.map_err(|error| error.to_string())
    }

    /// Warns if the filter needs a `part` whose schema is unknown, not accessible or does not fit.
    fn note_undecodable(&self, part: RecordPart) {
        if self.filter.reads(part) && self.undecodable.replace(self.undecodable.get() + 1) == 0 {
            self.request.warn(format!(
                "Matches may be missing, because some {part}s could not be decoded and were \
                 searched as stored."
            ));
        }
    }

    /// Warns once if the filter needs a `part` that may be valid but was not decoded.
    fn note_undecoded(&self, part: RecordPart, cause: &dyn std::fmt::Display) {
        if self.filter.reads(part) {
            self.note_incomplete(format_args!("a {part} was not decoded: {cause}"));
        }
    }

    fn note_incomplete(&self, cause: std::fmt::Arguments<'_>) {
        if self.incomplete.get().is_none() {
            let warning = format!("Matches may be missing, because {cause}");
            self.request.warn(self.incomplete.get_or_init(|| warning).clone());
        }
    }

    /// Returns `None` if the request has had too many failed lookups.
    async fn look_up(&self, part: RecordPart, id: SchemaId) -> Option<Result<Arc<Schema>>> {
        let key = (part == RecordPart::Key, id);
        if let Some(schema) = self.schemas.borrow().get(&key) {
            return Some(schema.clone());
        }
        let subject = format!("{}-{part}", self.topic.name());
        let SchemaLookup { schema, bytes } = match self.request.cached_schema(&subject, id) {
            Some(lookup) => lookup,
            None if self.failed_lookups.get() >= MAX_FAILED_LOOKUPS => return None,
            None => {
                let lookup = self.request.look_up_schema(&subject, id).await;
                if let Err(error) = &lookup.schema {
                    let cost = if error.status() >= 500 { MAX_FAILED_LOOKUPS } else { 1 };
                    self.failed_lookups.update(|count| count + cost);
                }
                lookup
            }
        };
        let held = &self.schema_bytes[usize::from(key.0)];
        if held.get() + bytes > MAX_CACHED_BYTES / 2 {
            // Otherwise large key and value schemas would evict each other for every record.
            self.schemas.borrow_mut().retain(|(is_key, _), _| *is_key != key.0);
            held.set(0);
        }
        held.update(|sum| sum + bytes);
        self.schemas.borrow_mut().insert(key, schema.clone());
        Some(schema)
    }

    /// Waits until the console's scan rate allows the `bytes` that were just fetched.
    async fn throttle(&self, bytes: usize) {
        if self.is_scan {
            let console = &self.request.console;
            let seconds = bytes as f64 / console.config.scan_bytes_per_second as f64;
            let turn = console.scan_clock.get().max(console.world.now());
            console.scan_clock.set(turn + Duration::from_secs_f64(seconds.min(5.0)));
            console.world.sleep_until(turn).await;
        }
    }

    /// Converts the entry at one offset. Fails with 404 if there is none.
    pub(crate) async fn one<T>(
        &self,
        partition: i32,
        offset: i64,
        convert: &dyn Fn(&Entry<'_>) -> T,
    ) -> Result<T> {
        let mut found = None;
        if self.topic.partition(partition).is_some() {
            let range = OffsetRange { partition, start: offset, end: offset.saturating_add(1) };
            let mut visit = |entry: &Entry<'_>| {
                found = Some(convert(entry));
                ControlFlow::Break(())
            };
            self.read(range, self.budget(Duration::from_secs(10), u64::MAX), &mut visit).await?;
        }
        let message = || format!("partition {partition} has no record at offset {offset}");
        found.ok_or_else(|| Error::new(404, message()))
    }
}

/// Looks up the offsets of all partitions whose leaders respond.
pub(crate) async fn bounds(admin: &Admin, topic: &TopicView) -> BTreeMap<i32, Bounds> {
    let starts = admin.topic_offsets(topic, OffsetQuery::Earliest).await;
    // In this order, a record that is appended meanwhile does not resemble an open transaction.
    let ends = admin.topic_offsets(topic, OffsetQuery::Latest).await;
    let stable = admin.topic_offsets(topic, OffsetQuery::LatestCommitted).await;
    let all = starts.into_iter().filter_map(|(partition, start)| {
        let (end, stable) = ((*ends.get(&partition)?)?, (*stable.get(&partition)?)?);
        Some((partition, Bounds { start: start?, stable: stable.min(end), end }))
    });
    all.collect()
}

fn damaged(partition: i32, error: &dyn std::fmt::Display) -> Error {
    Error::new(502, format_args!("partition {partition} has an unreadable batch: {error}"))
}

/// The complete batches of a fetch response.
fn split_batches(mut bytes: &[u8], partition: i32) -> Result<Vec<CheckedBatch<'_>>> {
    let mut batches = Vec::new();
    while let Ok((batch, rest)) = RawBatch::split_first(bytes) {
        batches.push(batch.check().map_err(|error| damaged(partition, &error))?);
        bytes = rest;
    }
    Ok(batches)
}

/// Determines how the transactions in one fetch response ended.
struct Outcomes {
    /// The producer id and first offset of the aborted transactions whose marker has not been
    /// passed. `None` beyond the last stable offset, where the broker does not list them.
    aborted: Option<Vec<(i64, i64)>>,
    /// The markers of the response, by producer id and offset.
    markers: BTreeMap<(i64, i64), ControlMarker>,
}

impl Outcomes {
    fn new(batches: &[CheckedBatch<'_>], aborted: Option<Vec<(i64, i64)>>) -> Self {
        let markers = batches.iter().filter(|it| it.is_control()).filter_map(|batch| {
            let (marker, _) = ControlMarker::read(batch.header(), batch.record_bytes())?;
            Some(((batch.header().producer_id(), batch.header().base_offset()), marker))
        });
        Self { aborted, markers: markers.collect() }
    }

    /// Call it for every batch, in order.
    fn of(
        &mut self,
        batch: &CheckedBatch<'_>,
        open: &BTreeMap<(i32, i64), i64>,
        partition: i32,
    ) -> Option<&'static str> {
        let (producer, offset) = (batch.header().producer_id(), batch.header().base_offset());
        let has_begun = |it: &(i64, i64)| it.0 == producer && it.1 <= offset;
        if batch.is_control() {
            if self.markers.get(&(producer, offset)) == Some(&ControlMarker::Abort) {
                self.aborted.iter_mut().for_each(|all| all.retain(|it| !has_begun(it)));
            }
            return None;
        }
        if !batch.is_transactional() {
            return None;
        }
        let marker = self.markers.range((producer, offset)..(producer, i64::MAX)).next();
        Some(match (&self.aborted, marker) {
            (Some(aborted), _) if aborted.iter().any(has_begun) => "aborted",
            (Some(_), _) | (None, Some((_, ControlMarker::Commit))) => "committed",
            (None, Some((_, ControlMarker::Abort))) => "aborted",
            _ if open.get(&(partition, producer)).is_some_and(|first| *first <= offset) => "open",
            _ => "unknown",
        })
    }
}
