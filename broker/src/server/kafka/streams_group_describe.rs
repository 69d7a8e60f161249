//! StreamsGroupDescribe (key 89), versions 0 and 1: the state and members of Kafka Streams groups.
//!
//! Version 1 adds the assignor. Topology descriptions (KIP-1331) are not stored.

use metadata::acl::{Operation, ResourceType};
use metadata::control::STREAMS_VERSION;
use protocol::kafka::streams_group_describe::{
    DescribedSubtopology, DescribedTopology, StreamsAssignment, StreamsGroupDescribeRequest,
    StreamsGroupDescribeResponse, StreamsGroupDescribed, StreamsGroupMember,
};
use protocol::kafka::streams_group_heartbeat::{KeyValue, StreamsTopic};

use super::consumer_group_describe::Look;
use super::{Broken, Request};
use crate::coordinators::groups::{self, StreamsGroupDescription, StreamsMemberDescription, Tasks, to_ids};
use crate::partitions::answer::Answer;
use crate::server::rights::Rights;

/// The only assignor.
const STICKY: &str = "sticky";
/// The topology description status for "not stored".
const NOT_STORED: i8 = 1;

/// Describes each group.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<StreamsGroupDescribeRequest<'_>>()?;
    let look = Look { request, rights, feature: STREAMS_VERSION };
    let describe = async |group: &str| groups::describe_streams(&request.shard, group).await;
    let is_hidden = |name: &&str| !rights.sees(Operation::Describe, ResourceType::Topic, name);
    let hidden =
        |seen: &StreamsGroupDescription| rights.are_checked() && seen.topics().iter().any(is_hidden);
    let found = look.at(&body.group_ids, describe, hidden).await;
    let asked = body.include_authorized_operations;
    let topology_description_status = i8::from(body.include_topology_description) * NOT_STORED;
    let groups = found.iter().map(|(group_id, seen, message)| match seen {
        Ok(seen) => StreamsGroupDescribed {
            group_id,
            group_state: seen.state,
            group_epoch: seen.epoch,
            assignment_epoch: seen.target_epoch,
            topology: topology(seen),
            members: seen.members.iter().map(member).collect(),
            authorized_operations: rights.operations(asked, ResourceType::Group, group_id),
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
    });
    request.answer(&StreamsGroupDescribeResponse {
        groups: groups.collect(),
        ..StreamsGroupDescribeResponse::default()
    })
}

fn topology(seen: &StreamsGroupDescription) -> Option<DescribedTopology<'_>> {
    let told = seen.topology.as_ref()?.told();
    let parts = told.subtopologies.into_iter().map(|part| DescribedSubtopology {
        subtopology_id: part.subtopology_id,
        source_topics: part.source_topics,
        repartition_sink_topics: part.repartition_sink_topics,
        state_changelog_topics: counted(seen, part.state_changelog_topics),
        repartition_source_topics: counted(seen, part.repartition_source_topics),
    });
    Some(DescribedTopology { epoch: told.epoch, subtopologies: Some(parts.collect()) })
}

/// Fills in the actual or required partition count of the application's internal topics.
fn counted<'a>(seen: &StreamsGroupDescription, topics: Vec<StreamsTopic<'a>>) -> Vec<StreamsTopic<'a>> {
    let count = |topic: &StreamsTopic<'a>| seen.own.get(topic.name).copied();
    let counted = topics.into_iter().map(|topic| StreamsTopic {
        partitions: count(&topic).unwrap_or(topic.partitions),
        ..topic
    });
    counted.collect()
}

fn member(member: &StreamsMemberDescription) -> StreamsGroupMember<'_> {
    let who = &member.who;
    let tags = who.tags.iter().map(|(key, value)| KeyValue { key, value });
    StreamsGroupMember {
        member_id: &member.id,
        member_epoch: member.epoch,
        instance_id: who.instance_id.as_deref(),
        rack_id: who.rack_id.as_deref(),
        client_id: &who.client_id,
        client_host: &who.client_host,
        topology_epoch: who.topology_epoch,
        process_id: &who.process_id,
        user_endpoint: who.endpoint(),
        client_tags: tags.collect(),
        assignment: assignment(&member.held),
        target_assignment: assignment(&member.target),
        ..StreamsGroupMember::default()
    }
}

fn assignment(tasks: &Tasks) -> StreamsAssignment<'_> {
    let [active_tasks, standby_tasks, warmup_tasks] = tasks.roles().map(to_ids);
    StreamsAssignment { active_tasks, standby_tasks, warmup_tasks }
}
