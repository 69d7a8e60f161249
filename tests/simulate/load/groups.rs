//! Clients of the group coordinator: one commits and deletes offsets, and one is the member of a
//! share group.

use std::collections::BTreeSet;
use std::time::Duration;

use client::{AcknowledgeType, Admin, GroupOffset, ShareConfig, ShareConsumer};
use tests::checker::model::Scope;

use super::{Client, Load, PAUSE, Reader, connect};
use crate::coverage::Feature;

pub(crate) const SHARE_GROUP: &str = "queue";
/// Groups come from a window of this size. It advances, so that most groups stay as they are.
const GROUPS: u64 = 3;
const FETCH_WAIT: Duration = Duration::from_secs(1);

/// An offset of the first partition that no group has committed before.
pub(super) fn next_offset(load: &Load) -> GroupOffset {
    let topic = load.mix().topics[0].name.clone();
    GroupOffset { topic, partition: 0, offset: load.next_number().cast_signed() }
}

/// Notes a request that commits an offset, or with `None` deletes the group.
pub(super) fn note_offset(load: &Load, group: &str, offset: Option<i64>, is_acknowledged: bool) {
    tracing::debug!(group, offset, is_acknowledged, "a group's offset changes");
    let mut model = load.model();
    let group = model.groups.entry(group.to_owned()).or_default();
    if is_acknowledged {
        (group.acknowledged, group.may_be_removed) = (offset, false);
    } else {
        group.unknown.insert(offset);
    }
}

/// Commits offsets, and deletes them or their groups, until the client stops.
pub(super) async fn commit_offsets(mut client: Client) {
    let admin = Admin::new(&connect(&client.world, false).await);
    for round in 0.. {
        if !client.is_running() {
            return;
        }
        let (load, group) =
            (&client.load, format!("group-{}", round / 4 + client.seeded.below(GROUPS)));
        let exists = load.model().groups.get(&group).is_some_and(|it| it.acknowledged.is_some());
        if exists && load.mix().has_tools && client.seeded.chance(25) {
            let result = admin.delete_group_offsets(&group, &load.mix().topics[0].name).await;
            if result.is_ok() {
                load.reach(super::tools::OFFSETS_DELETED);
            }
            note_offset(load, &group, None, result.is_ok());
        } else if exists && client.seeded.chance(45) {
            note_offset(load, &group, None, admin.delete_group(&group).await.is_ok());
        } else {
            let next = [next_offset(load)];
            let result = admin.set_group_offsets(&group, &next).await;
            note_offset(load, &group, Some(next[0].offset), result.is_ok());
        }
        client.pause(1).await;
    }
}

/// Consumes the shared topics until the client stops, and releases some records once.
pub(super) async fn consume_shared(mut client: Client) {
    let (load, world, gate) = (client.load.clone(), client.world.clone(), client.gate.clone());
    let topics = load.mix().topics.iter().filter(|it| it.has(Feature::Shared));
    let topics: Vec<&str> = topics.map(|it| it.name.as_str()).collect();
    let reader =
        Reader { name: SHARE_GROUP.to_owned(), scope: Scope::ShareGroup, is_committed: true };
    while !gate.is_closing() {
        let config = ShareConfig { fetch_wait_max: FETCH_WAIT, ..ShareConfig::default() };
        let cluster = connect(&world, false).await;
        let Ok(member) = ShareConsumer::join(&cluster, SHARE_GROUP, &topics, config).await else {
            world.sleep(PAUSE).await;
            continue;
        };
        // The records accepted since the member's buffer was last empty. If a lock expires while
        // its record is buffered, the buffer can receive the record again. Both acknowledgements
        // then succeed, because the broker ignores those below the start offset.
        let mut accepted = BTreeSet::new();
        while !gate.is_closing() {
            let polled_at = world.now();
            let Ok(polled) = member.poll(FETCH_WAIT).await else { break };
            if world.now() > polled_at {
                accepted.clear();
            }
            let Some(acquired) = polled else { continue };
            let (topic, index) = (acquired.topic(), acquired.partition());
            load.note_read(&reader, (topic, index), acquired.records().map(|(record, _)| record));
            let delivered = || acquired.records().map(|(it, count)| (it.offset, count));
            tracing::debug!(topic, index, records = ?delivered().collect::<Vec<_>>(), "acquired");
            if acquired.records().all(|(_, deliveries)| deliveries == 1) && client.seeded.chance(15)
            {
                // After a failure, the lock expires instead.
                drop(member.acknowledge(&acquired, AcknowledgeType::Release).await);
            } else if member.acknowledge(&acquired, AcknowledgeType::Accept).await.is_ok() {
                tracing::debug!(topic, index, "accepted");
                let partition = load.mix().topic(topic).partition(index);
                for (record, _) in acquired.records() {
                    if accepted.insert((partition.clone(), record.offset)) {
                        load.model().confirm(&partition, record.offset);
                    }
                }
            }
        }
        // After a failure, the session expires instead.
        drop(member.leave().await);
    }
}
