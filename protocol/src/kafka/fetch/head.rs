//! Encodes a Fetch response without its record bytes, so that the records can be sent without
//! copying.
//!
//! ```text
//! buffer    | head, topic, partition, records length | tags, partition, records length | tags ...
//!                                                    ^ cut 0                           ^ cut 1
//! on wire   buffer[..cut 0]  records 0  buffer[cut 0..cut 1]  records 1  buffer[cut 1..]
//! ```
//! The spliced bytes equal the encoding of [`FetchResponse`](super::FetchResponse).

use super::{NodeEndpoint, PartitionData};
use crate::error_code::ErrorCode;
use crate::ids::TopicId;
use crate::wire::{
    EncodeError, Version, Wire, differs, put_array_count, put_bytes_length, put_tag, put_tag_with,
    put_uvarint,
};

/// The response fields that precede the topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FetchHead {
    /// The time for which the client is throttled because of a quota violation, in milliseconds.
    pub throttle_time_ms: i32,
    /// The top-level error code; since version 7.
    pub error_code: ErrorCode,
    /// The fetch session, or 0 for none; from version 7 on.
    pub session_id: i32,
    /// How many topics will follow.
    pub topic_count: usize,
}

/// Encodes a Fetch response, leaving gaps for the record bytes.
///
/// The caller must write exactly the declared numbers of topics and partitions; otherwise
/// [`FetchWriter::end`] fails.
#[derive(Debug)]
pub struct FetchWriter<'b> {
    into: &'b mut Vec<u8>,
    version: Version,
    announced: usize,
    topics: usize,
    /// How many partitions of the current topic are yet to come.
    partitions_left: usize,
    records_bytes: usize,
}

impl<'b> FetchWriter<'b> {
    /// Appends the fields that precede the topics.
    pub fn begin(
        into: &'b mut Vec<u8>,
        version: Version,
        head: FetchHead,
    ) -> Result<Self, EncodeError> {
        head.throttle_time_ms.encode(into, version)?;
        if version.number >= 7 {
            head.error_code.encode(into, version)?;
            head.session_id.encode(into, version)?;
        }
        put_array_count(into, version, head.topic_count)?;
        Ok(Self {
            into,
            version,
            announced: head.topic_count,
            topics: 0,
            partitions_left: 0,
            records_bytes: 0,
        })
    }

    /// Starts the next topic. Encodes `name` before version 13 and `topic_id` from then on.
    pub fn topic(
        &mut self,
        name: &str,
        topic_id: TopicId,
        partition_count: usize,
    ) -> Result<(), EncodeError> {
        self.end_topic()?;
        if self.version.number < 13 {
            name.encode(self.into, self.version)?;
        } else {
            topic_id.encode(self.into, self.version)?;
        }
        put_array_count(self.into, self.version, partition_count)?;
        self.topics += 1;
        self.partitions_left = partition_count;
        Ok(())
    }

    /// Appends one partition whose `records_bytes` of record data are sent separately. Returns the
    /// buffer position at which to splice them in. Ignores `partition.records`.
    ///
    /// # Errors
    /// Fails if the topic already has its declared number of partitions, or a field is set that the
    /// version lacks.
    pub fn partition(
        &mut self,
        partition: &PartitionData<'_>,
        records_bytes: usize,
    ) -> Result<usize, EncodeError> {
        let Some(left) = self.partitions_left.checked_sub(1) else {
            return Err(EncodeError::Miscounted { announced: 0, written: 1 });
        };
        self.partitions_left = left;
        let (into, version) = (&mut *self.into, self.version);
        partition.partition_index.encode(into, version)?;
        partition.error_code.encode(into, version)?;
        partition.high_watermark.encode(into, version)?;
        partition.last_stable_offset.encode(into, version)?;
        if version.number >= 5 {
            partition.log_start_offset.encode(into, version)?;
        }
        partition.aborted_transactions.encode(into, version)?;
        if version.number >= 11 {
            partition.preferred_read_replica.encode(into, version)?;
        } else if partition.preferred_read_replica != -1 {
            let field = "preferred_read_replica";
            return Err(EncodeError::NotInVersion { field, version: version.number });
        }
        put_bytes_length(into, version, Some(records_bytes))?;
        self.records_bytes += records_bytes;
        let cut = into.len();
        let PartitionData { diverging_epoch, current_leader, snapshot_id, .. } = partition;
        let tags = [
            differs(diverging_epoch, &Default::default()),
            differs(current_leader, &Default::default()),
            differs(snapshot_id, &Default::default()),
        ];
        if version.flexible {
            put_uvarint(into, tags.map(u32::from).iter().sum());
            if tags[0] {
                put_tag(into, version, 0, diverging_epoch)?;
            }
            if tags[1] {
                put_tag(into, version, 1, current_leader)?;
            }
            if tags[2] {
                put_tag(into, version, 2, snapshot_id)?;
            }
        } else if tags[0] || tags[2] {
            let field = if tags[0] { "diverging_epoch" } else { "snapshot_id" };
            return Err(EncodeError::NotInVersion { field, version: version.number });
        }
        Ok(cut)
    }

    /// Appends the fields that follow the topics and returns the total size of the record data in
    /// bytes. `node_endpoints` is encoded from version 16 on.
    ///
    /// # Errors
    /// Fails if the number of topics or partitions written differs from the declared count.
    pub fn end(mut self, node_endpoints: &[NodeEndpoint<'_>]) -> Result<usize, EncodeError> {
        self.end_topic()?;
        if self.topics != self.announced {
            return Err(EncodeError::Miscounted {
                announced: self.announced,
                written: self.topics,
            });
        }
        if self.version.number >= 16 && !node_endpoints.is_empty() {
            put_uvarint(self.into, 1);
            let version = self.version;
            put_tag_with(self.into, 0, |into| {
                put_array_count(into, version, node_endpoints.len())?;
                node_endpoints.iter().try_for_each(|endpoint| endpoint.encode(into, version))
            })?;
        } else if self.version.flexible {
            put_uvarint(self.into, 0);
        }
        Ok(self.records_bytes)
    }

    /// Finishes the previous topic, if any.
    fn end_topic(&mut self) -> Result<(), EncodeError> {
        if self.partitions_left > 0 {
            let announced = self.partitions_left;
            return Err(EncodeError::Miscounted { announced, written: 0 });
        }
        if self.topics > 0 && self.version.flexible {
            put_uvarint(self.into, 0);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
