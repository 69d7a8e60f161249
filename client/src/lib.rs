//! A client library for Corelog and other Kafka-compatible brokers: producer, consumers and admin
//! client, over the Kafka or the native protocol. Corelog's nodes also use it to connect to each
//! other.
//!
//! ```
//! # client_doctests::run(&[("orders", &[])], async |world| {
//! use client::{Cluster, ClusterConfig, Producer, ProducerConfig, Record};
//!
//! // A program gets its `world` from `client::block_on(async |world| ...)`.
//! let cluster = Cluster::connect(&world, ClusterConfig::kafka("127.0.0.1:9092")).await?;
//! let producer = Producer::new(&cluster, ProducerConfig::default())?;
//! let receipt = producer.send(Record::to("orders").value("2 items")).await?;
//! assert_eq!(receipt.await?.offset, Some(0));
//! # Ok(()) });
//! ```
//!
//! All clients are single-threaded and run on the [`runtime::World`] that they are given: the one
//! from [`block_on`], a shard's, or a simulated one in tests. See `client/examples/quickstart.rs`
//! for a complete example.
//!
//! | Task | Use |
//! |---|---|
//! | Connect to a cluster | [`Cluster`] |
//! | Produce records | [`Producer`], [`Record`], [`Receipt`] |
//! | Produce in a transaction | [`Producer::begin`], [`Producer::commit`] |
//! | Consume records | [`Consumer`], [`Seek`], [`RecordView`] |
//! | Consume in a consumer group | [`GroupConsumer`] |
//! | Consume a queue in a share group | [`ShareConsumer`], [`AcknowledgeType`] |
//! | Manage topics and groups | [`Admin`], [`NewTopic`] |
//! | Authenticate with OAuth | [`oauth::TokenSource`] |
//! | Send Kafka requests directly | [`RawConnection`] |
//! | Connect from one node to another | [`Peer`] |

mod accumulator;
mod admin;
mod batch;
mod call;
mod channel;
mod cluster;
mod config;
mod consumer;
mod dead_letter;
mod error;
#[cfg(test)]
mod fake;
mod group;
pub mod http;
pub mod oauth;
pub mod partitioner;
mod peer;
mod producer;
mod record;
mod share;
pub mod tables;
pub mod tiering;
mod transaction;
mod view;
mod wire;

pub use admin::acl_explanation::{AclExplanation, AclQuestion};
pub use admin::committed::{CommittedRead, LogPosition};
pub use admin::config_changes::config_value;
pub use admin::health::{ClusterHealth, ClusterNode, HealthProblem, Severity};
pub use admin::lag::diagnosis::{LAG_WINDOW, LagCause, LagFinding, diagnose_lag};
pub use admin::lag::sample::LagSample;
pub use admin::lag::{OldestUnread, PartitionLag, Retention};
pub use admin::links::{PromotionOptions, PromotionProgress};
pub use admin::log_dirs::{LogDir, LogDirReplica};
pub use admin::offset_reset::{OffsetChange, OffsetResetPlan, ResetTarget};
pub use admin::quotas::ClientQuota;
pub use admin::reassignment::{
    PlannedMove, ReassignmentGoal, ReassignmentStatus, ReplicaAssignment,
};
pub use admin::tokens::{DelegationToken, NewToken};
pub use admin::{
    Admin, ConfigChange, ConfigEntry, ConfigSource, FormatLevels, GroupKind, GroupListing,
    GroupMember, GroupOffset, GroupView, ListedOffset, NamedPartition, NewTopic, OffsetQuery,
    OpenTransaction, PartitionReassignment, QuorumMember, ShareOffset, TopicListing,
    TransactionListing, TransactionView,
};
pub use admin::{AuthorizedResource, BatchFetch, FetchedBatches};
pub use call::FetchLimits;
pub use cluster::Cluster;
pub use config::{
    Acks, ClusterConfig, Compression, ConsumerConfig, Credentials, Isolation, ProducerConfig,
    SaslMechanism, WireProtocol,
};
pub use consumer::fetched::{CommittedBatch, CommittedBatches};
pub use consumer::position::{OutOfRange, Seek};
pub use consumer::{Consumer, Fetched, RecordView};
pub use dead_letter::{DeadLetter, RedriveFilter};
pub use error::{ChannelError, ClientError, ConsumeError, SendError, TransactionError};
pub use group::{GroupConfig, GroupConsumer};
pub use metadata::{acl, quota};
pub use peer::{Peer, PeerConfig};
pub use producer::{Delivery, Producer, Receipt};
pub use protocol::error_code::ErrorCode;
pub use record::{Header, Record};
pub use runtime::block_on;
pub use security::secret::Secret;
pub use security::tls::Trust;
pub use share::{AcknowledgeType, AcquiredRecords, ShareConfig, ShareConsumer};
pub use transaction::GroupMetadata;
pub use view::{Broker, ClusterView, PartitionView, TopicView};
pub use wire::{
    BatchConnection, PendingResponse, RawConnection, RawResponse, Source, SourceConnection,
    SourceFetch, SourceMetadata, SourceOffset, SourcePartition,
};
