//! The one way to speak to a peer: native client library (producer, consumer, admin) and the channel beneath it.
//!
//! ```no_run
//! use client::{Cluster, ClusterConfig, Producer, ProducerConfig, Record};
//!
//! let offset = client::block_on(|world| async move {
//!     let cluster = Cluster::connect(&world, ClusterConfig::kafka("127.0.0.1:9092")).await?;
//!     let producer = Producer::new(&cluster, ProducerConfig::default())?;
//!     let receipt = producer.send(Record::to("greetings").value("hello")).await?;
//!     Ok::<_, client::SendError>(receipt.await?.offset)
//! });
//! ```
//!
//! Everything here belongs to one thread and runs on the [`runtime::World`] it is given: the real one from
//! [`block_on`], a shard's own, or a simulated one in tests. `client/examples/quickstart.rs` is a whole program.
//!
//! | to | use |
//! |---|---|
//! | reach a cluster | [`Cluster`] |
//! | write records | [`Producer`], [`Record`], [`Receipt`] |
//! | write several records all or none | [`Producer::begin`], [`Producer::commit`] |
//! | read records | [`Consumer`], [`Seek`], [`RecordView`] |
//! | share partitions with others | [`GroupConsumer`] |
//! | take work from a queue, record by record | [`ShareConsumer`], [`Outcome`] |
//! | manage topics and groups | [`Admin`], [`NewTopic`] |
//! | speak to another member of a cluster | [`Peer`] |

mod accumulator;
mod admin;
mod call;
mod channel;
mod cluster;
mod config;
mod consumer;
mod dialect;
mod draft;
mod error;
#[cfg(test)]
mod fake;
mod group;
pub mod partitioner;
mod peer;
mod producer;
mod record;
mod share;
mod transaction;
mod view;

pub use admin::{
    Admin, ConfigChange, ConfigEntry, ConfigSource, Formats, GroupKind, GroupListing, GroupMember,
    GroupOffset, GroupView, ListedOffset, Moving, NewTopic, OffsetQuery, OpenTransaction, Place,
    QuorumMember, ShareOffset, TopicListing, TransactionListing, TransactionView,
};
pub use cluster::Cluster;
pub use config::{
    Acks, ClusterConfig, Compression, ConsumerConfig, Dialect, Isolation, Login, ProducerConfig,
};
pub use consumer::position::{OutOfRange, Seek};
pub use consumer::{Consumer, Fetched, RecordView};
pub use error::{ChannelError, ClientError, ConsumeError, SendError, TransactionError};
pub use group::{GroupConfig, GroupConsumer};
pub use metadata::acl;
pub use peer::{Peer, PeerConfig};
pub use producer::{Delivery, Producer, Receipt};
pub use protocol::error_code::ErrorCode;
pub use record::{Header, Record};
pub use runtime::block_on;
pub use security::secret::Secret;
pub use security::tls::Trust;
pub use share::{Outcome, ShareConfig, ShareConsumer, Taken};
pub use transaction::Membership;
pub use view::{Broker, ClusterView, PartitionView, TopicView};
