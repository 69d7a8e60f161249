//! How a record names its schema, in the wire format of Confluent's serializers.
//!
//! An id is the byte 0 and a big-endian int32, or the byte 1 and a 16-byte GUID. It is at the start
//! of the key or value, or in the header `__key_schema_id` or `__value_schema_id`.

use std::fmt;

use crate::batch::records::Headers;

/// The identity of a schema in a schema registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SchemaId {
    /// The number that the registry assigned.
    Number(i32),
    /// The MD5 digest of the schema.
    Guid([u8; 16]),
}

impl SchemaId {
    /// Splits `bytes` into an id and the remaining bytes; `None` if they do not start with an id.
    #[inline]
    pub fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        match bytes.split_first()? {
            (0, rest) => {
                let (id, rest) = rest.split_first_chunk()?;
                Some((Self::Number(i32::from_be_bytes(*id)), rest))
            }
            (1, rest) => rest.split_first_chunk().map(|(guid, rest)| (Self::Guid(*guid), rest)),
            _ => None,
        }
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(id) => write!(f, "schema id {id}"),
            Self::Guid(guid) => write!(f, "schema GUID {}", uuid::Uuid::from_bytes(*guid)),
        }
    }
}

/// A part of a record that can have a schema. Displays as `key` or `value`, which is also the
/// suffix of its subject under `TopicNameStrategy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordPart {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl RecordPart {
    /// The value of the last schema id header for this part. If there is one, deserializers take
    /// the id from it, and the key or value is bare data.
    #[inline]
    pub fn id_header<'a>(self, headers: &Headers<'a>) -> Option<&'a [u8]> {
        if headers.is_empty() {
            return None;
        }
        let name: &[u8] = match self {
            Self::Key => b"__key_schema_id",
            Self::Value => b"__value_schema_id",
        };
        headers.iter().filter(|header| header.key == name).last()?.value
    }
}

impl fmt::Display for RecordPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Key => "key",
            Self::Value => "value",
        })
    }
}
