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

mod cluster_admin;
mod kafka;
pub(crate) mod native;
mod sasl;
mod topics;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use metadata::acl::{Acl, AclFilter};
use runtime::World;

pub use self::kafka::raw::{PendingResponse, RawConnection, RawResponse};
pub(crate) use self::topics::ConfigResource;
use self::transactions::KeyType;
use crate::accumulator::ProducerIdAndEpoch;
use crate::admin::formats::FormatLevels;
use crate::admin::groups::{GroupListing, GroupOffset, GroupView};
use crate::admin::placement::{NamedPartition, PartitionReassignment, QuorumMember};
use crate::admin::shares::ShareOffset;
use crate::admin::transactions::{OpenTransaction, TransactionListing, TransactionView};
use crate::admin::users::NewCredential;
use crate::call::{
    AbortedTransaction, ApiStatus, FetchLimits, FetchPart, FetchedPart, OffsetPart, OffsetResult,
    ProducePart, ProduceResult, TopicSelection, TransactionVersion, TransactionalWriter,
};
use crate::channel::{Admission, Channel, Expect, Framing, Pending};
use crate::config::{Acks, ClusterConfig, Isolation, WireProtocol};
use crate::error::{ChannelError, ClientError};
use crate::group::member::{HeartbeatRequest, HeartbeatResponse};
use crate::share::session::{ShareAcknowledgement, ShareFetchParams, SharePart, ShareSessionRef};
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

    /// Lists the transactional ids that this broker coordinates.
    pub(crate) async fn list_transactions(&self) -> Result<Vec<TransactionListing>, ClientError> {
        self.kafka()?.list_transactions().await
    }

    /// Describes a transactional id that this broker coordinates.
    pub(crate) async fn describe_transaction(
        &self,
        id: &str,
    ) -> Result<TransactionView, ClientError> {
        self.kafka()?.describe_transaction(id).await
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

    /// Lists the open transactions in partitions that this broker leads.
    pub(crate) async fn open_transactions(
        &self,
        topic: &str,
        partitions: &[i32],
    ) -> Result<Vec<OpenTransaction>, ClientError> {
        self.kafka()?.open_transactions(topic, partitions).await
    }

    /// Aborts a transaction in a partition that this broker leads.
    pub(crate) async fn abort_hanging(&self, open: &OpenTransaction) -> Result<(), ClientError> {
        self.kafka()?.abort_hanging(open).await
    }

    /// Lists the groups that this broker coordinates.
    pub(crate) async fn list_groups(&self) -> Result<Vec<GroupListing>, ClientError> {
        self.kafka()?.list_groups().await
    }

    /// One group's state and members.
    pub(crate) async fn describe_group(&self, group: &str) -> Result<GroupView, ClientError> {
        self.kafka()?.describe_group(group).await
    }

    /// Fetches a group's committed offsets. If `parts` is given, an offset with a pending
    /// transactional commit is an error.
    pub(crate) async fn group_offsets(
        &self,
        group: &str,
        parts: Option<&BTreeSet<(String, i32)>>,
    ) -> Result<Vec<GroupOffset>, ClientError> {
        self.kafka()?.group_offsets(group, parts).await
    }

    /// Sets the committed offsets of a group without members.
    pub(crate) async fn set_group_offsets(
        &self,
        group: &str,
        offsets: &[GroupOffset],
    ) -> Result<(), ClientError> {
        self.kafka()?.set_group_offsets(group, offsets).await
    }

    /// Fetches a share group's start offsets and lag.
    pub(crate) async fn share_offsets(&self, group: &str) -> Result<Vec<ShareOffset>, ClientError> {
        self.kafka()?.share_offsets(group).await
    }

    /// Sets a share group's start offsets.
    pub(crate) async fn set_share_offsets(
        &self,
        group: &str,
        offsets: &[GroupOffset],
    ) -> Result<(), ClientError> {
        self.kafka()?.set_share_offsets(group, offsets).await
    }

    /// Sends a ShareGroupHeartbeat to join, stay in or leave a share group.
    pub(crate) async fn share_heartbeat(
        &self,
        heartbeat: &HeartbeatRequest<'_>,
    ) -> Result<HeartbeatResponse, ClientError> {
        self.kafka()?.share_heartbeat(heartbeat).await
    }

    /// Acquires records for a share group member. Also returns the acquisition lock duration.
    pub(crate) async fn share_fetch(
        &self,
        request: &ShareFetchParams<'_>,
    ) -> Result<(Duration, Vec<SharePart>), ClientError> {
        self.kafka()?.share_fetch(request).await
    }

    /// Acknowledges records or, without an acknowledgement, closes the share session.
    pub(crate) async fn share_acknowledge(
        &self,
        producer: &ShareSessionRef<'_>,
        acknowledgement: Option<&ShareAcknowledgement>,
    ) -> Result<(), ClientError> {
        self.kafka()?.share_acknowledge(producer, acknowledgement).await
    }

    /// Sends a ConsumerGroupHeartbeat to join, stay in or leave a consumer group.
    pub(crate) async fn heartbeat(
        &self,
        heartbeat: &HeartbeatRequest<'_>,
    ) -> Result<HeartbeatResponse, ClientError> {
        self.kafka()?.heartbeat(heartbeat).await
    }

    /// Commits offsets as the member given by (group id, member id, member epoch).
    pub(crate) async fn commit(
        &self,
        member: (&str, &str, i32),
        offsets: &[GroupOffset],
    ) -> Result<(), ClientError> {
        self.kafka()?.commit(member, offsets).await
    }

    /// Deletes a group.
    pub(crate) async fn delete_group(&self, group: &str) -> Result<(), ClientError> {
        self.kafka()?.delete_group(group).await
    }

    /// Adds a coordinator to the metadata quorum.
    pub(crate) async fn add_coordinator(
        &self,
        id: i32,
        address: (&str, u16),
    ) -> Result<(), ClientError> {
        self.kafka()?.add_coordinator(id, address).await
    }

    pub(crate) async fn remove_coordinator(&self, id: i32) -> Result<(), ClientError> {
        self.kafka()?.remove_coordinator(id).await
    }

    pub(crate) async fn describe_quorum(&self) -> Result<Vec<QuorumMember>, ClientError> {
        self.kafka()?.describe_quorum().await
    }

    /// Returns the cluster's format level.
    pub(crate) async fn formats(&self) -> Result<Option<FormatLevels>, ClientError> {
        self.kafka()?.formats().await
    }

    /// Raises the format level or, with `dry_run`, only validates the change.
    pub(crate) async fn raise_formats(&self, level: i16, dry_run: bool) -> Result<(), ClientError> {
        self.kafka()?.raise_formats(level, dry_run).await
    }

    /// Runs the Inspect query named `query`. The parameters and the result are JSON.
    pub(crate) async fn inspect(
        &self,
        query: &str,
        parameters: &[u8],
    ) -> Result<Vec<u8>, ClientError> {
        self.kafka()?.inspect(query, parameters).await
    }

    /// Returns the size in bytes of every replica on this broker.
    pub(crate) async fn log_bytes(&self) -> Result<Vec<(NamedPartition, u64)>, ClientError> {
        self.kafka()?.log_bytes().await
    }

    /// Lists the reassignments in progress.
    pub(crate) async fn list_reassignments(
        &self,
    ) -> Result<Vec<PartitionReassignment>, ClientError> {
        self.kafka()?.list_reassignments().await
    }

    /// Starts or cancels partition reassignments.
    pub(crate) async fn reassign(
        &self,
        moves: &[(NamedPartition, Option<Vec<i32>>)],
    ) -> Result<(), ClientError> {
        self.kafka()?.reassign(moves).await
    }

    /// Lists the users and their SCRAM mechanisms.
    pub(crate) async fn list_users(
        &self,
    ) -> Result<BTreeMap<String, Vec<&'static str>>, ClientError> {
        self.kafka()?.list_users().await
    }

    /// Creates or replaces a user's SCRAM credentials.
    pub(crate) async fn set_credentials(
        &self,
        user: &str,
        new: &[NewCredential],
    ) -> Result<(), ClientError> {
        self.kafka()?.set_credentials(user, new).await
    }

    /// Deletes a user's SCRAM credentials.
    pub(crate) async fn remove_user(&self, user: &str) -> Result<(), ClientError> {
        self.kafka()?.remove_user(user).await
    }

    /// Runs an unclean election for `partitions` or, if `None`, a preferred election for all
    /// partitions.
    pub(crate) async fn elect(
        &self,
        partitions: Option<&[NamedPartition]>,
    ) -> Result<usize, ClientError> {
        self.kafka()?.elect(partitions).await
    }

    /// Returns the bit field of the operations that the principal may perform on `resource`.
    pub(crate) async fn authorized_operations(
        &self,
        resource: crate::admin::AuthorizedResource<'_>,
    ) -> Result<i32, ClientError> {
        self.kafka()?.authorized_operations(resource).await
    }

    /// Lists the ACLs that match `filter`.
    pub(crate) async fn list_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>, ClientError> {
        self.kafka()?.list_acls(filter).await
    }

    /// Creates ACLs.
    pub(crate) async fn create_acls(&self, acls: &[Acl]) -> Result<(), ClientError> {
        self.kafka()?.create_acls(acls).await
    }

    /// Deletes the ACLs that match any of `filters`.
    pub(crate) async fn delete_acls(&self, filters: &[AclFilter]) -> Result<Vec<Acl>, ClientError> {
        self.kafka()?.delete_acls(filters).await
    }

    /// Returns the Kafka connection. Groups, reassignments and ACLs are not available over the
    /// native protocol.
    fn kafka(&self) -> Result<&kafka::KafkaConnection, ClientError> {
        match &self.connection {
            Connection::Kafka(connection) => Ok(connection),
            Connection::Native(_) => Err(ClientError::Config(
                "this operation requires the Kafka protocol: use --protocol kafka and the Kafka port".to_owned(),
            )),
        }
    }
}
