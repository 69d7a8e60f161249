//! ConsumerGroupDescribe (key 69), versions 0 and 1: the state and members of KIP-848 groups.
//!
//! Version 1 adds each member's protocol type. This file also holds the helpers shared with
//! ShareGroupDescribe.

use metadata::Image;
use metadata::acl::{Operation, ResourceType};
use metadata::control::GROUP_VERSION;
use protocol::ErrorCode;
use protocol::kafka::consumer_group_describe::{
    AssignedTopic, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
    ConsumerGroupDescribed, ConsumerGroupMember, MemberAssignment,
};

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

/// A group id, its description or error code, and the error message.
type DescribeResult<'a, T> = (&'a str, Result<T, ErrorCode>, Option<String>);

impl GroupDescriber<'_> {
    /// Describes each group, except those that use topics which the client may not describe.
    pub(super) async fn describe_all<'g, T>(
        &self,
        groups: &[&'g str],
        describe: impl AsyncFn(&str) -> Result<T, ErrorCode>,
        uses_unauthorized_topics: impl Fn(&T) -> bool,
    ) -> Vec<DescribeResult<'g, T>> {
        let served = self.request.shard.view.image().feature(self.feature).unwrap_or(0) >= 1;
        let mut found = Vec::with_capacity(groups.len());
        for group in dedup_names(groups) {
            let described = match group {
                _ if !served => Err(ErrorCode::UnsupportedVersion),
                "" => Err(ErrorCode::InvalidGroupId),
                group
                    if !self.authorizer.authorize(
                        Operation::Describe,
                        ResourceType::Group,
                        group,
                    ) =>
                {
                    Err(ErrorCode::GroupAuthorizationFailed)
                }
                group => describe(group).await,
            };
            let described =
                described.and_then(|described| match uses_unauthorized_topics(&described) {
                    true => Err(ErrorCode::TopicAuthorizationFailed),
                    false => Ok(described),
                });
            let message = match described {
                Err(ErrorCode::GroupIdNotFound) => Some(format!("Group {group} not found.")),
                Err(ErrorCode::TopicAuthorizationFailed) => {
                    Some(UNAUTHORIZED_TOPICS_MESSAGE.to_owned())
                }
                Ok(_) | Err(_) => None,
            };
            found.push((group, described, message));
        }
        found
    }
}

/// Describes each group.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<ConsumerGroupDescribeRequest<'_>>()?;
    let image = request.shard.view.image();
    let describer = GroupDescriber { request, authorizer, feature: GROUP_VERSION };
    let describe_one = async |group: &str| groups::describe_consumer(&request.shard, group).await;
    let hidden = |described: &ConsumerGroupDescription| {
        uses_unauthorized_topics(authorizer, &image, described)
    };
    let found = describer.describe_all(&body.group_ids, describe_one, hidden).await;
    let image = request.shard.view.image();
    let include_operations = body.include_authorized_operations;
    let groups = found.iter().map(|(group_id, described, message)| match described {
        Ok(described) => {
            let operations =
                authorizer.authorized_operations(include_operations, ResourceType::Group, group_id);
            describe(&image, group_id, described, operations)
        }
        Err(code) => ConsumerGroupDescribed {
            error_code: *code,
            error_message: message.as_deref(),
            group_id,
            ..ConsumerGroupDescribed::default()
        },
    });
    request.encode_response(&ConsumerGroupDescribeResponse {
        groups: groups.collect(),
        ..ConsumerGroupDescribeResponse::default()
    })
}

/// Returns true if a member subscribes to, or is assigned, a topic that the client may not
/// describe.
fn uses_unauthorized_topics(
    authorizer: &Authorizer,
    image: &Image,
    described: &ConsumerGroupDescription,
) -> bool {
    let is_unauthorized =
        |name: &str| !authorizer.is_allowed(Operation::Describe, ResourceType::Topic, name);
    authorizer.is_enabled()
        && described.members.iter().any(|member| {
            let held = groups::by_topic(&member.assigned).chain(groups::by_topic(&member.target));
            let mut held = held.filter_map(|(id, _)| image.topic(id));
            member.topic_names.iter().any(|name| is_unauthorized(name))
                || held.any(|it| is_unauthorized(&it.name))
        })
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
