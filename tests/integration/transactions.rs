//! Request-level tests of transactions in both protocol versions: visibility, fencing, and recovery
//! after a kill.

use std::time::{Duration, Instant};

use protocol::batch::builder::BatchBuilder;
use protocol::batch::{Compression, RawBatch};
use protocol::kafka::Api;
use protocol::kafka::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use protocol::kafka::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopic,
};
use protocol::kafka::end_txn::{EndTxnRequest, EndTxnResponse};
use protocol::kafka::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use protocol::kafka::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use protocol::kafka::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use protocol::kafka::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use protocol::kafka::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse,
};
use protocol::kafka::produce::{ProduceRequest, ProduceResponse};
use protocol::kafka::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
    TxnOffsetCommitResponse,
};
use protocol::{ErrorCode, ProducerEpoch, ProducerId};

use crate::fixture::{is_apache_kafka, now_ms};
use crate::requests::produce_request;
use crate::share_groups::find_group_coordinator;
use crate::wire::{Client, Server};

mod deleted_offsets;
mod ends;
mod kafka_responses;
mod late_requests;
mod limits;
mod markers;
mod members;
mod random;
mod restored_topics;
mod reused_sequences;
mod tools;

const TIMEOUT: Duration = Duration::from_secs(20);

/// The transaction protocol version that a client uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TxnVersion {
    /// Version 1, as used by librdkafka.
    V1,
    /// Version 2, which bumps the producer epoch for each transaction (KIP-890).
    V2,
}

const TXN_VERSIONS: [TxnVersion; 2] = [TxnVersion::V1, TxnVersion::V2];

/// A transactional producer with its own connection.
pub(crate) struct Producer {
    pub(crate) client: Client,
    id: String,
    txn_version: TxnVersion,
    pub(crate) producer: i64,
    pub(crate) epoch: i16,
    /// Its partition of topic `t`; `sequence` is the next sequence number there.
    partition: i32,
    pub(crate) sequence: i32,
}

/// Retries a request while it fails with a transient error, such as `ConcurrentTransactions`.
pub(crate) fn with_retries(mut request: impl FnMut() -> ErrorCode) -> ErrorCode {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let code = request();
        let must_wait = matches!(
            code,
            ErrorCode::ConcurrentTransactions
                | ErrorCode::CoordinatorLoadInProgress
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::NotCoordinator
                | ErrorCode::NotEnoughReplicas
        );
        if !must_wait || Instant::now() > deadline {
            return code;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Finds the transaction coordinator. The first call creates the transaction state topic.
pub(crate) fn find_coordinator(client: &mut Client, id: &str) {
    let request =
        FindCoordinatorRequest { key_type: 1, coordinator_keys: vec![id], ..Default::default() };
    let found = with_retries(|| {
        let response = client.call(Api::FindCoordinator, 4, &request);
        response.read::<FindCoordinatorResponse<'_>>().coordinators[0].error_code
    });
    assert_eq!(found, ErrorCode::None);
}

impl Producer {
    /// Connects and initializes a producer with the transactional id `id`.
    pub(crate) fn begin(
        server: &Server,
        id: &str,
        txn_version: TxnVersion,
        timeout_ms: i32,
    ) -> Self {
        Self::over(server.connect(), id, txn_version, timeout_ms)
    }

    pub(crate) fn over(
        mut client: Client,
        id: &str,
        txn_version: TxnVersion,
        timeout_ms: i32,
    ) -> Self {
        find_coordinator(&mut client, id);
        let mut this = Self {
            client,
            id: id.to_owned(),
            txn_version,
            producer: -1,
            epoch: -1,
            partition: 0,
            sequence: 0,
        };
        assert_eq!(with_retries(|| this.init(timeout_ms)), ErrorCode::None);
        this
    }

    fn init(&mut self, timeout_ms: i32) -> ErrorCode {
        let request = InitProducerIdRequest {
            transactional_id: Some(&self.id),
            transaction_timeout_ms: timeout_ms,
            ..InitProducerIdRequest::default()
        };
        let response = self.client.call(Api::InitProducerId, 4, &request);
        let body = response.read::<InitProducerIdResponse>();
        (self.producer, self.epoch) = (body.producer_id, body.producer_epoch);
        body.error_code
    }

    /// Sends one record, first adding its partition to the transaction if the protocol version
    /// requires that.
    pub(crate) fn send(&mut self, value: &str) -> ErrorCode {
        if self.txn_version == TxnVersion::V1 {
            let code = with_retries(|| self.add());
            if code.is_error() {
                return code;
            }
        }
        with_retries(|| self.produce(value))
    }

    pub(crate) fn add(&mut self) -> ErrorCode {
        let topics = vec![AddPartitionsToTxnTopic { name: "t", partitions: vec![self.partition] }];
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: &self.id,
            v3_and_below_producer_id: self.producer,
            v3_and_below_producer_epoch: self.epoch,
            v3_and_below_topics: topics,
            ..AddPartitionsToTxnRequest::default()
        };
        let response = self.client.call(Api::AddPartitionsToTxn, 0, &request);
        let body = response.read::<AddPartitionsToTxnResponse<'_>>();
        body.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
    }

    /// Sends a record without adding its partition to the transaction.
    pub(crate) fn produce(&mut self, value: &str) -> ErrorCode {
        let id = self.id.clone();
        self.produce_as(Some(&id), true, value)
    }

    fn produce_as(&mut self, id: Option<&str>, is_transactional: bool, value: &str) -> ErrorCode {
        let mut batch = BatchBuilder::new(Compression::None);
        let producer = ProducerId::new(self.producer).unwrap();
        batch.set_producer(producer, ProducerEpoch::new(self.epoch).unwrap(), self.sequence);
        if is_transactional {
            batch.set_transactional();
        }
        batch.append(None, Some(value.as_bytes()), &[], now_ms()).unwrap();
        let mut bytes = Vec::new();
        batch.build(&mut bytes).unwrap();
        let request = ProduceRequest {
            transactional_id: id,
            timeout_ms: 10_000,
            ..produce_request("t", self.partition, &bytes)
        };
        let version = if self.txn_version == TxnVersion::V1 { 10 } else { 12 };
        let response = self.client.call(Api::Produce, version, &request);
        let body = response.read::<ProduceResponse<'_>>();
        let code = body.responses[0].partition_responses[0].error_code;
        if code == ErrorCode::InvalidProducerEpoch && !is_apache_kafka() {
            let why = body.responses[0].partition_responses[0].error_message;
            assert!(why.is_some_and(|why| why.contains("transaction.timeout.ms")), "{why:?}");
        }
        self.sequence += i32::from(!code.is_error());
        code
    }

    /// Commits or aborts the transaction, and adopts the producer id and epoch from the response.
    pub(crate) fn end(&mut self, committed: bool) -> ErrorCode {
        with_retries(|| self.end_as(self.producer, self.epoch, committed))
    }

    fn end_as(&mut self, producer_id: i64, producer_epoch: i16, committed: bool) -> ErrorCode {
        let transactional_id = &self.id;
        let request = EndTxnRequest { transactional_id, producer_id, producer_epoch, committed };
        let version = if self.txn_version == TxnVersion::V1 { 1 } else { 5 };
        let requested = self.client.send(Api::EndTxn, version, &request);
        if self.client.is_closed() {
            return ErrorCode::NetworkException;
        }
        let response = self.client.receive(requested);
        let body = response.read::<EndTxnResponse>();
        if !body.error_code.is_error() && self.txn_version == TxnVersion::V2 {
            (self.producer, self.epoch, self.sequence) = (body.producer_id, body.producer_epoch, 0);
        }
        body.error_code
    }

    /// Commits an offset of topic `t` for group `g` within the transaction.
    fn commit_offset(&mut self, offset: i64) -> ErrorCode {
        self.commit_offset_as(("", -1), offset)
    }

    /// Commits an offset on behalf of a member with the given generation or epoch.
    fn commit_offset_as(&mut self, (member_id, epoch): (&str, i32), offset: i64) -> ErrorCode {
        if self.txn_version == TxnVersion::V1 {
            let added = with_retries(|| {
                let request = AddOffsetsToTxnRequest {
                    transactional_id: &self.id,
                    producer_id: self.producer,
                    producer_epoch: self.epoch,
                    group_id: "g",
                };
                let response = self.client.call(Api::AddOffsetsToTxn, 0, &request);
                response.read::<AddOffsetsToTxnResponse>().error_code
            });
            if added.is_error() {
                return added;
            }
        }
        with_retries(|| {
            let partition = TxnOffsetCommitRequestPartition {
                committed_offset: offset,
                ..TxnOffsetCommitRequestPartition::default()
            };
            let topics = vec![TxnOffsetCommitRequestTopic {
                name: "t",
                partitions: vec![partition],
                ..TxnOffsetCommitRequestTopic::default()
            }];
            let request = TxnOffsetCommitRequest {
                transactional_id: &self.id,
                group_id: "g",
                producer_id: self.producer,
                producer_epoch: self.epoch,
                member_id,
                generation_id_or_member_epoch: epoch,
                topics,
                ..TxnOffsetCommitRequest::default()
            };
            let version = if self.txn_version == TxnVersion::V1 { 3 } else { 5 };
            let response = self.client.call(Api::TxnOffsetCommit, version, &request);
            response.read::<TxnOffsetCommitResponse<'_>>().topics[0].partitions[0].error_code
        })
    }
}

/// The result of reading topic `t` from the beginning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReadResult {
    /// The values visible at the reader's isolation level.
    pub(crate) values: Vec<String>,
    /// The last stable offset and the high watermark.
    pub(crate) ends: (i64, i64),
}

pub(crate) fn read(client: &mut Client, is_committed: bool) -> ReadResult {
    read_partition(client, 0, is_committed)
}

fn read_partition(client: &mut Client, partition: i32, is_committed: bool) -> ReadResult {
    let (mut values, mut offset, mut aborting) = (Vec::new(), 0, Vec::new());
    loop {
        let partition = FetchPartition {
            partition,
            fetch_offset: offset,
            partition_max_bytes: 1 << 20,
            ..FetchPartition::default()
        };
        let topics =
            vec![FetchTopic { topic: "t", partitions: vec![partition], ..FetchTopic::default() }];
        let request = FetchRequest {
            replica_id: -1,
            max_wait_ms: 0,
            max_bytes: 1 << 20,
            isolation_level: i8::from(is_committed),
            topics,
            ..FetchRequest::default()
        };
        let response = client.call(Api::Fetch, 11, &request);
        let body = response.read::<FetchResponse<'_>>();
        let part = &body.responses[0].partitions[0];
        assert_eq!(part.error_code, ErrorCode::None);
        let listed = part.aborted_transactions.as_ref();
        assert_eq!(listed.is_some(), is_committed);
        let mut aborted: Vec<_> = listed.into_iter().flatten().collect();
        assert!(aborted.is_sorted_by_key(|it| it.first_offset));
        aborted.retain(|it| !aborting.contains(&(it.producer_id, it.first_offset)));
        let mut rest = part.records.unwrap_or_default();
        if rest.is_empty() {
            return ReadResult { values, ends: (part.last_stable_offset, part.high_watermark) };
        }
        // Like real clients, skip an aborted transaction from its first offset to its marker.
        let mut passed_over = Vec::new();
        while !rest.is_empty() {
            let (batch, behind) = RawBatch::split_first(rest).unwrap();
            let batch = batch.check().unwrap();
            rest = behind;
            offset = batch.base_offset().get() + i64::from(batch.offset_count());
            let producer = batch.header().producer_id();
            for it in aborted.iter().filter(|it| it.first_offset < offset) {
                if !aborting.contains(&(it.producer_id, it.first_offset)) {
                    aborting.push((it.producer_id, it.first_offset));
                    passed_over.push(it.producer_id);
                }
            }
            if batch.is_control() {
                passed_over.retain(|it| *it != producer);
            } else if !passed_over.contains(&producer) {
                let each = batch.records().map(|it| it.unwrap().value.unwrap_or_default().to_vec());
                values.extend(each.map(|value| String::from_utf8(value).unwrap()));
            }
        }
    }
}

fn latest(client: &mut Client, isolation_level: i8) -> i64 {
    let partition = ListOffsetsPartition { timestamp: -1, ..ListOffsetsPartition::default() };
    let topics = vec![ListOffsetsTopic { name: "t", partitions: vec![partition] }];
    let request =
        ListOffsetsRequest { replica_id: -1, isolation_level, topics, ..Default::default() };
    let response = client.call(Api::ListOffsets, 5, &request);
    response.read::<ListOffsetsResponse<'_>>().topics[0].partitions[0].offset
}

/// Returns group `g`'s committed offset for topic `t`, and the error code.
fn offset_of(client: &mut Client, require_stable: bool) -> (i64, ErrorCode) {
    let topics = vec![OffsetFetchRequestTopic { name: "t", partition_indexes: vec![0] }];
    let request = OffsetFetchRequest {
        group_id: "g",
        topics: Some(topics),
        require_stable,
        ..OffsetFetchRequest::default()
    };
    let response = client.call(Api::OffsetFetch, 7, &request);
    let body = response.read::<OffsetFetchResponse<'_>>();
    if body.error_code.is_error() {
        return (-1, body.error_code);
    }
    let found = &body.topics[0].partitions[0];
    (found.committed_offset, found.error_code)
}

/// Waits until the last stable offset reaches the high watermark, and returns the committed
/// records.
pub(crate) fn settled(client: &mut Client) -> ReadResult {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let seen = read(client, true);
        if seen.ends.0 == seen.ends.1 || Instant::now() > deadline {
            return seen;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

pub(crate) fn server() -> Server {
    let server = Server::start(&[]);
    assert_eq!(server.connect().create("t", 1, &[]), ErrorCode::None);
    server
}

#[test]
fn read_committed_sees_only_committed_transactions_across_kills() {
    for txn_version in TXN_VERSIONS {
        let mut server = server();
        let mut reader = server.connect();
        let mut producer = Producer::begin(&server, "a", txn_version, 60_000);
        let mut other = Producer::begin(&server, "b", txn_version, 60_000);
        for value in ["1", "2"] {
            assert_eq!(producer.send(value), ErrorCode::None, "{txn_version:?}");
        }
        assert_eq!(read(&mut reader, true), ReadResult { values: vec![], ends: (0, 2) });
        assert_eq!(read(&mut reader, false).values, ["1", "2"]);
        assert_eq!((latest(&mut reader, 1), latest(&mut reader, 0)), (0, 2));
        assert_eq!(producer.end(true), ErrorCode::None);
        assert_eq!(
            settled(&mut reader),
            ReadResult { values: vec!["1".into(), "2".into()], ends: (3, 3) }
        );

        assert_eq!(other.send("no"), ErrorCode::None);
        assert_eq!(producer.send("3"), ErrorCode::None);
        assert_eq!(other.end(false), ErrorCode::None);
        assert_eq!(producer.send("4"), ErrorCode::None);

        // Open transactions stay open across a kill, and aborted ones stay aborted.
        server.kill_and_restart();
        let mut reader = server.connect();
        producer.client = server.connect();
        assert_eq!(producer.send("5"), ErrorCode::None, "{txn_version:?}");
        assert_eq!(read(&mut reader, true).values, ["1", "2"]);
        assert_eq!(producer.end(true), ErrorCode::None);
        // The commit markers may not have been written yet.
        server.kill_and_restart();
        let seen = settled(&mut server.connect());
        assert_eq!(seen.values, ["1", "2", "3", "4", "5"], "{txn_version:?}");
        assert_eq!(seen.ends.0, seen.ends.1);
    }
}

#[test]
fn new_producer_fences_the_old_one_and_aborts_its_transaction() {
    for txn_version in TXN_VERSIONS {
        let server = server();
        let mut first = Producer::begin(&server, "a", txn_version, 60_000);
        assert_eq!(first.send("no"), ErrorCode::None);
        let mut second = Producer::begin(&server, "a", txn_version, 60_000);
        assert_eq!((second.producer, second.epoch), (first.producer, 2), "{txn_version:?}");
        assert_eq!(first.produce("late"), ErrorCode::InvalidProducerEpoch);
        let fenced = match txn_version {
            TxnVersion::V1 => ErrorCode::InvalidProducerEpoch,
            TxnVersion::V2 => ErrorCode::ProducerFenced,
        };
        assert_eq!(first.end(true), fenced);
        assert_eq!(second.send("yes"), ErrorCode::None);
        assert_eq!(second.end(true), ErrorCode::None);
        assert_eq!(settled(&mut server.connect()).values, ["yes"]);
    }
}

#[test]
fn timed_out_transaction_is_aborted_and_producer_can_continue() {
    let server = server();
    let mut reader = server.connect();
    let mut producer = Producer::begin(&server, "a", TxnVersion::V2, 5_000);
    let mut classic = Producer::begin(&server, "b", TxnVersion::V1, 5_000);
    assert_eq!(producer.send("no"), ErrorCode::None);
    assert_eq!(classic.send("no"), ErrorCode::None);
    let started_at = Instant::now();
    assert_eq!(settled(&mut reader).values, [""; 0]);
    assert!(started_at.elapsed() < TIMEOUT, "{:?}", started_at.elapsed());
    assert_eq!(producer.end(true), ErrorCode::InvalidTxnState);
    assert_eq!(producer.end(false), ErrorCode::None);
    assert_eq!(producer.epoch, 1);
    assert_eq!(producer.send("yes"), ErrorCode::None);
    assert_eq!(producer.end(true), ErrorCode::None);
    assert_eq!(classic.end(false), ErrorCode::InvalidProducerEpoch);
    assert_eq!(settled(&mut reader).values, ["yes"]);
    // With transaction version 1 the producer recovers by InitProducerId (KIP-360).
    let request = InitProducerIdRequest {
        transactional_id: Some("b"),
        transaction_timeout_ms: 60_000,
        producer_id: classic.producer,
        producer_epoch: classic.epoch,
    };
    let code = with_retries(|| {
        let response = classic.client.call(Api::InitProducerId, 4, &request);
        let body = response.read::<InitProducerIdResponse>();
        (classic.epoch, classic.sequence) = (body.producer_epoch, 0);
        body.error_code
    });
    assert_eq!(code, ErrorCode::None);
    assert_eq!((classic.send("again"), classic.end(true)), (ErrorCode::None, ErrorCode::None));
    assert_eq!(settled(&mut reader).values, ["yes", "again"]);
}

fn settled_values(server: &Server) -> Vec<String> {
    read(&mut server.connect(), true).values
}

#[test]
fn group_offsets_are_committed_with_the_transaction() {
    for txn_version in TXN_VERSIONS {
        let mut server = server();
        let mut producer = Producer::begin(&server, "a", txn_version, 60_000);
        find_group_coordinator(&mut producer.client, "g");
        let unstable = ErrorCode::UnstableOffsetCommit;
        assert_eq!(producer.commit_offset(5), ErrorCode::None, "{txn_version:?}");
        let mut reader = server.connect();
        assert_eq!(offset_of(&mut reader, false), (-1, ErrorCode::None));
        assert_eq!(offset_of(&mut reader, true), (-1, unstable));
        assert_eq!(producer.end(true), ErrorCode::None);
        let stable = |reader: &mut Client| {
            let mut found = -1;
            let code = retry_until_stable(|| {
                let (offset, code) = offset_of(reader, true);
                found = offset;
                code
            });
            (found, code)
        };
        assert_eq!(stable(&mut reader), (5, ErrorCode::None), "{txn_version:?}");

        assert_eq!(producer.commit_offset(7), ErrorCode::None);
        assert_eq!(producer.end(false), ErrorCode::None);
        assert_eq!(stable(&mut reader), (5, ErrorCode::None));

        // After a restart, the group coordinator reloads the open transaction and applies its
        // marker.
        assert_eq!(producer.commit_offset(9), ErrorCode::None);
        server.kill_and_restart();
        let mut reader = server.connect();
        producer.client = server.connect();
        let mut found = (0, ErrorCode::None);
        let code = with_retries(|| {
            found = offset_of(&mut reader, true);
            found.1
        });
        assert_eq!((found, code), ((-1, unstable), unstable), "{txn_version:?}");
        assert_eq!(producer.end(true), ErrorCode::None);
        assert_eq!(stable(&mut reader), (9, ErrorCode::None), "{txn_version:?}");
    }
}

/// Retries while an open transaction makes the offset unstable.
fn retry_until_stable(mut request: impl FnMut() -> ErrorCode) -> ErrorCode {
    with_retries(|| match request() {
        ErrorCode::UnstableOffsetCommit => ErrorCode::ConcurrentTransactions,
        code => code,
    })
}

#[test]
fn requests_outside_the_transaction_are_rejected() {
    let server = server();
    let mut producer = Producer::begin(&server, "a", TxnVersion::V1, 60_000);
    assert_eq!(producer.produce("never added"), ErrorCode::InvalidTxnState);
    let unnamed = producer.produce_as(None, true, "without an id");
    assert_eq!(unnamed, ErrorCode::TransactionalIdAuthorizationFailed);
    assert_eq!(producer.send("1"), ErrorCode::None);
    let outside = producer.produce_as(None, false, "outside");
    assert_eq!(outside, ErrorCode::InvalidTxnState);
    assert_eq!(producer.end(true), ErrorCode::None);
    assert_eq!(settled(&mut server.connect()).values, ["1"]);
    // Repeating the commit succeeds, but an abort without an open transaction fails.
    assert_eq!(producer.end(true), ErrorCode::None);
    assert_eq!(producer.end(false), ErrorCode::InvalidTxnState);
    let mut wrong = |timeout_ms| producer.init(timeout_ms);
    assert_eq!(wrong(900_001), ErrorCode::InvalidTransactionTimeout);
    assert_eq!(wrong(0), ErrorCode::InvalidTransactionTimeout);
}

/// The broker must hold the next transaction only until the previous markers are written; an error
/// would make clients back off.
#[test]
fn next_transaction_starts_without_backoff() {
    let backoff = Duration::from_secs(30);
    let settings: String =
        ["add.partitions.to.txn.retry.backoff.ms", "add.partitions.to.txn.retry.backoff.max.ms"]
            .map(|name| format!("\"{name}\" = {}\n", backoff.as_millis()))
            .concat();
    for txn_version in TXN_VERSIONS {
        let server = Server::start_with(&[], &format!("[defaults]\n{settings}"));
        assert_eq!(server.connect().create("t", 1, &[]), ErrorCode::None);
        let mut producer = Producer::begin(&server, "a", txn_version, 60_000);
        assert_eq!(producer.send("first"), ErrorCode::None);
        let started_at = Instant::now();
        for number in 0..20 {
            assert_eq!(producer.end(true), ErrorCode::None);
            if txn_version == TxnVersion::V1 {
                assert_eq!(producer.add(), ErrorCode::None, "{number}");
            }
            assert_eq!(producer.produce("next"), ErrorCode::None, "{number}");
        }
        assert!(started_at.elapsed() < backoff, "{txn_version:?}: {:?}", started_at.elapsed());
    }
}
