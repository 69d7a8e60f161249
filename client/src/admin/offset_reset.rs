//! Resets a group's offsets in two steps, so that the result can be shown before it is applied.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::stream::{self, StreamExt, TryStreamExt};
use protocol::error_code::ErrorCode;
use serde::Serialize;

use super::{Admin, CONCURRENT_REQUESTS, GroupKind, GroupOffset, OffsetQuery};
use crate::error::ClientError;

/// The position that a group's offsets are reset to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetTarget {
    /// The log start offset.
    Earliest,
    /// The high watermark.
    Latest,
    /// This offset, limited to the partition's range.
    Offset(i64),
    /// This many records before the high watermark.
    Last(i64),
    /// The first record at or after this time in Unix milliseconds, or else the high watermark.
    Timestamp(i64),
}

/// The preview of an offset reset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct OffsetResetPlan {
    /// The group id.
    pub group: String,
    /// The topic name.
    pub topic: String,
    /// False if applying the plan would create the group, as a consumer group.
    pub group_exists: bool,
    /// Whether the group is a share group.
    pub is_share_group: bool,
    /// The number of members. The plan can be applied only while there are none.
    pub active_members: usize,
    /// The change in each partition.
    pub partitions: Vec<OffsetChange>,
}

/// The reset of one partition's offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct OffsetChange {
    /// The partition index.
    pub partition: i32,
    /// The group's offset before the reset, if it has one.
    pub current: Option<i64>,
    /// The group's offset after the reset.
    pub new: i64,
    /// The log start offset.
    pub start: i64,
    /// The high watermark.
    pub end: i64,
}

impl Admin {
    /// Computes the offsets that `group` would get in the given partitions of each topic, or in
    /// all of them if `partitions` is empty. No `topics` selects the partitions in which the group
    /// has an offset. Changes nothing.
    ///
    /// # Errors
    /// As [`Self::list_offset`] and [`Self::describe_group`], except that the group may be missing.
    pub async fn plan_offset_resets(
        &self,
        group: &str,
        topics: &[String],
        partitions: &[i32],
        to: ResetTarget,
    ) -> Result<Vec<OffsetResetPlan>, ClientError> {
        let view = match self.describe_group(group).await {
            Err(ClientError::Rejected { code: ErrorCode::GroupIdNotFound, .. }) => None,
            view => Some(view?),
        };
        let is_share_group = view.as_ref().is_some_and(|it| it.kind == GroupKind::Share);
        let current = if is_share_group {
            let offsets = self.share_offsets(group).await?.into_iter();
            let started = offsets.filter_map(|it| {
                Some(GroupOffset { offset: it.start?, topic: it.topic, partition: it.partition })
            });
            started.collect()
        } else {
            self.group_offsets(group).await?
        };
        let current =
            BTreeMap::from_iter(current.iter().map(|it| ((&it.topic, it.partition), it.offset)));
        let committed = current.keys().map(|it| it.0).filter(|_| topics.is_empty());
        let plans = stream::iter(BTreeSet::from_iter(committed.chain(topics))).map(async |topic| {
            let mut partitions = self.resolve_offsets(topic, partitions, to).await?;
            for it in &mut partitions {
                it.current = current.get(&(topic, it.partition)).copied();
            }
            partitions.retain(|it| it.current.is_some() || !topics.is_empty());
            Ok(OffsetResetPlan {
                group: group.to_owned(),
                topic: topic.clone(),
                group_exists: view.is_some(),
                is_share_group,
                active_members: view.as_ref().map_or(0, |it| it.members.len()),
                partitions,
            })
        });
        plans.buffered(CONCURRENT_REQUESTS).try_collect().await
    }

    async fn resolve_offsets(
        &self,
        topic: &str,
        partitions: &[i32],
        to: ResetTarget,
    ) -> Result<Vec<OffsetChange>, ClientError> {
        let (view, mut partitions) =
            (self.describe_topic(topic).await?, BTreeSet::from_iter(partitions.iter().copied()));
        if partitions.is_empty() {
            partitions.extend(view.partitions.iter().map(|it| it.index));
        }
        let changes = stream::iter(partitions).map(async |partition| {
            let find = async |query| self.list_offset(topic, partition, query).await;
            let start = find(OffsetQuery::Earliest).await?.offset.unwrap_or(0);
            let end = find(OffsetQuery::Latest).await?.offset.unwrap_or(0);
            let new = match to {
                ResetTarget::Earliest => start,
                ResetTarget::Latest => end,
                ResetTarget::Offset(offset) => offset.min(end).max(start),
                ResetTarget::Last(count) => end.saturating_sub(count.max(0)).max(start),
                ResetTarget::Timestamp(ms) => {
                    find(OffsetQuery::Timestamp(ms)).await?.offset.unwrap_or(end)
                }
            };
            Ok(OffsetChange { partition, current: None, new, start, end })
        });
        changes.buffered(CONCURRENT_REQUESTS).try_collect().await
    }

    /// Applies the plans for several topics of one group.
    ///
    /// # Errors
    /// As [`Self::apply_offset_reset`] if nothing was changed. Otherwise, or without a plan,
    /// [`ClientError::Config`], which names the topics that were not reset.
    pub async fn apply_offset_resets(&self, plans: &[OffsetResetPlan]) -> Result<(), ClientError> {
        let Some((first, others)) = plans.split_first() else {
            return Err(ClientError::Config("the group has no offsets; name a topic".to_owned()));
        };
        self.apply_offset_reset(first).await?;
        let results = stream::iter(others).map(async |it| {
            Some(format!("topic {}: {}", it.topic, self.apply_offset_reset(it).await.err()?))
        });
        let failed: Vec<_> =
            results.buffered(CONCURRENT_REQUESTS).filter_map(async |it| it).collect().await;
        match failed.is_empty() {
            true => Ok(()),
            false => Err(ClientError::Config(format!(
                "{}; the other topics were reset",
                failed.join("; ")
            ))),
        }
    }

    /// Commits the new offsets of `plan` (OffsetCommit or AlterShareGroupOffsets).
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with [`ErrorCode::NonEmptyGroup`] if the group has members.
    pub async fn apply_offset_reset(&self, plan: &OffsetResetPlan) -> Result<(), ClientError> {
        let offset = |it: &OffsetChange| GroupOffset {
            topic: plan.topic.clone(),
            partition: it.partition,
            offset: it.new,
        };
        let offsets: Vec<GroupOffset> = plan.partitions.iter().map(offset).collect();
        let result = if plan.is_share_group {
            self.set_share_offsets(&plan.group, &offsets).await
        } else {
            self.set_group_offsets(&plan.group, &offsets).await
        };
        // A consumer group with members rejects the commit because the sender is not one of them.
        let Err(ClientError::Rejected {
            code: ErrorCode::UnknownMemberId | ErrorCode::NonEmptyGroup,
            ..
        }) = result
        else {
            return result;
        };
        let group = &plan.group;
        let message = match self.describe_group(group).await?.members.len() {
            0 => format!("group {group} had active members a moment ago; try again"),
            1 => format!("group {group} has 1 active member; stop it first"),
            count => format!("group {group} has {count} active members; stop them first"),
        };
        Err(ClientError::Rejected { code: ErrorCode::NonEmptyGroup, message: Some(message) })
    }
}
