//! Admin operations on groups: list, describe, delete, and read or reset consumer offsets. For
//! share groups, see `shares.rs`.

use std::collections::{BTreeMap, BTreeSet};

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

    /// Like [`Self::list_groups`], but also during an outage. The second list has a sentence for
    /// each reason why groups may be missing.
    ///
    /// # Errors
    /// As [`Self::list_groups`], if no broker lists its groups.
    pub async fn list_available_groups(
        &self,
    ) -> Result<(Vec<GroupListing>, Vec<String>), ClientError> {
        let brokers = self.describe_cluster().await?.brokers;
        let lists = futures_util::future::join_all(brokers.iter().map(async |broker| {
            let attempt = async || self.cluster.peer(broker.id).await?.kafka()?.list_groups().await;
            let list = self
                .cluster
                .world()
                .timeout(Self::LISTING_TIMEOUT, self.retry_on_coordinator_errors(attempt))
                .await;
            let timeout_ms = Self::LISTING_TIMEOUT.as_millis() as u64;
            list.map_err(|_elapsed| crate::ChannelError::TimedOut {
                address: broker.address(),
                timeout_ms,
            })?
        }));
        let (mut groups, mut gaps) = (Vec::new(), Vec::new());
        for (list, broker) in lists.await.into_iter().zip(&brokers) {
            match list {
                Ok(list) => groups.extend(list),
                Err(error) if gaps.len() + 1 == brokers.len() => return Err(error),
                Err(error) => {
                    gaps.push(format!("the groups of broker {} are missing: {error}", broker.id));
                }
            }
        }
        groups.sort_by(|one: &GroupListing, other| one.id.cmp(&other.id));
        Ok((groups, gaps))
    }

    /// Returns a warning if groups cannot be listed because their coordinator is offline. Needs
    /// `DESCRIBE` on `__consumer_offsets`.
    pub async fn offline_groups_warning(&self) -> Option<&'static str> {
        let topics = self.cluster.named_topics(&["__consumer_offsets"]).await.ok()?.topics;
        let is_offline =
            topics.first()?.outcome.as_ref().ok()?.partitions.iter().any(|it| it.leader.is_none());
        is_offline.then_some(
            "groups may be missing, because partitions of __consumer_offsets have no leader; see \
             'corelog cluster health'",
        )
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

    /// Returns the partitions in which a group of any kind has an offset, by topic.
    ///
    /// # Errors
    /// As [`Self::group_offsets`].
    pub async fn group_partitions(
        &self,
        group: &GroupView,
    ) -> Result<BTreeMap<String, Vec<i32>>, ClientError> {
        let mut all: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        let mut add = |topic, partition| all.entry(topic).or_default().push(partition);
        if group.kind == GroupKind::Share {
            self.share_offsets(&group.id)
                .await?
                .into_iter()
                .for_each(|it| add(it.topic, it.partition));
        } else {
            self.group_offsets(&group.id)
                .await?
                .into_iter()
                .for_each(|it| add(it.topic, it.partition));
        }
        Ok(all)
    }

    /// Deletes a group's offsets in one topic, and returns their number (OffsetDelete, KIP-496, or
    /// DeleteShareGroupOffsets).
    ///
    /// # Errors
    /// [`ClientError::Config`] if the group has no offsets in the topic; [`ClientError::Rejected`]
    /// if a member subscribes to the topic, or a share group has members.
    pub async fn delete_group_offsets(
        &self,
        group: &str,
        topic: &str,
    ) -> Result<usize, ClientError> {
        let view = self.describe_group(group).await?;
        let Some(partitions) = self.group_partitions(&view).await?.remove(topic) else {
            return Err(ClientError::Config(format!(
                "group {group:?} has no offsets in topic {topic:?}"
            )));
        };
        let attempt = async || {
            let peer = self.group_coordinator(group).await?;
            match view.kind {
                GroupKind::Share => peer.kafka()?.delete_share_offsets(group, topic).await,
                _ => peer.kafka()?.delete_group_offsets(group, topic, &partitions).await,
            }
        };
        self.retry_on_coordinator_errors(attempt).await.map(|()| partitions.len())
    }

    /// Returns a connection to the group coordinator of `group`.
    pub(crate) async fn group_coordinator(&self, group: &str) -> Result<Peer, ClientError> {
        let broker = self.peer().await?.find_group_coordinator(group).await?;
        self.cluster.current_peer(broker).await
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
