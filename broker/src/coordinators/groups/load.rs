//! Rebuilds groups by replaying a partition of `__consumer_offsets`.

use std::collections::BTreeMap;
use std::rc::Rc;

use protocol::kafka::group_log::{GroupKey, GroupMetadataValue, GroupValue, OffsetCommitValue};

use super::classic::ClassicGroup;
use super::consumer::ConsumerGroup;
use super::offsets::{NamedPartition, OffsetAndMetadata};
use super::settings::Settings;
use super::share::ShareGroup;
use super::state::GroupKind;
use super::streams::StreamsGroup;
use super::{Group, classic};
use crate::coordinators::engine::{Now, StoredRecord};

/// The groups of a partition, by group ID.
pub(crate) type Groups = BTreeMap<Rc<str>, Group>;

/// Finishes loading the groups after the last record has been applied.
pub(crate) fn finish(groups: &mut Groups, settings: &Settings, now: Now) {
    for group in groups.values_mut() {
        let exists = match &mut group.kind {
            GroupKind::Consumer(consumer) if consumer.exists() => {
                consumer.finish_replay(now);
                true
            }
            GroupKind::Streams(streams) if streams.exists() => {
                streams.finish_replay(now, settings.streams_session);
                true
            }
            GroupKind::Consumer(_) | GroupKind::Streams(_) => false,
            GroupKind::Share(share) => {
                share.finish_replay(now);
                continue;
            }
            GroupKind::Classic(_) => continue,
        };
        if exists {
            group.recorded = true;
        } else {
            // All of the group's metadata records were deleted by tombstones.
            group.kind = GroupKind::Classic(Box::new(ClassicGroup::new(
                Rc::clone(&settings.classic_config),
                now,
            )));
        }
    }
    // Replaying the tombstones of a deleted group leaves an empty one.
    groups.retain(|_, group| {
        !matches!(group.kind, GroupKind::Classic(_)) || group.recorded || !group.offsets.is_empty()
    });
}

/// Applies one record. A record that cannot be decoded is logged and skipped, so that other groups
/// stay available.
pub(crate) fn apply(
    groups: &mut Groups,
    StoredRecord { key, value, topic_id, is_mirrored }: StoredRecord<'_>,
    settings: &Settings,
    now: Now,
) {
    let config = &settings.classic_config;
    let group_key = match GroupKey::decode(key) {
        Ok(group_key) => group_key,
        Err(error) => {
            tracing::error!(%error, "failed to decode group record key; record skipped");
            return;
        }
    };
    let outcome = match group_key {
        GroupKey::Offset { group, topic, partition } => {
            let committed = value.map(OffsetCommitValue::read).transpose();
            committed.map(|committed| {
                let group = entry(groups, group, config, now);
                let committed = committed.map(|value| OffsetAndMetadata {
                    is_mirrored,
                    ..OffsetAndMetadata::of(&value, topic_id)
                });
                group.offsets.set(topic, partition, committed);
            })
        }
        GroupKey::Group { group } => value.map(GroupMetadataValue::read).transpose().map(|value| {
            let group = entry(groups, group, config, now);
            match value {
                Some(value) => {
                    group.recorded = true;
                    let restored = ClassicGroup::restore(Rc::clone(config), &value, now);
                    group.kind = GroupKind::Classic(Box::new(restored));
                }
                None if matches!(group.kind, GroupKind::Classic(_)) => {
                    group.recorded = false;
                    group.kind =
                        GroupKind::Classic(Box::new(ClassicGroup::new(Rc::clone(config), now)));
                }
                // The group was converted to another type.
                None => {}
            }
        }),
        GroupKey::ConsumerGroup { group: id }
        | GroupKey::Member { group: id, .. }
        | GroupKey::Target { group: id }
        | GroupKey::TargetMember { group: id, .. }
        | GroupKey::CurrentMember { group: id, .. } => {
            let group = entry(groups, id, config, now);
            if value.is_some()
                && matches!(group.kind, GroupKind::Classic(_) | GroupKind::Streams(_))
            {
                let config = Rc::clone(&settings.consumer_config);
                group.kind = GroupKind::Consumer(Box::new(ConsumerGroup::new(
                    Rc::from(id),
                    config,
                    false,
                    now,
                )));
            }
            match &mut group.kind {
                GroupKind::Consumer(consumer) => consumer.replay(group_key, value),
                GroupKind::Classic(_) | GroupKind::Share(_) | GroupKind::Streams(_) => Ok(()),
            }
        }
        GroupKey::Streams { group: id, about: group_key } => {
            let group = entry(groups, id, config, now);
            if value.is_some() && !matches!(group.kind, GroupKind::Streams(_)) {
                group.kind = GroupKind::Streams(Box::new(StreamsGroup::new(Rc::from(id), now)));
            }
            match &mut group.kind {
                GroupKind::Streams(streams) => streams.replay(group_key, value),
                GroupKind::Classic(_) | GroupKind::Consumer(_) | GroupKind::Share(_) => Ok(()),
            }
        }
        GroupKey::ShareGroup { group: id } | GroupKey::SharePartitions { group: id } => {
            let group = entry(groups, id, config, now);
            match (value, &mut group.kind) {
                (Some(value), GroupKind::Share(share)) => share.replay(group_key, value),
                (Some(value), kind) => {
                    let mut share = ShareGroup::new(Rc::from(id));
                    let replayed = share.replay(group_key, value);
                    *kind = GroupKind::Share(Box::new(share));
                    replayed
                }
                (None, GroupKind::Share(_)) => {
                    group.kind =
                        GroupKind::Classic(Box::new(ClassicGroup::new(Rc::clone(config), now)));
                    Ok(())
                }
                (None, GroupKind::Classic(_) | GroupKind::Consumer(_) | GroupKind::Streams(_)) => {
                    Ok(())
                }
            }
        }
        // Only Kafka writes the first two; this broker recomputes their content. Records of unknown
        // group types are ignored and stay in the log.
        GroupKey::PartitionMetadata { .. }
        | GroupKey::RegularExpression { .. }
        | GroupKey::Unknown(_) => Ok(()),
    };
    if let Err(error) = outcome {
        tracing::error!(key = %key.escape_ascii(), %error, "failed to decode group record value; record skipped");
    }
}

/// Decodes a transactional record into its group ID, partition and offset. Offset commits are the
/// only transactional records in this topic.
pub(crate) fn read_pending(
    StoredRecord { key, value, topic_id, .. }: StoredRecord<'_>,
) -> Option<(Rc<str>, NamedPartition, OffsetAndMetadata)> {
    let read = GroupKey::decode(key).and_then(|group_key| {
        let GroupKey::Offset { group, topic, partition } = group_key else { return Ok(None) };
        let value = value.map(OffsetCommitValue::read).transpose()?;
        let committed = value.map(|value| OffsetAndMetadata::of(&value, topic_id));
        Ok(committed.map(|committed| (Rc::from(group), (Rc::from(topic), partition), committed)))
    });
    match read {
        Ok(Some(read)) => Some(read),
        Ok(None) => {
            tracing::error!(key = %key.escape_ascii(), "transactional record is not an offset commit; record skipped");
            None
        }
        Err(error) => {
            tracing::error!(%error, "failed to decode transactional offset commit; record skipped");
            None
        }
    }
}

fn entry<'a>(
    groups: &'a mut Groups,
    id: &str,
    config: &Rc<classic::ClassicGroupConfig>,
    now: Now,
) -> &'a mut Group {
    if !groups.contains_key(id) {
        groups.insert(Rc::from(id), Group::new(config, now));
    }
    groups.get_mut(id).expect("the group was just inserted")
}
