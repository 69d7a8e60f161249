//! The producer's client for the transaction coordinator: initializes the producer id, adds
//! partitions and offsets, and ends transactions, with retries. It does not track records.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use protocol::TopicId;
use protocol::error_code::ErrorCode;

use crate::accumulator::ProducerIdAndEpoch;
use crate::admin::groups::GroupOffset;
use crate::call::{TransactionVersion, TransactionalWriter};
use crate::cluster::Cluster;
use crate::error::{ChannelError, ClientError, TransactionError};
use crate::group::is_transient;
use crate::wire::Peer;

/// Retry backoff after `CONCURRENT_TRANSACTIONS`; the previous transaction completes within
/// milliseconds.
const CONCURRENT_TRANSACTIONS_BACKOFF: Duration = Duration::from_millis(20);

/// Identifies the consumer whose offsets a transaction commits, like Kafka's
/// `ConsumerGroupMetadata` (KIP-447).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMetadata {
    /// The group id.
    pub group: String,
    /// The member id; empty for a consumer that is not a group member.
    pub member_id: String,
    /// The member epoch, or -1 for a consumer that is not a group member. A commit with a stale
    /// epoch is rejected.
    pub epoch: i32,
    /// The ids of the member's topics by name, so that offsets do not apply to a recreated topic.
    pub topic_ids: BTreeMap<String, TopicId>,
}

impl GroupMetadata {
    /// Returns the metadata for a consumer with manually assigned partitions. Such commits are not
    /// fenced against other consumers.
    pub fn without_member(group: &str) -> Self {
        Self {
            group: group.to_owned(),
            member_id: String::new(),
            epoch: -1,
            topic_ids: BTreeMap::new(),
        }
    }
}

/// A transactional id with its current producer id, epoch and coordinator.
pub(crate) struct TransactionalId {
    cluster: Cluster,
    id: Rc<str>,
    timeout_ms: i32,
    retry_timeout: Duration,
    /// The cached broker id of the transaction coordinator.
    coordinator: Cell<Option<i32>>,
    state: RefCell<Option<ProducerState>>,
}

/// The producer state assigned by the transaction coordinator.
#[derive(Debug, Clone)]
struct ProducerState {
    writer: TransactionalWriter,
    identity: ProducerIdAndEpoch,
    /// Whether the sequence numbers may have gaps, so that the next transaction needs a new epoch.
    needs_epoch_bump: bool,
}

impl TransactionalId {
    /// `timeout` is the transaction timeout. Requests are retried for `retry_timeout`.
    pub(crate) fn new(
        cluster: &Cluster,
        id: &str,
        timeout: Duration,
        retry_timeout: Duration,
    ) -> Self {
        Self {
            cluster: cluster.clone(),
            id: id.into(),
            timeout_ms: i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX),
            retry_timeout,
            coordinator: Cell::new(None),
            state: RefCell::new(None),
        }
    }

    /// Commits or aborts the open transaction. Returns `Uncertain` if the outcome is unknown; the
    /// same call may then be repeated.
    pub(crate) async fn end(&self, committed: bool) -> Result<(), TransactionError> {
        let state = self.state()?;
        let producer = (&state.writer, state.identity);
        let ended = self
            .call_coordinator(async |peer| peer.end_transaction(producer, committed).await)
            .await;
        let next = ended.map_err(|error| match error {
            error if is_retriable(&error) => TransactionError::Uncertain(error),
            error => error.into(),
        })?;
        let needs_epoch_bump = !committed && state.writer.version == TransactionVersion::V1;
        *self.state.borrow_mut() =
            Some(ProducerState { identity: next, needs_epoch_bump, ..state });
        Ok(())
    }

    /// Returns the producer id and epoch for the next transaction. The first call, and any call
    /// that needs an epoch bump, sends InitProducerId, which fences earlier producers.
    pub(crate) async fn identity(&self) -> Result<ProducerIdAndEpoch, TransactionError> {
        let state = self.state.borrow().clone();
        if let Some(state) = state.as_ref().filter(|state| !state.needs_epoch_bump) {
            return Ok(state.identity);
        }
        let current = state.map(|state| state.identity);
        let id = (&*self.id, self.timeout_ms);
        let initialized = self.call_coordinator(async |peer| {
            Ok((peer.init_transactional_id(id, current).await?, peer.transaction_version()))
        });
        let (identity, version) = initialized.await?;
        let writer = TransactionalWriter { id: Rc::clone(&self.id), version };
        *self.state.borrow_mut() =
            Some(ProducerState { writer, identity, needs_epoch_bump: false });
        Ok(identity)
    }

    /// Forces an InitProducerId request before the next transaction.
    pub(crate) fn require_epoch_bump(&self) {
        if let Some(state) = self.state.borrow_mut().as_mut() {
            state.needs_epoch_bump = true;
        }
    }

    /// Returns the transactional id and version, once the id is initialized.
    pub(crate) fn writer(&self) -> Option<TransactionalWriter> {
        self.state.borrow().as_ref().map(|state| state.writer.clone())
    }

    /// Returns whether partitions must be added explicitly, as in transaction version 1.
    pub(crate) fn must_add_partitions(&self) -> bool {
        let state = self.state.borrow();
        state.as_ref().is_some_and(|state| state.writer.version == TransactionVersion::V1)
    }

    pub(crate) async fn add_partitions(
        &self,
        partitions: &BTreeSet<(Rc<str>, i32)>,
    ) -> Result<(), TransactionError> {
        let state = self.state()?;
        let producer = (&state.writer, state.identity);
        Ok(self
            .call_coordinator(async |peer| {
                peer.add_partitions_to_transaction(producer, partitions).await
            })
            .await?)
    }

    pub(crate) async fn commit_offsets(
        &self,
        member: &GroupMetadata,
        offsets: &[GroupOffset],
    ) -> Result<(), TransactionError> {
        let state = self.state()?;
        let producer = (&state.writer, state.identity);
        if state.writer.version == TransactionVersion::V1 {
            let added = self.call_coordinator(async |peer| {
                peer.add_offsets_to_transaction(producer, &member.group).await
            });
            added.await.map_err(offset_commit_error)?;
        }
        let commit = async || {
            let broker =
                self.cluster.any_peer().await?.find_group_coordinator(&member.group).await?;
            let coordinator = self.cluster.current_peer(broker).await?;
            coordinator.commit_in_transaction(producer, (member, offsets)).await
        };
        self.with_retries(commit).await.map_err(offset_commit_error)
    }

    fn state(&self) -> Result<ProducerState, TransactionError> {
        self.state
            .borrow()
            .clone()
            .ok_or(TransactionError::InvalidState("no transaction was begun"))
    }

    /// Runs `attempt` on the transaction coordinator, with retries and coordinator lookup.
    async fn call_coordinator<T>(
        &self,
        attempt: impl AsyncFn(&Peer) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.with_retries(async || {
            let coordinator = match self.coordinator.get() {
                Some(coordinator) => coordinator,
                None => {
                    self.cluster.any_peer().await?.find_transaction_coordinator(&self.id).await?
                }
            };
            self.coordinator.set(Some(coordinator));
            let outcome =
                async { attempt(&self.cluster.current_peer(coordinator).await?).await }.await;
            if outcome.as_ref().is_err_and(|error| !is_concurrent_transactions(error)) {
                self.coordinator.set(None);
            }
            outcome
        })
        .await
    }

    /// Retries `attempt` after retriable errors until `retry_timeout`.
    async fn with_retries<T>(
        &self,
        attempt: impl AsyncFn() -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let world = self.cluster.world();
        let deadline = world.now() + self.retry_timeout;
        loop {
            let error = match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            if !is_retriable(&error) || world.now() >= deadline {
                return Err(error);
            }
            tracing::debug!(id = &*self.id, %error, "transactional request failed; retrying");
            let backoff = self.cluster.config().retry_backoff;
            world
                .sleep(if is_concurrent_transactions(&error) {
                    CONCURRENT_TRANSACTIONS_BACKOFF.min(backoff)
                } else {
                    backoff
                })
                .await;
            if is_unreachable(&error)
                && let Err(error) = self.cluster.refresh_view().await
            {
                tracing::debug!(%error, "metadata refresh failed");
            }
        }
    }
}

/// Maps only `PRODUCER_FENCED` to `Fenced`, because an invalid epoch may also mean that the
/// transaction timed out.
fn offset_commit_error(error: ClientError) -> TransactionError {
    match error {
        ClientError::Rejected { code: ErrorCode::ProducerFenced, .. } => TransactionError::Fenced,
        error => TransactionError::Cluster(error),
    }
}

/// Returns whether a retry may succeed.
fn is_retriable(error: &ClientError) -> bool {
    is_transient(error) || matches!(error, ClientError::Rejected { code, .. } if code.retriable())
}

/// Returns whether the broker could not be reached, so that its cached address may be missing or
/// stale.
fn is_unreachable(error: &ClientError) -> bool {
    matches!(
        error,
        ClientError::Channel(ChannelError::Connect { .. })
            | ClientError::Rejected { code: ErrorCode::BrokerNotAvailable, .. }
    )
}

/// Returns whether the coordinator is still completing the previous transaction.
fn is_concurrent_transactions(error: &ClientError) -> bool {
    matches!(error, ClientError::Rejected { code: ErrorCode::ConcurrentTransactions, .. })
}
