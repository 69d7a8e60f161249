//! Rebuilds groups by replaying a partition of `__consumer_offsets`.

use std::collections::BTreeMap;
use std::rc::Rc;

use protocol::kafka::group_log::{GroupKey, GroupMetadataValue, GroupValue, OffsetCommitValue};

use super::classic::Classic;
use super::consumer::Consumer;
use super::home::Kind;
use super::offsets::{Committed, Place};
use super::settings::Settings;
use super::share::ShareGroup;
use super::streams::Streams;
use super::{Group, classic};
use crate::coordinators::engine::{Now, StoredRecord};

/// The groups of a partition, by group ID.
pub(crate) type Groups = BTreeMap<Rc<str>, Group>;

/// Finishes loading the groups after the last record has been applied.
pub(crate) fn finish(groups: &mut Groups, settings: &Settings, now: Now) {
    for group in groups.values_mut() {
        let is_known = match &mut group.kind {
            Kind::Consumer(consumer) if consumer.is_known() => {
                consumer.restored(now);
                true
            }
            Kind::Streams(streams) if streams.is_known() => {
                streams.restored(now, settings.streams_session);
                true
            }
            Kind::Consumer(_) | Kind::Streams(_) => false,
            Kind::Classic(_) | Kind::Share(_) => continue,
        };
        if is_known {
            group.recorded = true;
        } else {
            // All of the group's metadata records were deleted by tombstones.
            group.kind = Kind::Classic(Box::new(Classic::new(Rc::clone(&settings.rules), now)));
        }
    }
}

/// Applies one record. A record that cannot be decoded is logged and skipped, so that other groups
/// stay available.
pub(crate) fn apply(
    groups: &mut Groups,
    StoredRecord { key, value, topic_id }: StoredRecord<'_>,
    settings: &Settings,
    now: Now,
) {
    let rules = &settings.rules;
    let about = match GroupKey::decode(key) {
        Ok(about) => about,
        Err(error) => {
            tracing::error!(%error, "failed to decode group record key; record skipped");
            return;
        }
    };
    let outcome = match about {
        GroupKey::Offset { group, topic, partition } => {
            let committed = value.map(OffsetCommitValue::read).transpose();
            committed.map(|committed| {
                let group = entry(groups, group, rules, now);
                let committed = committed.map(|value| Committed::of(&value, topic_id));
                group.offsets.set(topic, partition, committed);
            })
        }
        GroupKey::Group { group } => value.map(GroupMetadataValue::read).transpose().map(|value| {
            let group = entry(groups, group, rules, now);
            match value {
                Some(value) => {
                    group.recorded = true;
                    let restored = Classic::restore(Rc::clone(rules), &value, now);
                    group.kind = Kind::Classic(Box::new(restored));
                }
                None if matches!(group.kind, Kind::Classic(_)) => {
                    group.recorded = false;
                    group.kind = Kind::Classic(Box::new(Classic::new(Rc::clone(rules), now)));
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
            let group = entry(groups, id, rules, now);
            if value.is_some() && matches!(group.kind, Kind::Classic(_) | Kind::Streams(_)) {
                let rules = Rc::clone(&settings.consumer_rules);
                group.kind =
                    Kind::Consumer(Box::new(Consumer::new(Rc::from(id), rules, false, now)));
            }
            match &mut group.kind {
                Kind::Consumer(consumer) => consumer.replay(about, value),
                Kind::Classic(_) | Kind::Share(_) | Kind::Streams(_) => Ok(()),
            }
        }
        GroupKey::Streams { group: id, about } => {
            let group = entry(groups, id, rules, now);
            if value.is_some() && !matches!(group.kind, Kind::Streams(_)) {
                group.kind = Kind::Streams(Box::new(Streams::new(Rc::from(id), now)));
            }
            match &mut group.kind {
                Kind::Streams(streams) => streams.replay(about, value),
                Kind::Classic(_) | Kind::Consumer(_) | Kind::Share(_) => Ok(()),
            }
        }
        GroupKey::ShareGroup { group: id } | GroupKey::SharePartitions { group: id } => {
            let group = entry(groups, id, rules, now);
            match (value, &mut group.kind) {
                (Some(value), Kind::Share(share)) => share.replay(about, value),
                (Some(value), kind) => {
                    let mut share = ShareGroup::new(Rc::from(id));
                    let replayed = share.replay(about, value);
                    *kind = Kind::Share(Box::new(share));
                    replayed
                }
                (None, Kind::Share(_)) => {
                    group.kind = Kind::Classic(Box::new(Classic::new(Rc::clone(rules), now)));
                    Ok(())
                }
                (None, Kind::Classic(_) | Kind::Consumer(_) | Kind::Streams(_)) => Ok(()),
            }
        }
        // Only Kafka writes the first two; this broker recomputes their content. Records of unknown
        // group types are ignored and stay in the log.
        GroupKey::PartitionMetadata { .. }
        | GroupKey::RegularExpression { .. }
        | GroupKey::Unknown(_) => Ok(()),
    };
    if let Err(error) = outcome {
        tracing::error!(?about, %error, "failed to decode group record value; record skipped");
    }
}

/// Decodes a transactional record into its group ID, partition and offset. Offset commits are the
/// only transactional records in this topic.
pub(crate) fn read_pending(
    StoredRecord { key, value, topic_id }: StoredRecord<'_>,
) -> Option<(Rc<str>, Place, Committed)> {
    let read = GroupKey::decode(key).and_then(|about| {
        let GroupKey::Offset { group, topic, partition } = about else { return Ok(None) };
        let value = value.map(OffsetCommitValue::read).transpose()?;
        let committed = value.map(|value| Committed::of(&value, topic_id));
        Ok(committed.map(|committed| (Rc::from(group), (Rc::from(topic), partition), committed)))
    });
    match read {
        Ok(Some(read)) => Some(read),
        Ok(None) => {
            tracing::error!(?key, "transactional record is not an offset commit; record skipped");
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
    rules: &Rc<classic::Rules>,
    now: Now,
) -> &'a mut Group {
    if !groups.contains_key(id) {
        groups.insert(Rc::from(id), Group::new(rules, now));
    }
    groups.get_mut(id).expect("the group was just inserted")
}
