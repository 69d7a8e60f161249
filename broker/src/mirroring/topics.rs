//! Copies a source's topics, partitions, configs and ACLs, and watches it after a promotion.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use client::tiering::ObjectReader;
use client::{ClientError, SourceConnection, SourceMetadata, SourcePartition, TopicView};
use inspect::links::SyncReport;
use metadata::config::{canonical, check_topic_configs, topic_key};
use metadata::image::ConfigMap;
use metadata::links::{COPIED_CONFIGS, Link, LinkCommand, RETENTION_CONFIGS, SourceTopic};
use metadata::record::BrokerState;
use metadata::remote::objects::Namespace;
use metadata::{Image, topic_name};
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, LeaderEpoch, TopicId};

use super::{LinkContext, LinkError, acls, note, obstacle, send, watch};

pub(super) const TASK: &str = "the list of topics";
const INTERVAL: Duration = Duration::from_secs(5);
/// The interval grows by this for each mirror, up to [`INTERVAL_MAX`].
const INTERVAL_PER_TOPIC: Duration = Duration::from_millis(25);
const INTERVAL_MAX: Duration = Duration::from_secs(30);
const TOPICS_PER_REQUEST: usize = 200;
const PARTITIONS_PER_COMMAND: u32 = 2_000;
pub(super) const OBSTACLES_MAX: usize = 1_000;
/// Before Kafka 3.6, this config limits timestamps in both directions (KIP-937).
const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";

/// How [`sync`] treats the source's topics.
#[derive(Clone, Copy, Default)]
pub(super) struct SyncOptions {
    pub(super) adopt: bool,
    pub(super) is_dry_run: bool,
}

/// The serving broker with the lowest id does the work.
pub(super) async fn run(context: Rc<LinkContext>) {
    let shard = &context.shard;
    loop {
        let image = shard.view.image();
        let mirrors = image.links().mirrors_of(&context.name).count() as u32;
        let mut result = Ok(Vec::new());
        if image
            .brokers()
            .find(|it| it.state == BrokerState::Serving)
            .is_some_and(|it| it.broker == shard.node.broker_id)
        {
            result = sync(&context, SyncOptions::default()).await.map(|it| it.obstacles);
            let watched = watch::check(&context).await;
            if shard
                .view
                .image()
                .links()
                .all()
                .get(&context.name)
                .is_some_and(|it| it.state.is_promoted())
            {
                // An unreachable source is normal after a promotion: keep the last obstacles.
                result = Ok(watched.unwrap_or_else(|_unreachable| {
                    let all = shard.replication.links.obstacles.borrow();
                    let known = all.get(&(context.name.clone(), TASK)).into_iter().flatten();
                    known.filter(|it| it.subject != TASK).cloned().collect()
                }));
            } else if let (Ok(obstacles), Ok(watched)) = (&mut result, watched) {
                // Topics that were promoted by name. The others are still copied.
                let links = image.links();
                obstacles.extend(watched.into_iter().filter(|it| {
                    let mirror = image.topic_id(&it.subject).and_then(|id| links.mirror(id));
                    mirror.is_some_and(|it| it.link == context.name && it.state.is_promoted())
                }));
            }
        }
        note(shard, &context.name, TASK, result);
        drop(image);
        shard.world.sleep((INTERVAL + INTERVAL_PER_TOPIC * mirrors).min(INTERVAL_MAX)).await;
    }
}

async fn any_broker(
    context: &LinkContext,
    found: &SourceMetadata,
) -> Result<SourceConnection, ClientError> {
    let mut result = Err(ClientError::Config("it lists no brokers".to_owned()));
    for address in found.brokers.values().take(3) {
        result = context.source.shared(address).await;
        if result.is_ok() {
            break;
        }
    }
    result
}

fn describe(
    topic: &TopicView,
    configs: Result<ConfigMap, ErrorCode>,
) -> Result<SourceTopic, String> {
    let mut configs = configs.map_err(|code| {
        format!("Its configs cannot be read, which needs DescribeConfigs: {}.", code.name())
    })?;
    if let Some(difference) = configs.remove(TIMESTAMP_DIFFERENCE) {
        for key in ["message.timestamp.before.max.ms", "message.timestamp.after.max.ms"] {
            if configs.get(key).is_none_or(|it| it.parse() == Ok(i64::MAX)) {
                configs.insert(key.to_owned(), difference.clone());
            }
        }
    }
    // Older releases of Kafka allow smaller segments, for example.
    configs.retain(|key, value| {
        if key.starts_with("retention.") && value.parse::<i64>().is_ok_and(i64::is_negative) {
            *value = "-1".to_owned();
        }
        check_topic_configs(&[(key.clone(), value.clone())].into()).is_ok()
    });
    configs.iter_mut().for_each(|(key, value)| *value = canonical(topic_key(key), value));
    if let Some(key) = RETENTION_CONFIGS.iter().find(|it| !configs.contains_key(**it)) {
        return Err(format!("The source has no valid value for its {key}."));
    }
    let epochs = topic.partitions.iter().filter_map(|it| LeaderEpoch::new(it.leader_epoch));
    Ok(SourceTopic {
        name: topic.name().to_owned(),
        id: topic.id(),
        partitions: topic.partitions.len() as u32,
        replication_factor: topic
            .partitions
            .iter()
            .filter_map(|it| it.replicas.len().try_into().ok())
            .min()
            .unwrap_or(1),
        leader_epoch: epochs
            .max()
            .ok_or("The source reports no leader epochs; it must be Kafka 2.4 or later.")?,
        configs,
    })
}

fn is_replaced(image: &Image, link: &str, source: &SourceTopic) -> bool {
    let mirror = image.topic_id(&source.name).and_then(|id| image.links().mirror(id));
    mirror.is_some_and(|it| it.link == link && ![TopicId::ZERO, source.id].contains(&it.source_id))
}

fn is_current(image: &Image, link: &str, source: &SourceTopic) -> bool {
    let Some(topic) = image.topic_by_name(&source.name) else { return false };
    image.links().mirror(topic.id).is_some_and(|it| {
        (it.link.as_str(), it.source_id) == (link, source.id)
            && topic.partitions.len() >= source.partitions as usize
            && it
                .followed_configs(&source.configs)
                .all(|(key, value)| topic.configs.get(key).is_some_and(|it| it == value))
    })
}

/// A new mirror would delete the objects of an earlier one that a recovery or a restore has left
/// out of the metadata, although they may be the only copy of their records.
async fn check_store(context: &LinkContext, image: &Image, id: TopicId) -> Result<(), String> {
    let shard = &context.shard;
    // If the metadata still has this topic id, as after a deletion, the controller rejects the new
    // mirror with a more precise reason.
    let is_known = image.keeps_logs_of(id) || image.remote_logs_of(id).next().is_some();
    if shard.config.object_storage.is_none() || id.is_zero() || is_known {
        return Ok(());
    }
    for namespace in [Namespace::Tiered, Namespace::Snapshots] {
        let directory = format!("{}/{id}", namespace.checkpoints());
        let keys = shard.tiering.checkpoint_keys(&directory).await.map_err(|error| {
            format!("The object store cannot be searched for an earlier mirror: {error}")
        })?;
        if !keys.is_empty() && !mutation::on(Bug::StandbyStoreNotSearched) {
            return Err("The object store has records of an earlier mirror. Unless you have just \
                        purged that one, restore it with 'corelog tier restore --topic', and adopt it."
                .to_owned());
        }
    }
    Ok(())
}

/// The names of the source's topics that the link's expressions select.
pub(super) async fn selected(
    context: &LinkContext,
    found: &SourceMetadata,
) -> Result<Vec<String>, LinkError> {
    let is_internal = |name: &str| {
        topic_name::is_internal(name)
            || ["__remote_log_metadata", inspect::tables::TOPIC].contains(&name)
    };
    let external = found
        .topics
        .iter()
        .filter(|(name, it)| !is_internal(name) && !it.as_ref().is_ok_and(|it| it.is_internal));
    context
        .select(
            external.map(|it| it.0.to_string()).collect(),
            &context.link.topics,
            &context.link.exclude,
        )
        .await
}

/// Makes this cluster's mirrors and ACLs agree with the source.
pub(super) async fn sync(
    context: &LinkContext,
    options: SyncOptions,
) -> Result<SyncReport, LinkError> {
    let (LinkContext { shard, name, link, source }, SyncOptions { adopt, is_dry_run }) =
        (context, options);
    let mut report = SyncReport::default();
    if !is_dry_run
        && shard.view.image().links().all().get(name).is_none_or(|it| it.state.is_promoted())
    {
        return Ok(report);
    }
    let found = source.metadata(None).await?;
    let connection = any_broker(context, &found).await?;
    // First, because a topic without ACLs may be open to everyone.
    let lacks_acls = link.copies_acls
        && !acls::sync(context, &connection, is_dry_run, &mut report.obstacles).await;
    let (selected, keys) =
        (selected(context, &found).await?, [&COPIED_CONFIGS[..], &[TIMESTAMP_DIFFERENCE]].concat());
    let (image, mut names) =
        (shard.view.image(), BTreeSet::from_iter(selected.iter().map(String::as_str)));
    // A mirror stays one if the expressions change.
    for (topic, mirror) in
        image.links().mirrors_of(name).filter_map(|(id, it)| Some((image.topic(id)?, it)))
    {
        match !mirror.state.is_promoted() && found.topics.contains_key(&topic.name) {
            true => names.insert(&topic.name),
            false => names.remove(&*topic.name),
        };
    }
    for names in Vec::from_iter(names).chunks(TOPICS_PER_REQUEST) {
        let (mut changed, mut obstacles, mut replaced) = (Vec::new(), Vec::new(), BTreeSet::new());
        for (topic, configs) in names.iter().zip(connection.configs(names, &keys).await?) {
            let view = found.topics[*topic].as_ref().map_err(ToString::to_string);
            match topic_name::check(topic)
                .map_err(|it| it.to_string())
                .and(view)
                .and_then(|it| describe(it, configs))
            {
                Ok(_) if lacks_acls && image.topic_id(topic).is_none() => {
                    obstacles.push(obstacle(topic, &"Its ACLs must be copied first."));
                }
                Ok(described) if image.topic_id(topic).is_none() => {
                    match check_store(context, &image, described.id).await {
                        Ok(()) => changed.push(described),
                        Err(reason) => obstacles.push(obstacle(topic, &reason)),
                    }
                }
                // The leaders report it.
                Ok(described) if is_replaced(&image, name, &described) => {
                    replaced.insert(topic);
                }
                Ok(described) => {
                    changed.extend(Some(described).filter(|it| !is_current(&image, name, it)));
                }
                Err(reason) => obstacles.push(obstacle(topic, &reason)),
            }
            shard.world.yield_if_needed().await;
        }
        while !changed.is_empty() {
            let mut partitions = 0;
            let count = changed
                .iter()
                .take_while(|it| {
                    partitions += it.partitions;
                    partitions <= PARTITIONS_PER_COMMAND
                })
                .count();
            let topics = Vec::from_iter(changed.drain(..count.max(1)));
            let command = match is_dry_run {
                true => LinkCommand::DryRun(Box::new(Link::clone(link)), topics, adopt),
                false => LinkCommand::Mirror { revision: link.revision, topics, adopt },
            };
            obstacles.extend(send(shard, name, command).await?);
        }
        report.topics.extend(
            names
                .iter()
                .filter(|name| {
                    !replaced.contains(name) && obstacles.iter().all(|it| it.subject != **name)
                })
                .map(|it| (*it).to_owned()),
        );
        report.obstacles.extend(obstacles);
    }
    // A promotion must see the obstacles of existing mirrors.
    report.obstacles.sort_by_key(|it| {
        image.topic_id(&it.subject).and_then(|id| image.links().mirror(id)).is_none()
    });
    report.obstacles.truncate(OBSTACLES_MAX);
    if is_dry_run {
        check_reads(context, &found, &mut report).await;
    }
    Ok(report)
}

/// Adds the brokers that cannot be reached, and the topics that may not be read, to a dry run.
async fn check_reads(context: &LinkContext, found: &SourceMetadata, report: &mut SyncReport) {
    let topics = Vec::from_iter(
        report.topics.iter().filter_map(|it| found.topics.get(it.as_str())?.as_ref().ok()),
    );
    let check = async |(id, address): (&i32, &String)| {
        let led =
            topics.iter().filter(|it| it.partition(0).is_some_and(|it| it.leader == Some(*id)));
        let led = Vec::from_iter(led.map(|it| SourcePartition {
            topic: Rc::clone(it),
            index: 0,
            leader_epoch: -1,
        }));
        let limits = client::FetchLimits {
            isolation: client::Isolation::Uncommitted,
            wait_ms: 0,
            bytes_min: 0,
            bytes_max: 1,
            partition_bytes_max: 1,
        };
        let fetched = async {
            context
                .source
                .connect(address)
                .await?
                .fetch(limits, led.iter().map(|it| (it, i64::MAX)))
                .await
        };
        match fetched.await {
            Ok(results) => {
                let denied = led
                    .iter()
                    .zip(results.unwrap_or_default())
                    .filter(|it| matches!(it.1, Err(ErrorCode::TopicAuthorizationFailed)));
                denied
                    .map(|it| obstacle(it.0.topic.name(), &"The link's user lacks Read on it."))
                    .collect()
            }
            Err(error) => vec![obstacle(&format!("broker {id}"), &error)],
        }
    };
    let obstacles = futures_util::future::join_all(found.brokers.iter().map(check)).await.concat();
    let denied = BTreeSet::from_iter(obstacles.iter().map(|it| &it.subject));
    report.topics.retain(|it| !denied.contains(it));
    report.obstacles.extend(obstacles.into_iter().take(OBSTACLES_MAX - report.obstacles.len()));
}
