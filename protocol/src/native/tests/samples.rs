//! A sample frame for every kind and direction, with checks of its decoded contents.

use super::*;
use crate::BrokerState;

mod quorums;
mod replicas;

use quorums::{IDENTITY, PIECE, PIECE_RESPONSE, QUORUM, QUORUM_RESPONSE, RAFT};
use replicas::{REPLICA_FETCH, REPLICA_FETCH_RESPONSE};

/// A sample's name, a function that encodes it, and a function that checks the decoded frame.
pub(super) type Sample = (&'static str, fn(&mut Encoder) -> Vec<u8>, fn(&Frame<'_>));

pub(super) const BATCHES: &[&[u8]] = &[b"first batch", b"second"];
pub(super) const ENTRIES: &[produce::ProduceEntry] = &[
    produce::ProduceEntry { partition: partition(1, 0), batch_bytes: 11 },
    produce::ProduceEntry { partition: partition(2, 7), batch_bytes: 6 },
];

pub(super) const fn topic(number: u8) -> TopicId {
    let mut bytes = [0xa0; 16];
    bytes[15] = number;
    TopicId::new(bytes)
}

const fn partition(number: u8, index: i32) -> TopicPartition {
    match PartitionIndex::new(index) {
        Some(index) => TopicPartition { topic: topic(number), index },
        None => panic!("tests name no negative partitions"),
    }
}

/// Concatenates a frame's head and payload.
pub(super) fn frame_bytes(head: Result<&[u8], FrameError>, payload: &[&[u8]]) -> Vec<u8> {
    [head.unwrap(), &payload.concat()].concat()
}

pub(super) const SAMPLES: &[Sample] = &[
    (
        "error",
        |e| frame_bytes(ERROR_RESPONSE.encode(7, e), &[]),
        |frame| {
            assert_eq!(ErrorResponse::read(frame), Ok(Some(ERROR_RESPONSE)));
            assert_eq!(frame.correlation(), 7);
        },
    ),
    (
        "hello_request",
        |e| frame_bytes(HANDSHAKE.encode(0, e), &[]),
        |frame| {
            assert_eq!(handshake::HandshakeRequest::read(frame), Ok(HANDSHAKE));
        },
    ),
    (
        "hello_response",
        |e| frame_bytes(HANDSHAKE_RESPONSE.encode(0, e), &[]),
        |frame| {
            assert_eq!(handshake::HandshakeResponse::read(frame), Ok(HANDSHAKE_RESPONSE));
        },
    ),
    (
        "metadata_request",
        |e| frame_bytes(METADATA.encode(u64::MAX, e), &[]),
        |frame| {
            let request = metadata::MetadataRequestView::read(frame).unwrap();
            assert_eq!(request.topics().collect::<Vec<_>>(), METADATA.topics);
            assert!(request.create() && request.partitions() && !request.all());
            assert_eq!(request.after(), "");
        },
    ),
    (
        "metadata_list_request",
        |e| frame_bytes(metadata::MetadataRequest::list("m").encode(1, e), &[]),
        |frame| {
            let request = metadata::MetadataRequestView::read(frame).unwrap();
            assert_eq!(request.topics().len(), 0);
            assert!(request.all() && !request.partitions() && !request.create());
            assert_eq!(request.after(), "m");
        },
    ),
    (
        "metadata_response",
        |e| frame_bytes(METADATA_RESPONSE.encode(7, e), &[]),
        check_metadata_response,
    ),
    (
        "produce_request",
        |e| frame_bytes(PRODUCE.encode(7, e), BATCHES),
        |frame| {
            let request = produce::ProduceRequestView::read(frame).unwrap();
            assert_eq!((request.acks(), request.timeout_ms()), (1, 1_500));
            assert_eq!((request.transactional_id(), request.len()), (Some("txn"), 2));
            let batches: Vec<_> = request.batches().collect();
            assert_eq!(batches[0], (ENTRIES[0].partition, BATCHES[0]));
            assert_eq!(batches[1], (ENTRIES[1].partition, BATCHES[1]));
        },
    ),
    (
        "produce_response",
        |e| frame_bytes(PRODUCE_RESPONSE.encode(7, e), &[]),
        |frame| {
            let response = produce::ProduceResponseView::read(frame).unwrap();
            assert_eq!(response.outcomes().collect::<Vec<_>>(), PRODUCE_RESPONSE.outcomes);
            assert_eq!(response.problems().collect::<Vec<_>>(), PRODUCE_RESPONSE.problems);
        },
    ),
    (
        "fetch_request",
        |e| frame_bytes(FETCH.encode(7, e), &[]),
        |frame| {
            let request = fetch::FetchRequestView::read(frame).unwrap();
            assert_eq!((request.wait_ms_max(), request.bytes_min()), (500, 1));
            assert_eq!((request.bytes_max(), request.read_committed()), (1 << 20, true));
            assert_eq!(request.rack(), "a");
            assert_eq!(request.entries().collect::<Vec<_>>(), FETCH.entries);
        },
    ),
    (
        "replica_fetch_request",
        |e| frame_bytes(REPLICA_FETCH.encode(7, e), &[]),
        |frame| {
            let request = replica::ReplicaFetchRequestView::read(frame).unwrap();
            assert_eq!((request.broker(), request.broker_epoch()), (3, 1 << 40));
            assert_eq!((request.wait_ms(), request.bytes_max()), (Some(500), 1 << 20));
            assert_eq!(request.entries().collect::<Vec<_>>(), REPLICA_FETCH.entries);
            assert_eq!(request.forgotten().collect::<Vec<_>>(), REPLICA_FETCH.forgotten);
        },
    ),
    (
        "replica_fetch_note",
        |e| {
            frame_bytes(
                replica::ReplicaFetchRequest { wait_ms: None, ..REPLICA_FETCH }.encode(7, e),
                &[],
            )
        },
        |frame| assert_eq!(replica::ReplicaFetchRequestView::read(frame).unwrap().wait_ms(), None),
    ),
    (
        "replica_fetch_response",
        |e| frame_bytes(REPLICA_FETCH_RESPONSE.encode(7, e), BATCHES),
        |frame| {
            let response = replica::ReplicaFetchResponseView::read(frame).unwrap();
            let (outcomes, batches): (Vec<_>, Vec<_>) = response.outcomes().unzip();
            assert_eq!(outcomes, REPLICA_FETCH_RESPONSE.outcomes);
            assert_eq!(batches, [BATCHES[0], b"", BATCHES[1]]);
        },
    ),
    (
        "fetch_response",
        |e| frame_bytes(FETCH_RESPONSE.encode(7, e), BATCHES),
        |frame| {
            let response = fetch::FetchResponseView::read(frame).unwrap();
            let outcomes: Vec<_> = response.outcomes().collect();
            assert_eq!(outcomes[0], (FETCH_RESPONSE.outcomes[0], &BATCHES.concat()[..]));
            assert_eq!(outcomes[1], (FETCH_RESPONSE.outcomes[1], &[][..]));
            assert_eq!(response.aborted().collect::<Vec<_>>(), FETCH_RESPONSE.aborted);
        },
    ),
    (
        "list_offsets_request",
        |e| frame_bytes(LIST_OFFSETS.encode(7, e), &[]),
        |frame| {
            let request = offsets::ListOffsetsRequestView::read(frame).unwrap();
            assert!(request.read_committed());
            assert_eq!(request.entries().collect::<Vec<_>>(), LIST_OFFSETS.entries);
        },
    ),
    (
        "list_offsets_response",
        |e| frame_bytes(LIST_OFFSETS_RESPONSE.encode(7, e), &[]),
        |frame| {
            let response = offsets::ListOffsetsResponseView::read(frame).unwrap();
            assert_eq!(response.outcomes().collect::<Vec<_>>(), LIST_OFFSETS_RESPONSE.outcomes);
        },
    ),
    (
        "init_producer_request",
        |e| frame_bytes(INIT_PRODUCER.encode(7, e), &[]),
        |frame| {
            assert_eq!(producer::InitProducerRequest::read(frame), Ok(INIT_PRODUCER));
        },
    ),
    (
        "init_producer_response",
        |e| frame_bytes(PRODUCER.encode(7, e), &[]),
        |frame| {
            assert_eq!(producer::InitProducerResponse::read(frame), Ok(PRODUCER));
        },
    ),
    (
        "heartbeat_request",
        |e| frame_bytes(HEARTBEAT.encode(7, e), &[]),
        |frame| assert_eq!(cluster::Heartbeat::read(frame), Ok(HEARTBEAT)),
    ),
    (
        "heartbeat_response",
        |e| frame_bytes(HEARTBEAT_RESPONSE.encode(7, e), &[]),
        |frame| assert_eq!(cluster::HeartbeatResponse::read(frame), Ok(HEARTBEAT_RESPONSE)),
    ),
    (
        "follow_request",
        |e| frame_bytes(FOLLOW.encode(7, e), &[]),
        |frame| assert_eq!(cluster::FollowRequest::read(frame), Ok(FOLLOW)),
    ),
    (
        "follow_snapshot_request",
        |e| frame_bytes(cluster::FollowRequest { part: Some((88, 3)), ..FOLLOW }.encode(7, e), &[]),
        |frame| {
            let part = Some((88, 3));
            assert_eq!(
                cluster::FollowRequest::read(frame),
                Ok(cluster::FollowRequest { part, ..FOLLOW })
            );
        },
    ),
    (
        "follow_response",
        |e| frame_bytes(FOLLOW_RESPONSE.encode(17, 7, e), BATCHES),
        |frame| {
            assert_eq!(cluster::FollowResponse::read(frame), Ok(FOLLOW_RESPONSE));
            assert_eq!(frame.payload(), BATCHES.concat());
        },
    ),
    (
        "follow_snapshot_response",
        |e| frame_bytes(SNAPSHOT_PART.encode(17, 7, e), BATCHES),
        |frame| assert_eq!(cluster::FollowResponse::read(frame), Ok(SNAPSHOT_PART)),
    ),
    (
        "decide_request",
        |e| frame_bytes(DECIDE.encode(COMMAND.len(), 7, e), &[COMMAND]),
        |frame| {
            assert_eq!(cluster::DecideRequest::read(frame), Ok(DECIDE));
            assert_eq!(frame.payload(), COMMAND);
        },
    ),
    (
        "decide_response",
        |e| frame_bytes(DECIDE_RESPONSE.encode(2, 7, e), &[&[0, 6]]),
        |frame| {
            assert_eq!(cluster::DecideResponse::read(frame), Ok(DECIDE_RESPONSE));
            assert_eq!(frame.payload(), [0, 6]);
        },
    ),
    (
        "kafka_request",
        |e| frame_bytes(KAFKA_CALL.encode(4, 7, e), &[b"body"]),
        |frame| {
            assert_eq!(kafka_call::KafkaCallRequest::read(frame), Ok(KAFKA_CALL));
            assert_eq!(frame.payload(), b"body");
        },
    ),
    (
        "kafka_response",
        |e| frame_bytes(KAFKA_RESPONSE.encode(4, 7, e), &[b"body"]),
        |frame| {
            assert_eq!(kafka_call::KafkaCallResponse::read(frame), Ok(KAFKA_RESPONSE));
            assert_eq!(frame.payload(), b"body");
        },
    ),
    (
        "raft_append",
        |e| frame_bytes(RAFT.encode(e), &[b"data", b"more", b"who"]),
        |frame| {
            let message = raft::MessageView::read(frame).unwrap();
            assert_eq!(message.fixed(), raft::Message { entries: &[], ..RAFT });
            assert_eq!(message.entries().collect::<Vec<_>>(), RAFT.entries);
            assert_eq!(message.snapshot(), None);
        },
    ),
    (
        "raft_snapshot",
        |e| frame_bytes(raft::Message { entries: &[], snapshot: SNAPSHOT, ..RAFT }.encode(e), &[]),
        |frame| {
            let snapshot = raft::MessageView::read(frame).unwrap().snapshot();
            assert_eq!(snapshot, Some((9, 4, vec![1, u64::MAX], vec![5])));
        },
    ),
    (
        "snapshot_piece_request",
        |e| frame_bytes(PIECE.encode(7, e), &[]),
        |frame| assert_eq!(quorum::SnapshotPiece::read(frame), Ok(PIECE)),
    ),
    (
        "snapshot_piece_response",
        |e| frame_bytes(PIECE_RESPONSE.encode(5, 7, e), &[b"piece"]),
        |frame| {
            assert_eq!(quorum::SnapshotPieceResponse::read(frame), Ok(PIECE_RESPONSE));
            assert_eq!(frame.payload(), b"piece");
        },
    ),
    (
        "greet_request",
        |e| frame_bytes(IDENTITY.encode(7, e), &[]),
        |frame| assert_eq!(quorum::CoordinatorIdentity::read(frame), Ok(IDENTITY)),
    ),
    (
        "greet_response",
        |e| {
            frame_bytes(
                quorum::CoordinatorIdentity { cluster_id: None, ..IDENTITY }.encode_response(7, e),
                &[],
            )
        },
        |frame| {
            let blank = quorum::CoordinatorIdentity { cluster_id: None, ..IDENTITY };
            assert_eq!(quorum::CoordinatorIdentity::read_response(frame), Ok(blank));
        },
    ),
    (
        "quorum_request",
        |e| frame_bytes(QUORUM.encode(7, e), &[]),
        |frame| assert_eq!(quorum::QuorumRequest::read(frame), Ok(QUORUM)),
    ),
    (
        "quorum_response",
        |e| frame_bytes(QUORUM_RESPONSE.encode(7, e), &[]),
        |frame| {
            let response = quorum::QuorumResponseView::read(frame).unwrap();
            assert_eq!((response.term(), response.commit()), (4, 99));
            assert_eq!(response.members().collect::<Vec<_>>(), QUORUM_RESPONSE.members);
        },
    ),
];

const ERROR_RESPONSE: ErrorResponse<'_> =
    ErrorResponse { code: ErrorCode::InvalidRequest, message: "no such thing" };
const HANDSHAKE: handshake::HandshakeRequest<'_> = handshake::HandshakeRequest {
    version_min: 1,
    version_max: 3,
    client_id: "orders",
    software_name: "corelog",
    software_version: "0.1.0",
    cluster_id: Some("the-cluster"),
    formats_known: 0,
};
const HANDSHAKE_RESPONSE: handshake::HandshakeResponse<'_> = handshake::HandshakeResponse {
    version: 1,
    cluster_id: "the-cluster",
    broker_id: 3,
    lane: 1,
    lanes: 4,
    frame_bytes_max: 1 << 24,
    software_name: "corelog",
    software_version: "0.1.0",
    formats_known: 0,
    formats: 0,
};
const METADATA: metadata::MetadataRequest<'_> = metadata::MetadataRequest {
    topics: &[TopicRef::Name("orders"), TopicRef::Id(topic(4))],
    all: false,
    after: "",
    partitions: true,
    create: true,
};
const METADATA_RESPONSE: metadata::MetadataResponse<'_> = metadata::MetadataResponse {
    cluster_id: "the-cluster",
    controller: 2,
    brokers: &[
        metadata::Broker {
            id: 1,
            host: "one.example",
            port: 9192,
            rack: "a",
            lanes: 2,
            lane_ports: &[9200, 9201],
        },
        metadata::Broker { id: 2, host: "::1", port: 9193, rack: "", lanes: 1, lane_ports: &[] },
    ],
    topics: &[
        metadata::Topic {
            error: ErrorCode::None,
            name: "orders",
            id: topic(1),
            internal: false,
            partition_count: 2,
            partitions: &[
                metadata::Partition {
                    index: 0,
                    leader: 1,
                    leader_epoch: 5,
                    lane: 1,
                    replicas: &[1, 2],
                    in_sync: &[1],
                },
                metadata::Partition {
                    index: 1,
                    leader: -1,
                    leader_epoch: 6,
                    lane: 0,
                    replicas: &[2, 1, 3],
                    in_sync: &[],
                },
            ],
        },
        metadata::Topic {
            error: ErrorCode::UnknownTopicOrPartition,
            name: "gone",
            id: TopicId::ZERO,
            internal: true,
            partition_count: 0,
            partitions: &[],
        },
    ],
    next_after: Some("gone"),
};
const PRODUCE: produce::ProduceRequest<'_> = produce::ProduceRequest {
    acks: 1,
    timeout_ms: 1_500,
    transactional_id: Some("txn"),
    entries: ENTRIES,
};
const PRODUCE_RESPONSE: produce::ProduceResponse<'_> = produce::ProduceResponse {
    outcomes: &[
        produce::ProduceOutcome {
            partition: partition(1, 0),
            error: ErrorCode::None,
            base_offset: 1 << 40,
            log_append_time_ms: 1_700_000_000_000,
            log_start_offset: 17,
        },
        produce::ProduceOutcome {
            partition: partition(2, 7),
            error: ErrorCode::InvalidRecord,
            base_offset: -1,
            log_append_time_ms: -1,
            log_start_offset: -1,
        },
    ],
    problems: &[
        produce::RecordProblem { entry: 1, record: Some(4), message: "its key is longer" },
        produce::RecordProblem { entry: 1, record: None, message: "" },
    ],
};
const FETCH: fetch::FetchRequest<'_> = fetch::FetchRequest {
    wait_ms_max: 500,
    bytes_min: 1,
    bytes_max: 1 << 20,
    read_committed: true,
    rack: "a",
    entries: &[
        fetch::FetchEntry {
            partition: partition(1, 0),
            leader_epoch: 5,
            offset: 1 << 40,
            bytes_max: 65_536,
        },
        fetch::FetchEntry { partition: partition(2, 7), leader_epoch: -1, offset: 0, bytes_max: 1 },
    ],
};
const fn at(value: i64) -> Offset {
    match Offset::new(value) {
        Some(offset) => offset,
        None => panic!("tests name no negative offsets"),
    }
}

const FETCH_RESPONSE: fetch::FetchResponse<'_> = fetch::FetchResponse {
    outcomes: &[
        fetch::FetchOutcome {
            partition: partition(1, 0),
            error: ErrorCode::None,
            high_watermark: 100,
            last_stable_offset: 90,
            log_start_offset: 3,
            leader: -1,
            leader_epoch: -1,
            batch_bytes: 17,
        },
        fetch::FetchOutcome {
            partition: partition(2, 7),
            error: ErrorCode::FencedLeaderEpoch,
            high_watermark: -1,
            last_stable_offset: -1,
            log_start_offset: -1,
            leader: 2,
            leader_epoch: 8,
            batch_bytes: 0,
        },
    ],
    aborted: &[fetch::AbortedTransaction { entry: 0, producer_id: 77, first_offset: 92 }],
};
const LIST_OFFSETS: offsets::ListOffsetsRequest<'_> = offsets::ListOffsetsRequest {
    read_committed: true,
    entries: &[
        offsets::ListOffsetsEntry {
            partition: partition(1, 0),
            leader_epoch: 5,
            timestamp: offsets::LATEST,
        },
        offsets::ListOffsetsEntry {
            partition: partition(2, 7),
            leader_epoch: -1,
            timestamp: 1_700_000_000_000,
        },
    ],
};
const LIST_OFFSETS_RESPONSE: offsets::ListOffsetsResponse<'_> = offsets::ListOffsetsResponse {
    outcomes: &[offsets::ListOffsetsOutcome {
        partition: partition(1, 0),
        error: ErrorCode::None,
        offset: 42,
        timestamp: 1_700_000_000_000,
        leader_epoch: 5,
    }],
};
const INIT_PRODUCER: producer::InitProducerRequest<'_> = producer::InitProducerRequest {
    transactional_id: Some("txn"),
    transaction_timeout_ms: 10_000,
    producer_id: 77,
    producer_epoch: 2,
};
const PRODUCER: producer::InitProducerResponse =
    producer::InitProducerResponse { producer_id: 77, producer_epoch: 3 };

fn check_metadata_response(frame: &Frame<'_>) {
    let response = metadata::MetadataResponseView::read(frame).unwrap();
    let expected = METADATA_RESPONSE;
    assert_eq!((response.cluster_id(), response.controller()), ("the-cluster", 2));
    assert_eq!(response.next_after(), expected.next_after);
    assert_eq!(response.brokers().len(), expected.brokers.len());
    for (broker, expected) in response.brokers().zip(expected.brokers) {
        assert_eq!((broker.id(), broker.host()), (expected.id, expected.host));
        assert_eq!((broker.port(), broker.rack()), (expected.port, expected.rack));
        assert_eq!(broker.lanes(), expected.lanes);
        assert_eq!(broker.lane_ports().collect::<Vec<_>>(), expected.lane_ports);
    }
    assert_eq!(response.topics().len(), expected.topics.len());
    for (topic, expected) in response.topics().zip(expected.topics) {
        assert_eq!((topic.error(), topic.name()), (expected.error, expected.name));
        assert_eq!((topic.id(), topic.internal()), (expected.id, expected.internal));
        assert_eq!(topic.partition_count(), expected.partition_count);
        assert_eq!(topic.partitions().len(), expected.partitions.len());
        for (partition, expected) in topic.partitions().zip(expected.partitions) {
            assert_eq!((partition.index(), partition.leader()), (expected.index, expected.leader));
            assert_eq!(partition.leader_epoch(), expected.leader_epoch);
            assert_eq!(partition.lane(), expected.lane);
            assert_eq!(partition.replicas().collect::<Vec<_>>(), expected.replicas);
            assert_eq!(partition.in_sync().collect::<Vec<_>>(), expected.in_sync);
        }
    }
}

const HEARTBEAT: cluster::Heartbeat =
    cluster::Heartbeat { broker: 3, epoch: 70, version: 99, leaving: true };
const HEARTBEAT_RESPONSE: cluster::HeartbeatResponse =
    cluster::HeartbeatResponse { state: BrokerState::Leaving, controller_epoch: 5, version: 100 };
const FOLLOW: cluster::FollowRequest =
    cluster::FollowRequest { broker: 3, version: 99, wait_ms: 500, bytes_max: 1 << 20, part: None };
const FOLLOW_RESPONSE: cluster::FollowResponse =
    cluster::FollowResponse { start: 99, end: 101, snapshot: None };
const SNAPSHOT_PART: cluster::FollowResponse = cluster::FollowResponse {
    start: 0,
    end: 88,
    snapshot: Some(cluster::SnapshotPart { first: 3, total: 5 }),
};
const KAFKA_CALL: kafka_call::KafkaCallRequest =
    kafka_call::KafkaCallRequest { api: 27, version: 2 };
const KAFKA_RESPONSE: kafka_call::KafkaCallResponse = kafka_call::KafkaCallResponse { version: 2 };
const DECIDE: cluster::DecideRequest = cluster::DecideRequest { timeout_ms: 1_500 };
const DECIDE_RESPONSE: cluster::DecideResponse = cluster::DecideResponse { version: 101 };
const COMMAND: &[u8] = &[0, 12, 0, 0, 0, 3];
const SNAPSHOT: Option<raft::Snapshot<'_>> =
    Some(raft::Snapshot { index: 9, term: 4, voters: &[1, u64::MAX], learners: &[5] });
