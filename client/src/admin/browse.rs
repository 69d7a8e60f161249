//! Read-only operations for tools that display a cluster: the offsets of a whole topic,
//! undecoded batches, and the caller's own permissions.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use metadata::acl::Operation;
use protocol::ErrorCode;

use super::{Admin, ApiStatus, GroupKind, OffsetQuery, check_topic_status};
use crate::Fetched;
use crate::call::{EARLIEST, FetchLimits, FetchPart, LATEST, MAX_TIMESTAMP, OffsetPart};
use crate::config::Isolation;
use crate::error::ClientError;
use crate::view::TopicView;

const FETCH_WAIT_MS: i32 = 10_000;

/// The position and size of an [`Admin::fetch_batches`] call.
#[derive(Debug, Clone, Copy)]
pub struct BatchFetch {
    /// The partition index.
    pub partition: i32,
    /// The first batch of the result contains this offset, or follows it.
    pub offset: i64,
    /// With [`Isolation::Committed`], the result ends at the last stable offset.
    pub isolation: Isolation,
    /// The approximate maximum size of the result. A larger first batch is returned whole.
    pub bytes_max: i32,
}

/// Record batches as the broker sent them, including markers and aborted transactions.
#[derive(Debug, Clone)]
pub struct FetchedBatches {
    /// The batches. The last one may be truncated.
    pub batches: Bytes,
    /// The producer id and first offset of each aborted transaction that overlaps the batches.
    /// Empty with [`Isolation::Uncommitted`].
    pub aborted: Vec<(i64, i64)>,
}

/// The subject of [`Admin::authorized_operations`].
#[derive(Debug, Clone, Copy)]
pub enum AuthorizedResource<'a> {
    /// The cluster.
    Cluster,
    /// An existing topic.
    Topic(&'a str),
    /// An existing group of the given kind.
    Group(&'a str, GroupKind),
}

impl Admin {
    /// How long a listing waits for one broker before it continues without that broker's part.
    pub(super) const LISTING_TIMEOUT: Duration = Duration::from_secs(5);

    /// Looks up an offset in every partition of `topic`, with one request to each leader
    /// (ListOffsets). The result maps a partition index to its offset, or to `None` if no record
    /// matches. It omits a partition whose leader is missing, unreachable or returns an error.
    pub async fn topic_offsets(
        &self,
        topic: &TopicView,
        query: OffsetQuery,
    ) -> BTreeMap<i32, Option<i64>> {
        let (timestamp, isolation) = match query {
            OffsetQuery::Earliest => (EARLIEST, Isolation::Uncommitted),
            OffsetQuery::Latest => (LATEST, Isolation::Uncommitted),
            OffsetQuery::LatestCommitted => (LATEST, Isolation::Committed),
            OffsetQuery::MaxTimestamp => (MAX_TIMESTAMP, Isolation::Uncommitted),
            OffsetQuery::Timestamp(timestamp) => (timestamp.max(0), Isolation::Uncommitted),
        };
        let mut by_leader: BTreeMap<i32, Vec<OffsetPart>> = BTreeMap::new();
        for view in &topic.partitions {
            let Some(leader) = view.leader else { continue };
            let (topic, partition) = (Rc::clone(&topic.topic), view.index);
            by_leader.entry(leader).or_default().push(OffsetPart { topic, partition, timestamp });
        }
        let responses = join_all(by_leader.iter().map(async |(leader, parts)| {
            let lookup =
                async { self.cluster.peer(*leader).await?.list_offsets(isolation, parts).await };
            // A search by time may have to read from an object store.
            let limit = if timestamp < 0 {
                Self::LISTING_TIMEOUT
            } else {
                self.cluster.config().request_timeout
            };
            self.cluster.world().timeout(limit, lookup).await.ok()?.ok()
        }));
        let mut offsets = BTreeMap::new();
        for (response, parts) in responses.await.into_iter().zip(by_leader.values()) {
            for (found, part) in response.into_iter().flatten().zip(parts) {
                if let Some(found) = found.filter(|found| !found.error.is_error()) {
                    offsets.insert(part.partition, Some(found.offset).filter(|it| *it >= 0));
                }
            }
        }
        offsets
    }

    /// Reads batches from a partition's leader (Fetch). If none is available, as while the leader
    /// downloads a tiered segment, waits up to 10 seconds and can then return an empty result.
    ///
    /// # Errors
    /// [`ClientError::NoLeader`] or [`ClientError::Channel`] if the leader is missing or
    /// unreachable; [`ClientError::Rejected`] if the offset is out of range or the principal may
    /// not read the topic.
    pub async fn fetch_batches(
        &self,
        topic: &TopicView,
        fetch: BatchFetch,
    ) -> Result<FetchedBatches, ClientError> {
        let BatchFetch { partition, offset, isolation, bytes_max } = fetch;
        let no_leader = || ClientError::NoLeader { topic: topic.name().to_owned(), partition };
        let leader = topic.partition(partition).and_then(|it| it.leader).ok_or_else(no_leader)?;
        let limits = FetchLimits {
            isolation,
            wait_ms: FETCH_WAIT_MS,
            bytes_min: 1,
            bytes_max,
            partition_bytes_max: bytes_max,
        };
        let part = FetchPart {
            topic: Rc::clone(&topic.topic),
            partition,
            offset,
            leader_epoch: -1,
            last_fetched_epoch: -1,
        };
        let mut parts = self.cluster.peer(leader).await?.fetch(limits, &[part]).await?;
        let part = parts.pop().flatten().ok_or_else(no_leader)?;
        check_topic_status(topic.name(), ApiStatus { error: part.error, message: None })?;
        let aborted = part.aborted.iter().map(|it| (it.producer_id, it.first_offset)).collect();
        Ok(FetchedBatches { batches: part.records, aborted })
    }

    /// Reads about `bytes_max` bytes of committed records from `offset`, and follows a change of
    /// the leader. Returns the records and the next offset to read, or `None` if `offset` is not
    /// below the last stable offset.
    ///
    /// # Errors
    /// As [`Self::fetch_batches`]; also [`ClientError::Rejected`] if a batch is invalid or does not
    /// arrive in time.
    pub async fn fetch_committed(
        &self,
        (topic, partition): (&str, i32),
        offset: i64,
        bytes_max: i32,
    ) -> Result<Option<(Option<Fetched>, i64)>, ClientError> {
        let fetch = BatchFetch { partition, offset, isolation: Isolation::Committed, bytes_max };
        let attempt = async || self.fetch_batches(&*self.cluster.topic(topic).await?, fetch).await;
        let stable =
            async || self.list_offset(topic, partition, OffsetQuery::LatestCommitted).await;
        let found = match attempt().await {
            Ok(found) => found,
            Err(_) => {
                // Unlike a fetch, `list_offset` retries until it has found the current leader.
                stable().await?;
                attempt().await?
            }
        };
        let failure = |code, reason: &str| {
            let message = format!("cannot read offset {offset} of {topic}:{partition}: {reason}");
            ClientError::Rejected { code, message: Some(message) }
        };
        match Fetched::from_batches((topic, partition), &found.batches, &found.aborted, offset) {
            Err(reason) => Err(failure(ErrorCode::CorruptMessage, &reason)),
            Ok((fetched, Some(next))) if next > offset => Ok(Some((fetched, next))),
            Ok(_) if Some(offset) >= stable().await?.offset => Ok(None),
            Ok(_) => Err(failure(ErrorCode::RequestTimedOut, "timed out")),
        }
    }

    /// Returns the operations that the principal may perform on `resource` (KIP-430). The list is
    /// empty if the resource does not exist or the principal may not describe it.
    ///
    /// # Errors
    /// [`ClientError::Channel`] if no broker responds.
    pub async fn authorized_operations(
        &self,
        resource: AuthorizedResource<'_>,
    ) -> Result<Vec<Operation>, ClientError> {
        let peer = match resource {
            AuthorizedResource::Group(group, _) => self.group_coordinator(group).await?,
            AuthorizedResource::Cluster | AuthorizedResource::Topic(_) => self.peer().await?,
        };
        let bits = peer.kafka()?.authorized_operations(resource).await?;
        Ok(Operation::ALL.iter().copied().filter(|it| bits & (1 << it.code()) != 0).collect())
    }
}
