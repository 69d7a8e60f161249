//! Restores a lost cluster, or some of its topics, into a running one.
//!
//! The settings and ACLs come before the topics, so that no record is ever readable without them,
//! and the users come last, so that no client is admitted before its group has its offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use metadata::control::Command;
use metadata::remote::{RestoredTopic, TieringCommand};
use protocol::{PartitionIndex, TopicId, TopicPartition, formats};
use runtime::{ObjectError, ObjectStore};
use security::backup_key::BackupKey;

use super::{ReadError, StoreReader};
use crate::{Admin, ClientError, Cluster, ErrorCode};

mod checkpoint_copies;
mod groups;
mod in_doubt;
mod leaders;
mod markers;
mod points;
mod settings;
mod source;
mod topics;

pub use in_doubt::ItemKind;

/// Topics are created in batches of this size, each recorded in the store beforehand. An
/// interruption leaves at most one batch in doubt.
const TOPICS_PER_INTENT: usize = 16;

/// What to restore.
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// The id of the lost cluster; needed only if the store holds backups of several.
    pub from_cluster: Option<String>,
    /// The names of the topics to restore, with the groups' offsets in them. If empty, everything
    /// is restored, including users, ACLs, quotas and settings.
    pub topics: Vec<String>,
    /// The number of replicas of each partition; `None` for that of the lost cluster.
    pub replication_factor: Option<i16>,
    /// The key with which the lost cluster encrypted its credentials.
    pub key: Option<BackupKey>,
    /// Whether to restore all of a cluster that was already restored into another one. That brings
    /// back what the other cluster has deleted.
    pub allow_outdated: bool,
    /// The kinds whose [items in doubt](RestoreError::InDoubt) are restored, although that may undo
    /// a deletion.
    pub restore_in_doubt: Vec<ItemKind>,
    /// The kinds whose items in doubt are left out. Takes precedence over `restore_in_doubt`.
    pub skip_in_doubt: Vec<ItemKind>,
    /// Whether to only compute the report.
    pub dry_run: bool,
}

/// A step of a restore that may take long.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestoreEvent {
    /// The restore waits this long to make sure that the lost cluster has stopped.
    Waiting(Duration),
    /// The objects of this many of all partitions have been examined.
    Examined(usize, usize),
    /// The leaders have yet to recover this many partitions.
    Recovering(usize),
    /// A leader has failed with this error, and tries again.
    Retrying(String),
}

/// What a restore has done, or what a dry run would do.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreReport {
    /// The id of the lost cluster.
    pub cluster_id: String,
    /// When its settings were last backed up, in Unix milliseconds.
    pub backup_ms: i64,
    /// When the lost cluster was last active, in Unix milliseconds.
    pub last_active_ms: i64,
    /// The partitions of the restored topics.
    pub partitions: Vec<RestoredOffsets>,
    /// The number of restored topics.
    pub topics: usize,
    /// The number of topics that could not be created.
    pub failed_topics: usize,
    /// The number of groups with restored offsets.
    pub groups: usize,
    /// The number of restored users.
    pub users: usize,
    /// The number of restored ACLs.
    pub acls: usize,
    /// The number of restored quotas.
    pub quotas: usize,
    /// The number of restored configs of brokers, groups and metrics subscriptions.
    pub settings: usize,
    /// Everything that the lost cluster had and that is not restored, with the reason. Does not
    /// include the records that were never uploaded, which `partitions` shows.
    pub left_out: Vec<String>,
    /// Remarks that do not make the restore incomplete.
    pub notes: Vec<String>,
}

/// What is restored of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredOffsets {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: TopicPartition,
    /// From the first restored offset to the offset of the next new record.
    pub offsets: Range<i64>,
    /// The offsets that the lost cluster is known to have had and that are not restored.
    pub missing: Vec<Range<i64>>,
    /// Whether a backup has the partition's end offset. Otherwise more may be missing.
    pub is_end_known: bool,
}

/// Why a restore could not be done. It can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The options do not match the store or the cluster.
    #[error("{0}")]
    Options(String),
    /// The cluster with this id still uses the objects.
    #[error("cluster {0} is still running and uses these objects; stop it before restoring")]
    StillRunning(String),
    /// The same topics are being restored into the cluster with this id.
    #[error("the same topics are being restored into cluster {0}; only one cluster can have them")]
    Concurrent(String),
    /// Since this restore began, the topic with this name was deleted in the new cluster, or
    /// created there by another restore.
    #[error(
        "topic {0} was restored or deleted in this cluster while this command was running; wait \
         until any other restore has ended, and repeat the command"
    )]
    TopicChanged(String),
    /// An earlier restore may have created these items, and the operator may have deleted or
    /// changed them since. The options do not say what to do with them.
    #[error(
        "an earlier restore began to restore the following. Either it did not get to them, or they \
         have been deleted, changed or lost since:\n  {}\nTo restore them, repeat the command with \
         --restore-in-doubt {kind}. To go on without them, pass --skip-in-doubt {kind}",
        items.join("\n  ")
    )]
    InDoubt {
        /// The kind of all the items.
        kind: ItemKind,
        /// A description of each item.
        items: Vec<String>,
    },
    /// The object store cannot be read or written.
    #[error(transparent)]
    Store(#[from] ReadError),
    /// A request to the new cluster failed.
    #[error(transparent)]
    Cluster(#[from] ClientError),
}

impl From<ObjectError> for RestoreError {
    fn from(error: ObjectError) -> Self {
        Self::Store(error.into())
    }
}

/// The state of one restore.
struct Restore<'a> {
    cluster: &'a Cluster,
    admin: Admin,
    store: StoreReader<'a>,
    options: &'a RestoreOptions,
    on_event: &'a dyn Fn(RestoreEvent),
    /// The id of the new cluster.
    own_id: String,
    /// The names of the topics that the new cluster had before this restore.
    existing: BTreeMap<TopicId, String>,
    /// The new cluster's markers for the selected topics.
    markers: BTreeMap<TopicId, markers::TopicMarker>,
    /// The new cluster's restore points for the selected topics.
    points: BTreeMap<TopicId, points::RestorePoints>,
    /// For each partition, an upper bound on the leader epochs of the lost cluster's records.
    lost_epochs: BTreeMap<TopicPartition, i32>,
    /// For each partition that was restored before, the lost cluster's last epochs with their end
    /// offsets. Empty if no restore point has them. An upper bound is not enough there: a failback
    /// copies records of another cluster, whose epochs can be lower than the lost cluster's.
    epoch_ends: BTreeMap<TopicPartition, Vec<(i32, i64)>>,
    /// The log start offsets that the leaders have reported.
    log_starts: BTreeMap<TopicPartition, i64>,
    /// The restored topics whose leaders load a snapshot.
    compacted: BTreeSet<TopicId>,
    /// The restored topics for which only the leaders know where the lost cluster's records end.
    ask_leaders: BTreeSet<TopicId>,
    report: RestoreReport,
}

/// Restores from `store` into `cluster`, whose brokers must use the same store. Needs a super user.
///
/// # Errors
/// See [`RestoreError`]. What fails for one topic, group or setting is reported as left out.
pub async fn restore(
    cluster: &Cluster,
    store: &ObjectStore,
    options: &RestoreOptions,
    on_event: &dyn Fn(RestoreEvent),
) -> Result<RestoreReport, RestoreError> {
    let (admin, store) = (Admin::new(cluster), StoreReader { world: cluster.world(), store });
    let own_id = admin.describe_cluster().await?.cluster_id.unwrap_or_default();
    if admin.formats().await?.is_none_or(|it| it.level < formats::REMOTE_MANIFESTS) {
        let message = "the new cluster uses an older format level; run 'corelog cluster finalize'";
        return Err(RestoreError::Options(message.to_owned()));
    }
    let (existing, markers, points, compacted, ask_leaders, report) = Default::default();
    let (lost_epochs, epoch_ends, log_starts) = Default::default();
    let mut this = Restore {
        cluster,
        admin,
        store,
        options,
        on_event,
        own_id,
        existing,
        markers,
        points,
        lost_epochs,
        epoch_ends,
        log_starts,
        compacted,
        ask_leaders,
        report,
    };
    let (mut source, mut settings, mut topics) = this.survey().await?;
    this.check_same_store().await?;
    let (rivals, has_waited) = this.until_stopped(&source, &topics).await?;
    if has_waited {
        // The lost cluster may have stopped only during the first reads.
        (source, settings, topics) = this.survey().await?;
    }
    if (!topics.is_empty() || settings.grants_access()) && !options.dry_run {
        this.announce(&topics, &rivals).await?;
        this.mark_full_restore(source::BEGUN).await?;
        this.take_over(&rivals).await?;
        this.copy_checkpoints(&topics).await?;
    }
    let planned = this.plan_topics(&source, topics).await?;
    this.check_topics_unchanged(&planned).await?;
    this.restore_settings(&settings).await?;
    let mut ends = this.create_topics(planned).await?;
    if !options.dry_run {
        // An offline partition's end offset is unknown, so no group offset is restored for it.
        let offline = this.until_recovered().await?;
        for it in this.report.partitions.iter().filter(|it| offline.contains(&it.topic)) {
            ends.remove(&it.partition);
        }
    }
    this.confirm_ends(&source.backups, &mut ends).await?;
    this.mark_existing(&ends).await?;
    if !options.dry_run {
        this.abort_lost_transactions().await;
    }
    this.report_missing_snapshots();
    this.compare_with_leaders(&ends).await?;
    this.check_topics_not_replaced().await?;
    this.restore_groups(&source.backups, &ends).await?;
    let needs_key = settings.needs_key;
    this.restore_users(settings).await?;
    this.mark_full_restore(source::FINISHED).await?;
    if !needs_key {
        this.mark_full_restore(source::FINISHED_WITH_SECRETS).await?;
    }
    Ok(this.report)
}

impl Restore<'_> {
    /// Reports a rejection as left out and returns false. Other errors end the restore.
    fn succeeded(
        &mut self,
        what: &str,
        outcome: Result<(), ClientError>,
    ) -> Result<bool, RestoreError> {
        match outcome {
            Ok(()) => Ok(true),
            Err(error @ ClientError::Rejected { .. }) => {
                self.report.left_out.push(format!("{what}: {error}"));
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Starts a new report. Returns the backups, their settings and the topics that can be created.
    async fn survey(
        &mut self,
    ) -> Result<(source::Source, settings::Settings, Vec<topics::FoundTopic>), RestoreError> {
        self.report = RestoreReport::default();
        let source = self.find_source().await?;
        let listed = self.admin.list_topics().await?;
        self.existing = listed.into_iter().map(|it| (it.id, it.name)).collect();
        let (settings, mut topics) = (self.read_settings(&source)?, Vec::new());
        for topic in self.find_topics(&source).await? {
            if self.is_valid(topic.without_offsets(self.options.replication_factor)).await? {
                topics.push(topic);
            }
        }
        Ok((source, settings, topics))
    }

    async fn is_valid(&mut self, topic: RestoredTopic) -> Result<bool, RestoreError> {
        let name = topic.name.clone();
        let validate = Command::Tiering(TieringCommand::ValidateRestore(topic));
        let outcome = self.admin.send_restore_command(&validate).await;
        self.topic_succeeded(&name, outcome)
    }

    fn topic_succeeded(
        &mut self,
        name: &str,
        outcome: Result<(), ClientError>,
    ) -> Result<bool, RestoreError> {
        let has_succeeded = match outcome {
            Err(ClientError::Rejected { code: code @ ErrorCode::TopicAlreadyExists, .. }) => {
                self.report.left_out.push(format!(
                    "topic {name}: another topic has this name ({code}); if a client has created \
                     it, stop the client, delete that topic and repeat the command"
                ));
                false
            }
            outcome => self.succeeded(&format!("topic {name}"), outcome)?,
        };
        self.report.failed_topics += usize::from(!has_succeeded);
        Ok(has_succeeded)
    }

    /// Fails if a topic was created or deleted since the survey. Its plan could then mistake this
    /// cluster's own records and leader epochs for those of the lost cluster.
    async fn check_topics_unchanged(
        &self,
        planned: &[topics::PlannedTopic],
    ) -> Result<(), RestoreError> {
        let ids = BTreeSet::from_iter(self.admin.list_topics().await?.iter().map(|it| it.id));
        let mut topics = planned.iter().map(|it| &it.restored);
        match topics.find(|it| ids.contains(&it.id) != self.existing.contains_key(&it.id)) {
            Some(topic) => Err(RestoreError::TopicChanged(topic.name.clone())),
            None => Ok(()),
        }
    }

    /// Fails if another topic has taken the name of a restored one. Offsets are committed by name,
    /// and a group would skip that topic's records.
    async fn check_topics_not_replaced(&self) -> Result<(), RestoreError> {
        let listed = self.admin.list_topics().await?;
        let ids = BTreeMap::from_iter(listed.iter().map(|it| (&it.name, it.id)));
        let mut all = self.report.partitions.iter();
        match all.find(|it| ids.get(&it.topic).is_some_and(|id| *id != it.partition.topic)) {
            Some(it) => Err(RestoreError::TopicChanged(it.topic.clone())),
            None => Ok(()),
        }
    }

    async fn create_topics(
        &mut self,
        mut planned: Vec<topics::PlannedTopic>,
    ) -> Result<groups::Ends, RestoreError> {
        let mut ends = groups::Ends::new();
        while !planned.is_empty() {
            let chunk = Vec::from_iter(planned.drain(..planned.len().min(TOPICS_PER_INTENT)));
            let checks =
                chunk.iter().map(|it| self.check_marker(it.restored.id, &it.restored.name));
            futures_util::future::try_join_all(checks).await?;
            let new = chunk.iter().filter(|it| !self.existing.contains_key(&it.restored.id));
            let new = Vec::from_iter(new.map(|it| (it.restored.id, it.points.clone())));
            let writes = new.iter().map(|(id, points)| self.write_points(*id, points));
            futures_util::future::try_join_all(writes).await?;
            let intent =
                self.begin_change(ItemKind::Topics, new.iter().map(|it| it.0.to_string())).await?;
            self.points.extend(new);
            let mut refused = BTreeSet::new();
            for topic in chunk {
                self.create_topic(topic, &mut ends, &mut refused).await?;
            }
            self.withdraw(intent, &refused).await?;
        }
        Ok(ends)
    }

    async fn create_topic(
        &mut self,
        topic: topics::PlannedTopic,
        ends: &mut groups::Ends,
        refused: &mut BTreeSet<String>,
    ) -> Result<(), RestoreError> {
        let topics::PlannedTopic { restored, offsets, old_ends, left_out, .. } = topic;
        let (id, name) = (restored.id, restored.name.clone());
        let new_ends = Vec::from_iter(offsets.iter().map(|it| it.offsets.end));
        let has_succeeded = if self.options.dry_run {
            self.is_valid(restored).await?
        } else {
            // A topic that is restored a second time needs a new nonce before it exists. Otherwise
            // a run after an interruption would take its group offsets for already restored.
            if self.markers.contains_key(&id) && !self.existing.contains_key(&id) {
                self.mark_created((id, &name), new_ends.clone()).await?;
            }
            let outcome = self.admin.restore_tiered_topic(restored).await;
            refused.extend(in_doubt::is_refused(&outcome).then(|| id.to_string()));
            self.topic_succeeded(&name, outcome)?
        };
        if has_succeeded {
            if self.existing.contains_key(&id) {
                self.report.notes.push(format!("topic {name} is already restored"));
            } else {
                self.mark_created((id, &name), new_ends).await?;
            }
            self.report.topics += 1;
            ends.extend(offsets.iter().map(|it| it.partition).zip(old_ends));
            self.report.partitions.extend(offsets);
            self.report.left_out.extend(left_out);
        }
        Ok(())
    }
}

fn partitions_of(topic: TopicId) -> impl Iterator<Item = TopicPartition> {
    (0..=i32::MAX).filter_map(PartitionIndex::new).map(move |index| TopicPartition { topic, index })
}
