//! Encodes a ShareFetch response without its record bytes, so that the records can be sent without
//! copying. See [`crate::kafka::fetch::head`] for the Fetch equivalent.

use super::{ShareNodeEndpoint, SharePartitionData};
use crate::error_code::ErrorCode;
use crate::ids::TopicId;
use crate::wire::{EncodeError, Version, Wire, put_array_count, put_bytes_length, put_uvarint};

/// The response fields that precede the topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ShareFetchHead<'a> {
    /// The time for which the client is throttled because of a quota violation, in milliseconds.
    pub throttle_time_ms: i32,
    /// The top-level error code, or `NONE` on success.
    pub error_code: ErrorCode,
    /// The error message, if any.
    pub error_message: Option<&'a str>,
    /// The acquisition lock duration, in milliseconds.
    pub acquisition_lock_timeout_ms: i32,
}

/// A topic id and its partitions, each with the size in bytes of its separately sent records.
pub type TopicParts<'a> = (TopicId, Vec<(SharePartitionData<'a>, usize)>);

/// Appends a response without its record bytes. Returns the position in `into` at which to splice
/// in each partition's records, in order, and their total size in bytes. Ignores the partitions'
/// `records` fields.
///
/// # Errors
/// Fails if a string or array exceeds the format's length limit.
pub fn write(
    into: &mut Vec<u8>,
    version: Version,
    head: ShareFetchHead<'_>,
    (topics, endpoints): (&[TopicParts<'_>], &[ShareNodeEndpoint<'_>]),
) -> Result<(Vec<usize>, usize), EncodeError> {
    let (mut cuts, mut records_bytes) = (Vec::new(), 0);
    head.throttle_time_ms.encode(into, version)?;
    head.error_code.encode(into, version)?;
    head.error_message.encode(into, version)?;
    head.acquisition_lock_timeout_ms.encode(into, version)?;
    put_array_count(into, version, topics.len())?;
    for (topic, partitions) in topics {
        topic.encode(into, version)?;
        put_array_count(into, version, partitions.len())?;
        for (partition, bytes) in partitions {
            partition.partition_index.encode(into, version)?;
            partition.error_code.encode(into, version)?;
            partition.error_message.encode(into, version)?;
            partition.acknowledge_error_code.encode(into, version)?;
            partition.acknowledge_error_message.encode(into, version)?;
            partition.current_leader.encode(into, version)?;
            put_bytes_length(into, version, Some(*bytes))?;
            cuts.push(into.len());
            records_bytes += bytes;
            partition.acquired_records.encode(into, version)?;
            put_uvarint(into, 0);
        }
        put_uvarint(into, 0);
    }
    put_array_count(into, version, endpoints.len())?;
    endpoints.iter().try_for_each(|endpoint| endpoint.encode(into, version))?;
    put_uvarint(into, 0);
    Ok((cuts, records_bytes))
}

#[cfg(test)]
mod tests {
    use super::super::{
        AcquiredRecords, ShareFetchResponse, ShareFetchableTopicResponse, ShareLeader,
    };
    use super::*;
    use crate::kafka::Api;

    #[test]
    fn spliced_output_equals_the_encoded_response() {
        let data = |partition_index, records: &'static [u8]| SharePartitionData {
            partition_index,
            error_code: ErrorCode::NotLeaderOrFollower,
            acknowledge_error_message: Some("late"),
            current_leader: ShareLeader { leader_id: 2, leader_epoch: 3 },
            records: Some(records),
            acquired_records: vec![AcquiredRecords {
                first_offset: 4,
                last_offset: 9,
                delivery_count: 2,
            }],
            ..SharePartitionData::default()
        };
        let parts =
            [(TopicId::new([7; 16]), vec![data(0, b"one"), data(1, b""), data(2, b"three")])];
        let node_endpoints =
            vec![ShareNodeEndpoint { node_id: 2, host: "two", port: 9092, rack: None }];
        for version in Api::ShareFetch.served() {
            let version = Api::ShareFetch.version(version).expect("a version that is served");
            let responses = parts.iter().map(|(topic_id, partitions)| {
                ShareFetchableTopicResponse { topic_id: *topic_id, partitions: partitions.clone() }
            });
            let whole = ShareFetchResponse {
                throttle_time_ms: 7,
                error_message: Some("text"),
                acquisition_lock_timeout_ms: 30_000,
                responses: responses.collect(),
                node_endpoints: node_endpoints.clone(),
                ..ShareFetchResponse::default()
            };
            let mut expected = Vec::new();
            whole.encode(&mut expected, version).expect("short texts");

            let with_bytes = |data: &SharePartitionData<'static>| {
                (data.clone(), data.records.map_or(0, <[u8]>::len))
            };
            let topics: Vec<TopicParts<'_>> =
                parts.iter().map(|(id, all)| (*id, all.iter().map(with_bytes).collect())).collect();
            let head = ShareFetchHead {
                throttle_time_ms: 7,
                error_message: Some("text"),
                acquisition_lock_timeout_ms: 30_000,
                ..ShareFetchHead::default()
            };
            let mut bytes = Vec::new();
            let written = write(&mut bytes, version, head, (&topics, &node_endpoints));
            let (cuts, records_bytes) = written.expect("short texts");
            assert_eq!(records_bytes, 8);
            let mut joined = Vec::new();
            let mut from = 0;
            for (cut, (data, _)) in cuts.iter().zip(&topics[0].1) {
                joined.extend_from_slice(&bytes[from..*cut]);
                joined.extend_from_slice(data.records.unwrap_or_default());
                from = *cut;
            }
            joined.extend_from_slice(&bytes[from..]);
            assert_eq!(joined, expected);
        }
    }
}
