//! Reading records: pages, searches, counts, exports and single records.

use std::ops::ControlFlow;

use axum::http::HeaderValue;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::download;
use crate::error::{Error, Result};
use crate::records::cursor::{self, OffsetRange};
use crate::records::filter::Filter;
use crate::records::formats::{self, Formats};
use crate::records::reader::{Entry, Reader, Visitor};
use crate::records::scan::{self, SCAN_BYTES, SCAN_TIME, Selection};
use crate::records::view::{ExportedRecord, RecordRow, View};
use crate::request::{Int64, Request};

const MAX_PAGE_RECORDS: usize = 500;
/// An export response ends after the record that makes it this large.
const EXPORT_BYTES: usize = 8 << 20;

#[derive(Serialize, ToSchema)]
struct RecordPage {
    /// Newest first when reading from the end, and otherwise oldest first. Each key and value is
    /// shortened to 1 KiB.
    records: Vec<RecordRow>,
    /// Pass it as `cursor` to continue; `null` at the end.
    cursor: Option<String>,
    /// Pass it as `after` to get the records that are appended from now on.
    tail: String,
    /// The offsets that have not been read yet.
    remaining_offsets: Int64,
    /// The offsets that open transactions hide from `isolation=committed`.
    hidden_offsets: Int64,
    scanned_records: u64,
    scanned_bytes: u64,
    /// With `key`: the partition that the default partitioner of Java's client chooses.
    java_partition: Option<i32>,
    /// With `key`: the partition that the default partitioner of librdkafka chooses.
    librdkafka_partition: Option<i32>,
}

fn remaining(ranges: &[OffsetRange]) -> Int64 {
    Int64(ranges.iter().map(OffsetRange::len).fold(0, i64::saturating_add))
}

fn next_cursor(ranges: &[OffsetRange]) -> Option<String> {
    (!ranges.is_empty()).then(|| cursor::encode(ranges))
}

/// Lists or searches records. A search reads about 64 MiB or for about a second, so a page can be
/// short or empty and still have a cursor.
#[utoipa::path(get, path = "/topics/{topic}/records", responses((status = 200, body = RecordPage)),
    params(Selection, Filter, Formats, ("limit" = Option<u32>, Query, minimum = 1, maximum = 500)))]
pub(crate) async fn list_records(request: &Request) -> Result<Response> {
    let selection = Selection::parse(request);
    let limit = request.parameter("limit")?.unwrap_or(50);
    if !(1..=MAX_PAGE_RECORDS).contains(&limit) {
        return Err(Error::invalid(format_args!("limit must be 1 to {MAX_PAGE_RECORDS}")));
    }
    let mut reader = selection.open(request).await?;
    let filter = Filter::parse(request).await?;
    (reader.is_scan, reader.decodes, reader.filter) = (!filter.is_empty(), true, filter);
    let mut ranges = selection.ranges(&reader).await?;
    let records = scan::page(&reader, &mut ranges, (selection.is_backward(), limit)).await?;
    request.audit_read("read", request.path(0));
    let partitions = selection.partitions(&reader)?;
    let hidden = partitions.iter().filter_map(|it| reader.bounds.get(it));
    let (key, count) = (request.text("key").map(str::as_bytes), reader.topic.partitions.len());
    request.reply(&RecordPage {
        records,
        cursor: next_cursor(&ranges),
        tail: selection.tail(&reader)?,
        remaining_offsets: remaining(&ranges),
        hidden_offsets: Int64(hidden.map(|it| it.end - reader.end(*it)).sum()),
        scanned_records: reader.scanned_records.get(),
        scanned_bytes: reader.scanned_bytes.get(),
        java_partition: key.map(|key| client::partitioner::partition_for_key(key, count)),
        librdkafka_partition: key
            .and_then(|key| (crc32(key) as usize).checked_rem(count)?.try_into().ok()),
    })
}

/// CRC-32 (IEEE 802.3), the hash of librdkafka's `consistent_random` partitioner.
fn crc32(bytes: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(bytes);
    crc.sum()
}

/// Visits the selected records, partition by partition, for one call. Returns what remains.
async fn scan_forward(
    reader: &mut Reader<'_>,
    selection: &Selection,
    visit: Visitor<'_>,
) -> Result<Vec<OffsetRange>> {
    reader.is_scan = true;
    let mut ranges = selection.ranges(reader).await?;
    // A count or an export that lacks a partition would be wrong without any sign of it.
    if lacks_partitions(reader, selection)? {
        return Err(Error::new(503, "a partition of the topic is unavailable; try again later"));
    }
    let (budget, mut has_stopped) = (reader.budget(SCAN_TIME, SCAN_BYTES), false);
    for range in &mut ranges {
        let mut visit = |entry: &Entry<'_>| {
            let flow = visit(entry);
            has_stopped = flow.is_break();
            flow
        };
        range.start = reader.read(*range, budget, &mut visit).await?;
        if has_stopped || reader.is_spent(budget) {
            break;
        }
    }
    ranges.retain(|range| range.len() > 0);
    Ok(ranges)
}

fn lacks_partitions(reader: &Reader<'_>, selection: &Selection) -> Result<bool> {
    Ok(selection.partitions(reader)?.iter().any(|it| !reader.bounds.contains_key(it)))
}

#[derive(Serialize, ToSchema)]
struct RecordCount {
    /// The matching records that this call read. Add up the counts of all calls.
    count: u64,
    /// Pass it as `cursor` to continue; `null` at the end.
    cursor: Option<String>,
    remaining_offsets: Int64,
}

/// Counts records exactly, by reading them.
#[utoipa::path(get, path = "/topics/{topic}/count", params(Selection, Filter, Formats),
    responses((status = 200, body = RecordCount)))]
pub(crate) async fn count_records(request: &Request) -> Result<Response> {
    let selection = Selection::parse(request);
    let (mut reader, mut count) = (selection.open(request).await?, 0);
    let filter = Filter::parse(request).await?;
    (reader.decodes, reader.filter) = (!filter.is_empty(), filter);
    let mut visit = |entry: &Entry<'_>| {
        count += u64::from(entry.marker.is_none());
        ControlFlow::Continue(())
    };
    let ranges = scan_forward(&mut reader, &selection, &mut visit).await?;
    request.audit_read("count", request.path(0));
    let (cursor, remaining_offsets) = (next_cursor(&ranges), remaining(&ranges));
    request.reply(&RecordCount { count, cursor, remaining_offsets })
}

/// Exports about 8 MiB of records as JSON lines that keep every byte. If more remain, the header
/// `Corelog-Cursor` has the value of `cursor` for the next call. `Corelog-Undecoded` counts the
/// keys and values that the search could not decode.
#[utoipa::path(get, path = "/topics/{topic}/export", params(Selection, Filter, Formats),
    responses((status = 200, content_type = "application/octet-stream")))]
pub(crate) async fn export_records(request: &Request) -> Result<Response> {
    let selection = Selection::parse(request);
    let (topic, mut records, mut bytes) = (request.path(0), Vec::new(), 0);
    let mut reader = selection.open(request).await?;
    let filter = Filter::parse(request).await?;
    (reader.decodes, reader.filter) = (!filter.is_empty(), filter);
    let mut too_large = None;
    let mut visit = |entry: &Entry<'_>| {
        if entry.marker.is_none() {
            if let Err(error) = entry.check_size() {
                too_large = Some(error);
                return ControlFlow::Break(());
            }
            let record = ExportedRecord::new(entry);
            bytes += record.size(topic);
            records.push(record);
        }
        if bytes < EXPORT_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    let ranges = scan_forward(&mut reader, &selection, &mut visit).await?;
    // A download has no place for a warning.
    if let Some(error) = too_large.or(reader.incomplete.get().map(|it| Error::new(422, it))) {
        return Err(error);
    }
    request.audit_read("export", topic);
    let name = topic.to_owned();
    let write = move || {
        let mut lines = Vec::with_capacity(bytes + bytes / 2);
        records.into_iter().for_each(|it| it.write_line(&name, &mut lines));
        lines.shrink_to_fit();
        lines
    };
    let mut response = download(&format!("{topic}.jsonl"), request.blocking(write).await?);
    response.headers_mut().insert("corelog-undecoded", reader.undecodable.get().into());
    if let Some(Ok(cursor)) = next_cursor(&ranges).map(HeaderValue::try_from) {
        response.headers_mut().insert("corelog-cursor", cursor);
    }
    Ok(response)
}

/// Returns one record, with up to 64 KiB of its value.
#[utoipa::path(get, path = "/topics/{topic}/records/{partition}/{offset}",
    responses((status = 200, body = RecordRow)),
    params(("partition" = i32, Path), ("offset" = i64, Path), Formats,
        ("view" = Option<String>, Query, pattern = "^(decoded|compact|text|hex)$"),
        ("start" = Option<u32>, Query, description = "The `next` of the previous piece.")))]
pub(crate) async fn get_record(request: &Request) -> Result<Response> {
    let view = match request.text("view").unwrap_or("decoded") {
        "decoded" => View::Indented,
        "compact" => View::Compact,
        "text" => View::Text,
        "hex" => View::Hex,
        _ => return Err(Error::invalid("view must be decoded, compact, text or hex")),
    };
    let start = request.parameter("start")?.unwrap_or(0);
    let (partition, offset) = (request.path_number(1)?, request.path_number(2)?);
    let mut reader = Reader::open(request, request.path(0), true).await?;
    reader.decodes = true;
    let row = reader.one(partition, offset, &|entry| RecordRow::detail(entry, view, start)).await?;
    request.audit_read("read", request.path(0));
    request.reply(&row)
}

/// Downloads the stored bytes of a record's key or value.
#[utoipa::path(get, path = "/topics/{topic}/records/{partition}/{offset}/{part}",
    responses((status = 200, content_type = "application/octet-stream")),
    params(("partition" = i32, Path), ("offset" = i64, Path),
        ("part" = String, Path, pattern = "^(key|value)$")))]
pub(crate) async fn download_record(request: &Request) -> Result<Response> {
    let (topic, part) = (request.path(0), request.path(3));
    let (partition, offset) = (request.path_number(1)?, request.path_number(2)?);
    if !matches!(part, "key" | "value") {
        return Err(Error::invalid("the path must end in key or value"));
    }
    let copy = |entry: &Entry<'_>| {
        if part == "key" { entry.record.key } else { entry.record.value }.map(<[u8]>::to_vec)
    };
    let bytes = Reader::open(request, topic, true).await?.one(partition, offset, &copy).await?;
    let bytes = bytes.ok_or_else(|| Error::new(404, format_args!("the {part} is null")))?;
    request.audit_read("export", topic);
    Ok(download(&format!("{topic}-{partition}-{offset}.{part}"), bytes))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SchemaFile {
    /// The text of an `.avsc` or `.proto` file.
    schema: String,
    /// `AVRO` or `PROTOBUF`.
    schema_type: String,
    /// The Protobuf message. The default is the first.
    message: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct UploadedFormat {
    /// Pass it as `key_format` or `value_format`. The same file always has the same name.
    format: String,
}

/// Makes a schema available to this session for a minute, for records without a schema id. Later
/// requests that use it fail with 410 until it is uploaded again.
#[utoipa::path(post, path = "/formats", request_body = SchemaFile,
    responses((status = 200, body = UploadedFormat)))]
pub(crate) async fn upload_schema(request: &Request) -> Result<Response> {
    let SchemaFile { schema, schema_type, message } = request.body()?;
    let kind = schema_type.parse().map_err(Error::invalid)?;
    request
        .reply(&UploadedFormat { format: formats::upload(request, kind, schema, message).await? })
}
