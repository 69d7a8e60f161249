//! Requests that change metadata, on their way to the controller and back.

use std::rc::Rc;

use metadata::Image;
use metadata::control::{Command, FEATURES, Refusal, Reply};
use metadata::image::ApplyError;
use metadata::record::{BrokerRecord, BrokerState, MemberKey};
use protocol::ErrorCode;
use protocol::formats::FORMATS;

use crate::shard::view::Node;
use crate::shard::{Gone, Shard};

/// Why a decided change did not take effect.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangeError {
    /// What was decided contradicts what this broker knows.
    #[error(transparent)]
    Unfit(#[from] ApplyError),
    /// A shard has stopped.
    #[error(transparent)]
    Gone(#[from] Gone),
    /// What was agreed on cannot be noted in this broker's directory.
    #[error("{0}")]
    Directory(String),
    /// The cluster has agreed on formats that this program does not know.
    #[error("the cluster's {0}")]
    Formats(String),
    /// The controller of the cluster refuses.
    #[error(transparent)]
    Refused(Refusal),
    /// Nobody can say what the cluster decides.
    #[error("no controller answers: {0}")]
    NoController(String),
    /// The broker stops.
    #[error("the broker is stopping")]
    Stopping,
}

/// The reply to a request, given once what it changes is on disk and known to every shard.
///
/// # Errors
/// Nothing was changed, or nobody can say whether it was; the refusal is what every item of the request is told.
pub(crate) async fn decide(shard: &Rc<Shard>, command: Command) -> Result<Reply, Refusal> {
    shard.decide(command).await.map_err(|error| refusal(&error))
}

/// What this broker knows of the cluster, brought up to date with the controller if something that a request names is missing:
/// whoever has just made a topic by another broker may go on with it here.
pub(crate) async fn image_with(shard: &Rc<Shard>, has: impl Fn(&Image) -> bool) -> Rc<Image> {
    let image = shard.view.image();
    if has(&image) {
        return image;
    }
    // It changes nothing, and is answered once all that was decided before is known here. If no controller answers, the request
    // itself will be told.
    let _answered = decide(shard, Command::Reassign(Vec::new())).await;
    shard.view.image()
}

/// What a client is told when the controller could not carry out a change. Kafka's own clients try again.
fn refusal(error: &ChangeError) -> Refusal {
    let code = match error {
        ChangeError::Refused(refusal) => return refusal.clone(),
        ChangeError::Gone(_) | ChangeError::NoController(_) | ChangeError::Stopping => {
            ErrorCode::NotController
        }
        ChangeError::Unfit(_) | ChangeError::Directory(_) | ChangeError::Formats(_) => {
            ErrorCode::KafkaStorageError
        }
    };
    Refusal { code, message: error.to_string() }
}

/// What a client is told when the controller answered another question than was asked; that cannot be, unless the
/// broker has a fault.
pub(crate) fn unexpected() -> Refusal {
    Refusal {
        code: ErrorCode::UnknownServerError,
        message: "unexpected response from the controller".to_owned(),
    }
}

/// What the cluster is told of this broker.
pub(crate) fn record_of(node: &Node, directory: [u8; 16]) -> BrokerRecord {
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

/// Has the cluster agree on a key by which its brokers know each other, if this one wants to know them and there is none yet.
///
/// # Errors
/// It could not be written down, or the machine has no secrets to give.
pub(crate) async fn agree_on_key(shard: &Rc<Shard>) -> Result<(), Refusal> {
    if shard.config.authorization.is_none() || shard.view.image().member_key().is_some() {
        return Ok(());
    }
    let key = shard.world.secret().map_err(|error| Refusal {
        code: ErrorCode::UnknownServerError,
        message: format!("no secret can be made: {error}"),
    })?;
    decide(shard, Command::SetMemberKey(MemberKey(key))).await.map(drop)
}

/// Has the cluster agree on the features that it has not agreed on yet. The level of its formats is for operators to raise.
///
/// # Errors
/// They could not be written down.
pub(crate) async fn finalize_features(shard: &Rc<Shard>) -> Result<(), Refusal> {
    let image = shard.view.image();
    let undecided = |name: &str| name != FORMATS && image.feature(name).is_none();
    for (name, levels) in FEATURES.iter().filter(|(name, _)| undecided(name)) {
        decide(shard, Command::SetFeature((*name).to_owned(), *levels.end())).await?;
    }
    Ok(())
}

/// Carries out what nothing stands against; one result for each item, in the order of the items.
pub(crate) async fn carry_out<Q, T>(
    items: impl Iterator<Item = Result<Q, Refusal>>,
    run: impl AsyncFnOnce(Vec<Q>) -> Vec<Result<T, Refusal>>,
) -> Vec<Result<T, Refusal>> {
    let mut wanted = Vec::new();
    let verdicts: Vec<Result<(), Refusal>> =
        items.map(|item| item.map(|item| wanted.push(item))).collect();
    let results = if wanted.is_empty() { Vec::new() } else { run(wanted).await };
    let mut results = results.into_iter();
    let missing = || Err(unexpected());
    let one = |verdict: Result<(), Refusal>| {
        verdict.and_then(|()| results.next().unwrap_or_else(missing))
    };
    verdicts.into_iter().map(one).collect()
}
