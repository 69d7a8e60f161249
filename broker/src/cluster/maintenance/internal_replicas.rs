//! Adds replicas to internal topics that were created while the cluster had too few brokers
//! (`docs/decisions/0013-internal-topics-grow.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use metadata::control::{Command, Reassignment, Reply};
use metadata::record::BrokerState;
use metadata::{Image, Partition, Topic, topic_name};
use protocol::TopicPartition;

use crate::shard::Shard;
use crate::shard::settings;

const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// The replication factor of the topics that have no setting for it.
const DEFAULT_FACTOR: usize = 3;
/// Each internal topic, and the setting that holds its replication factor.
const TOPICS: [(&str, Option<&str>); 6] = [
    ("__consumer_offsets", Some("offsets.topic.replication.factor")),
    ("__transaction_state", Some("transaction.state.log.replication.factor")),
    ("__share_group_state", Some("share.coordinator.state.topic.replication.factor")),
    (topic_name::AUDIT, None),
    ("_schemas", None),
    (inspect::tables::TOPIC, None),
];

/// Runs until the broker stops. A broker that `is_new` in the cluster adds itself to each internal
/// topic that lacks replicas, once: a later reassignment is an operator's decision, and only causes
/// a warning.
pub(super) async fn maintain(shard: Rc<Shard>, is_new: bool) {
    let (mut joined, mut last_logged) = (BTreeSet::new(), BTreeMap::new());
    while !shard.is_stopping() {
        let (image, mut has_sent) = (shard.view.image(), false);
        for (name, setting) in TOPICS {
            let Some(topic) = image.topic_by_name(name) else { continue };
            let configured = setting.and_then(|it| settings::layers(&shard, &image).number(it));
            let wanted = configured.unwrap_or(DEFAULT_FACTOR);
            if is_new && !joined.contains(name) {
                match additions(&shard, &image, topic, wanted) {
                    None => drop(joined.insert(name)),
                    Some(moves) if moves.is_empty() => {}
                    Some(moves) => {
                        add_replicas(&shard, name, moves).await;
                        has_sent = true;
                    }
                }
            }
            let replicas = topic.partitions.iter().map(|it| it.replicas.len()).min().unwrap_or(0);
            if last_logged.insert(name, replicas) != Some(replicas) && replicas < wanted {
                log_shortfall(&shard, &image, name, (replicas, wanted));
            }
        }
        if has_sent {
            drop(image);
            shard.world.sleep(RETRY_BACKOFF).await;
        } else if shard.view.image().version() == image.version() {
            // Holding the image would make every metadata update copy it.
            drop(image);
            let _timed_out =
                shard.world.timeout(10 * RETRY_BACKOFF, shard.view.until_advanced()).await;
        }
    }
}

fn log_shortfall(shard: &Shard, image: &Image, topic: &str, (replicas, wanted): (usize, usize)) {
    let message = "an internal topic is below its replication factor; new brokers add replicas, \
                   and so does 'corelog cluster reassign --topic TOPIC --replication-factor N'";
    // One replica is all that `corelog dev` can have.
    if shard.config.membership.has_embedded_coordinator && image.brokers().nth(1).is_none() {
        tracing::info!(topic, replicas, wanted, "{message}");
    } else {
        tracing::warn!(topic, replicas, wanted, "{message}");
    }
}

async fn add_replicas(shard: &Rc<Shard>, topic: &str, moves: Vec<Reassignment>) {
    let partitions = moves.len();
    let error = match shard.decide(Command::Reassign(moves)).await {
        Ok(Reply::Reassigned(results)) => results.into_iter().find_map(Result::err),
        Ok(_) => None,
        Err(error) => return tracing::warn!(topic, %error, "failed to add replicas; retrying"),
    };
    match error {
        None => tracing::info!(topic, partitions, "adding this broker to an internal topic"),
        Some(error) => tracing::warn!(topic, %error, "failed to add replicas; retrying"),
    }
}

/// The reassignments that can now add this broker to partitions with fewer than `wanted` replicas,
/// or `None` if no partition needs this broker any more.
fn additions(
    shard: &Shard,
    image: &Image,
    topic: &Topic,
    wanted: usize,
) -> Option<Vec<Reassignment>> {
    let own_id = shard.node.broker_id;
    // A replica that is still being added does not count: another new broker's request can replace
    // that reassignment.
    let needs_replica = |partition: &Partition| {
        let settled = || partition.replicas.iter().filter(|it| !partition.adding.contains(it));
        settled().count() < wanted && settled().all(|it| *it != own_id)
    };
    if !topic.partitions.iter().any(needs_replica) {
        return None;
    }
    let is_cordoned = image.is_cordoned(own_id);
    let is_serving = image.broker(own_id).is_some_and(|it| it.state == BrokerState::Serving);
    let possible = topic.indexed().filter(|(_, it)| {
        is_serving
            && !is_cordoned
            && needs_replica(it)
            && it.leader.is_some()
            && it.target.is_empty()
    });
    let moves = possible.map(|(index, partition)| {
        let mut target = [&partition.replicas[..], &[own_id]].concat();
        // Become the preferred leader of a share of the partitions, or the first broker would
        // coordinate every group.
        let count = target.len();
        if usize::try_from(index.get()).is_ok_and(|it| it % count == count - 1) {
            target.rotate_right(1);
        }
        Reassignment { partition: TopicPartition { topic: topic.id, index }, target: Some(target) }
    });
    Some(moves.collect())
}
