//! Stops a replica on one shard and starts it on another.
//!
//! The old owner runs the replica until the controller ends the leader epoch, and the new owner
//! starts it in a later one. Clients, followers and the state machines of internal topics therefore
//! handle a move as they handle any change of the leader, and nothing stops if there is no
//! controller.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use metadata::Image;
use metadata::control::Command;
use metadata::directories::DirectoryCommand;
use protocol::{LeaderEpoch, TopicPartition};
use runtime::ShardId;
use storage::DetachedLog;

use super::copy::{LogCopy, Pace};
use super::{Move, MoveError, TICK_MAX, is_movable, on_store};
use crate::cluster::link::disk::{check_identity, fence_directory};
use crate::shard::Shard;

/// How long the replica may be stopped for the target's disk.
const FINAL_COPY_TIMEOUT: Duration = Duration::from_secs(3);

fn leader_epoch(image: &Image, id: TopicPartition) -> Option<LeaderEpoch> {
    image.partition(id.topic, id.index).map(|it| it.leader_epoch)
}

/// Moves a replica to a shard of the same directory. Returns for how long it was stopped.
pub(super) async fn to_shard(shard: &Rc<Shard>, of: Move) -> Result<Duration, MoveError> {
    let Move { id, from, to, .. } = of;
    on_store(shard, from, async move |it| it.list_files(id).await).await?;
    let _turn = shard.view.moves.handover_lock.acquire(1).await;
    let (began, epoch) = (shard.world.now(), begin(shard, of).await?);
    let log = match stop(shard, of, epoch).await {
        Ok((log, _)) => log,
        Err(error) => return finish(shard, of, &[from]).await.and(Err(error)),
    };
    let adopted = async {
        on_store(shard, to, async move |it| it.adopt(log).await).await?;
        on_store(shard, from, async move |it| it.disown(id).await).await
    };
    if let Err(error) = adopted.await {
        // Both journals may list the log, so neither may change it before the next start.
        let directory = shard.config.directory_of(from);
        fence_directory(shard, directory, error.to_string()).await;
        return finish(shard, of, &[from]).await.and(Err(error));
    }
    finish(shard, of, &[to]).await?;
    Ok(shard.world.now().since(began))
}

/// Completes `copy` and makes it the replica. Returns for how long the replica was stopped.
pub(super) async fn to_directory(
    shard: &Rc<Shard>,
    of: Move,
    copy: &mut LogCopy<'_>,
) -> Result<Duration, MoveError> {
    let Move { id, from, to, .. } = of;
    let _turn = shard.view.moves.handover_lock.acquire(1).await;
    if of.is_superseded(shard) {
        return Err(MoveError::Cancelled);
    }
    let (began, epoch) = (shard.world.now(), begin(shard, of).await?);
    let prepared = async {
        let (log, epoch) = stop(shard, of, epoch).await?;
        let completed = async {
            copy.update(&log.files, Pace::Final).await?;
            check_identity(shard, shard.config.directory_of(to)).await;
            on_store(shard, to, async move |it| it.adopt_copy(log).await).await
        };
        shard
            .world
            .timeout(FINAL_COPY_TIMEOUT, completed)
            .await
            .unwrap_or(Err(MoveError::TimedOut))
            .and(Ok(epoch))
    };
    let epoch = match prepared.await {
        Ok(epoch) => epoch,
        Err(error) => return finish(shard, of, &[from]).await.and(Err(error)),
    };
    // Neither log may change while a command can still arrive and choose the other one.
    let is_decided =
        |image: &Image| shard.may_own(image, id, to) || leader_epoch(image, id) != Some(epoch);
    let command = DirectoryCommand::CommitMove(
        id,
        epoch,
        shard.node.directories[shard.config.directory_of(to)],
    );
    while let Err(error) = send(shard, command.clone(), is_decided).await {
        tracing::warn!(partition = %id, %error, "a replica is stopped until the controller confirms its new directory; retrying");
        shard.world.sleep(TICK_MAX).await;
    }
    match finish(shard, of, &[from, to]).await? == Some(to) {
        true => Ok(shard.world.now().since(began)),
        false => Err(MoveError::Cancelled),
    }
}

/// Sends a command, and succeeds as soon as the metadata satisfies `is_done`.
async fn send(
    shard: &Rc<Shard>,
    command: DirectoryCommand,
    is_done: impl Fn(&Image) -> bool,
) -> Result<(), MoveError> {
    let own_id = shard.node.broker_id;
    let epoch = shard.view.image().broker(own_id).map_or(-1, |it| it.epoch);
    let done = async {
        while !is_done(&shard.view.image()) {
            shard.view.until_advanced().await;
        }
        Ok(())
    };
    let sent = async {
        shard.decide(Command::Directory(own_id, epoch, command)).await?;
        if is_done(&shard.view.image()) { Ok(()) } else { Err(MoveError::Cancelled) }
    };
    or(done, sent).await
}

/// Makes the owner stop the replica after the current leader epoch, which it returns. [`finish`]
/// must follow.
async fn begin(shard: &Rc<Shard>, Move { id, from, .. }: Move) -> Result<LeaderEpoch, MoveError> {
    let _lock = shard.view.moves.lock.acquire(1).await;
    let image = shard.view.image();
    let can_move = shard.view.owner(id) == Some(from)
        && is_movable(shard, &image, id)
        && !shard.world.is_stopping();
    let epoch = leader_epoch(&image, id).filter(|_| can_move).ok_or(MoveError::Cancelled)?;
    for other in ShardId::all(shard.count()) {
        shard
            .on(
                other,
                move |it: Rc<Shard>| async move { it.view.moves.handover.set(Some((id, epoch))) },
            )
            .await?;
    }
    Ok(epoch)
}

/// Has `epoch` ended, and returns the log's final state with the new epoch.
async fn stop(
    shard: &Rc<Shard>,
    Move { id, from, .. }: Move,
    epoch: LeaderEpoch,
) -> Result<(DetachedLog, LeaderEpoch), MoveError> {
    send(shard, DirectoryCommand::BeginMove(id, epoch), |it| leader_epoch(it, id) != Some(epoch))
        .await?;
    // The other shards apply the change after this one.
    drop(shard.view.moves.lock.acquire(1).await);
    let next = leader_epoch(&shard.view.image(), id).ok_or(MoveError::Cancelled)?;
    let detached = shard.on(from, move |it: Rc<Shard>| async move {
        // A truncation delays the change of the role.
        let is_in_use = it.partition(id).is_some()
            || it.follower_log(id).is_some()
            || it.tiering.restarting.borrow().contains(&id);
        if is_in_use || !is_movable(&it, &it.view.image(), id) {
            None
        } else {
            Some(it.store.detach(id).await)
        }
    });
    Ok((detached.await?.ok_or(MoveError::Cancelled)??, next))
}

/// Starts the replica on the one of the shards with a `complete` log that the metadata permits, and
/// deletes any other log. Returns the owner.
async fn finish(
    shard: &Rc<Shard>,
    Move { id, from, to, .. }: Move,
    complete: &[ShardId],
) -> Result<Option<ShardId>, MoveError> {
    let _lock = shard.view.moves.lock.acquire(1).await;
    let (image, is_removed) = (shard.view.image(), shard.view.owner(id).is_none());
    let owner = complete.iter().copied().find(|it| !is_removed && shard.may_own(&image, id, *it));
    // The owner is last, so that no shard rejects a batch after the owner has accepted a later one.
    for other in ShardId::all(shard.count()).filter(|it| Some(*it) != owner).chain(owner) {
        let updated = shard.on(other, move |it: Rc<Shard>| async move {
            it.view.moves.handover.set(None);
            match owner {
                Some(owner) => it.view.set_owners(&[(id, owner)]),
                None => _ = it.view.remove_owner(id),
            }
            if owner == Some(other) {
                it.store.reattach(id);
                it.update_replica_roles([id].into_iter());
            } else if [from, to].contains(&other) {
                it.unfollow(id);
                it.shares.remove_partition(id);
                it.store.discard(id);
            }
            if it.is_offline() {
                it.update_replica_roles(it.store.take_offline().into_iter());
            }
        });
        updated.await?;
    }
    if owner.is_none() {
        // It may have been assigned again meanwhile.
        shard.view.set_missing_logs(shard.view.missing_logs().into_iter().chain([id]).collect());
    }
    Ok(owner)
}
