//! Cluster metadata: brokers, topics and partitions.

use std::rc::Rc;

use protocol::error_code::ErrorCode;
use protocol::ids::TopicId;

/// A broker's id and advertised address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Broker {
    /// The broker id.
    pub id: i32,
    /// Host name or address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// The broker's rack, if it has one.
    pub rack: Option<String>,
}

impl Broker {
    /// `host:port`, with an IPv6 address in brackets.
    pub fn address(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

/// The cluster metadata reported by one broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterView {
    /// The cluster id, if the broker reports one.
    pub cluster_id: Option<String>,
    /// Id of the broker that accepts admin requests.
    pub controller: Option<i32>,
    /// Every live broker.
    pub brokers: Vec<Broker>,
}

/// A topic's name and id. Requests use the id where their version supports it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TopicRef {
    pub(crate) name: Rc<str>,
    pub(crate) id: TopicId,
}

/// A topic's metadata, from a Metadata response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicView {
    pub(crate) topic: Rc<TopicRef>,
    /// Whether this is an internal topic, such as `__consumer_offsets`.
    pub is_internal: bool,
    /// The partitions, sorted by index.
    pub partitions: Vec<PartitionView>,
}

impl TopicView {
    /// The topic's name.
    pub fn name(&self) -> &str {
        &self.topic.name
    }

    /// Returns the topic id (KIP-516); zero if the cluster does not support topic ids.
    pub fn id(&self) -> TopicId {
        self.topic.id
    }

    /// Keeps the partitions from `known` that have a higher leader epoch, because an isolated
    /// broker may report stale leaders (KIP-320).
    pub(crate) fn keep_newer(&mut self, known: &Self) {
        if self.id() != known.id() {
            return;
        }
        for partition in &mut self.partitions {
            if let Some(known) = known.partition(partition.index)
                // Old brokers report -1, which cannot be compared.
                && (0..known.leader_epoch).contains(&partition.leader_epoch)
            {
                partition.clone_from(known);
            }
        }
    }

    /// Returns the partition with this index, if it exists.
    pub fn partition(&self, index: i32) -> Option<&PartitionView> {
        let position = self.partitions.binary_search_by_key(&index, |partition| partition.index);
        position.ok().map(|position| &self.partitions[position])
    }
}

/// A partition's leader and replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionView {
    /// The partition index.
    pub index: i32,
    /// The leader's broker id, or `None` if the partition has no leader.
    pub leader: Option<i32>,
    /// The leader epoch (KIP-320); -1 if the broker does not report it.
    pub leader_epoch: i32,
    /// Broker ids of the replicas, preferred leader first.
    pub replicas: Vec<i32>,
    /// Broker ids of the in-sync replicas (ISR).
    pub in_sync: Vec<i32>,
    /// The partition's error code in the Metadata response, if any.
    pub error: Option<ErrorCode>,
}

/// One topic of a Metadata response: its metadata or its error code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicMetadata {
    pub(crate) name: Rc<str>,
    pub(crate) outcome: Result<TopicView, ErrorCode>,
}

/// The contents of a Metadata response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Metadata {
    pub(crate) cluster: ClusterView,
    pub(crate) topics: Vec<TopicMetadata>,
}
