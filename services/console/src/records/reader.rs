//! Reads a range of offsets of one partition, with the transaction state of each record.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Duration;

use client::{Admin, BatchFetch, Isolation, OffsetQuery, TopicView};
use protocol::batch::builder::ControlMarker;
use protocol::batch::compress::{Compression, decompress};
use protocol::batch::records::{Record, Records};
use protocol::batch::{CheckedBatch, RawBatch};
use protocol::schema_id::{RecordPart, SchemaId};
use runtime::Nanos;
use service_schemas::SchemaType;
use tokio::sync::SemaphorePermit;

use super::cursor::OffsetRange;
use crate::error::{Error, Result};
use crate::registry::SchemaLookup;
use crate::request::Request;

const MAX_DECOMPRESSED_BYTES: usize = 128 << 20;
/// Registry requests in one API request. Binary data can resemble a new schema id in every record.
const MAX_LOOKUPS: usize = 16;
/// The time for the records of one batch if the budget has less left. A small compressed batch can
/// have millions of records that are slow to decode or match.
const BATCH_TIME: Duration = Duration::from_secs(1);
/// An export or a copy holds several times a record's size, and more for each header.
const MAX_WHOLE_BYTES: usize = 64 << 20;
const MAX_WHOLE_HEADERS: usize = 10_000;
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
    schemas: &'a Schemas,
}

/// The schemas of one request, by whether they are for keys, and by id.
type Schemas = BTreeMap<(bool, SchemaId), SchemaLookup>;

/// A key or value that starts with a schema id.
pub(crate) struct Decoded {
    pub(crate) id: SchemaId,
    /// `None` if the registry did not return the schema.
    pub(crate) schema_type: Option<SchemaType>,
    pub(crate) json: Result<String, String>,
}

impl Entry<'_> {
    /// Fails with 413 if the record is too large to be exported or copied.
    pub(crate) fn check_size(&self) -> Result<()> {
        let Record { offset, key, value, headers, .. } = self.record;
        let fields = headers.iter().flat_map(|it| [Some(it.key), it.value]).chain([key, value]);
        if headers.len() <= MAX_WHOLE_HEADERS
            && fields.flatten().map(<[u8]>::len).sum::<usize>() <= MAX_WHOLE_BYTES
        {
            return Ok(());
        }
        let partition = self.partition;
        let message = format!(
            "the record at offset {offset} of partition {partition} has more than 64 MiB or \
             {MAX_WHOLE_HEADERS} headers; read it with corelog consume"
        );
        Err(Error::new(413, message))
    }

    pub(crate) fn decoded_key(&self) -> Option<Decoded> {
        self.decode(RecordPart::Key)
    }

    pub(crate) fn decoded_value(&self) -> Option<Decoded> {
        self.decode(RecordPart::Value)
    }

    fn decode(&self, part: RecordPart) -> Option<Decoded> {
        let (id, [indexes, body]) = split(&self.record, part).filter(|_| self.marker.is_none())?;
        Some(match self.schemas.get(&(part == RecordPart::Key, id))? {
            Ok(schema) => {
                let joined = (!indexes.is_empty()).then(|| [indexes, body].concat());
                let json = schema.decode(joined.as_deref().unwrap_or(body));
                let json = json.map_err(|error| error.to_string());
                Decoded { id, schema_type: Some(schema.schema_type()), json }
            }
            Err(error) => Decoded { id, schema_type: None, json: Err(error.0.to_string()) },
        })
    }
}

/// The schema id of a key or value, and the two pieces of its body. A schema id in a header is
/// followed by Protobuf's message indexes.
fn split<'a>(record: &Record<'a>, part: RecordPart) -> Option<(SchemaId, [&'a [u8]; 2])> {
    let data = if part == RecordPart::Key { record.key } else { record.value }?;
    let header = part.id_header(&record.headers);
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
    /// The size of the visited batches, decompressed.
    pub(crate) scanned_bytes: Cell<u64>,
    pub(crate) scanned_records: Cell<u64>,
    /// The first offset of each open transaction, by partition and producer id.
    open: BTreeMap<(i32, i64), i64>,
    schemas: RefCell<Schemas>,
    lookups: Cell<usize>,
    _permit: SemaphorePermit<'a>,
}

impl<'a> Reader<'a> {
    /// Looks up the partitions and offsets of `topic`. `shows_all` selects `read_uncommitted`.
    pub(crate) async fn open(request: &'a Request, topic: &str, shows_all: bool) -> Result<Self> {
        let (admin, console) = (Admin::new(&request.identity.data), &request.console);
        let permit = console.world.timeout(Duration::from_secs(10), console.readers.acquire());
        let Ok(Ok(permit)) = permit.await else {
            return Err(Error::new(429, "too many requests are reading records; try again"));
        };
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
            scanned_bytes: Cell::new(0),
            scanned_records: Cell::new(0),
            open,
            schemas: RefCell::default(),
            lookups: Cell::new(0),
            _permit: permit,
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
            codec => {
                let plain = decompress(codec, batch.record_bytes(), MAX_DECOMPRESSED_BYTES);
                let plain = plain.map_err(|error| damaged(partition, &error))?;
                let growth = plain.len().saturating_sub(batch.record_bytes().len());
                self.scanned_bytes.update(|sum| sum + growth as u64);
                Cow::Owned(plain)
            }
        };
        let records = || Records::new(batch.header(), &plain);
        if self.decodes && !batch.is_control() {
            for record in records().map_while(Result::ok) {
                for part in [RecordPart::Key, RecordPart::Value] {
                    if let Some((id, _)) = split(&record, part)
                        && !self.schemas.borrow().contains_key(&(part == RecordPart::Key, id))
                    {
                        self.look_up(part, id).await;
                    }
                }
            }
        }
        let schemas = self.schemas.borrow();
        for record in records() {
            let record = record.map_err(|error| damaged(partition, &error))?;
            let offset = record.offset;
            if (range.start..range.end).contains(&offset) {
                self.scanned_records.update(|sum| sum + 1);
                let marker = batch.is_control().then(|| ControlMarker::of(&record)).flatten();
                let schemas = &*schemas;
                if visit(&Entry { partition, record, batch, transaction, marker, schemas })
                    .is_break()
                    || self.request.console.world.now() >= deadline
                {
                    return Ok(Some(offset + 1));
                }
            }
        }
        Ok(None)
    }

    async fn look_up(&self, part: RecordPart, id: SchemaId) {
        let subject = format!("{}-{part}", self.topic.name());
        let lookup = match self.request.cached_schema(&subject, id) {
            Some(lookup) => lookup,
            None if self.lookups.get() >= MAX_LOOKUPS => return,
            None => {
                let lookup = self.request.schema(&subject, id).await;
                let is_down = lookup.as_ref().is_err_and(|error| error.status() >= 500);
                self.lookups.update(|count| count + if is_down { MAX_LOOKUPS } else { 1 });
                lookup
            }
        };
        self.schemas.borrow_mut().insert((part == RecordPart::Key, id), lookup);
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
