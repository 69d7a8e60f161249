//! Copies the offsets of the source's groups that this broker coordinates.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use client::SourceConnection;
use futures_util::{StreamExt, stream};
use metadata::links::MirrorState;
use protocol::kafka::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, TopicPartition};
use runtime::sync::Semaphore;

use super::{LinkContext, LinkError, note};
use crate::coordinators::groups::{self, TopicOffsets};
use crate::partitions::list_offsets::{OffsetQuery, OffsetSpec, VERIFIED_END, look_up};
use crate::partitions::scatter;

pub(super) const TASK: &str = "the group offsets";
const INTERVAL: Duration = Duration::from_secs(5);
const CONCURRENT_GROUPS: usize = 32;
const PARTITIONS_PER_REQUEST: usize = 2_000;

/// The high watermark of each verified mirror, with the leader epoch of the record before it.
type Ends = BTreeMap<TopicPartition, (i64, i32)>;

pub(super) async fn run(context: Rc<LinkContext>) {
    let shard = &context.shard;
    loop {
        shard.world.sleep(INTERVAL / 5).await;
        note(shard, &context.name, TASK, sync(&context, false).await.map(|()| Vec::new()));
        if shard
            .view
            .image()
            .links()
            .mirrors_of(&context.name)
            .all(|it| it.1.state != MirrorState::Promoting)
        {
            shard.world.sleep(INTERVAL * 4 / 5).await;
        }
    }
}

fn failed(group: &str, code: ErrorCode) -> LinkError {
    LinkError::invalid(format!(
        "cannot store the offsets of group {group:?}: {} [{}]",
        code.about(),
        code.name()
    ))
}

/// Copies as much as possible, and returns the first error. With `is_final`, an offset of a mirror
/// that is being promoted must not be left out.
pub(super) async fn sync(context: &LinkContext, is_final: bool) -> Result<(), LinkError> {
    let LinkContext { shard, name, link, source } = context;
    if link.groups.is_empty()
        || shard.view.image().links().mirrors_of(name).all(|it| it.1.state.is_promoted())
    {
        return Ok(());
    }
    let lock = Rc::clone(
        shard
            .replication
            .links
            .group_locks
            .borrow_mut()
            .entry(name.clone())
            .or_insert_with(|| Rc::new(Semaphore::new(1))),
    );
    let _turn = lock.acquire(1).await;
    let (brokers, mut result, mut owned) =
        (source.metadata(Some(&[])).await?.brokers, Ok(()), Vec::new());
    let list = async |address: &String| {
        let connection = source.shared(address).await?;
        Ok::<_, LinkError>((
            context.select(connection.groups().await?, &link.groups, "").await?,
            connection,
        ))
    };
    let mut lists = stream::iter(brokers.values()).map(list).buffer_unordered(4);
    while let Some(listed) = lists.next().await {
        let Ok((ids, connection)) = listed else {
            result = result.and(listed.map(drop));
            continue;
        };
        for id in ids {
            if groups::partition_of(shard, &id).is_none() {
                groups::create_topic(shard).await.map_err(|code| failed(&id, code))?;
            }
            match groups::partition_of(shard, &id)
                .and_then(|it| shard.view.image().partition(it.topic, it.index)?.leader)
            {
                Some(leader) if leader != shard.node.broker_id => {}
                Some(_)
                    if owned.len()
                        < shard.config.limits.groups_max.saturating_mul(shard.count()) =>
                {
                    owned.push((id, connection.clone()));
                }
                Some(_) => {
                    result = result.and_then(|()| Err(failed(&id, ErrorCode::GroupMaxSizeReached)));
                }
                None => {
                    result =
                        result.and_then(|()| Err(failed(&id, ErrorCode::CoordinatorNotAvailable)));
                }
            }
            shard.world.yield_if_needed().await;
        }
    }
    let ends = if owned.is_empty() { Ends::new() } else { verified_ends(context).await };
    let mut copies = stream::iter(&owned)
        .map(|(id, it)| copy(context, it, id, &ends, is_final))
        .buffer_unordered(CONCURRENT_GROUPS);
    while let Some(copied) = copies.next().await {
        result = result.and(copied);
    }
    result
}

async fn copy(
    context: &LinkContext,
    connection: &SourceConnection,
    group: &str,
    ends: &Ends,
    is_final: bool,
) -> Result<(), LinkError> {
    let committed = connection.group_offsets(group).await?;
    let (image, mut topics, mut count) = (context.shard.view.image(), Vec::new(), 0);
    let commit = async |topics| {
        groups::mirrored::commit(&context.shard, group, topics)
            .await
            .map_err(|code| failed(group, code))
    };
    for (topic, offsets) in committed {
        let known = image.topic_by_name(&topic);
        let Some((local, mirror)) = known.and_then(|it| {
            Some((it, image.links().read_only(it.id).filter(|it| it.link == context.name)?))
        }) else {
            continue;
        };
        for offsets in offsets.chunks(PARTITIONS_PER_REQUEST) {
            let mut partitions = Vec::new();
            for (index, offset, epoch, metadata) in offsets.iter().filter(|it| it.1 >= 0).cloned() {
                let Some(id) = scatter::find_in(known, index) else { continue };
                match ends.get(&id).copied() {
                    Some((end, last))
                        if offset >= end && !mutation::on(Bug::MirrorOffsetNotCapped) =>
                    {
                        partitions.push((index, end, last, metadata));
                    }
                    Some((_, last)) => partitions.push((index, offset, epoch.min(last), metadata)),
                    None if is_final && mirror.state == MirrorState::Promoting => {
                        return Err(failed(group, ErrorCode::OffsetNotAvailable));
                    }
                    None => {}
                }
            }
            count += partitions.len() + 1;
            topics.push(TopicOffsets { topic: topic.clone(), topic_id: local.id, partitions });
            if count >= PARTITIONS_PER_REQUEST {
                count = 0;
                commit(std::mem::take(&mut topics)).await?;
            }
        }
    }
    if topics.is_empty() { Ok(()) } else { commit(topics).await }
}

async fn verified_ends(context: &LinkContext) -> Ends {
    let (shard, image) = (&context.shard, context.shard.view.image());
    let (mut by_leader, mut ends) = (BTreeMap::<_, Vec<TopicPartition>>::new(), Ends::new());
    for topic in image
        .links()
        .mirrors_of(&context.name)
        .filter(|it| !it.1.state.is_promoted())
        .filter_map(|it| image.topic(it.0))
    {
        for (index, leader) in topic.indexed().filter_map(|(index, it)| Some((index, it.leader?))) {
            by_leader.entry(leader).or_default().push(TopicPartition { topic: topic.id, index });
        }
    }
    for (leader, ids) in by_leader
        .iter()
        .flat_map(|(leader, all)| all.chunks(PARTITIONS_PER_REQUEST).map(|it| (*leader, it)))
    {
        let found: Vec<_> = if leader == shard.node.broker_id {
            let query =
                OffsetQuery { epoch: -1, spec: Ok(OffsetSpec::VerifiedEnd), committed: false };
            let results = scatter::each_concurrently(
                shard,
                ids.iter().map(|id| (Some(*id), query)).collect(),
                look_up,
            )
            .await;
            results.into_iter().map(|it| it.ok().map(|it| (it.offset, it.epoch))).collect()
        } else {
            let partition = |id: &TopicPartition| ListOffsetsPartition {
                partition_index: id.index.get(),
                timestamp: VERIFIED_END,
                ..Default::default()
            };
            let topics = ids.chunk_by(|a, b| a.topic == b.topic).map(|ids| ListOffsetsTopic {
                name: image.topic(ids[0].topic).map_or("", |it| &it.name),
                partitions: ids.iter().map(partition).collect(),
            });
            let request = ListOffsetsRequest {
                replica_id: -1,
                topics: topics.collect(),
                ..Default::default()
            };
            let read = |response: ListOffsetsResponse<'_>| {
                let all = response.topics.iter().flat_map(|it| &it.partitions);
                all.map(|it| (!it.error_code.is_error()).then_some((it.offset, it.leader_epoch)))
                    .collect()
            };
            shard
                .network
                .peers
                .send_request(shard, leader, &request, read)
                .await
                .unwrap_or_default()
        };
        ends.extend(ids.iter().zip(found).filter_map(|(id, end)| Some((*id, end?))));
    }
    ends
}
