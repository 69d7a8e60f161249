//! ListGroups (key 16), versions 0 to 5: lists the groups that this broker coordinates.
//!
//! Version 4 adds a state filter (KIP-518); version 5 adds a type filter (KIP-848).

use std::collections::BTreeSet;

use metadata::acl::{CLUSTER, Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};

use super::{Request, RequestError};
use crate::coordinators::groups::{self, GroupListing};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Lists the groups that match the filters.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<ListGroupsRequest<'_>>()?;
    let (error_code, all) = match groups::list(&request.shard).await {
        Ok(all) => (ErrorCode::None, all),
        Err(code) => (code, Vec::new()),
    };
    let states = lowercase(request, &body.states_filter).await;
    let types = lowercase(request, &body.types_filter).await;
    let matches_filter = |filter: &BTreeSet<String>, word: &str| {
        filter.is_empty() || filter.contains(&word.to_ascii_lowercase())
    };
    let may_describe_all =
        authorizer.is_allowed(Operation::Describe, ResourceType::Cluster, CLUSTER);
    let passes = |group: &&GroupListing| {
        let may_describe =
            || authorizer.is_allowed(Operation::Describe, ResourceType::Group, &group.id);
        matches_filter(&states, group.state)
            && matches_filter(&types, group.kind)
            && (may_describe_all || may_describe())
    };
    let mut groups = Vec::new();
    for (count, group) in all.iter().enumerate() {
        if passes(&group) {
            groups.push(ListedGroup {
                group_id: &group.id,
                protocol_type: &group.protocol_type,
                group_state: group.state,
                group_type: group.kind,
            });
        }
        request.shard.world.yield_after(count).await;
    }
    request.encode_response(&ListGroupsResponse { error_code, groups, ..Default::default() })
}

async fn lowercase(request: &Request, filter: &[&str]) -> BTreeSet<String> {
    let mut words = BTreeSet::new();
    for (count, word) in filter.iter().enumerate() {
        words.insert(word.to_ascii_lowercase());
        request.shard.world.yield_after(count).await;
    }
    words
}
