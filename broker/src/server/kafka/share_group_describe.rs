//! ShareGroupDescribe (key 77), version 1: the state and the members of share groups.

use metadata::Image;
use metadata::acl::{Operation, ResourceType};
use metadata::control::SHARE_VERSION;
use protocol::kafka::share_group_describe::{
    ShareGroupDescribeRequest, ShareGroupDescribeResponse, ShareGroupDescribed, ShareGroupMember,
};

use super::consumer_group_describe::{Look, assignment};
use super::{Broken, Request};
use crate::coordinators::groups::{self, SharePerson};
use crate::partitions::answer::Answer;
use crate::server::rights::Rights;

/// Describes each group.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<ShareGroupDescribeRequest<'_>>()?;
    let look = Look { request, rights, feature: SHARE_VERSION };
    let describe = async |group: &str| groups::describe_share(&request.shard, group).await;
    let is_hidden = |name: &String| !rights.sees(Operation::Describe, ResourceType::Topic, name);
    let found = look.at(&body.group_ids, describe, |seen| {
        seen.members.iter().any(|member| member.names.iter().any(is_hidden))
    });
    let found = found.await;
    let image = request.shard.view.image();
    let asked = body.include_authorized_operations;
    let groups = found.iter().map(|(group_id, seen, message)| match seen {
        Ok(seen) => ShareGroupDescribed {
            group_id,
            group_state: seen.state,
            group_epoch: seen.epoch,
            assignment_epoch: seen.epoch,
            assignor_name: "simple",
            members: seen.members.iter().map(|one| member(&image, one)).collect(),
            authorized_operations: rights.operations(asked, ResourceType::Group, group_id),
            ..ShareGroupDescribed::default()
        },
        Err(code) => ShareGroupDescribed {
            error_code: *code,
            error_message: message.as_deref(),
            group_id,
            ..ShareGroupDescribed::default()
        },
    });
    request.answer(&ShareGroupDescribeResponse {
        groups: groups.collect(),
        ..ShareGroupDescribeResponse::default()
    })
}

fn member<'a>(image: &'a Image, member: &'a SharePerson) -> ShareGroupMember<'a> {
    ShareGroupMember {
        member_id: &member.id,
        rack_id: member.rack_id.as_deref(),
        member_epoch: member.epoch,
        client_id: &member.client_id,
        client_host: &member.client_host,
        subscribed_topic_names: member.names.iter().map(String::as_str).collect(),
        assignment: assignment(image, &member.assigned),
    }
}
