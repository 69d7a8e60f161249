//! The producer's client for the transaction coordinator: initializes the producer id, adds
//! partitions and offsets, and ends transactions, with retries. It does not track records.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use protocol::error_code::ErrorCode;

use crate::accumulator::Identity;
use crate::admin::groups::GroupOffset;
use crate::call::{Rules, Writer};
use crate::cluster::Cluster;
use crate::dialect::Peer;
use crate::error::{ChannelError, ClientError, TransactionError};
use crate::group::passes;

/// Retry backoff after `CONCURRENT_TRANSACTIONS`; the previous transaction completes within
/// milliseconds.
const SOON: Duration = Duration::from_millis(20);

/// Identifies the consumer whose offsets a transaction commits, like Kafka's
/// `ConsumerGroupMetadata` (KIP-447).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// The group id.
    pub group: String,
    /// The member id; empty for a consumer that is not a group member.
    pub member_id: String,
    /// The member epoch, or -1 for a consumer that is not a group member. A commit with a stale
    /// epoch is rejected.
    pub epoch: i32,
}

impl Membership {
    /// Returns the metadata for a consumer with manually assigned partitions. Such commits are not
    /// fenced against other consumers.
    pub fn outside(group: &str) -> Self {
        Self { group: group.to_owned(), member_id: String::new(), epoch: -1 }
    }
}

/// A transactional id with its current producer id, epoch and coordinator.
pub(crate) struct TransactionalId {
    cluster: Cluster,
    id: Rc<str>,
    timeout_ms: i32,
    patience: Duration,
    /// The cached broker id of the transaction coordinator.
    home: Cell<Option<i32>>,
    held: RefCell<Option<Held>>,
}

/// The producer state assigned by the transaction coordinator.
#[derive(Debug, Clone)]
struct Held {
    writer: Writer,
    identity: Identity,
    /// Whether the sequence numbers may have gaps, so that the next transaction needs a new epoch.
    is_worn: bool,
}

impl TransactionalId {
    /// `timeout` is the transaction timeout. Requests are retried for `retry_timeout`.
    pub(crate) fn new(cluster: &Cluster, id: &str, timeout: Duration, patience: Duration) -> Self {
        Self {
            cluster: cluster.clone(),
            id: id.into(),
            timeout_ms: i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX),
            patience,
            home: Cell::new(None),
            held: RefCell::new(None),
        }
    }

    /// Commits or aborts the open transaction. Returns `Uncertain` if the outcome is unknown; the
    /// same call may then be repeated.
    pub(crate) async fn end(&self, committed: bool) -> Result<(), TransactionError> {
        let held = self.held()?;
        let who = (&held.writer, held.identity);
        let ended = self.ask(async |peer| peer.end_transaction(who, committed).await).await;
        let next = ended.map_err(|error| match error {
            error if may_pass(&error) => TransactionError::Uncertain(error),
            error => error.into(),
        })?;
        let is_worn = !committed && held.writer.rules == Rules::Announced;
        *self.held.borrow_mut() = Some(Held { identity: next, is_worn, ..held });
        Ok(())
    }

    /// Returns the producer id and epoch for the next transaction. The first call, and any call
    /// that needs an epoch bump, sends InitProducerId, which fences earlier producers.
    pub(crate) async fn identity(&self) -> Result<Identity, TransactionError> {
        let held = self.held.borrow().clone();
        if let Some(held) = held.as_ref().filter(|held| !held.is_worn) {
            return Ok(held.identity);
        }
        let known = held.map(|held| held.identity);
        let id = (&*self.id, self.timeout_ms);
        let taken =
            self.ask(async |peer| Ok((peer.take_transactional_id(id, known).await?, peer.rules())));
        let (identity, rules) = taken.await?;
        let writer = Writer { id: Rc::clone(&self.id), rules };
        *self.held.borrow_mut() = Some(Held { writer, identity, is_worn: false });
        Ok(identity)
    }

    /// Forces an InitProducerId request before the next transaction.
    pub(crate) fn wear_out(&self) {
        if let Some(held) = self.held.borrow_mut().as_mut() {
            held.is_worn = true;
        }
    }

    /// Returns the transactional id and version, once the id is initialized.
    pub(crate) fn writer(&self) -> Option<Writer> {
        self.held.borrow().as_ref().map(|held| held.writer.clone())
    }

    /// Returns whether partitions must be added explicitly, as in transaction version 1.
    pub(crate) fn must_announce(&self) -> bool {
        let held = self.held.borrow();
        held.as_ref().is_some_and(|held| held.writer.rules == Rules::Announced)
    }

    pub(crate) async fn announce(
        &self,
        places: &BTreeSet<(Rc<str>, i32)>,
    ) -> Result<(), TransactionError> {
        let held = self.held()?;
        let who = (&held.writer, held.identity);
        Ok(self.ask(async |peer| peer.announce(who, places).await).await?)
    }

    pub(crate) async fn commit_offsets(
        &self,
        member: &Membership,
        offsets: &[GroupOffset],
    ) -> Result<(), TransactionError> {
        let held = self.held()?;
        let who = (&held.writer, held.identity);
        if held.writer.rules == Rules::Announced {
            let announced = self.ask(async |peer| peer.announce_group(who, &member.group).await);
            announced.await.map_err(not_only_fenced)?;
        }
        let commit = async || {
            let broker = self.cluster.any_peer().await?.find_group(&member.group).await?;
            let home = self.cluster.peer(broker).await?;
            home.commit_in_transaction(who, (member, offsets)).await
        };
        self.patiently(commit).await.map_err(not_only_fenced)
    }

    fn held(&self) -> Result<Held, TransactionError> {
        self.held.borrow().clone().ok_or(TransactionError::Misplaced("no transaction was begun"))
    }

    /// Runs `attempt` on the transaction coordinator, with retries and coordinator lookup.
    async fn ask<T>(
        &self,
        ask: impl AsyncFn(&Peer) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.patiently(async || {
            let home = match self.home.get() {
                Some(home) => home,
                None => self.cluster.any_peer().await?.find_transaction(&self.id).await?,
            };
            self.home.set(Some(home));
            let outcome = async { ask(&self.cluster.peer(home).await?).await }.await;
            if outcome.as_ref().is_err_and(|error| !is_ending(error)) {
                self.home.set(None);
            }
            outcome
        })
        .await
    }

    /// Retries `attempt` after retriable errors until `retry_timeout`.
    async fn patiently<T>(
        &self,
        ask: impl AsyncFn() -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let world = self.cluster.world();
        let deadline = world.now() + self.patience;
        loop {
            let error = match ask().await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            if !may_pass(&error) || world.now() >= deadline {
                return Err(error);
            }
            tracing::debug!(id = &*self.id, %error, "transactional request failed; retrying");
            let pause = self.cluster.config().retry_pause;
            world.sleep(if is_ending(&error) { SOON.min(pause) } else { pause }).await;
            if is_unreached(&error)
                && let Err(error) = self.cluster.refresh_view().await
            {
                tracing::debug!(%error, "metadata refresh failed");
            }
        }
    }
}

/// Maps only `PRODUCER_FENCED` to `Fenced`, because an invalid epoch may also mean that the
/// transaction timed out.
fn not_only_fenced(error: ClientError) -> TransactionError {
    match error {
        ClientError::Refused { code: ErrorCode::ProducerFenced, .. } => TransactionError::Fenced,
        error => TransactionError::Cluster(error),
    }
}

/// Returns whether a retry may succeed.
fn may_pass(error: &ClientError) -> bool {
    passes(error) || matches!(error, ClientError::Refused { code, .. } if code.retriable())
}

/// Returns whether the broker could not be reached, so that its cached address may be missing or
/// stale.
fn is_unreached(error: &ClientError) -> bool {
    matches!(
        error,
        ClientError::Channel(ChannelError::Connect { .. })
            | ClientError::Refused { code: ErrorCode::BrokerNotAvailable, .. }
    )
}

/// Returns whether the coordinator is still completing the previous transaction.
fn is_ending(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { code: ErrorCode::ConcurrentTransactions, .. })
}
