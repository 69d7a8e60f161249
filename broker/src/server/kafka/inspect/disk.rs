//! The state of the broker's disk, and the deleted topics that can be restored.

use std::collections::BTreeMap;
use std::rc::Rc;

use inspect::disk::{
    DeletedTopicReport, DeletedTopicsQuery, DirectoryReport, DiskQuery, DiskReport, LOSSES_MAX,
    LossReport,
};
use metadata::acl::{Operation, ResourceType};
use metadata::control::CommandError;
use metadata::record::DiskState;
use runtime::ShardId;

use crate::partitions::scrub;
use crate::server::authorizer::Authorizer;
use crate::server::kafka::Request;
use crate::shard::Shard;
use crate::shard::disk::{self, DiskStatus};

pub(super) async fn report(
    request: &Request,
    authorizer: &Authorizer,
    _query: DiskQuery,
) -> Result<DiskReport, CommandError> {
    let (shard, image) = (&request.shard, request.shard.view.image());
    let mut all = disk::statuses(shard).await;
    let own_id = shard.node.broker_id;
    let errors = shard
        .on(ShardId(0), |it| async move { it.view.moves.errors.borrow().clone() })
        .await
        .unwrap_or_default();
    // The number of replicas by directory, and by whether their topic is deleted.
    let mut counts = BTreeMap::<_, usize>::new();
    let listed = Some(image.directories(own_id)).filter(|it| it.len() > 1).unwrap_or_default();
    for (count, (id, _)) in image.replicas_of(own_id).take_while(|_| !listed.is_empty()).enumerate()
    {
        *counts
            .entry((image.directory_of(own_id, id), image.topic(id.topic).is_none()))
            .or_default() += 1;
        shard.world.yield_after(count).await;
    }
    let mut directories = Vec::new();
    for it in listed {
        let [live, deleted_replicas] = [false, true]
            .map(|is_deleted| counts.get(&(Some(it.id), is_deleted)).copied().unwrap_or(0));
        let position = shard.node.directories.iter().position(|id| *id == it.id);
        if position.is_none() {
            let (state, why) = match (live, deleted_replicas) {
                (0, 0) => (it.state, "the quorum recovery waits for it"),
                (0, _) => {
                    (DiskState::Healthy, "it has replicas of deleted topics until they are purged")
                }
                _ => (it.state, "it has replicas"),
            };
            all.push((
                DiskStatus { state, ..DiskStatus::default() },
                Some(format!("the disk that was at {} is not in log-dirs, but {why}", it.path)),
            ));
        }
        let (state, move_error) =
            position.map_or((it.state, None), |at| (all[at].0.state, errors.get(&at).cloned()));
        directories.push(DirectoryReport {
            path: it.path.clone(),
            state: state.to_string(),
            deleted_replicas,
            move_error,
        });
    }
    let (state, space) =
        (all.iter().map(|it| it.0.state).max().unwrap_or_default(), disk::total_space(&all));
    Ok(DiskReport {
        directories,
        losses: losses(shard, authorizer).await,
        state: state.to_string(),
        is_writable: state.is_writable(),
        reason: all.into_iter().filter_map(|it| it.1).reduce(|all, next| format!("{all}; {next}")),
        free_bytes: space.free_bytes,
        total_bytes: space.total_bytes,
    })
}

async fn losses(shard: &Rc<Shard>, authorizer: &Authorizer) -> Vec<LossReport> {
    let mut all = Vec::new();
    for id in ShardId::all(shard.config.storage_shards()) {
        let found = shard.on(id, |it: Rc<Shard>| async move { scrub::unrepaired_losses(&it) });
        all.extend(found.await.unwrap_or_default());
    }
    let image = shard.view.image();
    let reports = all.into_iter().filter_map(|(id, offsets)| {
        let topic = image.topic(id.topic)?;
        Some(LossReport {
            topic: authorizer.can_describe_topic(topic).then(|| topic.name.to_string()),
            partition: id.index.get(),
            first_offset: offsets.start,
            last_offset: offsets.end - 1,
        })
    });
    reports.take(LOSSES_MAX).collect()
}

pub(super) async fn deleted_topics(
    request: &Request,
    authorizer: &Authorizer,
    _query: DeletedTopicsQuery,
) -> Result<Vec<DeletedTopicReport>, CommandError> {
    let image = request.shard.view.image();
    let visible = image.deleted_topics().filter(|it| {
        authorizer.is_allowed(Operation::Describe, ResourceType::Topic, &it.topic.name)
    });
    let mut topics: Vec<_> = visible
        .map(|it| DeletedTopicReport {
            name: it.topic.name.to_string(),
            id: it.topic.id.to_string(),
            partitions: it.topic.partitions.len(),
            deleted_ms: it.deleted_ms,
            expires_ms: it.expires_ms,
            needed_brokers: it
                .topic
                .partitions
                .iter()
                .filter(|it| it.in_sync.len() == 1)
                .map(|it| it.in_sync[0].get())
                .collect(),
        })
        .collect();
    topics.sort_by_key(|it| std::cmp::Reverse(it.deleted_ms));
    Ok(topics)
}
