//! ConsumerGroupDescribe (key 69), versions 0 and 1: the state and members of KIP-848 groups.
//!
//! Version 1 adds each member's protocol type. This file also holds the helpers shared with
//! ShareGroupDescribe.

use std::collections::BTreeSet;
use std::sync::Arc;

use metadata::Image;
use metadata::acl::{Operation, ResourceType};
use metadata::control::GROUP_VERSION;
use protocol::ErrorCode;
use protocol::kafka::consumer_group_describe::{
    AssignedTopic, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
    ConsumerGroupDescribed, ConsumerGroupMember, MemberAssignment,
};

use super::list_response::ListResponse;
use super::{Request, RequestError, dedup_names};
use crate::coordinators::groups::{
    self, ConsumerGroupDescription, ConsumerMemberDescription, Partitions,
};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// The error message for a group that uses topics which the client may not describe.
const UNAUTHORIZED_TOPICS_MESSAGE: &str =
    "The group has described topic(s) that the client is not authorized to describe.";
/// The `member_type` values for the classic and the consumer protocol.
const CLASSIC: i8 = 0;
const CONSUMER: i8 = 1;

/// Describes groups on behalf of a request. `feature` is the feature that must be enabled for this
/// group type.
pub(super) struct GroupDescriber<'a> {
    pub(super) request: &'a Request,
    pub(super) authorizer: &'a Authorizer,
    pub(super) feature: &'static str,
}

impl GroupDescriber<'_> {
    /// Describes a group, unless it uses topics which the client may not describe. Also returns the
    /// error message.
    pub(super) async fn describe<T>(
        &self,
        group: &str,
        describe: &impl AsyncFn(&str) -> Result<T, ErrorCode>,
        uses_unauthorized_topics: &impl Fn(&T) -> bool,
    ) -> (Result<T, ErrorCode>, Option<String>) {
        let described = if self.request.shard.view.image().feature(self.feature).unwrap_or(0) < 1 {
            Err(ErrorCode::UnsupportedVersion)
        } else if group.is_empty() {
            Err(ErrorCode::InvalidGroupId)
        } else if !self.authorizer.authorize(Operation::Describe, ResourceType::Group, group) {
            Err(ErrorCode::GroupAuthorizationFailed)
        } else {
            describe(group).await
        };
        match described {
            Ok(described)
                if self.authorizer.is_enabled() && uses_unauthorized_topics(&described) =>
            {
                (
                    Err(ErrorCode::TopicAuthorizationFailed),
                    Some(UNAUTHORIZED_TOPICS_MESSAGE.to_owned()),
                )
            }
            Err(ErrorCode::GroupIdNotFound) => {
                (described, Some(format!("Group {group} not found.")))
            }
            _ => (described, None),
        }
    }

    pub(super) fn is_hidden(&self, topic: &str) -> bool {
        !self.authorizer.is_allowed(Operation::Describe, ResourceType::Topic, topic)
    }

    /// Whether the client may not describe a topic in `lists`. Checks a shared list only once.
    pub(super) fn is_any_hidden<'l>(&self, lists: impl Iterator<Item = &'l Arc<[String]>>) -> bool {
        let mut seen = BTreeSet::new();
        let mut distinct = lists.filter(|list| seen.insert(list.as_ptr()));
        distinct.any(|list| list.iter().any(|name| self.is_hidden(name)))
    }
}

/// Describes each group.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<ConsumerGroupDescribeRequest<'_>>()?;
    let describer = GroupDescriber { request, authorizer, feature: GROUP_VERSION };
    let describe_one = async |group: &str| groups::describe_consumer(&request.shard, group).await;
    let hidden =
        |described: &ConsumerGroupDescription| uses_unauthorized_topics(&describer, described);
    let include_operations = body.include_authorized_operations;
    let ids = Vec::from_iter(dedup_names(&body.group_ids));
    let mut response = ListResponse::new::<ConsumerGroupDescribeResponse<'_>>(request, ids.len())?;
    for group_id in ids {
        let (described, message) = describer.describe(group_id, &describe_one, &hidden).await;
        let image = request.shard.view.image();
        let group = match &described {
            Ok(described) => {
                let operations = authorizer.authorized_operations(
                    include_operations,
                    ResourceType::Group,
                    group_id,
                );
                describe(&image, group_id, described, operations)
            }
            Err(code) => ConsumerGroupDescribed {
                error_code: *code,
                error_message: message.as_deref(),
                group_id,
                ..ConsumerGroupDescribed::default()
            },
        };
        response.push(&group).await?;
    }
    Ok(response.finish())
}

/// Returns true if a member subscribes to, or is assigned, a topic that the client may not
/// describe.
fn uses_unauthorized_topics(
    describer: &GroupDescriber<'_>,
    described: &ConsumerGroupDescription,
) -> bool {
    let (image, members) = (describer.request.shard.view.image(), described.members.iter());
    let held = members.clone().flat_map(|member| member.assigned.iter().chain(&member.target));
    let held: BTreeSet<_> = held.map(|partition| partition.topic).collect();
    describer.is_any_hidden(members.map(|member| &member.topic_names))
        || held.into_iter().filter_map(|id| image.topic(id)).any(|it| describer.is_hidden(&it.name))
}

fn describe<'a>(
    image: &'a Image,
    group_id: &'a str,
    described: &'a ConsumerGroupDescription,
    operations: i32,
) -> ConsumerGroupDescribed<'a> {
    ConsumerGroupDescribed {
        group_id,
        group_state: described.state,
        group_epoch: described.epoch,
        assignment_epoch: described.target_epoch,
        assignor_name: described.assignor,
        members: described.members.iter().map(|one| member(image, one)).collect(),
        authorized_operations: operations,
        ..ConsumerGroupDescribed::default()
    }
}

fn member<'a>(image: &'a Image, member: &'a ConsumerMemberDescription) -> ConsumerGroupMember<'a> {
    ConsumerGroupMember {
        member_id: &member.id,
        instance_id: member.instance_id.as_deref(),
        rack_id: member.rack_id.as_deref(),
        member_epoch: member.epoch,
        client_id: &member.client_id,
        client_host: &member.client_host,
        subscribed_topic_names: member.topic_names.iter().map(String::as_str).collect(),
        subscribed_topic_regex: member.topic_regex.as_deref(),
        assignment: assignment(image, &member.assigned),
        target_assignment: assignment(image, &member.target),
        member_type: if member.is_classic { CLASSIC } else { CONSUMER },
    }
}

/// Converts an assignment to its wire form with topic names, omitting deleted topics.
pub(super) fn assignment<'a>(image: &'a Image, partitions: &Partitions) -> MemberAssignment<'a> {
    let topics = groups::by_topic(partitions).filter_map(|(topic_id, partitions)| {
        let topic_name = image.topic(topic_id)?.name.as_ref();
        Some(AssignedTopic { topic_id, topic_name, partitions })
    });
    MemberAssignment { topic_partitions: topics.collect() }
}
