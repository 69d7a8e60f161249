//! Avro, Protobuf and JSON Schema for the schema registry: parsing, printing, compatibility checks
//! and conversion of record payloads to and from JSON. The crate performs no I/O.
//!
//! Start with [`Schema::parse`] and [`check_compatibility`]. Printed text and compatibility
//! results follow Confluent Schema Registry 8.3.
//!
//! Every function accepts untrusted input: its size, its nesting and the work it causes are bounded
//! (see [`limits`]), and a 2 MiB stack is sufficient. A call near the limits can still take
//! seconds, so do not make it on a shard or directly on an async executor.

mod avro;
mod compatibility;
mod decimal;
mod deserializer;
mod error;
mod json;
mod json_schema;
pub mod limits;
mod protobuf;
pub mod typed;

use std::fmt;
use std::str::FromStr;

pub use compatibility::{CompatibilityLevel, Direction, Incompatibility, check_compatibility};
pub use deserializer::Deserializer;
pub use error::Error;
use error::{Result, invalid, invalid_data, quote};
use limits::{MAX_PAYLOAD_BYTES, MAX_REFERENCE_BYTES, MAX_REFERENCES, MAX_SCHEMA_BYTES, at_most};

/// First byte of a record in Confluent's wire format.
const MAGIC_BYTE: u8 = 0;

/// A schema language. Parses from and displays as `AVRO`, `PROTOBUF` or `JSON`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SchemaType {
    /// Apache Avro 1.12; the default of the REST API.
    #[default]
    Avro,
    /// Protocol Buffers, `proto2` or `proto3`.
    Protobuf,
    /// JSON Schema, draft 4 to 2020-12. Draft 7 applies when `$schema` is absent.
    Json,
}

impl SchemaType {
    /// The value of `schemaType` in the REST API and in `_schemas`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Protobuf => "PROTOBUF",
            Self::Json => "JSON",
        }
    }
}

impl fmt::Display for SchemaType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for SchemaType {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        [Self::Avro, Self::Protobuf, Self::Json]
            .into_iter()
            .find(|known| known.as_str().eq_ignore_ascii_case(name))
            .ok_or_else(|| Error::UnknownSchemaType(quote(name)))
    }
}

/// A schema that another schema refers to. Both must be of the same type.
#[derive(Clone, Copy, Debug)]
pub struct Reference<'a> {
    /// The import path (Protobuf) or the URL in `$ref` (JSON Schema). Avro does not use it.
    pub name: &'a str,
    /// The text of the referenced schema.
    pub text: &'a str,
}

/// A parsed and validated schema, including everything it references. It is `Send` and `Sync`.
#[derive(Debug)]
pub struct Schema {
    text: String,
    parsed: Parsed,
    /// The bytes in the schema and its references.
    source_bytes: usize,
}

#[derive(Debug)]
enum Parsed {
    Avro(avro::AvroSchema),
    Protobuf(protobuf::ProtobufSchema),
    Json(json_schema::JsonSchema),
}

impl Schema {
    /// Parses a schema that a client submits. Protobuf may be `.proto` text or a
    /// `FileDescriptorProto` in base64.
    ///
    /// `references` holds the direct and the indirect references, each once and after the ones it
    /// depends on. Nothing is ever fetched. `google/protobuf/*`, `google/type/*` and `confluent/*`
    /// are built in.
    ///
    /// # Errors
    /// The schema or a reference is malformed, uses an undefined name or exceeds a limit.
    pub fn parse(kind: SchemaType, text: &str, references: &[Reference<'_>]) -> Result<Self> {
        let schema = Self::parse_stored(kind, text, references)?;
        // Comments are not stored, and an empty text could not be loaded again.
        if schema.text.trim().is_empty() {
            return Err(invalid("the schema is empty"));
        }
        schema.validate()?;
        Ok(schema)
    }

    /// Applies the checks for a new schema to a result of [`Schema::parse_stored`].
    ///
    /// # Errors
    /// An Avro name or default, or a Protobuf extension, is invalid.
    pub fn validate(&self) -> Result<()> {
        match &self.parsed {
            Parsed::Avro(avro) => avro.validate(),
            Parsed::Protobuf(protobuf) => protobuf.validate_extensions(),
            Parsed::Json(_) => Ok(()),
        }
    }

    /// Like [`Schema::parse`], but accepts the invalid Avro names and defaults and the Protobuf
    /// extensions that older registries stored. Use it for text from `_schemas` or a registry.
    ///
    /// # Errors
    /// The schema or a reference is malformed, uses an undefined name or exceeds a limit.
    pub fn parse_stored(
        kind: SchemaType,
        text: &str,
        references: &[Reference<'_>],
    ) -> Result<Self> {
        at_most(text.len(), MAX_SCHEMA_BYTES, "bytes in a schema")?;
        at_most(references.len(), MAX_REFERENCES, "references")?;
        let referenced: usize = references.iter().map(|it| it.name.len() + it.text.len()).sum();
        at_most(referenced, MAX_REFERENCE_BYTES, "bytes in referenced schemas")?;
        if text.trim().is_empty() {
            return Err(invalid("the schema is empty"));
        }
        let parsed = match kind {
            SchemaType::Avro => Parsed::Avro(avro::AvroSchema::parse(text, references)?),
            SchemaType::Protobuf => {
                Parsed::Protobuf(protobuf::ProtobufSchema::parse(text, references)?)
            }
            SchemaType::Json => Parsed::Json(json_schema::JsonSchema::parse(text, references)?),
        };
        Ok(Self { text: parsed.print(false)?, parsed, source_bytes: text.len() + referenced })
    }

    /// Builds now what the first call of [`Schema::decode`] would otherwise build. Returns an
    /// estimate of the schema's memory in bytes, without what [`Schema::encode`] adds.
    pub fn prepare(&self) -> usize {
        let descriptors = match &self.parsed {
            Parsed::Protobuf(schema) => schema.pool_bytes(),
            Parsed::Avro(_) | Parsed::Json(_) => 0,
        };
        32 * self.source_bytes + descriptors
    }

    /// The language of this schema.
    pub fn schema_type(&self) -> SchemaType {
        match self.parsed {
            Parsed::Avro(_) => SchemaType::Avro,
            Parsed::Protobuf(_) => SchemaType::Protobuf,
            Parsed::Json(_) => SchemaType::Json,
        }
    }

    /// The text that the registry stores, and from which it computes the GUID.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The text that the registry stores for a request with `normalize=true`: properties, fields
    /// and options are sorted, and Protobuf type names are fully qualified.
    ///
    /// # Errors
    /// The normalized text exceeds a limit.
    pub fn normalized_text(&self) -> Result<String> {
        self.parsed.print(true)
    }

    /// Whether a lookup of this schema in a subject finds `other`. The order of Avro properties and
    /// aliases is ignored; the other types need equal texts. The caller compares the references.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        if let (Parsed::Avro(a), Parsed::Avro(b)) = (&self.parsed, &other.parsed) {
            // Reordering keeps the length, which rules out most pairs without printing them.
            let is_reordered = || a.print(true).is_ok_and(|text| Ok(text) == b.print(true));
            return self.text.len() == other.text.len()
                && (self.text == other.text || is_reordered());
        }
        self.schema_type() == other.schema_type() && self.text == other.text
    }

    /// The text for `format=resolved`: Avro with its references written inline, as in a generated
    /// class. The other types are printed as usual. `normalize` is as in [`Self::normalized_text`].
    ///
    /// # Errors
    /// The inline form exceeds a limit.
    pub fn resolved(&self, normalize: bool) -> Result<String> {
        match &self.parsed {
            Parsed::Avro(schema) => schema.print_resolved(normalize),
            Parsed::Protobuf(_) | Parsed::Json(_) => self.parsed.print(normalize),
        }
    }

    /// The text for `format=serialized`: a `FileDescriptorProto` in base64 for Protobuf, and
    /// [`Schema::text`] for the other types.
    ///
    /// # Errors
    /// Building the descriptor exceeds a limit.
    pub fn serialized(&self) -> Result<String> {
        match &self.parsed {
            Parsed::Protobuf(schema) => schema.serialized(),
            Parsed::Avro(_) | Parsed::Json(_) => Ok(self.text.clone()),
        }
    }

    /// Converts a record body that was written with this schema to JSON on one line. `body` is what
    /// [`split_schema_id`] returns; for Protobuf it starts with the message indexes.
    ///
    /// 64-bit integers are exact JSON numbers. Avro bytes are strings with one character per byte,
    /// and a union value is wrapped as `{"type": value}` only if the union has several branches
    /// besides `null`. Protobuf follows its JSON mapping, with the field names of the schema.
    /// Decimals are exact JSON numbers; dates, times, timestamps and UUIDs are strings.
    ///
    /// # Errors
    /// The body is truncated, malformed, followed by other bytes or exceeds a limit.
    pub fn decode(&self, body: &[u8]) -> Result<String> {
        self.decode_within(body, limits::MAX_RECORD_STEPS)
    }

    /// Like [`Schema::decode`], with a limit of `steps` in place of
    /// [`MAX_RECORD_STEPS`](limits::MAX_RECORD_STEPS). It excludes the work of [`Schema::prepare`].
    ///
    /// # Errors
    /// As [`Schema::decode`].
    pub fn decode_within(&self, body: &[u8], steps: usize) -> Result<String> {
        at_most(body.len(), MAX_PAYLOAD_BYTES, "bytes in a record")?;
        let budget = limits::WorkBudget::with_limit(steps);
        budget.spend(body.len() / 4)?;
        match &self.parsed {
            Parsed::Avro(schema) => schema.decode(body, &budget),
            Parsed::Protobuf(schema) => schema.decode(body, &budget),
            Parsed::Json(_) => {
                let text = str::from_utf8(body).map_err(|error| invalid_data("", error))?;
                Ok(json::parse_data(text)?.to_string())
            }
        }
    }

    /// Returns a record with placeholder values, as JSON on one line for [`Schema::encode`]. That
    /// of a JSON Schema may violate constraints such as patterns.
    ///
    /// # Errors
    /// `message` is undefined, or the record would be very large or endless.
    pub fn sample(&self, message: Option<&str>) -> Result<String> {
        let sample = match &self.parsed {
            Parsed::Avro(schema) => schema.sample(),
            Parsed::Protobuf(schema) => schema.sample(message),
            Parsed::Json(schema) => schema.sample(),
        };
        Ok(sample?.to_string())
    }

    /// Validates `json` and converts it to a complete record payload: the magic byte, `id` as a
    /// big-endian int32, the message indexes for Protobuf, and the data.
    ///
    /// `json` has the form that [`Schema::decode`] returns; Avro's standard JSON encoding is also
    /// accepted, except for the bytes of decimals and UUIDs, and fields with a default may be
    /// omitted. A value is never rounded to its logical type. `message` names the Protobuf message,
    /// with or without the package; `None` selects the first. The other types ignore it.
    ///
    /// # Errors
    /// `json` is malformed, does not match the schema or exceeds a limit; `message` is undefined.
    pub fn encode(&self, id: i32, json: &str, message: Option<&str>) -> Result<Vec<u8>> {
        at_most(json.len(), MAX_PAYLOAD_BYTES, "bytes in a record")?;
        let value = json::parse_data(json)?;
        let mut payload = vec![MAGIC_BYTE];
        payload.extend(id.to_be_bytes());
        match &self.parsed {
            Parsed::Avro(schema) => schema.encode(&value, &mut payload)?,
            Parsed::Protobuf(schema) => schema.encode(value, message, &mut payload)?,
            Parsed::Json(schema) => schema.encode(&value, &mut payload)?,
        }
        at_most(payload.len(), MAX_PAYLOAD_BYTES, "bytes in a record")?;
        Ok(payload)
    }
}

impl Parsed {
    fn print(&self, normalize: bool) -> Result<String> {
        let text = match self {
            Self::Avro(schema) => schema.print(normalize)?,
            Self::Protobuf(schema) => schema.print(normalize)?,
            Self::Json(schema) => schema.print(normalize),
        };
        // The printed text is stored, so it must be within the limits of the parser too.
        at_most(text.len(), MAX_SCHEMA_BYTES, "bytes in a printed schema")?;
        Ok(text)
    }
}

/// Splits a record key or value in Confluent's wire format into the schema id and the body.
///
/// # Errors
/// The payload is shorter than five bytes or does not start with the magic byte 0.
pub fn split_schema_id(payload: &[u8]) -> Result<(i32, &[u8])> {
    match payload.split_first_chunk::<5>() {
        Some((&[MAGIC_BYTE, id @ ..], body)) => Ok((i32::from_be_bytes(id), body)),
        _ => Err(Error::MissingSchemaId),
    }
}

/// Reads a zigzag varint, as used by Avro and by the Protobuf message indexes.
#[inline(always)]
fn read_zigzag(input: &mut &[u8]) -> Option<i64> {
    let raw = prost_reflect::prost::encoding::decode_varint(input).ok()?;
    Some((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed())
}

fn write_zigzag(value: i64, out: &mut Vec<u8>) {
    let raw = ((value << 1) ^ (value >> 63)).cast_unsigned();
    prost_reflect::prost::encoding::encode_varint(raw, out);
}
