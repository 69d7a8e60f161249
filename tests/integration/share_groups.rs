//! Request-level tests of share groups (KIP-932): record delivery, recovery after a kill, and
//! errors.

use std::time::{Duration, Instant};

use protocol::kafka::Api;
use protocol::kafka::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use protocol::kafka::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};
use protocol::kafka::produce::{ProduceRequest, ProduceResponse};
use protocol::kafka::share_acknowledge::{
    AcknowledgePartition, AcknowledgeTopic, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
};
use protocol::kafka::share_fetch::{
    AcknowledgementBatch, ShareFetchPartition, ShareFetchRequest, ShareFetchResponse,
    ShareFetchTopic,
};
use protocol::kafka::share_group_heartbeat::{
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};
use protocol::{ErrorCode, TopicId};

use crate::fixture::{is_apache_kafka, now_ms};
use crate::requests::produce_request;
use crate::wire::{Client, PendingRequest, Server, batch};

mod acknowledgements;
mod added_partitions;
mod commands;
mod elections;
mod errors;
mod extras;
mod log_changes;
mod offsets;
mod outages;
mod records;
mod sessions;
mod waiting;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Sets configs of group `g`.
fn set(client: &mut Client, settings: &[(&str, &str)]) {
    const GROUP: i8 = 32;
    let configs = settings.iter().map(|&(name, value)| AlterableConfig {
        name,
        config_operation: 0,
        value: Some(value),
    });
    let resource = AlterConfigsResource {
        resource_type: GROUP,
        resource_name: "g",
        configs: configs.collect(),
    };
    let request =
        IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
    let response = client.call(Api::IncrementalAlterConfigs, 1, &request);
    let decoded = response.read::<IncrementalAlterConfigsResponse<'_>>();
    assert_eq!(decoded.responses[0].error_code, ErrorCode::None, "{:?}", decoded.responses[0]);
}

/// Produces one batch of `records` records to topic `t`.
fn produce(client: &mut Client, records: usize) {
    write(client, &batch(&vec![now_ms(); records]));
}

/// Writes a batch to `t`.
fn write(client: &mut Client, bytes: &[u8]) {
    write_to(client, 0, bytes);
}

/// Writes a batch to this partition of `t`.
fn write_to(client: &mut Client, index: i32, bytes: &[u8]) {
    let request = ProduceRequest { timeout_ms: 10_000, ..produce_request("t", index, bytes) };
    let response = client.call(Api::Produce, 12, &request);
    let body = response.read::<ProduceResponse<'_>>();
    assert_eq!(body.responses[0].partition_responses[0].error_code, ErrorCode::None);
}

/// Starts a broker with topic `t` and a group `g` that reads from the earliest offset. Also returns
/// a client.
fn begin(settings: &[(&str, &str)]) -> (Server, Client) {
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    set(&mut client, &[&[("share.auto.offset.reset", "earliest")], settings].concat());
    (server, client)
}

/// Ranges of acquired records: first offset, last offset and delivery count.
type AcquiredRanges = Vec<(i64, i64, i16)>;

/// A member of group `g`, subscribed to topic `t`, with its own connection.
struct Member {
    client: Client,
    id: String,
    topic: TopicId,
    /// The partition that it fetches from.
    partition: i32,
    min_bytes: i32,
    /// The share session epoch of its next request.
    epoch: i32,
    wait_ms: i32,
    /// Whether to acquire at most the requested number of records instead of whole batches.
    strict_limit: bool,
    /// The throttle time in the last fetch response.
    throttle_ms: i32,
}

/// Acknowledgement types on the wire.
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
/// Extends the acquisition lock.
const RENEW: i8 = 4;

impl Member {
    fn join(server: &Server, id: &str) -> Self {
        Self::with(server.connect(), id)
    }

    /// Joins the group over the given connection.
    fn with(mut client: Client, id: &str) -> Self {
        let topic = join(&mut client, "g", id);
        Self::outside(client, id, topic)
    }

    /// A client that fetches without having joined the group.
    fn outside(client: Client, id: &str, topic: TopicId) -> Self {
        Self {
            client,
            id: id.to_owned(),
            topic,
            partition: 0,
            min_bytes: 1,
            epoch: 0,
            wait_ms: 0,
            strict_limit: false,
            throttle_ms: 0,
        }
    }

    /// Fetches up to `records` records, piggybacking the acknowledgements `acks`.
    fn fetch_and(
        &mut self,
        records: i32,
        acks: &[(i64, i64, i8)],
    ) -> Result<AcquiredRanges, ErrorCode> {
        let pending = self.send_fetch(records, acks);
        self.receive_fetch(pending)
    }

    /// Sends a ShareFetch request without waiting for the response.
    fn send_fetch(&mut self, records: i32, acks: &[(i64, i64, i8)]) -> PendingRequest {
        let partition = ShareFetchPartition {
            partition_index: self.partition,
            acknowledgement_batches: batches(acks),
            ..ShareFetchPartition::default()
        };
        let topic = ShareFetchTopic { topic_id: self.topic, partitions: vec![partition] };
        let names = self.epoch == 0 || !acks.is_empty();
        let request = ShareFetchRequest {
            group_id: Some("g"),
            member_id: Some(&self.id),
            share_session_epoch: self.epoch,
            max_wait_ms: self.wait_ms,
            min_bytes: self.min_bytes,
            max_records: records,
            batch_size: records,
            share_acquire_mode: i8::from(self.strict_limit),
            topics: if names { vec![topic] } else { vec![] },
            ..ShareFetchRequest::default()
        };
        self.epoch += 1;
        self.client.send(Api::ShareFetch, 2, &request)
    }

    fn receive_fetch(&mut self, pending: PendingRequest) -> Result<AcquiredRanges, ErrorCode> {
        let response = self.client.receive(pending);
        let body = response.read::<ShareFetchResponse<'_>>();
        self.throttle_ms = body.throttle_time_ms;
        read(&body)
    }

    fn fetch(&mut self, records: i32) -> AcquiredRanges {
        self.fetch_and(records, &[]).expect("no error")
    }

    /// Fetches until some records are acquired.
    fn wait_for_some(&mut self, records: i32) -> AcquiredRanges {
        let deadline = Instant::now() + TIMEOUT;
        self.wait_ms = 500;
        loop {
            let got = self.fetch(records);
            if !got.is_empty() {
                self.wait_ms = 0;
                return got;
            }
            assert!(Instant::now() < deadline, "no records in {TIMEOUT:?}");
        }
    }

    /// Sends ShareAcknowledge with the given session epoch; -1 closes the session.
    fn acknowledge_as(&mut self, epoch: i32, acks: &[(i64, i64, i8)]) -> ErrorCode {
        let partition =
            AcknowledgePartition { partition_index: 0, acknowledgement_batches: batches(acks) };
        let topic = AcknowledgeTopic { topic_id: self.topic, partitions: vec![partition] };
        let request = ShareAcknowledgeRequest {
            group_id: Some("g"),
            member_id: Some(&self.id),
            share_session_epoch: epoch,
            is_renew_ack: acks.iter().any(|ack| ack.2 == RENEW),
            topics: if acks.is_empty() { vec![] } else { vec![topic] },
        };
        let response = self.client.call(Api::ShareAcknowledge, 2, &request);
        let body = response.read::<ShareAcknowledgeResponse<'_>>();
        match body.responses.first() {
            _ if body.error_code.is_error() => body.error_code,
            Some(topic) => topic.partitions[0].error_code,
            None => ErrorCode::None,
        }
    }

    fn acknowledge(&mut self, acks: &[(i64, i64, i8)]) -> ErrorCode {
        self.epoch += 1;
        self.acknowledge_as(self.epoch - 1, acks)
    }
}

/// Joins a share group subscribed to topic `t`, and returns the topic's id.
fn join(client: &mut Client, group_id: &str, member_id: &str) -> TopicId {
    let deadline = Instant::now() + TIMEOUT;
    let mut member_epoch = 0;
    loop {
        let request = ShareGroupHeartbeatRequest {
            group_id,
            member_id,
            member_epoch,
            subscribed_topic_names: Some(vec!["t"]),
            ..ShareGroupHeartbeatRequest::default()
        };
        find_group_coordinator(client, group_id);
        let response = client.call(Api::ShareGroupHeartbeat, 1, &request);
        let decoded = response.read::<ShareGroupHeartbeatResponse<'_>>();
        assert!(Instant::now() < deadline, "{decoded:?}");
        if decoded.error_code == ErrorCode::None {
            let assigned = decoded.assignment.as_ref().and_then(|it| it.topic_partitions.first());
            if let Some(first) = assigned {
                return first.topic_id;
            }
            // Apache Kafka assigns partitions slightly later.
            assert!(
                is_apache_kafka(),
                "the first heartbeat must return an assignment: {decoded:?}"
            );
            member_epoch = decoded.member_epoch;
            std::thread::sleep(Duration::from_millis(200));
            continue;
        }
        assert!(decoded.error_code.retriable(), "{decoded:?}");
    }
}

/// Sends FindCoordinator, which creates the offsets topic if needed.
pub(crate) fn find_group_coordinator(client: &mut Client, group_id: &str) {
    let request = FindCoordinatorRequest {
        coordinator_keys: vec![group_id],
        ..FindCoordinatorRequest::default()
    };
    let response = client.call(Api::FindCoordinator, 4, &request);
    let decoded = response.read::<FindCoordinatorResponse<'_>>();
    assert_eq!(decoded.coordinators.len(), 1);
}

fn batches(acks: &[(i64, i64, i8)]) -> Vec<AcknowledgementBatch> {
    let one = |&(first_offset, last_offset, kind): &(i64, i64, i8)| AcknowledgementBatch {
        first_offset,
        last_offset,
        acknowledge_types: vec![kind],
    };
    acks.iter().map(one).collect()
}

fn read(body: &ShareFetchResponse<'_>) -> Result<AcquiredRanges, ErrorCode> {
    if body.error_code.is_error() {
        return Err(body.error_code);
    }
    let Some(topic) = body.responses.first() else { return Ok(Vec::new()) };
    let partition = &topic.partitions[0];
    for code in [partition.error_code, partition.acknowledge_error_code] {
        if code.is_error() {
            return Err(code);
        }
    }
    assert_eq!(
        partition.records.unwrap_or_default().is_empty(),
        partition.acquired_records.is_empty()
    );
    let all = partition.acquired_records.iter();
    Ok(all.map(|one| (one.first_offset, one.last_offset, one.delivery_count)).collect())
}
