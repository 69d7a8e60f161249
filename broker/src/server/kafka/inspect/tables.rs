//! The topics that have Iceberg tables.

use std::rc::Rc;

use inspect::tables::{TOPIC, TableTopic, TablesQuery, TablesReport};
use metadata::acl::{Operation, ResourceType};
use metadata::config::{ICEBERG_ENABLE, is_set};
use metadata::control::CommandError;
use protocol::TopicPartition;
use runtime::ShardId;

use super::Request;
use crate::server::authorizer::Authorizer;
use crate::shard::{Shard, settings};
use crate::tiering::ownership;

pub(super) async fn report(
    request: &Request,
    authorizer: &Authorizer,
    query: TablesQuery,
) -> Result<TablesReport, CommandError> {
    let shard = &request.shard;
    let (image, mut topics) = (shard.view.image(), Vec::new());
    for (count, topic) in image.topics().enumerate() {
        shard.world.yield_after(count).await;
        if !is_set(&topic.configs, ICEBERG_ENABLE) {
            continue;
        }
        if !authorizer.is_allowed(Operation::Describe, ResourceType::Topic, &topic.name) {
            // The service must be able to report that it lacks an ACL.
            topics.push(TableTopic { id: topic.id.get(), ..TableTopic::default() });
            continue;
        }
        let number = |name: &str| topic.configs.get(name)?.parse().ok();
        let config = settings::topic_config(shard, &image, topic);
        let (links, upsert) = (image.links(), is_set(&topic.configs, "iceberg.upsert"));
        let mirrored = topic.indexed().map_while(|(index, _)| {
            links.partition(TopicPartition { topic: topic.id, index }).filter(|_| upsert)
        });
        let resyncs = topic.indexed().filter_map(|(index, _)| {
            let state = links.partition(TopicPartition { topic: topic.id, index })?;
            // A promotion replaces no records, so it gets an offset that no table reaches. The
            // table still stores its epoch, because after an adoption it looks like a resync.
            let promotion = state.promotion.as_ref().map(|it| it.epoch);
            let resyncs = state.rewinds.iter().map(|it| {
                (it.epoch.get(), if Some(it.epoch) == promotion { i64::MAX } else { it.offset })
            });
            (!state.rewinds.is_empty()).then(|| (index.get(), resyncs.collect()))
        });
        topics.push(TableTopic {
            resyncs: resyncs.collect(),
            link: links.read_only(topic.id).map(|it| it.link.clone()),
            copies: mirrored.map(|it| it.truncation.map_or(0, |it| it.epoch.get())).collect(),
            name: topic.name.to_string(),
            id: topic.id.get(),
            commit_interval_ms: number("iceberg.commit.interval.ms"),
            sweep_interval_ms: number("iceberg.sweep.interval.ms"),
            retention_ms: number("iceberg.retention.ms"),
            upsert,
            tombstone_retention_ms: config.cleanup.compact.then_some(config.delete_retention_ms),
        });
    }
    let has_log = image.topic_id(TOPIC).is_some();
    drop(image);
    let check = query.check_store && (has_log || !topics.is_empty());
    let access = shard.on(ShardId(0), move |first: Rc<Shard>| async move {
        let problem = if check {
            ownership::check(&first).await.err()
        } else {
            first.tiering.access.problem()
        };
        (problem, ownership::may_delete(&first))
    });
    let (store_problem, may_delete) =
        access.await.map_err(|gone| CommandError::new(gone.code(), gone.to_string()))?;
    let object_storage = shard.config.object_storage.as_ref().map(|it| it.url().to_owned());
    Ok(TablesReport { topics, has_log, object_storage, store_problem, may_delete })
}
