//! The Kafka protocol: dispatches each request by API key to its handler.
//!
//! As in Kafka, a request is handled completely before the next one on its connection starts.
//! Produce and offset commit are exceptions: handling ends once their order is fixed, and the
//! response is sent once they are durable. Later requests that could observe a commit wait for it.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ::metadata::control::CommandError;
use bytes::Bytes;
use protocol::ErrorCode;
use protocol::frame::PREFIX_BYTES;
use protocol::kafka::header::{HeaderError, peek_client_id};
use protocol::kafka::produce::walk::ProduceWalk;
use protocol::kafka::{Api, RequestHeader};
use protocol::reader::{DecodeError, Reader};
use protocol::wire::{Version, Wire};
use runtime::Nanos;

use crate::partitions::read::cancellation::CancellationToken;
use crate::partitions::response::EncodedResponse;
use crate::server::audit;
use crate::server::authorizer::Authorizer;
use crate::server::caller::Caller;
use crate::server::client_quotas::ClientQuotas;
use crate::server::connection::{CloseReason, Connection, RequestOutcome};
use crate::server::pending::PendingResponse;
use crate::server::sasl_session::{self, SaslSession};
use crate::shard::Shard;
use crate::shard::latency::trace::ApiId;
use crate::shard::metrics::Count;
use crate::shard::metrics::apis::AnyApi;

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
mod create_partitions;
mod create_topics;
mod delete_acls;
mod delete_groups;
mod delete_records;
mod delete_share_group_offsets;
mod delete_topics;
mod describe_acls;
mod describe_client_quotas;
mod describe_cluster;
mod describe_configs;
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
mod offset_for_leader_epoch;
pub(in crate::server) mod produce;
mod purge_topic;
mod push_telemetry;
mod remove_raft_voter;
mod restore_tiered_topic;
mod restore_topic;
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

/// A Kafka request: its sender, header fields and bytes.
pub(crate) struct Request {
    pub(crate) shard: Rc<Shard>,
    pub(crate) api: Api,
    pub(crate) version: Version,
    pub(crate) correlation_id: i32,
    /// The frame without its length prefix. The request body starts at `body_at`.
    pub(crate) frame: Bytes,
    pub(crate) body_at: usize,
    pub(crate) caller: Rc<Caller>,
    /// Cancelled when the client disconnects.
    pub(crate) client: Rc<CancellationToken>,
    /// The client's quota state, if any quotas are configured.
    pub(crate) client_quotas: Option<Rc<ClientQuotas>>,
}

/// A failure that closes the connection without a response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("the request cannot be decoded: {0}")]
    Decode(#[from] DecodeError),
    #[error("the response cannot be encoded: {0}")]
    Encode(#[from] protocol::wire::EncodeError),
    #[error("this broker is isolated from its cluster; use another broker")]
    Isolated,
    #[error("the response of {0} bytes exceeds the maximum frame size")]
    TooLarge(usize),
    #[error("EndTxn arrived on an older connection than its transaction used; the client retries")]
    StaleConnection,
}

impl Request {
    /// Whether the client may have `topic` cached under a former name; see `renamed_topics.rs`.
    #[inline]
    fn may_use_former_name(&self, image: &::metadata::Image, topic: protocol::TopicId) -> bool {
        image.former_name_ended_ms(topic).is_some_and(|ended_ms| {
            self.caller.renamed_topics.must_reject(&self.shard.world, topic, ended_ms)
        })
    }

    /// Decodes the body, borrowing from this request.
    pub(crate) fn decode<'a, T: Wire<'a>>(&'a self) -> Result<T, DecodeError> {
        let mut reader = self.body();
        // Trailing bytes are ignored, as in Kafka: librdkafka 2.16 sends three extra bytes when it
        // requests metadata for all topics.
        T::decode(&mut reader, self.version)
    }

    /// Returns a reader positioned at the request body.
    pub(crate) fn body(&self) -> Reader<'_> {
        Reader::request(&self.frame[self.body_at..])
    }

    /// Returns the authorizer for the request's sender.
    fn authorizer(&self) -> Authorizer {
        Authorizer::of(&self.shard, &self.caller)
    }

    /// Applies `charge` and returns the response's `throttle_time_ms`.
    fn throttle_time_ms(&self, charge: impl FnOnce(&ClientQuotas, Nanos) -> Duration) -> i32 {
        let Some(client_quotas) = &self.client_quotas else { return 0 };
        let wait = charge(client_quotas, self.shard.world.now());
        i32::try_from(wait.as_millis()).unwrap_or(i32::MAX)
    }

    /// Checks the client's controller mutation quota.
    fn check_mutation_quota(&self) -> Result<(), CommandError> {
        let client_quotas = self.client_quotas.as_ref();
        client_quotas.map_or(Ok(()), |client_quotas| {
            client_quotas.check_mutation_quota(self.shard.world.now())
        })
    }

    /// Charges the controller mutation quota for created or deleted partitions.
    fn charge_mutations(&self, partitions: usize) {
        if let Some(client_quotas) = &self.client_quotas {
            client_quotas.charge_mutations(self.shard.world.now(), partitions);
        }
    }

    /// Writes the requested changes and their results to the audit log.
    fn audit<'a, T: 'a>(
        &self,
        names: impl Iterator<Item = &'a str>,
        results: impl IntoIterator<Item = &'a Result<T, CommandError>>,
    ) {
        let code = |result: &Result<T, CommandError>| {
            result.as_ref().err().map_or(ErrorCode::None, |api_error| api_error.code)
        };
        self.audit_codes(names.zip(results).map(|(name, result)| (name, code(result))));
    }

    /// Like [`Self::audit`], for results that are plain error codes.
    fn audit_codes<'a>(&self, outcomes: impl Iterator<Item = (&'a str, ErrorCode)>) {
        audit::changed(&self.shard, &self.caller, self.api.name(), outcomes);
    }

    /// The client id. Parsed from the frame on each call, because few requests need it.
    pub(crate) fn client_id(&self) -> &str {
        let header = RequestHeader::decode(&mut Reader::request(&self.frame));
        header.ok().and_then(|header| header.client_id).unwrap_or_default()
    }

    /// The client's address in Kafka's format.
    pub(crate) fn client_host(&self) -> String {
        format!("/{}", self.caller.peer.ip())
    }

    /// Starts a response: a four-byte length placeholder, then the response header.
    pub(crate) fn response_header(&self) -> Vec<u8> {
        let mut head = Vec::with_capacity(256);
        head.extend_from_slice(&[0; 4]);
        head.extend_from_slice(&self.correlation_id.to_be_bytes());
        // ApiVersions always uses header version 0, because the client parses it before learning
        // the broker's versions.
        if self.version.flexible && self.api != Api::ApiVersions {
            head.push(0);
        }
        head
    }

    /// Drops the request's bytes, keeping the sender and header fields for a deferred response.
    pub(crate) fn without_body(mut self) -> Self {
        self.frame = Bytes::new();
        self.body_at = 0;
        self
    }

    /// Encodes a complete response with `body`.
    pub(crate) fn encode_response<'a, T: Wire<'a>>(
        &self,
        body: &T,
    ) -> Result<EncodedResponse, RequestError> {
        let mut bytes = self.response_header();
        let body_at = bytes.len();
        body.encode(&mut bytes, self.version)?;
        body.each_error_code(&mut |code| self.count_outcome(code));
        i32::try_from(bytes.len()).map_err(|_overflow| RequestError::TooLarge(bytes.len()))?;
        if self.client_quotas.is_some() && T::begins_with_throttle_time(self.version) {
            self.patch_throttle_time(&mut bytes[body_at..]);
        }
        Ok(EncodedResponse::new(with_length(bytes, 0)))
    }

    /// Counts an error code of the response. [`Self::encode_response`] does this for its body.
    fn count_outcome(&self, code: ErrorCode) {
        self.shard.metrics.apis.outcome(AnyApi::Kafka(self.api), code);
    }

    /// Raises the `throttle_time_ms` at the start of `body` to the client's current throttle time.
    fn patch_throttle_time(&self, body: &mut [u8]) {
        let throttle_time = self.throttle_time_ms(ClientQuotas::throttle_time);
        if let Some(field) =
            body.first_chunk_mut().filter(|it| i32::from_be_bytes(**it) < throttle_time)
        {
            *field = throttle_time.to_be_bytes();
        }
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
    if let Some(sasl_session) =
        connection.sasl_session.as_ref().filter(|sasl_session| sasl_session.is_raw())
    {
        return Box::pin(sasl_session::handle_raw(sasl_session, connection, &frame)).await;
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
                shard.wait_for_capacity().await;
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
                return Box::pin(produce::handle_transactional(request, authorizer)).await;
            }
            if api == Api::Produce && produce::needs_preparation(&request) {
                let authorizer = request.authorizer();
                return Box::pin(produce::prepare_and_handle(request, authorizer)).await;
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
/// native equivalents would be identical: transaction control and topic administration.
pub(in crate::server) const fn is_tunneled(api: Api) -> bool {
    matches!(api, Api::FindCoordinator | Api::InitProducerId | Api::TxnOffsetCommit | Api::EndTxn)
        || matches!(api, Api::CreateTopics | Api::DeleteTopics | Api::CreatePartitions)
        || matches!(api, Api::DescribeConfigs | Api::IncrementalAlterConfigs | Api::DeleteRecords)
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
        Err(reason) => RequestOutcome::reject(reason),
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
/// request and responds later, while the next request starts. The inter-broker APIs arrive only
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
    OffsetFetch => offset_fetch;
    FindCoordinator => find_coordinator;
    JoinGroup => join_group;
    Heartbeat => heartbeat;
    LeaveGroup => leave_group;
    SyncGroup => sync_group;
    DescribeGroups => describe_groups;
    ListGroups => list_groups;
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
    DescribeConfigs => describe_configs;
    AlterConfigs => alter_configs;
    AlterReplicaLogDirs => alter_replica_log_dirs;
    DescribeLogDirs => describe_log_dirs;
    SaslAuthenticate => sasl_authenticate free;
    CreatePartitions => create_partitions;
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
    DescribeProducers => describe_producers;
    UnregisterBroker => unregister_broker;
    DescribeTransactions => describe_transactions;
    ListTransactions => list_transactions;
    ConsumerGroupHeartbeat => consumer_group_heartbeat;
    ConsumerGroupDescribe => consumer_group_describe;
    GetTelemetrySubscriptions => get_telemetry_subscriptions free;
    PushTelemetry => push_telemetry free;
    ListConfigResources => list_config_resources;
    DescribeTopicPartitions => describe_topic_partitions;
    ShareGroupHeartbeat => share_group_heartbeat;
    ShareGroupDescribe => share_group_describe;
    ShareFetch => share_fetch;
    ShareAcknowledge => share_acknowledge;
    StreamsGroupHeartbeat => streams_group_heartbeat;
    StreamsGroupDescribe => streams_group_describe;
    DescribeShareGroupOffsets => describe_share_group_offsets;
    AlterShareGroupOffsets => alter_share_group_offsets;
    DeleteShareGroupOffsets => delete_share_group_offsets;
    UnregisterController => unregister_controller;
    Inspect => inspect;
    RestoreTopic => restore_topic;
    PurgeTopic => purge_topic;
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
