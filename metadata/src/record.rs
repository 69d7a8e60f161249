//! One entry of the metadata log: what it says, and its bytes.
//!
//! A record is the value of one record of an ordinary record batch (magic 2, no key). Its bytes are
//! `kind: u8 | version: u8 | fields`; numbers are big-endian, a text is `length: u32 | UTF-8`, a list is `count: u32 |
//! items`, an optional text is `present: u8 (0 or 1) | text`. The same record always has the same bytes: a later version
//! is written only where a field that it brought says something, and one in which none does is refused.
//!
//! A kind or version that this program does not know is an error and never skipped: an image that had
//! overlooked a record would no longer be the cluster's.

use protocol::{BrokerId, LeaderEpoch, PartitionIndex, TopicId, formats};

use super::acl::Acl;
use super::quota::{Amount, Entity, QuotaKey};

mod decode;
mod encode;

pub use protocol::BrokerState;

pub use super::fields::DecodeError;
use super::scram::{ScramCredential, ScramMechanism, SecretBytes};

/// The largest number of bytes one record's value may have.
///
/// The longest legal one is a config value of 32,767 UTF-16 units, three bytes each at most.
pub const RECORD_BYTES_MAX: usize = 256 * 1024;

/// One change of the cluster's metadata. [`Record::formats`] says what level of formats it needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// A topic came into being. Its partitions follow as [`Record::Partition`], from index 0 on.
    TopicCreated {
        /// Never all zeros, never used before.
        topic: TopicId,
        /// The name it has until it is deleted.
        name: String,
    },
    /// A partition was added, or who holds and leads it has changed.
    Partition(PartitionRecord),
    /// A topic, its partitions and its configs are gone.
    TopicDeleted {
        /// Which one.
        topic: TopicId,
    },
    /// A config got a value of its own.
    ConfigSet {
        /// Whose config.
        resource: Resource,
        /// The config's name, as Kafka has it.
        key: String,
        /// The value as it was written, not yet resolved.
        value: String,
    },
    /// A config lost its own value: what stands below it counts again.
    ConfigCleared {
        /// Whose config.
        resource: Resource,
        /// The config's name, as Kafka has it.
        key: String,
    },
    /// A broker introduced itself, came back, or changed its state.
    BrokerRegistered(BrokerRecord),
    /// A broker is forgotten.
    BrokerRemoved {
        /// Which one.
        broker: BrokerId,
    },
    /// Producer ids below `next` are handed out, in blocks.
    ProducerIdsAllocated {
        /// The broker that received the block which ends before `next`.
        broker: BrokerId,
        /// The first id that nobody has received yet.
        next: i64,
    },
    /// A feature is finalized at a level (KIP-584). Level 0 means that it is off.
    FeatureLevel {
        /// Such as `metadata.version`.
        name: String,
        /// The level that counts in the whole cluster.
        level: i16,
    },
    /// A user has this credential from now on.
    ScramSet {
        /// The user's name.
        user: String,
        /// What the credential is for.
        mechanism: ScramMechanism,
        /// What is kept of the password.
        credential: ScramCredential,
    },
    /// A user has lost a credential.
    ScramRemoved {
        /// The user's name.
        user: String,
        /// What it was for.
        mechanism: ScramMechanism,
    },
    /// From this the salts are made that users are told to have who do not exist, so that nobody finds out who does.
    DecoyKey {
        /// Random bytes, drawn with the cluster's first credential.
        key: SecretBytes,
    },
    /// A rule says from here on who may do what.
    AclAdded(Acl),
    /// A rule counts no more.
    AclRemoved(Acl),
    /// Somebody may take so much from here on.
    QuotaChanged {
        /// Whom it is for.
        entity: Entity,
        /// What is limited.
        key: QuotaKey,
        /// How much; `None` is no limit of their own.
        value: Option<Amount>,
    },
    /// By this the cluster's brokers know each other.
    MemberKey(MemberKey),
}

impl Record {
    /// The first level of formats whose programs can read it.
    pub fn formats(&self) -> i16 {
        match self {
            Self::BrokerRegistered(broker) if broker.served > 0 => formats::REGISTRATIONS,
            Self::TopicCreated { .. }
            | Self::Partition(_)
            | Self::TopicDeleted { .. }
            | Self::ConfigSet { .. }
            | Self::ConfigCleared { .. }
            | Self::BrokerRegistered(_)
            | Self::BrokerRemoved { .. }
            | Self::ProducerIdsAllocated { .. }
            | Self::FeatureLevel { .. }
            | Self::ScramSet { .. }
            | Self::ScramRemoved { .. }
            | Self::DecoyKey { .. }
            | Self::AclAdded(_)
            | Self::AclRemoved(_)
            | Self::QuotaChanged { .. }
            | Self::MemberKey(_) => formats::FIRST,
        }
    }
}

/// A secret that only members of the cluster know: whoever proves that he has it is a broker.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct MemberKey(pub [u8; 32]);

impl std::fmt::Debug for MemberKey {
    /// Never shows the key.
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("MemberKey(secret)")
    }
}

/// Who holds a partition and who leads it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionRecord {
    /// The topic it belongs to.
    pub topic: TopicId,
    /// Its number in the topic.
    pub index: PartitionIndex,
    /// The brokers that hold it; the preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// Those of them that have every committed record and take part in committing the next.
    pub in_sync: Vec<BrokerId>,
    /// Who takes writes; `None` while nobody can.
    pub leader: Option<BrokerId>,
    /// Rises with every change of leadership, never falls.
    pub leader_epoch: LeaderEpoch,
    /// Rises with every change of this record, never falls (KIP-497).
    pub partition_epoch: i32,
    /// Replicas that left the in-sync set when it fell below `min.insync.replicas` (KIP-966): nothing was committed
    /// since, so they have every committed record too.
    pub eligible: Vec<BrokerId>,
    /// Who will hold it when the reassignment under way is complete, the preferred leader first; empty if none is.
    pub target: Vec<BrokerId>,
    /// Those of `replicas` that only this reassignment brought; they go again if it is cancelled.
    pub adding: Vec<BrokerId>,
}

/// What a broker says of itself when it joins, and what the controller makes of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerRecord {
    /// Its number.
    pub broker: BrokerId,
    /// Names the log directory, so that a broker with another disk is not taken for this one.
    pub directory: [u8; 16],
    /// Where clients reach it.
    pub endpoints: Vec<Endpoint>,
    /// Where it stands, for placing replicas and for reading nearby (KIP-392).
    pub rack: Option<String>,
    /// The version of the image that first had this registration; 0 for a broker that decides for itself, alone.
    /// A message with an older one comes from a process that is gone.
    pub epoch: i64,
    /// What it may do.
    pub state: BrokerState,
    /// The newest registration with which it was let serve; 0 if nobody noted it. Its directory knows it, too: one that
    /// knows only an older one is a copy from before. From [`formats::REGISTRATIONS`] on.
    pub served: i64,
}

/// One address at which a broker listens, as clients are told it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    /// The listener's name, such as `PLAINTEXT`.
    pub listener: String,
    /// A host name or address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

/// What a config belongs to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// A topic.
    Topic(TopicId),
    /// One broker.
    Broker(BrokerId),
    /// Every broker that has no value of its own.
    BrokerDefault,
    /// A consumer or share group, by name (KIP-848, KIP-932).
    Group(String),
    /// A subscription to clients' metrics, by name (KIP-714).
    ClientMetrics(String),
}

#[cfg(test)]
pub(crate) mod tests;
