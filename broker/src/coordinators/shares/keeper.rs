//! The persister: reads and writes share-partition state at its share coordinator. That may be on
//! this shard, on another shard, or on another broker, which is reached with Kafka's share group
//! state RPCs.
//!
//! Retriable errors are retried until the write timeout, because the share coordinator may be
//! moving.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;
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

use super::states::{Home, Key, StatesOf};
use super::window::Kept;
use crate::coordinators::engine;
use crate::shard::Shard;

/// The initial retry backoff. It doubles with each retry.
const AGAIN: Duration = Duration::from_millis(20);
const AGAIN_MAX: Duration = Duration::from_millis(500);

/// An operation on a share-partition's stored state.
#[derive(Debug, Clone)]
enum Work {
    /// Read the state as the partition leader with this leader epoch.
    Read(i32),
    /// Write the state with this leader epoch and state epoch.
    Write(i32, i32, Kept),
    Forget,
}

/// The stored snapshot, if any, and its state epoch.
type Read = (Option<Kept>, i32);

/// Reads a share-partition's stored state. See [`ShareCoordinatorPartition::read`].
///
/// # Errors
/// The leader epoch is fenced, or the share coordinator stays unavailable until the timeout.
pub(crate) async fn read(
    shard: &Rc<Shard>,
    key: &Key,
    leader_epoch: i32,
) -> Result<Read, ErrorCode> {
    patiently(shard, key, Work::Read(leader_epoch)).await
}

/// Writes a share-partition's state, and returns once all in-sync replicas have it. See
/// [`ShareCoordinatorPartition::write_snapshot`].
///
/// # Errors
/// The leader epoch or state epoch is fenced, or the write keeps failing until the timeout.
pub(crate) async fn write(
    shard: &Rc<Shard>,
    key: &Key,
    (leader_epoch, epoch): (i32, i32),
    kept: Kept,
) -> Result<(), ErrorCode> {
    patiently(shard, key, Work::Write(leader_epoch, epoch, kept)).await.map(drop)
}

/// Deletes a share-partition's stored state.
///
/// # Errors
/// The write keeps failing until the timeout.
pub(crate) async fn forget(shard: &Rc<Shard>, key: &Key) -> Result<(), ErrorCode> {
    patiently(shard, key, Work::Forget).await.map(drop)
}

async fn patiently(shard: &Rc<Shard>, key: &Key, work: Work) -> Result<Read, ErrorCode> {
    let deadline = shard.world.now() + shard.shares.settings.write_timeout;
    let mut pause = AGAIN;
    loop {
        let done = once(shard, key, work.clone()).await;
        let may_change = matches!(
            done,
            Err(ErrorCode::CoordinatorLoadInProgress
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::NotCoordinator
                | ErrorCode::NetworkException)
        );
        if !may_change || shard.world.now() + pause > deadline || shard.is_stopping() {
            return done;
        }
        let _either_way = shard.world.timeout(pause, shard.until_stopping()).await;
        pause = (pause * 2).min(AGAIN_MAX);
    }
}

async fn once(shard: &Rc<Shard>, key: &Key, work: Work) -> Result<Read, ErrorCode> {
    super::create_topic(shard).await?;
    let text = key.home_text();
    let home = engine::partition_of::<StatesOf>(shard, &text).ok_or(ErrorCode::NotCoordinator)?;
    let leader = || {
        let image = shard.view.image();
        image.partition(home.topic, home.index).and_then(|placed| placed.leader)
    };
    match leader() {
        None => Err(ErrorCode::CoordinatorNotAvailable),
        Some(asked) if asked != shard.node.broker_id => {
            // A stalled share coordinator is replaced long before the request to it times out.
            let replaced = async {
                while leader() == Some(asked) {
                    shard.view.until_advanced().await;
                }
                Err(ErrorCode::NotCoordinator)
            };
            or(ask(shard, asked, key, work), replaced).await
        }
        Some(_) => here(shard, key.clone(), work).await,
    }
}

/// Runs the operation on the local shard that leads the state's `__share_group_state` partition.
async fn here(shard: &Rc<Shard>, key: Key, work: Work) -> Result<Read, ErrorCode> {
    let text = key.home_text();
    engine::at_home(shard, &text, move |there, home: Rc<Home>| {
        // Start outside the future, so that writes are processed in arrival order.
        let begun = begin(&there, &home, key, work);
        async move {
            match begun? {
                Begun::Read(read) => Ok(read),
                Begun::Write(done) => {
                    let written = done.await.map_err(|_closed| ErrorCode::NotCoordinator)?;
                    written.map(|()| (None, 0))
                }
            }
        }
    })
    .await
}

enum Begun {
    Read(Read),
    Write(runtime::sync::OneReceiver<Result<(), ErrorCode>>),
}

fn begin(shard: &Shard, home: &Home, key: Key, work: Work) -> Result<Begun, ErrorCode> {
    match work {
        Work::Read(leader_epoch) => home.read(&key, leader_epoch).map(Begun::Read),
        Work::Write(leader_epoch, epoch, kept) => {
            home.keep(shard, key, (leader_epoch, epoch), kept).map(Begun::Write)
        }
        Work::Forget => {
            let (done, answer) = oneshot();
            home.forget(shard, key, Some(done));
            Ok(Begun::Write(answer))
        }
    }
}

/// Sends the operation to the broker that leads the state's `__share_group_state` partition.
async fn ask(
    shard: &Rc<Shard>,
    leader: BrokerId,
    key: &Key,
    work: Work,
) -> Result<Read, ErrorCode> {
    let TopicPartition { topic: topic_id, index } = key.partition;
    let (group_id, partition) = (&*key.group, index.get());
    let good = |code: ErrorCode, read: Read| match code {
        ErrorCode::None => Ok(read),
        code => Err(code),
    };
    let empty = Err(ErrorCode::UnknownServerError);
    match work {
        Work::Read(leader_epoch) => {
            let partitions = vec![ReadStatePartition { partition, leader_epoch }];
            let topics = vec![ReadStateTopic { topic_id, partitions }];
            let request = ReadShareGroupStateRequest { group_id, topics };
            let read = shard.network.peers.ask(shard, leader, &request, |response| {
                let all = response.results.into_iter().flat_map(|topic| topic.partitions);
                all.last().map_or(empty, |it| {
                    let kept = Kept { start: it.start_offset, batches: it.state_batches };
                    good(it.error_code, (Some(kept).filter(|it| it.start >= 0), it.state_epoch))
                })
            });
            read.await?
        }
        Work::Write(leader_epoch, state_epoch, kept) => {
            let partitions = vec![WriteStatePartition {
                partition,
                state_epoch,
                leader_epoch,
                start_offset: kept.start,
                delivery_complete_count: i32::try_from(kept.finished()).unwrap_or(i32::MAX),
                state_batches: kept.batches,
            }];
            let topics = vec![WriteStateTopic { topic_id, partitions }];
            let request = WriteShareGroupStateRequest { group_id, topics };
            let written = shard.network.peers.ask(shard, leader, &request, |response| {
                let all = response.results.into_iter().flat_map(|topic| topic.partitions);
                all.last().map_or(empty, |it| good(it.error_code, (None, 0)))
            });
            written.await?
        }
        Work::Forget => {
            let partitions = vec![DeleteStatePartition { partition }];
            let topics = vec![DeleteStateTopic { topic_id, partitions }];
            let request = DeleteShareGroupStateRequest { group_id, topics };
            let written = shard.network.peers.ask(shard, leader, &request, |response| {
                let all = response.results.into_iter().flat_map(|topic| topic.partitions);
                all.last().map_or(empty, |it| good(it.error_code, (None, 0)))
            });
            written.await?
        }
    }
}

/// Serves another broker's ReadShareGroupState request. See [`read`].
///
/// # Errors
/// The leader epoch is fenced, or this broker is not the share coordinator.
pub(crate) async fn read_here(
    shard: &Rc<Shard>,
    group: &str,
    partition: TopicPartition,
    leader_epoch: i32,
) -> Result<(Option<Kept>, i32), ErrorCode> {
    here(shard, Key { group: Arc::from(group), partition }, Work::Read(leader_epoch)).await
}

/// Serves another broker's WriteShareGroupState request. See [`write`].
///
/// # Errors
/// The leader epoch or state epoch is fenced, or this broker is not the share coordinator.
pub(crate) async fn write_here(
    shard: &Rc<Shard>,
    group: &str,
    partition: TopicPartition,
    (leader_epoch, epoch): (i32, i32),
    kept: Kept,
) -> Result<(), ErrorCode> {
    let key = Key { group: Arc::from(group), partition };
    here(shard, key, Work::Write(leader_epoch, epoch, kept)).await.map(drop)
}

/// Serves another broker's DeleteShareGroupState request.
///
/// # Errors
/// This broker is not the share coordinator, or the write fails.
pub(crate) async fn forget_here(
    shard: &Rc<Shard>,
    group: &str,
    partition: TopicPartition,
) -> Result<(), ErrorCode> {
    here(shard, Key { group: Arc::from(group), partition }, Work::Forget).await.map(drop)
}
