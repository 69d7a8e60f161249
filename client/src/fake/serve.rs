//! Serves one connection to a fake broker, injecting the planned faults.

use std::future::pending;
use std::time::Duration;

use bytes::BytesMut;
use metadata::control::TRANSACTION_VERSION;
use protocol::error_code::ErrorCode;
use protocol::kafka::add_offsets_to_txn::AddOffsetsToTxnResponse;
use protocol::kafka::any::{AnyRequest, AnyResponse};
use protocol::kafka::api_versions::{ApiVersion, ApiVersionsResponse, FinalizedFeatureKey};
use protocol::kafka::fetch::{
    AbortedTransaction, FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData,
};
use protocol::kafka::init_producer_id::InitProducerIdResponse;
use protocol::kafka::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use protocol::kafka::metadata::{
    MetadataRequest, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use protocol::kafka::produce::{
    PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceResponse,
};
use protocol::kafka::{Api, RequestHeader, ResponseFrame};
use protocol::reader::Reader;
use runtime::{Sender, Stream, World};

use super::{FakeCluster, FakeTopic, Fault};

pub(super) async fn connection(fake: &FakeCluster, world: &World, stream: Stream, broker: i32) {
    let (mut receiver, mut sender) = stream.split();
    let mut buffer = BytesMut::with_capacity(64 << 10);
    loop {
        while let Some(frame) = next_frame(&mut buffer) {
            if request(fake, world, (&frame, broker), &mut sender).await.is_none() {
                return;
            }
        }
        buffer.reserve(64 << 10);
        match receiver.read_buf(&mut buffer).await {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
    }
}

fn next_frame(buffer: &mut BytesMut) -> Option<BytesMut> {
    let length = i32::from_be_bytes(*buffer.first_chunk::<4>()?);
    let whole = 4 + usize::try_from(length).expect("clients send positive lengths");
    (buffer.len() >= whole).then(|| buffer.split_to(whole).split_off(4))
}

/// Serves one request. Returns `None` if the connection must be closed.
async fn request(
    fake: &FakeCluster,
    world: &World,
    (frame, broker): (&[u8], i32),
    sender: &mut Sender,
) -> Option<()> {
    let mut reader = Reader::request(frame);
    let header = RequestHeader::decode(&mut reader).expect("valid request header");
    let (api, version) = (header.api, header.version);
    let body = AnyRequest::decode(api, &mut reader, version).expect("valid request body");
    reader.finish().expect("no trailing bytes");
    *fake.0.seen.borrow_mut().entry(api).or_insert(0) += 1;
    let fault = (fake.0.plan.borrow_mut())(api);
    match fault {
        Fault::Close => return None,
        Fault::Silence => pending().await,
        Fault::Delay(span) => world.sleep(span).await,
        Fault::Garbage => {
            sender.send_all(&[0, 0, 0, 8, 9, 9, 9, 9, 1, 2, 3, 4]).await.ok()?;
            return Some(());
        }
        Fault::None | Fault::Reject(_) | Fault::ServeAndReject(_) | Fault::ServeAndClose => {}
    }
    let mut out = Vec::new();
    let correlation = header.correlation_id;
    let mut put = |body: &AnyResponse<'_>| {
        let frame = ResponseFrame::begin(&mut out, api, version, correlation);
        body.encode(&mut out, version).expect("the response encodes in the request's version");
        frame.end(&mut out, 0).expect("the response fits in a frame");
    };
    match body {
        AnyRequest::ApiVersions(_) => put(&AnyResponse::ApiVersions(api_versions(fake))),
        AnyRequest::Metadata(request) => metadata(fake, &request, |body| {
            put(&AnyResponse::Metadata(body));
        }),
        AnyRequest::FindCoordinator(_) => {
            put(&AnyResponse::FindCoordinator(fake.0.transactions.find(injected_error(fault))));
        }
        AnyRequest::InitProducerId(request) if request.transactional_id.is_some() => {
            put(&AnyResponse::InitProducerId(fake.init_producer_id(&request, (broker, fault))));
        }
        AnyRequest::AddPartitionsToTxn(request) => {
            put(&AnyResponse::AddPartitionsToTxn(fake.add_partitions(&request, (broker, fault))));
        }
        AnyRequest::AddOffsetsToTxn(_) => {
            let error_code = injected_error(fault).unwrap_or(ErrorCode::None);
            let body = AddOffsetsToTxnResponse { error_code, ..Default::default() };
            put(&AnyResponse::AddOffsetsToTxn(body));
        }
        AnyRequest::TxnOffsetCommit(request) => {
            put(&AnyResponse::TxnOffsetCommit(fake.commit_offsets(&request, (broker, fault))));
        }
        AnyRequest::EndTxn(request) => {
            put(&AnyResponse::EndTxn(fake.end(&request, version.number, (broker, fault))));
        }
        AnyRequest::InitProducerId(_) => {
            let id = fake.0.next_producer.get();
            fake.0.next_producer.set(id + 1);
            let body = InitProducerIdResponse { producer_id: id, ..Default::default() };
            put(&AnyResponse::InitProducerId(body));
        }
        AnyRequest::Produce(request) => {
            let body = produce(fake, &request, (broker, fault));
            if request.acks == 0 {
                return Some(());
            }
            put(&AnyResponse::Produce(body));
        }
        AnyRequest::Fetch(request) => {
            let wait = Duration::from_millis(request.max_wait_ms.unsigned_abs().into());
            let deadline = world.now() + wait;
            while !has_data(fake, &request) && world.now() < deadline {
                let appended = fake.0.appended.notified();
                if world.timeout(deadline.since(world.now()), appended).await.is_err() {
                    break;
                }
            }
            fetch(fake, &request, (broker, fault), |body| put(&AnyResponse::Fetch(body)));
        }
        AnyRequest::ListOffsets(request) => {
            put(&AnyResponse::ListOffsets(list_offsets(fake, &request, (broker, fault))));
        }
        // The client sends this after a lost connection, in case the broker is isolated.
        AnyRequest::DescribeCluster(_) => return None,
        other => panic!("the fake does not serve {}", other.api()),
    }
    if fault == Fault::ServeAndClose {
        return None;
    }
    sender.send_all(&out).await.ok()
}

fn api_versions(fake: &FakeCluster) -> ApiVersionsResponse<'static> {
    let level = if fake.0.transactions.is_v1.get() { 1 } else { 2 };
    let transactions = FinalizedFeatureKey {
        name: TRANSACTION_VERSION,
        max_version_level: level,
        min_version_level: level,
    };
    let versions = |api: &Api| ApiVersion {
        api_key: api.key(),
        min_version: *api.served().start(),
        max_version: *api.served().end(),
    };
    let api_keys = Api::ALL.iter().map(versions).collect();
    let finalized_features = vec![transactions];
    ApiVersionsResponse { api_keys, finalized_features, ..Default::default() }
}

fn metadata(
    fake: &FakeCluster,
    request: &MetadataRequest<'_>,
    put: impl FnOnce(MetadataResponse<'_>),
) {
    let named: Vec<String> = match &request.topics {
        None => fake.0.topics.borrow().keys().cloned().collect(),
        Some(topics) => topics.iter().filter_map(|it| it.name.map(str::to_owned)).collect(),
    };
    for name in &named {
        let is_missing = !fake.0.topics.borrow().contains_key(name);
        if is_missing && request.allow_auto_topic_creation {
            fake.add_topic(name, 2);
        }
    }
    let topics = fake.0.topics.borrow();
    let hosts: Vec<(String, u16)> = fake
        .0
        .brokers
        .borrow()
        .iter()
        .map(|address| (address.ip().to_string(), address.port()))
        .collect();
    let brokers = hosts.iter().zip(0..).map(|((host, port), node_id)| MetadataResponseBroker {
        node_id,
        host,
        port: (*port).into(),
        rack: None,
    });
    let described = named.iter().map(|name| match topics.get(name) {
        None => MetadataResponseTopic {
            error_code: ErrorCode::UnknownTopicOrPartition,
            name: Some(name),
            ..Default::default()
        },
        Some(topic) => MetadataResponseTopic {
            name: Some(name),
            topic_id: topic.id,
            partitions: topic
                .partitions
                .iter()
                .zip(0..)
                .map(|(partition, partition_index)| MetadataResponsePartition {
                    partition_index,
                    leader_id: partition.leader.get(),
                    leader_epoch: 0,
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        },
    });
    put(MetadataResponse {
        brokers: brokers.collect(),
        cluster_id: Some("fake"),
        controller_id: 0,
        topics: described.collect(),
        ..Default::default()
    });
}

pub(super) fn injected_error(fault: Fault) -> Option<ErrorCode> {
    match fault {
        Fault::Reject(code) => Some(code),
        _ => None,
    }
}

fn produce<'a>(
    fake: &FakeCluster,
    request: &ProduceRequest<'a>,
    (broker, fault): (i32, Fault),
) -> ProduceResponse<'a> {
    let topics = fake.0.topics.borrow();
    let responses = request.topic_data.iter().map(|requested| {
        let is_requested = |(name, topic): &(&String, &FakeTopic)| {
            topic.id == requested.topic_id || name.as_str() == requested.name
        };
        let topic = topics.iter().find(is_requested).map(|(_, topic)| topic);
        let outcome = |index: i32, records: Option<&[u8]>| -> Result<i64, ErrorCode> {
            let topic = topic.ok_or(ErrorCode::UnknownTopicId)?;
            let partition = usize::try_from(index).ok().and_then(|it| topic.partitions.get(it));
            let partition = partition.ok_or(ErrorCode::UnknownTopicOrPartition)?;
            if partition.leader.get() != broker {
                return Err(ErrorCode::NotLeaderOrFollower);
            }
            if let Some(code) = injected_error(fault) {
                return Err(code);
            }
            if let Some(id) = request.transactional_id {
                let partition_key = (topic.id, index);
                fake.0.transactions.check(id, partition_key, records.unwrap_or_default())?;
            }
            let base =
                partition.append(records.unwrap_or_default(), fake.0.batch_bytes_max.get())?;
            fake.0.appended.notify_all();
            match fault {
                Fault::ServeAndReject(code) => Err(code),
                _ => Ok(base),
            }
        };
        let partition_responses = requested.partition_data.iter().map(|part| {
            let outcome = outcome(part.index, part.records);
            PartitionProduceResponse {
                index: part.index,
                error_code: outcome.err().unwrap_or(ErrorCode::None),
                base_offset: outcome.unwrap_or(-1),
                ..Default::default()
            }
        });
        TopicProduceResponse {
            name: requested.name,
            topic_id: requested.topic_id,
            partition_responses: partition_responses.collect(),
        }
    });
    ProduceResponse { responses: responses.collect(), ..Default::default() }
}

fn has_data(fake: &FakeCluster, request: &FetchRequest<'_>) -> bool {
    let topics = fake.0.topics.borrow();
    request.topics.iter().any(|requested| {
        let topic = topics.values().find(|topic| topic.id == requested.topic_id);
        topic.is_none_or(|topic| {
            requested.partitions.iter().any(|part| {
                let partition = usize::try_from(part.partition).ok();
                let partition = partition.and_then(|it| topic.partitions.get(it));
                // An out-of-range offset also gets an immediate response.
                partition.is_none_or(|it| it.end() != part.fetch_offset)
            })
        })
    })
}

fn fetch(
    fake: &FakeCluster,
    request: &FetchRequest<'_>,
    (broker, fault): (i32, Fault),
    put: impl FnOnce(FetchResponse<'_>),
) {
    let topics = fake.0.topics.borrow();
    let mut record_sets: Vec<Vec<u8>> = Vec::new();
    let mut results = Vec::new();
    for requested in &request.topics {
        let topic = topics.values().find(|topic| topic.id == requested.topic_id);
        for part in &requested.partitions {
            let partition =
                topic.and_then(|topic| topic.partitions.get(usize::try_from(part.partition).ok()?));
            let mut records = Vec::new();
            let code = match (partition, injected_error(fault)) {
                (None, _) => ErrorCode::UnknownTopicId,
                (Some(partition), _) if partition.leader.get() != broker => {
                    ErrorCode::NotLeaderOrFollower
                }
                (Some(_), Some(code)) => code,
                (Some(partition), None) => {
                    let range = partition.log_start.get()..=partition.end();
                    let is_readable = |it: &&super::StoredBatch| {
                        it.next > part.fetch_offset
                            && (request.isolation_level == 0 || it.base < partition.stable())
                    };
                    if range.contains(&part.fetch_offset) {
                        let limit = usize::try_from(part.partition_max_bytes).unwrap_or(0);
                        let batches = partition.batches.borrow();
                        for written in batches.iter().filter(is_readable) {
                            if !records.is_empty() && records.len() + written.bytes.len() > limit {
                                // Kafka truncates the last batch, and clients must skip it.
                                records.extend_from_slice(&written.bytes[..20]);
                                break;
                            }
                            records.extend_from_slice(&written.bytes);
                        }
                        ErrorCode::None
                    } else {
                        ErrorCode::OffsetOutOfRange
                    }
                }
            };
            results.push((
                requested.topic_id,
                part.partition,
                code,
                partition.map_or(-1, super::FakePartition::end),
                partition.map_or(-1, super::FakePartition::stable),
                partition.map_or_else(Vec::new, |it| it.aborted.borrow().clone()),
            ));
            record_sets.push(records);
        }
    }
    let responses = results.iter().zip(&record_sets).map(|(results, records)| {
        let (topic_id, index, code, end, stable, aborted) = results;
        let aborted = aborted
            .iter()
            .map(|&(producer_id, first_offset)| AbortedTransaction { producer_id, first_offset });
        let data = PartitionData {
            last_stable_offset: *stable,
            aborted_transactions: (request.isolation_level == 1).then(|| aborted.collect()),
            partition_index: *index,
            error_code: *code,
            high_watermark: *end,
            records: Some(records),
            ..Default::default()
        };
        FetchableTopicResponse { topic_id: *topic_id, partitions: vec![data], ..Default::default() }
    });
    put(FetchResponse { responses: responses.collect(), ..Default::default() });
}

fn list_offsets<'a>(
    fake: &FakeCluster,
    request: &ListOffsetsRequest<'a>,
    (broker, fault): (i32, Fault),
) -> ListOffsetsResponse<'a> {
    let topics = fake.0.topics.borrow();
    let found = |name: &str, index: i32, timestamp: i64| -> Result<i64, ErrorCode> {
        let topic = topics.get(name).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let partition = usize::try_from(index).ok().and_then(|it| topic.partitions.get(it));
        let partition = partition.ok_or(ErrorCode::UnknownTopicOrPartition)?;
        if partition.leader.get() != broker {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        match (injected_error(fault), timestamp) {
            (Some(code), _) => Err(code),
            (None, -1) if request.isolation_level == 1 => Ok(partition.stable()),
            (None, -1) => Ok(partition.end()),
            (None, -2) => Ok(partition.log_start.get()),
            (None, _) => Ok(partition.first_batch_since(timestamp).unwrap_or(-1)),
        }
    };
    let topics = request.topics.iter().map(|requested| ListOffsetsTopicResponse {
        name: requested.name,
        partitions: requested
            .partitions
            .iter()
            .map(|part| {
                let outcome = found(requested.name, part.partition_index, part.timestamp);
                ListOffsetsPartitionResponse {
                    partition_index: part.partition_index,
                    error_code: outcome.err().unwrap_or(ErrorCode::None),
                    offset: outcome.unwrap_or(-1),
                    ..Default::default()
                }
            })
            .collect(),
    });
    ListOffsetsResponse { topics: topics.collect(), ..Default::default() }
}
