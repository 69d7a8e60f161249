//! A broker's log directories (KIP-113).

use serde::Serialize;

use super::{Admin, NamedPartition};
use crate::error::ClientError;

/// One log directory of a broker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LogDir {
    /// The path on the broker.
    pub path: String,
    /// Whether its disk has failed or is missing.
    pub is_offline: bool,
    /// Whether it gets no new replicas (KIP-1066).
    pub is_cordoned: bool,
    /// The size of its file system, if known.
    pub total_bytes: Option<u64>,
    /// The free space, if known.
    pub free_bytes: Option<u64>,
    /// Its replicas of existing topics.
    pub replicas: Vec<LogDirReplica>,
}

/// A replica in a [`LogDir`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LogDirReplica {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The size of its log, or of what has been copied.
    pub bytes: u64,
    /// Whether it is still moving here from another directory of the broker.
    pub is_future: bool,
}

impl Admin {
    /// Lists a broker's directories (DescribeLogDirs).
    ///
    /// # Errors
    /// The broker is unreachable, or the caller may not describe the cluster.
    pub async fn describe_log_dirs(&self, broker: i32) -> Result<Vec<LogDir>, ClientError> {
        self.cluster.current_peer(broker).await?.kafka()?.describe_log_dirs().await
    }

    /// Starts to move a broker's replicas to its directory at `path` (AlterReplicaLogDirs). Naming
    /// a replica's current directory cancels its move.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] for the first replica that the broker lacks or that is offline, or
    /// if the directory is unknown, offline or cordoned. The other replicas may still move.
    pub async fn move_to_log_dir(
        &self,
        broker: i32,
        path: &str,
        replicas: &[NamedPartition],
    ) -> Result<(), ClientError> {
        for part in replicas.chunks(1_000) {
            self.cluster
                .current_peer(broker)
                .await?
                .kafka()?
                .alter_replica_log_dirs(path, part)
                .await?;
        }
        Ok(())
    }
}
