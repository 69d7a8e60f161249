//! The transaction coordinator: manages the transactional IDs whose `__transaction_state` partition
//! this shard leads.
//!
//! The metadata of each ID is a record in that partition, in Kafka's format. [`engine`] provides
//! loading, writing and timers; [`transaction`] is the state machine.
//!
//! ```text
//! client ── init, add partitions, end ──▶ transaction coordinator ── markers ──▶ partition leaders
//!    └───── records ──▶ partition leader ── verify or add partition ──▶ transaction coordinator
//! ```
//!
//! Both transaction protocol versions are supported, chosen per request. In the older one, the
//! client adds partitions to its transaction itself (librdkafka and clients built on it). With
//! version 2 (KIP-890), the leader that receives the first batch adds the partition, and every
//! transaction has its own epoch, so that delayed requests of the previous transaction are
//! harmless.

use std::rc::Rc;

use protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition};
use state_machines::transactions::transaction;

use crate::config::BrokerConfig;
use crate::controller_client::topics::{self, InternalTopic};
use crate::coordinators::engine::{self, CoordinatorPartitions};
use crate::coordinators::internal_topics::InternalTopicHandler;
use crate::partitions::partition::Partition;
use crate::shard::Shard;
use open::OpenTransactions;
use settings::Settings;
use state::TransactionStateManager;

pub(crate) mod marker_file;
mod markers;
mod open;
mod requests;
pub(crate) mod settings;
mod state;
mod verification;

pub(crate) use markers::{find_marker_partition, write_local_markers};
pub(crate) use requests::{TransactionListing, add, describe, end, init, list, verify};
pub(crate) use transaction::{
    AddPartitionsParams, EndTxnParams, InitProducerParams, ProducerIdAndEpoch, STALE_CONNECTION,
    TRANSACTION_V2, TxnState,
};
pub(crate) use verification::{
    TransactionalBatch, check_leader, topic_name_of, verification_result, verify_or_add_partitions,
};

/// The internal topic that stores transaction metadata.
pub(crate) const TOPIC: &str = "__transaction_state";

/// The transaction coordinator of one shard.
pub(crate) struct Transactions {
    /// Used only on shard 0.
    marker_file: marker_file::MarkerFile,
    pub(crate) settings: Rc<Settings>,
    contexts: CoordinatorPartitions<TransactionStateManager>,
    open: OpenTransactions,
}

impl Transactions {
    /// Creates a transaction coordinator that leads no partitions.
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        Self {
            marker_file: marker_file::MarkerFile::new(),
            settings: Rc::new(Settings::new(config)),
            contexts: CoordinatorPartitions::default(),
            open: OpenTransactions::default(),
        }
    }

    /// Returns the number of open transactions on this shard.
    pub(crate) fn open(&self) -> usize {
        self.open.len()
    }

    /// How much the ids of this shard count against `transactional-ids-max`.
    pub(crate) fn slots(&self) -> usize {
        self.contexts.all().iter().map(|context| context.machine.slots()).sum()
    }

    /// Returns the number of transactional IDs on this shard.
    pub(crate) fn len(&self) -> usize {
        self.contexts.all().iter().map(|context| context.machine.len()).sum()
    }
}

impl InternalTopicHandler for Transactions {
    fn topic(&self) -> &'static str {
        TOPIC
    }

    /// Called when this shard becomes the leader of a partition of [`TOPIC`]: loads and serves its
    /// transactional IDs.
    fn lead(&self, shard: &Rc<Shard>, partition: Rc<Partition>) {
        self.contexts.lead(shard, partition, TransactionStateManager::new(&self.settings));
    }

    /// Unloads a partition of [`TOPIC`] because another broker has become its leader.
    fn resign(&self, partition: PartitionIndex) {
        self.contexts.resign(partition);
    }

    /// Fails all pending requests because the broker is stopping.
    fn stop(&self) {
        self.contexts.stop();
    }
}

/// Returns the partition of [`TOPIC`] for a transactional ID, or `None` if the topic does not exist
/// yet.
pub(crate) fn partition_of(shard: &Shard, id: &str) -> Option<TopicPartition> {
    engine::partition_of::<TransactionStateManager>(shard, id)
}

/// Creates [`TOPIC`] on first use.
///
/// # Errors
/// The topic does not exist and the controller cannot create it at the moment.
pub(crate) async fn create_topic(shard: &Rc<Shard>) -> Result<TopicId, ErrorCode> {
    let settings = &shard.transactions.settings;
    let configs = [
        ("cleanup.policy", "compact".to_owned()),
        ("compression.type", "uncompressed".to_owned()),
        ("min.insync.replicas", settings.topic_in_sync_min.to_string()),
        ("segment.bytes", settings.topic_segment_bytes.to_string()),
        // A commit or abort that was acknowledged must never be lost.
        ("unclean.leader.election.enable", "false".to_owned()),
    ];
    let (partitions, replicas) = (settings.topic_partitions, settings.topic_replicas);
    topics::create_internal(shard, TOPIC, InternalTopic { partitions, replicas, configs: &configs })
        .await
}
