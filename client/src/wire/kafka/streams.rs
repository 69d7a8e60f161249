//! Describes Kafka Streams groups (KIP-1071) for the admin client.

use std::collections::BTreeMap;

use protocol::kafka::streams_group_describe::{
    DescribedSubtopology, StreamsGroupDescribeRequest, StreamsGroupMember,
};

use super::super::ClientError;
use super::{KafkaConnection, Reply, check_error_code};
use crate::admin::groups::{GroupKind, GroupMember, GroupView};

/// The protocol type of streams groups.
const STREAMS: &str = "streams";

/// The source topics of each subtopology, by subtopology id.
type Sources<'a> = BTreeMap<&'a str, Vec<&'a str>>;

impl KafkaConnection {
    /// Describes a streams group that this broker coordinates.
    pub(super) async fn describe_streams_group(
        &self,
        group: &str,
    ) -> Result<GroupView, ClientError> {
        let request = StreamsGroupDescribeRequest { group_ids: vec![group], ..Default::default() };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        let found = body.groups.first();
        let found =
            found.ok_or_else(|| self.channel().malformed("the response contains no group"))?;
        check_error_code(found.error_code, found.error_message)?;
        let parts = found.topology.iter().flat_map(|topology| &topology.subtopologies).flatten();
        let sources: Sources<'_> =
            parts.map(|part| (part.subtopology_id, source_topics(part))).collect();
        Ok(GroupView {
            id: group.to_owned(),
            kind: GroupKind::Streams,
            state: found.group_state.to_owned(),
            protocol_type: STREAMS.to_owned(),
            protocol: found.assignor_name.unwrap_or_default().to_owned(),
            members: found.members.iter().map(|one| member(one, &sources)).collect(),
        })
    }
}

fn source_topics<'a>(part: &DescribedSubtopology<'a>) -> Vec<&'a str> {
    let repartition_topics = part.repartition_source_topics.iter().map(|topic| topic.name);
    part.source_topics.iter().copied().chain(repartition_topics).collect()
}

fn member(member: &StreamsGroupMember<'_>, sources: &Sources<'_>) -> GroupMember {
    let tasks = member.assignment.active_tasks.iter();
    let partitions = tasks.flat_map(|tasks| {
        let topics = sources.get(tasks.subtopology_id).into_iter().flatten();
        topics.flat_map(|topic| tasks.partitions.iter().map(|at| ((*topic).to_owned(), *at)))
    });
    GroupMember {
        id: member.member_id.to_owned(),
        instance_id: member.instance_id.map(str::to_owned),
        client_id: member.client_id.to_owned(),
        host: member.client_host.trim_start_matches('/').to_owned(),
        partitions: partitions.collect(),
    }
}
