//! StreamsGroupDescribe (key 89), versions 0 and 1: the state and members of Kafka Streams groups.
//!
//! Version 1 adds the assignor. Topology descriptions (KIP-1331) are not stored.

use metadata::acl::ResourceType;
use metadata::control::STREAMS_VERSION;
use protocol::kafka::streams_group_describe::{
    DescribedSubtopology, DescribedTopology, StreamsAssignment, StreamsGroupDescribeRequest,
    StreamsGroupDescribeResponse, StreamsGroupDescribed, StreamsGroupMember,
};
use protocol::kafka::streams_group_heartbeat::{KeyValue, StreamsTopic};

use super::consumer_group_describe::GroupDescriber;
use super::list_response::ListResponse;
use super::{Request, RequestError, dedup_names};
use crate::coordinators::groups::{
    self, StreamsGroupDescription, StreamsMemberDescription, Tasks, to_ids,
};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// The only assignor.
const STICKY: &str = "sticky";
/// The topology description status for "not stored".
const NOT_STORED: i8 = 1;

/// Describes each group.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<StreamsGroupDescribeRequest<'_>>()?;
    let describer = GroupDescriber { request, authorizer, feature: STREAMS_VERSION };
    let describe_one = async |group: &str| groups::describe_streams(&request.shard, group).await;
    let hidden = |described: &StreamsGroupDescription| {
        described.topics().iter().any(|name| describer.is_hidden(name))
    };
    let include_operations = body.include_authorized_operations;
    let topology_description_status = i8::from(body.include_topology_description) * NOT_STORED;
    let ids = Vec::from_iter(dedup_names(&body.group_ids));
    let mut response = ListResponse::new::<StreamsGroupDescribeResponse<'_>>(request, ids.len())?;
    for group_id in ids {
        let (described, message) = describer.describe(group_id, &describe_one, &hidden).await;
        let group = match &described {
            Ok(described) => StreamsGroupDescribed {
                group_id,
                group_state: described.state,
                group_epoch: described.epoch,
                assignment_epoch: described.target_epoch,
                topology: topology(described),
                members: described.members.iter().map(member).collect(),
                authorized_operations: authorizer.authorized_operations(
                    include_operations,
                    ResourceType::Group,
                    group_id,
                ),
                topology_description_status,
                assignor_name: Some(STICKY),
                ..StreamsGroupDescribed::default()
            },
            Err(code) => StreamsGroupDescribed {
                error_code: *code,
                error_message: message.as_deref(),
                group_id,
                ..StreamsGroupDescribed::default()
            },
        };
        response.push(&group).await?;
    }
    Ok(response.finish())
}

fn topology(described: &StreamsGroupDescription) -> Option<DescribedTopology<'_>> {
    let wire = described.topology.as_ref()?.decode();
    let parts = wire.subtopologies.into_iter().map(|part| DescribedSubtopology {
        subtopology_id: part.subtopology_id,
        source_topics: part.source_topics,
        repartition_sink_topics: part.repartition_sink_topics,
        state_changelog_topics: with_partition_counts(described, part.state_changelog_topics),
        repartition_source_topics: with_partition_counts(described, part.repartition_source_topics),
    });
    Some(DescribedTopology { epoch: wire.epoch, subtopologies: Some(parts.collect()) })
}

/// Fills in the actual or required partition count of the application's internal topics.
fn with_partition_counts<'a>(
    described: &StreamsGroupDescription,
    topics: Vec<StreamsTopic<'a>>,
) -> Vec<StreamsTopic<'a>> {
    let count = |topic: &StreamsTopic<'a>| described.internal_topics.get(topic.name).copied();
    let counted = topics.into_iter().map(|topic| StreamsTopic {
        partitions: count(&topic).unwrap_or(topic.partitions),
        ..topic
    });
    counted.collect()
}

fn member(member: &StreamsMemberDescription) -> StreamsGroupMember<'_> {
    let metadata = &member.profile;
    let tags = metadata.tags.iter().map(|(key, value)| KeyValue { key, value });
    StreamsGroupMember {
        member_id: &member.id,
        member_epoch: member.epoch,
        instance_id: metadata.instance_id.as_deref(),
        rack_id: metadata.rack_id.as_deref(),
        client_id: &metadata.client_id,
        client_host: &metadata.client_host,
        topology_epoch: metadata.topology_epoch,
        process_id: &metadata.process_id,
        user_endpoint: metadata.endpoint(),
        client_tags: tags.collect(),
        assignment: assignment(&member.assigned),
        target_assignment: assignment(&member.target),
        ..StreamsGroupMember::default()
    }
}

fn assignment(tasks: &Tasks) -> StreamsAssignment<'_> {
    let [active_tasks, standby_tasks, warmup_tasks] = tasks.roles().map(to_ids);
    StreamsAssignment { active_tasks, standby_tasks, warmup_tasks }
}
