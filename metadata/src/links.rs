//! Cluster links and their mirrors (`docs/decisions/0043-cluster-linking.md`).
//!
//! Times are in milliseconds since the Unix epoch.

use std::collections::BTreeMap;
use std::rc::Rc;

use protocol::mutation::{self, Bug};
use protocol::{LeaderEpoch, TopicId, TopicPartition};

use crate::Topic;
use crate::acl::Acl;
use crate::image::{ConfigMap, SortedMap};
use crate::scram::SecretBytes;

/// How far a mirror's leader epoch is raised above the source's.
pub const EPOCH_MARGIN: i32 = 10_000;
/// The highest leader epoch that a source may have, so that raising it cannot overflow.
pub const SOURCE_EPOCH_MAX: i32 = 1 << 30;
/// The highest offset that a source may have, so that sums over all partitions cannot overflow.
pub const SOURCE_OFFSET_MAX: i64 = 1 << 45;
/// The number of [`Rewind`]s that a partition keeps apart.
const REWINDS_MAX: usize = 8;
/// The topic of the schema registry.
pub const SCHEMAS_TOPIC: &str = "_schemas";
/// The key under which checkpoints and backups store [`Mirror::overrides`], separated by commas,
/// among a topic's configs. It is never set on the topic itself.
pub const STORED_OVERRIDES: &str = "link.overrides";
/// The configs that determine which records a topic keeps.
pub const RETENTION_CONFIGS: [&str; 3] = ["cleanup.policy", "retention.ms", "retention.bytes"];
/// The age and size limits. They apply only if `cleanup.policy` includes `delete`.
pub const RETENTION_LIMITS: [&str; 2] = ["retention.ms", "retention.bytes"];
/// The topic configs whose effective values follow the source.
pub const COPIED_CONFIGS: [&str; 16] = [
    "cleanup.policy",
    "compression.gzip.level",
    "compression.type",
    "compression.zstd.level",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
    "segment.bytes",
    "segment.ms",
];

/// Whether the `cleanup.policy` in the configs of a mirror or a source includes `delete`.
pub fn deletes(configs: &ConfigMap) -> bool {
    configs.get("cleanup.policy").is_none_or(|it| it.contains("delete"))
}

/// The highest leader epoch that a source may have at `now_ms`. It rises by one each second from
/// 2^28 in 2026, so that a mirror of a source at the limit soon is a valid source itself.
pub fn source_epoch_max(now_ms: i64) -> i32 {
    const YEAR_2026_SECONDS: i64 = 1_767_225_600;
    let seconds = (now_ms / 1_000 - YEAR_2026_SECONDS).max(0);
    i32::try_from((1 << 28) + seconds).unwrap_or(i32::MAX).min(SOURCE_EPOCH_MAX)
}

/// What to copy from another cluster, and how to reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    /// The metadata version at which the settings last changed.
    pub revision: i64,
    /// The id of the source cluster. It never changes.
    pub cluster_id: String,
    /// The source's bootstrap addresses, separated by commas.
    pub bootstrap: String,
    /// The connection settings with the credentials, as JSON.
    pub access: SecretBytes,
    /// The RE2 expression that the whole name of a new mirror must match.
    pub topics: String,
    /// The RE2 expression that it must not match.
    pub exclude: String,
    /// The RE2 expression for the groups whose offsets are copied.
    pub groups: String,
    /// Whether ACLs are copied.
    pub copies_acls: bool,
    /// The limit on each broker's copy rate; 0 for none.
    pub bytes_per_second: u64,
    /// The replication factor of new mirrors; 0 to derive it from the source's.
    pub replication_factor: u16,
    /// The configs of new mirrors, which override the source's.
    pub configs: ConfigMap,
    /// Whether nothing is copied for now.
    pub is_paused: bool,
    /// The state of the link as a whole. A promoted link adds no mirrors.
    pub state: MirrorState,
}

impl Link {
    /// Those of [`Self::configs`] that apply to a new mirror of `topic`. The schemas must not
    /// expire, and can be neither tiered nor written to a table.
    pub fn configs_for(&self, topic: &str) -> ConfigMap {
        let is_unsafe = |key: &str| {
            RETENTION_CONFIGS.contains(&key)
                || ["iceberg.", "remote.", "local."].iter().any(|it| key.starts_with(it))
        };
        let mut configs = self.configs.clone();
        configs.retain(|key, _| topic != SCHEMAS_TOPIC || !is_unsafe(key));
        configs
    }
}

/// The steps of a promotion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MirrorState {
    /// Producers are rejected.
    Mirroring,
    /// Copying continues, and producers get a retriable error.
    Promoting,
    /// An ordinary topic.
    Promoted {
        /// Whether records may have been lost.
        is_forced: bool,
    },
}

impl MirrorState {
    /// Whether the state is [`Self::Promoted`].
    pub const fn is_promoted(self) -> bool {
        matches!(self, Self::Promoted { .. })
    }
}

/// A topic that is or was a mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mirror {
    /// The name of its link; empty once that is deleted.
    pub link: String,
    /// The topic's id on the source; zero before Kafka 2.8.
    pub source_id: TopicId,
    /// The step of its promotion.
    pub state: MirrorState,
    /// When it became a mirror or, if it is promoted, ceased to be one.
    pub since_ms: i64,
    /// Those of [`COPIED_CONFIGS`] whose values on this cluster override the source's.
    pub overrides: Vec<String>,
    /// Whether its retention was shorter than its source's when it was adopted. Limits that are
    /// overridden on this cluster do not count.
    pub had_shorter_retention: bool,
    /// When the source last raised `delete.retention.ms`, and the lower value, which applies to the
    /// tombstones from before.
    pub raised_delete_retention: Option<(i64, i64)>,
}

impl Mirror {
    /// The state of `topic` when it becomes a mirror of the link `name` at `now_ms`.
    pub fn new(topic: &str, name: &str, link: &Link, now_ms: i64) -> Self {
        let overrides =
            link.configs_for(topic).into_keys().filter(|it| COPIED_CONFIGS.contains(&it.as_str()));
        Self {
            link: name.to_owned(),
            state: link.state,
            since_ms: now_ms,
            overrides: overrides.collect(),
            ..Self::former()
        }
    }

    /// The state of a promoted mirror without a link, for a topic restored from the object store.
    pub fn former() -> Self {
        Self {
            link: String::new(),
            source_id: TopicId::ZERO,
            state: MirrorState::Promoted { is_forced: false },
            since_ms: 0,
            overrides: Vec::new(),
            had_shorter_retention: false,
            raised_delete_retention: None,
        }
    }

    /// Whether `config` does not follow the source.
    pub fn is_overridden(&self, config: &str) -> bool {
        self.overrides.iter().any(|it| it == config)
    }

    /// The values that the mirror takes from the configs of its `source`. Retention limits that the
    /// source does not apply must not take effect through an overridden `cleanup.policy`.
    pub fn followed_configs<'a>(
        &'a self,
        source: &'a ConfigMap,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        let is_unlimited = self.is_overridden("cleanup.policy")
            && !deletes(source)
            && !mutation::on(Bug::MirrorAppliesUnusedRetention);
        source.iter().filter(|it| !self.is_overridden(it.0)).map(move |(key, value)| {
            let is_unused = is_unlimited && RETENTION_LIMITS.contains(&key.as_str());
            (key.as_str(), if is_unused { "-1" } else { value })
        })
    }

    /// Whether `retention.ms` or `retention.bytes` is overridden on this cluster.
    pub fn has_own_limit(&self) -> bool {
        RETENTION_LIMITS.iter().any(|it| self.is_overridden(it))
    }

    /// Whether the mirror may keep records that the source has deleted. `deletes` is whether its
    /// `cleanup.policy` includes `delete`.
    pub fn has_own_retention(&self, deletes: bool) -> bool {
        self.has_own_limit() || self.is_overridden("cleanup.policy") && !deletes
    }
}

/// What every replica or leader of a mirror's partition must know.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MirrorPartition {
    /// A replica whose log ends below this offset restarts there.
    pub start: i64,
    /// The last truncation.
    pub truncation: Option<Truncation>,
    /// Whether it was an ordinary partition, and has not been found equal to the source since.
    pub is_adopted: bool,
    /// Whether its open transactions may be this cluster's own, as after an adoption. Copying waits
    /// for them to end, and a promotion does not abort them.
    pub is_draining: bool,
    /// Why nothing is copied.
    pub stop: Option<Stop>,
    /// What a leader last stored.
    pub progress: Progress,
    /// The number of offsets that the source deleted before they were copied.
    pub skipped: i64,
    /// Set from the promotion on.
    pub promotion: Option<Promotion>,
    /// The resyncs and promotions that may have replaced records, in ascending order of time and of
    /// offset.
    pub rewinds: Vec<Rewind>,
}

impl MirrorPartition {
    /// Adds the newest rewind. Merging old ones can make a group repeat records, but not skip any.
    pub fn add_rewind(&mut self, rewind: Rewind) {
        self.rewinds.retain(|it| it.offset < rewind.offset);
        self.rewinds.push(rewind);
        if self.rewinds.len() > REWINDS_MAX {
            self.rewinds[0].offset = self.rewinds.remove(0).offset;
        }
    }

    /// The highest valid value of a group's position. `is_later` returns whether a rewind came
    /// after the position was stored.
    pub fn position_max(&self, is_later: impl Fn(&Rewind) -> bool) -> Option<i64> {
        self.rewinds.iter().find(|it| is_later(it)).map(|it| it.offset.max(self.start))
    }
}

/// A resync or promotion after which other records may have the offsets from `offset` on. A group
/// that had read beyond that offset continues there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rewind {
    /// The first offset that may have another record.
    pub offset: i64,
    /// When it happened.
    pub at_ms: i64,
    /// The leader epoch that it began.
    pub epoch: LeaderEpoch,
}

/// Where the leader epochs of a mirror and its source begin to differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Divergence {
    /// The first offset that they do not share.
    pub offset: i64,
    /// Whether the mirror can be truncated there. Otherwise a resync empties it.
    pub can_truncate: bool,
}

/// An instruction to every replica whose log has not begun `epoch`. Leader epochs cannot convey it,
/// because the discarded batches and their replacements may have the same ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Truncation {
    /// The leader epoch that a log begins once it is truncated.
    pub epoch: LeaderEpoch,
    /// A log that has not begun this epoch is emptied: that of the truncation before, or `epoch` if
    /// a resync empties every log.
    pub previous: LeaderEpoch,
    /// The new log end offset; `None` empties the log.
    pub end: Option<i64>,
}

/// A condition under which copying would make the mirror differ from its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// The source's log is shorter or differs. `None` if the leader epochs do not show where.
    Diverged(Option<Divergence>),
    /// The source has deleted the topic, or has another one with its name.
    Replaced,
    /// The source has deleted records that were not copied.
    Overtaken,
    /// The source may have removed tombstones or markers that were not copied.
    Stale,
    /// An adopted partition has deleted old records that the source keeps.
    Incomplete,
}

impl Stop {
    /// The name in reports and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Diverged(_) => "diverged",
            Self::Replaced => "replaced",
            Self::Overtaken => "overtaken",
            Self::Stale => "stale",
            Self::Incomplete => "incomplete",
        }
    }
}

/// How far a mirror is behind its source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// The mirror has every record that the source had at this time. Without `caught_up_end`, the
    /// time at which the copy began.
    pub caught_up_ms: i64,
    /// The source's high watermark at that time.
    pub caught_up_end: Option<i64>,
    /// The source's high watermark at `contact_ms`.
    pub source_end: Option<i64>,
    /// The highest leader epoch that the source has had.
    pub source_epoch: LeaderEpoch,
    /// When the last request was sent to which the source responded.
    pub contact_ms: i64,
}

/// Where a partition's own records begin.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Promotion {
    /// The first leader epoch that accepts writes.
    pub epoch: LeaderEpoch,
    /// The log start offset when `end` was stored.
    pub start: i64,
    /// The offset after the last copied record, once that is committed.
    pub end: Option<i64>,
    /// The producer id and first offset of transactions that were aborted.
    pub aborted: Vec<(i64, i64)>,
}

/// What the leader of a mirror's partition reports to the controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MirrorEvent {
    /// Store the progress.
    Progress(Progress),
    /// Stop, or continue.
    Stop(Option<Stop>),
    /// The next batch has this leader epoch, which is not below the partition's.
    RaiseEpoch(LeaderEpoch),
    /// Empty the log and continue at a higher offset.
    Restart {
        /// The new log start offset.
        start: i64,
        /// The offsets to add to [`MirrorPartition::skipped`].
        skipped: i64,
    },
    /// No transaction of this cluster is open any more.
    Drained,
    /// The promotion is committed.
    Promoted(Promotion),
    /// Restore the truncation and the rewinds that a broker has saved on its disk. Any replica
    /// sends this after a quorum recovery; see [`crate::recovery::known_resyncs`].
    Recover(Box<MirrorPartition>),
}

/// A topic as its source describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceTopic {
    /// Its name.
    pub name: String,
    /// Its id; zero before Kafka 2.8.
    pub id: TopicId,
    /// Its number of partitions.
    pub partitions: u32,
    /// Its number of replicas.
    pub replication_factor: u16,
    /// The highest leader epoch of its partitions.
    pub leader_epoch: LeaderEpoch,
    /// The effective values of [`COPIED_CONFIGS`].
    pub configs: ConfigMap,
}

/// A request about the link that [`crate::control::Command::Link`] names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkCommand {
    /// Add the link.
    Create(Box<Link>),
    /// Check `Create` followed by `Mirror` with these topics and this `adopt`. Changes nothing.
    DryRun(Box<Link>, Vec<SourceTopic>, bool),
    /// Replace the settings, if the revision is still current.
    Alter(Box<Link>),
    /// Remove a link whose mirrors are all promoted or deleted.
    Delete,
    /// Create mirrors, or update their partitions and configs.
    Mirror {
        /// The revision of the link with which the topics were read.
        revision: i64,
        /// The topics.
        topics: Vec<SourceTopic>,
        /// Whether an ordinary topic with the same id becomes a mirror.
        adopt: bool,
    },
    /// At this revision, add (true) or remove ACLs, in order.
    ChangeAcls(i64, Vec<(Acl, bool)>),
    /// Change the state of mirrors.
    SetState {
        /// Their names; empty for the whole link.
        topics: Vec<String>,
        /// The new state.
        state: MirrorState,
        /// For a planned promotion, the number of partitions that were found complete.
        partitions: u32,
    },
    /// Discard what keeps these topics from being copied.
    Resync(Vec<String>),
    /// Events of the partitions of any links, each valid only in the given leader epoch.
    Report(Vec<(TopicPartition, LeaderEpoch, MirrorEvent)>),
}

/// A change of [`Links`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkRecord {
    /// The link with this name was set or deleted.
    Link(String, Option<Box<Link>>),
    /// A topic's state.
    Mirror(TopicId, Mirror),
    /// A partition's state.
    Partition(TopicPartition, Box<MirrorPartition>),
    /// Whether a link does not create a topic again, because its mirror was deleted here.
    Excluded(String, String, bool),
    /// The links that have copied an ACL. It is removed when none of their sources has it any more.
    AclOwners(Acl, Vec<String>),
    /// See [`Links::purged_epoch`].
    PurgedEpoch(LeaderEpoch),
}

/// All links and mirrors.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Links {
    links: Rc<BTreeMap<String, Rc<Link>>>,
    mirrors: SortedMap<TopicId, Mirror>,
    partitions: SortedMap<TopicPartition, MirrorPartition>,
    excluded: SortedMap<(String, String), ()>,
    acls: SortedMap<Acl, Vec<String>>,
    /// No log of a purged topic has a higher leader epoch, unless it is below [`EPOCH_MARGIN`]. A
    /// mirror can bring such a topic's id back while a broker still has that log.
    pub purged_epoch: LeaderEpoch,
}

impl Links {
    /// The links by name.
    pub fn all(&self) -> &BTreeMap<String, Rc<Link>> {
        &self.links
    }

    /// The state of a topic that is or was a mirror.
    pub fn mirror(&self, id: TopicId) -> Option<&Mirror> {
        self.mirrors.get(&id)
    }

    /// The state of a mirror that is not promoted.
    pub fn read_only(&self, id: TopicId) -> Option<&Mirror> {
        self.mirror(id).filter(|it| !it.state.is_promoted())
    }

    /// Whether a topic is a read-only mirror of a paused link.
    pub fn is_paused(&self, id: TopicId) -> bool {
        self.read_only(id).and_then(|it| self.links.get(&it.link)).is_some_and(|it| it.is_paused)
    }

    /// Whether a topic is in a planned promotion.
    pub fn is_promoting(&self, id: TopicId) -> bool {
        self.mirror(id).is_some_and(|it| it.state == MirrorState::Promoting)
    }

    /// Whether any topic is or was a mirror.
    pub fn has_mirrors(&self) -> bool {
        self.mirrors.len() > 0
    }

    /// A link's mirrors, including the promoted and the restorable ones.
    pub fn mirrors_of(&self, link: &str) -> impl Iterator<Item = (TopicId, &Mirror)> {
        self.mirrors.iter().filter(move |it| it.1.link == link).map(|(id, it)| (*id, it))
    }

    /// The state of a partition that is or was mirrored.
    pub fn partition(&self, id: TopicPartition) -> Option<&MirrorPartition> {
        self.partitions.get(&id)
    }

    /// All partitions that are or were mirrored.
    pub fn partitions(&self) -> impl Iterator<Item = (&TopicPartition, &MirrorPartition)> {
        self.partitions.iter()
    }

    /// See [`LinkRecord::Excluded`].
    pub fn is_excluded(&self, link: &str, topic: &str) -> bool {
        self.excluded.get(&(link.to_owned(), topic.to_owned())).is_some()
    }

    /// See [`LinkRecord::AclOwners`]. An ACL that a client has created has none.
    pub fn owners_of(&self, acl: &Acl) -> &[String] {
        self.acls.get(acl).map_or(&[], Vec::as_slice)
    }

    /// The copied ACLs with their owners.
    pub fn acls(&self) -> impl Iterator<Item = (&Acl, &Vec<String>)> {
        self.acls.iter()
    }

    pub(crate) fn apply(&mut self, record: &LinkRecord) {
        match record.clone() {
            LinkRecord::Link(name, Some(link)) => {
                _ = Rc::make_mut(&mut self.links).insert(name, link.into());
            }
            LinkRecord::Link(name, None) => {
                Rc::make_mut(&mut self.links).remove(&name);
                for (key, ()) in self.excluded.clone().iter().filter(|it| it.0.0 == name) {
                    self.excluded.remove(key);
                }
                // Its promoted topics still need these ACLs, whatever another source does.
                for (acl, _) in self.acls.clone().iter().filter(|it| it.1.contains(&name)) {
                    self.acls.remove(acl);
                }
            }
            LinkRecord::Mirror(id, mirror) => _ = self.mirrors.insert(id, mirror),
            LinkRecord::Partition(id, state) => _ = self.partitions.insert(id, *state),
            LinkRecord::Excluded(link, topic, true) => _ = self.excluded.insert((link, topic), ()),
            LinkRecord::Excluded(link, topic, false) => _ = self.excluded.remove(&(link, topic)),
            LinkRecord::AclOwners(acl, links) if links.is_empty() => _ = self.acls.remove(&acl),
            LinkRecord::AclOwners(acl, links) => _ = self.acls.insert(acl, links),
            LinkRecord::PurgedEpoch(epoch) => self.purged_epoch = epoch,
        }
    }

    pub(crate) fn purge(&mut self, topic: &Topic) {
        self.mirrors.remove(&topic.id);
        for (index, partition) in topic.indexed() {
            self.partitions.remove(&TopicPartition { topic: topic.id, index });
            if partition.leader_epoch.get() >= EPOCH_MARGIN {
                self.purged_epoch = self.purged_epoch.max(partition.leader_epoch);
            }
        }
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = LinkRecord> {
        let links = self
            .links
            .iter()
            .map(|(name, it)| LinkRecord::Link(name.clone(), Some(Box::new(Link::clone(it)))));
        links
            .chain(self.mirrors.iter().map(|(id, it)| LinkRecord::Mirror(*id, it.clone())))
            .chain(
                self.partitions
                    .iter()
                    .map(|(id, it)| LinkRecord::Partition(*id, Box::new(it.clone()))),
            )
            .chain(
                self.excluded.iter().map(|((link, topic), ())| {
                    LinkRecord::Excluded(link.clone(), topic.clone(), true)
                }),
            )
            .chain(
                self.acls
                    .iter()
                    .map(|(acl, links)| LinkRecord::AclOwners(acl.clone(), links.clone())),
            )
            .chain(
                (self.purged_epoch > LeaderEpoch::ZERO)
                    .then_some(LinkRecord::PurgedEpoch(self.purged_epoch)),
            )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_never_above_the_offset_of_a_later_rewind() {
        let (mut state, offsets) = (MirrorPartition::default(), [50, 10].into_iter().chain(20..30));
        for (at_ms, offset) in (0..).zip(offsets) {
            state.add_rewind(Rewind { offset, at_ms, epoch: LeaderEpoch::ZERO });
        }
        let found = [0, 4, 5, 11, 12].map(|ms| state.position_max(|it| it.at_ms >= ms));
        assert_eq!(found, [Some(10), Some(10), Some(23), Some(29), None]);
    }
}
