//! Limits the size of the metadata, and keeps the controller from committing or sending what
//! another node could not read.

use metadata::Image;
use metadata::acl::Permission;
use metadata::control::{COMMAND_BYTES_MAX, Command, Reply};
use metadata::image::ConfigMap;
use metadata::record::{RECORD_BYTES_MAX, Record, Resource};

use crate::snapshot::METADATA_BYTES_MAX;

/// The limit on the configs of all groups, and separately on the long values of all topics. Users
/// without any permission on the cluster can set both, and must not be able to fill the metadata.
const CONFIG_BYTES_MAX: usize = 16 << 20;
/// The memory that a config needs besides its strings.
const CONFIG_OVERHEAD_BYTES: usize = 256;
/// The limit on partitions bounds the size of topic configs up to this length.
const SHORT_VALUE_BYTES: usize = 64;
/// Maximum bytes of records per Raft entry. Only changes to all partitions of a broker exceed this,
/// and any prefix of those is valid on its own.
const ENTRY_BYTES: usize = 8 << 20;

/// Splits records into chunks that each fit one Raft entry.
pub(crate) fn entries(records: &[Record]) -> Vec<&[Record]> {
    let (mut entries, mut start, mut bytes) = (Vec::new(), 0, 0);
    for (index, record) in records.iter().enumerate() {
        let more = record.to_bytes().len();
        if bytes + more > ENTRY_BYTES && index > start {
            entries.push(&records[start..index]);
            (start, bytes) = (index, 0);
        }
        bytes += more;
    }
    if start < records.len() {
        entries.push(&records[start..]);
    }
    entries
}

/// Returns why `records` must not be applied to `image`, given the size of the latest snapshot.
pub(crate) fn check_records(
    records: &[Record],
    image: &Image,
    snapshot_bytes: usize,
) -> Result<(), &'static str> {
    if records.iter().any(|it| it.to_bytes().len() > RECORD_BYTES_MAX) {
        return Err("a name or a value is too large for a metadata record");
    }
    let is_recovery = records.iter().any(|it| matches!(it, Record::RemoteLogCleared { .. }));
    let is_full = snapshot_bytes >= METADATA_BYTES_MAX;
    if is_full && !is_recovery && records.iter().any(|it| adds_metadata(it, image)) {
        return Err("the metadata has reached its size limit of 256 MiB; run 'corelog cluster \
                    finalize' or delete topics");
    }
    Ok(())
}

/// Topic and broker configs do not count, because shortening retention is a remedy. Nor do the
/// records that revoke access.
fn adds_metadata(record: &Record, image: &Image) -> bool {
    match record {
        Record::ScramSet { user, mechanism, .. } => image.scram(user, *mechanism).is_none(),
        Record::AclAdded(acl) => acl.entry.permission != Permission::Deny,
        _ => matches!(
            record,
            Record::TopicCreated { .. }
                | Record::RemoteSegmentAdded { .. }
                | Record::QuotaChanged { value: Some(_), .. }
                | Record::ConfigSet {
                    resource: Resource::Group(_) | Resource::ClientMetrics(_),
                    ..
                }
        ),
    }
}

/// The limit on the size of configs for `command`, in bytes. A recovery or a restore has none.
pub(crate) const fn config_limit(command: &Command) -> usize {
    match command {
        Command::CreateTopics(..) | Command::AlterConfigs(..) => CONFIG_BYTES_MAX,
        _ => usize::MAX,
    }
}

/// Enforces a [`config_limit`]. A config that does not grow can always be changed.
pub(crate) fn check_configs(
    records: &[Record],
    image: &Image,
    bytes_max: usize,
) -> Result<(), &'static str> {
    let (mut for_groups, mut for_topics) = (0, 0);
    for record in records {
        let Record::ConfigSet { resource, key, value } = record else { continue };
        let before = image.configs(resource).and_then(|it| it.get(key));
        let before = before.map_or(0, |it| counted_bytes(resource, it));
        let is_group = matches!(resource, Resource::Group(_));
        let added = if is_group { &mut for_groups } else { &mut for_topics };
        *added += counted_bytes(resource, value).saturating_sub(before);
    }
    let groups = image.configured().filter_map(|it| Some((it.clone(), image.configs(it)?)));
    if for_groups > 0 && for_groups + total_bytes(groups) > bytes_max {
        return Err("the configs of all groups would exceed 16 MiB; reset those of unused groups");
    }
    let topics = image.topics().map(|it| &**it).chain(image.deleted_topics().map(|it| &*it.topic));
    let topics = topics.map(|it| (Resource::Topic(it.id), &it.configs));
    if for_topics > 0 && for_topics + total_bytes(topics) > bytes_max {
        return Err("the long config values of all topics would exceed 16 MiB; reset some, such \
                    as the lists of throttled replicas, or purge deleted topics");
    }
    Ok(())
}

fn total_bytes<'a>(all: impl Iterator<Item = (Resource, &'a ConfigMap)>) -> usize {
    let of = |(resource, configs): (Resource, &ConfigMap)| -> usize {
        configs.values().map(|value| counted_bytes(&resource, value)).sum()
    };
    all.map(of).sum()
}

fn counted_bytes(resource: &Resource, value: &str) -> usize {
    match resource {
        Resource::Group(name) => CONFIG_OVERHEAD_BYTES + name.len() + value.len(),
        Resource::Topic(_) if value.len() > SHORT_VALUE_BYTES => value.len(),
        _ => 0,
    }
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
    use metadata::acl::{Acl, AclEntry, Operation, Pattern, ResourceType};
    use metadata::control::CommandError;
    use protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition};

    use super::*;

    const TOPIC: TopicId = TopicId::new([1; 16]);

    fn check(records: &[Record], snapshot_bytes: usize) -> Result<(), &'static str> {
        check_records(records, &Image::default(), snapshot_bytes)
    }

    #[test]
    fn full_metadata_can_shrink_but_not_grow() {
        let created = |name: String| [Record::TopicCreated { topic: TOPIC, name }];
        assert_eq!(check(&created("t".into()), METADATA_BYTES_MAX - 1), Ok(()));
        assert!(check(&created("t".into()), METADATA_BYTES_MAX).is_err());
        assert!(check(&created("t".repeat(RECORD_BYTES_MAX)), 0).is_err());
        assert_eq!(check(&[Record::TopicDeleted { topic: TOPIC }], usize::MAX), Ok(()));
    }

    #[test]
    fn access_can_be_denied_although_the_metadata_is_full() {
        let accepts = |permission| {
            let (principal, host) = ("User:a".to_owned(), "*".to_owned());
            let entry = AclEntry { principal, host, operation: Operation::All, permission };
            let (resource, pattern) = (ResourceType::Topic, Pattern::Literal);
            let acl = Acl { resource, pattern, name: "t".into(), entry };
            check(&[Record::AclAdded(acl)], METADATA_BYTES_MAX).is_ok()
        };
        assert_eq!([Permission::Deny, Permission::Allow].map(accepts), [true, false]);
    }

    #[test]
    fn configs_of_groups_and_of_topics_have_a_limit_each() {
        let mut image = Image::default();
        image.apply(&Record::TopicCreated { topic: TOPIC, name: "t".into() }).unwrap();
        let resources = [Resource::Group("g".into()), Resource::Topic(TOPIC)];
        let set = |resource: &Resource, key: usize, bytes| Record::ConfigSet {
            resource: resource.clone(),
            key: key.to_string(),
            value: "x".repeat(bytes),
        };
        for (resource, capacity) in resources.iter().zip([1_008, 1_024]) {
            for key in 0..capacity {
                let record = [set(resource, key, 16_384)];
                assert_eq!(
                    check_configs(&record, &image, CONFIG_BYTES_MAX),
                    Ok(()),
                    "{resource:?} {key}"
                );
                image.apply(&record[0]).unwrap();
            }
            let accepts =
                |key, bytes| check_configs(&[set(resource, key, bytes)], &image, CONFIG_BYTES_MAX);
            assert!(accepts(capacity, 16_384).is_err() && accepts(0, 32_000).is_err());
            assert_eq!(accepts(0, 16_384), Ok(()));
        }
        let short = set(&resources[1], 2_000, SHORT_VALUE_BYTES);
        assert_eq!(check_configs(&[short], &image, CONFIG_BYTES_MAX), Ok(()));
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
