//! Reads committed records from positions that the caller stores, and creates the compacted topics
//! in which services keep their state.

use std::rc::Rc;

use protocol::ErrorCode;
use serde::{Deserialize, Serialize};

use super::{Admin, NewTopic};
use crate::call::{FetchLimits, FetchPart};
use crate::{ClientError, CommittedBatches, Isolation, TopicView};

const FETCH_BYTES_MAX: i32 = 4 << 20;
const REPLICATION_FACTOR_MAX: usize = 3;

/// A position in a partition, with what is needed to detect a truncation (KIP-320).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// The next offset to read.
    pub offset: i64,
    /// The leader epoch of the record before it, or -1.
    pub epoch: i32,
}

impl LogPosition {
    /// A position without an epoch.
    pub const fn at(offset: i64) -> Self {
        Self { offset, epoch: -1 }
    }
}

/// What [`Admin::read_committed`] found in one partition.
pub enum CommittedRead {
    /// Any number of batches, and the last stable offset.
    Batches(CommittedBatches, i64),
    /// The position is before the start of the log or after its end.
    OutOfRange,
    /// The log lacks the position's epoch, or ends that epoch earlier. The value is the end of its
    /// highest epoch up to that one.
    Diverged(LogPosition),
    /// The broker has said nothing about the partition, as when the client exceeds a quota.
    Throttled,
    /// The broker returned this error.
    Failed(ClientError),
}

impl Admin {
    /// Fetches about 4 MiB from partitions that have the same leader in `topic`, and returns a
    /// result for each. The broker waits up to `wait_ms` for records. Nothing is retried.
    ///
    /// # Errors
    /// [`ClientError::NoLeader`] or [`ClientError::Channel`] if the leader is missing or
    /// unreachable.
    pub async fn read_committed(
        &self,
        topic: &TopicView,
        positions: &[(i32, LogPosition)],
        wait_ms: i32,
    ) -> Result<Vec<CommittedRead>, ClientError> {
        let Some(&(partition, _)) = positions.first() else { return Ok(Vec::new()) };
        let leader = topic.partition(partition).and_then(|it| it.leader);
        let leader = leader
            .ok_or_else(|| ClientError::NoLeader { topic: topic.name().to_owned(), partition })?;
        let parts = Vec::from_iter(positions.iter().map(|&(partition, position)| FetchPart {
            topic: Rc::clone(&topic.topic),
            partition,
            offset: position.offset,
            // A replaced leader must not judge a position that its successor has written.
            leader_epoch:
                topic.partition(partition).map_or(-1, |it| it.leader_epoch).max(position.epoch),
            last_fetched_epoch: position.epoch,
        }));
        let limits = FetchLimits {
            isolation: Isolation::Committed,
            wait_ms,
            bytes_min: 1,
            bytes_max: FETCH_BYTES_MAX,
            partition_bytes_max: FETCH_BYTES_MAX,
        };
        let results = self.cluster.peer(leader).await?.fetch(limits, &parts).await?;
        let results = results.into_iter().zip(parts).map(|(found, part)| {
            let Some(found) = found else { return CommittedRead::Throttled };
            match (found.error, found.truncated_at, found.readable_end) {
                (ErrorCode::None, Some(offset), _) => {
                    CommittedRead::Diverged(LogPosition { offset, epoch: found.diverging_epoch })
                }
                (ErrorCode::None, None, end) => CommittedRead::Batches(
                    CommittedBatches::new(
                        Rc::clone(&part.topic.name),
                        part.partition,
                        part.offset,
                        found,
                    ),
                    end,
                ),
                (ErrorCode::OffsetOutOfRange, ..) => CommittedRead::OutOfRange,
                (code, ..) => {
                    let cause = match code {
                        ErrorCode::KafkaStorageError => {
                            "a disk or the object store has failed; see 'corelog cluster health'"
                        }
                        code => code.about(),
                    };
                    let message =
                        format!("cannot read {}:{}: {cause}", topic.name(), part.partition);
                    CommittedRead::Failed(ClientError::Rejected { code, message: Some(message) })
                }
            }
        });
        Ok(results.collect())
    }

    /// Creates `topic` as a compacted topic with up to three replicas, unless it exists. Returns
    /// whether it has the given number of partitions and `cleanup.policy=compact`.
    ///
    /// # Errors
    /// As [`Self::create_topic`] and [`Self::describe_configs`].
    pub async fn prepare_compacted_topic(&self, topic: NewTopic) -> Result<bool, ClientError> {
        let (name, partitions) = (topic.name.clone(), topic.partitions);
        if let Err(ClientError::NoSuchTopic(_)) = self.describe_topic(&name).await {
            let brokers = self.describe_cluster().await?.brokers;
            // Brokers that are down, or have not started yet, must not reduce the replicas for
            // good.
            let configs = self.describe_cluster_configs(brokers.first().map(|it| it.id)).await;
            let default =
                configs.into_iter().flatten().find(|it| it.name == "default.replication.factor");
            let default = default.and_then(|it| it.value?.parse().ok()).unwrap_or(1);
            let replicas = brokers.len().max(default).clamp(1, REPLICATION_FACTOR_MAX);
            let topic =
                topic.replication_factor(replicas as i16).config("cleanup.policy", "compact");
            match self.create_topic(&topic).await {
                Ok(()) => tracing::info!(replicas, "created the topic {name}"),
                Err(ClientError::Rejected { code: ErrorCode::TopicAlreadyExists, .. }) => {}
                Err(error) => return Err(error),
            }
        }
        let found = self.cluster.topic(&name).await?.partitions.len();
        let configs = self.describe_configs(&name).await?;
        let policy = configs.iter().find(|it| it.name == "cleanup.policy");
        Ok(i32::try_from(found).ok() == partitions
            && policy.and_then(|it| it.value.as_deref()) == Some("compact"))
    }
}
