//! Direct access to a Kafka connection, for programs that control every request themselves, such
//! as load generators.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use protocol::kafka::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::kafka::{Api, Request, ResponseHeader};
use protocol::reader::{DecodeError, Reader};
use protocol::wire::{Version, Wire};

use super::data::PRODUCE_BY_ID;
use super::{KafkaConnection, version_of};
use crate::TopicView;
use crate::channel::{Admission, Expect, Pending};
use crate::cluster::Cluster;
use crate::config::WireProtocol;
use crate::error::{ChannelError, ClientError};

/// A dedicated, authenticated connection to one broker. Requests are pipelined and never retried.
/// It closes when all its clones, and all their pending and received responses, are dropped.
#[derive(Clone)]
pub struct RawConnection(KafkaConnection);

/// A future that resolves to the response of [`RawConnection::send`], or fails with
/// [`ChannelError::Lost`] if the connection closes first. It has no timeout.
pub struct PendingResponse {
    connection: KafkaConnection,
    pending: Pending,
    api: Api,
    version: Version,
}

/// An undecoded response.
pub struct RawResponse {
    connection: KafkaConnection,
    frame: Bytes,
    api: Api,
    version: Version,
}

impl RawConnection {
    /// Opens a new connection to the broker with id `broker`, with the settings of `cluster`.
    ///
    /// # Errors
    /// [`ClientError::Channel`] if connecting or authenticating fails; [`ClientError::Rejected`]
    /// if the broker is not in the cached metadata; [`ClientError::Config`] over the native
    /// protocol.
    pub async fn open(cluster: &Cluster, broker: i32) -> Result<Self, ClientError> {
        let config = cluster.config();
        if config.wire_protocol != WireProtocol::Kafka {
            return Err(ClientError::Config("this operation needs the Kafka protocol".to_owned()));
        }
        let address = cluster.reachable_address_of(broker)?;
        Ok(Self(KafkaConnection::connect(cluster.world(), &address, config).await?))
    }

    /// Opens a new connection to the group coordinator of `group` (FindCoordinator).
    ///
    /// # Errors
    /// As [`Self::open`], and [`ClientError::Rejected`] if the group has no coordinator yet.
    pub async fn open_to_coordinator(cluster: &Cluster, group: &str) -> Result<Self, ClientError> {
        let broker = cluster.any_peer().await?.find_group_coordinator(group).await?;
        if cluster.reachable_address_of(broker).is_err() {
            cluster.refresh_view().await?;
        }
        Self::open(cluster, broker).await
    }

    /// Reads responses only when 1 KiB of them has arrived or a [`Self::call`] is waiting. This
    /// saves wake-ups if the responses of [`Self::send`] are not urgent. Has no effect with TLS.
    pub fn read_in_batches(&self) {
        self.0.channel().read_in_batches();
    }

    /// False while [`in_flight_max`](crate::ClusterConfig::in_flight_max) requests are in flight,
    /// and during a SASL re-authentication with Apache Kafka, which allows no other request.
    pub fn can_send(&self) -> bool {
        self.0.channel().try_admit().is_some()
    }

    /// Queues `request` in the highest version that both sides support, up to `version_max`.
    ///
    /// # Errors
    /// [`ChannelError::Lost`] if the connection is closed or [`Self::can_send`] is false;
    /// [`ChannelError::Unsupported`] if the broker has no suitable version.
    pub fn send<'q, Q: Request + Wire<'q>>(
        &self,
        request: &Q,
        version_max: i16,
    ) -> Result<PendingResponse, ChannelError> {
        self.submit(Q::API, version_max, |admission, version| {
            self.0.shared.submit(admission, Expect::Response, request, version)
        })
    }

    /// Queues a Produce request for one topic, without copying large batches. `batches` yields
    /// each partition's index and encoded batch. With `acks` 0, the result resolves once the
    /// request is written to the socket, and must not be decoded.
    ///
    /// # Errors
    /// [`ChannelError::Lost`] if the connection is closed or [`Self::can_send`] is false;
    /// [`ChannelError::Unsupported`] if the broker has no suitable Produce version.
    pub fn produce<'b>(
        &self,
        topic: &TopicView,
        acks: i16,
        timeout_ms: i32,
        batches: impl Iterator<Item = (i32, &'b Bytes)> + Clone,
    ) -> Result<PendingResponse, ChannelError> {
        let data = |(index, batch): (i32, &'b Bytes)| PartitionProduceData {
            index,
            records: Some(&batch[..]),
        };
        let (name, topic_id) = (topic.name(), topic.id());
        let partition_data = batches.clone().map(data).collect();
        let topic_data = vec![TopicProduceData { name, topic_id, partition_data }];
        let request = ProduceRequest { transactional_id: None, acks, timeout_ms, topic_data };
        let version_max = if topic_id.is_zero() { PRODUCE_BY_ID - 1 } else { i16::MAX };
        self.submit(Api::Produce, version_max, |admission, version| {
            self.0.shared.submit_batches(admission, &request, version, batches.map(|it| it.1))
        })
    }

    fn version(&self, api: Api, version_max: i16) -> Result<Version, ChannelError> {
        Ok(version_of(api, self.0.shared.version(api)?.number.min(version_max)))
    }

    fn submit(
        &self,
        api: Api,
        version_max: i16,
        submit: impl FnOnce(Admission, Version) -> Result<Pending, ChannelError>,
    ) -> Result<PendingResponse, ChannelError> {
        let shared = &self.0.shared;
        let version = self.version(api, version_max)?;
        let admission = shared.channel.try_admit().ok_or_else(|| shared.channel.lost())?;
        let pending = submit(admission, version)?;
        Ok(PendingResponse { connection: self.0.clone(), pending, api, version })
    }

    /// Like [`Self::send`], but waits until the request can be sent, and then for the response.
    ///
    /// # Errors
    /// As [`Self::send`], and [`ChannelError::TimedOut`] after `timeout`, which closes the
    /// connection.
    pub async fn call<'q, Q: Request + Wire<'q>>(
        &self,
        request: &Q,
        version_max: i16,
        timeout: Duration,
    ) -> Result<RawResponse, ChannelError> {
        let (shared, api) = (&self.0.shared, Q::API);
        let version = self.version(api, version_max)?;
        let admission = shared.channel.admit().await;
        let pending = shared.submit(admission, Expect::Response, request, version)?;
        let frame = shared.channel.response(&shared.world, pending, timeout).await?;
        Ok(RawResponse { connection: self.0.clone(), frame, api, version })
    }
}

impl Future for PendingResponse {
    type Output = Result<RawResponse, ChannelError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.pending.poll(context).map(|frame| {
            let frame = frame.ok_or_else(|| self.connection.channel().lost())?;
            let connection = self.connection.clone();
            Ok(RawResponse { connection, frame, api: self.api, version: self.version })
        })
    }
}

impl RawResponse {
    /// Decodes the body as `T`, the response type of the request's API.
    ///
    /// # Errors
    /// [`ChannelError::Malformed`] if the body is invalid, which closes the connection.
    pub fn decode<'r, T: Wire<'r>>(&'r self) -> Result<T, ChannelError> {
        let decode = || -> Result<T, DecodeError> {
            let after_length = self.frame.get(4..).unwrap_or_default();
            let mut reader = Reader::response(after_length).with_relaxed_budget();
            ResponseHeader::decode(&mut reader, self.api, self.version)?;
            let body = T::decode(&mut reader, self.version)?;
            reader.finish()?;
            Ok(body)
        };
        let channel = self.connection.channel();
        decode().map_err(|error| channel.malformed(format!("{} response: {error}", self.api)))
    }
}
