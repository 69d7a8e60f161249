//! Admin operations on groups: list, describe, delete, and read or reset consumer offsets. For
//! share groups, see `shares.rs`.

use std::collections::BTreeSet;

use protocol::error_code::ErrorCode;

use super::Admin;
use crate::error::ClientError;
use crate::wire::Peer;

/// A group as returned by [`Admin::list_groups`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupListing {
    /// The group id.
    pub id: String,
    /// The protocol type, such as `consumer`, `connect` or `sr`. Empty if the group only stores
    /// offsets.
    pub protocol_type: String,
    /// The group state, such as `Stable` or `Empty`. Empty if the broker does not report it.
    pub state: String,
    /// The group type, such as `classic`, `consumer` or `share`. Empty if the broker does not
    /// report it.
    pub kind: String,
}

/// The rebalance protocol that a group uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupKind {
    /// The classic protocol, in which a member computes the assignment.
    Classic,
    /// The consumer protocol, in which the broker assigns each partition to one member (KIP-848).
    Consumer,
    /// A share group, whose members consume individual records from shared partitions (KIP-932).
    Share,
    /// A Kafka Streams group, in which the broker assigns tasks to members (KIP-1071).
    Streams,
}

/// A group's state and members, as returned by [`Admin::describe_group`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupView {
    /// The group id.
    pub id: String,
    /// The rebalance protocol that the group uses.
    pub kind: GroupKind,
    /// The group state, such as `Stable` or `Empty`.
    pub state: String,
    /// The protocol type, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// The name of the assignor. May be empty unless the group is stable.
    pub protocol: String,
    /// The current members.
    pub members: Vec<GroupMember>,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMember {
    /// The member id.
    pub id: String,
    /// The `group.instance.id` of a static member (KIP-345).
    pub instance_id: Option<String>,
    /// The member's `client.id`.
    pub client_id: String,
    /// The IP address that the member connects from.
    pub host: String,
    /// The assigned partitions, as (topic, partition index).
    pub partitions: Vec<(String, i32)>,
}

/// A group's offset in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupOffset {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The next offset to read.
    pub offset: i64,
}

impl Admin {
    /// Lists the groups of all brokers, sorted by id (ListGroups).
    ///
    /// # Errors
    /// [`ClientError::Channel`] if any broker does not respond; [`ClientError::Config`] over the
    /// native protocol.
    pub async fn list_groups(&self) -> Result<Vec<GroupListing>, ClientError> {
        let mut groups = Vec::new();
        for broker in self.describe_cluster().await?.brokers {
            groups.extend(
                self.retry_on_coordinator_errors(async || {
                    self.cluster.peer(broker.id).await?.kafka()?.list_groups().await
                })
                .await?,
            );
        }
        groups.sort_by(|one: &GroupListing, other| one.id.cmp(&other.id));
        Ok(groups)
    }

    /// Returns the state and members of a classic, consumer, share or streams group (DescribeGroups
    /// and its per-type counterparts).
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with [`ErrorCode::GroupIdNotFound`] if the group does not exist.
    pub async fn describe_group(&self, group: &str) -> Result<GroupView, ClientError> {
        self.retry_on_coordinator_errors(async || {
            self.group_coordinator(group).await?.kafka()?.describe_group(group).await
        })
        .await
    }

    /// Returns a consumer group's committed offsets, sorted by topic and partition (OffsetFetch).
    ///
    /// # Errors
    /// [`ClientError`] if the group coordinator is unavailable or rejects the request.
    pub async fn group_offsets(&self, group: &str) -> Result<Vec<GroupOffset>, ClientError> {
        self.offsets_of(group, None).await
    }

    /// Like [`Self::group_offsets`]. If `parts` is given, fetches only those partitions and waits
    /// for pending transactional commits to them (KIP-447), so that a consumer does not reprocess
    /// their records.
    pub(crate) async fn offsets_of(
        &self,
        group: &str,
        parts: Option<&BTreeSet<(String, i32)>>,
    ) -> Result<Vec<GroupOffset>, ClientError> {
        let attempt = async || {
            self.group_coordinator(group).await?.kafka()?.group_offsets(group, parts).await
        };
        let mut offsets = self.retry_on_coordinator_errors(attempt).await?;
        offsets.sort_by(|one, other| {
            (&one.topic, one.partition).cmp(&(&other.topic, other.partition))
        });
        Ok(offsets)
    }

    /// Sets a consumer group's committed offsets (OffsetCommit). Entries of the same topic must be
    /// adjacent. The offsets are durable when this returns.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with [`ErrorCode::UnknownMemberId`] if the group has active
    /// members.
    pub async fn set_group_offsets(
        &self,
        group: &str,
        offsets: &[GroupOffset],
    ) -> Result<(), ClientError> {
        self.set_group_offsets_with(group, offsets, &[]).await
    }

    /// Like [`Self::set_group_offsets`], with the metadata of each offset.
    pub(crate) async fn set_group_offsets_with(
        &self,
        group: &str,
        offsets: &[GroupOffset],
        metadata: &[&str],
    ) -> Result<(), ClientError> {
        let attempt = async || {
            self.group_coordinator(group)
                .await?
                .kafka()?
                .set_group_offsets(group, offsets, metadata)
                .await
        };
        self.retry_on_coordinator_errors(attempt).await
    }

    /// Deletes a group and its offsets (DeleteGroups).
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with [`ErrorCode::NonEmptyGroup`] if the group has members, or
    /// [`ErrorCode::GroupIdNotFound`] if it does not exist.
    pub async fn delete_group(&self, group: &str) -> Result<(), ClientError> {
        self.retry_on_coordinator_errors(async || {
            self.group_coordinator(group).await?.kafka()?.delete_group(group).await
        })
        .await
    }

    /// Returns a connection to the group coordinator of `group`.
    pub(crate) async fn group_coordinator(&self, group: &str) -> Result<Peer, ClientError> {
        let broker = self.peer().await?.find_group_coordinator(group).await?;
        self.cluster.coordinator(broker).await
    }

    /// Retries `attempt` until `metadata_timeout` while a group or transaction coordinator is
    /// loading, has moved, or is completing an earlier transaction.
    pub(crate) async fn retry_on_coordinator_errors<T>(
        &self,
        attempt: impl AsyncFn() -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let (world, config) = (self.cluster.world(), self.cluster.config());
        let deadline = world.now() + config.metadata_timeout;
        loop {
            let outcome = attempt().await;
            let is_retriable = outcome.as_ref().is_err_and(is_retriable_coordinator_error);
            if !is_retriable || world.now() >= deadline {
                return outcome;
            }
            world.sleep(config.retry_backoff).await;
        }
    }
}

/// Returns whether `error` means that the group coordinator, transaction coordinator or controller
/// has moved or is temporarily unable to serve the request.
pub(crate) fn is_retriable_coordinator_error(error: &ClientError) -> bool {
    matches!(
        error,
        ClientError::Rejected {
            code: ErrorCode::CoordinatorLoadInProgress
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::NotCoordinator
                | ErrorCode::NotController
                | ErrorCode::ConcurrentTransactions
                | ErrorCode::UnstableOffsetCommit,
            ..
        }
    )
}
