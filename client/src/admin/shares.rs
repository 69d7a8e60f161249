//! Share groups: how far they have come, what their members have in flight, and setting that anew.

use protocol::native::configs::Resource;

use super::{Admin, ConfigChange, ConfigEntry, ConfigSource, GroupOffset, accept};
use crate::error::ClientError;

/// How far a share group has come in a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareOffset {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// Everything below is finished; `None` if the group has never read of it.
    pub start: Option<i64>,
    /// How many records are not finished yet; `None` if the group has never read of it.
    pub lag: Option<i64>,
    /// How many of them members have now. This and what follows is `None` from brokers of other makes.
    pub acquired: Option<i64>,
    /// For how long the one has been held that was handed out or renewed first; `None` if none is.
    pub acquired_for_ms: Option<i64>,
    /// How many are given up and not yet copied to the dead letters.
    pub archiving: Option<i64>,
}

/// The kind of resource that a group is.
const GROUP: u8 = 32;

impl Admin {
    /// How far a share group has come, by topic and partition.
    ///
    /// # Errors
    /// [`ClientError::Refused`]. A group that is not there has no offsets.
    pub async fn share_offsets(&self, group: &str) -> Result<Vec<ShareOffset>, ClientError> {
        let ask = async || self.home(group).await?.share_offsets(group).await;
        let mut offsets = self.while_loading(ask).await?;
        offsets.sort_by(|one, other| {
            (&one.topic, one.partition).cmp(&(&other.topic, other.partition))
        });
        Ok(offsets)
    }

    /// Has a share group go on from these offsets; those of one topic stand together. They are on disk when this returns.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with [`crate::ErrorCode::NonEmptyGroup`] while it has members.
    pub async fn set_share_offsets(
        &self,
        group: &str,
        offsets: &[GroupOffset],
    ) -> Result<(), ClientError> {
        let ask = async || self.home(group).await?.set_share_offsets(group, offsets).await;
        self.while_loading(ask).await
    }

    /// A group's settings, all of them.
    ///
    /// # Errors
    /// [`ClientError::Refused`].
    pub async fn describe_group_configs(
        &self,
        group: &str,
    ) -> Result<Vec<ConfigEntry>, ClientError> {
        let resource = Resource::Unknown(GROUP, group);
        let described = self.peer().await?.describe_configs(resource).await?;
        described.map_err(|it| ClientError::Refused { code: it.error, message: it.message })
    }

    /// Changes single settings of a group, which need not exist yet; the others stay as they are. Every broker that answers
    /// knows them when this returns.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with [`crate::ErrorCode::InvalidConfig`].
    pub async fn alter_group_configs(
        &self,
        group: &str,
        changes: &[ConfigChange],
    ) -> Result<(), ClientError> {
        let resource = Resource::Unknown(GROUP, group);
        accept(self.peer().await?.alter_configs(resource, changes).await?)?;
        let (world, config) = (self.cluster.world(), self.cluster.config());
        let deadline = world.now() + config.metadata_timeout;
        for broker in self.cluster.refresh_view().await?.brokers {
            // One that is away hears of them before it serves again.
            while world.now() < deadline
                && let Ok(peer) = self.cluster.peer(broker.id).await
                && let Ok(Ok(entries)) = peer.describe_configs(resource).await
                && !changes.iter().all(|change| is_so(change, &entries))
            {
                world.sleep(config.retry_pause).await;
            }
        }
        Ok(())
    }
}

fn is_so(change: &ConfigChange, entries: &[ConfigEntry]) -> bool {
    match change {
        ConfigChange::Set(name, value) => {
            entries.iter().any(|it| it.name == *name && it.value.as_ref() == Some(value))
        }
        ConfigChange::Reset(name) => {
            !entries.iter().any(|it| it.name == *name && it.source == ConfigSource::Group)
        }
    }
}
