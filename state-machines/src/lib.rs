//! The state machines of the group, transaction and share coordinators.
//!
//! Each machine takes a request and the current time, and returns the responses to send and the
//! records to write. It performs no I/O and reads no clock: `broker/src/coordinators` does both.
//! Most tests are text scenarios, which `scenario.rs` runs.
#![allow(rustdoc::private_intra_doc_links, reason = "module documentation describes the internals")]

/// Group membership and assignment, one module for each group protocol.
pub mod groups {
    pub mod classic;
    pub mod consumer;
    pub mod share;
    mod size;
    pub mod streams;
    mod subscribers;
    mod subscription;
}

/// The delivery state of the records of a share-partition (KIP-932).
pub mod shares {
    pub mod window;
}

/// The state of a transactional id (KIP-98, KIP-890).
pub mod transactions {
    pub mod transaction;
}

pub mod mirror;
pub mod pattern;
mod records;
#[cfg(test)]
mod scenario;

use runtime::Nanos;

pub use records::{Key, MIRRORED_HEADER, Records, TOPIC_ID_HEADER};

/// The current time on a shard, on both the monotonic clock and the wall clock.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// Monotonic time, used for timeouts.
    pub at: Nanos,
    /// Milliseconds since the Unix epoch, used for timestamps in records.
    pub wall_ms: i64,
}
