//! ListOffsets (key 2), versions 0 to 11: looks up the earliest offset, the latest offset, or the
//! offset for a timestamp. For `read_committed` consumers (version 2), the latest offset is the
//! last stable offset.
//!
//! In version 0 Kafka returns segment boundaries; Corelog returns only the offset to start reading
//! from.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use metadata::acl::Operation;
use protocol::kafka::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopic, ListOffsetsTopicResponse,
};
use protocol::{ErrorCode, TopicPartition};

use super::{Request, RequestError};
use crate::partitions::list_offsets::{OffsetAndTimestamp, OffsetQuery, OffsetSpec, look_up};
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::Authorizer;
use crate::shard::Shard;

/// The next offset that a consumer would read.
pub(in crate::server) const LATEST: i64 = -1;
/// The log start offset.
pub(in crate::server) const EARLIEST: i64 = -2;
/// The record with the largest timestamp (KIP-734).
const MAX_TIMESTAMP: i64 = -3;
/// The first offset on the broker's local disks (KIP-405).
const EARLIEST_LOCAL: i64 = -4;
/// The last offset moved to tiered storage (KIP-1005).
const LATEST_TIERED: i64 = -5;
/// The first offset still to be moved to tiered storage (KIP-1023).
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// Looks up the requested offset of each partition.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<ListOffsetsRequest<'_>>()?;
    let names = body.topics.iter().map(|topic| topic.name);
    let unauthorized = authorizer
        .unauthorized_topics(Operation::Describe, &request.shard.view.image(), names)
        .await;
    let response = respond(&request.shard, &body, request.version.number, &unauthorized).await;
    request.yield_if_large().await;
    request.encode_response(&response)
}

/// Returns a partition's offset for `timestamp`, querying its leader if that is another broker.
/// `committed` selects `read_committed`.
pub(in crate::server) async fn offset_from_leader(
    shard: &Rc<Shard>,
    id: TopicPartition,
    timestamp: i64,
    committed: bool,
) -> Result<i64, ErrorCode> {
    let image = shard.view.image();
    let topic = image.topic(id.topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let leader = image.partition(id.topic, id.index).and_then(|assignment| assignment.leader);
    let leader = leader.ok_or(ErrorCode::LeaderNotAvailable)?;
    let requested = ListOffsetsPartition {
        partition_index: id.index.get(),
        timestamp,
        ..ListOffsetsPartition::default()
    };
    let request = ListOffsetsRequest {
        replica_id: -1,
        isolation_level: committed.into(),
        topics: vec![ListOffsetsTopic { name: &topic.name, partitions: vec![requested] }],
        ..ListOffsetsRequest::default()
    };
    let read = |response: ListOffsetsResponse<'_>| {
        let all = response.topics.into_iter().flat_map(|topic| topic.partitions);
        all.last().map_or(Err(ErrorCode::UnknownServerError), |it| match it.error_code {
            ErrorCode::None => Ok(it.offset),
            code => Err(code),
        })
    };
    if leader == shard.node.broker_id {
        let version = protocol::kafka::Api::ListOffsets.newest().number;
        return read(respond(shard, &request, version, &BTreeSet::new()).await);
    }
    shard.network.peers.send_request(shard, leader, &request, read).await?
}

/// Builds the response for a client or another broker. `unauthorized` lists the topics that the
/// sender may not describe.
pub(in crate::server) async fn respond<'a>(
    shard: &Rc<Shard>,
    body: &ListOffsetsRequest<'a>,
    version: i16,
    unauthorized: &BTreeSet<&str>,
) -> ListOffsetsResponse<'a> {
    let image = shard.view.image();
    // Whether the request repeats a partition, by topic name and partition index.
    let mut repeated: BTreeMap<&str, BTreeMap<i32, bool>> = BTreeMap::new();
    let mut queries = Vec::new();
    for (count, topic) in body.topics.iter().enumerate() {
        shard.world.yield_after(count).await;
        let known = image.topic_by_name(topic.name).filter(|_| !unauthorized.contains(topic.name));
        let repeated = repeated.entry(topic.name).or_default();
        for partition in &topic.partitions {
            shard.world.yield_after(queries.len()).await;
            let entry = repeated.entry(partition.partition_index);
            // A repeated partition gets an error, so it is not looked up again.
            let is_repeated = *entry.and_modify(|it| *it = true).or_insert(false);
            let id = scatter::find_in(known, partition.partition_index).filter(|_| !is_repeated);
            let spec = offset_spec(partition.timestamp, version);
            let (epoch, committed) = (partition.current_leader_epoch, body.isolation_level == 1);
            queries.push((id, OffsetQuery { epoch, spec, committed }));
        }
    }
    let mut results = scatter::each_concurrently(shard, queries, look_up).await.into_iter();
    let mut topics = Vec::with_capacity(body.topics.len());
    for topic in &body.topics {
        let (is_denied, repeated) = (unauthorized.contains(topic.name), &repeated[topic.name]);
        let partitions =
            topic.partitions.iter().zip(results.by_ref()).map(|(partition, result)| {
                let named_twice = repeated[&partition.partition_index];
                let result = match result {
                    _ if is_denied => Err(ErrorCode::TopicAuthorizationFailed),
                    _ if named_twice => Err(ErrorCode::InvalidRequest),
                    Err(code) if code != ErrorCode::OffsetNotAvailable => {
                        offset_spec(partition.timestamp, version).and(Err(code))
                    }
                    // The code was introduced with version 5 (KIP-207).
                    Err(ErrorCode::OffsetNotAvailable) if version < 5 => {
                        Err(ErrorCode::LeaderNotAvailable)
                    }
                    result => result,
                };
                let found = result.unwrap_or(OffsetAndTimestamp::NONE);
                let is_listed = version == 0 && result.is_ok() && partition.max_num_offsets > 0;
                ListOffsetsPartitionResponse {
                    partition_index: partition.partition_index,
                    error_code: result.err().unwrap_or(ErrorCode::None),
                    old_style_offsets: if is_listed { vec![found.offset] } else { Vec::new() },
                    timestamp: found.timestamp,
                    offset: found.offset,
                    leader_epoch: found.epoch,
                }
            });
        let partitions = shard.world.collect(partitions).await;
        topics.push(ListOffsetsTopicResponse { name: topic.name, partitions });
        shard.world.yield_after(topics.len()).await;
    }
    ListOffsetsResponse { topics, ..ListOffsetsResponse::default() }
}

/// Converts a timestamp or sentinel value to an offset spec, if this request version supports it.
fn offset_spec(timestamp: i64, version: i16) -> Result<OffsetSpec, ErrorCode> {
    let (since, spec) = match timestamp {
        LATEST => (0, OffsetSpec::Latest),
        EARLIEST => (0, OffsetSpec::Earliest),
        MAX_TIMESTAMP => (7, OffsetSpec::LargestTimestamp),
        EARLIEST_LOCAL => (8, OffsetSpec::EarliestLocal),
        LATEST_TIERED => (9, OffsetSpec::LatestTiered),
        EARLIEST_PENDING_UPLOAD => (11, OffsetSpec::EarliestPendingUpload),
        crate::partitions::list_offsets::VERIFIED_END => (11, OffsetSpec::VerifiedEnd),
        timestamp if timestamp >= 0 && version == 0 => (0, OffsetSpec::FromOrLatest(timestamp)),
        timestamp if timestamp >= 0 => (1, OffsetSpec::From(timestamp)),
        _ => (i16::MAX, OffsetSpec::Latest),
    };
    if version >= since { Ok(spec) } else { Err(ErrorCode::UnsupportedVersion) }
}
