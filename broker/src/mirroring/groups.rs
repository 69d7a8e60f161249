//! Copies the offsets of the source's groups that this broker coordinates.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use client::SourceConnection;
use futures_util::{StreamExt, stream};
use inspect::links::Obstacle;
use metadata::links::MirrorState;
use protocol::kafka::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, TopicPartition};
use runtime::ShardId;
use runtime::sync::Semaphore;

use super::{LinkContext, LinkError, note, obstacle};
use crate::coordinators::groups::{self, TopicOffsets};
use crate::coordinators::shares;
use crate::partitions::list_offsets::{OffsetQuery, OffsetSpec, VERIFIED_END, look_up};
use crate::partitions::scatter;
use crate::shard::Shard;

pub(super) const TASK: &str = "the group offsets";
const INTERVAL: Duration = Duration::from_secs(5);
const CONCURRENT_GROUPS: usize = 128;
const CONCURRENT_SHARE_GROUPS: usize = 8;
/// Share groups cost requests for each partition, so they are copied only this part of the time,
/// but at least once in [`INTERVAL_MAX`].
const SHARE_TIME_DIVISOR: u32 = 10;
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The limit on the memory for one broker's share of the source's groups: about 200,000.
const LISTED_BYTES_MAX: usize = 20 << 20;
const LISTED_OVERHEAD_BYTES: usize = 64;
const OBSTACLES_MAX: usize = 100;
const OFFSETS_TOPIC: &str = "__consumer_offsets";
const PARTITIONS_PER_REQUEST: usize = 2_000;

/// The high watermark of each verified mirror, with the leader epoch of the record before it.
type Ends = BTreeMap<TopicPartition, (i64, i32)>;

/// The groups that one task copies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum GroupType {
    /// All that commit offsets.
    Consumer,
    Share,
}

impl GroupType {
    const fn task(self) -> &'static str {
        match self {
            Self::Consumer => TASK,
            Self::Share => "the offsets of share groups",
        }
    }
}

pub(super) async fn run(context: Rc<LinkContext>, kind: GroupType) {
    let shard = &context.shard;
    loop {
        shard.world.sleep(INTERVAL / 5).await;
        let (began, mut interval) = (shard.world.now(), INTERVAL * 4 / 5);
        let result = sync_type(&context, kind, Pass::Periodic).await;
        if result.is_ok() {
            // On a slow line, the records get at least half of the time.
            let factor = if kind == GroupType::Share { SHARE_TIME_DIVISOR } else { 1 };
            interval = (shard.world.now().since(began) * factor).clamp(interval, INTERVAL_MAX);
        }
        note(shard, &context.name, kind.task(), result);
        if kind == GroupType::Share
            || shard
                .view
                .image()
                .links()
                .mirrors_of(&context.name)
                .all(|it| it.1.state != MirrorState::Promoting)
        {
            shard.world.sleep(interval).await;
        }
    }
}

/// A group of the source, and the connection to its group coordinator there.
struct SourceGroup {
    id: String,
    kind: GroupType,
    connection: SourceConnection,
}

/// Why the source's groups are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    Periodic,
    /// Before a promotion begins, to fail while the clients are still on the source.
    Precheck,
    /// At the end of a promotion, which must not leave out an offset.
    Final,
    /// Only to find those that cannot be read.
    DryRun,
}

#[derive(Debug, thiserror::Error)]
enum GroupError {
    #[error("its offsets cannot be read: {0}")]
    Source(#[from] client::ClientError),
    #[error("its offsets cannot be stored: {} [{}]", .0.about(), .0.name())]
    Local(ErrorCode),
    /// No retry helps, and any client can cause it, so it does not hold up a promotion.
    #[error("{0}")]
    Unsupported(&'static str),
}

/// Copies as much as possible, and returns the groups that have failed.
pub(super) async fn sync(context: &LinkContext, pass: Pass) -> Result<Vec<Obstacle>, LinkError> {
    let [consumers, shares] =
        [GroupType::Consumer, GroupType::Share].map(|it| sync_type(context, it, pass));
    Ok([shares.await?, consumers.await?].concat())
}

async fn sync_type(
    context: &LinkContext,
    kind: GroupType,
    pass: Pass,
) -> Result<Vec<Obstacle>, LinkError> {
    let LinkContext { shard, name, link, .. } = context;
    let has_mirrors =
        shard.view.image().links().mirrors_of(name).any(|it| !it.1.state.is_promoted());
    let (began_ms, mut is_complete) = (shard.world.wall_ms(), pass == Pass::Periodic);
    if link.groups.is_empty() || !has_mirrors && pass != Pass::DryRun {
        if is_complete {
            note_copied(context, kind, began_ms).await;
        }
        return Ok(Vec::new());
    }
    let lock = Rc::clone(
        shard
            .replication
            .links
            .group_locks
            .borrow_mut()
            .entry((name.clone(), kind.task()))
            .or_insert_with(|| Rc::new(Semaphore::new(1))),
    );
    let _turn = lock.acquire(1).await;
    let (mut owned, mut obstacles) = (Vec::new(), Vec::new());
    let mut result = list(context, kind, pass, &mut owned).await;
    let ends = &if owned.is_empty() { Ends::new() } else { verified_ends(context).await };
    let mut copies = stream::iter(&owned)
        .map(async |it| (&it.id, copy(context, it, ends, pass).await))
        .buffer_unordered(match kind {
            GroupType::Consumer => CONCURRENT_GROUPS,
            GroupType::Share => CONCURRENT_SHARE_GROUPS,
        });
    while let Some((id, copied)) = copies.next().await {
        let Err(error) = copied else { continue };
        let is_temporary = !matches!(error, GroupError::Unsupported(_));
        is_complete &= !is_temporary;
        if matches!(pass, Pass::Precheck | Pass::Final) && is_temporary {
            result = Err(LinkError::invalid(format!(
                "cannot copy group {id:?}, which --groups can leave out: {error}"
            )));
        } else if obstacles.len() < OBSTACLES_MAX {
            obstacles.push(obstacle(&format!("group {id:?}"), &error));
        }
    }
    if is_complete && result.is_ok() {
        note_copied(context, kind, began_ms).await;
    }
    result.map(|()| obstacles)
}

/// Records on every shard that the copy of the groups that began at `began_ms` had no failure. A
/// copied offset expires only if such copies have stopped renewing it.
async fn note_copied(context: &LinkContext, kind: GroupType, began_ms: i64) {
    let LinkContext { shard, name, .. } = context;
    for id in ShardId::all(shard.count()) {
        let name = name.clone();
        let noted = shard.on(id, move |shard: Rc<Shard>| async move {
            let mut all = shard.replication.links.groups_copied.borrow_mut();
            let copied = all.entry(name).or_default();
            match kind {
                GroupType::Consumer => copied.offsets_ms = began_ms,
                GroupType::Share => copied.share_offsets_ms = began_ms,
            }
        });
        // This fails only if the shard has stopped, and its group coordinators with it.
        let _gone = noted.await;
    }
}

/// Adds this broker's groups to `owned`. After an error, it has as many as could be found.
async fn list(
    context: &LinkContext,
    kind: GroupType,
    pass: Pass,
    owned: &mut Vec<SourceGroup>,
) -> Result<(), LinkError> {
    let LinkContext { shard, link, source, .. } = context;
    let found = source.metadata(Some(&[OFFSETS_TOPIC])).await?;
    let (brokers, mut result, mut bytes) =
        (&found.brokers, check_coordinators(context, &found, pass).await, 0);
    let list_one = async |address: &String| {
        let connection = source.shared(address).await?;
        let ids = connection.groups(kind == GroupType::Share).await?;
        Ok::<_, LinkError>((context.select(ids, &link.groups, "").await?, connection))
    };
    let mut lists = stream::iter(brokers.values()).map(list_one).buffer_unordered(4);
    while let Some(listed) = lists.next().await {
        let Ok((ids, connection)) = listed else {
            result = result.and(listed.map(drop));
            continue;
        };
        for id in ids {
            shard.world.yield_if_needed().await;
            if pass != Pass::DryRun {
                if groups::partition_of(shard, &id).is_none() {
                    groups::create_topic(shard).await.map_err(|code| {
                        LinkError::invalid(format!("cannot create the offsets topic: {code}"))
                    })?;
                }
                // Without a group coordinator, every broker tries the group and reports the error.
                let leader = groups::partition_of(shard, &id)
                    .and_then(|it| shard.view.image().partition(it.topic, it.index)?.leader);
                if leader.is_some_and(|it| it != shard.node.broker_id) {
                    continue;
                }
            }
            bytes += id.len() + LISTED_OVERHEAD_BYTES;
            if bytes > LISTED_BYTES_MAX {
                return Err(LinkError::invalid("the source has too many groups; use --groups"));
            }
            owned.push(SourceGroup { id, kind, connection: connection.clone() });
        }
    }
    result
}

/// No broker lists the groups of a partition of the offsets topic that has no leader.
async fn check_coordinators(
    context: &LinkContext,
    found: &client::SourceMetadata,
    pass: Pass,
) -> Result<(), LinkError> {
    let mut leaders = Vec::new();
    match (found.topics.get(OFFSETS_TOPIC), found.brokers.values().next()) {
        (Some(Ok(topic)), _) => leaders.extend(topic.partitions.iter().map(|it| it.leader)),
        (Some(Err(ErrorCode::TopicAuthorizationFailed)), Some(address)) if pass == Pass::Final => {
            // These ids have consecutive hash codes, so they cover up to 94 partitions.
            let (connection, ids) = (
                context.source.shared(address).await?,
                Vec::from_iter(('!'..='~').map(String::from)),
            );
            for probed in
                futures_util::future::join_all(ids.iter().map(|id| connection.coordinator_of(id)))
                    .await
            {
                if !matches!(
                    probed,
                    Err(client::ClientError::Rejected {
                        code: ErrorCode::GroupAuthorizationFailed,
                        ..
                    })
                ) {
                    leaders.push(probed.ok());
                }
            }
        }
        _ => {}
    }
    match leaders.iter().all(|it| it.is_some_and(|it| found.brokers.contains_key(&it))) {
        true => Ok(()),
        false => Err(LinkError::invalid("some of the source's groups have no group coordinator")),
    }
}

async fn copy(
    context: &LinkContext,
    SourceGroup { id: group, kind, connection }: &SourceGroup,
    ends: &Ends,
    pass: Pass,
) -> Result<(), GroupError> {
    let shard = &context.shard;
    let committed = match kind {
        GroupType::Share => connection.share_offsets(group).await?,
        GroupType::Consumer => connection.group_offsets(group, pass == Pass::Final).await?,
    };
    let (image, mut topics, mut count, mut result) = (shard.view.image(), Vec::new(), 0, Ok(()));
    let (mut is_left_behind, mut seen) = (false, BTreeSet::new());
    let mut commit = async |topics| {
        let stored = match kind {
            GroupType::Share => {
                shares::mirrored::commit(shard, group, topics, pass == Pass::Final).await
            }
            GroupType::Consumer => groups::mirrored::commit(shard, group, topics).await,
        };
        stored.map(|it| is_left_behind |= it).map_err(|code| match code {
            ErrorCode::InvalidGroupId => GroupError::Unsupported("its id is not valid here"),
            ErrorCode::GroupIdNotFound => GroupError::Unsupported("it has another type here"),

            code => GroupError::Local(code),
        })
    };
    for (topic, offsets) in committed {
        let known = image.topic_by_name(&topic);
        let Some((local, mirror)) = known.and_then(|it| {
            Some((it, image.links().read_only(it.id).filter(|it| it.link == context.name)?))
        }) else {
            continue;
        };
        if pass == Pass::Final && mirror.state != MirrorState::Promoting {
            continue;
        }
        let offsets =
            offsets.map_err(|code| client::ClientError::Rejected { code, message: None })?;
        for offsets in offsets.chunks(PARTITIONS_PER_REQUEST) {
            let mut partitions = Vec::new();
            for (index, offset, epoch, mut metadata) in
                offsets.iter().filter(|it| it.1 >= 0 || *kind == GroupType::Share).cloned()
            {
                let Some(id) = scatter::find_in(known, index).filter(|id| seen.insert(*id)) else {
                    continue;
                };
                if metadata.len() > shard.groups.settings.metadata_bytes_max {
                    metadata = String::new();
                    result = Err(GroupError::Unsupported(
                        "metadata above offset.metadata.max.bytes is left out of its offsets",
                    ));
                }
                match ends.get(&id).copied() {
                    Some((end, last))
                        if offset >= end && !mutation::on(Bug::MirrorOffsetNotCapped) =>
                    {
                        // Keep the commit's epoch, with which a consumer detects a truncation.
                        let epoch = if epoch < 0 { last } else { epoch.min(last) };
                        partitions.push((index, end, epoch, metadata));
                    }
                    Some((_, last)) => partitions.push((index, offset, epoch.min(last), metadata)),
                    None if pass == Pass::Final => {
                        return Err(GroupError::Local(ErrorCode::OffsetNotAvailable));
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
    if !topics.is_empty() {
        commit(topics).await?;
    }
    if is_left_behind {
        return Err(GroupError::Unsupported(match kind {
            GroupType::Consumer => {
                "it has committed lower offsets here; delete the group here to copy the source's"
            }
            GroupType::Share => {
                "it has read the mirror, and keeps start offsets that differ from the source's"
            }
        }));
    }
    result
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
