//! Native produce, fetch and list-offsets requests.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::ids::TopicPartition;
use protocol::kafka::offset_for_leader_epoch::OffsetForLeaderPartition;
use protocol::native::{PAYLOAD_BYTES_MAX, fetch, offsets, produce};
use protocol::{ErrorCode, formats};

use super::super::epochs::epoch_ends;
use super::super::{
    AbortedTransaction, Acks, Admission, ChannelError, ClientError, Expect, FetchLimits, FetchPart,
    FetchedPart, Isolation, OffsetPart, OffsetResult, Pending, ProducePart, ProduceResult,
    TransactionalWriter,
};
use super::{NativeConnection, wire_partition};

/// An in-flight produce request.
pub(crate) struct PendingProduce {
    pending: Pending,
    expect: Expect,
}

/// Maps each partition to its index in the request.
fn index_by_partition(
    parts: impl Iterator<Item = TopicPartition>,
) -> BTreeMap<TopicPartition, usize> {
    parts.enumerate().map(|(index, partition)| (partition, index)).collect()
}

fn unsigned(number: i32) -> u32 {
    u32::try_from(number).unwrap_or(0)
}

impl NativeConnection {
    pub(crate) fn submit_produce(
        &self,
        admission: Admission,
        (acks, writer): (Acks, Option<&TransactionalWriter>),
        parts: &[ProducePart],
    ) -> Result<PendingProduce, ChannelError> {
        let entry = |part: &ProducePart| produce::ProduceEntry {
            partition: wire_partition(&part.topic, part.partition),
            batch_bytes: u32::try_from(part.batch.len()).unwrap_or(u32::MAX),
        };
        let entries: Vec<produce::ProduceEntry> = parts.iter().map(entry).collect();
        let request = produce::ProduceRequest {
            acks: acks.wire(),
            timeout_ms: self.timeout_ms(),
            transactional_id: writer.map(|writer| &*writer.id),
            entries: &entries,
        };
        let payload = parts.iter().map(|part| part.batch.clone()).collect();
        let expect = if acks == Acks::None { Expect::Nothing } else { Expect::Response };
        let pending = self.submit(admission, expect, payload, |correlation, encoder| {
            request.encode(correlation, encoder)
        })?;
        Ok(PendingProduce { pending, expect })
    }

    pub(crate) async fn await_produce(
        &self,
        pending: PendingProduce,
        parts: &[ProducePart],
    ) -> Result<Vec<Option<ProduceResult>>, ChannelError> {
        // The broker may use the whole request timeout, so allow extra time for the response to
        // arrive.
        let timeout = self.shared.timeout + self.shared.timeout / 4;
        let mut outcomes = vec![None; parts.len()];
        let response = match self.response(pending.pending, timeout).await {
            Ok(response) => response,
            Err(ClientError::Rejected { code, message }) => {
                let rejected =
                    ProduceResult { error: code, message, base_offset: -1, log_append_time_ms: -1 };
                return Ok(vec![Some(rejected); parts.len()]);
            }
            Err(ClientError::Channel(error)) => return Err(error),
            Err(other) => return Err(self.channel().malformed(other.to_string())),
        };
        if pending.expect == Expect::Nothing {
            return Ok(outcomes);
        }
        let frame = self.frame(&response)?;
        let view = self.read(produce::ProduceResponseView::read(&frame))?;
        let indexes = index_by_partition(
            parts.iter().map(|part| wire_partition(&part.topic, part.partition)),
        );
        for outcome in view.outcomes() {
            let Some(&index) = indexes.get(&outcome.partition) else { continue };
            outcomes[index] = Some(ProduceResult {
                error: outcome.error,
                message: None,
                base_offset: outcome.base_offset,
                log_append_time_ms: outcome.log_append_time_ms,
            });
        }
        for problem in view.problems() {
            let index = usize::try_from(problem.entry).unwrap_or(usize::MAX);
            if let Some(Some(outcome)) = outcomes.get_mut(index) {
                outcome.message.get_or_insert_with(|| problem.message.to_owned());
            }
        }
        Ok(outcomes)
    }

    pub(crate) async fn fetch(
        &self,
        limits: FetchLimits,
        parts: &[FetchPart],
    ) -> Result<Vec<Option<FetchedPart>>, ClientError> {
        let entry = |part: &FetchPart| fetch::FetchEntry {
            partition: wire_partition(&part.topic, part.partition),
            leader_epoch: part.leader_epoch,
            offset: part.offset,
            bytes_max: unsigned(limits.partition_bytes_max),
        };
        let entries: Vec<fetch::FetchEntry> = parts.iter().map(entry).collect();
        let frame_limit = u32::try_from(PAYLOAD_BYTES_MAX).unwrap_or(u32::MAX);
        let request = fetch::FetchRequest {
            wait_ms_max: limits.wait_ms,
            bytes_min: unsigned(limits.bytes_min),
            bytes_max: unsigned(limits.bytes_max).min(frame_limit),
            read_committed: limits.isolation == Isolation::Committed,
            rack: "",
            entries: &entries,
        };
        let admission = self.channel().admit().await;
        let pending =
            self.submit(admission, Expect::Response, Vec::new(), |correlation, encoder| {
                request.encode(correlation, encoder)
            })?;
        let wait = Duration::from_millis(u64::from(unsigned(limits.wait_ms)));
        let response = self.response(pending, self.shared.timeout + wait).await?;
        let frame = self.frame(&response)?;
        let view = self.read(fetch::FetchResponseView::read(&frame))?;
        let indexes = index_by_partition(entries.iter().map(|entry| entry.partition));
        let mut outcomes = vec![None; parts.len()];
        for (outcome, batches) in view.outcomes() {
            let Some(&index) = indexes.get(&outcome.partition) else { continue };
            outcomes[index] = Some(FetchedPart {
                log_start: -1,
                diverging_epoch: -1,
                truncated_at: None,
                error: outcome.error,
                readable_end: match limits.isolation {
                    Isolation::Uncommitted => outcome.high_watermark,
                    Isolation::Committed => outcome.last_stable_offset,
                },
                aborted: Vec::new(),
                records: response.slice_ref(batches),
            });
        }
        let response_partitions: Vec<TopicPartition> =
            view.outcomes().map(|it| it.0.partition).collect();
        for aborted in view.aborted() {
            let partition = response_partitions.get(aborted.entry as usize);
            let index = partition.and_then(|partition| indexes.get(partition));
            if let Some(Some(part)) = index.and_then(|index| outcomes.get_mut(*index)) {
                let (producer_id, first_offset) = (aborted.producer_id, aborted.first_offset);
                part.aborted.push(AbortedTransaction { producer_id, first_offset });
            }
        }
        // Older brokers close the connection on this request.
        if parts.iter().any(|it| it.last_fetched_epoch >= 0)
            && self.shared.formats_known.get() >= formats::LINKS
        {
            Box::pin(self.detect_truncations(parts, &mut outcomes)).await?;
        }
        Ok(outcomes)
    }

    /// Checks each `last_fetched_epoch`, for which the native Fetch has no field (KIP-320). Both
    /// requests name the same leader epoch, so they describe the same log.
    async fn detect_truncations(
        &self,
        parts: &[FetchPart],
        outcomes: &mut [Option<FetchedPart>],
    ) -> Result<(), ClientError> {
        let unconfirmed =
            Vec::from_iter(parts.iter().zip(outcomes).filter(|it| it.0.last_fetched_epoch >= 0));
        let queries = Vec::from_iter(unconfirmed.iter().map(|(it, _)| {
            let query = OffsetForLeaderPartition {
                partition: it.partition,
                current_leader_epoch: it.leader_epoch,
                leader_epoch: it.last_fetched_epoch,
            };
            (&*it.topic.name, query)
        }));
        let ends = epoch_ends(self, &queries).await?;
        for ((part, outcome), end) in unconfirmed.into_iter().zip(ends) {
            // The name may belong to another topic by now.
            let Some(outcome) = outcome.as_mut().filter(|it| it.error != ErrorCode::UnknownTopicId)
            else {
                continue;
            };
            match end {
                Err(code) => outcome.error = code,
                Ok((_, ..0)) => outcome.error = ErrorCode::OffsetOutOfRange,
                Ok((_, end)) if end < part.offset => {
                    (outcome.error, outcome.truncated_at) = (ErrorCode::None, Some(end));
                }
                Ok(_) => {}
            }
        }
        Ok(())
    }

    pub(crate) async fn list_offsets(
        &self,
        isolation: Isolation,
        parts: &[OffsetPart],
    ) -> Result<Vec<Option<OffsetResult>>, ClientError> {
        let entry = |part: &OffsetPart| offsets::ListOffsetsEntry {
            partition: wire_partition(&part.topic, part.partition),
            leader_epoch: -1,
            timestamp: part.timestamp,
        };
        let entries: Vec<offsets::ListOffsetsEntry> = parts.iter().map(entry).collect();
        let request = offsets::ListOffsetsRequest {
            read_committed: isolation == Isolation::Committed,
            entries: &entries,
        };
        let response =
            self.call(|correlation, encoder| request.encode(correlation, encoder)).await?;
        let frame = self.frame(&response)?;
        let view = self.read(offsets::ListOffsetsResponseView::read(&frame))?;
        let indexes = index_by_partition(entries.iter().map(|entry| entry.partition));
        let mut outcomes = vec![None; parts.len()];
        for outcome in view.outcomes() {
            let Some(&index) = indexes.get(&outcome.partition) else { continue };
            outcomes[index] = Some(OffsetResult {
                leader_epoch: outcome.leader_epoch,
                error: outcome.error,
                offset: outcome.offset,
                timestamp: outcome.timestamp,
            });
        }
        Ok(outcomes)
    }

    pub(crate) fn timeout_ms(&self) -> i32 {
        i32::try_from(self.shared.timeout.as_millis()).unwrap_or(i32::MAX)
    }
}
