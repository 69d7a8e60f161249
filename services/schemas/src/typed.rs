//! Reads records as typed values for the columns of a table. `docs/user/iceberg.md` lists the type
//! that each type of the three schema languages becomes.

use std::borrow::Cow;
use std::sync::Arc;

use prost_reflect::MessageDescriptor;
use serde::{Deserialize, Serialize};

use crate::error::{Result, invalid, invalid_data};
use crate::limits::{MAX_PAYLOAD_BYTES, WorkBudget, at_most};
use crate::{Parsed, Schema, avro, json_schema, protobuf};

/// Fields without children in one record type.
pub const MAX_LEAVES: usize = 1000;
/// Digits of a [`ValueType::Decimal`].
pub const DECIMAL_DIGITS: u8 = 38;
/// Identities of one field.
pub const MAX_IDENTITIES: usize = 8;
pub(crate) const MAX_FIELD_NAME_BYTES: usize = 255;
/// Values below this nesting are [`ValueType::Json`].
const MAX_DEPTH: usize = 16;
/// The steps for one [`Datum`], which allows a million in a record.
pub(crate) const DATUM_STEPS: usize = 16;
/// The steps for one value of type [`ValueType::Json`], which allow 16 MB of text.
pub(crate) const JSON_STEPS: usize = 1_000_000;

/// The type of a field. Every field can also be null, except the key of a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ValueType {
    /// True or false.
    Boolean,
    /// A signed integer of 32 bits. Those of schemas are read as [`Self::Long`].
    Int,
    /// A signed integer of 64 bits.
    Long,
    /// IEEE 754, 32 bits.
    Float,
    /// IEEE 754, 64 bits.
    Double,
    /// [`DECIMAL_DIGITS`] digits, of which this many follow the point.
    Decimal(u8),
    /// UTF-8.
    String,
    /// JSON text, for values that no other type can hold.
    Json,
    /// Any bytes.
    Binary,
    /// Days since 1970-01-01, in 32 bits.
    Date,
    /// Microseconds since 1970-01-01 00:00, without a time zone.
    Timestamp,
    /// Microseconds since the Unix epoch.
    TimestampTz,
    /// Has at least one child.
    Struct,
    /// Has the child `element`.
    List,
    /// Has the children `key` and `value`.
    Map,
}

/// A field of a record type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    /// The name in the schema.
    pub name: String,
    /// What identifies the field in other versions of the schema: first its name or its Protobuf
    /// number, and then its aliases.
    pub identities: Vec<String>,
    /// The type.
    pub kind: ValueType,
    /// The fields of a struct, list or map.
    pub children: Vec<Field>,
}

/// A value of a [`Field`].
#[derive(Clone, Debug, PartialEq)]
pub enum Datum<'a> {
    /// No value.
    Null,
    /// A boolean.
    Boolean(bool),
    /// An integer, date or timestamp.
    Integer(i64),
    /// A float or double.
    Real(f64),
    /// The unscaled value of a decimal.
    Decimal(i128),
    /// A string, JSON text or binary value.
    Bytes(Cow<'a, [u8]>),
    /// The fields of a struct, the elements of a list, or the keys and values of a map in turn. The
    /// keys of a map are distinct.
    Nested(Vec<Datum<'a>>),
}

impl From<String> for Datum<'_> {
    fn from(text: String) -> Self {
        Self::Bytes(text.into_bytes().into())
    }
}

impl<'a> From<&'a [u8]> for Datum<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        Self::Bytes(bytes.into())
    }
}

/// Converts nanoseconds to microseconds, rounding down.
pub(crate) fn microseconds(nanos: i128) -> Result<Datum<'static>> {
    let micros = match i64::try_from(nanos) {
        // A division of 128 bits is slow.
        Ok(nanos) => Some(nanos.div_euclid(1000)),
        Err(_) => i64::try_from(nanos.div_euclid(1000)).ok(),
    };
    micros.map(Datum::Integer).ok_or_else(|| invalid_data("", "the time is out of range"))
}

impl Field {
    /// Returns a field that its name identifies.
    pub fn new(name: &str, kind: ValueType, children: Vec<Self>) -> Self {
        Self { name: name.to_owned(), identities: vec![name.to_owned()], kind, children }
    }
}

/// Bounds the expansion of a schema, whose named types can be recursive or be used many times.
pub(crate) struct Expansion<T> {
    ancestors: Vec<T>,
    leaves: usize,
}

impl<T: PartialEq> Expansion<T> {
    pub(crate) fn new() -> Self {
        Self { ancestors: Vec::new(), leaves: 0 }
    }

    pub(crate) fn leaf(&mut self, name: &str, kind: ValueType) -> Result<Field> {
        self.leaves += 1;
        at_most(self.leaves, MAX_LEAVES, "columns")?;
        at_most(name.len(), MAX_FIELD_NAME_BYTES, "bytes in a field name")?;
        Ok(Field::new(name, kind, Vec::new()))
    }

    /// Expands the type `id`. It becomes JSON if it is recursive, too deep or empty.
    pub(crate) fn nested(
        &mut self,
        id: T,
        name: &str,
        kind: ValueType,
        children: impl FnOnce(&mut Self) -> Result<Vec<Field>>,
    ) -> Result<Field> {
        at_most(name.len(), MAX_FIELD_NAME_BYTES, "bytes in a field name")?;
        if self.ancestors.len() < MAX_DEPTH && !self.ancestors.contains(&id) {
            self.ancestors.push(id);
            let children = children(self)?;
            self.ancestors.pop();
            if !children.is_empty() {
                return Ok(Field::new(name, kind, children));
            }
        }
        self.leaf(name, ValueType::Json)
    }
}

pub(crate) fn with_aliases(mut field: Field, aliases: &[String]) -> Field {
    let aliases = aliases.iter().take(MAX_IDENTITIES - 1);
    field.identities.extend(aliases.filter(|it| it.len() <= MAX_FIELD_NAME_BYTES).cloned());
    field
}

/// Reads the records of one schema, or of one message of a Protobuf schema.
pub struct RecordReader {
    schema: Arc<Schema>,
    root: Field,
    format: Format,
}

enum Format {
    Avro(avro::typed::LogicalTypes),
    Protobuf(MessageDescriptor),
    Json,
}

impl Schema {
    /// Removes the message indexes that follow the id of a Protobuf schema from `input`, and
    /// returns them. The other types have none.
    ///
    /// # Errors
    /// The indexes are malformed.
    pub fn take_message_indexes(&self, input: &mut &[u8]) -> Result<Vec<usize>> {
        let Parsed::Protobuf(_) = self.parsed else { return Ok(Vec::new()) };
        protobuf::data::read_indexes(input)
            .ok_or_else(|| invalid_data("", "the message indexes are malformed"))
    }
}

impl RecordReader {
    /// `message` is from [`Schema::take_message_indexes`].
    ///
    /// # Errors
    /// There is no such message, or it has more than [`MAX_LEAVES`] fields or a very long name.
    pub fn new(schema: Arc<Schema>, message: &[usize]) -> Result<Self> {
        let (root, format) = match &schema.parsed {
            Parsed::Avro(avro) => {
                let types = avro::typed::LogicalTypes::of(avro);
                (types.root(avro)?, Format::Avro(types))
            }
            Parsed::Protobuf(protobuf) => {
                let message = protobuf.message_at(message)?;
                (protobuf::typed::root(&message)?, Format::Protobuf(message))
            }
            Parsed::Json(json) => (json.root_field()?, Format::Json),
        };
        Ok(Self { schema, root, format })
    }

    /// The fields of a record. A value that is no record has the one field `value`.
    pub fn fields(&self) -> &[Field] {
        match self.root.kind {
            ValueType::Struct => &self.root.children,
            _ => std::slice::from_ref(&self.root),
        }
    }

    /// Returns how many bytes of `body` [`Self::read`] would parse as JSON, for a memory limit.
    pub fn json_bytes(&self, body: &[u8]) -> usize {
        let is_parsed = matches!(self.format, Format::Json) && body.len() <= MAX_PAYLOAD_BYTES;
        if is_parsed { body.len() } else { 0 }
    }

    /// Returns one value for each of [`Self::fields`]. `body` has no schema id and no indexes.
    ///
    /// # Errors
    /// The body is malformed or exceeds a limit, or a value does not fit the type of its field.
    pub fn read<'a>(&'a self, body: &'a [u8]) -> Result<Vec<Datum<'a>>> {
        at_most(body.len(), MAX_PAYLOAD_BYTES, "bytes in a record")?;
        let (root, budget) = (&self.root, &WorkBudget::for_record());
        let value = match (&self.format, &self.schema.parsed) {
            (Format::Avro(types), Parsed::Avro(avro)) => types.read(avro, root, body, budget)?,
            (Format::Avro(_), _) => return Err(invalid("the schema is not Avro")),
            (Format::Protobuf(message), _) => protobuf::typed::read(message, root, body, budget)?,
            (Format::Json, _) => json_schema::typed::read(root, body, budget)?,
        };
        Ok(match (root.kind, value) {
            (ValueType::Struct, Datum::Nested(values)) => values,
            (ValueType::Struct, _) => vec![Datum::Null; root.children.len()],
            (_, value) => vec![value],
        })
    }
}
