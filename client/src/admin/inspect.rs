//! Queries for broker state that only Corelog reports. The `inspect` crate defines the queries.

use std::time::Duration;

use futures_util::future::join_all;
use inspect::Query;
use protocol::error_code::ErrorCode;

use super::Admin;
use crate::error::ClientError;
use crate::wire::Peer;

impl Admin {
    /// Returns whether the brokers have the Inspect API, which Apache Kafka lacks.
    ///
    /// # Errors
    /// [`ClientError::Channel`] if no broker is reachable.
    pub async fn has_inspect(&self) -> Result<bool, ClientError> {
        Ok(self.peer().await?.kafka()?.has_inspect())
    }

    /// Like [`Self::inspect`], for a query to which all brokers give the same response.
    ///
    /// # Errors
    /// As [`Self::inspect`].
    pub async fn inspect_any<Q: Query>(&self, query: &Q) -> Result<Q::Report, ClientError> {
        send(&self.peer().await?, &"(any)", query).await
    }

    /// Sends `query` to the broker with the id `broker` and returns its report (Inspect).
    ///
    /// # Errors
    /// [`ClientError::Channel`] if the broker is unreachable or is not a Corelog broker;
    /// [`ClientError::Rejected`] if the principal may not describe the cluster, or the broker's
    /// release does not support the query.
    pub async fn inspect<Q: Query>(
        &self,
        broker: i32,
        query: &Q,
    ) -> Result<Q::Report, ClientError> {
        send(&self.cluster.peer(broker).await?, &broker, query).await
    }

    /// Like [`Self::inspect`], for the broker at `address` (`host:port`). This also works with an
    /// isolated broker, which rejects Metadata requests.
    ///
    /// # Errors
    /// The same as [`Self::inspect`].
    pub async fn inspect_at<Q: Query>(
        &self,
        address: &str,
        query: &Q,
    ) -> Result<Q::Report, ClientError> {
        send(&self.cluster.peer_at(address).await?, &address, query).await
    }

    /// Sends `query` to every live broker concurrently, and returns each broker's id and result. A
    /// broker that does not respond within `timeout` has the error [`ErrorCode::RequestTimedOut`].
    ///
    /// # Errors
    /// [`ClientError::Channel`] if no broker responds with the list of brokers.
    pub async fn inspect_all<Q: Query>(
        &self,
        query: &Q,
        timeout: Duration,
    ) -> Result<Vec<(i32, Result<Q::Report, ClientError>)>, ClientError> {
        let brokers = self.cluster.refresh_view().await?.brokers;
        let ids: Vec<i32> = brokers.iter().map(|it| it.id).collect();
        Ok(self.inspect_each(&ids, query, timeout).await)
    }

    /// Like [`Self::inspect_all`], for the brokers with these ids.
    pub(super) async fn inspect_each<Q: Query>(
        &self,
        brokers: &[i32],
        query: &Q,
        timeout: Duration,
    ) -> Vec<(i32, Result<Q::Report, ClientError>)> {
        let one = async |id| {
            let result = self.cluster.world().timeout(timeout, self.inspect(id, query)).await;
            let timed_out = |_elapsed| {
                let message = Some(format!("broker {id} did not respond within {timeout:?}"));
                Err(ClientError::Rejected { code: ErrorCode::RequestTimedOut, message })
            };
            (id, result.unwrap_or_else(timed_out))
        };
        join_all(brokers.iter().map(|id| one(*id))).await
    }
}

pub(super) async fn send<Q: Query>(
    peer: &Peer,
    broker: &dyn std::fmt::Display,
    query: &Q,
) -> Result<Q::Report, ClientError> {
    let invalid = |error: serde_json::Error| ClientError::Rejected {
        code: ErrorCode::InvalidRequest,
        message: Some(format!("query {} to broker {broker}: {error}", Q::NAME)),
    };
    let parameters = serde_json::to_vec(query).map_err(invalid)?;
    let report = peer.kafka()?.inspect(Q::NAME, &parameters).await?;
    serde_json::from_slice(&report).map_err(invalid)
}
