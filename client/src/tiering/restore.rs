//! Restores a lost cluster, or some of its topics, into a running one.
//!
//! The settings and ACLs come before the topics, so that no record is ever readable without them,
//! and the users come last, so that no client is admitted before its group has its offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use inspect::tiering::TieringQuery;
use metadata::control::Command;
use metadata::remote::TieringCommand;
use metadata::remote::backup::{Backup, OffsetBackup};
use protocol::{PartitionIndex, TopicId, TopicPartition, formats};
use runtime::{ObjectError, ObjectStore};
use security::backup_key::BackupKey;

use super::{ReadError, StoreReader};
use crate::{Admin, ClientError, Cluster, GroupOffset};

mod settings;
mod source;
mod topics;

/// How many groups are restored at a time.
const CONCURRENT_GROUPS: usize = 16;
/// How long to wait for leaders if none of them finishes a partition and one reports an error.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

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
}

/// What a restore has done, or what a dry run would do.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreReport {
    /// The id of the lost cluster.
    pub cluster_id: String,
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
    admin: Admin,
    store: StoreReader<'a>,
    options: &'a RestoreOptions,
    on_event: &'a dyn Fn(RestoreEvent),
    report: RestoreReport,
}

/// Restores from `store` into `cluster`, whose brokers must use the same store. Needs a super user.
///
/// # Errors
/// See [`RestoreError`]. What fails for one topic, group or setting is reported as left out instead.
pub async fn restore(
    cluster: &Cluster,
    store: &ObjectStore,
    options: &RestoreOptions,
    on_event: &dyn Fn(RestoreEvent),
) -> Result<RestoreReport, RestoreError> {
    let (admin, store) = (Admin::new(cluster), StoreReader { world: cluster.world(), store });
    let mut this = Restore { admin, store, options, on_event, report: RestoreReport::default() };
    let own_id = this.admin.describe_cluster().await?.cluster_id.unwrap_or_default();
    if this.admin.formats().await?.is_none_or(|it| it.level < formats::REMOTE_MANIFESTS) {
        let message = "the new cluster uses an older format level; run 'corelog cluster finalize'";
        return Err(RestoreError::Options(message.to_owned()));
    }
    let mut source = this.find_source(&own_id).await?;
    let settings = this.read_settings(&source)?;
    let mut topics = this.find_topics(&source).await?;
    if this.take_over(&source, &topics, &own_id).await? {
        // The lost cluster may have stopped only during the first reads.
        source = this.find_source(&own_id).await?;
        topics = this.find_topics(&source).await?;
    }
    let planned = this.plan_topics(&source, topics).await?;
    this.restore_settings(&settings).await?;
    let existing: BTreeSet<TopicId> =
        this.admin.list_topics().await?.iter().map(|it| it.id).collect();
    for topic in planned {
        let is_restored = existing.contains(&topic.restored.id);
        this.create_topic(topic, is_restored).await?;
    }
    if !options.dry_run {
        this.until_recovered().await?;
    }
    this.restore_groups(&source.backups).await;
    this.restore_users(settings).await?;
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

    async fn create_topic(
        &mut self,
        topic: topics::PlannedTopic,
        is_restored: bool,
    ) -> Result<(), RestoreError> {
        let topics::PlannedTopic { restored, offsets, left_out } = topic;
        let what = format!("topic {}", restored.name);
        let validate = Command::Tiering(TieringCommand::ValidateRestore(restored.clone()));
        let mut outcome = self.admin.send_restore_command(&validate).await;
        if outcome.is_ok() && !self.options.dry_run {
            outcome = self.admin.restore_tiered_topic(restored).await;
        }
        if !self.succeeded(&what, outcome)? {
            self.report.failed_topics += 1;
            return Ok(());
        }
        self.report.notes.extend(is_restored.then(|| format!("{what} is already restored")));
        self.report.topics += 1;
        self.report.partitions.extend(offsets);
        self.report.left_out.extend(left_out);
        Ok(())
    }

    /// Waits until the leaders have recovered the restored partitions from the store.
    async fn until_recovered(&mut self) -> Result<(), RestoreError> {
        let world = self.store.world;
        let names: BTreeSet<&str> = self.report.partitions.iter().map(|it| &*it.topic).collect();
        let query = TieringQuery { topic: None, problems_only: true };
        let (mut fewest, mut progressed_at) = (usize::MAX, world.now());
        loop {
            let (mut pending, mut error) = (BTreeSet::new(), None);
            for (broker, report) in self.admin.inspect_all(&query, Duration::from_secs(10)).await? {
                let Ok(report) = report else {
                    error = Some(format!("broker {broker} does not respond"));
                    continue;
                };
                error = report.store_problem.map(|it| format!("broker {broker}: {it}")).or(error);
                for it in report.recovering.into_iter().filter(|it| names.contains(&*it.topic)) {
                    error = it.error.or(error);
                    pending.insert((it.topic, it.partition));
                }
            }
            if pending.is_empty() {
                return Ok(());
            }
            (self.on_event)(RestoreEvent::Recovering(pending.len()));
            if pending.len() < fewest || error.is_none() {
                (fewest, progressed_at) = (pending.len(), world.now());
            }
            if let Some(error) =
                error.filter(|_| world.now().since(progressed_at) >= RECOVERY_TIMEOUT)
            {
                let count = pending.len();
                let message = format!(
                    "{count} partitions are still offline, and their leaders keep trying: {error}"
                );
                self.report.left_out.push(message);
                return Ok(());
            }
            world.sleep(POLL_INTERVAL).await;
        }
    }

    /// Commits the offsets that the groups do not have yet.
    async fn restore_groups(&mut self, backups: &[Backup]) {
        let restored: BTreeMap<_, _> =
            self.report.partitions.iter().map(|it| (it.partition, it)).collect();
        let mut groups: BTreeMap<&str, BTreeMap<TopicPartition, OffsetBackup>> = BTreeMap::new();
        for group in backups.iter().flat_map(|it| &it.groups) {
            for offset in group.offsets.iter().filter(|it| restored.contains_key(&it.partition)) {
                let known = groups.entry(&group.id).or_default().entry(offset.partition);
                let known = known.or_insert(*offset);
                if offset.commit_ms > known.commit_ms {
                    *known = *offset;
                }
            }
        }
        let offset = |it: &OffsetBackup| GroupOffset {
            topic: restored[&it.partition].topic.clone(),
            partition: it.partition.index.get(),
            // New records get the missing offsets, and the group must not skip them.
            offset: it.offset.min(restored[&it.partition].offsets.end),
        };
        let (admin, mut failures) = (&self.admin, Vec::new());
        let commits = groups.iter().filter(|_| !self.options.dry_run).map(async |(group, offsets)| {
            let outcome = commit_new(admin, group, offsets.values().map(offset).collect()).await;
            outcome.err().map(|error| {
                format!("the offsets of group {group}: {error}; stop its consumers and repeat the command")
            })
        });
        let mut commits = stream::iter(commits).buffered(CONCURRENT_GROUPS);
        while let Some(failure) = commits.next().await {
            failures.extend(failure);
        }
        drop(commits);
        self.report.groups = groups.len() - failures.len();
        self.report.left_out.extend(failures);
    }
}

async fn commit_new(
    admin: &Admin,
    group: &str,
    mut offsets: Vec<GroupOffset>,
) -> Result<(), ClientError> {
    let committed = admin.group_offsets(group).await?;
    let committed: BTreeSet<_> = committed.iter().map(|it| (&it.topic, it.partition)).collect();
    offsets.retain(|it| !committed.contains(&(&it.topic, it.partition)));
    // The offsets of one request must fit into one batch of the offsets topic.
    for offsets in offsets.chunks(1_000) {
        admin.set_group_offsets(group, offsets).await?;
    }
    Ok(())
}

fn partitions_of(topic: TopicId) -> impl Iterator<Item = TopicPartition> {
    (0..=i32::MAX).filter_map(PartitionIndex::new).map(move |index| TopicPartition { topic, index })
}
