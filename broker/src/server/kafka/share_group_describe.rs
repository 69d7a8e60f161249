//! ShareGroupDescribe (key 77), version 1: the state and the members of share groups.

use std::rc::Rc;

use metadata::Image;
use metadata::acl::ResourceType;
use metadata::control::SHARE_VERSION;
use protocol::kafka::share_group_describe::{
    ShareGroupDescribeRequest, ShareGroupDescribeResponse, ShareGroupDescribed, ShareGroupMember,
};

use super::consumer_group_describe::{GroupDescriber, assignment};
use super::list_response::ListResponse;
use super::{Request, RequestError, dedup_names};
use crate::coordinators::groups::{self, ShareGroupDescription, ShareMemberDescription};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;
use crate::shard::Shard;

/// Describes each group.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<ShareGroupDescribeRequest<'_>>()?;
    let describer = GroupDescriber { request, authorizer, feature: SHARE_VERSION };
    let describe_one = async |group: &str| groups::describe_share(&request.shard, group).await;
    let hidden = |described: &ShareGroupDescription| {
        describer.is_any_hidden(described.members.iter().map(|member| &member.topic_names))
    };
    let include_operations = body.include_authorized_operations;
    let ids = Vec::from_iter(dedup_names(&body.group_ids));
    let mut response = ListResponse::new::<ShareGroupDescribeResponse<'_>>(request, ids.len())?;
    for group_id in ids {
        let (described, message) = describer.describe(group_id, &describe_one, &hidden).await;
        let image = request.shard.view.image();
        let group = match &described {
            Ok(described) => ShareGroupDescribed {
                group_id,
                group_state: described.state,
                group_epoch: described.epoch,
                assignment_epoch: described.epoch,
                assignor_name: "simple",
                members: described.members.iter().map(|one| member(&image, one)).collect(),
                authorized_operations: authorizer.authorized_operations(
                    include_operations,
                    ResourceType::Group,
                    group_id,
                ),
                ..ShareGroupDescribed::default()
            },
            Err(code) => ShareGroupDescribed {
                error_code: *code,
                error_message: message.as_deref(),
                group_id,
                ..ShareGroupDescribed::default()
            },
        };
        response.push(&group).await?;
    }
    Ok(response.finish())
}

/// Responds to another broker, which needs only the state of each group.
pub(in crate::server) async fn describe_states<'a>(
    shard: &Rc<Shard>,
    body: &ShareGroupDescribeRequest<'a>,
) -> ShareGroupDescribeResponse<'a> {
    let mut response = ShareGroupDescribeResponse::default();
    for group_id in &body.group_ids {
        let state = groups::share_state(shard, group_id, body.consumed_topic).await;
        response.groups.push(ShareGroupDescribed {
            group_id,
            group_state: state.unwrap_or_default(),
            error_code: state.err().unwrap_or_default(),
            ..ShareGroupDescribed::default()
        });
    }
    response
}

fn member<'a>(image: &'a Image, member: &'a ShareMemberDescription) -> ShareGroupMember<'a> {
    ShareGroupMember {
        member_id: &member.id,
        rack_id: member.rack_id.as_deref(),
        member_epoch: member.epoch,
        client_id: &member.client_id,
        client_host: &member.client_host,
        subscribed_topic_names: member.topic_names.iter().map(String::as_str).collect(),
        assignment: assignment(image, &member.assigned),
    }
}
