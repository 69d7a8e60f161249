//! Deletes expired offsets, empty groups, and the offsets of deleted topics.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use protocol::kafka::group_log::GroupKey;

use super::classic::State;
use super::consumer;
use super::home::{Done, Then};
use super::home::{Group, Home, Kind};
use super::offsets::{Committed, Offsets, Place};
use crate::coordinators::engine::writer::Records;
use crate::shard::Shard;

/// How long a group with no members and no offsets is kept, in case its members rejoin.
const EMPTY_KEPT: Duration = Duration::from_secs(60);

/// Periodically expires offsets and empty groups until the partition is closed.
pub(super) async fn run(home: &Home, shard: &Rc<Shard>) {
    let mut checked = shard.world.now();
    while !home.is_closed() {
        let nap = home.machine.settings.check_every.min(EMPTY_KEPT);
        // Stopping the broker interrupts the sleep; closing the partition does not.
        if shard.world.timeout(nap, shard.world.stopping()).await.is_ok() || home.is_closed() {
            return;
        }
        let now = shard.world.now();
        if now.since(checked) >= home.machine.settings.check_every {
            checked = now;
            forget_old_offsets(home, shard);
            // A commit may have raced with the deletion of its topic, or a tombstone failed. Stale
            // offsets of a recreated topic stay hidden: a tombstone could erase a newer commit.
            let image = shard.view.image();
            forget_where(home, shard, |topic, _| image.topic_id(topic).is_none());
        }
        remove_idle_groups(home, shard);
    }
}

fn forget_old_offsets(home: &Home, shard: &Shard) {
    let now_ms = shard.world.wall_ms();
    let retention_ms =
        i64::try_from(home.machine.settings.retention.as_millis()).unwrap_or(i64::MAX);
    let old: Vec<(Rc<str>, Vec<Place>)> = home
        .machine
        .groups
        .borrow()
        .iter()
        .map(|(id, group)| (Rc::clone(id), outdated(group, now_ms, retention_ms)))
        .filter(|(_, places)| !places.is_empty())
        .collect();
    for (id, places) in old {
        tracing::info!(group = ?id, offsets = places.len(), "removed expired offsets");
        forget(home, shard, &id, places, None);
    }
}

/// Returns the partitions whose committed offsets have expired (KIP-211).
fn outdated(group: &Group, now_ms: i64, retention_ms: i64) -> Vec<Place> {
    let is_over = |since_ms: i64| now_ms.saturating_sub(since_ms) >= retention_ms;
    let classic = match &group.kind {
        Kind::Classic(classic) => classic,
        Kind::Consumer(consumer) => {
            let due = |topic: &str, committed: &Committed| {
                let used_ms = match consumer.state() {
                    consumer::State::Empty => committed.commit_ms.max(consumer.empty_since_ms()),
                    _ => committed.commit_ms,
                };
                !consumer.is_subscribed(topic) && is_over(used_ms)
            };
            return due_places(group, due);
        }
        Kind::Streams(streams) => {
            let due = |topic: &str, committed: &Committed| {
                let used_ms = match streams.is_idle() {
                    true => committed.commit_ms.max(streams.empty_since_ms()),
                    false => committed.commit_ms,
                };
                !streams.is_subscribed(topic) && is_over(used_ms)
            };
            return due_places(group, due);
        }
        // Share groups have no committed offsets.
        Kind::Share(_) => return Vec::new(),
    };
    let due = |topic: &str, committed: &Committed| match committed.expire_ms {
        Some(expire_ms) => now_ms >= expire_ms && classic.state() == State::Empty,
        None => match (classic.state(), classic.protocol_type()) {
            // The group never had members: standalone consumers use it only to store offsets.
            (State::Empty, None) => is_over(committed.commit_ms),
            (State::Empty, Some(_)) => is_over(committed.commit_ms.max(classic.state_since_ms())),
            (State::Stable, Some(_)) => {
                classic.is_subscribed(topic) == Some(false) && is_over(committed.commit_ms)
            }
            _ => false,
        },
    };
    due_places(group, due)
}

fn due_places(group: &Group, due: impl Fn(&str, &Committed) -> bool) -> Vec<Place> {
    let is_due = |((topic, index), one): &(Place, &Committed)| {
        due(topic, one) && !group.offsets.is_pending(topic, *index)
    };
    group.offsets.places().filter(is_due).map(|(at, _)| at).collect()
}

fn remove_idle_groups(home: &Home, shard: &Shard) {
    let kept_ms = i64::try_from(EMPTY_KEPT.as_millis()).unwrap_or(i64::MAX);
    let before_ms = shard.world.wall_ms().saturating_sub(kept_ms);
    let idle: Vec<Rc<str>> = home
        .machine
        .groups
        .borrow()
        .iter()
        .filter(|(_, group)| {
            let since_ms = match &group.kind {
                Kind::Classic(classic) => classic.state_since_ms(),
                Kind::Consumer(consumer) => consumer.empty_since_ms(),
                Kind::Streams(streams) => streams.empty_since_ms(),
                // As in Kafka, a share group remains until it is deleted explicitly.
                Kind::Share(_) => return false,
            };
            group.kind.is_idle() && group.offsets.is_empty() && since_ms <= before_ms
        })
        .map(|(id, _)| Rc::clone(id))
        .collect();
    for id in idle {
        remove(home, shard, &id, None);
    }
}

/// Deletes a group and all its records. The caller must have checked that the group is empty.
pub(super) fn remove(home: &Home, shard: &Shard, id: &Rc<str>, done: Option<Done>) {
    let groups = home.machine.groups.borrow();
    let group = groups.get(id);
    let places = group.into_iter().flat_map(|group| {
        let pending = group.offsets.pending_places().cloned();
        group.offsets.places().map(|(place, _)| place).chain(pending)
    });
    let places: BTreeSet<Place> = places.collect();
    let places = Vec::from_iter(places);
    let mut lines = take_back(id, &places);
    match group.map(|group| (&group.kind, group.recorded)) {
        Some((Kind::Classic(_), true)) => lines.tombstone(&GroupKey::Group { group: id }),
        Some((Kind::Consumer(consumer), _)) => consumer.take_back(&mut lines),
        Some((Kind::Share(share), _)) => share.take_back(&mut lines),
        Some((Kind::Streams(streams), _)) => streams.take_back(&mut lines),
        Some((Kind::Classic(_), false)) | None => Ok(()),
    }
    .expect("IDs that were stored before fit a record");
    drop(groups);
    let then = Then::Removed { group: Rc::clone(id), places, done };
    if lines.is_empty() {
        home.settle_at_once(shard, then);
    } else {
        home.write(shard, lines, then);
    }
}

/// Deletes a group's committed offsets for `partitions`.
pub(super) fn forget(
    home: &Home,
    shard: &Shard,
    id: &Rc<str>,
    places: Vec<Place>,
    done: Option<Done>,
) {
    let lines = take_back(id, &places);
    let changes = places.into_iter().map(|(topic, index)| (topic, index, None)).collect();
    home.write(shard, lines, Then::Offsets { group: Rc::clone(id), changes, done });
}

fn take_back(id: &str, places: &[Place]) -> Records {
    let mut lines = Records::default();
    for (topic, partition) in places {
        lines
            .tombstone(&GroupKey::Offset { group: id, topic, partition: *partition })
            .expect("names that were stored before fit a record");
    }
    lines
}

/// Deletes the offsets of a deleted topic, so that they do not apply to a new topic with the same
/// name.
pub(super) fn forget_topic(home: &Home, shard: &Shard, name: &str) {
    forget_in_each_group(home, shard, |offsets| {
        let mut places = offsets.matching(|topic, _| topic == name);
        places.extend(offsets.pending_places().filter(|(topic, _)| **topic == *name).cloned());
        places
    });
}

/// Deletes the committed and pending offsets that match, given their topic's name.
pub(super) fn forget_where(home: &Home, shard: &Shard, matches: impl Fn(&str, &Committed) -> bool) {
    forget_in_each_group(home, shard, |offsets| offsets.matching(&matches));
}

fn forget_in_each_group(home: &Home, shard: &Shard, select: impl Fn(&Offsets) -> BTreeSet<Place>) {
    let groups = home.machine.groups.borrow();
    let selected = groups.iter().map(|(id, group)| (Rc::clone(id), select(&group.offsets)));
    let selected: Vec<_> = selected.filter(|(_, places)| !places.is_empty()).collect();
    drop(groups);
    for (id, places) in selected {
        forget(home, shard, &id, Vec::from_iter(places), None);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use protocol::kafka::group_log::{GroupMetadataValue, MemberMetadata};
    use runtime::Nanos;

    use super::super::classic::{Classic, Rules};
    use super::*;
    use crate::coordinators::engine::Now;

    const DAY_MS: i64 = 86_400_000;

    fn rules() -> Rc<Rules> {
        Rc::new(Rules { initial_delay: Duration::ZERO, size_max: 9 })
    }

    fn committed(commit_ms: i64, expire_ms: Option<i64>) -> Committed {
        Committed {
            offset: 1,
            leader_epoch: -1,
            metadata: Box::from(""),
            commit_ms,
            expire_ms,
            topic_id: None,
        }
    }

    /// Builds a group that entered its state on day 3, with offsets for `t` and `u` committed on
    /// days 1 and 5.
    fn group(protocol_type: &str, members: Vec<MemberMetadata<'_>>) -> Group {
        let now = Now { at: Nanos::ZERO, wall_ms: 3 * DAY_MS };
        let value = GroupMetadataValue {
            protocol_type,
            protocol: Some("range"),
            current_state_timestamp: 3 * DAY_MS,
            members,
            ..GroupMetadataValue::default()
        };
        let mut group = Group::new(&rules(), now);
        group.kind = Kind::Classic(Box::new(Classic::restore(rules(), &value, now)));
        group.offsets.set("t", 0, Some(committed(DAY_MS, None)));
        group.offsets.set("u", 0, Some(committed(5 * DAY_MS, None)));
        group
    }

    fn forgotten(group: &Group, day: i64) -> Vec<String> {
        let places = outdated(group, day * DAY_MS, 7 * DAY_MS).into_iter();
        places.map(|(topic, _)| topic.as_ref().to_owned()).collect()
    }

    #[test]
    fn offsets_are_forgotten_a_week_after_anybody_needed_them() {
        // Standalone consumers: each offset expires a week after its commit.
        let by_hand = group("", vec![]);
        assert_eq!(forgotten(&by_hand, 7), [""; 0]);
        assert_eq!(forgotten(&by_hand, 8), ["t"]);
        assert_eq!(forgotten(&by_hand, 12), ["t", "u"]);
        // The group became empty on day 3, so no offset expires until a week after that.
        let empty = group("consumer", vec![]);
        assert_eq!(forgotten(&empty, 9), [""; 0]);
        assert_eq!(forgotten(&empty, 10), ["t"]);
        assert_eq!(forgotten(&empty, 12), ["t", "u"]);
        // The offset of the subscribed topic `t` never expires; the offset of `u` does.
        let member = MemberMetadata {
            member_id: "m",
            session_timeout: 10_000,
            subscription: b"\0\0\0\0\0\x01\0\x01t",
            ..MemberMetadata::default()
        };
        assert_eq!(forgotten(&group("consumer", vec![member.clone()]), 100), ["u"]);
        // Subscriptions of other protocol types cannot be decoded, so no offset expires.
        assert_eq!(forgotten(&group("connect", vec![member]), 100), [""; 0]);
    }

    #[test]
    fn an_old_clients_own_time_counts() {
        let mut group = group("consumer", vec![]);
        group.offsets.set("t", 0, Some(committed(DAY_MS, Some(2 * DAY_MS))));
        assert_eq!(forgotten(&group, 1), [""; 0]);
        assert_eq!(forgotten(&group, 2), ["t"]);
    }
}
