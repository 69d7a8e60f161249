//! Keeps the controller from committing or sending what another node could not read.

use metadata::control::{COMMAND_BYTES_MAX, Reply};
use metadata::record::{RECORD_BYTES_MAX, Record, Resource};

use crate::snapshot::METADATA_BYTES_MAX;

/// Returns why `records` must not be committed, given the size of the latest snapshot.
pub(crate) fn check_records(records: &[Record], snapshot_bytes: usize) -> Result<(), &'static str> {
    if records.iter().any(|it| it.to_bytes().len() > RECORD_BYTES_MAX) {
        return Err("a name or a value is too large for a metadata record");
    }
    let is_recovery = records.iter().any(|it| matches!(it, Record::RemoteLogCleared { .. }));
    if snapshot_bytes >= METADATA_BYTES_MAX && !is_recovery && records.iter().any(adds_metadata) {
        return Err("the metadata has reached its size limit of 256 MiB; run 'corelog cluster \
                    finalize' or delete topics");
    }
    Ok(())
}

/// Topic and broker configs do not count, because shortening retention is a remedy.
const fn adds_metadata(record: &Record) -> bool {
    matches!(
        record,
        Record::TopicCreated { .. }
            | Record::RemoteSegmentAdded { .. }
            | Record::ScramSet { .. }
            | Record::AclAdded(_)
            | Record::QuotaChanged { value: Some(_), .. }
            | Record::ConfigSet { resource: Resource::Group(_) | Resource::ClientMetrics(_), .. }
    )
}

/// Encodes a reply. Returns `None` if a broker could not decode it, even without the messages of
/// an election.
pub(crate) fn encode_reply(mut reply: Reply) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    reply.encode(&mut bytes);
    if let (Reply::Elected(results), true) = (&mut reply, bytes.len() > COMMAND_BYTES_MAX) {
        let errors = results.iter_mut().filter_map(|(_, result)| result.as_mut().err());
        errors.for_each(|error| error.message.clear());
        bytes.clear();
        reply.encode(&mut bytes);
    }
    if bytes.len() > COMMAND_BYTES_MAX / 5 * 4 {
        let (bytes, limit) = (bytes.len(), COMMAND_BYTES_MAX);
        tracing::warn!(bytes, limit, "a reply exceeds 80% of its size limit; use smaller requests");
    }
    (bytes.len() <= COMMAND_BYTES_MAX).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use metadata::control::CommandError;
    use protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition};

    use super::*;

    const TOPIC: TopicId = TopicId::new([1; 16]);

    #[test]
    fn full_metadata_can_shrink_but_not_grow() {
        let created = |name: String| [Record::TopicCreated { topic: TOPIC, name }];
        assert_eq!(check_records(&created("t".into()), METADATA_BYTES_MAX - 1), Ok(()));
        assert!(check_records(&created("t".into()), METADATA_BYTES_MAX).is_err());
        assert!(check_records(&created("t".repeat(RECORD_BYTES_MAX)), 0).is_err());
        assert_eq!(check_records(&[Record::TopicDeleted { topic: TOPIC }], usize::MAX), Ok(()));
    }

    #[test]
    fn every_encoded_reply_can_be_decoded() {
        let elected = |count| {
            let partition = TopicPartition { topic: TOPIC, index: PartitionIndex::default() };
            let error = CommandError::new(ErrorCode::ElectionNotNeeded, "x".repeat(60));
            Reply::Elected(vec![(partition, Err(error)); count])
        };
        assert!(Reply::decode(&encode_reply(elected(100_000)).unwrap()).is_ok());
        assert_eq!(encode_reply(elected(200_000)), None);
    }
}
