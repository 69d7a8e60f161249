//! Restores the offsets of consumer groups.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use metadata::remote::backup::{Backup, OffsetBackup};
use protocol::TopicPartition;

use super::Restore;
use crate::{Admin, ClientError, GroupOffset};

/// How many groups are restored at a time.
const CONCURRENT_GROUPS: usize = 16;
/// The offsets of one request, with 4 KiB of metadata each, must fit into one batch.
const OFFSETS_PER_REQUEST: usize = 200;

/// For each restored partition, an offset below which all records are the lost cluster's.
pub(super) type Ends = BTreeMap<TopicPartition, i64>;

impl Restore<'_> {
    /// Commits the offsets that the groups do not have yet.
    pub(super) async fn restore_groups(&mut self, backups: &[Backup], ends: &Ends) {
        let restored: BTreeMap<_, _> =
            self.report.partitions.iter().map(|it| (it.partition, it)).collect();
        let mut groups: BTreeMap<&str, BTreeMap<TopicPartition, &OffsetBackup>> = BTreeMap::new();
        for group in backups.iter().flat_map(|it| &it.groups) {
            for offset in group.offsets.iter().filter(|it| restored.contains_key(&it.partition)) {
                let known = groups.entry(&group.id).or_default().entry(offset.partition);
                let known = known.or_insert(offset);
                if offset.commit_ms > known.commit_ms {
                    *known = offset;
                }
            }
        }
        let commit = |it: &&OffsetBackup| {
            let partition = restored[&it.partition];
            // New records get the missing offsets, and the group must not skip them.
            let offset = it.offset.min(ends[&it.partition]).min(partition.offsets.end);
            let metadata = if offset == it.offset { it.metadata.clone() } else { String::new() };
            let (topic, partition) = (partition.topic.clone(), it.partition.index.get());
            (GroupOffset { topic, partition, offset }, metadata)
        };
        let (admin, mut failures) = (&self.admin, Vec::new());
        let commits = groups.iter().filter(|_| !self.options.dry_run).map(async |(group, offsets)| {
            let outcome = commit_new(admin, group, offsets.values().map(commit).collect()).await;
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
    mut offsets: Vec<(GroupOffset, String)>,
) -> Result<(), ClientError> {
    let committed = admin.group_offsets(group).await?;
    let committed: BTreeSet<_> = committed.iter().map(|it| (&it.topic, it.partition)).collect();
    offsets.retain(|(it, _)| !committed.contains(&(&it.topic, it.partition)));
    for offsets in offsets.chunks(OFFSETS_PER_REQUEST) {
        let (offsets, metadata): (Vec<_>, Vec<_>) =
            offsets.iter().map(|(offset, metadata)| (offset.clone(), metadata.as_str())).unzip();
        admin.set_group_offsets_with(group, &offsets, &metadata).await?;
    }
    Ok(())
}
