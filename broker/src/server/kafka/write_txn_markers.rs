//! WriteTxnMarkers (key 27), versions 1 and 2: writes commit or abort markers to partitions.
//!
//! Version 2 adds the transaction version, which determines how the producer epoch is bumped
//! (KIP-1228). Sent by transaction coordinators, and by operators who abort a hanging transaction
//! (`kafka-transactions.sh abort`).

use std::rc::Rc;

use metadata::acl::{CLUSTER, Operation, ResourceType};
use protocol::kafka::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use protocol::{ErrorCode, ProducerEpoch, ProducerId};
use storage::TransactionEnd;

use super::{Request, RequestError};
use crate::coordinators::transactions::{find_marker_partition, write_local_markers};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;
use crate::shard::Shard;

/// Writes the markers. A partition succeeds once its marker is on every in-sync replica.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<WriteTxnMarkersRequest<'_>>()?;
    let allowed = authorizer.is_allowed(Operation::Alter, ResourceType::Cluster, CLUSTER)
        || authorizer.authorize_cluster(Operation::ClusterAction);
    if !allowed {
        return request.encode_response(&unauthorized(&body));
    }
    let image = request.shard.view.image();
    let mut response = respond(&request.shard, &body).await;
    // A mirror ignores markers, so that this cluster's transaction coordinators can finish.
    for (count, topic) in response.markers.iter_mut().flat_map(|it| &mut it.topics).enumerate() {
        for it in topic
            .partitions
            .iter_mut()
            .filter(|it| image.links().has_mirrors() && !it.error_code.is_error())
        {
            let state = find_marker_partition(&image, topic.name, it.partition_index)
                .and_then(|id| image.links().partition(id));
            if state.is_some_and(|it| it.promotion.is_none() && !it.is_draining) {
                it.error_code = ErrorCode::PolicyViolation;
            }
        }
        request.shard.world.yield_after(count).await;
    }
    // Brokers send this request over the native protocol, so the sender is an operator: audit it.
    let topics = response.markers.iter().flat_map(|marker| &marker.topics);
    let codes =
        topics.flat_map(|topic| topic.partitions.iter().map(|it| (topic.name, it.error_code)));
    request.audit_many_codes(codes).await;
    request.encode_response(&response)
}

/// Builds the response for an unauthorized sender.
fn unauthorized<'a>(body: &WriteTxnMarkersRequest<'a>) -> WriteTxnMarkersResponse<'a> {
    let partition = |index: &i32| WritableTxnMarkerPartitionResult {
        partition_index: *index,
        error_code: ErrorCode::ClusterAuthorizationFailed,
    };
    let marker = |marker: &WritableTxnMarker<'a>| WritableTxnMarkerResult {
        producer_id: marker.producer_id,
        topics: marker
            .topics
            .iter()
            .map(|topic| WritableTxnMarkerTopicResult {
                name: topic.name,
                partitions: topic.partition_indexes.iter().map(partition).collect(),
            })
            .collect(),
    };
    WriteTxnMarkersResponse { markers: body.markers.iter().map(marker).collect() }
}

/// Writes the markers and builds the response for an operator or another broker.
pub(in crate::server) async fn respond<'a>(
    shard: &Rc<Shard>,
    body: &WriteTxnMarkersRequest<'a>,
) -> WriteTxnMarkersResponse<'a> {
    let mut markers = Vec::with_capacity(body.markers.len());
    for marker in &body.markers {
        let mut codes = write(shard, marker).await.into_iter();
        let topics = marker.topics.iter().map(|topic| WritableTxnMarkerTopicResult {
            name: topic.name,
            partitions: topic
                .partition_indexes
                .iter()
                .zip(codes.by_ref())
                .map(|(index, error_code)| WritableTxnMarkerPartitionResult {
                    partition_index: *index,
                    error_code,
                })
                .collect(),
        });
        let topics = topics.collect();
        markers.push(WritableTxnMarkerResult { producer_id: marker.producer_id, topics });
        shard.world.yield_after(markers.len()).await;
    }
    WriteTxnMarkersResponse { markers }
}

/// Writes one transaction's markers and returns an error code per partition, in order.
async fn write(shard: &Rc<Shard>, marker: &WritableTxnMarker<'_>) -> Vec<ErrorCode> {
    let image = shard.view.image();
    let partitions = marker.topics.iter().flat_map(|topic| {
        topic
            .partition_indexes
            .iter()
            .map(|index| find_marker_partition(&image, topic.name, *index))
    });
    let partitions = shard.world.collect(partitions).await;
    let producer =
        ProducerId::new(marker.producer_id).zip(ProducerEpoch::new(marker.producer_epoch));
    let Some((producer, epoch)) = producer else {
        return vec![ErrorCode::InvalidRequest; partitions.len()];
    };
    let end = TransactionEnd {
        producer,
        epoch,
        committed: marker.transaction_result,
        coordinator_epoch: marker.coordinator_epoch,
        bumps_epoch: marker.transaction_version >= 2,
    };
    let known = partitions.iter().copied().flatten().collect();
    let mut outcomes = write_local_markers(shard, end, known).await.into_iter();
    let code = |partition: Option<_>| match partition.and_then(|_known| outcomes.next()) {
        None => ErrorCode::UnknownTopicOrPartition,
        Some(outcome) => outcome.err().unwrap_or(ErrorCode::None),
    };
    partitions.into_iter().map(code).collect()
}
