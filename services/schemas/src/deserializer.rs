//! Converts keys and values that carry no schema id to JSON, in a format that the user names.

use std::fmt::Write;
use std::sync::Arc;

use crate::error::{Result, invalid_data};
use crate::json::{Json, java_double};
use crate::limits::{MAX_PAYLOAD_BYTES, WorkBudget, at_most};
use crate::{Parsed, Schema};

/// The format of a key or value. Numbers are big-endian, as Kafka's serializers write them.
#[derive(Clone, Debug)]
pub enum Deserializer {
    /// UTF-8.
    Text,
    /// Any bytes, as hexadecimal digits.
    Hex,
    /// A signed integer of 2 bytes.
    Int16,
    /// A signed integer of 4 bytes.
    Int32,
    /// A signed integer of 8 bytes.
    Int64,
    /// An IEEE 754 number of 4 bytes.
    Float,
    /// An IEEE 754 number of 8 bytes.
    Double,
    /// A UUID as 16 bytes, or as text.
    Uuid,
    /// From [`Deserializer::with_schema`]: a schema, and the Protobuf message indexes.
    Schema(Arc<Schema>, Vec<u8>),
}

impl Deserializer {
    /// The names that [`Self::named`] accepts, as a list for error messages.
    pub const NAMES: &str = "text, hex, int16, int32, int64, float, double, uuid";

    /// Returns the format with one of [`Self::NAMES`], or with Java's name of an integer type.
    pub fn named(name: &str) -> Option<Self> {
        Some(match name {
            "text" => Self::Text,
            "hex" => Self::Hex,
            "int16" | "short" => Self::Int16,
            "int32" | "int" => Self::Int32,
            "int64" | "long" => Self::Int64,
            "float" => Self::Float,
            "double" => Self::Double,
            "uuid" => Self::Uuid,
            _ => return None,
        })
    }

    /// Returns the format of plain Avro or Protobuf data, without Confluent's framing. `message` is
    /// as for [`Schema::encode`].
    ///
    /// # Errors
    /// The schema has no such message.
    pub fn with_schema(schema: Arc<Schema>, message: Option<&str>) -> Result<Self> {
        let prefix = match &schema.parsed {
            Parsed::Protobuf(protobuf) => protobuf.prefix(message)?,
            Parsed::Avro(_) | Parsed::Json(_) => Vec::new(),
        };
        Ok(Self::Schema(schema, prefix))
    }

    /// Converts `data` to JSON on one line. `steps` is as for [`Schema::decode_within`].
    ///
    /// # Errors
    /// The data does not have this format, or exceeds a limit.
    pub fn decode(&self, data: &[u8], steps: usize) -> Result<String> {
        at_most(data.len(), MAX_PAYLOAD_BYTES, "bytes in a record")?;
        WorkBudget::with_limit(steps).spend(data.len() / 4)?;
        Ok(match self {
            Self::Text => {
                Json::from(str::from_utf8(data).map_err(|it| invalid_data("", it))?).to_string()
            }
            Self::Hex => {
                let mut text = String::from('"');
                data.iter().for_each(|byte| _ = write!(text, "{byte:02x}"));
                text + "\""
            }
            Self::Int16 => i16::from_be_bytes(exactly(data)?).to_string(),
            Self::Int32 => i32::from_be_bytes(exactly(data)?).to_string(),
            Self::Int64 => i64::from_be_bytes(exactly(data)?).to_string(),
            Self::Float => match f32::from_be_bytes(exactly(data)?) {
                value if value.is_finite() => format!("{value:?}"),
                value => java_double(value.into()).to_string(),
            },
            Self::Double => java_double(f64::from_be_bytes(exactly(data)?)).to_string(),
            Self::Uuid => {
                let uuid = uuid::Uuid::try_parse_ascii(data)
                    .or_else(|_| exactly(data).map(uuid::Uuid::from_bytes));
                format!("\"{}\"", uuid?)
            }
            Self::Schema(schema, prefix) => {
                schema.decode_within(&[prefix, data].concat(), steps)?
            }
        })
    }
}

fn exactly<const N: usize>(data: &[u8]) -> Result<[u8; N]> {
    data.try_into()
        .ok()
        .ok_or_else(|| invalid_data("", format!("expected {N} bytes, found {}", data.len())))
}
