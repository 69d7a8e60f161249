//! The field encoding of metadata on the wire and on disk.
//!
//! Integers are big-endian, a string is `length: u32 | UTF-8`, a list is `count: u32 | items`, and
//! an optional value is `present: u8 (0 or 1) | value`. Every value has exactly one encoding. Each
//! length is checked against the remaining input before allocating, and every item takes at least
//! one byte.

use protocol::{BrokerId, ErrorCode, LeaderEpoch, PartitionIndex, TopicId, TopicPartition};

use super::image::ConfigMap;

/// Why a metadata record, command or reply could not be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The kind is unknown; a newer release wrote it.
    #[error(
        "metadata kind {0} is unknown: a newer version of Corelog wrote the data; upgrade this node"
    )]
    UnknownKind(u8),
    /// The version is too high; a newer release wrote it.
    #[error(
        "metadata of kind {kind} has version {version}, but this release supports only versions up to {known}; upgrade this node"
    )]
    NewerVersion {
        /// The kind.
        kind: u8,
        /// The version it was written in.
        version: u8,
        /// The highest version that this release supports.
        known: u8,
    },
    /// The input ends inside the named field.
    #[error("the encoded metadata is truncated in the {0}")]
    Truncated(&'static str),
    /// Extra bytes follow the last field.
    #[error("{0} unexpected bytes follow the last metadata field")]
    TrailingBytes(usize),
    /// The named field has an invalid value.
    #[error("the {0} is invalid")]
    Invalid(&'static str),
    /// The input exceeds the size limit.
    #[error("encoded metadata of {0} bytes exceeds the size limit")]
    TooLong(usize),
}

/// The maximum number of items in a list. A decoded item can be many times its encoded size.
pub(crate) const ITEMS_MAX: usize = 1 << 20;

/// A cursor over the undecoded input.
pub(super) struct Fields<'a> {
    left: &'a [u8],
}

impl<'a> Fields<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { left: bytes }
    }

    /// Checks that all input has been consumed.
    pub(super) fn end(self) -> Result<(), DecodeError> {
        if self.left.is_empty() { Ok(()) } else { Err(DecodeError::TrailingBytes(self.left.len())) }
    }

    pub(super) fn take<T: Field>(&mut self, name: &'static str) -> Result<T, DecodeError> {
        T::take(self, name)
    }

    pub(super) fn array<const N: usize>(
        &mut self,
        name: &'static str,
    ) -> Result<[u8; N], DecodeError> {
        let (taken, left) =
            self.left.split_first_chunk::<N>().ok_or(DecodeError::Truncated(name))?;
        self.left = left;
        Ok(*taken)
    }

    /// Reads a length and checks that it does not exceed the remaining input.
    fn count(&mut self, name: &'static str) -> Result<usize, DecodeError> {
        let count = u32::from_be_bytes(self.array(name)?) as usize;
        if count > self.left.len() { Err(DecodeError::Truncated(name)) } else { Ok(count) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.left.is_empty()
    }

    /// Decodes the output of [`put_bytes`].
    pub(super) fn bytes(&mut self, name: &'static str) -> Result<&'a [u8], DecodeError> {
        let length = self.count(name)?;
        let (taken, left) =
            self.left.split_at_checked(length).ok_or(DecodeError::Truncated(name))?;
        self.left = left;
        Ok(taken)
    }

    fn text(&mut self, name: &'static str) -> Result<String, DecodeError> {
        let text = std::str::from_utf8(self.bytes(name)?);
        text.map(str::to_owned).map_err(|_not_utf8| DecodeError::Invalid(name))
    }
}

/// A value with exactly one binary encoding. List items must encode to at least one byte.
pub(super) trait Field: Sized {
    /// Appends the value's bytes.
    fn put(&self, out: &mut Vec<u8>);
    /// Decodes the next value. `name` identifies the field in errors.
    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError>;
}

macro_rules! numbers {
    ($($number:ident)*) => {$(
        impl Field for $number {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend(self.to_be_bytes());
            }

            fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
                fields.array(name).map(Self::from_be_bytes)
            }
        }
    )*};
}

numbers! { u8 i8 i16 u16 i32 u32 i64 u64 }

/// Implements `Field` for id types whose `new` validates the number.
macro_rules! ids {
    ($($id:ident)*) => {$(
        impl Field for $id {
            fn put(&self, out: &mut Vec<u8>) {
                self.get().put(out);
            }

            fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
                Self::new(fields.take(name)?).ok_or(DecodeError::Invalid(name))
            }
        }
    )*};
}

ids! { BrokerId LeaderEpoch PartitionIndex }

impl Field for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        match fields.array(name)? {
            [0] => Ok(false),
            [1] => Ok(true),
            _ => Err(DecodeError::Invalid(name)),
        }
    }
}

impl Field for [u8; 16] {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self);
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        fields.array(name)
    }
}

impl Field for TopicId {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.get());
    }

    /// Accepts the zero id; callers reject it where it is not allowed.
    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        fields.array(name).map(Self::new)
    }
}

impl Field for TopicPartition {
    fn put(&self, out: &mut Vec<u8>) {
        self.topic.put(out);
        self.index.put(out);
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        Ok(Self { topic: fields.take(name)?, index: fields.take(name)? })
    }
}

impl Field for ErrorCode {
    fn put(&self, out: &mut Vec<u8>) {
        self.code().put(out);
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        Self::new(fields.take(name)?).ok_or(DecodeError::Invalid(name))
    }
}

impl Field for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.as_bytes());
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        fields.text(name)
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        fields.take::<bool>(name)?.then(|| fields.take(name)).transpose()
    }
}

impl<T: Field> Field for Box<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (**self).put(out);
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        fields.take(name).map(Self::new)
    }
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_count(out, self.len());
        for item in self {
            item.put(out);
        }
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        let count = fields.count(name)?;
        if count > ITEMS_MAX {
            return Err(DecodeError::Invalid(name));
        }
        // Grow as items are decoded instead of preallocating, because the count is untrusted.
        (0..count).map(|_| fields.take(name)).collect()
    }
}

impl Field for ConfigMap {
    fn put(&self, out: &mut Vec<u8>) {
        put_count(out, self.len());
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        let pairs: Vec<(String, String)> = fields.take(name)?;
        // Require sorted keys, so that each map has one encoding.
        if pairs.is_sorted_by(|before, next| before.0 < next.0) {
            Ok(pairs.into_iter().collect())
        } else {
            Err(DecodeError::Invalid(name))
        }
    }
}

impl<T: Field, U: Field> Field for (T, U) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        Ok((fields.take(name)?, fields.take(name)?))
    }
}

impl<T: Field, U: Field, V: Field> Field for (T, U, V) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
        self.2.put(out);
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        Ok((fields.take(name)?, fields.take(name)?, fields.take(name)?))
    }
}

/// Appends `length: u32 | bytes`. Unlike a list, it can have any length.
pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.extend(bytes);
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    let count = u32::try_from(count).expect("encoded data is bounded by one request or batch");
    out.extend(count.to_be_bytes());
}
