//! Describes and changes the quorum of coordinators that replicates the metadata log.

use std::rc::Rc;
use std::time::Duration;

use client::ClientError;
use inspect::cluster::CoordinatorStatus;
use metadata::control::CommandError;
use protocol::ErrorCode;
use runtime::ShardId;

use crate::shard::Shard;

/// How long a membership change waits for a controller.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The state of the quorum as reported by the controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Quorum {
    /// The controller's term.
    pub(crate) epoch: i32,
    /// Every record of the metadata log below this offset is committed.
    pub(crate) committed: i64,
    pub(crate) voters: Vec<Voter>,
}

/// A coordinator in the quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Voter {
    pub(crate) id: i32,
    pub(crate) host: String,
    pub(crate) port: u16,
    /// Whether this coordinator is the controller.
    pub(crate) is_leader: bool,
    /// False while the coordinator is still catching up.
    pub(crate) is_voter: bool,
    /// The coordinator's last known log end offset.
    pub(crate) end: i64,
    /// If the controller cannot reach the coordinator, the milliseconds since its last message.
    pub(crate) down_for_ms: Option<u64>,
}

/// Returns the state of each coordinator, with or without a controller. The list is empty while
/// the broker is starting or stopping.
pub(crate) async fn status(shard: &Rc<Shard>) -> Vec<CoordinatorStatus> {
    let call = shard.on(ShardId(0), |target_shard: Rc<Shard>| async move {
        match target_shard.link() {
            Some(link) => link.coordinator_status(&target_shard.world).await,
            None => Vec::new(),
        }
    });
    call.await.unwrap_or_default()
}

/// Returns the ids of the brokers that share a process with one of `coordinators` and have not
/// registered.
pub(crate) async fn unregistered_brokers(
    shard: &Rc<Shard>,
    coordinators: &[CoordinatorStatus],
) -> Vec<i32> {
    // With separate coordinators, every broker would open connections for every health check.
    if !shard.config.membership.has_embedded_coordinator {
        return Vec::new();
    }
    let is_registered = |id: i32| shard.view.image().brokers().any(|it| it.broker.get() == id);
    // The broker and the coordinator of `corelog server` have the same id.
    let addresses: Vec<String> = coordinators
        .iter()
        .filter(|it| it.is_up && it.id.is_some_and(|id| !is_registered(id)))
        .map(|it| it.address.clone())
        .collect();
    let call = shard.on(ShardId(0), move |target_shard: Rc<Shard>| async move {
        match target_shard.link() {
            Some(link) => link.brokers_beside(&target_shard.world, &addresses).await,
            None => Vec::new(),
        }
    });
    call.await.unwrap_or_default()
}

/// Fetches the state of the quorum from the controller.
///
/// # Errors
/// Fails if no controller responds.
pub(crate) async fn describe(shard: &Rc<Shard>) -> Result<Quorum, CommandError> {
    let call = shard.on(ShardId(0), |target_shard: Rc<Shard>| async move {
        match target_shard.link() {
            Some(link) => link.quorum().await.map_err(|error| error.to_string()),
            None => Err("the broker is starting".to_owned()),
        }
    });
    let not_controller = |message| CommandError { code: ErrorCode::NotController, message };
    call.await.map_err(|gone| not_controller(gone.to_string()))?.map_err(not_controller)
}

/// A change to the quorum's membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    /// Adds the coordinator `id@host:port`.
    Join(String),
    /// Removes the coordinator with this id.
    Leave(u32),
}

/// Starts a membership change, which may still be in progress on return. Retries for a few seconds
/// while the controller changes, as it does when the controller itself is to be removed.
///
/// # Errors
/// Fails if `cluster_id` names another cluster, or the controller rejects the change or does not
/// respond.
pub(crate) async fn change(
    shard: &Rc<Shard>,
    cluster_id: Option<&str>,
    change: Change,
) -> Result<(), CommandError> {
    if cluster_id.is_some_and(|id| id != shard.node.cluster_id) {
        return Err(CommandError {
            code: ErrorCode::InconsistentClusterId,
            message: format!("This is cluster {}.", shard.node.cluster_id),
        });
    }
    let not_controller = |message| CommandError { code: ErrorCode::NotController, message };
    let call = shard.on(ShardId(0), move |target_shard: Rc<Shard>| async move {
        let link = target_shard
            .link()
            .ok_or_else(|| not_controller("the broker is starting".to_owned()))?;
        let deadline = target_shard.world.now() + CHANGE_TIMEOUT;
        loop {
            let error = match link.change_quorum(&change).await {
                Ok(_) => return Ok(()),
                Err(ClientError::Rejected { code, message }) => {
                    CommandError { code, message: message.unwrap_or_default() }
                }
                Err(error) => not_controller(error.to_string()),
            };
            if error.code != ErrorCode::NotController || target_shard.world.now() >= deadline {
                return Err(error);
            }
            target_shard.world.sleep(RETRY_BACKOFF).await;
        }
    });
    call.await.map_err(|gone| not_controller(gone.to_string()))?
}
