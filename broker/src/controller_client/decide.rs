//! Forwards metadata changes to the controller and converts failures to API errors.

use std::rc::Rc;

use metadata::Image;
use metadata::control::{Command, CommandError, FEATURES, Reply};
use metadata::image::ApplyError;
use metadata::record::{BrokerRecord, BrokerState, MemberKey};
use protocol::ErrorCode;
use protocol::formats::FORMATS;

use crate::shard::view::NodeInfo;
use crate::shard::{Shard, ShardGone};

/// Why a metadata change failed or could not be applied on this broker.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangeError {
    /// The metadata records are inconsistent with this broker's image.
    #[error(transparent)]
    Inconsistent(#[from] ApplyError),
    /// A shard has stopped.
    #[error(transparent)]
    Gone(#[from] ShardGone),
    /// The cluster state could not be persisted in this broker's data directory.
    #[error("{0}")]
    Directory(String),
    /// The cluster uses a format level that this release does not support.
    #[error("the cluster's {0}")]
    Formats(String),
    /// The controller rejected the request.
    #[error(transparent)]
    Rejected(CommandError),
    /// No controller is available, or the outcome of the request is unknown.
    #[error("no response from the controller ({0}); 'corelog cluster health' checks the quorum")]
    NoController(String),
    /// The controller's metadata is from a later recovery generation than this broker's.
    #[error("the quorum was recovered, and this broker's metadata is void; start the broker again")]
    QuorumRecovered,
    /// The controller's metadata is from an earlier recovery generation than this broker's.
    #[error(
        "this broker has joined a recovered quorum, but the controller has metadata from before \
         the recovery; see docs/user/runbooks/lost-quorum.md"
    )]
    SupersededController,
    /// The controller's metadata lacks changes that this broker saw before it stopped.
    #[error(
        "the controller's metadata lacks changes that this broker has seen, as happens when the \
         coordinators start on old copies of their disks; stop them and run \
         'corelog cluster recover'; see docs/user/runbooks/backup-and-restore.md"
    )]
    RolledBack,
    /// Another data directory has taken over this broker's id, as the text describes.
    #[error("this broker was replaced: {0}; see docs/user/runbooks/replace-host.md")]
    Replaced(String),
    /// The broker is shutting down.
    #[error("the broker is stopping")]
    Stopping,
}

/// Sends a command to the controller and returns its reply once the change is durable and applied
/// on every shard.
///
/// # Errors
/// Fails if nothing was changed or the outcome is unknown. The error applies to every item of the
/// request.
pub(crate) async fn decide(shard: &Rc<Shard>, command: Command) -> Result<Reply, CommandError> {
    shard.decide(command).await.map_err(|error| to_api_error(&error))
}

/// Returns the metadata image, first catching up with the controller if `has` is false for it. This
/// lets a client use a topic right after creating it through another broker.
pub(crate) async fn image_with(shard: &Rc<Shard>, has: impl Fn(&Image) -> bool) -> Rc<Image> {
    let image = shard.view.image();
    if has(&image) {
        return image;
    }
    // An empty command acts as a barrier: it returns once all earlier metadata is applied here. If
    // no controller responds, the client's own request reports the error.
    let _reply = decide(shard, Command::Reassign(Vec::new())).await;
    shard.view.image()
}

/// Converts a failed change to an error for the client. Kafka's Java clients retry on these codes.
fn to_api_error(error: &ChangeError) -> CommandError {
    let code = match error {
        ChangeError::Rejected(api_error) => return api_error.clone(),
        ChangeError::Gone(_)
        | ChangeError::NoController(_)
        | ChangeError::QuorumRecovered
        | ChangeError::SupersededController
        | ChangeError::RolledBack
        | ChangeError::Replaced(_)
        | ChangeError::Stopping => ErrorCode::NotController,
        ChangeError::Inconsistent(_) | ChangeError::Directory(_) | ChangeError::Formats(_) => {
            ErrorCode::KafkaStorageError
        }
    };
    CommandError { code, message: error.to_string() }
}

/// The error returned when the controller's reply does not match the command, which indicates a
/// bug.
pub(crate) fn unexpected() -> CommandError {
    CommandError {
        code: ErrorCode::UnknownServerError,
        message: "unexpected response from the controller".to_owned(),
    }
}

/// Builds this broker's registration record.
pub(crate) fn record_of(node: &NodeInfo, directory: [u8; 16]) -> BrokerRecord {
    BrokerRecord {
        broker: node.broker_id,
        directory,
        endpoints: node.endpoints.clone(),
        rack: node.rack.clone(),
        epoch: 0,
        state: BrokerState::Serving,
        served: 0,
    }
}

/// Generates the cluster key with which brokers authenticate each other, if authorization is
/// enabled and no key exists yet.
///
/// # Errors
/// Fails if the system provides no random bytes or the controller cannot store the key.
pub(crate) async fn ensure_node_key(shard: &Rc<Shard>) -> Result<(), CommandError> {
    if shard.config.authorization.is_none() || shard.view.image().member_key().is_some() {
        return Ok(());
    }
    decide(shard, Command::SetMemberKey(new_node_key(shard)?)).await.map(drop)
}

/// Generates a cluster key.
///
/// # Errors
/// Fails if the system provides no random bytes.
pub(crate) fn new_node_key(shard: &Shard) -> Result<MemberKey, CommandError> {
    shard.world.secret().map(MemberKey).map_err(|error| CommandError {
        code: ErrorCode::UnknownServerError,
        message: format!("failed to generate a secret: {error}"),
    })
}

/// Finalizes every feature that has no level yet. The format level is excluded, because only
/// operators raise it.
///
/// # Errors
/// Fails if the controller cannot store a feature level.
pub(crate) async fn finalize_features(shard: &Rc<Shard>) -> Result<(), CommandError> {
    let image = shard.view.image();
    let undecided = |name: &str| name != FORMATS && image.feature(name).is_none();
    for (name, levels) in FEATURES.iter().filter(|(name, _)| undecided(name)) {
        decide(shard, Command::SetFeature((*name).to_owned(), *levels.end())).await?;
    }
    Ok(())
}

/// Passes the items that are `Ok` to `run` as one batch. Returns one result per item, in the
/// original order. Other tasks may run between two items.
pub(crate) async fn run_valid<Q, T>(
    shard: &Shard,
    items: impl Iterator<Item = Result<Q, CommandError>>,
    run: impl AsyncFnOnce(Vec<Q>) -> Vec<Result<T, CommandError>>,
) -> Vec<Result<T, CommandError>> {
    let mut valid = Vec::new();
    let checks: Vec<Result<(), CommandError>> =
        shard.world.collect(items.map(|item| item.map(|item| valid.push(item)))).await;
    let results = if valid.is_empty() { Vec::new() } else { run(valid).await };
    let mut results = results.into_iter();
    let missing = || Err(unexpected());
    let one = |check: Result<(), CommandError>| {
        check.and_then(|()| results.next().unwrap_or_else(missing))
    };
    shard.world.collect(checks.into_iter().map(one)).await
}

/// Returns `error` as the result of each of `count` items.
pub(crate) async fn fail_all<T>(
    shard: &Shard,
    error: CommandError,
    count: usize,
) -> Vec<Result<T, CommandError>> {
    shard.world.collect(std::iter::repeat_n(error, count).map(Err)).await
}
