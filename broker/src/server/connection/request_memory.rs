//! Selects the memory budget that a large request counts against.
//!
//! Producers hold request memory until the followers report their records as stored, so those
//! reports must not wait for that memory.

use runtime::sync::Semaphore;

use super::Connection;
use crate::shard::peers::is_broker_name;

/// A broker's requests up to this size do not compete with those of clients. It is enough for a
/// follower's positions in about 70,000 partitions.
const BROKER_REQUEST_BYTES_MAX: usize = 4 << 20;

/// Returns the budget for a request of `frame_bytes`, or `None` if it needs none.
pub(super) fn select(connection: &Connection, frame_bytes: usize) -> Option<&Semaphore> {
    let shard = &connection.shard;
    // Without authorization, brokers do not authenticate. Any client can use a broker's name, so
    // such requests still need a limit.
    let is_named_as_broker = || {
        shard.config.authorization.is_none()
            && connection.native_client_id.get().is_some_and(|it| is_broker_name(it))
    };
    match frame_bytes <= BROKER_REQUEST_BYTES_MAX {
        true if connection.is_broker() => None,
        true if is_named_as_broker() => Some(&shard.network.peer_request_memory),
        _ => Some(&shard.network.request_memory),
    }
}
