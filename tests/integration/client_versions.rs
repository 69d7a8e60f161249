//! Round trips in the request versions of clients that `ci/tools` cannot install.
//!
//! The versions were recorded from the real clients, which `docs/user/compatibility.md` lists. The
//! same requests are also sent in every other version that Kafka 4 serves.

use metadata::ScramMechanism;
use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use protocol::kafka::Api::{
    self, AddPartitionsToTxn, ApiVersions, EndTxn, Fetch, FindCoordinator, Heartbeat,
    InitProducerId, JoinGroup, LeaveGroup, ListOffsets, Metadata, OffsetCommit, OffsetFetch,
    Produce, SaslHandshake, SyncGroup,
};
use protocol::kafka::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopic,
};
use protocol::kafka::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use protocol::kafka::end_txn::{EndTxnRequest, EndTxnResponse};
use protocol::kafka::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use protocol::kafka::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use protocol::kafka::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use protocol::kafka::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use protocol::kafka::leave_group::{LeaveGroupRequest, LeaveGroupResponse, MemberIdentity};
use protocol::kafka::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use protocol::kafka::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use protocol::kafka::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use protocol::kafka::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use protocol::kafka::sync_group::{
    SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse,
};
use protocol::{ErrorCode, ProducerEpoch, ProducerId, TopicId};
use security::secret::Secret;
use tests::wire::{Bytes, Wire};

use crate::authentication::{self, PASSWORD};
use crate::fixture::{is_apache_kafka, now_ms};
use crate::groups::member::{fetch, find, look_up};
use crate::transactions::{find_coordinator, with_retries};
use crate::wait::until;
use crate::wire::{Client, ResponseBody, Server};

/// The recorded versions of each client. For other APIs the test uses the oldest version.
const CLIENTS: &[(&str, &[(Api, i16)])] = &[
    (
        "ruby-kafka 1.5.0",
        &[
            (Produce, 3),
            (Fetch, 4),
            (ListOffsets, 2),
            (Metadata, 1),
            (JoinGroup, 1),
            (OffsetCommit, 2),
        ],
    ),
    ("php-rdkafka 6.0.4", &[(Produce, 7), (Fetch, 11), (Metadata, 4)]),
    (
        "phpkafka 1.2.5",
        &[(Produce, 8), (Fetch, 11), (JoinGroup, 7), (SyncGroup, 5), (OffsetCommit, 8)],
    ),
    ("Dekaf 1.13", &[(Produce, 13), (Fetch, 18), (EndTxn, 5)]),
    ("brod 4.6.2", &[(Produce, 7), (Fetch, 10), (JoinGroup, 6), (OffsetCommit, 8)]),
];

/// The APIs of a round trip, apart from those of transactions.
const APIS: [Api; 12] = [
    Produce,
    Fetch,
    ListOffsets,
    Metadata,
    OffsetCommit,
    OffsetFetch,
    FindCoordinator,
    JoinGroup,
    Heartbeat,
    LeaveGroup,
    SyncGroup,
    InitProducerId,
];

/// A client of the topic `t`. Its name is also its group id and its transactional id.
struct Session<'a> {
    client: Client,
    name: &'a str,
    versions: &'a [(Api, i16)],
    topic_id: TopicId,
}

impl Session<'_> {
    fn version(&self, api: Api) -> i16 {
        let listed = self.versions.iter().find(|it| it.0 == api);
        listed.map_or(*api.current().start(), |it| it.1)
    }

    fn call<'q>(&mut self, api: Api, request: &impl protocol::wire::Wire<'q>) -> ResponseBody {
        let version = self.version(api);
        self.client.call(api, version, request)
    }

    /// Checks that a client that negotiates versions can choose these, and finds the broker.
    fn discover(&mut self, port: i32) {
        let response = self.call(ApiVersions, &ApiVersionsRequest::default());
        let served = response.read::<ApiVersionsResponse<'_>>().api_keys;
        for (api, version) in self.versions {
            let range = served.iter().find(|it| it.api_key == api.key()).unwrap();
            assert!((range.min_version..=range.max_version).contains(version), "{api} {version}");
        }
        let topic = MetadataRequestTopic { name: Some("t"), ..Default::default() };
        let request = MetadataRequest { topics: Some(vec![topic]), ..Default::default() };
        let response = self.call(Metadata, &request);
        let body = response.read::<MetadataResponse<'_>>();
        assert_eq!(body.topics[0].partitions[0].leader_id, body.brokers[0].node_id);
        assert_eq!(body.brokers[0].port, port);
        let version = self.version(FindCoordinator);
        until("the group coordinator is found", || {
            find(&mut self.client, version, self.name) == (ErrorCode::None, port)
        });
    }

    /// Commits a transaction with one compressed record. Returns the record's
    /// offset and its batch.
    fn produce(&mut self) -> (i64, Vec<u8>) {
        let (transactional_id, mut producer) = (self.name, InitProducerIdResponse::default());
        let request = InitProducerIdRequest {
            transactional_id: Some(transactional_id),
            transaction_timeout_ms: 60_000,
            ..Default::default()
        };
        succeeds(InitProducerId, || {
            producer = self.call(InitProducerId, &request).read();
            producer.error_code
        });
        let InitProducerIdResponse { producer_id, producer_epoch, .. } = producer;
        // From version 12 on, Produce adds the partition itself (KIP-890).
        if self.version(Produce) < 12 {
            let topic = AddPartitionsToTxnTopic { name: "t", partitions: vec![0] };
            let request = AddPartitionsToTxnRequest {
                v3_and_below_transactional_id: transactional_id,
                v3_and_below_producer_id: producer_id,
                v3_and_below_producer_epoch: producer_epoch,
                v3_and_below_topics: vec![topic],
                ..Default::default()
            };
            succeeds(AddPartitionsToTxn, || {
                let response = self.call(AddPartitionsToTxn, &request);
                let body = response.read::<AddPartitionsToTxnResponse<'_>>();
                body.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
            });
        }

        let (mut builder, mut batch) = (BatchBuilder::new(Compression::Gzip), Vec::new());
        let epoch = ProducerEpoch::new(producer_epoch).unwrap();
        builder.set_producer(ProducerId::new(producer_id).unwrap(), epoch, 0);
        builder.set_transactional();
        builder.append(Some(b"key"), Some(self.name.as_bytes()), &[], now_ms()).unwrap();
        builder.build(&mut batch).unwrap();
        let partition_data = vec![PartitionProduceData { index: 0, records: Some(&batch) }];
        let request = ProduceRequest {
            transactional_id: Some(transactional_id),
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![TopicProduceData {
                name: "t",
                topic_id: self.topic_id,
                partition_data,
            }],
        };
        let mut offset = -1;
        succeeds(Produce, || {
            let response = self.call(Produce, &request);
            let body = response.read::<ProduceResponse<'_>>();
            offset = body.responses[0].partition_responses[0].base_offset;
            body.responses[0].partition_responses[0].error_code
        });
        let end = EndTxnRequest { transactional_id, producer_id, producer_epoch, committed: true };
        succeeds(EndTxn, || self.call(EndTxn, &end).read::<EndTxnResponse>().error_code);
        (offset, batch)
    }

    fn end_offset(&mut self) -> i64 {
        let partitions = vec![ListOffsetsPartition { timestamp: -1, ..Default::default() }];
        let topics = vec![ListOffsetsTopic { name: "t", partitions }];
        let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
        let response = self.call(ListOffsets, &request);
        response.read::<ListOffsetsResponse<'_>>().topics[0].partitions[0].offset
    }

    /// Returns the committed batches from `fetch_offset` on.
    fn consume(&mut self, fetch_offset: i64) -> Vec<u8> {
        let partition =
            FetchPartition { fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() };
        let topic = FetchTopic { topic: "t", topic_id: self.topic_id, partitions: vec![partition] };
        let request = FetchRequest {
            max_wait_ms: 20_000,
            min_bytes: 1,
            isolation_level: 1,
            topics: vec![topic],
            ..Default::default()
        };
        let response = self.call(Fetch, &request);
        let body = response.read::<FetchResponse<'_>>();
        let partition = &body.responses[0].partitions[0];
        assert_eq!(partition.error_code, ErrorCode::None);
        assert_eq!(partition.aborted_transactions.as_ref().map(Vec::len), Some(0));
        partition.records.unwrap().to_vec()
    }

    /// Joins the group as its only member, and returns the member id and the generation.
    fn join(&mut self) -> (String, i32) {
        let (mut id, mut generation_id) = (String::new(), -1);
        // From version 4 on, the first response only assigns the member id (KIP-394).
        let first = (self.version(JoinGroup) >= 4).then_some(ErrorCode::MemberIdRequired);
        for expected in first.into_iter().chain([ErrorCode::None]) {
            let member_id = id.clone();
            let request = JoinGroupRequest {
                group_id: self.name,
                session_timeout_ms: 60_000,
                rebalance_timeout_ms: 60_000,
                member_id: &member_id,
                protocol_type: "consumer",
                protocols: vec![JoinGroupRequestProtocol { name: "range", metadata: b"topics" }],
                ..Default::default()
            };
            let code = with_retries(|| {
                let response = self.call(JoinGroup, &request);
                let body = response.read::<JoinGroupResponse<'_>>();
                if body.error_code == ErrorCode::None {
                    assert_eq!((body.leader, body.protocol_name), (body.member_id, Some("range")));
                    assert_eq!(body.members[0].metadata, b"topics");
                }
                (id, generation_id) = (body.member_id.to_owned(), body.generation_id);
                body.error_code
            });
            assert_eq!(code, expected);
        }
        let request = SyncGroupRequest {
            group_id: self.name,
            generation_id,
            member_id: &id,
            protocol_type: Some("consumer"),
            protocol_name: Some("range"),
            assignments: vec![SyncGroupRequestAssignment { member_id: &id, assignment: b"t-0" }],
            ..Default::default()
        };
        let response = self.call(SyncGroup, &request);
        assert_eq!(response.read::<SyncGroupResponse<'_>>().assignment, b"t-0");
        (id, generation_id)
    }

    /// Commits an offset as a group member, leaves the group, and reads the offset back.
    fn commit(&mut self, committed_offset: i64) {
        let (id, generation_id) = self.join();
        let (group_id, member_id) = (self.name, id.as_str());
        let heartbeat =
            HeartbeatRequest { group_id, generation_id, member_id, group_instance_id: None };
        let response = self.call(Heartbeat, &heartbeat);
        assert_eq!(response.read::<HeartbeatResponse>().error_code, ErrorCode::None);

        let partitions = vec![OffsetCommitRequestPartition {
            committed_offset,
            committed_metadata: Some("note"),
            ..Default::default()
        }];
        let topic = OffsetCommitRequestTopic { name: "t", topic_id: self.topic_id, partitions };
        let request = OffsetCommitRequest {
            group_id,
            generation_id_or_member_epoch: generation_id,
            member_id,
            topics: vec![topic],
            ..Default::default()
        };
        succeeds(OffsetCommit, || {
            let response = self.call(OffsetCommit, &request);
            response.read::<OffsetCommitResponse<'_>>().topics[0].partitions[0].error_code
        });

        let request = if self.version(LeaveGroup) < 3 {
            LeaveGroupRequest { group_id, member_id, members: Vec::new() }
        } else {
            let members = vec![MemberIdentity { member_id, ..Default::default() }];
            LeaveGroupRequest { group_id, member_id: "", members }
        };
        let response = self.call(LeaveGroup, &request);
        assert_eq!(response.read::<LeaveGroupResponse<'_>>().error_code, ErrorCode::None);
        let response = self.call(Heartbeat, &heartbeat);
        assert_eq!(response.read::<HeartbeatResponse>().error_code, ErrorCode::UnknownMemberId);

        let version = self.version(OffsetFetch);
        let fetched = fetch(&mut self.client, version, group_id, self.topic_id, 0);
        assert_eq!(fetched, (ErrorCode::None, committed_offset, "note".to_owned()));
    }
}

fn succeeds(api: Api, request: impl FnMut() -> ErrorCode) {
    assert_eq!(with_retries(request), ErrorCode::None, "{api}");
}

/// Returns sets of versions that together contain every current version of each of the `APIS`.
fn every_version() -> impl Iterator<Item = (String, Vec<(Api, i16)>)> {
    let newest = APIS.iter().map(|api| *api.current().end()).max().unwrap();
    (0..=newest).map(|number| {
        let nearest = |api: Api| number.clamp(*api.current().start(), *api.current().end());
        let mut versions = APIS.map(|api| (api, nearest(api))).to_vec();
        // Transaction version 2 pairs Produce 12 with EndTxn 5. Only brokers send version 4 or
        // later of AddPartitionsToTxn.
        let end_txn = if number < 12 { number.min(4) } else { nearest(EndTxn) };
        versions.extend([(EndTxn, end_txn), (AddPartitionsToTxn, number.min(3))]);
        (format!("version {number}"), versions)
    })
}

#[test]
fn clients_produce_consume_and_commit_in_their_request_versions() {
    let server = Server::start_either(
        &["--shards", "2", "--memory", "64MiB"],
        "[defaults]\n\"group.initial.rebalance.delay.ms\" = 0\n",
        "",
    );
    let mut admin = server.connect();
    assert_eq!(admin.create("t", 1, &[]), ErrorCode::None);
    let topic_id = look_up(&mut admin, "t").0;
    let recorded = CLIENTS.iter().map(|(name, versions)| ((*name).to_owned(), versions.to_vec()));
    // Each round appends a record and a commit marker.
    for ((name, versions), end) in recorded.chain(every_version()).zip((0..).step_by(2)) {
        println!("{name}: {versions:?}");
        find_coordinator(&mut admin, &name);
        let mut session =
            Session { client: server.connect(), name: &name, versions: &versions, topic_id };
        session.discover(server.plan.kafka.into());
        let (offset, batch) = session.produce();
        assert_eq!(offset, end);
        // The broker sets the base offset and the leader epoch, which are in the first 16 bytes.
        let fetched = session.consume(offset);
        assert_eq!(fetched[..8], offset.to_be_bytes());
        assert_eq!(fetched[16..batch.len()], batch[16..]);
        assert_eq!(session.end_offset(), offset + 2);
        session.commit(offset + 1);
    }
}

/// ruby-kafka sends SaslHandshake 0, after which the SASL messages have no request header.
#[test]
fn scram_authenticates_after_a_version_0_handshake() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, port) = authentication::start("scram-after-version-0-handshake", "");
    let mut wire = Wire::connect(port).unwrap();
    let handshake = wire.call(SaslHandshake.key(), 0, &Bytes::default().text("SCRAM-SHA-256"));
    assert_eq!(handshake.unwrap().i16().unwrap(), 0);
    let mut exchange = |message: &[u8]| {
        wire.send(&Bytes::default().block(message).0).unwrap();
        wire.read_response().unwrap().remaining().to_vec()
    };
    let password = Secret::new(PASSWORD.to_owned());
    let (client, first) =
        security::scram::Client::begin(ScramMechanism::Sha256, "alice", &password);
    let (proof, expected) = client.prove(&exchange(first.as_bytes())).unwrap();
    assert_eq!(exchange(proof.as_bytes()), expected.as_bytes());
    wire.call(Metadata.key(), 1, &Bytes::default().i32(0)).unwrap();
    fixture.finish();
}
