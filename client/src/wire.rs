//! A broker connection that hides which wire protocol is in use from the rest of the client.

/// Evaluates `$call` for the connection of a [`Peer`], whichever its protocol.
macro_rules! each {
    ($self:ident, $connection:ident => $call:expr) => {
        match &$self.connection {
            Connection::Kafka($connection) => $call,
            Connection::Native($connection) => $call,
        }
    };
}

mod batches;
mod epochs;
mod kafka;
pub(crate) mod native;
mod sasl;
mod topics;
mod transactions;

use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use runtime::World;

pub use self::batches::BatchConnection;
pub use self::kafka::raw::{PendingResponse, RawConnection, RawResponse};
pub use self::kafka::source::{
    Source, SourceConnection, SourceFetch, SourceMetadata, SourceOffset, SourcePartition,
};
pub(crate) use self::topics::ConfigResource;
use self::transactions::KeyType;
use crate::accumulator::ProducerIdAndEpoch;
use crate::admin::groups::GroupOffset;
use crate::call::{
    AbortedTransaction, ApiStatus, FetchLimits, FetchPart, FetchedPart, OffsetPart, OffsetResult,
    ProducePart, ProduceResult, TopicSelection, TransactionVersion, TransactionalWriter,
};
use crate::channel::{Admission, Channel, Expect, Framing, Pending};
use crate::config::{Acks, ClusterConfig, Isolation, WireProtocol};
use crate::error::{ChannelError, ClientError};
use crate::transaction::GroupMetadata;
use crate::view::Metadata;

/// A connection to a broker. Cheap to clone; it is closed when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Peer {
    connection: Connection,
}

#[derive(Clone)]
enum Connection {
    Kafka(kafka::KafkaConnection),
    Native(native::NativeConnection),
}

/// An in-flight produce request.
pub(crate) enum PendingProduce {
    Kafka(kafka::PendingProduce),
    Native(native::PendingProduce),
}

impl Peer {
    /// Connects, negotiates API versions and authenticates if configured.
    pub(crate) async fn connect(
        world: &World,
        address: &str,
        config: &ClusterConfig,
    ) -> Result<Self, ChannelError> {
        let connection = match config.wire_protocol {
            WireProtocol::Kafka => {
                Connection::Kafka(kafka::KafkaConnection::connect(world, address, config).await?)
            }
            WireProtocol::Native => {
                Connection::Native(native::NativeConnection::connect(world, address, config).await?)
            }
        };
        Ok(Self { connection })
    }

    /// Whether the connection can still be used.
    pub(crate) fn is_alive(&self) -> bool {
        each!(self, connection => connection.channel().is_alive())
    }

    /// Describes brokers and topics.
    pub(crate) async fn metadata(
        &self,
        selection: TopicSelection<'_>,
    ) -> Result<Metadata, ClientError> {
        each!(self, connection => connection.metadata(selection).await)
    }

    /// Requests a producer id for an idempotent producer (InitProducerId).
    pub(crate) async fn init_producer(&self) -> Result<ProducerIdAndEpoch, ClientError> {
        each!(self, connection => connection.init_producer().await)
    }

    /// Waits until the number of in-flight requests is below the limit.
    pub(crate) async fn admit(&self) -> Admission {
        each!(self, connection => connection.channel().admit().await)
    }

    /// Queues a produce request. Requests are sent in call order.
    pub(crate) fn submit_produce(
        &self,
        admission: Admission,
        (acks, writer): (Acks, Option<&TransactionalWriter>),
        parts: &[ProducePart],
    ) -> Result<PendingProduce, ChannelError> {
        match &self.connection {
            Connection::Kafka(connection) => connection
                .submit_produce(admission, (acks, writer), parts)
                .map(PendingProduce::Kafka),
            Connection::Native(connection) => connection
                .submit_produce(admission, (acks, writer), parts)
                .map(PendingProduce::Native),
        }
    }

    /// Waits for a produce response. Returns one result per entry of `parts`, or `None` for an
    /// entry that the response omits. With [`Acks::None`], returns all `None` once the request is
    /// written to the socket.
    pub(crate) async fn await_produce(
        &self,
        pending: PendingProduce,
        parts: &[ProducePart],
    ) -> Result<Vec<Option<ProduceResult>>, ChannelError> {
        match (&self.connection, pending) {
            (Connection::Kafka(connection), PendingProduce::Kafka(pending)) => {
                connection.await_produce(pending, parts).await
            }
            (Connection::Native(connection), PendingProduce::Native(pending)) => {
                connection.await_produce(pending, parts).await
            }
            // The request belongs to a connection of the other protocol, so no response can arrive
            // here.
            (Connection::Kafka(_) | Connection::Native(_), _) => Ok(vec![None; parts.len()]),
        }
    }

    /// Fetches records. Returns one result per entry of `parts`, or `None` for an entry that the
    /// response omits.
    pub(crate) async fn fetch(
        &self,
        limits: FetchLimits,
        parts: &[FetchPart],
    ) -> Result<Vec<Option<FetchedPart>>, ClientError> {
        each!(self, connection => connection.fetch(limits, parts).await)
    }

    /// Looks up offsets, returning one result per entry of `parts`. With [`Isolation::Committed`],
    /// the latest offset is the last stable offset.
    pub(crate) async fn list_offsets(
        &self,
        isolation: Isolation,
        parts: &[OffsetPart],
    ) -> Result<Vec<Option<OffsetResult>>, ClientError> {
        each!(self, connection => connection.list_offsets(isolation, parts).await)
    }

    /// Returns the broker id of a group's coordinator.
    pub(crate) async fn find_group_coordinator(&self, group: &str) -> Result<i32, ClientError> {
        each!(self, connection => transactions::find_coordinator(connection, group, KeyType::Group).await)
    }

    /// Returns the broker id of a transactional id's coordinator.
    pub(crate) async fn find_transaction_coordinator(&self, id: &str) -> Result<i32, ClientError> {
        each!(self, connection => transactions::find_coordinator(connection, id, KeyType::Transaction).await)
    }

    /// Returns the transaction version that this broker uses.
    pub(crate) fn transaction_version(&self) -> TransactionVersion {
        each!(self, connection => connection.transaction_version())
    }

    /// Sends InitProducerId for (transactional id, timeout in milliseconds). This fences the
    /// previous producer and aborts its open transaction.
    pub(crate) async fn init_transactional_id(
        &self,
        id: (&str, i32),
        known: Option<ProducerIdAndEpoch>,
    ) -> Result<ProducerIdAndEpoch, ClientError> {
        each!(self, connection => transactions::init_producer_id(connection, id, known).await)
    }

    /// Commits or aborts the open transaction. Returns the producer id and epoch for the next one.
    pub(crate) async fn end_transaction(
        &self,
        producer: (&TransactionalWriter, ProducerIdAndEpoch),
        committed: bool,
    ) -> Result<ProducerIdAndEpoch, ClientError> {
        each!(self, connection => transactions::end(connection, producer, committed).await)
    }

    /// Adds partitions to the transaction (AddPartitionsToTxn).
    pub(crate) async fn add_partitions_to_transaction(
        &self,
        producer: (&TransactionalWriter, ProducerIdAndEpoch),
        partitions: &BTreeSet<(Rc<str>, i32)>,
    ) -> Result<(), ClientError> {
        each!(self, connection => transactions::add_partitions(connection, producer, partitions).await)
    }

    /// Adds a group's offsets to the transaction (AddOffsetsToTxn).
    pub(crate) async fn add_offsets_to_transaction(
        &self,
        producer: (&TransactionalWriter, ProducerIdAndEpoch),
        group: &str,
    ) -> Result<(), ClientError> {
        each!(self, connection => transactions::add_offsets(connection, producer, group).await)
    }

    /// Commits group offsets as part of the transaction (TxnOffsetCommit).
    pub(crate) async fn commit_in_transaction(
        &self,
        producer: (&TransactionalWriter, ProducerIdAndEpoch),
        offsets: (&GroupMetadata, &[GroupOffset]),
    ) -> Result<(), ClientError> {
        each!(self, connection => transactions::commit_offsets(connection, producer, offsets).await)
    }

    /// Returns the Kafka connection. Groups, reassignments and ACLs are not available over the
    /// native protocol.
    pub(crate) fn kafka(&self) -> Result<&kafka::KafkaConnection, ClientError> {
        match &self.connection {
            Connection::Kafka(connection) => Ok(connection),
            Connection::Native(_) => Err(ClientError::Config(
                "this operation requires the Kafka protocol: use --protocol kafka and the Kafka port".to_owned(),
            )),
        }
    }
}
