//! Who stands behind the metadata log: the coordinators.

use std::rc::Rc;

use client::ClientError;
use metadata::control::Refusal;
use protocol::ErrorCode;
use runtime::ShardId;

use crate::shard::Shard;

/// The quorum as the controller knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Quorum {
    /// The controller's term.
    pub(crate) epoch: i32,
    /// Every record of the metadata log below is committed.
    pub(crate) committed: i64,
    pub(crate) voters: Vec<Voter>,
}

/// A member of the quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Voter {
    pub(crate) id: i32,
    pub(crate) host: String,
    pub(crate) port: u16,
    /// Whether it is the controller.
    pub(crate) leads: bool,
    /// One that does not vote is still catching up.
    pub(crate) votes: bool,
    /// Up to where its log is known to go.
    pub(crate) end: i64,
}

/// Asks for the quorum.
///
/// # Errors
/// No controller answers.
pub(crate) async fn describe(shard: &Rc<Shard>) -> Result<Quorum, Refusal> {
    let asked = shard.on(ShardId(0), |there: Rc<Shard>| async move {
        match there.link() {
            Some(link) => link.quorum().await.map_err(|error| error.to_string()),
            None => Err("the broker is starting".to_owned()),
        }
    });
    let refused = |message| Refusal { code: ErrorCode::NotController, message };
    asked.await.map_err(|gone| refused(gone.to_string()))?.map_err(refused)
}

/// Who is to belong to the quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    /// The coordinator `number@host:port` joins.
    Join(String),
    /// The coordinator with this number leaves.
    Leave(u32),
}

/// Has the quorum change. It is under way when this returns.
///
/// # Errors
/// It is not possible, another cluster is meant, or no controller answers.
pub(crate) async fn change(
    shard: &Rc<Shard>,
    cluster_id: Option<&str>,
    change: Change,
) -> Result<(), Refusal> {
    if cluster_id.is_some_and(|id| id != shard.node.cluster_id) {
        return Err(Refusal {
            code: ErrorCode::InconsistentClusterId,
            message: format!("This is cluster {}.", shard.node.cluster_id),
        });
    }
    let refused = |message| Refusal { code: ErrorCode::NotController, message };
    let asked = shard.on(ShardId(0), move |there: Rc<Shard>| async move {
        let link = there.link().ok_or_else(|| refused("the broker is starting".to_owned()))?;
        link.change_quorum(&change).await.map(drop).map_err(|error| match error {
            ClientError::Refused { code, message } => {
                Refusal { code, message: message.unwrap_or_default() }
            }
            error => refused(error.to_string()),
        })
    });
    asked.await.map_err(|gone| refused(gone.to_string()))?
}
