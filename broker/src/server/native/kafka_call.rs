//! Kafka requests tunneled over the native protocol.
//!
//! Brokers use them to verify transactions, write transaction markers, access share group state and
//! in-flight counts, and look up end offsets. Clients use them to administer topics, to find
//! their transaction coordinator and to end transactions.

use std::collections::BTreeSet;
use std::io;

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::add_partitions_to_txn::AddPartitionsToTxnRequest;
use protocol::kafka::delete_share_group_state::DeleteShareGroupStateRequest;
use protocol::kafka::describe_share_group_offsets::DescribeShareGroupOffsetsRequest;
use protocol::kafka::list_offsets::ListOffsetsRequest;
use protocol::kafka::offset_for_leader_epoch::OffsetForLeaderEpochRequest;
use protocol::kafka::read_share_group_state::ReadShareGroupStateRequest;
use protocol::kafka::share_group_describe::ShareGroupDescribeRequest;
use protocol::kafka::write_share_group_state::WriteShareGroupStateRequest;
use protocol::kafka::write_txn_markers::WriteTxnMarkersRequest;
use protocol::native::kafka_call::{KafkaCallRequest, KafkaCallResponse as Head};
use protocol::reader::{DecodeError, Reader};
use protocol::wire::{EncodeError, Version, Wire};
use runtime::Nanos;

use super::{NativeError, Request};
use crate::partitions::response::EncodedResponse;
use crate::server::kafka::{
    RequestError, add_partitions_to_txn, describe_share_group_offsets, is_tunneled, list_offsets,
    offset_for_leader_epoch, request_bytes_max, serve_tunneled, share_group_describe,
    share_group_state, write_txn_markers,
};
use crate::shard::membership;
use crate::shard::peers::FRESH_CALL_WINDOW;

/// Serves a tunneled request. The Kafka response body is the frame's payload.
pub(super) async fn handle(request: &Request<'_>) -> Result<EncodedResponse, NativeError> {
    let call = KafkaCallRequest::read(&request.frame)?;
    let now = request.shard.world.now();
    let idle = now.since(request.connection.last_call.replace(now));
    if call.api == membership::PROVE {
        return authenticate_broker(request, call);
    }
    let api = Api::new(call.api);
    let version = api.and_then(|api| api.version(call.version));
    let Some((api, version)) = api.zip(version) else { return Err(unknown(call)) };
    let (shard, body) = (request.shard, request.frame.payload());
    if is_tunneled(api) && !(api == Api::OffsetForLeaderEpoch && request.connection.is_broker()) {
        if body.len() > request_bytes_max(api) {
            let message = "the request exceeds the size limit of its API";
            return Err(NativeError::rejected(ErrorCode::InvalidRequest, message));
        }
        let body = request.bytes.slice_ref(body);
        let result = serve_tunneled(request.connection, (api, version), body).await;
        let to_error = |error: RequestError| {
            if matches!(error, RequestError::StaleConnection) {
                request.connection.client.cancel();
                return NativeError::rejected(ErrorCode::NetworkException, error.to_string());
            }
            NativeError::rejected(ErrorCode::InvalidRequest, error.to_string())
        };
        return wrap_response(request, version, &result.map_err(to_error)?);
    }
    let response = match api {
        Api::AddPartitionsToTxn => {
            let body: AddPartitionsToTxnRequest<'_> = decode(body, version)?;
            encode(
                &add_partitions_to_txn::respond(shard, &body, version.number, Nanos::ZERO).await,
                version,
            )?
        }
        Api::WriteTxnMarkers => {
            let body: WriteTxnMarkersRequest<'_> = decode(body, version)?;
            // Before transaction version 2, a delayed marker that its sender has already timed out
            // and resent would end the producer's next transaction.
            if idle > FRESH_CALL_WINDOW && body.markers.iter().any(|it| it.transaction_version < 2)
            {
                let message =
                    "this marker may have been delayed; send it again if it still applies";
                return Err(NativeError::rejected(ErrorCode::RequestTimedOut, message));
            }
            encode(&write_txn_markers::respond(shard, &body).await, version)?
        }
        Api::ListOffsets => {
            let body: ListOffsetsRequest<'_> = decode(body, version)?;
            encode(
                &list_offsets::respond(shard, &body, version.number, &BTreeSet::new()).await,
                version,
            )?
        }
        Api::OffsetForLeaderEpoch => {
            let body: OffsetForLeaderEpochRequest<'_> = decode(body, version)?;
            let rejected = BTreeSet::new();
            encode(&offset_for_leader_epoch::respond(shard, &body, &rejected).await, version)?
        }
        Api::ShareGroupDescribe => {
            let body: ShareGroupDescribeRequest<'_> = decode(body, version)?;
            encode(&share_group_describe::describe_states(shard, &body).await, version)?
        }
        Api::ReadShareGroupState => {
            let body: ReadShareGroupStateRequest<'_> = decode(body, version)?;
            encode(&share_group_state::read(shard, &body).await, version)?
        }
        Api::WriteShareGroupState => {
            let body: WriteShareGroupStateRequest<'_> = decode(body, version)?;
            encode(&share_group_state::write(shard, &body).await, version)?
        }
        Api::DescribeShareGroupOffsets => {
            let body: DescribeShareGroupOffsetsRequest<'_> = decode(body, version)?;
            encode(&describe_share_group_offsets::describe_in_flight(shard, &body).await, version)?
        }
        Api::DeleteShareGroupState => {
            let body: DeleteShareGroupStateRequest<'_> = decode(body, version)?;
            encode(&share_group_state::delete(shard, &body).await, version)?
        }
        _ => return Err(unknown(call)),
    };
    wrap_response(request, version, &response)
}

fn wrap_response(
    request: &Request<'_>,
    version: Version,
    response: &[u8],
) -> Result<EncodedResponse, NativeError> {
    let head = Head { version: version.number };
    let mut bytes =
        request.encode(|correlation, encoder| head.encode(response.len(), correlation, encoder))?;
    bytes.extend_from_slice(response);
    Ok(EncodedResponse::new(bytes))
}

/// Returns true if the call is allowed without authenticating as a broker.
pub(super) fn is_for_clients(request: &Request<'_>) -> Result<bool, NativeError> {
    let call = KafkaCallRequest::read(&request.frame)?;
    Ok(call.api == membership::PROVE || Api::new(call.api).is_some_and(is_tunneled))
}

/// Authenticates the peer as a broker: issues a challenge, then verifies the peer's proof.
fn authenticate_broker(
    request: &Request<'_>,
    call: KafkaCallRequest,
) -> Result<EncodedResponse, NativeError> {
    let connection = request.connection;
    let payload = match call.version {
        membership::CHALLENGE => {
            let none = |error: io::Error| {
                NativeError::rejected(ErrorCode::UnknownServerError, error.to_string())
            };
            let challenge = request.shard.world.secret().map_err(none)?;
            connection.challenge.set(Some(challenge));
            challenge.to_vec()
        }
        membership::PROOF => {
            let key = request.shard.view.image().member_key();
            let broker = request.shard.node.broker_id;
            // Each challenge can be used only once.
            let expected = key.zip(connection.challenge.take());
            let is_proven = expected.is_some_and(|(key, challenge)| {
                membership::is_proven(key, broker, &challenge, request.frame.payload())
            });
            if !is_proven {
                connection.client.cancel();
                tracing::warn!(peer = %connection.peer, "inter-broker authentication failed");
                let message = "the peer's key is not the cluster's key";
                return Err(NativeError::rejected(ErrorCode::ClusterAuthorizationFailed, message));
            }
            connection.broker_key.set(key);
            connection.stats().is_broker.set(true);
            Vec::new()
        }
        _ => return Err(unknown(call)),
    };
    let head = Head { version: call.version };
    let mut bytes =
        request.encode(|correlation, encoder| head.encode(payload.len(), correlation, encoder))?;
    bytes.extend_from_slice(&payload);
    Ok(EncodedResponse::new(bytes))
}

fn unknown(call: KafkaCallRequest) -> NativeError {
    let message = format!(
        "version {} of API {} is not supported on the native listener",
        call.version, call.api
    );
    NativeError::rejected(ErrorCode::UnsupportedVersion, message)
}

fn decode<'a, T: Wire<'a>>(body: &'a [u8], version: Version) -> Result<T, NativeError> {
    let to_error =
        |error: DecodeError| NativeError::rejected(ErrorCode::InvalidRequest, error.to_string());
    T::decode(&mut Reader::request(body), version).map_err(to_error)
}

fn encode<'a, T: Wire<'a>>(response: &T, version: Version) -> Result<Vec<u8>, NativeError> {
    let mut bytes = Vec::new();
    let to_error = |error: EncodeError| {
        NativeError::rejected(ErrorCode::UnknownServerError, error.to_string())
    };
    response.encode(&mut bytes, version).map_err(to_error)?;
    Ok(bytes)
}
