//! Restores the offsets of consumer groups.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use metadata::remote::backup::{Backup, OffsetBackup};
use protocol::TopicPartition;
use protocol::mutation::{self, Bug};

use super::{ItemKind, Restore, RestoreError, markers};
use crate::tiering::ReadError;
use crate::{Admin, ClientError, ErrorCode, GroupOffset};

/// How many groups are restored at a time.
const CONCURRENT_GROUPS: usize = 16;
/// How many groups are restored before a marker records them.
const GROUPS_PER_MARKER: usize = 64;
/// The offsets of one request, with 4 KiB of metadata each, must fit into one batch.
const OFFSETS_PER_REQUEST: usize = 200;

/// For each restored partition, an offset below which all records are the lost cluster's.
pub(super) type Ends = BTreeMap<TopicPartition, i64>;

/// Groups, each with the [nonces](markers::TopicMarker::nonce) of the topics in which its offsets
/// have been restored.
type OffsetsMarker = BTreeMap<String, BTreeSet<u64>>;

fn markers_directory(new_cluster: &str, lost_cluster: &str) -> String {
    markers::key(new_cluster, &format!("offsets/{lost_cluster}"))
}

impl Restore<'_> {
    /// The groups whose offsets earlier restores of `lost_cluster` have committed in `new_cluster`.
    pub(super) async fn restored_groups(
        &self,
        new_cluster: &str,
        lost_cluster: &str,
    ) -> Result<OffsetsMarker, ReadError> {
        let (directory, mut all) =
            (markers_directory(new_cluster, lost_cluster), OffsetsMarker::new());
        for ((), marker) in self.read_markers::<_, OffsetsMarker>(&directory, |_| Some(())).await? {
            for (group, nonces) in marker {
                all.entry(group).or_default().extend(nonces);
            }
        }
        Ok(all)
    }

    /// The partitions in which `backups` have a group's offset that no earlier restore has
    /// committed.
    pub(super) async fn partitions_with_offsets(
        &self,
        backups: &[Backup],
    ) -> Result<BTreeSet<TopicPartition>, ReadError> {
        let done = self.restored_groups(&self.own_id, &self.report.cluster_id).await?;
        let mut partitions = BTreeSet::new();
        for group in backups.iter().flat_map(|it| &it.groups) {
            let is_done = |it: &TopicPartition| {
                let (nonces, marker) = (done.get(&group.id), self.markers.get(&it.topic));
                nonces.zip(marker).is_some_and(|(nonces, marker)| nonces.contains(&marker.nonce))
            };
            partitions
                .extend(group.offsets.iter().map(|it| it.partition).filter(|it| !is_done(it)));
        }
        Ok(partitions)
    }

    /// Commits the offsets that the groups do not have yet, except those that an earlier restore
    /// has committed: they have been deleted or have expired since.
    pub(super) async fn restore_groups(
        &mut self,
        backups: &[Backup],
        ends: &Ends,
    ) -> Result<(), RestoreError> {
        let directory = markers_directory(&self.own_id, &self.report.cluster_id);
        let done = self.restored_groups(&self.own_id, &self.report.cluster_id).await?;
        let nonce = |partition: &TopicPartition| self.markers[&partition.topic].nonce;
        let restored: BTreeMap<_, _> =
            self.report.partitions.iter().map(|it| (it.partition, it)).collect();
        let mut groups: BTreeMap<&str, BTreeMap<TopicPartition, &OffsetBackup>> = BTreeMap::new();
        for group in backups.iter().flat_map(|it| &it.groups) {
            self.report.left_out.extend(group.omitted().map(|count| {
                format!(
                    "the offsets of {count} groups, which did not fit into their broker's backup"
                )
            }));
            for offset in group.offsets.iter().filter(|it| ends.contains_key(&it.partition)) {
                let known = groups.entry(&group.id).or_default().entry(offset.partition);
                let known = known.or_insert(offset);
                if offset.commit_ms > known.commit_ms {
                    *known = offset;
                }
            }
        }
        self.report.groups = groups.len();
        groups.retain(|group, offsets| {
            if let Some(done) = done.get(*group) {
                offsets.retain(|partition, _| !done.contains(&nonce(partition)));
            }
            !offsets.is_empty()
        });
        // Identifies the offsets of a group in a topic.
        let item =
            |group: &str, partition: &TopicPartition| format!("{} {group}", nonce(partition));
        // New records get the offsets from the end on, and the group must not skip them.
        let lowered = |it: &OffsetBackup| {
            let offset = it.offset.min(restored[&it.partition].offsets.end);
            match mutation::on(Bug::RestoredOffsetNotLowered) {
                true => offset,
                false => offset.min(ends[&it.partition]),
            }
        };
        let start = |it: &OffsetBackup| match self.log_starts.get(&it.partition) {
            _ if mutation::on(Bug::RestoredOffsetNotRaised) => 0,
            Some(start) => *start,
            // In a dry run, a new topic has no leader to ask.
            None => restored[&it.partition].offsets.start,
        };
        let commit = |it: &&OffsetBackup| {
            // The backup can be older than a deletion of records. Below the log start, a consumer
            // with `auto.offset.reset=latest` would skip the whole log.
            // A negative offset means that the group has none.
            let offset = if it.offset < 0 { it.offset } else { lowered(it).max(start(it)) };
            let partition = restored[&it.partition];
            let metadata = if offset == it.offset { it.metadata.clone() } else { String::new() };
            let (topic, partition) = (partition.topic.clone(), it.partition.index.get());
            (GroupOffset { topic, partition, offset }, metadata)
        };
        let offsets = groups.values().flat_map(BTreeMap::values);
        let raised = offsets.filter(|it| (0..start(it)).contains(&it.offset));
        let raised = BTreeSet::from_iter(raised.map(|it| &restored[&it.partition].topic));
        self.report.notes.extend(raised.into_iter().map(|topic| {
            format!(
                "the backup has group offsets below the log start of topic {topic}; a restored \
                 offset is raised to the log start"
            )
        }));

        let attempted = self.attempted(ItemKind::Offsets).await?;
        let find_absent = async |(group, offsets): (&&str, &BTreeMap<_, _>)| {
            let offsets = offsets.iter().filter(|it| attempted.contains(&item(group, it.0)));
            let offsets = Vec::from_iter(offsets.map(|it| commit(it.1)));
            let is_in_doubt = !uncommitted(&self.admin, group, offsets).await?.is_empty();
            Ok::<_, ClientError>(is_in_doubt.then(|| (*group).to_owned()))
        };
        let absent = stream::iter(&groups).map(find_absent).buffered(CONCURRENT_GROUPS);
        let in_doubt: Vec<_> = absent.try_collect().await?;
        let in_doubt = BTreeSet::from_iter(in_doubt.into_iter().flatten());
        let described = in_doubt.iter().map(|it| format!("the offsets of group {it}"));
        let mut failures = self.skipped(ItemKind::Offsets, described)?;
        groups.retain(|it, _| {
            !self.options.dry_run && (failures.is_empty() || !in_doubt.contains(*it))
        });

        let (groups, mut unavailable) = (Vec::from_iter(groups), None);
        for chunk in groups.chunks(GROUPS_PER_MARKER) {
            let items = chunk.iter().filter(|_| unavailable.is_none());
            let items = items.flat_map(|(group, offsets)| offsets.keys().map(|it| item(group, it)));
            let intent = self.begin_change(ItemKind::Offsets, items).await?;
            let commits = chunk.iter().map(async |(group, offsets)| match &unavailable {
                Some(error) => (Err(ClientError::clone(error)), false),
                None => {
                    commit_new(&self.admin, group, offsets.values().map(commit).collect()).await
                }
            });
            let outcomes: Vec<_> =
                stream::iter(commits).buffered(CONCURRENT_GROUPS).collect().await;
            // Without any coordinator, each further group would only wait for its timeout.
            if outcomes.iter().all(|it| is_rejected(&it.0, ErrorCode::CoordinatorNotAvailable)) {
                unavailable = outcomes[0].0.clone().err();
            }
            let (mut marker, mut refused) = (OffsetsMarker::new(), BTreeSet::new());
            for ((group, offsets), (outcome, may_have_committed)) in chunk.iter().zip(outcomes) {
                let advice = match is_rejected(&outcome, ErrorCode::UnknownMemberId) {
                    true => "; stop its consumers and repeat the command",
                    false => "",
                };
                match outcome {
                    Ok(()) => {
                        drop(marker.insert((*group).into(), offsets.keys().map(nonce).collect()));
                    }
                    Err(error) => {
                        if !may_have_committed {
                            refused.extend(offsets.keys().map(|it| item(group, it)));
                        }
                        failures.push(format!("the offsets of group {group}: {error}{advice}"));
                    }
                }
            }
            if !marker.is_empty() {
                self.add_marker(&directory, &marker).await?;
            }
            self.withdraw(intent, &refused).await?;
        }
        self.report.groups -= failures.len();
        self.report.left_out.extend(failures);
        Ok(())
    }
}

fn is_rejected(outcome: &Result<(), ClientError>, expected: ErrorCode) -> bool {
    matches!(outcome, Err(ClientError::Rejected { code, .. }) if *code == expected)
}

/// Returns those of `offsets` for whose partitions the group has no offset.
async fn uncommitted(
    admin: &Admin,
    group: &str,
    mut offsets: Vec<(GroupOffset, String)>,
) -> Result<Vec<(GroupOffset, String)>, ClientError> {
    if !offsets.is_empty() {
        let committed = admin.group_offsets(group).await?;
        let committed: BTreeSet<_> = committed.iter().map(|it| (&it.topic, it.partition)).collect();
        offsets.retain(|(it, _)| !committed.contains(&(&it.topic, it.partition)));
    }
    Ok(offsets)
}

/// Returns the outcome, and whether any offset may have been committed.
async fn commit_new(
    admin: &Admin,
    group: &str,
    offsets: Vec<(GroupOffset, String)>,
) -> (Result<(), ClientError>, bool) {
    let offsets = match uncommitted(admin, group, offsets).await {
        Ok(offsets) => offsets,
        Err(error) => return (Err(error), false),
    };
    for (index, chunk) in offsets.chunks(OFFSETS_PER_REQUEST).enumerate() {
        let (offsets, metadata): (Vec<_>, Vec<_>) =
            chunk.iter().map(|(offset, metadata)| (offset.clone(), metadata.as_str())).unzip();
        let outcome = admin.set_group_offsets_with(group, &offsets, &metadata).await;
        if outcome.is_err() {
            // With most other errors, the request's other partitions have been committed. With this
            // one, an earlier attempt whose response was lost may have committed them all.
            let may_have_committed = index > 0
                || !is_rejected(&outcome, ErrorCode::UnknownMemberId)
                || !uncommitted(admin, group, chunk.to_vec())
                    .await
                    .is_ok_and(|it| it.len() == chunk.len());
            return (outcome, may_have_committed);
        }
    }
    (Ok(()), true)
}
