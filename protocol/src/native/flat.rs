//! Codecs for the messages whose fields are those of their FlatBuffers table.

use flatbuffers::WIPOffset;

use super::encoder::Builder;

/// Converts a field of a message to and from its table's field.
pub(super) trait Field {
    /// The argument of the table's builder.
    type Written;
    /// The result of the table's accessor.
    type Read;

    fn write(self, builder: &mut Builder) -> Self::Written;
    fn read(value: Self::Read) -> Self;
}

macro_rules! scalars {
    ($($scalar:ty)*) => {$(
        impl Field for $scalar {
            type Written = Self;
            type Read = Self;

            fn write(self, _builder: &mut Builder) -> Self {
                self
            }

            fn read(value: Self) -> Self {
                value
            }
        }
    )*};
}

scalars!(bool i16 u16 i32 u32 i64 u64);

impl Field for Option<&str> {
    type Written = Option<WIPOffset<&'static str>>;
    type Read = Self;

    fn write(self, builder: &mut Builder) -> Self::Written {
        self.map(|text| builder.create_string(text))
    }

    fn read(value: Self) -> Self {
        value
    }
}

impl Field for &str {
    type Written = Option<WIPOffset<&'static str>>;
    type Read = Option<Self>;

    fn write(self, builder: &mut Builder) -> Self::Written {
        Some(self).write(builder)
    }

    fn read(value: Option<Self>) -> Self {
        value.unwrap_or_default()
    }
}

/// Defines an encoding and a decoding method inside an `impl<'a>` block. The arguments are their
/// names, the direction and kind of the frame, and the generated table with its fields. A message
/// with a payload names the parameter for the payload's size. `then` validates a decoded message.
macro_rules! codec {
    (
        $encode:ident $(($payload_bytes:ident))?, $read:ident: $direction:ident $kind:ident,
        $table:ident($args:ident { $($field:ident),* $(,)? }) $(, then $validate:path)?
    ) => {
        /// Encodes the frame up to its payload, which the caller sends if the message has one.
        ///
        /// # Errors
        /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
        pub fn $encode<'e>(
            &self,
            $($payload_bytes: usize,)?
            correlation: u64,
            encoder: &'e mut Encoder,
        ) -> Result<&'e [u8], FrameError> {
            encoder.$direction(Kind::$kind, correlation, 0 $(+ $payload_bytes)?, |builder| {
                let fields = generated::$args { $($field: Field::write(self.$field, builder)),* };
                generated::$table::create(builder, &fields)
            })
        }

        /// Decodes the message from the frame's header.
        ///
        /// # Errors
        /// Fails if the frame has another kind or direction, or is malformed.
        pub fn $read(frame: &Frame<'a>) -> Result<Self, FrameError> {
            let is_response = stringify!($direction) == "response";
            let table = frame.table::<generated::$table<'a>>(Kind::$kind, is_response)?;
            if stringify!($($payload_bytes)?).is_empty() {
                super::parts::no_payload(frame)?;
            }
            Ok(Self { $($field: Field::read(table.$field())),* })
                $(.and_then(|message| $validate(message, frame)))?
        }
    };
}

pub(super) use codec;
