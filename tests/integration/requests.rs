//! Builders for the single-partition requests that many tests send.

use protocol::kafka::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use protocol::kafka::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};

/// Writes `records` to partition `index` of the topic `name`, with `acks=all`.
pub(crate) fn produce_request<'a>(
    name: &'a str,
    index: i32,
    records: &'a [u8],
) -> ProduceRequest<'a> {
    let partition_data = vec![PartitionProduceData { index, records: Some(records) }];
    let topic_data = vec![TopicProduceData { name, partition_data, ..Default::default() }];
    ProduceRequest { acks: -1, timeout_ms: 30_000, topic_data, ..Default::default() }
}

/// Commits `offset` for partition 0 of the topic `name`, without being a group member.
pub(crate) fn commit_request<'a>(
    group_id: &'a str,
    name: &'a str,
    offset: i64,
) -> OffsetCommitRequest<'a> {
    let partition = OffsetCommitRequestPartition { committed_offset: offset, ..Default::default() };
    let topic =
        OffsetCommitRequestTopic { name, partitions: vec![partition], ..Default::default() };
    OffsetCommitRequest { group_id, topics: vec![topic], ..Default::default() }
}
