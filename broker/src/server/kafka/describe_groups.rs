//! DescribeGroups (key 15), versions 0 to 6: the state and members of classic groups.
//!
//! From version 6 an unknown group is an error (KIP-1043); earlier versions report it as
//! `ArchivingRange`.

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::describe_groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
};

use super::list_response::ListResponse;
use super::{Request, RequestError, dedup_names};
use crate::coordinators::groups::{self, ClassicGroupDescription};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Describes each group.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DescribeGroupsRequest<'_>>()?;
    let include_operations = body.include_authorized_operations;
    let operations =
        |include, group| authorizer.authorized_operations(include, ResourceType::Group, group);
    let old = request.version.number < 6;
    let ids = Vec::from_iter(dedup_names(&body.groups));
    let mut response = ListResponse::new::<DescribeGroupsResponse<'_>>(request, ids.len())?;
    for group_id in ids {
        let described =
            match authorizer.authorize(Operation::Describe, ResourceType::Group, group_id) {
                true => groups::describe(&request.shard, group_id).await,
                false => Err(ErrorCode::GroupAuthorizationFailed),
            };
        let message;
        let group = match &described {
            Ok(described) => {
                describe(group_id, described, operations(include_operations, group_id))
            }
            Err(code) => {
                let is_unknown = *code == ErrorCode::GroupIdNotFound;
                message = is_unknown.then(|| format!("Group {group_id} not found."));
                DescribedGroup {
                    error_code: if is_unknown && old { ErrorCode::None } else { *code },
                    error_message: message.as_deref(),
                    group_id,
                    group_state: if is_unknown { "Dead" } else { "" },
                    authorized_operations: operations(
                        include_operations && old && is_unknown,
                        group_id,
                    ),
                    ..DescribedGroup::default()
                }
            }
        };
        response.push(&group).await?;
    }
    Ok(response.finish())
}

fn describe<'a>(
    group_id: &'a str,
    described: &'a ClassicGroupDescription,
    operations: i32,
) -> DescribedGroup<'a> {
    let members = described.members.iter().map(|member| DescribedGroupMember {
        member_id: &member.member_id,
        group_instance_id: member.instance_id.as_deref(),
        client_id: &member.client_id,
        client_host: &member.client_host,
        member_metadata: &member.metadata,
        member_assignment: &member.assignment,
    });
    DescribedGroup {
        group_id,
        group_state: described.state,
        protocol_type: &described.protocol_type,
        protocol_data: &described.protocol,
        members: members.collect(),
        authorized_operations: operations,
        ..DescribedGroup::default()
    }
}
