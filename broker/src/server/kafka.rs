//! The Kafka protocol: dispatches each request by API key to its handler.
//!
//! As in Kafka, a request is handled completely before the next one on its connection starts.
//! Produce and offset commit are exceptions: handling ends once their order is fixed, and the
//! response is sent once they are durable. Later requests that could observe a commit wait for it.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use protocol::frame::PREFIX_BYTES;
use protocol::kafka::header::{HeaderError, peek_client_id};
use protocol::kafka::produce::walk::ProduceWalk;
use protocol::kafka::{Api, RequestHeader};
use protocol::reader::Reader;
use protocol::wire::Version;
use runtime::Nanos;

use crate::partitions::response::EncodedResponse;
use crate::server::connection::{CloseReason, Connection, RequestOutcome};
use crate::server::pending::PendingResponse;
use crate::server::sasl_session::{self, SaslSession};
use crate::shard::latency::trace::ApiId;
use crate::shard::metrics::Count;
use crate::shard::metrics::apis::AnyApi;

pub(crate) use request::{Request, RequestError};

mod list_response;
mod renew_delegation_token;
mod request;

// One module per API; [`serve`] below maps API keys to modules.
mod add_offsets_to_txn;
pub(in crate::server) mod add_partitions_to_txn;
mod add_raft_voter;
mod alter_client_quotas;
mod alter_configs;
mod alter_partition_reassignments;
mod alter_replica_log_dirs;
mod alter_share_group_offsets;
mod alter_user_scram_credentials;
mod api_versions;
mod brokers;
mod consumer_group_describe;
mod consumer_group_heartbeat;
mod create_acls;
mod create_delegation_token;
mod create_partitions;
mod create_topics;
mod delegation_tokens;
mod delete_acls;
mod delete_groups;
mod delete_records;
mod delete_share_group_offsets;
mod delete_topics;
mod describe_acls;
mod describe_client_quotas;
mod describe_cluster;
mod describe_configs;
mod describe_delegation_token;
mod describe_groups;
mod describe_log_dirs;
mod describe_producers;
mod describe_quorum;
pub(in crate::server) mod describe_share_group_offsets;
mod describe_topic_partitions;
mod describe_transactions;
mod describe_user_scram_credentials;
mod elect_leaders;
mod end_txn;
mod expire_delegation_token;
mod fetch;
mod find_coordinator;
mod get_telemetry_subscriptions;
mod heartbeat;
mod incremental_alter_configs;
mod init_producer_id;
mod inspect;
mod join_group;
mod leave_group;
mod list_config_resources;
mod list_groups;
pub(in crate::server) mod list_offsets;
mod list_partition_reassignments;
mod list_transactions;
mod metadata;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
pub(in crate::server) mod offset_for_leader_epoch;
pub(in crate::server) mod produce;
mod purge_topic;
mod push_telemetry;
mod remove_raft_voter;
mod restore_tiered_topic;
mod restore_topic;
mod rotate_cluster_key;
mod sasl_authenticate;
mod sasl_handshake;
mod share_acknowledge;
mod share_fetch;
pub(in crate::server) mod share_group_describe;
mod share_group_heartbeat;
pub(in crate::server) mod share_group_state;
mod streams_group_describe;
mod streams_group_heartbeat;
mod sync_group;
mod txn_offset_commit;
mod unregister_broker;
mod unregister_controller;
mod update_features;
pub(in crate::server) mod write_txn_markers;

/// How often an unsupported request is logged for one client id, API and version.
const UNSUPPORTED_LOG_INTERVAL: Duration = Duration::from_secs(60 * 60);
const LOGGED_CLIENT_ID_BYTES_MAX: usize = 256;

/// The largest request of an API other than Produce. Handlers copy and compare its strings without
/// yielding. Those with the higher limit consist of numbers or of opaque bytes.
pub(in crate::server) const fn request_bytes_max(api: Api) -> usize {
    match api {
        Api::Fetch | Api::ShareFetch | Api::ShareAcknowledge | Api::SyncGroup => 16 << 20,
        _ => 4 << 20,
    }
}

/// Removes duplicate names, so that a small request that repeats a name cannot cause a huge
/// response.
fn dedup_names<'a>(names: &[&'a str]) -> Vec<&'a str> {
    let mut seen = BTreeSet::new();
    names.iter().copied().filter(|name| seen.insert(*name)).collect()
}

/// Writes the length prefix of a response whose record slices total `more_bytes`.
pub(crate) fn with_length(mut bytes: Vec<u8>, more_bytes: usize) -> Vec<u8> {
    let length = bytes.len() - 4 + more_bytes;
    let length = i32::try_from(length).expect("a response is far below 2 GiB");
    bytes[..4].copy_from_slice(&length.to_be_bytes());
    bytes
}

/// Returns the position of the first records in a produce request, if `front`, the start of its
/// frame, is long enough to determine it.
pub(crate) fn records_at(front: &[u8]) -> Option<usize> {
    let mut reader = Reader::request(front.get(PREFIX_BYTES..)?);
    let header = RequestHeader::decode(&mut reader).ok()?;
    if header.api != Api::Produce {
        return None;
    }
    let body_at = front.len() - reader.left_bytes();
    Some(body_at + ProduceWalk::first_records_at(reader, header.version)?)
}

/// Returns true if the length-prefixed frame is an ApiVersions request.
pub(crate) fn is_api_versions(frame: &[u8]) -> bool {
    let key = Api::ApiVersions.key().to_be_bytes();
    frame.get(PREFIX_BYTES..).is_some_and(|header| header.starts_with(&key))
}

/// Handles one frame without its length prefix.
pub(crate) async fn handle(
    connection: &Rc<Connection>,
    frame: Bytes,
    arrived: Nanos,
) -> RequestOutcome {
    if let Some(sasl_session) = &connection.sasl_session {
        sasl_session.detect_raw_gssapi(&frame, connection);
        if sasl_session.is_raw() {
            return Box::pin(sasl_session::handle_raw(sasl_session, connection, &frame)).await;
        }
    }
    let mut reader = Reader::request(&frame);
    let decoded = RequestHeader::decode(&mut reader);
    let body_at = frame.len() - reader.left_bytes();
    let shard = &connection.shard;
    match decoded {
        Ok(header) => {
            let RequestHeader { api, version, correlation_id, client_id } = header;
            connection.stats().on_header(api, version.number, client_id.unwrap_or_default());
            shard.metrics.apis.request(AnyApi::Kafka(api));
            connection.tracer.identify(ApiId::of_kafka(api), correlation_id, client_id);
            let client_quotas = connection.client_quotas(client_id.unwrap_or_default());
            if let Some(client_quotas) = &client_quotas {
                client_quotas.begin(arrived);
            }
            if !matches!(api, Api::OffsetCommit | Api::Produce | Api::Heartbeat) {
                connection.wait_for_commits().await;
            }
            if api == Api::Produce {
                if shard.has_too_many_deferred(frame.len()) {
                    Box::pin(shard.wait_for_deferred()).await;
                }
                if shard.delays_producers() {
                    shard.wait_for_capacity().await;
                }
            } else if frame.len() > request_bytes_max(api) {
                return RequestOutcome::reject("the request exceeds the size limit of its API");
            }
            let sasl_session = connection
                .sasl_session
                .as_ref()
                .filter(|sasl_session| sasl_session.intercepts(api, arrived));
            let shard = Rc::clone(shard);
            let (caller, client) = (connection.caller(), Rc::clone(&connection.client));
            let request = Request {
                shard,
                api,
                version,
                correlation_id,
                frame,
                body_at,
                caller,
                client,
                client_quotas,
            };
            if let Some(sasl_session) = sasl_session {
                return Box::pin(authenticate(connection, sasl_session, &request)).await;
            }
            if api == Api::Produce && produce::is_transactional(&request) {
                // The request may have to wait for the transaction coordinator, and later requests
                // must wait for it.
                let authorizer = request.authorizer();
                let read_at = connection.read_at.get();
                return Box::pin(produce::handle_transactional(request, authorizer, read_at)).await;
            }
            if api == Api::Produce && produce::needs_preparation(&request) {
                let authorizer = request.authorizer();
                return Box::pin(produce::prepare_and_handle(request, authorizer)).await;
            }
            if api == Api::OffsetCommit && request.is_large() {
                let authorizer = request.authorizer();
                return Box::pin(offset_commit::handle_large(request, authorizer)).await;
            }
            serve(request).await
        }
        Err(HeaderError::UnsupportedVersion { api: Api::ApiVersions, head }) => {
            connection.tracer.identify(
                ApiId::of_kafka(Api::ApiVersions),
                head.correlation_id,
                None,
            );
            respond(api_versions::unknown_version(head.correlation_id))
        }
        Err(HeaderError::Malformed(_)) => {
            RequestOutcome::reject("the request header cannot be decoded")
        }
        Err(error) => reject_unsupported(connection, &frame, &error),
    }
}

/// Closes the connection, as Kafka does. Clients retry without naming the cause, so the log line
/// identifies the client, but only once.
#[cold]
fn reject_unsupported(
    connection: &Connection,
    frame: &[u8],
    error: &HeaderError,
) -> RequestOutcome {
    connection.shard.metrics.add(Count::UnsupportedRequests, 1);
    let client_id = peek_client_id(frame).unwrap_or_default();
    let client_id = &client_id[..client_id.floor_char_boundary(LOGGED_CLIENT_ID_BYTES_MAX)];
    let api_and_version = frame.first_chunk::<4>();
    connection.stats().set_client_id(client_id);
    connection.stats().set_close_reason(&format!("unsupported request: {error}"));
    if connection.may_log((client_id, api_and_version), UNSUPPORTED_LOG_INTERVAL) {
        let user = connection.caller().principal.to_string();
        tracing::warn!(
            peer = %connection.peer,
            user,
            client_id,
            %error,
            "unsupported request; the connection is closed and the client may need an upgrade"
        );
    }
    RequestOutcome::Close(CloseReason::Reported)
}

/// Returns true for the Kafka APIs that native clients send wrapped in native frames, because
/// native equivalents would be identical: transaction control, topic administration and the
/// detection of a truncation.
pub(in crate::server) const fn is_tunneled(api: Api) -> bool {
    matches!(api, Api::FindCoordinator | Api::InitProducerId | Api::TxnOffsetCommit | Api::EndTxn)
        || matches!(api, Api::CreateTopics | Api::DeleteTopics | Api::CreatePartitions)
        || matches!(api, Api::DescribeConfigs | Api::IncrementalAlterConfigs | Api::DeleteRecords)
        || matches!(api, Api::OffsetForLeaderEpoch)
}

/// Serves a tunneled Kafka request, given its body, and returns the response body.
pub(in crate::server) async fn serve_tunneled(
    connection: &Connection,
    (api, version): (Api, Version),
    body: Bytes,
) -> Result<Vec<u8>, RequestError> {
    let request = Request {
        shard: Rc::clone(&connection.shard),
        api,
        version,
        correlation_id: 0,
        frame: body,
        body_at: 0,
        caller: connection.caller(),
        client: Rc::clone(&connection.client),
        client_quotas: connection.native_client_quotas(),
    };
    request.shard.metrics.apis.request(AnyApi::Kafka(api));
    let authorizer = request.authorizer();
    let response = match api {
        Api::InitProducerId => init_producer_id::handle(&request, &authorizer).await,
        Api::TxnOffsetCommit => txn_offset_commit::handle(&request, &authorizer).await,
        Api::EndTxn => end_txn::handle(&request, &authorizer).await,
        Api::CreateTopics => create_topics::handle(&request, &authorizer).await,
        Api::DeleteTopics => delete_topics::handle(&request, &authorizer).await,
        Api::CreatePartitions => create_partitions::handle(&request, &authorizer).await,
        Api::DescribeConfigs => describe_configs::handle(&request, &authorizer).await,
        Api::IncrementalAlterConfigs => {
            incremental_alter_configs::handle(&request, &authorizer).await
        }
        Api::DeleteRecords => delete_records::handle(&request, &authorizer).await,
        Api::OffsetForLeaderEpoch => offset_for_leader_epoch::handle(&request, &authorizer).await,
        _ => find_coordinator::handle(&request, &authorizer).await,
    };
    Ok(response?.into_head().split_off(request.response_header().len()))
}

/// Routes a SASL request, or one that requires authentication first, to the SASL session.
async fn authenticate(
    connection: &Connection,
    sasl_session: &SaslSession,
    request: &Request,
) -> RequestOutcome {
    let body = &request.frame[request.body_at..];
    let message =
        sasl_session::SaslRequest { connection, api: request.api, version: request.version, body };
    match sasl_session::handle(sasl_session, &message).await {
        Err(reason) => RequestOutcome::Close(reason),
        Ok(reply) => {
            let mut bytes = request.response_header();
            bytes.extend_from_slice(&reply.body);
            reply.handled(EncodedResponse::new(with_length(bytes, 0)))
        }
    }
}

/// Dispatches each API to the `handle` function of its module and defines [`SERVED`].
///
/// Each handler receives the authorizer as a parameter, so the compiler warns if one ignores it;
/// only APIs marked `free` are open to every client. A `queued` handler takes ownership of its
/// request and responds later, while the next request starts. A `listing` can have a large
/// response to a small request; see [`Request::listing_turn`]. The inter-broker APIs arrive only
/// over the native protocol.
macro_rules! serve {
    (between brokers [$($inner:ident)*] $($api:ident => $file:ident $($way:ident)?;)*) => {
        /// The APIs that are served and advertised.
        const SERVED: &[Api] = &[$(Api::$api),*];

        async fn serve(request: Request) -> RequestOutcome {
            match request.api {
                $(Api::$api => serve!(@ request $file $($way)?),)*
                $(Api::$inner)|* => RequestOutcome::reject("an inter-broker request on a client listener"),
            }
        }
    };
    (@ $request:ident $file:ident) => {
        respond($file::handle(&$request, &$request.authorizer()).await)
    };
    (@ $request:ident $file:ident listing) => {{
        let _turn = $request.listing_turn().await;
        serve!(@ $request $file)
    }};
    (@ $request:ident $file:ident free) => {
        respond($file::handle(&$request).await)
    };
    (@ $request:ident $file:ident queued) => {{
        let authorizer = $request.authorizer();
        $file::handle($request, authorizer)
    }};
}

serve! {
    between brokers [ReadShareGroupState WriteShareGroupState DeleteShareGroupState]
    Produce => produce queued;
    Fetch => fetch;
    ListOffsets => list_offsets;
    Metadata => metadata;
    OffsetCommit => offset_commit queued;
    OffsetFetch => offset_fetch listing;
    FindCoordinator => find_coordinator;
    JoinGroup => join_group;
    Heartbeat => heartbeat;
    LeaveGroup => leave_group;
    SyncGroup => sync_group;
    DescribeGroups => describe_groups listing;
    ListGroups => list_groups listing;
    SaslHandshake => sasl_handshake free;
    ApiVersions => api_versions free;
    CreateTopics => create_topics;
    DeleteTopics => delete_topics;
    DeleteRecords => delete_records;
    InitProducerId => init_producer_id;
    OffsetForLeaderEpoch => offset_for_leader_epoch;
    AddPartitionsToTxn => add_partitions_to_txn;
    AddOffsetsToTxn => add_offsets_to_txn;
    EndTxn => end_txn;
    WriteTxnMarkers => write_txn_markers;
    TxnOffsetCommit => txn_offset_commit;
    DescribeAcls => describe_acls;
    CreateAcls => create_acls;
    DeleteAcls => delete_acls;
    DescribeConfigs => describe_configs listing;
    AlterConfigs => alter_configs;
    AlterReplicaLogDirs => alter_replica_log_dirs;
    DescribeLogDirs => describe_log_dirs listing;
    SaslAuthenticate => sasl_authenticate free;
    CreatePartitions => create_partitions;
    CreateDelegationToken => create_delegation_token;
    RenewDelegationToken => renew_delegation_token;
    ExpireDelegationToken => expire_delegation_token;
    DescribeDelegationToken => describe_delegation_token;
    DeleteGroups => delete_groups;
    ElectLeaders => elect_leaders;
    IncrementalAlterConfigs => incremental_alter_configs;
    AlterPartitionReassignments => alter_partition_reassignments;
    ListPartitionReassignments => list_partition_reassignments;
    OffsetDelete => offset_delete;
    DescribeClientQuotas => describe_client_quotas;
    AlterClientQuotas => alter_client_quotas;
    DescribeUserScramCredentials => describe_user_scram_credentials;
    AlterUserScramCredentials => alter_user_scram_credentials;
    DescribeQuorum => describe_quorum;
    AddRaftVoter => add_raft_voter;
    RemoveRaftVoter => remove_raft_voter;
    UpdateFeatures => update_features;
    DescribeCluster => describe_cluster;
    DescribeProducers => describe_producers listing;
    UnregisterBroker => unregister_broker;
    DescribeTransactions => describe_transactions listing;
    ListTransactions => list_transactions listing;
    ConsumerGroupHeartbeat => consumer_group_heartbeat;
    ConsumerGroupDescribe => consumer_group_describe listing;
    GetTelemetrySubscriptions => get_telemetry_subscriptions free;
    PushTelemetry => push_telemetry free;
    ListConfigResources => list_config_resources;
    DescribeTopicPartitions => describe_topic_partitions;
    ShareGroupHeartbeat => share_group_heartbeat;
    ShareGroupDescribe => share_group_describe listing;
    ShareFetch => share_fetch;
    ShareAcknowledge => share_acknowledge;
    StreamsGroupHeartbeat => streams_group_heartbeat;
    StreamsGroupDescribe => streams_group_describe listing;
    DescribeShareGroupOffsets => describe_share_group_offsets listing;
    AlterShareGroupOffsets => alter_share_group_offsets;
    DeleteShareGroupOffsets => delete_share_group_offsets;
    UnregisterController => unregister_controller;
    Inspect => inspect;
    RestoreTopic => restore_topic;
    PurgeTopic => purge_topic;
    RotateClusterKey => rotate_cluster_key;
    RestoreTieredTopic => restore_tiered_topic;
}

fn respond(response: Result<EncodedResponse, RequestError>) -> RequestOutcome {
    match response {
        Ok(response) => RequestOutcome::Respond(PendingResponse::Ready(response)),
        Err(error) => close(&error),
    }
}

fn close(error: &RequestError) -> RequestOutcome {
    tracing::info!(%error, "request failed; closing the connection");
    RequestOutcome::reject(match error {
        RequestError::Decode(_) => "the request cannot be decoded",
        RequestError::Encode(_) | RequestError::TooLarge(_) => "the response cannot be encoded",
        RequestError::StaleConnection => "EndTxn on an older connection than its transaction used",
        RequestError::Isolated => "this broker is isolated from its cluster",
    })
}
