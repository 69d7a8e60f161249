//! Routes share session updates and acknowledgements to the shards that handle them.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::join_all;
use protocol::kafka::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, ShareOffsetsGroup, ShareOffsetsTopic,
};
use protocol::kafka::share_fetch::AcknowledgementBatch;
use protocol::{ErrorCode, TopicPartition};
use runtime::TaskClass;

use super::fetch::group_by_shard;
use super::sessions::{ConnectionId, SessionRequest, SessionUpdate, ShareMemberKey};
use super::states::SharePartitionKey;
use super::window::{AcknowledgeError, Window};
use super::{persister, session_shard};
use crate::coordinators::engine;
use crate::partitions::read::cancellation::CancellationToken;
use crate::shard::limits::{self, Limit};
use crate::shard::{Shard, ShardGone};

/// A release yields only beyond this many partitions, because the member's next session could
/// acquire records during the yield and lose them to the release.
const RELEASES_WITHOUT_YIELD: usize = 4_096;

/// A member's acknowledgements for one partition.
#[derive(Debug, Clone)]
pub(crate) struct PartitionAcks {
    pub(crate) partition: TopicPartition,
    pub(crate) batches: Vec<AcknowledgementBatch>,
}

/// Applies the next request of a share session, on the shard that stores the session.
///
/// # Errors
/// See [`super::sessions::Sessions::advance`].
pub(crate) async fn advance_session(
    shard: &Rc<Shard>,
    member: &ShareMemberKey,
    request: SessionRequest,
) -> Result<SessionUpdate, ErrorCode> {
    let (shard_id, member) = (session_shard(shard, &member.member), member.clone());
    let turn = shard.on(shard_id, move |owner_shard: Rc<Shard>| {
        let sessions_max = owner_shard.shares.settings.sessions_max;
        let now = owner_shard.world.now();
        let turn =
            owner_shard.shares.sessions.borrow_mut().advance(now, &member, request, sessions_max);
        let mut to_release = Vec::new();
        if turn == Err(ErrorCode::ShareSessionLimitReached) {
            // The client has given up its previous session, whose memory others may be waiting for.
            to_release = owner_shard.shares.sessions.borrow_mut().close(&member);
            let is_full = owner_shard.shares.sessions.borrow().len() >= sessions_max;
            let limit = if is_full { Limit::ShareSessions } else { Limit::FetchSessionMemory };
            limits::reached(&owner_shard, limit);
        }
        if turn.as_ref().is_ok_and(|it| it.overflowed)
            && owner_shard.network.connections.may_log("share session", now, Duration::from_mins(1))
        {
            tracing::warn!(
                group = &*member.group,
                "share session will expire: too many current, unknown, unauthorized or former partitions"
            );
        }
        async move {
            release_acquired(&owner_shard, &member, to_release).await;
            turn
        }
    });
    turn.await.map_err(ShardGone::code)?
}

/// Arranges that the member's session is closed, and its records released, when `client`
/// disconnects. A connection has one callback per shard, however many sessions it opens.
pub(crate) fn close_session_on_disconnect(
    shard: &Rc<Shard>,
    member: &ShareMemberKey,
    client: &CancellationToken,
    connection: ConnectionId,
) {
    let (shard_id, shard) = (session_shard(shard, &member.member), Rc::clone(shard));
    let close = move |owner: Rc<Shard>| async move {
        owner.shares.sessions.borrow_mut().close_on_disconnect(connection)
    };
    client.on_cancel(format!("share sessions {}", shard_id.index()), move || {
        shard.world.clone().spawn(TaskClass::Serve, async move {
            // A shard that has stopped has no sessions.
            let closed = shard.on(shard_id, close).await.unwrap_or_default();
            // One task for each session, so that other tasks can run between large sessions.
            for (member, partitions) in closed {
                let task_shard = Rc::clone(&shard);
                shard.world.spawn(TaskClass::Serve, async move {
                    release_acquired(&task_shard, &member, Vec::from_iter(partitions)).await;
                });
            }
        });
    });
}

/// Undoes a fetch's registration in `partitions` if the member's session ended just before it.
/// Nothing else would remove the member from those share-partitions.
pub(super) async fn release_untracked(
    shard: &Rc<Shard>,
    member: &ShareMemberKey,
    partitions: Vec<TopicPartition>,
) {
    let (shard_id, key) = (session_shard(shard, &member.member), member.clone());
    let untracked = shard.on(shard_id, move |owner: Rc<Shard>| async move {
        owner.shares.sessions.borrow().untracked(&key, partitions)
    });
    release_acquired(shard, member, untracked.await.unwrap_or_default()).await;
}

/// Releases the records that a member has acquired in `partitions`. All shards do so concurrently,
/// because a late release would affect the records of the member's next session.
pub(crate) async fn release_acquired(
    shard: &Rc<Shard>,
    member: &ShareMemberKey,
    partitions: Vec<TopicPartition>,
) {
    if partitions.is_empty() {
        return;
    }
    let releases = group_by_shard(shard, &partitions).into_iter().map(|(shard_id, slots)| {
        let owned: Vec<_> = slots.into_iter().map(|slot| partitions[slot]).collect();
        let ShareMemberKey { group, member } = member.clone();
        // Run inside the future: the member's last acknowledgements are in a task that may not have
        // started yet.
        shard.on(shard_id, move |owner: Rc<Shard>| async move {
            for (count, partition) in owned.into_iter().enumerate() {
                if count >= RELEASES_WITHOUT_YIELD {
                    owner.world.yield_after(count).await;
                }
                let key = SharePartitionKey { group: Arc::clone(&group), partition };
                if let Some(share) = owner.shares.get(&key) {
                    share.leave(&owner, &member);
                    owner.shares.evict_if_idle(&share);
                }
            }
        })
    });
    // A shard that has stopped holds no records to release.
    let _gone = join_all(releases).await;
}

/// Has the partition leader check its state after the stored one was reset or deleted. A member
/// that has left the group but kept its session would otherwise go on from the old state.
///
/// # Errors
/// The leader cannot be reached and is not replaced within the write timeout.
pub(super) async fn verify_state(
    shard: &Rc<Shard>,
    key: &SharePartitionKey,
) -> Result<(), ErrorCode> {
    let id = key.partition;
    let attempt = || async {
        let name = shard.view.image().topic(id.topic).map(|topic| topic.name.to_string());
        let Some((leader, name)) = engine::leader_of(shard, id).zip(name) else { return Ok(()) };
        if leader == shard.node.broker_id {
            verify_local_state(shard, &key.group, id).await;
            return Ok(());
        }
        let topic = ShareOffsetsTopic { topic_name: &name, partitions: vec![id.index.get()] };
        let groups = vec![ShareOffsetsGroup { group_id: &key.group, topics: Some(vec![topic]) }];
        let request =
            DescribeShareGroupOffsetsRequest { groups, with_work: false, verify_state: true };
        let verified = shard.network.peers.send_request(shard, leader, &request, |_response| ());
        engine::while_leading(shard, (leader, id), verified).await
    };
    persister::retry(shard, attempt).await
}

/// Writes the state of a share-partition, if it is open on this broker. After a reset or deletion
/// the write fails, and the next fetch loads the state again.
pub(crate) async fn verify_local_state(shard: &Rc<Shard>, group: &str, partition: TopicPartition) {
    let Some(shard_id) = shard.view.owner(partition) else { return };
    let key = SharePartitionKey { group: Arc::from(group), partition };
    let verified = shard.on(shard_id, move |owner_shard: Rc<Shard>| async move {
        if let Some(share) = owner_shard.shares.get(&key)
            && share.until_loaded().await.is_ok()
            && share.update(&owner_shard, Window::force_write).is_ok()
        {
            let _logged = share.until_written().await;
        }
    });
    // A shard that has stopped serves no records.
    let _gone = verified.await;
}

/// A partition and the result of its acknowledgements.
pub(crate) type AckOutcome = (TopicPartition, Result<(), AcknowledgeError>);

/// Applies acknowledgements. Those for partitions on this shard take effect before this function
/// returns; the future completes once all are persisted.
pub(crate) fn acknowledge(
    shard: &Rc<Shard>,
    member: &ShareMemberKey,
    acks: Vec<PartitionAcks>,
) -> impl Future<Output = Vec<AckOutcome>> + use<> {
    let begin = |PartitionAcks { partition, batches }| {
        let (shard, member) = (Rc::clone(shard), member.clone());
        let mut applied = Box::pin(async move {
            let shard_id = shard.view.owner(partition);
            let shard_id = shard_id
                .ok_or_else(|| AcknowledgeError::from(shard.view.not_served_error(partition)))?;
            let applied = shard.on(shard_id, move |owner_shard: Rc<Shard>| async move {
                acknowledge_locally(&owner_shard, &member, partition, &batches).await
            });
            applied.await.map_err(ShardGone::code)?
        });
        // Start all partitions before awaiting any. A later await polls again with a real waker.
        let first_poll = applied.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        (partition, first_poll, applied)
    };
    let begun: Vec<_> = merge_repeated(acks).into_iter().map(begin).collect();
    async move {
        let mut outcomes = Vec::with_capacity(begun.len());
        for (partition, first_poll, applied) in begun {
            let outcome = match first_poll {
                Poll::Ready(outcome) => outcome,
                Poll::Pending => applied.await,
            };
            outcomes.push((partition, outcome));
        }
        outcomes
    }
}

/// Joins the entries of each partition, so that repeating one does not multiply the work.
fn merge_repeated(mut acks: Vec<PartitionAcks>) -> Vec<PartitionAcks> {
    acks.sort_by_key(|it| it.partition);
    let mut merged = BTreeSet::new();
    acks.dedup_by(|later, earlier| {
        let is_same = later.partition == earlier.partition;
        if is_same {
            earlier.batches.append(&mut later.batches);
            merged.insert(earlier.partition);
        }
        is_same
    });
    for one in acks.iter_mut().filter(|it| merged.contains(&it.partition)) {
        one.batches.sort_by_key(|batch| batch.first_offset);
    }
    acks
}

async fn acknowledge_locally(
    shard: &Rc<Shard>,
    member: &ShareMemberKey,
    partition: TopicPartition,
    batches: &[AcknowledgementBatch],
) -> Result<(), AcknowledgeError> {
    let key = SharePartitionKey { group: Arc::clone(&member.group), partition };
    let share = shard.shares.get_or_open(shard, &key)?;
    let applied = async {
        share.until_loaded().await?;
        share.acknowledge(shard, &member.member, batches)?;
        Ok(share.until_written().await?)
    };
    let applied = applied.await;
    // The share-partition may have been opened only for this request.
    shard.shares.evict_if_idle(&share);
    applied
}
