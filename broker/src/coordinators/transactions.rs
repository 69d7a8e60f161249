//! The transactional ids whose coordinator is on this shard.
//!
//! An id lives where its partition of the internal topic `__transaction_state` lives, and what is known of it is a record
//! there, in Kafka's own format. [`engine`] loads, writes and wakes it; [`transaction`] decides.
//!
//! ```text
//! client ── begin, join, end ──▶ coordinator ── markers ──▶ leaders of the partitions that the transaction wrote to
//!    └────── records ──▶ leader ── may it join? ──▶ coordinator
//! ```
//! Two dialects are served side by side, request by request. In the older one a client says itself which partitions join
//! its transaction (librdkafka and what is built on it). With KIP-890 the leader that gets the first batch does so, and
//! each transaction has an epoch of its own, so that late requests of the one before cannot do harm.

use std::rc::Rc;

use protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition};
use state_machines::transactions::transaction;

use crate::config::BrokerConfig;
use crate::controller::topics::{self, InternalTopic};
use crate::coordinators::engine::{self, Homes};
use crate::coordinators::internal_topics::InternalTopicHandler;
use crate::partitions::partition::Partition;
use crate::shard::Shard;
use home::TransactionsOf;
use open::OpenTransactions;
use settings::Settings;

mod ask;
mod home;
mod join;
mod markers;
mod open;
pub(crate) mod settings;

pub(crate) use ask::{Listed, add, describe, end, init, list, verify};
pub(crate) use join::{Batch, belongs, join};
pub(crate) use markers::write_here;
pub(crate) use transaction::{EPOCH_EACH, End, Init, Joining, Producer, STALE_CONNECTION, State};

/// The topic that holds the records of transactional ids.
pub(crate) const TOPIC: &str = "__transaction_state";

/// The transactional ids of one shard.
pub(crate) struct Transactions {
    pub(crate) settings: Rc<Settings>,
    homes: Homes<TransactionsOf>,
    open: OpenTransactions,
}

impl Transactions {
    /// None yet.
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        Self {
            settings: Rc::new(Settings::new(config)),
            homes: Homes::default(),
            open: OpenTransactions::default(),
        }
    }

    /// How many transactions are open here.
    pub(crate) fn open(&self) -> usize {
        self.open.len()
    }

    /// How much the ids of this shard count against `transactional-ids-max`.
    pub(crate) fn slots(&self) -> usize {
        self.homes.all().iter().map(|home| home.machine.slots()).sum()
    }

    /// How many transactional ids are known here.
    pub(crate) fn len(&self) -> usize {
        self.homes.all().iter().map(|home| home.machine.len()).sum()
    }
}

impl InternalTopicHandler for Transactions {
    fn topic(&self) -> &'static str {
        TOPIC
    }

    /// A partition of [`TOPIC`] is led here from now on: its ids are loaded and served.
    fn lead(&self, shard: &Rc<Shard>, partition: Rc<Partition>) {
        self.homes.lead(shard, partition, TransactionsOf::new(&self.settings));
    }

    /// Another broker leads this partition of [`TOPIC`] from now on.
    fn resign(&self, partition: PartitionIndex) {
        self.homes.resign(partition);
    }

    /// The broker stops: clients that wait are sent away.
    fn stop(&self) {
        self.homes.stop();
    }
}

/// The partition of [`TOPIC`] that a transactional id belongs to; none while there is no such topic.
pub(crate) fn partition_of(shard: &Shard, id: &str) -> Option<TopicPartition> {
    engine::partition_of::<TransactionsOf>(shard, id)
}

/// Creates [`TOPIC`] if this is the first time that it is needed.
///
/// # Errors
/// It cannot be created now.
pub(crate) async fn create_topic(shard: &Rc<Shard>) -> Result<TopicId, ErrorCode> {
    let settings = &shard.transactions.settings;
    let configs = [
        ("cleanup.policy", "compact".to_owned()),
        ("compression.type", "uncompressed".to_owned()),
        ("min.insync.replicas", settings.topic_in_sync_min.to_string()),
        ("segment.bytes", settings.topic_segment_bytes.to_string()),
        // A verdict that was told must not be lost.
        ("unclean.leader.election.enable", "false".to_owned()),
    ];
    let (partitions, replicas) = (settings.topic_partitions, settings.topic_replicas);
    topics::create_internal(shard, TOPIC, InternalTopic { partitions, replicas, configs: &configs })
        .await
}
