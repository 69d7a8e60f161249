//! Input parsing for `corelog produce`: lines with or without a key, JSON objects, or fixed-size
//! chunks.

use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use security::base64;

#[cfg(test)]
mod tests;

/// Maximum length of an input line, which bounds memory use.
pub(crate) const LINE_BYTES_MAX: usize = 64 << 20;

/// Splits the byte stream from standard input into records.
#[derive(Debug)]
pub(crate) struct Splitter {
    framing: Framing,
    /// Buffered input that has not been returned yet.
    pending: Vec<u8>,
    /// Index in `pending` at which the next record starts.
    start: usize,
    /// Index in `pending` up to which the search for a newline has advanced.
    scanned: usize,
}

/// How the input is divided into records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    /// One record per line, excluding the newline.
    Lines,
    /// One record per this many bytes.
    Bytes(usize),
}

impl Splitter {
    pub(crate) fn new(framing: Framing) -> Self {
        Self { framing, pending: Vec::new(), start: 0, scanned: 0 }
    }

    /// Appends input to the buffer.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.pending.drain(..self.start);
        self.scanned -= self.start;
        self.start = 0;
        self.pending.extend_from_slice(bytes);
    }

    /// Returns the next complete record, if one is buffered.
    ///
    /// # Errors
    /// Fails if a line is longer than [`LINE_BYTES_MAX`].
    pub(crate) fn next(&mut self) -> Result<Option<&[u8]>, String> {
        let end = match self.framing {
            Framing::Lines => {
                let rest = &self.pending[self.scanned..];
                match rest.iter().position(|&byte| byte == b'\n') {
                    Some(index) => self.scanned + index,
                    None => {
                        self.scanned = self.pending.len();
                        if self.scanned - self.start > LINE_BYTES_MAX {
                            return Err(format!("the line is longer than {LINE_BYTES_MAX} bytes"));
                        }
                        return Ok(None);
                    }
                }
            }
            Framing::Bytes(bytes) if self.pending.len() - self.start >= bytes => self.start + bytes,
            Framing::Bytes(_) => return Ok(None),
        };
        let record = &self.pending[self.start..end];
        self.start = if self.framing == Framing::Lines { end + 1 } else { end };
        self.scanned = self.start;
        Ok(Some(record))
    }

    /// At end of input, returns the remainder: a last line without a newline, or a short chunk.
    pub(crate) fn rest(&mut self) -> Option<&[u8]> {
        let rest = &self.pending[self.start..];
        self.start = self.pending.len();
        self.scanned = self.start;
        Some(rest).filter(|rest| !rest.is_empty())
    }
}

/// How each input record is interpreted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum InputFormat {
    /// The input is the value or, with a key separator, the key and the value.
    Value,
    /// A JSON object as `corelog consume --format json` writes it.
    Json,
}

/// A parsed input record. Fields that the input did not specify are `None`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ParsedRecord {
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    pub(crate) timestamp_ms: Option<i64>,
    pub(crate) partition: Option<i32>,
}

/// Splits `key<separator>value`.
pub(crate) fn split_key<'a>(line: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let index = line.windows(separator.len()).position(|window| window == separator)?;
    Some((&line[..index], &line[index + separator.len()..]))
}

/// Parses a JSON object with the fields `key` and `value` (a string, null, `{"base64": ".."}`, or
/// other JSON, which is sent as it is written), `headers` (a list of `key` and `value` objects),
/// `timestamp` and `partition`. The other fields that `corelog consume` writes are ignored, so that
/// consumed records can be produced again.
pub(crate) fn parse_json(line: &[u8]) -> Result<ParsedRecord, String> {
    let object: serde_json::Map<String, Value> =
        serde_json::from_slice(line).map_err(|error| format!("not a JSON object: {error}"))?;
    let mut parsed = ParsedRecord::default();
    for (name, value) in &object {
        match name.as_str() {
            "key" => parsed.key = field_bytes(line, name, value)?,
            "value" => parsed.value = field_bytes(line, name, value)?,
            "headers" => parsed.headers = headers_of(value)?,
            "timestamp" => parsed.timestamp_ms = Some(number_of(name, value)?),
            "partition" => {
                let number = i32::try_from(number_of(name, value)?);
                parsed.partition = Some(number.map_err(|_large| "partition is too large")?);
            }
            "topic" | "offset" | "decoded_key" | "decoded_value" => {}
            unknown => {
                return Err(format!(
                    r#"unknown field {unknown:?}: --format json expects {{"key":..,"value":..}}, optionally with headers, timestamp and partition; for plain JSON lines, leave it out"#
                ));
            }
        }
    }
    Ok(parsed)
}

/// Returns the bytes of the key or value `name`, whose parsed form in `line` is `value`.
fn field_bytes(line: &[u8], name: &str, value: &Value) -> Result<Option<Vec<u8>>, String> {
    let is_base64 = value.as_object().is_some_and(|it| it.len() == 1 && it.contains_key("base64"));
    if is_base64 || value.is_null() || value.is_string() {
        return bytes_of(name, value);
    }
    // Serializing `value` again would reorder fields and round large numbers.
    let text = field_text(line, name).ok_or_else(|| format!("{name} is not valid JSON"))?;
    Ok(Some(text.to_vec()))
}

/// Returns the text of the last field called `name` in a valid JSON object.
fn field_text<'a>(object: &'a [u8], name: &str) -> Option<&'a [u8]> {
    /// Skips one punctuation character, parses the JSON value after it and advances `rest`.
    fn next<'a, T: DeserializeOwned>(rest: &mut &'a [u8]) -> Option<(T, &'a [u8])> {
        let start = rest.trim_ascii_start().get(1..)?.trim_ascii_start();
        let mut values = serde_json::Deserializer::from_slice(start).into_iter();
        let value = values.next()?.ok()?;
        let (text, after) = start.split_at_checked(values.byte_offset())?;
        *rest = after;
        Some((value, text))
    }
    let (mut rest, mut found) = (object, None);
    while let Some((key, _)) = next::<String>(&mut rest) {
        let (IgnoredAny, text) = next(&mut rest)?;
        if key == name {
            found = Some(text);
        }
    }
    found
}

fn number_of(name: &str, value: &Value) -> Result<i64, String> {
    value.as_i64().ok_or_else(|| format!("{name} must be a whole number"))
}

fn bytes_of(name: &str, value: &Value) -> Result<Option<Vec<u8>>, String> {
    let invalid = || format!("{name} must be text, null or {{\"base64\": \"..\"}}");
    match value {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text.clone().into_bytes())),
        Value::Object(object) if object.len() == 1 => {
            let text = object.get("base64").and_then(Value::as_str).ok_or_else(invalid)?;
            base64::decode(text).map(Some).ok_or_else(|| format!("{name} is not base64"))
        }
        Value::Object(_) | Value::Bool(_) | Value::Number(_) | Value::Array(_) => Err(invalid()),
    }
}

/// A header's key and value.
type Header = (Vec<u8>, Option<Vec<u8>>);

fn headers_of(value: &Value) -> Result<Vec<Header>, String> {
    let invalid = || "headers must be a list of {\"key\": .., \"value\": ..}".to_owned();
    let list = value.as_array().ok_or_else(invalid)?;
    list.iter()
        .map(|header| {
            let key = header.get("key").and_then(Value::as_str).ok_or_else(invalid)?;
            let value = bytes_of("a header's value", header.get("value").unwrap_or(&Value::Null))?;
            Ok((key.as_bytes().to_vec(), value))
        })
        .collect()
}
