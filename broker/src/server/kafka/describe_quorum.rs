//! DescribeQuorum (key 55), versions 0 to 2: the voters of the metadata quorum and their log end
//! offsets.

use metadata::acl::{Operation, ResourceType};
use protocol::kafka::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, QuorumListener, QuorumNode,
    QuorumPartitionState, QuorumTopicState, ReplicaState,
};
use protocol::{ErrorCode, TopicId};

use super::{Request, RequestError};
use crate::cluster::quorum::{self, Voter};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::{Authorizer, denied_message};

/// The only topic that has a quorum.
const METADATA: &str = "__cluster_metadata";
const LISTENER: &str = "CONTROLLER";

/// Describes the quorum.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DescribeQuorumRequest<'_>>()?;
    // Error messages and node endpoints exist only from version 2.
    let has_more = request.version.number >= 2;
    let message = |text| has_more.then_some(text);
    if !authorizer.authorize_cluster(Operation::Describe) {
        return request.encode_response(&DescribeQuorumResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed,
            error_message: message(denied_message(ResourceType::Cluster)),
            ..DescribeQuorumResponse::default()
        });
    }
    let quorum = match quorum::describe(&request.shard).await {
        Ok(quorum) => quorum,
        Err(api_error) => {
            return request.encode_response(&DescribeQuorumResponse {
                error_code: api_error.code,
                error_message: message(&api_error.message),
                ..DescribeQuorumResponse::default()
            });
        }
    };
    let state = |voter: &Voter| ReplicaState {
        replica_id: voter.id,
        replica_directory_id: TopicId::ZERO,
        log_end_offset: voter.end,
        last_fetch_timestamp: -1,
        last_caught_up_timestamp: -1,
    };
    let describe = |topic: &str, partition_index: i32| {
        if topic != METADATA || partition_index != 0 {
            return QuorumPartitionState {
                partition_index,
                error_code: ErrorCode::UnknownTopicOrPartition,
                leader_id: -1,
                ..QuorumPartitionState::default()
            };
        }
        QuorumPartitionState {
            partition_index,
            leader_id: quorum.voters.iter().find(|it| it.is_leader).map_or(-1, |voter| voter.id),
            leader_epoch: quorum.epoch,
            high_watermark: quorum.committed,
            current_voters: quorum.voters.iter().filter(|it| it.is_voter).map(state).collect(),
            observers: quorum.voters.iter().filter(|it| !it.is_voter).map(state).collect(),
            ..QuorumPartitionState::default()
        }
    };
    let mut topics = Vec::new();
    for topic in &body.topics {
        let partitions =
            topic.partitions.iter().map(|it| describe(topic.topic_name, it.partition_index));
        let partitions = request.shard.world.collect(partitions).await;
        topics.push(QuorumTopicState { topic_name: topic.topic_name, partitions });
        request.yield_if_large().await;
    }
    let nodes = quorum.voters.iter().filter(|_| has_more).map(|voter| QuorumNode {
        node_id: voter.id,
        listeners: vec![QuorumListener { name: LISTENER, host: &voter.host, port: voter.port }],
    });
    request.encode_response(&DescribeQuorumResponse {
        topics,
        nodes: nodes.collect(),
        ..DescribeQuorumResponse::default()
    })
}
