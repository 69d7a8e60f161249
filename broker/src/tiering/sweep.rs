//! Deletes the objects of expired segments, incomplete uploads and deleted topics.
//!
//! An object is never deleted merely because the metadata does not mention its topic. A cluster
//! that has lost its metadata, or that shares the bucket with another one, so deletes nothing.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use metadata::control::Command;
use metadata::record::BrokerState;
use metadata::remote::RemoteLog;
use metadata::remote::objects::{ObjectKey, partition_directory, topic_directory};
use protocol::{TopicId, TopicPartition};
use runtime::{LIST_PAGE_OBJECTS, ObjectError};

use super::{check_not_replaced, progress, task_interval};
use crate::partitions::tiered;
use crate::shard::Shard;
use crate::shard::tiering::Activity;

const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);
/// Every partition is searched for orphans once in this many task intervals. That finds objects
/// which a stale listing omitted or a delayed write created.
const INTERVALS_PER_CHECK: u32 = 120;

/// Deletes the unused objects of the partitions that this shard leads.
pub(super) async fn run(shard: Rc<Shard>) {
    let interval = task_interval(&shard);
    let mut checked_at = shard.world.now();
    while !shard.is_stopping() {
        shard.world.sleep(interval.min(EXPIRY_INTERVAL)).await;
        let now = shard.world.now();
        let may_check = now.since(checked_at) >= interval;
        if may_check {
            checked_at = now;
        }
        for partition in shard.partitions() {
            shard.world.yield_if_needed().await;
            let Some(remote) = tiered::remote_log(&shard, partition.id) else { continue };
            let progress = progress(&shard, &partition);
            let is_stale = |at| now.since(at) >= interval.saturating_mul(INTERVALS_PER_CHECK);
            let checks_all = may_check && progress.checked_at.get().is_none_or(is_stale);
            let expired = (remote.generation(), remote.start());
            if !checks_all && progress.swept.get() == expired {
                continue;
            }
            if checks_all {
                progress.checked_at.set(Some(now));
            }
            let outcome = sweep(&shard, partition.id, &remote, checks_all).await;
            if outcome.is_ok() {
                progress.swept.set(expired);
            }
            if outcome != Ok(false) {
                progress.checked_at.set(None);
            }
            let error = outcome.err().map(|error| error.to_string());
            shard.tiering.note(partition.id, Activity::Deletion, error);
        }
    }
}

/// Deletes a partition's garbage, all of it or only what sorts before the first live segment.
/// Returns whether an incomplete upload remains that later uploads will turn into garbage.
async fn sweep(
    shard: &Shard,
    id: TopicPartition,
    remote: &RemoteLog,
    checks_all: bool,
) -> Result<bool, ObjectError> {
    let (mut after, mut has_orphans) = (None, false);
    loop {
        let mut page = shard.tiering.list(&partition_directory(id), after.as_deref()).await?;
        let (mut garbage, mut is_past_expired) = (Vec::new(), false);
        for object in &page {
            let Some(key) = ObjectKey::parse(&object.key).filter(|it| it.partition == id) else {
                continue;
            };
            let name = key.segment;
            if remote.is_garbage(&name) {
                garbage.push(object.key.clone());
            } else if !remote.lists(&name) {
                has_orphans |= name.base < remote.next();
            }
            is_past_expired = name.generation >= remote.generation() && name.base >= remote.start();
            shard.world.yield_if_needed().await;
        }
        delete(shard, garbage).await?;
        if page.len() < LIST_PAGE_OBJECTS || is_past_expired && !checks_all {
            return Ok(has_orphans);
        }
        after = page.pop().map(|object| object.key);
    }
}

/// Deletes the objects of deleted topics. Only the serving broker with the lowest id does so.
pub(super) async fn deleted_topics(shard: Rc<Shard>) {
    // An upload may still be in flight when its topic is deleted, so a topic is forgotten only
    // after two consecutive passes have found nothing.
    let (mut empty, mut is_failing) = (BTreeSet::new(), false);
    while !shard.is_stopping() {
        shard.world.sleep(task_interval(&shard)).await;
        let (image, was_empty) = (shard.view.image(), std::mem::take(&mut empty));
        let first = image.brokers().find(|it| it.state == BrokerState::Serving);
        if first.is_none_or(|it| it.broker != shard.node.broker_id) {
            continue;
        }
        let topics = image.remote_logs().map(|(id, _)| id.topic);
        let deleted: BTreeSet<TopicId> = topics.filter(|id| image.topic(*id).is_none()).collect();
        for topic in deleted {
            let outcome = delete_all(&shard, topic).await;
            match &outcome {
                Ok(0) if was_empty.contains(&topic) => {
                    // After a failure, a later pass finds the topic again.
                    let _failed = shard.decide(Command::RemoveRemoteLogs(topic)).await;
                }
                Ok(0) => drop(empty.insert(topic)),
                Ok(objects) => tracing::info!(%topic, objects, "deleted a deleted topic's objects"),
                Err(error) => {
                    shard.tiering.count(|it| it.failures += 1);
                    if !is_failing {
                        tracing::error!(%topic, %error, "failed to delete a deleted topic's objects; retrying");
                    }
                }
            }
            is_failing = outcome.is_err();
        }
    }
}

async fn delete(shard: &Shard, keys: Vec<String>) -> Result<(), ObjectError> {
    if !keys.is_empty() {
        check_not_replaced(shard).await?;
    }
    shard.tiering.delete(keys).await
}

/// Deletes all objects of a topic and returns their number.
async fn delete_all(shard: &Shard, topic: TopicId) -> Result<usize, ObjectError> {
    let (mut after, mut count) = (None, 0);
    loop {
        let page = shard.tiering.list(&topic_directory(topic), after.as_deref()).await?;
        let keys: Vec<String> = page.into_iter().map(|object| object.key).collect();
        let is_last = keys.len() < LIST_PAGE_OBJECTS;
        (after, count) = (keys.last().cloned(), count + keys.len());
        delete(shard, keys).await?;
        if is_last {
            return Ok(count);
        }
    }
}
