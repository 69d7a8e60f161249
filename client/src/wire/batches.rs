//! Writes and reads encoded batches over either wire protocol, for load generators.

use std::rc::Rc;

use bytes::Bytes;
use protocol::ErrorCode;

use super::{Connection, Peer};
use crate::call::{FetchLimits, FetchPart, FetchedPart, ProducePart};
use crate::view::TopicRef;
use crate::{Acks, ClientError, Cluster, TopicView};

/// A dedicated, authenticated connection to one broker for the batches of one topic. Requests are
/// pipelined and never retried. Clones share the connection.
#[derive(Clone)]
pub struct BatchConnection {
    peer: Peer,
    topic: Rc<TopicRef>,
}

impl BatchConnection {
    /// Opens a new connection to the broker with id `broker`, with the settings of `cluster`.
    ///
    /// # Errors
    /// Fails if the broker is not in the cached metadata, or connecting or authenticating fails.
    pub async fn open(
        cluster: &Cluster,
        broker: i32,
        topic: &TopicView,
    ) -> Result<Self, ClientError> {
        let address = cluster.reachable_address_of(broker)?;
        let peer = Peer::connect(cluster.world(), &address, cluster.config()).await?;
        Ok(Self { peer, topic: Rc::clone(&topic.topic) })
    }

    /// Returns a new producer id and its epoch (InitProducerId).
    ///
    /// # Errors
    /// Fails if the connection is lost or the broker rejects the request.
    pub async fn init_producer(&self) -> Result<(i64, i16), ClientError> {
        self.peer.init_producer().await.map(|it| (it.id.get(), it.epoch.get()))
    }

    /// False while too many requests are in flight, and during a SASL re-authentication with
    /// Apache Kafka, which allows no other request.
    pub fn can_send(&self) -> bool {
        let peer = &self.peer;
        each!(peer, it => it.channel()).try_admit().is_some()
    }

    /// Waits until [`Self::can_send`] is true.
    pub async fn ready(&self) {
        self.peer.admit().await;
    }

    /// Queues one batch for each given partition index. The future completes with the response or,
    /// with [`Acks::None`], when the request is written.
    ///
    /// # Errors
    /// Fails if the connection is closed or [`Self::can_send`] is false. The future fails if
    /// the connection is lost or a batch is rejected.
    pub fn produce<I: Iterator<Item = (i32, Bytes)>>(
        &self,
        acks: Acks,
        batches: I,
    ) -> Result<impl Future<Output = Result<(), ClientError>> + use<'_, I>, ClientError> {
        let part =
            |(partition, batch)| ProducePart { topic: Rc::clone(&self.topic), partition, batch };
        let (peer, parts) = (&self.peer, batches.map(part).collect::<Vec<_>>());
        let channel = each!(peer, it => it.channel());
        let admission = channel.try_admit().ok_or_else(|| channel.lost())?;
        let pending = peer.submit_produce(admission, (acks, None), &parts)?;
        Ok(async move {
            let results = peer.await_produce(pending, &parts).await?;
            results.into_iter().try_for_each(|result| match result {
                Some(it) => check(it.error, it.message),
                None if acks == Acks::None => Ok(()),
                None => Err(channel.malformed("a Produce response lacks a partition").into()),
            })
        })
    }

    /// Returns the batches at each (partition index, offset). The last batch may be truncated.
    ///
    /// # Errors
    /// Fails if the connection is lost or the broker returns an error for any partition.
    pub async fn fetch(
        &self,
        limits: FetchLimits,
        positions: impl Iterator<Item = (i32, i64)>,
    ) -> Result<Vec<Bytes>, ClientError> {
        let topic = || Rc::clone(&self.topic);
        let part = |(partition, offset)| FetchPart {
            topic: topic(),
            partition,
            offset,
            leader_epoch: -1,
            last_fetched_epoch: -1,
        };
        let results = self.peer.fetch(limits, &positions.map(part).collect::<Vec<_>>()).await?;
        let records = |it: FetchedPart| check(it.error, None).map(|()| it.records);
        results.into_iter().map(|it| it.map_or(Ok(Bytes::new()), records)).collect()
    }

    /// Closes the connection, which fails the requests in flight.
    pub fn close(&self) {
        let peer = &self.peer;
        each!(peer, it => it.channel().close());
    }
}

fn check(code: ErrorCode, message: Option<String>) -> Result<(), ClientError> {
    if code.is_error() { Err(ClientError::Rejected { code, message }) } else { Ok(()) }
}
