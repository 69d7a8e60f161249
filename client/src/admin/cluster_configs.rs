//! Admin operations on the settings of one broker or of all brokers (KIP-226).

use super::{Admin, ConfigChange, ConfigEntry, check_status};
use crate::error::ClientError;
use crate::wire::ConfigResource;

/// The broker setting that excludes log directories from new assignments (KIP-1066).
pub(super) const CORDONED_LOG_DIRS: &str = "cordoned.log.dirs";

impl Admin {
    /// Returns all settings of the broker with the id `broker`, including defaults, or for `None`
    /// the dynamic defaults of all brokers. The list is sorted by name (DescribeConfigs).
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker is down or the principal is not authorized.
    pub async fn describe_cluster_configs(
        &self,
        broker: Option<i32>,
    ) -> Result<Vec<ConfigEntry>, ClientError> {
        let (peer, name) = match broker {
            Some(id) => (self.cluster.current_peer(id).await?, id.to_string()),
            None => (self.peer().await?, String::new()),
        };
        let mut entries = peer
            .describe_configs(ConfigResource::Broker(&name))
            .await?
            .map_err(|it| ClientError::Rejected { code: it.error, message: it.message })?;
        entries.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(entries)
    }

    /// Sets or resets the given settings of the broker with the id `broker`, or for `None` the
    /// defaults of all brokers, and leaves the others unchanged (IncrementalAlterConfigs, KIP-339).
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if a setting is invalid or cannot be changed at runtime.
    pub async fn alter_cluster_configs(
        &self,
        broker: Option<i32>,
        changes: &[ConfigChange],
    ) -> Result<(), ClientError> {
        let name = broker.map_or_else(String::new, |id| id.to_string());
        check_status(
            self.peer().await?.alter_configs(ConfigResource::Broker(&name), changes).await?,
        )
    }

    /// Excludes a broker from the assignment of new partitions, or includes it again (KIP-1066).
    /// The broker keeps the replicas that it has.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the principal is not authorized or no controller responds.
    pub async fn set_cordoned(&self, broker: i32, cordoned: bool) -> Result<(), ClientError> {
        let name = CORDONED_LOG_DIRS.to_owned();
        let change = if cordoned {
            ConfigChange::Set(name, "*".to_owned())
        } else {
            ConfigChange::Reset(name)
        };
        self.alter_cluster_configs(Some(broker), &[change]).await
    }

    /// Removes the registration and the settings of a stopped broker (UnregisterBroker).
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker is running, is not registered, or is the last
    /// in-sync replica of a partition.
    pub async fn unregister_broker(&self, broker: i32) -> Result<(), ClientError> {
        self.peer().await?.kafka()?.unregister_broker(broker).await
    }
}
