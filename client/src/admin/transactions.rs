//! Admin operations on transactions: list, describe and abort (KIP-664).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Admin;
use super::placement::NamedPartition;
use crate::error::ClientError;
use crate::wire::Peer;

/// A transactional id as returned by [`Admin::list_transactions`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionListing {
    /// The transactional id.
    pub id: String,
    /// Kafka's name of the transaction state, such as `Ongoing` or `CompleteCommit`.
    pub state: String,
    /// The current producer id.
    pub producer_id: i64,
}

/// The state of a transactional id, as returned by [`Admin::describe_transaction`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionView {
    /// The transactional id.
    pub id: String,
    /// Kafka's name of the transaction state, such as `Ongoing` or `CompleteCommit`.
    pub state: String,
    /// The current producer id.
    pub producer_id: i64,
    /// The producer's epoch.
    pub producer_epoch: i16,
    /// The transaction timeout in milliseconds.
    pub timeout_ms: i32,
    /// The start time of the open transaction in Unix milliseconds, if there is one.
    pub start_time_ms: Option<i64>,
    /// The partitions in the transaction that do not have its commit or abort marker yet.
    pub partitions: Vec<NamedPartition>,
}

impl TransactionView {
    /// Whether `open`, of the same producer, may be a part of this transaction. The transaction
    /// lists a topic that was restored under another name by its old name.
    fn may_include(&self, open: &OpenTransaction) -> bool {
        self.partitions.contains(&open.partition)
            || self.producer_epoch == open.producer_epoch
                && self.partitions.iter().any(|(_, index)| *index == open.partition.1)
    }
}

/// A transaction that is open in a partition, regardless of its state in the transaction
/// coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenTransaction {
    /// The partition in which the transaction is open.
    pub partition: NamedPartition,
    /// The producer id.
    pub producer_id: i64,
    /// The producer's epoch.
    pub producer_epoch: i16,
    /// The transaction coordinator epoch in the producer's last marker; 0 if there is none.
    pub coordinator_epoch: i32,
    /// The transaction's first offset. `read_committed` consumers cannot read from this offset on.
    pub start_offset: i64,
    /// The timestamp of the producer's last write, in Unix milliseconds.
    pub last_timestamp_ms: i64,
}

impl Admin {
    /// Lists the transactional ids of all brokers, sorted by id (ListTransactions).
    ///
    /// # Errors
    /// [`ClientError::Channel`] if any broker does not respond; [`ClientError::Config`] over the
    /// native protocol; [`ClientError::NoLeader`] if a transaction coordinator is offline.
    pub async fn list_transactions(&self) -> Result<Vec<TransactionListing>, ClientError> {
        // No broker would list the ids of an offline partition. The topic may not exist yet, or
        // may be hidden from this user.
        if let Ok(state) = self.describe_topic("__transaction_state").await
            && let Some(offline) = state.partitions.iter().find(|it| it.leader.is_none())
        {
            let topic = state.name().to_owned();
            return Err(ClientError::NoLeader { topic, partition: offline.index });
        }
        let mut all = Vec::new();
        for broker in self.describe_cluster().await?.brokers {
            let attempt =
                async || self.cluster.peer(broker.id).await?.kafka()?.list_transactions().await;
            all.extend(self.retry_on_coordinator_errors(attempt).await?);
        }
        all.sort_by(|one: &TransactionListing, other| one.id.cmp(&other.id));
        Ok(all)
    }

    /// Returns the state of a transactional id (DescribeTransactions).
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with `TransactionalIdNotFound` if the id does not exist.
    pub async fn describe_transaction(&self, id: &str) -> Result<TransactionView, ClientError> {
        let attempt = async || {
            self.transaction_coordinator(id).await?.kafka()?.describe_transaction(id).await
        };
        self.retry_on_coordinator_errors(attempt).await
    }

    /// Aborts the open transaction of a transactional id, if there is one, and fences its producer
    /// (InitProducerId).
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with `TransactionalIdNotFound` if the id does not exist.
    pub async fn abort_transaction(&self, id: &str) -> Result<(), ClientError> {
        // Describe first, because InitProducerId would create an id that does not exist.
        let timeout_ms = self.describe_transaction(id).await?.timeout_ms;
        let attempt = async || {
            let coordinator = self.transaction_coordinator(id).await?;
            coordinator.init_transactional_id((id, timeout_ms), None).await.map(drop)
        };
        self.retry_on_coordinator_errors(attempt).await
    }

    /// Returns the transactions that are open in the partitions of `topic`, according to their
    /// leaders (DescribeProducers).
    ///
    /// # Errors
    /// [`ClientError::NoSuchTopic`] if the topic does not exist; [`ClientError::NoLeader`] or
    /// [`ClientError::Channel`] if a leader is missing or unreachable.
    pub async fn open_transactions(
        &self,
        topic: &str,
    ) -> Result<Vec<OpenTransaction>, ClientError> {
        let view = self.cluster.topic(topic).await?;
        let mut by_leader: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
        for partition in &view.partitions {
            let (topic, partition, leader) = (topic.to_owned(), partition.index, partition.leader);
            let leader = leader.ok_or(ClientError::NoLeader { topic, partition })?;
            by_leader.entry(leader).or_default().push(partition);
        }
        let mut open = Vec::new();
        for (leader, partitions) in by_leader {
            open.extend(
                self.cluster
                    .peer(leader)
                    .await?
                    .kafka()?
                    .open_transactions(topic, &partitions)
                    .await?,
            );
        }
        Ok(open)
    }

    /// Finds the hanging transactions in `topic`, or in all topics: their producer has been idle
    /// for longer than `idle_min`, and no transaction coordinator lists their partition.
    ///
    /// # Errors
    /// As [`Self::open_transactions`] and [`Self::list_transactions`].
    pub async fn hanging_transactions(
        &self,
        topic: Option<&str>,
        idle_min: Duration,
    ) -> Result<Vec<OpenTransaction>, ClientError> {
        let topics = match topic {
            Some(topic) => vec![topic.to_owned()],
            None => self.list_topics().await?.into_iter().map(|topic| topic.name).collect(),
        };
        let now_ms = self.cluster.world().wall_ms();
        let idle_min_ms = i64::try_from(idle_min.as_millis()).unwrap_or(i64::MAX);
        let mut idle = Vec::new();
        for topic in topics {
            idle.extend(self.open_transactions(&topic).await?);
        }
        idle.retain(|it| now_ms.saturating_sub(it.last_timestamp_ms) > idle_min_ms);
        if idle.is_empty() {
            return Ok(idle);
        }
        let producers: BTreeSet<i64> = idle.iter().map(|it| it.producer_id).collect();
        for listing in self.list_transactions().await? {
            if producers.contains(&listing.producer_id) {
                let view = self.describe_transaction(&listing.id).await?;
                idle.retain(|it| it.producer_id != listing.producer_id || !view.may_include(it));
            }
        }
        Ok(idle)
    }

    /// Writes an abort marker to a single partition (WriteTxnMarkers). Use this only for a hanging
    /// transaction, one that its transaction coordinator no longer tracks.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the leader rejects the marker; [`ClientError::NoLeader`] or
    /// [`ClientError::Channel`] if the leader is missing or unreachable.
    pub async fn abort_hanging(&self, open: &OpenTransaction) -> Result<(), ClientError> {
        let (topic, partition) = open.partition.clone();
        let view = self.cluster.topic(&topic).await?;
        let leader = view.partition(partition).and_then(|known| known.leader);
        let leader = leader.ok_or(ClientError::NoLeader { topic, partition })?;
        self.cluster.peer(leader).await?.kafka()?.abort_hanging(open).await
    }

    /// Returns a connection to the transaction coordinator of `id`.
    async fn transaction_coordinator(&self, id: &str) -> Result<Peer, ClientError> {
        let broker = self.peer().await?.find_transaction_coordinator(id).await?;
        self.cluster.current_peer(broker).await
    }
}
