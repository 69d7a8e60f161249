//! Runtime descriptions of wire types, used by tests to compare `message!` declarations with
//! Kafka's definitions.

use std::ops::{Bound, RangeBounds, RangeInclusive};

use crate::wire::{Version, Wire};

/// The schema of a wire type.
#[derive(Debug, Clone, PartialEq)]
pub enum Shape {
    /// A primitive type, by its Kafka name, such as `int32`.
    Plain(&'static str),
    /// A nullable type.
    Nullable(Box<Self>),
    /// A list.
    Array(Box<Self>),
    /// A structure: its regular fields in order, then its tagged fields.
    Struct(Vec<Field>),
}

/// A field of a structure.
#[derive(Debug, Clone, PartialEq)]
pub struct Field {
    /// The field's Rust name.
    pub name: &'static str,
    /// The field's type.
    pub shape: Shape,
    /// The versions that include the field.
    pub versions: RangeInclusive<i16>,
    /// The versions in which the field is nullable; `None` means the same as `versions`.
    pub nullable: Option<RangeInclusive<i16>>,
    /// The tag, for a tagged field.
    pub tag: Option<u32>,
    /// The default value in non-flexible encoding; empty for a non-null structure.
    pub default: Vec<u8>,
}

impl Field {
    /// A field whose default value is `default`.
    pub fn new<'a, T: Wire<'a>>(
        name: &'static str,
        default: &T,
        versions: RangeInclusive<i16>,
        nullable: Option<RangeInclusive<i16>>,
        tag: Option<u32>,
    ) -> Self {
        let shape = T::shape();
        let mut bytes = Vec::new();
        let version = Version { number: *versions.end(), flexible: false };
        default.encode(&mut bytes, version).expect("a default is short");
        let is_there = match &shape {
            Shape::Struct(_) => true,
            Shape::Nullable(shape) => matches!(**shape, Shape::Struct(_)) && bytes != [0xff],
            Shape::Plain(_) | Shape::Array(_) => false,
        };
        if is_there {
            bytes.clear();
        }
        Self { name, shape, versions, nullable, tag, default: bytes }
    }
}

/// Converts any version range to an inclusive one.
pub fn span(versions: &impl RangeBounds<i16>) -> RangeInclusive<i16> {
    let first = match versions.start_bound() {
        Bound::Included(first) => *first,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let last = match versions.end_bound() {
        Bound::Included(last) => *last,
        Bound::Excluded(after) => after - 1,
        Bound::Unbounded => i16::MAX,
    };
    first..=last
}
