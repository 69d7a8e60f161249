//! Cluster links. Each broker reports the partitions that it leads.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Query, is_default};

/// How to connect to a source cluster. It holds secrets, so it has no `Debug` and is in no report.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SourceAccess {
    /// `host:port` addresses, separated by commas.
    pub bootstrap: String,
    /// Whether to use TLS.
    pub tls: bool,
    /// The CA certificates in PEM; by default those of each broker's system.
    pub ca: Option<String>,
    /// The client's certificate chain and private key in PEM.
    pub identity: Option<(String, String)>,
    /// The SASL mechanism (`PLAIN`, `SCRAM-SHA-256` or `SCRAM-SHA-512`), user and password.
    pub credentials: Option<(String, String, String)>,
    /// An OAUTHBEARER token.
    pub token: Option<String>,
}

/// The settings of a link. `None` keeps the current value or the default.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LinkSettings {
    /// The source; required for a new link.
    pub source: Option<SourceAccess>,
    /// An RE2 expression for the whole names of the topics to mirror; required for a new link.
    pub topics: Option<String>,
    /// An RE2 expression for the topics to leave out.
    pub exclude: Option<String>,
    /// An RE2 expression for the groups whose offsets are copied; by default all.
    pub groups: Option<String>,
    /// Whether to copy ACLs.
    pub acls: Option<bool>,
    /// The limit on each broker's copy rate; 0 for none.
    pub bytes_per_second: Option<u64>,
    /// The replication factor of new mirrors; 0 to derive it from the source's.
    pub replication_factor: Option<u16>,
    /// Configs for new mirrors; `None` removes one.
    pub configs: BTreeMap<String, Option<String>>,
    /// Whether the link is paused.
    pub paused: Option<bool>,
    /// Turn this cluster's topics with the source's ids into mirrors, once.
    pub adopt: bool,
}

/// Changes a link. Needs `ALTER` on the cluster.
#[derive(Clone, Serialize, Deserialize)]
pub struct AlterLink {
    /// The link's name, which has the syntax of a topic name.
    pub name: String,
    /// The change to apply to the link.
    pub action: LinkAction,
}

/// A change of a link. For a promotion, an empty list of topics means the whole link.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkAction {
    /// Create the link and its mirrors.
    Create(Box<LinkSettings>),
    /// Report what `Create` would do.
    DryRun(Box<LinkSettings>),
    /// Change the settings.
    Alter(Box<LinkSettings>),
    /// Delete a link that has no read-only mirrors.
    Delete,
    /// Make producers wait instead of rejecting them.
    BeginPromotion(Vec<String>),
    /// Undo `BeginPromotion`.
    CancelPromotion(Vec<String>),
    /// Make mirrors writable, if they have this number of partitions, or else by force.
    FinishPromotion(Vec<String>, Option<u32>),
    /// Discard what keeps these topics from being copied.
    Resync(Vec<String>),
    /// Copy new topics and partitions, configs and ACLs now.
    SyncTopics,
    /// Copy the offsets of the groups that this broker coordinates now.
    SyncGroups,
    /// Like `SyncGroups`, before a promotion has begun.
    CheckGroups,
    /// Store in the metadata what this broker has last seen of the source.
    StoreProgress,
    /// Report the mirrors in which this broker's transactions from before a quorum recovery are
    /// open. The reason of each obstacle is the transactional id.
    CheckTransactions,
}

impl Query for AlterLink {
    const NAME: &'static str = "alter-link";
    type Report = SyncReport;
}

/// The result of reading a source's topics; empty for actions that do not read them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncReport {
    /// The topics that are mirrored.
    pub topics: Vec<String>,
    /// What cannot be copied; at most 1,000 topics and ACLs, and 100 groups.
    pub obstacles: Vec<Obstacle>,
}

/// Something on the source that cannot be copied.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Obstacle {
    /// A topic name, or a description with a space.
    pub subject: String,
    /// Why not.
    pub reason: String,
}

/// Requests the state of links. Needs `DESCRIBE` on the cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LinksQuery {
    /// Only the link with this name.
    pub name: Option<String>,
}

impl Query for LinksQuery {
    const NAME: &'static str = "links";
    type Report = Vec<LinkStatus>;
}

/// The state of a link. See [`LinkSettings`] for the settings.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkStatus {
    /// The link's name.
    pub name: String,
    /// `mirroring`, `paused`, `promoting` or `promoted`.
    pub state: String,
    /// The source's addresses.
    pub bootstrap: String,
    /// The source's cluster id.
    pub source_cluster_id: String,
    /// The settings as text, by the names of their flags.
    pub settings: BTreeMap<String, String>,
    /// The totals of the mirrors that are neither promoted nor replaced.
    #[serde(flatten)]
    pub lag: Lag,
    /// What cannot be copied.
    pub obstacles: Vec<Obstacle>,
    /// The mirrors that the caller may describe, by name.
    pub topics: Vec<MirrorStatus>,
}

/// What a failover would lose now, or has lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lag {
    /// The offsets that the source had at the last contact and this cluster lacks; `None` if that
    /// is unknown.
    pub lag_records: Option<i64>,
    /// This cluster has everything that the source had so many milliseconds ago; `None` if it has
    /// never caught up.
    pub lag_ms: Option<i64>,
}

impl Lag {
    /// The sum of the records and the longest time.
    pub fn total(all: impl Iterator<Item = Self>) -> Self {
        all.fold(Self { lag_records: Some(0), lag_ms: Some(0) }, |sum, it| Self {
            lag_records: sum.lag_records.zip(it.lag_records).map(|(a, b)| a.saturating_add(b)),
            lag_ms: sum.lag_ms.zip(it.lag_ms).map(|(a, b)| a.max(b)),
        })
    }
}

/// The state of a mirror.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorStatus {
    /// The topic's name.
    pub name: String,
    /// The step of its promotion: `mirroring`, `promoting` or `promoted`.
    pub phase: String,
    /// The most serious state among its partitions.
    pub state: PartitionState,
    /// The totals of its partitions.
    #[serde(flatten)]
    pub lag: Lag,
    /// The configs that do not follow the source.
    pub overrides: Vec<String>,
    /// The number of partitions that are or were mirrored.
    pub partition_count: usize,
    /// The partitions.
    pub partitions: Vec<PartitionStatus>,
}

/// The states of a mirrored partition, from the least to the most serious.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PartitionState {
    /// It accepts writes.
    Promoted,
    /// It is a prefix of the source's log, and is being extended.
    Mirroring,
    /// The link is paused.
    Paused,
    /// It is being compared with the source, or its promotion is being committed.
    Starting,
    /// It was adopted, and waits for this cluster's open transactions to end.
    Draining,
    /// The last attempt to copy has failed, and is being repeated.
    Failing,
    /// No leader has reported it.
    #[default]
    Offline,
    /// Stopped: the source has deleted records that were not copied.
    Overtaken,
    /// Stopped: the source may have removed tombstones that were not copied.
    Stale,
    /// Stopped: it was adopted, and has deleted old records that the source keeps.
    Incomplete,
    /// Stopped: the source's log is shorter or differs.
    Diverged,
    /// Stopped: the source has deleted or recreated the topic.
    Replaced,
}

impl PartitionState {
    /// Whether only a resync or a change on the source makes it continue.
    pub fn is_stopped(self) -> bool {
        self >= Self::Overtaken
    }
}

impl std::fmt::Display for PartitionState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// The state of a mirrored partition.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionStatus {
    /// The partition's index.
    pub partition: i32,
    /// Its leader epoch on this cluster.
    pub leader_epoch: i32,
    /// Its state.
    pub state: PartitionState,
    /// The offset after the last copied record that is committed here.
    pub end_offset: i64,
    /// The source's high watermark at the last contact.
    pub source_end_offset: Option<i64>,
    /// The milliseconds since the last contact.
    pub contact_ms_ago: Option<i64>,
    /// How far it is behind.
    #[serde(flatten)]
    pub lag: Lag,
    /// Why it is not copying, or else why a planned promotion would wait.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: Option<String>,
    /// If it is diverged, the first offset that differs from the source's log, if that is known.
    #[serde(skip_serializing_if = "is_default")]
    pub diverged_from: Option<i64>,
    /// If it is stopped, the first offset that a resync discards.
    #[serde(skip_serializing_if = "is_default")]
    pub discard_from: Option<i64>,
    /// The number of offsets that the source deleted before they were copied.
    #[serde(skip_serializing_if = "is_default")]
    pub skipped_records: i64,
    /// The producer id and first offset of the transactions that the promotion aborted; at most
    /// 100.
    #[serde(skip_serializing_if = "is_default")]
    pub aborted_transactions: Vec<(i64, i64)>,
}
