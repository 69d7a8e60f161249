//! Admin operations on share groups (KIP-932): offsets, in-flight records and group settings.

use super::{Admin, ConfigChange, ConfigEntry, ConfigSource, GroupOffset, check_status};
use crate::error::ClientError;
use crate::wire::ConfigResource;

/// A share group's progress in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareOffset {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The share-partition start offset, below which all records are finished. `None` if the group
    /// has never read the partition.
    pub start: Option<i64>,
    /// The number of unfinished records. `None` if the group has never read the partition.
    pub lag: Option<i64>,
    /// The number of records currently acquired by members. This and the following fields are
    /// Corelog extensions and are `None` for other brokers.
    pub acquired: Option<i64>,
    /// Milliseconds since the oldest lock was acquired or renewed; `None` if no record is acquired.
    pub acquired_for_ms: Option<i64>,
    /// The number of records waiting to be copied to the dead-letter topic.
    pub archiving: Option<i64>,
}

impl Admin {
    /// Returns a share group's progress, sorted by topic and partition (DescribeShareGroupOffsets).
    /// The list is empty if the group does not exist.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error for the group or any partition.
    pub async fn share_offsets(&self, group: &str) -> Result<Vec<ShareOffset>, ClientError> {
        let attempt =
            async || self.group_coordinator(group).await?.kafka()?.share_offsets(group).await;
        let mut offsets = self.retry_on_coordinator_errors(attempt).await?;
        offsets.sort_by(|one, other| {
            (&one.topic, one.partition).cmp(&(&other.topic, other.partition))
        });
        Ok(offsets)
    }

    /// Sets a share group's start offsets (AlterShareGroupOffsets). Entries of the same topic must
    /// be adjacent. The offsets are durable when this returns.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with [`crate::ErrorCode::NonEmptyGroup`] if the group has active
    /// members.
    pub async fn set_share_offsets(
        &self,
        group: &str,
        offsets: &[GroupOffset],
    ) -> Result<(), ClientError> {
        let attempt = async || {
            self.group_coordinator(group).await?.kafka()?.set_share_offsets(group, offsets).await
        };
        self.retry_on_coordinator_errors(attempt).await
    }

    /// Returns all settings of a group, including defaults (DescribeConfigs).
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error, for example because the principal
    /// is not authorized.
    pub async fn describe_group_configs(
        &self,
        group: &str,
    ) -> Result<Vec<ConfigEntry>, ClientError> {
        let resource = ConfigResource::Group(group);
        let described = self.peer().await?.describe_configs_with(resource, true, None).await?;
        described.map_err(|it| ClientError::Rejected { code: it.error, message: it.message })
    }

    /// Sets or resets the given settings of a group, which need not exist yet
    /// (IncrementalAlterConfigs). Then waits, for at most `metadata_timeout`, until every reachable
    /// broker has applied them.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with [`crate::ErrorCode::InvalidConfig`] if a name or value is
    /// invalid.
    pub async fn alter_group_configs(
        &self,
        group: &str,
        changes: &[ConfigChange],
    ) -> Result<(), ClientError> {
        let resource = ConfigResource::Group(group);
        check_status(self.peer().await?.alter_configs(resource, changes).await?)?;
        let (world, config) = (self.cluster.world(), self.cluster.config());
        let deadline = world.now() + config.metadata_timeout;
        for broker in self.cluster.refresh_view().await?.brokers {
            // Skip unreachable brokers: they apply the change before they serve clients again.
            while world.now() < deadline
                && let Ok(peer) = self.cluster.peer(broker.id).await
                && let Ok(Ok(entries)) = peer.describe_configs(resource).await
                && !changes.iter().all(|change| is_applied(change, &entries))
            {
                world.sleep(config.retry_backoff).await;
            }
        }
        Ok(())
    }
}

fn is_applied(change: &ConfigChange, entries: &[ConfigEntry]) -> bool {
    match change {
        ConfigChange::Set(name, value) => {
            entries.iter().any(|it| it.name == *name && it.value.as_ref() == Some(value))
        }
        ConfigChange::Reset(name) => {
            !entries.iter().any(|it| it.name == *name && it.source == ConfigSource::Group)
        }
    }
}
