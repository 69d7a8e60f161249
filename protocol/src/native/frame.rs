//! A native frame: a fixed-size prefix, a verified header and an opaque payload.
//!
//! ```text
//!  at bytes prefix, little-endian
//!   0     4 frame length: prefix, header and payload
//!   4     2 kind
//!   6     2 flags: bit 0 marks a response
//!   8     8 correlation id: a response repeats its request's
//!  16     4 header length, a multiple of 8
//!  20     4 CRC-32C of the 20 bytes before it and of the header
//!  24       header (FlatBuffers), then payload
//! ```
//! The checksum covers only prefix and header; batches in the payload have their own checksums.

use std::mem::offset_of;

use flatbuffers::{Follow, Verifiable, VerifierOptions, root_with_opts};
use thiserror::Error;
use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::crc::{crc32c, crc32c_append};
use crate::error_code::ErrorCode;

/// The size of the frame prefix, in bytes.
pub const PREFIX_BYTES: usize = 24;
/// The maximum frame size, in bytes.
pub const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The maximum header size in bytes: a quarter of the maximum frame.
pub const HEADER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The payload size in bytes that always fits, even with the largest header.
pub const PAYLOAD_BYTES_MAX: usize = FRAME_BYTES_MAX - HEADER_BYTES_MAX - PREFIX_BYTES;
/// The maximum number of FlatBuffers tables in a header.
pub const TABLES_MAX: usize = 4_096;
/// The maximum nesting depth of FlatBuffers tables.
pub const DEPTH_MAX: usize = 16;
/// The maximum length of a list of partitions, batches or topics in a request.
pub const ENTRIES_MAX: usize = 4_096;

const HEADER_ALIGNMENT: usize = 8;
const FLAG_RESPONSE: u16 = 1;
/// Limits a header's apparent size, which counts shared data once per reference, to this multiple
/// of the frame size.
const APPARENT_SIZE_FACTOR: usize = 4;

const _: () = assert!(PREFIX_BYTES.is_multiple_of(HEADER_ALIGNMENT));
const _: () = assert!(HEADER_BYTES_MAX.is_multiple_of(HEADER_ALIGNMENT));

/// The frame prefix in wire layout.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct Prefix {
    pub(super) frame_bytes: U32,
    pub(super) kind: U16,
    pub(super) flags: U16,
    pub(super) correlation: U64,
    pub(super) header_bytes: U32,
    pub(super) crc: U32,
}

const CRC_AT: usize = offset_of!(Prefix, crc);
const _: () = assert!(size_of::<Prefix>() == PREFIX_BYTES);
const _: () = assert!(offset_of!(Prefix, kind) == 4);
const _: () = assert!(offset_of!(Prefix, flags) == 6);
const _: () = assert!(offset_of!(Prefix, correlation) == 8);
const _: () = assert!(offset_of!(Prefix, header_bytes) == 16);
const _: () = assert!(CRC_AT == 20);

impl Prefix {
    /// Computes the checksum of this prefix and `header`.
    pub(super) fn checksum(&self, header: &[u8]) -> u32 {
        crc32c_append(crc32c(&self.as_bytes()[..CRC_AT]), header)
    }
}

macro_rules! kinds {
    ($($number:literal $name:ident: $about:literal;)*) => {
        /// The message type of a frame. A request and its response have the same kind.
        ///
        /// Numbers 64 to 95 are reserved for replication (replica fetch, epoch end offsets, ISR
        /// changes), 96 to 127 for the controller (broker registration and heartbeats, metadata
        /// snapshots and deltas), 128 to 159 for Raft, and 160 to 191 for groups and transactions.
        /// Numbers 36 and 48 to 52 are retired.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u16)]
        pub enum Kind {
            $(
                #[doc = $about]
                $name = $number,
            )*
        }

        impl Kind {
            /// All kinds that this release supports.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the kind with this number, or `None` if it is not supported.
            pub const fn new(number: u16) -> Option<Self> {
                match number {
                    $($number => Some(Self::$name),)*
                    _ => None,
                }
            }
        }
    };
}

kinds! {
    0 Error: "The response to a request of any kind that failed as a whole.";
    1 Hello: "The handshake: the first frame in each direction.";
    16 Metadata: "Describes the cluster, its brokers and topics.";
    32 Produce: "Appends the record batches in the payload.";
    33 Fetch: "Reads record batches, returned in the response payload.";
    34 ListOffsets: "Looks up the earliest offset, the latest offset, or the offset for a timestamp.";
    35 InitProducer: "Assigns an id and epoch to an idempotent or transactional producer.";
    64 ReplicaFetch: "Reports a follower's progress and fetches new batches, returned in the response payload.";
    97 Heartbeat: "A broker's heartbeat to the controller.";
    98 Follow: "Fetches metadata records for a broker, returned in the response payload.";
    99 Decide: "A command for the controller; the payloads are the command and the reply.";
    128 Raft: "One Raft message between coordinators; has no response.";
    129 SnapshotPiece: "Fetches a piece of a coordinator's snapshot, returned in the response payload.";
    130 Identify: "Exchanges identities between coordinators.";
    131 Quorum: "Describes or changes the members of the quorum.";
    160 KafkaCall: "A tunneled Kafka request; the payloads are the request and response bodies.";
}

impl Kind {
    /// Returns the kind's number in the frame prefix.
    pub const fn number(self) -> u16 {
        self as u16
    }
}

/// Why a native frame or message could not be decoded or encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum FrameError {
    /// The lengths in the prefix are inconsistent or exceed a limit.
    #[error("frame size {frame_bytes} and header size {header_bytes} are not a valid combination")]
    Size { frame_bytes: u32, header_bytes: u32 },
    /// The input length differs from the declared frame length.
    #[error("got {actual_bytes} bytes for a frame of {frame_bytes} bytes")]
    Incomplete { frame_bytes: usize, actual_bytes: usize },
    /// The checksum does not match: the frame is corrupt or belongs to another protocol.
    #[error("the frame's CRC-32C is {computed:#010x}, but its prefix declares {declared:#010x}")]
    Checksum { declared: u32, computed: u32 },
    /// An unknown flag is set.
    #[error("frame flags {flags:#06x} are unknown")]
    Flags { flags: u16 },
    /// The kind is not supported. The receiver sends an error response and continues.
    #[error("frame kind {number} is unknown")]
    UnknownKind { number: u16, correlation: u64 },
    /// The frame's kind or direction is not the expected one.
    #[error("expected a frame of kind {expected:?}, but received {actual:?}")]
    WrongKind { expected: Kind, actual: Kind },
    /// The header is not a valid FlatBuffer of its kind.
    #[error("the header of a {kind:?} frame is malformed")]
    Header { kind: Kind },
    /// A header field has an invalid value.
    #[error("the header of a {kind:?} frame is invalid: {what}")]
    Field { kind: Kind, what: &'static str },
    /// The message is too large to encode in a frame.
    #[error("{bytes} bytes exceed the maximum frame size")]
    TooLarge { bytes: usize },
}

impl FrameError {
    /// Whether the connection must be closed because later frames cannot be trusted. Otherwise the
    /// peer gets [`Self::code`] and the connection stays open.
    pub const fn is_fatal(self) -> bool {
        match self {
            Self::Size { .. }
            | Self::Incomplete { .. }
            | Self::Checksum { .. }
            | Self::Flags { .. }
            | Self::Header { .. } => true,
            Self::UnknownKind { .. }
            | Self::WrongKind { .. }
            | Self::Field { .. }
            | Self::TooLarge { .. } => false,
        }
    }

    /// Returns the error code to send to the peer.
    pub const fn code(self) -> ErrorCode {
        match self {
            Self::UnknownKind { .. } => ErrorCode::UnsupportedVersion,
            Self::Checksum { .. } => ErrorCode::CorruptMessage,
            Self::TooLarge { .. } => ErrorCode::MessageTooLarge,
            Self::Size { .. }
            | Self::Incomplete { .. }
            | Self::Flags { .. }
            | Self::WrongKind { .. }
            | Self::Header { .. }
            | Self::Field { .. } => ErrorCode::InvalidRequest,
        }
    }
}

/// A complete frame with a validated prefix. The header is verified when it is decoded as a
/// message.
#[derive(Debug, Clone, Copy)]
pub struct Frame<'a> {
    kind: Kind,
    response: bool,
    correlation: u64,
    header: &'a [u8],
    payload: &'a [u8],
}

/// Returns the size of the frame at the start of `bytes`, or `None` if the prefix is incomplete.
///
/// Call this before reading further, so that no more than `frame_bytes_max` is buffered.
///
/// # Errors
/// [`FrameError::Size`] if the lengths are inconsistent or exceed the limit.
pub fn frame_size(bytes: &[u8], frame_bytes_max: usize) -> Result<Option<usize>, FrameError> {
    let Ok((prefix, _)) = Prefix::ref_from_prefix(bytes) else { return Ok(None) };
    let size = FrameError::Size {
        frame_bytes: prefix.frame_bytes.get(),
        header_bytes: prefix.header_bytes.get(),
    };
    let frame_bytes = usize::try_from(prefix.frame_bytes.get()).map_err(|_too_large| size)?;
    let header_bytes = usize::try_from(prefix.header_bytes.get()).map_err(|_too_large| size)?;
    let possible = frame_bytes <= frame_bytes_max.min(FRAME_BYTES_MAX)
        && header_bytes <= HEADER_BYTES_MAX
        && header_bytes.is_multiple_of(HEADER_ALIGNMENT)
        && header_bytes > 0
        && PREFIX_BYTES + header_bytes <= frame_bytes;
    if possible { Ok(Some(frame_bytes)) } else { Err(size) }
}

/// Returns the payload offset of the frame at the start of `bytes`, or `None` if the prefix is
/// incomplete.
pub fn payload_at(bytes: &[u8]) -> Option<usize> {
    let (prefix, _) = Prefix::ref_from_prefix(bytes).ok()?;
    PREFIX_BYTES.checked_add(usize::try_from(prefix.header_bytes.get()).ok()?)
}

impl<'a> Frame<'a> {
    /// Parses `bytes` as exactly one frame.
    ///
    /// # Errors
    /// Fails if the lengths, checksum, flags or kind are invalid. See [`FrameError::is_fatal`] for
    /// how to proceed.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, FrameError> {
        let incomplete =
            |frame_bytes| FrameError::Incomplete { frame_bytes, actual_bytes: bytes.len() };
        let frame_bytes =
            frame_size(bytes, FRAME_BYTES_MAX)?.ok_or_else(|| incomplete(PREFIX_BYTES))?;
        if frame_bytes != bytes.len() {
            return Err(incomplete(frame_bytes));
        }
        let (prefix, rest) =
            Prefix::ref_from_prefix(bytes).map_err(|_short| incomplete(PREFIX_BYTES))?;
        // `frame_size` has checked that the header fits in the frame.
        let (header, payload) = rest.split_at(prefix.header_bytes.get() as usize);
        let (declared, computed) = (prefix.crc.get(), prefix.checksum(header));
        if declared != computed {
            return Err(FrameError::Checksum { declared, computed });
        }
        let flags = prefix.flags.get();
        if flags & !FLAG_RESPONSE != 0 {
            return Err(FrameError::Flags { flags });
        }
        let (number, correlation) = (prefix.kind.get(), prefix.correlation.get());
        let kind = Kind::new(number).ok_or(FrameError::UnknownKind { number, correlation })?;
        Ok(Self { kind, response: flags & FLAG_RESPONSE != 0, correlation, header, payload })
    }

    /// Returns the frame's message type.
    pub const fn kind(&self) -> Kind {
        self.kind
    }

    /// Whether the frame is a response.
    pub const fn is_response(&self) -> bool {
        self.response
    }

    /// Returns the correlation id.
    pub const fn correlation(&self) -> u64 {
        self.correlation
    }

    /// Returns the payload that follows the header.
    pub const fn payload(&self) -> &'a [u8] {
        self.payload
    }

    /// Verifies the header and views it as `T`.
    pub(super) fn table<T>(&self, expected: Kind, response: bool) -> Result<T::Inner, FrameError>
    where
        T: Follow<'a> + Verifiable + 'a,
    {
        if self.kind != expected || self.response != response {
            return Err(FrameError::WrongKind { expected, actual: self.kind });
        }
        let options = VerifierOptions {
            max_depth: DEPTH_MAX,
            max_tables: TABLES_MAX,
            max_apparent_size: APPARENT_SIZE_FACTOR
                * (PREFIX_BYTES + self.header.len() + self.payload.len()),
            ignore_missing_null_terminator: false,
        };
        root_with_opts::<T>(&options, self.header)
            .map_err(|_trace| FrameError::Header { kind: self.kind })
    }

    /// Returns the error for an invalid header field.
    pub(super) const fn invalid_field(&self, what: &'static str) -> FrameError {
        FrameError::Field { kind: self.kind, what }
    }

    /// Rejects a list with more than `ENTRIES_MAX` entries.
    pub(super) fn check_entry_count(&self, entries: usize) -> Result<(), FrameError> {
        if entries <= ENTRIES_MAX { Ok(()) } else { Err(self.invalid_field("too many entries")) }
    }
}

/// Returns the prefix flags for a request or a response.
pub(super) const fn flags(response: bool) -> u16 {
    if response { FLAG_RESPONSE } else { 0 }
}

/// Returns the padding needed to align a header.
pub(super) const fn padding(header_bytes: usize) -> usize {
    header_bytes.next_multiple_of(HEADER_ALIGNMENT) - header_bytes
}
