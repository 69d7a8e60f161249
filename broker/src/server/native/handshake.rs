//! The native handshake (`Hello`): identifies the client, negotiates the version, and checks the
//! cluster id.

use protocol::ErrorCode;
use protocol::native::{VERSION, handshake};

use super::{NativeError, Request, frame_bytes_max};
use crate::partitions::response::EncodedResponse;

/// Handles the handshake. No other request is served until it succeeds.
pub(super) fn handle(request: &Request<'_>) -> Result<EncodedResponse, NativeError> {
    let hello = handshake::HandshakeRequest::read(&request.frame)?;
    if request.connection.has_handshake.get() {
        return Err(NativeError::rejected(ErrorCode::InvalidRequest, "a second hello"));
    }
    let shard = request.shard;
    let node = &shard.node;
    let version = check(&hello, &node.cluster_id)?;
    tracing::debug!(
        peer = %request.connection.peer,
        client_id = hello.client_id,
        software = hello.software_name,
        version = hello.software_version,
        "native client connected"
    );
    let response = handshake::HandshakeResponse {
        version,
        cluster_id: &node.cluster_id,
        broker_id: node.broker_id.get(),
        lane: lane(shard.id.index()),
        lanes: lane(shard.count()),
        frame_bytes_max: u32::try_from(frame_bytes_max(shard)).unwrap_or(u32::MAX),
        software_name: "corelog",
        software_version: env!("CARGO_PKG_VERSION"),
        formats_known: protocol::formats::NEWEST.unsigned_abs(),
        ..handshake::HandshakeResponse::default()
    };
    let response =
        request.encode_response(|correlation, encoder| response.encode(correlation, encoder))?;
    request.connection.has_handshake.set(true);
    request.connection.native_client_id.get_or_init(|| hello.client_id.into());
    request.connection.stats().set_client_id(hello.client_id);
    request.connection.stats().set_software(hello.software_name, hello.software_version);
    Ok(response)
}

/// Returns the negotiated version, or an error if there is none or the peer expects another
/// cluster.
pub(super) fn check(
    hello: &handshake::HandshakeRequest<'_>,
    cluster_id: &str,
) -> Result<u16, NativeError> {
    let Some(version) = hello.common_version(VERSION, VERSION) else {
        let message = format!(
            "this broker supports version {VERSION}, the client {} to {}",
            hello.version_min, hello.version_max
        );
        return Err(NativeError::rejected(ErrorCode::UnsupportedVersion, message));
    };
    match hello.cluster_id {
        Some(expected) if expected != cluster_id => Err(NativeError::rejected(
            ErrorCode::InconsistentClusterId,
            format!("this is cluster '{cluster_id}', not '{expected}'"),
        )),
        _ => Ok(version),
    }
}

/// Converts a shard index or count to its wire representation.
pub(super) fn lane(number: usize) -> u16 {
    u16::try_from(number).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests;
