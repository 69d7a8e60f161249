//! The persister: reads and writes share-partition state at its share coordinator. That may be on
//! this shard, on another shard, or on another broker, which is reached with Kafka's share group
//! state RPCs.
//!
//! Retriable errors are retried until the write timeout, because the share coordinator may be
//! moving.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use protocol::kafka::delete_share_group_state::{
    DeleteShareGroupStateRequest, DeleteStatePartition, DeleteStateTopic,
};
use protocol::kafka::read_share_group_state::{
    ReadShareGroupStateRequest, ReadStatePartition, ReadStateTopic,
};
use protocol::kafka::write_share_group_state::{
    WriteShareGroupStateRequest, WriteStatePartition, WriteStateTopic,
};
use protocol::{BrokerId, ErrorCode, TopicPartition};
use runtime::sync::oneshot;

use super::states::{
    ShareCoordinatorPartition, SharePartitionKey, ShareState, ShareStateMachine, StateWrite,
};
use super::window::ShareSnapshot;
use crate::coordinators::engine;
use crate::coordinators::groups::ShareGroupLock;
use crate::shard::Shard;

/// The initial retry backoff. It doubles with each retry.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(500);

/// An operation on a share-partition's stored state.
#[derive(Debug, Clone)]
enum StateOperation {
    /// Read the state as the partition leader with this leader epoch.
    Read(i32),
    Write(StateWrite),
    /// Delete the state if it has this state epoch, or in any case if that is -1.
    Delete(i32),
}

/// Reads a share-partition's stored state. See [`ShareCoordinatorPartition::read`].
///
/// # Errors
/// The leader epoch is fenced, or the share coordinator stays unavailable until the timeout.
pub(crate) async fn read(
    shard: &Rc<Shard>,
    key: &SharePartitionKey,
    leader_epoch: i32,
) -> Result<ShareState, ErrorCode> {
    with_retries(shard, key, StateOperation::Read(leader_epoch)).await
}

/// Writes a share-partition's state, and returns once all in-sync replicas have it. See
/// [`ShareCoordinatorPartition::write_snapshot`].
///
/// # Errors
/// The leader epoch or state epoch is fenced, or the write keeps failing until the timeout.
pub(crate) async fn write(
    shard: &Rc<Shard>,
    key: &SharePartitionKey,
    write: StateWrite,
) -> Result<(), ErrorCode> {
    with_retries(shard, key, StateOperation::Write(write)).await.map(drop)
}

/// Replaces the state of a locked group's share-partition, or deletes it if `write` is `None`. The
/// request names the state epoch from before the lock was last confirmed. If it arrives late, the
/// share coordinator therefore rejects it once a partition leader has loaded the state again.
///
/// # Errors
/// The lock was lost, or the write keeps failing until the timeout.
pub(super) async fn replace(
    shard: &Rc<Shard>,
    key: &SharePartitionKey,
    lock: &ShareGroupLock,
    write: Option<&StateWrite>,
) -> Result<(), ErrorCode> {
    retry(shard, || async {
        let state_epoch =
            attempt(shard, key, StateOperation::Read(super::ADMIN_LEADER_EPOCH)).await?.epoch;
        lock.confirm(shard, &key.group).await?;
        let operation = match write {
            Some(write) => StateOperation::Write(StateWrite { state_epoch, ..write.clone() }),
            None => StateOperation::Delete(state_epoch),
        };
        match attempt(shard, key, operation).await {
            // A former member that is still fetching made the partition leader read the state.
            Err(ErrorCode::FencedStateEpoch) => Err(ErrorCode::CoordinatorLoadInProgress),
            result => result.map(drop),
        }
    })
    .await
}

async fn with_retries(
    shard: &Rc<Shard>,
    key: &SharePartitionKey,
    operation: StateOperation,
) -> Result<ShareState, ErrorCode> {
    retry(shard, || attempt(shard, key, operation.clone())).await
}

/// Repeats a call to a coordinator while that is unavailable, until the write timeout.
pub(super) async fn retry<T, F: Future<Output = Result<T, ErrorCode>>>(
    shard: &Shard,
    call: impl Fn() -> F,
) -> Result<T, ErrorCode> {
    let deadline = shard.world.now() + shard.shares.settings.write_timeout;
    let mut backoff = RETRY_BACKOFF;
    loop {
        let done = call().await;
        let is_retriable = matches!(
            done,
            Err(ErrorCode::CoordinatorLoadInProgress
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::NotCoordinator
                | ErrorCode::NetworkException)
        );
        if !is_retriable || shard.world.now() + backoff > deadline || shard.is_stopping() {
            return done;
        }
        let _outcome = shard.world.timeout(backoff, shard.until_stopping()).await;
        backoff = (backoff * 2).min(RETRY_BACKOFF_MAX);
    }
}

async fn attempt(
    shard: &Rc<Shard>,
    key: &SharePartitionKey,
    operation: StateOperation,
) -> Result<ShareState, ErrorCode> {
    super::create_topic(shard).await?;
    let text = key.coordinator_key();
    let state_partition =
        engine::partition_of::<ShareStateMachine>(shard, &text).ok_or(ErrorCode::NotCoordinator)?;
    match engine::leader_of(shard, state_partition) {
        None => Err(ErrorCode::CoordinatorNotAvailable),
        Some(leader) if leader != shard.node.broker_id => {
            let request = execute_remotely(shard, leader, key, operation);
            engine::while_leading(shard, (leader, state_partition), request).await
        }
        Some(_) => execute_locally(shard, key.clone(), operation).await,
    }
}

/// Runs the operation on the local shard that leads the state's `__share_group_state` partition.
async fn execute_locally(
    shard: &Rc<Shard>,
    key: SharePartitionKey,
    operation: StateOperation,
) -> Result<ShareState, ErrorCode> {
    let text = key.coordinator_key();
    engine::with_coordinator(
        shard,
        &text,
        move |owner_shard, context: Rc<ShareCoordinatorPartition>| {
            // Start outside the future, so that writes are processed in arrival order.
            let started = begin(&owner_shard, &context, key, operation);
            async move {
                match started? {
                    Started::Read(read) => Ok(read),
                    Started::Write(done) => {
                        let written = done.await.map_err(|_closed| ErrorCode::NotCoordinator)?;
                        written.map(|()| ShareState::default())
                    }
                }
            }
        },
    )
    .await
}

enum Started {
    Read(ShareState),
    Write(runtime::sync::OneshotReceiver<Result<(), ErrorCode>>),
}

fn begin(
    shard: &Shard,
    context: &ShareCoordinatorPartition,
    key: SharePartitionKey,
    operation: StateOperation,
) -> Result<Started, ErrorCode> {
    match operation {
        StateOperation::Read(leader_epoch) => {
            context.read(shard, &key, leader_epoch).map(Started::Read)
        }
        StateOperation::Write(write) => {
            // The resets of earlier releases have no epoch history, and name no state epoch.
            if write.leader_epoch < 0 && !write.epoch_history.is_empty() {
                context.check_state_epoch(&key, write.state_epoch)?;
            }
            context.write_snapshot(shard, key, write).map(Started::Write)
        }
        StateOperation::Delete(state_epoch) => {
            if state_epoch >= 0 {
                context.check_state_epoch(&key, state_epoch)?;
            }
            let (done, response) = oneshot();
            context.delete(shard, key, Some(done));
            Ok(Started::Write(response))
        }
    }
}

/// Sends the operation to the broker that leads the state's `__share_group_state` partition.
async fn execute_remotely(
    shard: &Rc<Shard>,
    leader: BrokerId,
    key: &SharePartitionKey,
    operation: StateOperation,
) -> Result<ShareState, ErrorCode> {
    let TopicPartition { topic: topic_id, index } = key.partition;
    let (group_id, partition) = (&*key.group, index.get());
    let to_result = |code: ErrorCode, read: ShareState| match code {
        ErrorCode::None => Ok(read),
        code => Err(code),
    };
    let empty = Err(ErrorCode::UnknownServerError);
    match operation {
        StateOperation::Read(leader_epoch) => {
            let partitions = vec![ReadStatePartition { partition, leader_epoch }];
            let topics = vec![ReadStateTopic { topic_id, partitions }];
            let request = ReadShareGroupStateRequest { group_id, topics };
            let read = shard.network.peers.send_request(shard, leader, &request, |response| {
                let all = response.results.into_iter().flat_map(|topic| topic.partitions);
                all.last().map_or(empty, |it| {
                    let snapshot =
                        ShareSnapshot { start: it.start_offset, batches: it.state_batches };
                    let state = ShareState {
                        snapshot: Some(snapshot).filter(|it| it.start >= 0),
                        epoch: it.state_epoch,
                        epoch_history: it.epoch_history,
                    };
                    to_result(it.error_code, state)
                })
            });
            read.await?
        }
        StateOperation::Write(StateWrite {
            leader_epoch,
            state_epoch,
            snapshot,
            epoch_history,
        }) => {
            let partitions = vec![WriteStatePartition {
                partition,
                state_epoch,
                leader_epoch,
                start_offset: snapshot.start,
                delivery_complete_count: i32::try_from(snapshot.finished()).unwrap_or(i32::MAX),
                state_batches: snapshot.batches,
                epoch_history,
            }];
            let topics = vec![WriteStateTopic { topic_id, partitions }];
            let request = WriteShareGroupStateRequest { group_id, topics };
            let written = shard.network.peers.send_request(shard, leader, &request, |response| {
                let all = response.results.into_iter().flat_map(|topic| topic.partitions);
                all.last().map_or(empty, |it| to_result(it.error_code, ShareState::default()))
            });
            written.await?
        }
        StateOperation::Delete(state_epoch) => {
            let partitions = vec![DeleteStatePartition { partition, state_epoch }];
            let topics = vec![DeleteStateTopic { topic_id, partitions }];
            let request = DeleteShareGroupStateRequest { group_id, topics };
            let written = shard.network.peers.send_request(shard, leader, &request, |response| {
                let all = response.results.into_iter().flat_map(|topic| topic.partitions);
                all.last().map_or(empty, |it| to_result(it.error_code, ShareState::default()))
            });
            written.await?
        }
    }
}

/// Serves another broker's ReadShareGroupState request. See [`read`].
///
/// # Errors
/// The leader epoch is fenced, or this broker is not the share coordinator.
pub(crate) async fn read_local_state(
    shard: &Rc<Shard>,
    group: &str,
    partition: TopicPartition,
    leader_epoch: i32,
) -> Result<ShareState, ErrorCode> {
    execute_locally(
        shard,
        SharePartitionKey { group: Arc::from(group), partition },
        StateOperation::Read(leader_epoch),
    )
    .await
}

/// Serves another broker's WriteShareGroupState request. See [`write`].
///
/// # Errors
/// The leader epoch or state epoch is fenced, or this broker is not the share coordinator.
pub(crate) async fn write_local_state(
    shard: &Rc<Shard>,
    group: &str,
    partition: TopicPartition,
    write: StateWrite,
) -> Result<(), ErrorCode> {
    let key = SharePartitionKey { group: Arc::from(group), partition };
    execute_locally(shard, key, StateOperation::Write(write)).await.map(drop)
}

/// Serves another broker's DeleteShareGroupState request.
///
/// # Errors
/// The state epoch is fenced, this broker is not the share coordinator, or the write fails.
pub(crate) async fn delete_local_state(
    shard: &Rc<Shard>,
    group: &str,
    partition: TopicPartition,
    state_epoch: i32,
) -> Result<(), ErrorCode> {
    execute_locally(
        shard,
        SharePartitionKey { group: Arc::from(group), partition },
        StateOperation::Delete(state_epoch),
    )
    .await
    .map(drop)
}
