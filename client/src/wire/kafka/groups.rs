//! Kafka admin requests for groups: list, describe, delete, and fetch or set offsets.

use std::collections::{BTreeMap, BTreeSet};

use protocol::error_code::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::consumer_group_describe::{
    ConsumerGroupDescribeRequest, ConsumerGroupMember, MemberAssignment,
};
use protocol::kafka::consumer_protocol::ConsumerProtocolAssignment;
use protocol::kafka::delete_groups::DeleteGroupsRequest;
use protocol::kafka::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareTopic,
};
use protocol::kafka::describe_groups::{DescribeGroupsRequest, DescribedGroupMember};
use protocol::kafka::list_groups::ListGroupsRequest;
use protocol::kafka::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use protocol::kafka::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use protocol::kafka::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponsePartition,
};
use protocol::reader::DecodeError;

use super::super::ClientError;
use super::{KafkaConnection, Reply, check_error_code};
use crate::admin::groups::{GroupKind, GroupListing, GroupMember, GroupOffset, GroupView};

/// The protocol type of KIP-848 consumer groups.
const CONSUMER: &str = "consumer";
/// The memory for a classic group's assignments, which its leader chooses and no broker checks.
const ASSIGNMENTS_BYTES_MAX: usize = 16 << 20;

impl KafkaConnection {
    /// Lists the groups that this broker coordinates.
    pub(crate) async fn list_groups(&self) -> Result<Vec<GroupListing>, ClientError> {
        let reply = self.shared.call(&ListGroupsRequest::default()).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, None)?;
        let listing = body.groups.iter().map(|group| GroupListing {
            id: group.group_id.to_owned(),
            protocol_type: group.protocol_type.to_owned(),
            state: group.group_state.to_owned(),
            kind: group.group_type.to_owned(),
        });
        Ok(listing.collect())
    }

    /// Describes a group of any type that this broker coordinates.
    pub(crate) async fn describe_group(&self, group: &str) -> Result<GroupView, ClientError> {
        let request = DescribeGroupsRequest { groups: vec![group], ..Default::default() };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        let found = body.groups.first();
        let found =
            found.ok_or_else(|| self.channel().malformed("the response contains no group"))?;
        // A group that is not a classic group may be of a newer type. Before version 6,
        // DescribeGroups reports such a group as `Dead`.
        let is_other =
            found.error_code == ErrorCode::GroupIdNotFound || found.group_state == "Dead";
        if is_other && self.shared.version(Api::ConsumerGroupDescribe).is_ok() {
            let is_unknown = |found: &Result<GroupView, ClientError>| {
                matches!(found, Err(ClientError::Rejected { code: ErrorCode::GroupIdNotFound, .. }))
            };
            let mut found = self.describe_consumer_group(group).await;
            if is_unknown(&found) && self.shared.version(Api::ShareGroupDescribe).is_ok() {
                found = self.describe_share_group(group).await;
            }
            if is_unknown(&found) && self.shared.version(Api::StreamsGroupDescribe).is_ok() {
                found = self.describe_streams_group(group).await;
            }
            // Kafka 3.x advertises ConsumerGroupDescribe even if the new protocol is disabled.
            if !matches!(
                found,
                Err(ClientError::Rejected { code: ErrorCode::UnsupportedVersion, .. })
            ) {
                return found;
            }
        }
        if is_other {
            check_error_code(
                ErrorCode::GroupIdNotFound,
                Some(&format!("Group {group} not found.")),
            )?;
        }
        check_error_code(found.error_code, found.error_message)?;
        if found.members.iter().map(|it| decoded_bytes(it.member_assignment)).sum::<usize>()
            > ASSIGNMENTS_BYTES_MAX
        {
            return Err(ClientError::Config(
                "the group's assignment is too large to describe".to_owned(),
            ));
        }
        Ok(GroupView {
            id: group.to_owned(),
            kind: GroupKind::Classic,
            state: found.group_state.to_owned(),
            protocol_type: found.protocol_type.to_owned(),
            protocol: found.protocol_data.to_owned(),
            members: found.members.iter().map(member).collect(),
        })
    }

    /// Describes a consumer group (KIP-848).
    async fn describe_consumer_group(&self, group: &str) -> Result<GroupView, ClientError> {
        let request = ConsumerGroupDescribeRequest { group_ids: vec![group], ..Default::default() };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        let found = body.groups.first();
        let found =
            found.ok_or_else(|| self.channel().malformed("the response contains no group"))?;
        check_error_code(found.error_code, found.error_message)?;
        Ok(GroupView {
            id: group.to_owned(),
            kind: GroupKind::Consumer,
            state: found.group_state.to_owned(),
            protocol_type: CONSUMER.to_owned(),
            protocol: found.assignor_name.to_owned(),
            members: found.members.iter().map(consumer_member).collect(),
        })
    }

    /// Fetches a group's committed offsets. If `parts` is given, an offset with a pending
    /// transactional commit is an error (KIP-447).
    pub(crate) async fn group_offsets(
        &self,
        group: &str,
        parts: Option<&BTreeSet<(String, i32)>>,
    ) -> Result<Vec<GroupOffset>, ClientError> {
        // Version 7 is the last single-group version, and every broker with a later version
        // supports it.
        let version = super::version_of(Api::OffsetFetch, 7);
        let topics = parts.map(|parts| {
            let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
            for (name, partition) in parts {
                topics.entry(name).or_default().push(*partition);
            }
            let topics = topics.into_iter();
            topics
                .map(|(name, partition_indexes)| OffsetFetchRequestTopic {
                    name,
                    partition_indexes,
                })
                .collect()
        });
        let request = OffsetFetchRequest {
            group_id: group,
            topics,
            require_stable: parts.is_some(),
            ..Default::default()
        };
        let reply = self.shared.call_with_version(&request, version).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, None)?;
        let mut offsets = Vec::new();
        for topic in &body.topics {
            topic.partitions.iter().try_for_each(|one| check_error_code(one.error_code, None))?;
            let known = |one: &&OffsetFetchResponsePartition<'_>| one.committed_offset >= 0;
            offsets.extend(topic.partitions.iter().filter(known).map(|one| GroupOffset {
                topic: topic.name.to_owned(),
                partition: one.partition_index,
                offset: one.committed_offset,
            }));
        }
        Ok(offsets)
    }

    /// Sets the committed offsets of a group without members.
    pub(crate) async fn set_group_offsets(
        &self,
        group: &str,
        offsets: &[GroupOffset],
        metadata: &[&str],
    ) -> Result<(), ClientError> {
        let mut topics = commit_topics(offsets);
        for (partition, text) in topics.iter_mut().flat_map(|it| &mut it.partitions).zip(metadata) {
            partition.committed_metadata = Some(text);
        }
        let request = OffsetCommitRequest { group_id: group, topics, ..Default::default() };
        // Use a version that identifies topics by name.
        let version = super::version_of(Api::OffsetCommit, 8);
        let reply = self.shared.call_with_version(&request, version).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        for partition in body.topics.iter().flat_map(|topic| &topic.partitions) {
            check_error_code(partition.error_code, None)?;
        }
        Ok(())
    }

    /// Deletes an empty group that this broker coordinates.
    pub(crate) async fn delete_group(&self, group: &str) -> Result<(), ClientError> {
        let request = DeleteGroupsRequest { groups_names: vec![group] };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        let code = body.results.first().map_or(ErrorCode::None, |result| result.error_code);
        check_error_code(code, None)
    }

    pub(crate) async fn delete_group_offsets(
        &self,
        group_id: &str,
        name: &str,
        partitions: &[i32],
    ) -> Result<(), ClientError> {
        let partitions = partitions
            .iter()
            .map(|&partition_index| OffsetDeleteRequestPartition { partition_index });
        let topics = vec![OffsetDeleteRequestTopic { name, partitions: partitions.collect() }];
        let reply = self.shared.call(&OffsetDeleteRequest { group_id, topics }).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, None)?;
        let mut results = body.topics.iter().flat_map(|it| &it.partitions);
        results.try_for_each(|it| check_error_code(it.error_code, None))
    }

    pub(crate) async fn delete_share_offsets(
        &self,
        group_id: &str,
        topic_name: &str,
    ) -> Result<(), ClientError> {
        let topics = vec![DeleteShareTopic { topic_name }];
        let reply = self.shared.call(&DeleteShareGroupOffsetsRequest { group_id, topics }).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)?;
        body.responses.iter().try_for_each(|it| check_error_code(it.error_code, it.error_message))
    }
}

/// Groups offsets by topic for an OffsetCommit request. Entries of the same topic must be adjacent.
pub(super) fn commit_topics(offsets: &[GroupOffset]) -> Vec<OffsetCommitRequestTopic<'_>> {
    let topics = offsets.chunk_by(|one, other| one.topic == other.topic);
    let partition = |offset: &GroupOffset| OffsetCommitRequestPartition {
        partition_index: offset.partition,
        committed_offset: offset.offset,
        ..Default::default()
    };
    topics
        .map(|offsets| OffsetCommitRequestTopic {
            name: &offsets[0].topic,
            partitions: offsets.iter().map(partition).collect(),
            ..Default::default()
        })
        .collect()
}

fn member(member: &DescribedGroupMember<'_>) -> GroupMember {
    GroupMember {
        id: member.member_id.to_owned(),
        instance_id: member.group_instance_id.map(str::to_owned),
        client_id: member.client_id.to_owned(),
        host: member.client_host.trim_start_matches('/').to_owned(),
        // Assignments of other protocol types cannot be decoded and are shown as empty.
        partitions: decode_assignment(member.member_assignment).unwrap_or_default(),
    }
}

fn consumer_member(member: &ConsumerGroupMember<'_>) -> GroupMember {
    GroupMember {
        id: member.member_id.to_owned(),
        instance_id: member.instance_id.map(str::to_owned),
        client_id: member.client_id.to_owned(),
        host: member.client_host.trim_start_matches('/').to_owned(),
        partitions: assigned_partitions(&member.assignment),
    }
}

/// Lists the partitions of a broker-side assignment.
pub(super) fn assigned_partitions(assignment: &MemberAssignment<'_>) -> Vec<(String, i32)> {
    let topics = assignment.topic_partitions.iter();
    let partitions = topics.flat_map(|topic| {
        topic.partitions.iter().map(|index| (topic.topic_name.to_owned(), *index))
    });
    partitions.collect()
}

/// Estimates the memory for the result of [`decode_assignment`], and for looking up its topics.
fn decoded_bytes(bytes: &[u8]) -> usize {
    let topics =
        ConsumerProtocolAssignment::read(bytes).into_iter().flat_map(|it| it.assigned_partitions);
    topics.map(|it| 128 + it.partitions.len() * (64 + it.topic.len())).sum()
}

/// Decodes the partitions of a classic consumer's assignment.
fn decode_assignment(bytes: &[u8]) -> Result<Vec<(String, i32)>, DecodeError> {
    let assignment = ConsumerProtocolAssignment::read(bytes)?;
    let topics = assignment.assigned_partitions.iter();
    let partitions =
        topics.flat_map(|one| one.partitions.iter().map(|index| (one.topic.to_owned(), *index)));
    Ok(partitions.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_assignment_is_decoded_and_garbage_is_rejected() {
        let two = b"\0\x01\0\0\0\x01\0\x01t\0\0\0\x02\0\0\0\x03\0\0\0\x05\xff\xff\xff\xff";
        let expected = [("t".to_owned(), 3), ("t".to_owned(), 5)];
        assert_eq!(decode_assignment(two).expect("an assignment"), expected);
        assert_eq!(decoded_bytes(two), 128 + 2 * 65);
        for bad in [&b""[..], b"\0\x01\x7f\xff\xff\xff", b"\0\x01\0\0\0\x01\0\x09t"] {
            assert!(decode_assignment(bad).is_err(), "{bad:?}");
        }
    }
}
