//! Reading a partition of `__consumer_offsets` back: the groups that live here, as their records tell.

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

/// The groups of a partition, by their ids.
pub(crate) type Groups = BTreeMap<Rc<str>, Group>;

/// Every record was applied: what they come to.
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
            // All that told of it was taken back.
            group.kind = Kind::Classic(Box::new(Classic::new(Rc::clone(&settings.rules), now)));
        }
    }
}

/// Applies one record. One that cannot be read is passed over: it cannot keep the other groups from their work.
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
            tracing::error!(%error, "the key of a group's record cannot be read");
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
                // It became a group of the other kind.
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
        // Written by others only: what an expression finds is looked up anew. Groups of other kinds are not known to
        // this build; their records stay in the log.
        GroupKey::PartitionMetadata { .. }
        | GroupKey::RegularExpression { .. }
        | GroupKey::Unknown(_) => Ok(()),
    };
    if let Err(error) = outcome {
        tracing::error!(?about, %error, "the value of a group's record cannot be read");
    }
}

/// Reads an offset that was written in a transaction: the group, the partition, and how far it was read. Nothing else is
/// written like that.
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
            tracing::error!(?key, "a transaction has written a record that is not an offset");
            None
        }
        Err(error) => {
            tracing::error!(%error, "an offset that a transaction has written cannot be read");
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
    groups.get_mut(id).expect("it was put there just now")
}
