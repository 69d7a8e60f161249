//! Kafka Produce, Fetch and ListOffsets requests.

use std::collections::BTreeMap;

use protocol::kafka::Api;
use protocol::kafka::fetch::{FetchPartition, FetchRequest, FetchTopic, ForgottenTopic};
use protocol::kafka::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use protocol::kafka::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::wire::Version;

use super::super::{
    Acks, Admission, ChannelError, ClientError, Expect, FetchLimits, FetchPart, FetchedPart,
    Isolation, OffsetPart, OffsetResult, Pending, ProducePart, ProduceResult, TransactionVersion,
    TransactionalWriter,
};
use super::{KafkaConnection, Reply, TopicKey, check_error_code, version_of};
use crate::view::TopicRef;

/// The first API versions that identify topics by id.
pub(super) const PRODUCE_BY_ID: i16 = 13;
const FETCH_BY_ID: i16 = 13;
/// The first Fetch version with `last_fetched_epoch`.
const FETCH_WITH_LAST_EPOCH: i16 = 12;

/// The last Produce version that does not add partitions to a transaction implicitly (KIP-890).
const PRODUCE_TRANSACTION_V1_MAX: i16 = 11;

/// An in-flight produce request.
pub(crate) struct PendingProduce {
    pending: Pending,
    version: Version,
    expect: Expect,
}

/// A request's partitions grouped by topic, as on the wire, with each one's index in the caller's
/// list.
struct Grouped<'a> {
    topics: BTreeMap<TopicKey<'a>, (&'a TopicRef, Vec<usize>)>,
    indexes: BTreeMap<(TopicKey<'a>, i32), usize>,
}

impl<'a> Grouped<'a> {
    fn new(parts: impl Iterator<Item = (&'a TopicRef, i32)>, by_id: bool) -> Self {
        let mut grouped = Self { topics: BTreeMap::new(), indexes: BTreeMap::new() };
        for (index, (topic, partition)) in parts.enumerate() {
            let key = if by_id { TopicKey::Id(topic.id) } else { TopicKey::Name(&topic.name) };
            grouped.topics.entry(key).or_insert_with(|| (topic, Vec::new())).1.push(index);
            grouped.indexes.insert((key, partition), index);
        }
        grouped
    }

    /// Returns the caller's index for a partition in the response, or `None` if it was not
    /// requested.
    fn index_of(&self, key: TopicKey<'_>, partition: i32) -> Option<usize> {
        self.indexes.get(&(key, partition)).copied()
    }
}

/// Returns the negotiated version, or the last name-based version if any topic has no id.
fn by_id_or_older(negotiated: Version, api: Api, first_by_id: i16, has_ids: bool) -> Version {
    if has_ids || negotiated.number < first_by_id {
        negotiated
    } else {
        version_of(api, first_by_id - 1)
    }
}

impl KafkaConnection {
    pub(crate) fn submit_produce(
        &self,
        admission: Admission,
        (acks, writer): (Acks, Option<&TransactionalWriter>),
        parts: &[ProducePart],
    ) -> Result<PendingProduce, ChannelError> {
        let mut negotiated = self.shared.version(Api::Produce)?;
        if writer.is_some_and(|writer| writer.version == TransactionVersion::V1) {
            negotiated =
                version_of(Api::Produce, negotiated.number.min(PRODUCE_TRANSACTION_V1_MAX));
        }
        let has_ids = parts.iter().all(|part| !part.topic.id.is_zero());
        let version = by_id_or_older(negotiated, Api::Produce, PRODUCE_BY_ID, has_ids);
        let by_id = version.number >= PRODUCE_BY_ID;
        let grouped = Grouped::new(parts.iter().map(|it| (&*it.topic, it.partition)), by_id);
        let partition = |index: &usize| PartitionProduceData {
            index: parts[*index].partition,
            records: Some(&parts[*index].batch),
        };
        let topics = grouped.topics.values().map(|(topic, indexes)| TopicProduceData {
            name: if by_id { "" } else { &topic.name },
            topic_id: topic.id,
            partition_data: indexes.iter().map(partition).collect(),
        });
        let request = ProduceRequest {
            transactional_id: writer.map(|writer| &*writer.id),
            acks: acks.wire(),
            timeout_ms: i32::try_from(self.shared.timeout.as_millis()).unwrap_or(i32::MAX),
            topic_data: topics.collect(),
        };
        let expect = if acks == Acks::None { Expect::Nothing } else { Expect::Response };
        let indexes = grouped.topics.values().flat_map(|(_, indexes)| indexes);
        let batches = indexes.map(|index| &parts[*index].batch);
        let pending = self.shared.submit_batches(admission, &request, version, batches)?;
        Ok(PendingProduce { pending, version, expect })
    }

    pub(crate) async fn await_produce(
        &self,
        pending: PendingProduce,
        parts: &[ProducePart],
    ) -> Result<Vec<Option<ProduceResult>>, ChannelError> {
        let PendingProduce { pending, version, expect } = pending;
        // The broker may use the whole request timeout, so allow extra time for the response to
        // arrive.
        let timeout = self.shared.timeout + self.shared.timeout / 4;
        let reply: Reply<ProduceRequest<'_>> = self.shared.reply(pending, version, timeout).await?;
        let mut outcomes = vec![None; parts.len()];
        if expect == Expect::Nothing {
            return Ok(outcomes);
        }
        let body = self.shared.read(&reply, Reply::body)?;
        let by_id = version.number >= PRODUCE_BY_ID;
        let grouped = Grouped::new(parts.iter().map(|it| (&*it.topic, it.partition)), by_id);
        for topic in &body.responses {
            let key = key_of(by_id, topic.topic_id, topic.name);
            for result in &topic.partition_responses {
                let Some(index) = grouped.index_of(key, result.index) else { continue };
                let record_error = result.record_errors.first();
                let detail = record_error.and_then(|error| error.batch_index_error_message);
                outcomes[index] = Some(ProduceResult {
                    error: result.error_code,
                    message: result.error_message.or(detail).map(str::to_owned),
                    base_offset: result.base_offset,
                    log_append_time_ms: result.log_append_time_ms,
                });
            }
        }
        Ok(outcomes)
    }

    pub(crate) async fn fetch(
        &self,
        limits: FetchLimits,
        parts: &[FetchPart],
    ) -> Result<Vec<Option<FetchedPart>>, ClientError> {
        let negotiated = self.shared.version(Api::Fetch)?;
        let has_ids = parts.iter().all(|part| !part.topic.id.is_zero());
        let version = by_id_or_older(negotiated, Api::Fetch, FETCH_BY_ID, has_ids);
        let by_id = version.number >= FETCH_BY_ID;
        let mut session = self.shared.fetch_session.take(version.number, by_id);
        let wait = std::time::Duration::from_millis(limits.wait_ms.unsigned_abs().into());
        loop {
            let changes = session.next_request(parts, limits.partition_bytes_max);
            let listed = changes.listed.iter().map(|index| &parts[*index]);
            let grouped = Grouped::new(listed.map(|it| (&*it.topic, it.partition)), by_id);
            let partition = |at: &usize| {
                let part = &parts[changes.listed[*at]];
                FetchPartition {
                    partition: part.partition,
                    current_leader_epoch: part.leader_epoch,
                    fetch_offset: part.offset,
                    last_fetched_epoch: if version.number >= FETCH_WITH_LAST_EPOCH {
                        part.last_fetched_epoch
                    } else {
                        -1
                    },
                    partition_max_bytes: limits.partition_bytes_max,
                    ..Default::default()
                }
            };
            // In the caller's order, which decides which partitions get the bytes of a full
            // response.
            let mut topics = Vec::from_iter(grouped.topics.values());
            topics.sort_unstable_by_key(|it| it.1[0]);
            let topics = topics.into_iter().map(|(topic, indexes)| FetchTopic {
                topic: if by_id { "" } else { &topic.name },
                topic_id: topic.id,
                partitions: indexes.iter().map(partition).collect(),
            });
            let forgotten = changes.forgotten.iter().map(|(topic, partitions)| ForgottenTopic {
                topic: if by_id { "" } else { &topic.name },
                topic_id: topic.id,
                partitions: partitions.clone(),
            });
            let request = FetchRequest {
                max_wait_ms: limits.wait_ms,
                min_bytes: limits.bytes_min,
                max_bytes: limits.bytes_max,
                isolation_level: level(limits.isolation),
                session_id: changes.session_id,
                session_epoch: changes.epoch,
                topics: topics.collect(),
                forgotten_topics_data: forgotten.collect(),
                ..Default::default()
            };
            let admission = self.channel().admit().await;
            let pending = self.shared.submit(admission, Expect::Response, &request, version)?;
            let timeout = self.shared.timeout + wait;
            let reply: Reply<FetchRequest<'_>> =
                self.shared.reply(pending, version, timeout).await?;
            let body = self.shared.read(&reply, Reply::body)?;
            if body.error_code.is_error() && changes.is_incremental() {
                // The broker may have evicted the session, so list all partitions again.
                session.restart();
                continue;
            }
            check_error_code(body.error_code, None)?;
            return Ok(session.on_response(&body, &reply.frame, limits.isolation, parts.len()));
        }
    }

    pub(crate) async fn list_offsets(
        &self,
        isolation: Isolation,
        parts: &[OffsetPart],
    ) -> Result<Vec<Option<OffsetResult>>, ClientError> {
        let grouped = Grouped::new(parts.iter().map(|it| (&*it.topic, it.partition)), false);
        let partition = |index: &usize| ListOffsetsPartition {
            partition_index: parts[*index].partition,
            timestamp: parts[*index].timestamp,
            ..Default::default()
        };
        let topics = grouped.topics.values().map(|(topic, indexes)| ListOffsetsTopic {
            name: &topic.name,
            partitions: indexes.iter().map(partition).collect(),
        });
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: level(isolation),
            topics: topics.collect(),
            timeout_ms: i32::try_from(self.shared.timeout.as_millis()).unwrap_or(i32::MAX),
        };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        let mut outcomes = vec![None; parts.len()];
        for topic in &body.topics {
            for result in &topic.partitions {
                let key = TopicKey::Name(topic.name);
                let Some(index) = grouped.index_of(key, result.partition_index) else { continue };
                outcomes[index] = Some(OffsetResult {
                    leader_epoch: result.leader_epoch,
                    error: result.error_code,
                    offset: result.offset,
                    timestamp: result.timestamp,
                });
            }
        }
        Ok(outcomes)
    }
}

/// Returns the `isolation_level` wire value.
fn level(isolation: Isolation) -> i8 {
    match isolation {
        Isolation::Uncommitted => 0,
        Isolation::Committed => 1,
    }
}

fn key_of(by_id: bool, id: protocol::ids::TopicId, name: &str) -> TopicKey<'_> {
    if by_id { TopicKey::Id(id) } else { TopicKey::Name(name) }
}
