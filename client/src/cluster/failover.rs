//! Requests that any broker can serve. They move on to the next address when one fails or is slow.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use runtime::Nanos;

use super::Cluster;
use crate::call::TopicSelection;
use crate::error::{BROKER_IS_ISOLATED, ChannelError, ClientError};
use crate::view::{Broker, ClusterView, Metadata};
use crate::wire::Peer;

/// How long an attempt runs alone before the next one starts beside it, as in RFC 8305.
const ATTEMPT_DELAY: Duration = Duration::from_millis(750);
/// How long an address stays at the end of the connection order after a slow response.
const SLOW_TIME: Duration = Duration::from_secs(30);

/// Why an address is tried after the others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AddressState {
    /// The broker closes a connection that requests Metadata, but serves DescribeCluster.
    Isolated,
    SlowUntil(Nanos),
}

impl Cluster {
    /// Fetches the current list of brokers. If only an isolated broker responds, the result is that
    /// broker's last list.
    pub(crate) async fn refresh_view(&self) -> Result<ClusterView, ClientError> {
        let (addresses, closed) = (self.addresses(), RefCell::new(Vec::new()));
        let attempt = async |number: usize| {
            let address = &addresses[number % addresses.len()];
            if number < addresses.len() {
                let none = TopicSelection::Named { names: &[], auto_create: false };
                let result = self.metadata_at(address, none).await;
                if matches!(result, Err(ClientError::Channel(ChannelError::Lost { .. }))) {
                    closed.borrow_mut().push(address);
                }
                return Some(result.map(|it| it.cluster));
            }
            if !closed.borrow().contains(&address) {
                return None;
            }
            let view =
                self.peer_at(address).await.ok()?.kafka().ok()?.describe_cluster().await.ok()?;
            self.0.suspects.borrow_mut().insert(address.clone(), AddressState::Isolated);
            self.0.view.replace(view.clone());
            Some(Ok(view))
        };
        self.first_success(&addresses, 2 * addresses.len(), attempt).await
    }

    /// Sends a Metadata request to any broker, and caches the response.
    pub(super) async fn fetch_metadata(
        &self,
        selection: TopicSelection<'_>,
    ) -> Result<Metadata, ClientError> {
        let addresses = self.addresses();
        // Several copies of a large response would make a slow link slower.
        let is_large = matches!(selection, TopicSelection::All);
        let first = if is_large {
            TopicSelection::Named { names: &[], auto_create: false }
        } else {
            selection
        };
        let attempt = async |number: usize| {
            Some(self.metadata_at(&addresses[number], first).await.map(|it| (number, it)))
        };
        let (number, metadata) = self.first_success(&addresses, addresses.len(), attempt).await?;
        if is_large { self.metadata_at(&addresses[number], selection).await } else { Ok(metadata) }
    }

    /// A connection to any broker.
    pub(crate) async fn any_peer(&self) -> Result<Peer, ClientError> {
        let addresses = self.addresses();
        let attempt =
            async |number: usize| Some(self.peer_at(&addresses[number]).await.map_err(Into::into));
        self.first_success(&addresses, addresses.len(), attempt).await
    }

    async fn metadata_at(
        &self,
        address: &str,
        selection: TopicSelection<'_>,
    ) -> Result<Metadata, ClientError> {
        let is_isolated = self.0.suspects.borrow().get(address) == Some(&AddressState::Isolated);
        // An isolated broker closes a connection that requests metadata. Use a separate one, so
        // that other requests to that broker do not fail.
        let own = is_isolated.then(|| Self::unconnected(self.world(), self.config().clone()));
        match own.as_ref().unwrap_or(self).peer_at(address).await?.metadata(selection).await {
            Ok(metadata) => {
                self.0.suspects.borrow_mut().remove(address);
                self.update_cache(&metadata);
                Ok(metadata)
            }
            Err(ClientError::Channel(ChannelError::Lost { address, .. })) if is_isolated => {
                Err(ChannelError::Lost { address, reason: BROKER_IS_ISOLATED.to_owned() }.into())
            }
            Err(error) => Err(error),
        }
    }

    /// Runs the attempts numbered below `count` in order, until one succeeds or is rejected by its
    /// broker. The first ones go to `addresses`. An attempt returns `None` if it does not apply.
    async fn first_success<T>(
        &self,
        addresses: &[String],
        count: usize,
        attempt: impl AsyncFn(usize) -> Option<Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let numbered = async |number| (number, attempt(number).await);
        let (mut running, mut pending) = (FuturesUnordered::new(), Vec::new());
        let (mut numbers, mut failure) = (0..count, ClientError::Closed);
        loop {
            if let Some(number) = numbers.next() {
                running.push(numbered(number));
                pending.push(number);
            }
            let Ok(ended) = self.world().timeout(ATTEMPT_DELAY, running.next()).await else {
                // A hung address must not delay the report of a wrong password or an outage.
                if numbers.is_empty() && specificity(&failure) > 0 {
                    return Err(failure);
                }
                continue;
            };
            let Some((number, outcome)) = ended else { return Err(failure) };
            pending.retain(|it| *it != number);
            match outcome {
                Some(result @ (Ok(_) | Err(ClientError::Rejected { .. }))) => {
                    let slow = AddressState::SlowUntil(self.world().now() + SLOW_TIME);
                    let overtaken = pending.iter().filter(|it| **it < number);
                    for address in overtaken.filter_map(|it| addresses.get(*it)) {
                        self.0.suspects.borrow_mut().entry(address.clone()).or_insert(slow);
                    }
                    return result;
                }
                Some(Err(error)) => {
                    tracing::debug!(%error, "request failed; trying the next broker");
                    if specificity(&error) >= specificity(&failure) {
                        failure = error;
                    }
                }
                None => {}
            }
        }
    }

    /// Returns the addresses of known brokers, rotated on each call, then any other bootstrap
    /// addresses, and then the suspects among both.
    fn addresses(&self) -> Vec<String> {
        let mut addresses: Vec<_> =
            self.0.view.borrow().brokers.iter().map(Broker::address).collect();
        let turn = self.0.turn.replace(self.0.turn.get().wrapping_add(1));
        let start = turn.checked_rem(addresses.len()).unwrap_or(0);
        addresses.rotate_left(start);
        for address in &self.0.config.bootstrap {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        let (mut suspects, now) = (self.0.suspects.borrow_mut(), self.world().now());
        suspects.retain(|_, it| !matches!(it, AddressState::SlowUntil(end) if *end <= now));
        addresses.sort_by_key(|it| suspects.get(it).copied());
        addresses
    }
}

/// Ranks errors, so that the one from a broker that runs is reported.
fn specificity(error: &ClientError) -> u8 {
    match error {
        ClientError::Channel(ChannelError::Authentication { .. }) => 2,
        ClientError::Channel(error) if error.is_isolated() => 1,
        _ => 0,
    }
}
