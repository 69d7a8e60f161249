//! Records as the API returns them, in bounded pieces.

use std::fmt::Write;

use protocol::batch::builder::ControlMarker;
use protocol::schema_id::SchemaId;
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::json::{indent, is_json};
use super::reader::{Decoded, Entry};
use crate::request::Int64;

const PREVIEW_BYTES: usize = 1 << 10;
const DETAIL_BYTES: usize = 64 << 10;
/// Larger JSON is shown as it is, without indentation.
const MAX_INDENTED_BYTES: usize = 1 << 20;

/// A record or a transaction marker.
#[derive(Serialize, ToSchema)]
pub(crate) struct RecordRow {
    pub(crate) partition: i32,
    pub(crate) offset: Int64,
    /// In milliseconds since the Unix epoch; -1 if the record has none.
    pub(crate) timestamp: Int64,
    /// Whether the broker set the timestamp.
    is_log_append_time: bool,
    /// `null` for a null key.
    key: Option<Payload>,
    /// `null` for a tombstone.
    value: Option<Payload>,
    /// In order. Names can repeat. The list is shortened if `header_count` is larger.
    headers: Vec<RecordHeader>,
    header_count: usize,
    /// The compression codec of the batch.
    codec: &'static str,
    producer_id: Option<Int64>,
    /// `committed`, `aborted`, `open`, or `unknown` for an ended transaction behind an open one.
    transaction: Option<&'static str>,
    /// `commit` or `abort` if this is a transaction marker.
    marker: Option<&'static str>,
}

#[derive(Serialize, ToSchema)]
struct RecordHeader {
    key: String,
    value: Option<Payload>,
}

/// A key, a value or a header value.
#[derive(Serialize, ToSchema)]
struct Payload {
    /// The stored size in bytes.
    size: usize,
    /// `text`, `json`, `hex`, or the type of the schema: `AVRO`, `PROTOBUF` or `JSON`.
    format: &'static str,
    /// The contents in that format, or a piece of them. Decoded data is JSON.
    text: String,
    /// The value of `start` that returns the next piece; `null` if this is the last.
    next: Option<usize>,
    schema_id: Option<String>,
    /// Why data with a schema id or a chosen format was not decoded.
    decode_error: Option<String>,
}

/// How a payload is converted to text.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum View {
    /// Decoded with its schema, on one line.
    Compact,
    /// Decoded with its schema, and indented if it is JSON.
    Indented,
    /// The stored text, or hexadecimal if it is not UTF-8.
    Text,
    Hex,
}

/// A piece of a payload's text, in bytes.
#[derive(Clone, Copy)]
struct Piece {
    view: View,
    start: usize,
    length: usize,
    /// A longer text is not examined for JSON.
    max_json_bytes: usize,
}

impl Piece {
    const fn new(view: View, start: usize, length: usize) -> Self {
        Self { view, start, length, max_json_bytes: MAX_INDENTED_BYTES }
    }
}

impl Payload {
    fn new(bytes: &[u8], decoded: Option<&Decoded>, piece: Piece) -> Self {
        let Piece { view, start, length, max_json_bytes } = piece;
        let schema_id = decoded.and_then(|it| it.id).map(|id| match id {
            SchemaId::Number(id) => id.to_string(),
            SchemaId::Guid(guid) => hex(&guid),
        });
        let schema_type = decoded.as_ref().and_then(|it| it.schema_type);
        let decoded = decoded.map(|it| it.json.as_deref());
        let decode_error = decoded.and_then(|it| it.err().cloned());
        let decoded = decoded.and_then(Result::ok);
        let decoded = decoded.filter(|_| matches!(view, View::Compact | View::Indented));
        // Small integers and many Protobuf messages are valid UTF-8.
        let is_binary = || view != View::Text && bytes.iter().take(DETAIL_BYTES).any(|it| *it < 7);
        let stored =
            || str::from_utf8(bytes).ok().filter(|_| decode_error.is_none() && !is_binary());
        let text = decoded.or_else(stored).filter(|_| view != View::Hex);
        let size = bytes.len();
        let Some(text) = text else {
            let (start, end) = (start.min(size), start.saturating_add(length / 2).min(size));
            let (text, next) = (hex(&bytes[start..end]), Some(end).filter(|end| *end < size));
            return Self { size, format: "hex", text, next, schema_id, decode_error };
        };
        let is_structured = text.len() <= max_json_bytes
            && text.trim_start().starts_with(['{', '['])
            && is_json(text);
        let format = match schema_type.filter(|_| decoded.is_some()) {
            Some(schema_type) => schema_type.as_str(),
            None if is_structured || decoded.is_some() => "json",
            None => "text",
        };
        let indented = (is_structured && view == View::Indented).then(|| indent(text));
        let text = indented.as_deref().unwrap_or(text);
        let start = text.floor_char_boundary(start);
        let end = text.floor_char_boundary(start + length);
        let next = Some(end).filter(|end| *end < text.len());
        Self { size, format, text: text[start..end].to_owned(), next, schema_id, decode_error }
    }
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        _ = write!(text, "{byte:02x}");
    }
    text
}

impl RecordRow {
    /// A row of a list.
    pub(crate) fn preview(entry: &Entry<'_>) -> Self {
        Self::new(entry, Piece::new(View::Compact, 0, PREVIEW_BYTES), 32)
    }

    /// One record, with the piece of its value that begins at `start`.
    pub(crate) fn detail(entry: &Entry<'_>, view: View, start: usize) -> Self {
        Self::new(entry, Piece::new(view, start, DETAIL_BYTES), 256)
    }

    fn new(entry: &Entry<'_>, piece: Piece, max_headers: usize) -> Self {
        let Entry { record, batch, marker, .. } = entry;
        let length = piece.length / 8;
        let header_piece = Piece { view: View::Compact, start: 0, length, max_json_bytes: length };
        let headers = record.headers.iter().take(max_headers).map(|header| RecordHeader {
            key: String::from_utf8_lossy(&header.key[..header.key.len().min(256)]).into_owned(),
            value: header.value.map(|value| Payload::new(value, None, header_piece)),
        });
        let (key, value) = if marker.is_some() { (None, None) } else { (record.key, record.value) };
        Self {
            partition: entry.partition,
            offset: Int64(record.offset),
            timestamp: Int64(record.timestamp),
            is_log_append_time: batch.is_log_append_time(),
            key: key.map(|key| Payload::new(key, entry.key.as_ref(), Piece { start: 0, ..piece })),
            value: value.map(|value| Payload::new(value, entry.value.as_ref(), piece)),
            headers: headers.collect(),
            header_count: record.headers.len(),
            codec: batch.compression().name(),
            producer_id: Some(Int64(batch.header().producer_id())).filter(|it| it.0 >= 0),
            transaction: entry.transaction,
            marker: marker.map(|it| if it == ControlMarker::Commit { "commit" } else { "abort" }),
        }
    }
}

/// A copy of a record, which another thread can turn into a line of an export.
pub(crate) struct ExportedRecord {
    partition: i32,
    offset: i64,
    timestamp: i64,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl ExportedRecord {
    pub(crate) fn new(Entry { partition, record, .. }: &Entry<'_>) -> Self {
        let headers = record.headers.iter().map(|it| (it.key.to_vec(), it.value.map(Vec::from)));
        Self {
            partition: *partition,
            offset: record.offset,
            timestamp: record.timestamp,
            key: record.key.map(Vec::from),
            value: record.value.map(Vec::from),
            headers: headers.collect(),
        }
    }

    /// The length of the line in bytes, roughly, if nothing in it is escaped.
    pub(crate) fn size(&self, topic: &str) -> usize {
        let length = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
        let headers = self.headers.iter().map(|(key, value)| 24 + key.len() + length(value));
        100 + topic.len() + length(&self.key) + length(&self.value) + headers.sum::<usize>()
    }

    /// Appends a line that keeps every byte. `corelog consume --format json` writes the same,
    /// except that it escapes text of any size.
    pub(crate) fn write_line(self, topic: &str, lines: &mut Vec<u8>) {
        // A control character takes six bytes in a JSON string.
        let is_large = self.size(topic) > MAX_INDENTED_BYTES;
        let grows =
            |text: &str| text.bytes().filter(u8::is_ascii_control).count() > text.len() / 16;
        let base64 = |bytes: &[u8]| Value::from_iter([("base64", security::base64::encode(bytes))]);
        let lossless = |bytes: Option<Vec<u8>>| match bytes.map(String::from_utf8) {
            None => Value::Null,
            Some(Ok(text)) if is_large && grows(&text) => base64(text.as_bytes()),
            Some(Ok(text)) => text.into(),
            Some(Err(error)) => base64(error.as_bytes()),
        };
        let headers = self.headers.into_iter();
        let headers = headers.map(|(key, value)| {
            Value::from_iter([("key", lossless(Some(key))), ("value", lossless(value))])
        });
        // `json!` would copy the values.
        let line = Value::from_iter([
            ("topic", Value::from(topic)),
            ("partition", self.partition.into()),
            ("offset", self.offset.into()),
            ("timestamp", self.timestamp.into()),
            ("key", lossless(self.key)),
            ("value", lossless(self.value)),
            ("headers", headers.collect()),
        ]);
        serde_json::to_writer(&mut *lines, &line).expect("all keys are strings");
        lines.push(b'\n');
    }
}
