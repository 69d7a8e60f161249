//! Admin operations on the coordinator quorum, partition sizes, reassignments and leader elections.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;

use super::Admin;
use crate::error::ClientError;
use crate::view::TopicView;

/// How long to wait for each broker's DescribeLogDirs response.
const LOG_DIRS_TIMEOUT: Duration = Duration::from_secs(3);

/// A partition, as (topic name, partition index).
pub type NamedPartition = (String, i32);

/// A coordinator in the Raft quorum that stores the cluster metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumMember {
    /// The coordinator id.
    pub id: i32,
    /// Whether this coordinator is the Raft leader, and therefore the controller.
    pub is_leader: bool,
    /// Whether this coordinator is a voter. A non-voter is still catching up.
    pub is_voter: bool,
    /// The end offset of this coordinator's copy of the metadata log; -1 if unknown.
    pub log_end_offset: i64,
    /// Its last fetch by the leader's clock, in Unix milliseconds; -1 if there was none (KIP-836).
    pub last_fetch_ms: i64,
}

/// A partition reassignment in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionReassignment {
    /// The partition being reassigned.
    pub partition: NamedPartition,
    /// Ids of the brokers that are being added as replicas.
    pub adding: Vec<i32>,
    /// Ids of the brokers whose replicas are removed when the reassignment completes.
    pub removing: Vec<i32>,
}

impl Admin {
    /// Returns the coordinators of the metadata quorum (DescribeQuorum, KIP-595).
    ///
    /// # Errors
    /// [`ClientError`] if no broker responds, no controller is elected in time, or the request is
    /// rejected.
    pub async fn describe_quorum(&self) -> Result<Vec<QuorumMember>, ClientError> {
        // Retry while a controller election is in progress.
        self.retry_on_coordinator_errors(async || {
            self.peer().await?.kafka()?.describe_quorum().await
        })
        .await
    }

    /// Adds the running coordinator at `address` (host, port) to the quorum (AddRaftVoter,
    /// KIP-853). It becomes a voter once it has caught up; see [`Self::describe_quorum`].
    ///
    /// # Errors
    /// [`ClientError`] if no broker responds or the controller rejects the change.
    pub async fn add_coordinator(&self, id: i32, address: (&str, u16)) -> Result<(), ClientError> {
        self.peer().await?.kafka()?.add_coordinator(id, address).await
    }

    /// Removes a coordinator from the quorum (RemoveRaftVoter, KIP-853).
    ///
    /// # Errors
    /// [`ClientError`] if no broker responds or the controller rejects the change.
    pub async fn remove_coordinator(&self, id: i32) -> Result<(), ClientError> {
        self.peer().await?.kafka()?.remove_coordinator(id).await
    }

    /// Returns the size in bytes of each partition's largest replica (DescribeLogDirs). Brokers
    /// that fail or take more than 3 seconds are skipped.
    ///
    /// # Errors
    /// [`ClientError`] if the list of brokers cannot be fetched.
    pub async fn partition_bytes(&self) -> Result<BTreeMap<NamedPartition, u64>, ClientError> {
        let sizes = self.replica_bytes().await?.into_iter();
        Ok(sizes.map(|(partition, it)| (partition, it.into_values().max().unwrap_or(0))).collect())
    }

    /// Like [`Self::partition_bytes`], with the size of each replica by broker id.
    pub(super) async fn replica_bytes(
        &self,
    ) -> Result<BTreeMap<NamedPartition, BTreeMap<i32, u64>>, ClientError> {
        let of_broker = async |id: i32| {
            let request = self.describe_log_dirs(id);
            (id, self.cluster.world().timeout(LOG_DIRS_TIMEOUT, request).await)
        };
        let brokers = self.describe_cluster().await?.brokers;
        let mut sizes: BTreeMap<NamedPartition, BTreeMap<i32, u64>> = BTreeMap::new();
        for (broker, response) in join_all(brokers.iter().map(|it| of_broker(it.id))).await {
            // A broker that just failed may still be listed. Other replicas report its partitions.
            let Ok(Ok(logs)) = response else {
                tracing::info!(broker, "broker did not report its log sizes; skipping it");
                continue;
            };
            for it in logs.into_iter().flat_map(|it| it.replicas).filter(|it| !it.is_future) {
                sizes.entry((it.topic, it.partition)).or_default().insert(broker, it.bytes);
            }
        }
        Ok(sizes)
    }

    /// Returns the metadata of all topics from one Metadata request, sorted by name.
    ///
    /// # Errors
    /// [`ClientError::Channel`] if no broker responds.
    pub async fn describe_all_topics(&self) -> Result<Vec<TopicView>, ClientError> {
        let topics = self.cluster.all_topics().await?.topics.into_iter();
        let mut views: Vec<TopicView> = topics.filter_map(|it| it.outcome.ok()).collect();
        views.sort_by(|one, other| one.name().cmp(other.name()));
        Ok(views)
    }

    /// Lists the partition reassignments in progress (ListPartitionReassignments, KIP-455).
    ///
    /// # Errors
    /// [`ClientError`] if no broker responds or the request is rejected.
    pub async fn list_reassignments(&self) -> Result<Vec<PartitionReassignment>, ClientError> {
        self.peer().await?.kafka()?.list_reassignments().await
    }

    /// Starts partition reassignments (AlterPartitionReassignments, KIP-455). Each entry gives the
    /// new replicas' broker ids, preferred leader first; `None` cancels a reassignment. Returns
    /// without waiting for completion; see [`Admin::list_reassignments`].
    ///
    /// # Errors
    /// [`ClientError::Rejected`] for the first rejected partition. The other reassignments still
    /// start.
    pub async fn reassign(
        &self,
        moves: &[(NamedPartition, Option<Vec<i32>>)],
    ) -> Result<(), ClientError> {
        self.peer().await?.kafka()?.reassign(moves).await
    }

    /// Runs a preferred leader election for all partitions (ElectLeaders, KIP-460). Returns the
    /// number of partitions whose leader changed.
    ///
    /// # Errors
    /// [`ClientError`] if no broker responds or an election is rejected.
    pub async fn elect_preferred(&self) -> Result<usize, ClientError> {
        self.peer().await?.kafka()?.elect(None).await
    }

    /// Runs an unclean election for the given leaderless partitions (ElectLeaders, KIP-460): any
    /// live replica may be elected, and committed records that it lacks are lost. Returns the
    /// number of leaders elected.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] for the first partition whose election fails.
    pub async fn elect_unclean(&self, partitions: &[NamedPartition]) -> Result<usize, ClientError> {
        self.peer().await?.kafka()?.elect(Some(partitions)).await
    }
}
