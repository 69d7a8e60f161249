//! Routes share session updates and acknowledgements to the shards that handle them.

use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use protocol::kafka::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, ShareOffsetsGroup, ShareOffsetsTopic,
};
use protocol::kafka::share_fetch::AcknowledgementBatch;
use protocol::{ErrorCode, TopicPartition};

use super::sessions::{SessionChanges, SessionUpdate, ShareMemberKey};
use super::states::SharePartitionKey;
use super::window::{AcknowledgeError, Window};
use super::{persister, session_shard};
use crate::coordinators::engine;
use crate::shard::limits::{self, Limit};
use crate::shard::{Shard, ShardGone};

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
    epoch: i32,
    changes: Option<SessionChanges>,
) -> Result<SessionUpdate, ErrorCode> {
    let (shard_id, member) = (session_shard(shard, &member.member), member.clone());
    let turn = shard.on(shard_id, move |owner_shard: Rc<Shard>| {
        let sessions_max = owner_shard.shares.settings.sessions_max;
        let turn =
            owner_shard.shares.sessions.borrow_mut().advance(&member, epoch, changes, sessions_max);
        if turn == Err(ErrorCode::ShareSessionLimitReached) {
            limits::reached(&owner_shard, Limit::ShareSessions);
        }
        async move { turn }
    });
    turn.await.map_err(ShardGone::code)?
}

/// Closes a session whose connection was lost, and releases the member's acquired records.
pub(crate) async fn close_disconnected_session(
    shard: &Rc<Shard>,
    member: ShareMemberKey,
    session_id: u64,
) {
    let (shard_id, lost) = (session_shard(shard, &member.member), member.clone());
    let left = shard.on(shard_id, move |owner_shard: Rc<Shard>| {
        let left = owner_shard.shares.sessions.borrow_mut().close_on_disconnect(&lost, session_id);
        async move { left }
    });
    // A shard that has stopped holds no records to release.
    release_acquired(shard, &member, left.await.unwrap_or_default()).await;
}

/// Releases the member's acquired records in `partitions` after its session has ended. Does not
/// wait for the state to be written.
pub(crate) async fn release_acquired(
    shard: &Rc<Shard>,
    member: &ShareMemberKey,
    partitions: Vec<TopicPartition>,
) {
    for id in partitions {
        let Some(shard_id) = shard.view.owner(id) else { continue };
        let member = member.clone();
        // Run inside the future: the member's last acknowledgements are in a task that may not have
        // started yet.
        let left = shard.on(shard_id, move |owner_shard: Rc<Shard>| async move {
            let known =
                owner_shard.shares.get(&SharePartitionKey { group: member.group, partition: id });
            if let Some(share) = known {
                share.leave(&owner_shard, &member.member);
                owner_shard.shares.evict_if_idle(&share);
            }
        });
        // A shard that has stopped holds no records to release.
        let _gone = left.await;
    }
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
    let begun: Vec<_> = acks.into_iter().map(begin).collect();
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
