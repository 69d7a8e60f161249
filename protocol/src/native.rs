//! The native protocol: frames with FlatBuffers headers, used by brokers, coordinators and the Rust
//! client. See `docs/internals/native-protocol.md`.
//!
//! ```text
//! frame_size ──▶ Frame::parse ──▶ ProduceRequestView::read ──▶ entries and their batches
//! buffer until    validates        verifies the header and     borrowed from the frame
//! complete        lengths, CRC     the payload length
//!
//! ProduceRequest { .. }.encode(correlation, &mut encoder) ──▶ head; send the payload after it
//! ```
//! Every message is encoded from a plain struct. Flat messages decode to that struct and messages
//! with lists decode to a view, so decoding does not allocate. The generated code is private to
//! this module.

mod encoder;
mod flat;
mod frame;
#[expect(
    clippy::all,
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    clippy::semicolon_if_nothing_returned,
    clippy::undocumented_unsafe_blocks,
    clippy::unwrap_used,
    elided_lifetimes_in_paths,
    unsafe_code,
    unused_lifetimes,
    unreachable_pub,
    reason = "written by flatc; reads are unchecked because the verifier ran before"
)]
mod generated;
mod parts;

pub mod cluster;
pub mod error_response;
pub mod fetch;
pub mod handshake;
pub mod kafka_call;
pub mod metadata;
pub mod offsets;
pub mod produce;
pub mod producer;
pub mod quorum;
pub mod raft;
pub mod replica;
#[cfg(any(test, fuzzing))]
pub mod visit;

pub use encoder::Encoder;
pub use frame::{
    DEPTH_MAX, ENTRIES_MAX, FRAME_BYTES_MAX, Frame, FrameError, HEADER_BYTES_MAX, Kind,
    PAYLOAD_BYTES_MAX, PREFIX_BYTES, TABLES_MAX, frame_size, payload_at,
};

/// The native protocol version of this release.
pub const VERSION: u16 = 1;

#[cfg(test)]
mod tests;
