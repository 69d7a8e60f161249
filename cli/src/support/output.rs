//! Output formats of `corelog consume`: the value, JSON, or a template.

use std::io::{self, Write};
use std::str::FromStr;

use client::RecordView;
use serde_json::{Value, json};

use security::base64;

#[cfg(test)]
mod tests;

/// The output format for records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Format {
    /// The value and a newline, preceded by the key if a separator is set.
    Value,
    /// Only the value.
    Raw,
    /// One JSON object per line.
    Json,
    /// A sequence of literal text and record fields.
    Template(Vec<TemplatePart>),
}

/// One element of a template: literal text or a record field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TemplatePart {
    Text(String),
    Topic,
    Partition,
    Offset,
    Timestamp,
    Key,
    Value,
    Headers,
    KeyLength,
    ValueLength,
}

impl FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "value" => Ok(Self::Value),
            "raw" => Ok(Self::Raw),
            "json" => Ok(Self::Json),
            template if template.contains('%') => parse_template(template).map(Self::Template),
            _ => Err("use value, raw, json, or a template such as '%o %k=%v\\n'".to_owned()),
        }
    }
}

fn parse_template(text: &str) -> Result<Vec<TemplatePart>, String> {
    let mut parts = Vec::new();
    let mut plain = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        let part = match character {
            '\\' => {
                plain.push(escape(characters.next())?);
                continue;
            }
            '%' => match characters.next() {
                Some('%') => {
                    plain.push('%');
                    continue;
                }
                Some('t') => TemplatePart::Topic,
                Some('p') => TemplatePart::Partition,
                Some('o') => TemplatePart::Offset,
                Some('T') => TemplatePart::Timestamp,
                Some('k') => TemplatePart::Key,
                Some('v' | 's') => TemplatePart::Value,
                Some('h') => TemplatePart::Headers,
                Some('K') => TemplatePart::KeyLength,
                Some('S') => TemplatePart::ValueLength,
                Some(other) => return Err(format!("%{other} is not a field; see --help")),
                None => return Err("the template ends in the middle of a field".to_owned()),
            },
            character => {
                plain.push(character);
                continue;
            }
        };
        if !plain.is_empty() {
            parts.push(TemplatePart::Text(std::mem::take(&mut plain)));
        }
        parts.push(part);
    }
    if !plain.is_empty() {
        parts.push(TemplatePart::Text(plain));
    }
    Ok(parts)
}

fn escape(character: Option<char>) -> Result<char, String> {
    match character {
        Some('n') => Ok('\n'),
        Some('t') => Ok('\t'),
        Some('r') => Ok('\r'),
        Some('0') => Ok('\0'),
        Some('\\') => Ok('\\'),
        _ => Err("after a backslash use n, t, r, 0 or another backslash".to_owned()),
    }
}

/// Parses a separator, expanding escapes such as `\t`.
pub(crate) fn separator(text: &str) -> Result<String, String> {
    let mut plain = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        plain.push(if character == '\\' { escape(characters.next())? } else { character });
    }
    if plain.is_empty() { Err("a separator cannot be empty".to_owned()) } else { Ok(plain) }
}

/// The key and the value of a record as JSON text, where a schema could decode them.
#[derive(Debug, Default)]
pub(crate) struct Decoded {
    pub(crate) key: Option<String>,
    pub(crate) value: Option<String>,
}

/// Like [`write()`], with the decoded key and value. The `json` format has them in addition to the
/// original bytes, so that it stays lossless.
pub(crate) fn write_decoded(
    out: &mut impl Write,
    record: &RecordView<'_>,
    decoded: &Decoded,
    format: &Format,
    key_separator: Option<&str>,
) -> io::Result<()> {
    if *format != Format::Json {
        let key = decoded.key.as_deref().map(str::as_bytes).or(record.key);
        let value = decoded.value.as_deref().map(str::as_bytes).or(record.value);
        return write(out, &RecordView { key, value, ..*record }, format, key_separator);
    }
    // Splice the text in: parsing it again would reorder fields and round large numbers.
    let object = json_of(record).to_string();
    out.write_all(object.strip_suffix('}').unwrap_or_default().as_bytes())?;
    for (name, json) in [("decoded_key", &decoded.key), ("decoded_value", &decoded.value)] {
        if let Some(json) = json {
            write!(out, ",\"{name}\":{json}")?;
        }
    }
    out.write_all(b"}\n")
}

/// Writes one record.
pub(crate) fn write(
    out: &mut impl Write,
    record: &RecordView<'_>,
    format: &Format,
    key_separator: Option<&str>,
) -> io::Result<()> {
    match format {
        Format::Value => {
            if let Some(separator) = key_separator {
                out.write_all(record.key.unwrap_or_default())?;
                out.write_all(separator.as_bytes())?;
            }
            out.write_all(record.value.unwrap_or_default())?;
            out.write_all(b"\n")
        }
        Format::Raw => out.write_all(record.value.unwrap_or_default()),
        Format::Json => writeln!(out, "{}", json_of(record)),
        Format::Template(parts) => parts.iter().try_for_each(|it| write_part(out, record, it)),
    }
}

fn write_part(
    out: &mut impl Write,
    record: &RecordView<'_>,
    part: &TemplatePart,
) -> io::Result<()> {
    let length = |field: Option<&[u8]>| {
        field.map_or(-1, |bytes| i64::try_from(bytes.len()).unwrap_or(i64::MAX))
    };
    match part {
        TemplatePart::Text(text) => out.write_all(text.as_bytes()),
        TemplatePart::Topic => out.write_all(record.topic.as_bytes()),
        TemplatePart::Partition => write!(out, "{}", record.partition),
        TemplatePart::Offset => write!(out, "{}", record.offset),
        TemplatePart::Timestamp => write!(out, "{}", record.timestamp_ms),
        TemplatePart::Key => out.write_all(record.key.unwrap_or_default()),
        TemplatePart::Value => out.write_all(record.value.unwrap_or_default()),
        TemplatePart::KeyLength => write!(out, "{}", length(record.key)),
        TemplatePart::ValueLength => write!(out, "{}", length(record.value)),
        TemplatePart::Headers => {
            for (index, header) in record.headers.iter().enumerate() {
                if index > 0 {
                    out.write_all(b",")?;
                }
                out.write_all(header.key)?;
                out.write_all(b"=")?;
                out.write_all(header.value.unwrap_or_default())?;
            }
            Ok(())
        }
    }
}

fn json_of(record: &RecordView<'_>) -> Value {
    let headers: Vec<Value> = record
        .headers
        .iter()
        .map(|header| {
            json!({ "key": String::from_utf8_lossy(header.key), "value": json_bytes(header.value) })
        })
        .collect();
    json!({
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "timestamp": record.timestamp_ms,
        "key": json_bytes(record.key),
        "value": json_bytes(record.value),
        "headers": headers,
    })
}

/// Encodes UTF-8 as a JSON string and other bytes as `{"base64": ".."}`. This is lossless, and
/// `corelog produce --format json` accepts both.
fn json_bytes(bytes: Option<&[u8]>) -> Value {
    match bytes.map(|bytes| (bytes, std::str::from_utf8(bytes))) {
        None => Value::Null,
        Some((_, Ok(text))) => text.into(),
        Some((bytes, Err(_))) => json!({ "base64": base64::encode(bytes) }),
    }
}
