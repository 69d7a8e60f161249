//! OffsetForLeaderEpoch (KIP-101), over either protocol.

use std::collections::BTreeMap;

use protocol::ErrorCode;
use protocol::kafka::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition,
    OffsetForLeaderTopic,
};

use super::sasl::{KafkaTransport, read};
use crate::ClientError;

/// Returns, for each partition with its topic's name, the highest epoch up to the requested one and
/// its end offset, or -1 for both. One that the response omits has `UnknownServerError`.
pub(super) async fn epoch_ends(
    transport: &impl KafkaTransport,
    parts: &[(&str, OffsetForLeaderPartition)],
) -> Result<Vec<Result<(i32, i64), ErrorCode>>, ClientError> {
    let mut topics = BTreeMap::<&str, Vec<_>>::new();
    for (topic, partition) in parts {
        topics.entry(topic).or_default().push(partition.clone());
    }
    let topics =
        topics.into_iter().map(|(topic, partitions)| OffsetForLeaderTopic { topic, partitions });
    let request = OffsetForLeaderEpochRequest { replica_id: -1, topics: topics.collect() };
    let (reply, version) = transport.send_kafka(&request, i16::MAX).await?;
    let body: OffsetForLeaderEpochResponse<'_> = read(transport, &reply, version)?;
    let found = body
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|it| ((topic.topic, it.partition), it)));
    let found = BTreeMap::from_iter(found.take(parts.len()));
    let results = parts.iter().map(|(topic, it)| match found.get(&(*topic, it.partition)) {
        None => Err(ErrorCode::UnknownServerError),
        Some(it) if it.error_code.is_error() => Err(it.error_code),
        Some(it) => Ok((it.leader_epoch, it.end_offset)),
    });
    Ok(results.collect())
}
