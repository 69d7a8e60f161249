//! Commands and replies in bytes, as brokers and coordinators send them to each other.
//!
//! `version: u8 | kind: u8 | fields`, written like the fields of metadata records. One value has one form.

mod command;
mod reply;
#[cfg(test)]
mod tests;

use crate::fields::{DecodeError, Field, Fields};

/// The largest command or reply: a few times what a request that touches 10,000 partitions needs.
pub const COMMAND_BYTES_MAX: usize = 4 << 20;
const _: () = assert!(COMMAND_BYTES_MAX <= protocol::native::PAYLOAD_BYTES_MAX);

/// The version in which every kind is written today.
const VERSION: u8 = 0;

/// Gives structs their fields in order.
macro_rules! structs {
    ($($type:ident { $($field:ident),* })*) => {$(
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                let Self { $($field),* } = self;
                $($field.put(out);)*
            }

            fn take(fields: &mut Fields<'_>, _name: &'static str) -> Result<Self, DecodeError> {
                Ok(Self { $($field: fields.take(stringify!($field))?),* })
            }
        }
    )*};
}

/// Gives enums a number for each variant, and the fields behind it.
macro_rules! variants {
    ($type:ident: $($tag:literal $variant:ident $(($($item:ident),*))? $({ $($field:ident),* })?;)*) => {
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $(($($item),*))? $({ $($field),* })? => {
                        out.push($tag);
                        $($($item.put(out);)*)?
                        $($($field.put(out);)*)?
                    })*
                }
            }

            fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
                match fields.array(name)? {
                    $([$tag] => Ok(Self::$variant
                        $(($(fields.take(stringify!($item))?),*))?
                        $({ $($field: fields.take(stringify!($field))?),* })?
                    ),)*
                    _ => Err(DecodeError::Invalid(name)),
                }
            }
        }
    };
}

use {structs, variants};

/// Appends one command or reply.
fn encode<T: Field>(value: &T, out: &mut Vec<u8>) {
    out.push(VERSION);
    value.put(out);
}

/// Reads one command or reply that fills `bytes` exactly. Kinds are numbered from 1 to `newest`.
fn decode<T: Field>(bytes: &[u8], newest: u8) -> Result<T, DecodeError> {
    if bytes.len() > COMMAND_BYTES_MAX {
        return Err(DecodeError::TooLong(bytes.len()));
    }
    let mut fields = Fields::new(bytes);
    let [version, kind] = fields.array("head")?;
    if !(1..=newest).contains(&kind) {
        return Err(DecodeError::UnknownKind(kind));
    }
    if version > VERSION {
        return Err(DecodeError::NewerVersion { kind, version, known: VERSION });
    }
    let mut fields = Fields::new(&bytes[1..]);
    let value = fields.take("kind")?;
    fields.end()?;
    Ok(value)
}
