//! Fetch (key 1), versions 4 to 18: reads record batches from partitions, optionally waiting for
//! them.
//!
//! `read_committed` consumers get records up to the last stable offset, plus the list of aborted
//! transactions (KIP-98). Fetch sessions (version 7) are not kept: every response has session id 0,
//! which all clients accept. Version 11 redirects consumers to a follower in their rack (KIP-392);
//! version 12 is flexible; version 13 identifies topics by id.

use std::time::Duration;

use metadata::acl::Operation;
use protocol::kafka::fetch::head::{FetchHead, FetchWriter};
use protocol::kafka::fetch::{self, FetchRequest, LeaderIdAndEpoch, NodeEndpoint, PartitionData};
use protocol::{BrokerId, ErrorCode, PartitionIndex, TopicPartition};
use runtime::sync::Permit;
use storage::AbortedTransaction;

use super::{Request, RequestError, with_length};
use crate::partitions::closest_replica::{self, ReadSource};
use crate::partitions::read::{self, FetchLimits, PartitionFetch, PartitionFetchResult, WAIT_MAX};
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::Authorizer;
use crate::server::client_quotas::ClientQuotas;
use crate::server::endpoints::{BrokerEndpoint, LeaderHints};
use crate::shard::metrics::Count;

/// The wire value of the `read_committed` isolation level.
const READ_COMMITTED: i8 = 1;

/// Reads the partitions, waits for records if necessary, and builds the response.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let shard = &request.shard;
    shard.metrics.add(Count::FetchRequests, 1);
    let body = request.decode::<FetchRequest<'_>>()?;
    // This broker never creates fetch sessions, so any existing session id is unknown.
    let session_error = match (body.session_id, body.session_epoch) {
        (0, _) | (_, -1) => ErrorCode::None,
        _ => ErrorCode::FetchSessionIdNotFound,
    };
    let Plan { fetches, rejected } = plan(request, authorizer, &body);
    let (mut result, permit) = if session_error == ErrorCode::None {
        let is_redirected =
            |fetch_entry: &PartitionFetch| matches!(fetch_entry.source, ReadSource::Preferred(_));
        let is_urgent = !rejected.is_empty() || fetches.iter().any(is_redirected);
        let mut bounds = bounds(request, &body, is_urgent);
        if let Some(client_quotas) = &request.client_quotas {
            client_quotas.limit_fetch(shard.world.now(), &mut bounds);
        }
        read::read(shard, &fetches, bounds, &request.client).await
    } else {
        (Vec::new(), None)
    };
    if let Some(client_quotas) = &request.client_quotas {
        client_quotas.charge_fetch(shard.world.now(), &mut result);
    }
    respond(request, &body, session_error, Records { results: result, rejected, permit })
}

/// The partitions of a request, in request order.
struct Plan {
    /// The partitions that can be read.
    fetches: Vec<PartitionFetch>,
    /// The request position and error code of each other partition.
    rejected: Vec<(usize, ErrorCode)>,
}

fn plan(request: &Request, authorizer: &Authorizer, body: &FetchRequest<'_>) -> Plan {
    let image = request.shard.view.image();
    let by_id = request.version.number >= 13;
    let broker = request.shard.node.broker_id;
    // A replica may read every topic, so a client that claims to be one needs ClusterAction.
    let is_replica = body.replica_id >= 0 || body.replica_state.replica_id >= 0;
    let may_replicate = !is_replica || authorizer.authorize_cluster(Operation::ClusterAction);
    let slots = body.topics.iter().map(|topic| topic.partitions.len()).sum();
    let mut plan = Plan { fetches: Vec::with_capacity(slots), rejected: Vec::new() };
    for topic in &body.topics {
        let known =
            if by_id { image.topic(topic.topic_id) } else { image.topic_by_name(topic.topic) };
        let allowed = match is_replica {
            true => may_replicate,
            false => authorizer.authorize_topic_name(Operation::Read, topic.topic, known),
        };
        if !allowed {
            let first = plan.fetches.len() + plan.rejected.len();
            let slots = first..first + topic.partitions.len();
            plan.rejected.extend(slots.map(|at| (at, ErrorCode::TopicAuthorizationFailed)));
            continue;
        }
        if let Some(known) = known {
            request.caller.stats.on_fetched(known.id);
        }
        for partition in &topic.partitions {
            let id = known.zip(PartitionIndex::new(partition.partition));
            let Some((topic, index)) = id else {
                let code = if by_id && known.is_none() {
                    ErrorCode::UnknownTopicId
                } else {
                    ErrorCode::UnknownTopicOrPartition
                };
                plan.rejected.push((plan.fetches.len() + plan.rejected.len(), code));
                continue;
            };
            let id = TopicPartition { topic: topic.id, index };
            plan.fetches.push(PartitionFetch {
                partition: id,
                offset: partition.fetch_offset,
                max_bytes: u32::try_from(partition.partition_max_bytes).unwrap_or(0),
                current_epoch: partition.current_leader_epoch,
                source: closest_replica::source(&image, broker, body.rack_id, id),
                committed: body.isolation_level == READ_COMMITTED,
            });
        }
    }
    plan
}

fn bounds(request: &Request, body: &FetchRequest<'_>, is_urgent: bool) -> FetchLimits {
    let limit = request.shard.config.limits.fetch_max_bytes;
    let wait = Duration::from_millis(u64::try_from(body.max_wait_ms).unwrap_or(0)).min(WAIT_MAX);
    FetchLimits {
        max_bytes: u32::try_from(body.max_bytes).unwrap_or(0).min(limit),
        min_bytes: u32::try_from(body.min_bytes).unwrap_or(0),
        max_wait: if is_urgent { Duration::ZERO } else { wait },
    }
}

/// The fetch results, the rejected partitions (see [`Plan`]), and the memory permit for the
/// records.
struct Records {
    results: Vec<PartitionFetchResult>,
    rejected: Vec<(usize, ErrorCode)>,
    permit: Option<Permit>,
}

fn respond(
    request: &Request,
    body: &FetchRequest<'_>,
    session_error: ErrorCode,
    records: Records,
) -> Result<EncodedResponse, RequestError> {
    let topics = if session_error == ErrorCode::None { &body.topics[..] } else { &[] };
    request.count_outcome(session_error);
    let mut bytes = request.response_header();
    let head = FetchHead {
        throttle_time_ms: request.throttle_time_ms(ClientQuotas::throttle_time),
        error_code: session_error,
        topic_count: topics.len(),
        ..FetchHead::default()
    };
    let mut writer = FetchWriter::begin(&mut bytes, request.version, head)?;
    let mut pieces = Vec::new();
    let mut results = records.results.into_iter();
    let mut rejected = records.rejected.into_iter().peekable();
    let mut slot = 0;
    let shard = &request.shard;
    let image = shard.view.image();
    let mut hints = LeaderHints::new(&image, &request.caller.listener.name);
    for topic in topics {
        let by_id = request.version.number >= 13;
        let name = match image.topic(topic.topic_id) {
            Some(known) if by_id => &known.name,
            _ => topic.topic,
        };
        writer.topic(topic.topic, topic.topic_id, topic.partitions.len())?;
        for partition in &topic.partitions {
            let part = match rejected.next_if(|(at, _)| *at == slot) {
                Some((_, code)) => PartitionFetchResult::error(code),
                None => results.next().expect("every partition that was not rejected has a result"),
            };
            slot += 1;
            request.caller.stats.on_result(part.error);
            request.count_outcome(part.error);
            let leader = if part.error == ErrorCode::None {
                None
            } else {
                let id = scatter::find(&image, name, partition.partition);
                hints.leader(shard, id, part.error)
            };
            let (leader_id, leader_epoch) = leader.unwrap_or((-1, -1));
            // As in Kafka, `read_uncommitted` consumers get no list of aborted transactions.
            let aborted = (body.isolation_level == READ_COMMITTED).then(|| {
                let one = |it: &AbortedTransaction| fetch::AbortedTransaction {
                    producer_id: it.producer,
                    first_offset: it.first.get(),
                };
                part.aborted.iter().map(one).collect()
            });
            let data = PartitionData {
                partition_index: partition.partition,
                error_code: part.error,
                high_watermark: part.high_watermark,
                last_stable_offset: part.last_stable_offset,
                log_start_offset: part.log_start_offset,
                aborted_transactions: aborted,
                preferred_read_replica: part.preferred.map_or(-1, BrokerId::get),
                current_leader: LeaderIdAndEpoch { leader_id, leader_epoch },
                ..PartitionData::default()
            };
            let at = writer.partition(&data, part.bytes)?;
            pieces.extend(part.pieces.into_iter().map(|piece| (at, piece)));
        }
    }
    let more_bytes = writer.end(&hints.endpoints().map(endpoint).collect::<Vec<_>>())?;
    shard.metrics.add(Count::FetchBytes, more_bytes as u64);
    Ok(EncodedResponse::with_pieces(with_length(bytes, more_bytes), pieces, records.permit))
}

fn endpoint<'a>(broker: &BrokerEndpoint<'a>) -> NodeEndpoint<'a> {
    NodeEndpoint {
        node_id: broker.id.get(),
        host: broker.host,
        port: broker.port.into(),
        rack: broker.rack,
    }
}
