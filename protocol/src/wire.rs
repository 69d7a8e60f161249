//! The encoding and decoding of Kafka's primitive field types.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;
use crate::reader::{DecodeError, Reader};

mod length;
mod tag;

pub(crate) use length::{array_count, put_array_count, put_bytes_length, put_uvarint};
use length::{length, min_length, put_length, put_null};
pub(crate) use tag::{put_tag, put_tag_with};

/// A message's API version, and whether that version uses the flexible encoding (KIP-482).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version {
    /// The API's version.
    pub number: i16,
    /// Whether lengths are varints and every structure ends in a tag section.
    pub flexible: bool,
}

/// Why a message cannot be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// A field has a non-default value that this version cannot represent or safely drop.
    #[error("{field} cannot be encoded in version {version}")]
    NotInVersion {
        /// The field.
        field: &'static str,
        /// The version being encoded.
        version: i16,
    },
    /// A field is null in a version that needs a value.
    #[error("{field} cannot be null in version {version}")]
    NullInVersion {
        /// The field.
        field: &'static str,
        /// The version being encoded.
        version: i16,
    },
    /// A string, byte array or list exceeds the range of its length field.
    #[error("a length of {0} exceeds the maximum that the protocol can encode")]
    TooLong(usize),
    /// A list's actual length differs from its declared count.
    #[error("an array declared {announced} items, but {written} were written")]
    Miscounted {
        /// The number in the count field.
        announced: usize,
        /// The number of items written.
        written: usize,
    },
}

/// A type that can be encoded and decoded in every Kafka message version.
pub trait Wire<'a>: Sized {
    /// Reads one value; borrows text and bytes from the input.
    fn decode(from: &mut Reader<'a>, version: Version) -> Result<Self, DecodeError>;

    /// Appends the value.
    fn encode(&self, into: &mut Vec<u8>, version: Version) -> Result<(), EncodeError>;

    /// Appends the value as a tagged field. Differs from `encode` only for null structures.
    fn encode_tagged(&self, into: &mut Vec<u8>, version: Version) -> Result<(), EncodeError> {
        self.encode(into, version)
    }

    /// Whether this is a response whose first field is `throttle_time_ms` (KIP-219).
    fn begins_with_throttle_time(_version: Version) -> bool {
        false
    }

    /// Calls `visit` with every error code in the value, including `NONE`.
    #[inline]
    fn each_error_code(&self, _visit: &mut dyn FnMut(ErrorCode)) {}

    /// Returns the minimum encoded size in this version, used to bound array counts.
    fn min_bytes(version: Version) -> usize;

    /// Returns a sample value that differs from the default and from earlier samples.
    #[cfg(any(test, fuzzing))]
    fn sample(sampler: &mut crate::sample::Sampler, version: Version) -> Self;

    /// Returns the type's schema.
    #[cfg(test)]
    fn shape() -> crate::shape::Shape;
}

macro_rules! fixed {
    ($($ty:ty: $name:literal),*) => {$(
        impl Wire<'_> for $ty {
            #[inline]
            fn decode(from: &mut Reader<'_>, _version: Version) -> Result<Self, DecodeError> {
                Ok(Self::from_be_bytes(from.array()?))
            }
            #[inline]
            fn encode(&self, into: &mut Vec<u8>, _version: Version) -> Result<(), EncodeError> {
                into.extend_from_slice(&self.to_be_bytes());
                Ok(())
            }
            #[inline]
            fn min_bytes(_version: Version) -> usize {
                size_of::<Self>()
            }
            #[cfg(any(test, fuzzing))]
            fn sample(sampler: &mut crate::sample::Sampler, _version: Version) -> Self {
                sampler.number() as Self
            }
            #[cfg(test)]
            fn shape() -> crate::shape::Shape {
                crate::shape::Shape::Plain($name)
            }
        }
    )*};
}
fixed!(
    i8: "int8",
    i16: "int16",
    i32: "int32",
    i64: "int64",
    u16: "uint16",
    u32: "uint32",
    f64: "float64"
);

impl Wire<'_> for bool {
    #[inline]
    fn decode(from: &mut Reader<'_>, version: Version) -> Result<Self, DecodeError> {
        Ok(i8::decode(from, version)? != 0)
    }
    fn encode(&self, into: &mut Vec<u8>, version: Version) -> Result<(), EncodeError> {
        i8::from(*self).encode(into, version)
    }
    fn min_bytes(_version: Version) -> usize {
        1
    }
    #[cfg(any(test, fuzzing))]
    fn sample(sampler: &mut crate::sample::Sampler, _version: Version) -> Self {
        sampler.flag
    }
    #[cfg(test)]
    fn shape() -> crate::shape::Shape {
        crate::shape::Shape::Plain("bool")
    }
}

/// A UUID other than a topic id, such as a log directory id.
impl Wire<'_> for [u8; 16] {
    #[inline]
    fn decode(from: &mut Reader<'_>, _version: Version) -> Result<Self, DecodeError> {
        from.array()
    }
    fn encode(&self, into: &mut Vec<u8>, _version: Version) -> Result<(), EncodeError> {
        into.extend_from_slice(self);
        Ok(())
    }
    fn min_bytes(_version: Version) -> usize {
        16
    }
    #[cfg(any(test, fuzzing))]
    fn sample(sampler: &mut crate::sample::Sampler, _version: Version) -> Self {
        u128::from(sampler.number().unsigned_abs()).to_be_bytes()
    }
    #[cfg(test)]
    fn shape() -> crate::shape::Shape {
        crate::shape::Shape::Plain("uuid")
    }
}

impl Wire<'_> for TopicId {
    #[inline]
    fn decode(from: &mut Reader<'_>, _version: Version) -> Result<Self, DecodeError> {
        Ok(Self::new(from.array()?))
    }
    fn encode(&self, into: &mut Vec<u8>, _version: Version) -> Result<(), EncodeError> {
        into.extend_from_slice(&self.get());
        Ok(())
    }
    fn min_bytes(_version: Version) -> usize {
        16
    }
    #[cfg(any(test, fuzzing))]
    fn sample(sampler: &mut crate::sample::Sampler, version: Version) -> Self {
        Self::new(Wire::sample(sampler, version))
    }
    #[cfg(test)]
    fn shape() -> crate::shape::Shape {
        crate::shape::Shape::Plain("uuid")
    }
}

/// Unknown codes decode as [`ErrorCode::UnknownServerError`].
impl Wire<'_> for ErrorCode {
    #[inline]
    fn each_error_code(&self, visit: &mut dyn FnMut(ErrorCode)) {
        visit(*self);
    }
    #[inline]
    fn decode(from: &mut Reader<'_>, version: Version) -> Result<Self, DecodeError> {
        Ok(Self::from_wire(i16::decode(from, version)?))
    }
    fn encode(&self, into: &mut Vec<u8>, version: Version) -> Result<(), EncodeError> {
        self.code().encode(into, version)
    }
    fn min_bytes(_version: Version) -> usize {
        2
    }
    #[cfg(any(test, fuzzing))]
    fn sample(sampler: &mut crate::sample::Sampler, _version: Version) -> Self {
        let index = sampler.number().unsigned_abs() as usize % 100;
        Self::ALL[index + 2]
    }
    #[cfg(test)]
    fn shape() -> crate::shape::Shape {
        crate::shape::Shape::Plain("int16")
    }
}

impl<'a> Wire<'a> for Option<&'a str> {
    #[inline]
    fn decode(from: &mut Reader<'a>, version: Version) -> Result<Self, DecodeError> {
        match length::<i16>(from, version)? {
            Some(bytes) => from.text(bytes).map(Some),
            None => Ok(None),
        }
    }
    fn encode(&self, into: &mut Vec<u8>, version: Version) -> Result<(), EncodeError> {
        match self {
            Some(text) => text.encode(into, version)?,
            None => put_null::<i16>(into, version),
        }
        Ok(())
    }
    fn min_bytes(version: Version) -> usize {
        min_length::<i16>(version)
    }
    #[cfg(any(test, fuzzing))]
    fn sample(sampler: &mut crate::sample::Sampler, version: Version) -> Self {
        (!sampler.empty).then(|| Wire::sample(sampler, version))
    }
    #[cfg(test)]
    fn shape() -> crate::shape::Shape {
        crate::shape::Shape::Nullable(Box::new(<&str>::shape()))
    }
}

impl<'a> Wire<'a> for &'a str {
    #[inline]
    fn decode(from: &mut Reader<'a>, version: Version) -> Result<Self, DecodeError> {
        Option::<&str>::decode(from, version)?.ok_or(DecodeError::UnexpectedNull)
    }
    fn encode(&self, into: &mut Vec<u8>, version: Version) -> Result<(), EncodeError> {
        // The compact encoding could represent longer strings, but neither Corelog nor Kafka would
        // decode them.
        if i16::try_from(self.len()).is_err() {
            return Err(EncodeError::TooLong(self.len()));
        }
        put_length::<i16>(into, version, self.len())?;
        into.extend_from_slice(self.as_bytes());
        Ok(())
    }
    fn min_bytes(version: Version) -> usize {
        min_length::<i16>(version)
    }
    #[cfg(any(test, fuzzing))]
    fn sample(sampler: &mut crate::sample::Sampler, _version: Version) -> Self {
        sampler.text()
    }
    #[cfg(test)]
    fn shape() -> crate::shape::Shape {
        crate::shape::Shape::Plain("string")
    }
}

impl<'a> Wire<'a> for Option<&'a [u8]> {
    #[inline]
    fn decode(from: &mut Reader<'a>, version: Version) -> Result<Self, DecodeError> {
        length::<i32>(from, version)?.map(|count| from.take(count)).transpose()
    }
    fn encode(&self, into: &mut Vec<u8>, version: Version) -> Result<(), EncodeError> {
        put_bytes_length(into, version, self.map(<[u8]>::len))?;
        into.extend_from_slice(self.unwrap_or_default());
        Ok(())
    }
    fn min_bytes(version: Version) -> usize {
        min_length::<i32>(version)
    }
    #[cfg(any(test, fuzzing))]
    fn sample(sampler: &mut crate::sample::Sampler, version: Version) -> Self {
        (!sampler.empty).then(|| Wire::sample(sampler, version))
    }
    #[cfg(test)]
    fn shape() -> crate::shape::Shape {
        crate::shape::Shape::Nullable(Box::new(<&[u8]>::shape()))
    }
}

impl<'a> Wire<'a> for &'a [u8] {
    #[inline]
    fn decode(from: &mut Reader<'a>, version: Version) -> Result<Self, DecodeError> {
        Option::<&[u8]>::decode(from, version)?.ok_or(DecodeError::UnexpectedNull)
    }
    fn encode(&self, into: &mut Vec<u8>, version: Version) -> Result<(), EncodeError> {
        Some(*self).encode(into, version)
    }
    fn min_bytes(version: Version) -> usize {
        min_length::<i32>(version)
    }
    #[cfg(any(test, fuzzing))]
    fn sample(sampler: &mut crate::sample::Sampler, _version: Version) -> Self {
        sampler.text().as_bytes()
    }
    #[cfg(test)]
    fn shape() -> crate::shape::Shape {
        crate::shape::Shape::Plain("bytes")
    }
}

impl<'a, T: Wire<'a>> Wire<'a> for Option<Vec<T>> {
    fn each_error_code(&self, visit: &mut dyn FnMut(ErrorCode)) {
        self.iter().for_each(|items| items.each_error_code(visit));
    }
    #[inline]
    fn decode(from: &mut Reader<'a>, version: Version) -> Result<Self, DecodeError> {
        let Some(count) = array_count(from, version)? else {
            from.cap_next(crate::reader::Cap::default());
            return Ok(None);
        };
        from.claim(count, T::min_bytes(version), size_of::<T>())?;
        let mut items = Vec::with_capacity(count);
        for _ in 0..count {
            items.push(T::decode(from, version)?);
        }
        Ok(Some(items))
    }
    fn encode(&self, into: &mut Vec<u8>, version: Version) -> Result<(), EncodeError> {
        match self {
            Some(items) => items.encode(into, version)?,
            None => put_null::<i32>(into, version),
        }
        Ok(())
    }
    fn min_bytes(version: Version) -> usize {
        min_length::<i32>(version)
    }
    #[cfg(any(test, fuzzing))]
    fn sample(sampler: &mut crate::sample::Sampler, version: Version) -> Self {
        (!sampler.empty).then(|| Wire::sample(sampler, version))
    }
    #[cfg(test)]
    fn shape() -> crate::shape::Shape {
        crate::shape::Shape::Nullable(Box::new(Vec::<T>::shape()))
    }
}

impl<'a, T: Wire<'a>> Wire<'a> for Vec<T> {
    fn each_error_code(&self, visit: &mut dyn FnMut(ErrorCode)) {
        self.iter().for_each(|item| item.each_error_code(visit));
    }
    #[inline]
    fn decode(from: &mut Reader<'a>, version: Version) -> Result<Self, DecodeError> {
        Option::<Self>::decode(from, version)?.ok_or(DecodeError::UnexpectedNull)
    }
    fn encode(&self, into: &mut Vec<u8>, version: Version) -> Result<(), EncodeError> {
        put_array_count(into, version, self.len())?;
        for item in self {
            item.encode(into, version)?;
        }
        Ok(())
    }
    fn min_bytes(version: Version) -> usize {
        min_length::<i32>(version)
    }
    #[cfg(any(test, fuzzing))]
    fn sample(sampler: &mut crate::sample::Sampler, version: Version) -> Self {
        let count = sampler.items();
        (0..count).map(|_| T::sample(sampler, version)).collect()
    }
    #[cfg(test)]
    fn shape() -> crate::shape::Shape {
        crate::shape::Shape::Array(Box::new(T::shape()))
    }
}

/// Returns `one != other`. Lets macros infer the type of `other` from `one`.
pub(crate) fn differs<T: PartialEq>(one: &T, other: &T) -> bool {
    one != other
}

#[cfg(test)]
mod tests;
