//! DescribeGroups (key 15), versions 0 to 6: the state and members of classic groups.
//!
//! From version 6 an unknown group is an error (KIP-1043); earlier versions report it as
//! `ArchivingRange`.

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::describe_groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
};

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
    let mut found = Vec::with_capacity(body.groups.len());
    for group in dedup_names(&body.groups) {
        let described = match authorizer.authorize(Operation::Describe, ResourceType::Group, group)
        {
            true => groups::describe(&request.shard, group).await,
            false => Err(ErrorCode::GroupAuthorizationFailed),
        };
        let message = match described {
            Err(ErrorCode::GroupIdNotFound) => Some(format!("Group {group} not found.")),
            Ok(_) | Err(_) => None,
        };
        found.push((group, described, message));
    }
    let include_operations = body.include_authorized_operations;
    let old = request.version.number < 6;
    let groups = found.iter().map(|(group_id, described, message)| match described {
        Ok(described) => {
            let operations =
                authorizer.authorized_operations(include_operations, ResourceType::Group, group_id);
            describe(group_id, described, operations)
        }
        Err(code) => DescribedGroup {
            error_code: match code {
                ErrorCode::GroupIdNotFound if old => ErrorCode::None,
                code => *code,
            },
            error_message: message.as_deref(),
            group_id,
            group_state: match code {
                ErrorCode::GroupIdNotFound => "Dead",
                _ => "",
            },
            authorized_operations: authorizer.authorized_operations(
                include_operations && old && *code == ErrorCode::GroupIdNotFound,
                ResourceType::Group,
                group_id,
            ),
            ..DescribedGroup::default()
        },
    });
    request.encode_response(&DescribeGroupsResponse {
        groups: groups.collect(),
        ..DescribeGroupsResponse::default()
    })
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
