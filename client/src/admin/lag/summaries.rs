//! The lag of many groups by Kafka's APIs, for brokers and users without Inspect.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::stream::{self, StreamExt};
use inspect::groups::{GroupSummary, TopicLag};

use crate::admin::CONCURRENT_REQUESTS;
use crate::{Admin, ClientError, GroupKind, OffsetQuery};

impl Admin {
    /// Returns the state and the lag in offsets of each group, in the order of `ids`. The time lag
    /// is not computed. This takes several requests for each group.
    pub async fn summarize_groups(&self, ids: &[&str]) -> Vec<Result<GroupSummary, ClientError>> {
        let groups = stream::iter(ids).map(async |id| {
            let mut view = self.describe_group(id).await?;
            let members = std::mem::take(&mut view.members).len();
            Ok::<_, ClientError>(match view.kind {
                GroupKind::Share => (view, Vec::new(), self.share_offsets(id).await?, members),
                _ => (view, self.group_offsets(id).await?, Vec::new(), members),
            })
        });
        let groups: Vec<_> = groups.buffered(CONCURRENT_REQUESTS).collect().await;
        let topics: BTreeSet<String> =
            groups.iter().flatten().flat_map(|it| &it.1).map(|it| it.topic.clone()).collect();
        let ends =
            stream::iter(topics).map(async |topic| match self.describe_topic(&topic).await {
                Ok(view) => (topic, self.topic_offsets(&view, OffsetQuery::Latest).await),
                Err(_) => (topic, BTreeMap::new()),
            });
        let ends: BTreeMap<_, _> = ends.buffer_unordered(CONCURRENT_REQUESTS).collect().await;
        let summaries = groups.into_iter().map(|group| {
            let (view, committed, shared, members) = group?;
            let committed = committed.into_iter().map(|it| {
                let end = ends.get(&it.topic).and_then(|ends| *ends.get(&it.partition)?);
                (it.topic, end.map(|end| end.saturating_sub(it.offset)))
            });
            let shared =
                shared.into_iter().filter(|it| it.start.is_some()).map(|it| (it.topic, it.lag));
            let mut topics: BTreeMap<String, TopicLag> = BTreeMap::new();
            for (topic, lag) in committed.chain(shared) {
                let sum = topics
                    .entry(topic.clone())
                    .or_insert(TopicLag { topic, ..TopicLag::default() });
                sum.lag = sum.lag.saturating_add_signed(lag.unwrap_or(0).max(0));
                sum.unknown_partitions += u32::from(lag.is_none());
            }
            Ok(GroupSummary {
                id: view.id,
                kind: format!("{:?}", view.kind).to_lowercase(),
                state: view.state,
                members,
                topics: topics.into_values().collect(),
            })
        });
        summaries.collect()
    }
}
