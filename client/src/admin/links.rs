//! Cluster links: their state across all brokers, and the steps of a promotion.

use std::collections::BTreeMap;
use std::time::Duration;

use inspect::links::{
    AlterLink, Lag, LinkAction, LinkStatus, LinksQuery, MirrorStatus, PartitionState,
    PartitionStatus, SyncReport,
};
use runtime::Nanos;

use super::Admin;
use super::inspect::send;
use crate::{ClientError, ErrorCode};

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const SYNC_TIMEOUT: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the report of a promotion waits for partitions that have no leader.
const REPORT_TIMEOUT: Duration = Duration::from_secs(20);
/// An older response says nothing about the source's current end.
const CONTACT_MS_MAX: i64 = 3_000;

/// How to promote mirrors.
#[derive(Debug, Clone)]
pub struct PromotionOptions {
    /// The mirrors; empty for the whole link.
    pub topics: Vec<String>,
    /// Whether to give up what has not been copied.
    pub force: bool,
    /// For how long the source must have received no record.
    pub quiet_period: Duration,
    /// When to give up.
    pub timeout: Duration,
}

/// Combines the reports of several brokers about one link.
fn merge(mut link: LinkStatus, others: Vec<LinkStatus>) -> LinkStatus {
    let (mut topics, mut reported) =
        (BTreeMap::<String, MirrorStatus>::new(), std::mem::take(&mut link.topics));
    for other in others {
        link.obstacles.extend(other.obstacles);
        reported.extend(other.topics);
    }
    for mut topic in reported {
        let (led, count) = (std::mem::take(&mut topic.partitions), topic.partition_count);
        let all = &mut topics.entry(topic.name.clone()).or_insert(topic).partitions;
        let reason = Some("no leader on this cluster has reported it".to_owned());
        all.extend((all.len()..count).map(|it| PartitionStatus {
            partition: it as i32,
            reason: reason.clone(),
            ..Default::default()
        }));
        for partition in led {
            if let Some(known) = all
                .get_mut(partition.partition as usize)
                .filter(|it| it.leader_epoch <= partition.leader_epoch)
            {
                *known = partition;
            }
        }
    }
    for topic in topics.values_mut() {
        topic.partition_count = topic.partitions.len();
        topic.state = topic.partitions.iter().map(|it| it.state).max().unwrap_or_default();
        topic.lag = Lag::total(topic.partitions.iter().map(|it| it.lag));
    }
    link.topics = topics.into_values().collect();
    link.lag = Lag::total(link.topics.iter().filter(|it| it.phase != "promoted").map(|it| it.lag));
    link.obstacles.sort();
    link.obstacles.dedup();
    link
}

/// Returns the source's end offsets if the mirrors are complete, and otherwise why they are not.
fn complete_ends(link: &LinkStatus) -> Result<Vec<i64>, String> {
    let mut ends = Vec::new();
    for topic in link.topics.iter().filter(|it| it.phase != "promoted") {
        for it in &topic.partitions {
            let reason = match (&it.reason, it.lag.lag_records) {
                _ if topic.phase != "promoting" => "its promotion was cancelled".to_owned(),
                (Some(reason), _) => reason.clone(),
                _ if it.state != PartitionState::Mirroring => format!("it is {}", it.state),
                _ if it.contact_ms_ago.is_none_or(|it| it > CONTACT_MS_MAX) => {
                    "the source does not respond".to_owned()
                }
                (None, Some(0)) => {
                    ends.push(it.end_offset);
                    continue;
                }
                (None, _) => "it is behind the source".to_owned(),
            };
            return Err(format!("{}:{}: {reason}", topic.name, it.partition));
        }
    }
    Ok(ends)
}

impl Admin {
    /// Changes a link. Needs `ALTER` on the cluster.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the change is invalid, or needs a source that cannot be read.
    pub async fn alter_link(
        &self,
        name: &str,
        action: LinkAction,
    ) -> Result<SyncReport, ClientError> {
        send(&self.peer().await?, &"any", &AlterLink { name: name.to_owned(), action }).await
    }

    /// Returns the link with this name, or all. The partitions of a broker that does not respond
    /// are [`PartitionState::Offline`]. Needs `DESCRIBE` on the cluster.
    ///
    /// # Errors
    /// Fails if no broker responds, or with `RESOURCE_NOT_FOUND` if the named link does not exist.
    pub async fn links(&self, name: Option<&str>) -> Result<Vec<LinkStatus>, ClientError> {
        let mut results =
            self.inspect_all(&LinksQuery { name: name.map(str::to_owned) }, STATUS_TIMEOUT).await?;
        if results.iter().all(|it| it.1.is_err()) {
            results.pop().map(|it| it.1).transpose()?;
        }
        let mut by_name = BTreeMap::<String, Vec<LinkStatus>>::new();
        results
            .into_iter()
            .flat_map(|it| it.1)
            .flatten()
            .for_each(|it| by_name.entry(it.name.clone()).or_default().push(it));
        if let Some(name) = name.filter(|_| by_name.is_empty()) {
            return Err(ClientError::Rejected {
                code: ErrorCode::ResourceNotFound,
                message: Some(format!("Link '{name}' does not exist.")),
            });
        }
        Ok(by_name.into_values().filter_map(|mut all| Some(merge(all.pop()?, all))).collect())
    }

    /// Like [`Self::links`], with only these topics unless the list is empty.
    ///
    /// # Errors
    /// As [`Self::links`].
    pub async fn link(&self, name: &str, topics: &[String]) -> Result<LinkStatus, ClientError> {
        let mut link = self.links(Some(name)).await?.pop().unwrap_or_default();
        link.topics.retain(|it| topics.is_empty() || topics.contains(&it.name));
        Ok(link)
    }

    /// Makes mirrors writable, and returns their state afterwards. `on_wait` receives what the
    /// promotion is waiting for. It can be repeated after any failure.
    ///
    /// # Errors
    /// `REQUEST_TIMED_OUT` if the mirrors were not complete in time. They then keep copying, and
    /// their producers keep waiting, until [`LinkAction::CancelPromotion`].
    pub async fn promote(
        &self,
        name: &str,
        options: &PromotionOptions,
        mut on_wait: impl FnMut(&str),
    ) -> Result<LinkStatus, ClientError> {
        let (world, topics) = (self.cluster.world(), &options.topics);
        if options.force {
            // Without it, the report has older figures.
            let _optional =
                self.on_all_brokers(name, LinkAction::StoreProgress, STATUS_TIMEOUT).await;
            self.alter_link(name, LinkAction::FinishPromotion(topics.clone(), None)).await?;
        } else {
            self.alter_link(name, LinkAction::BeginPromotion(topics.clone())).await?;
            let (began, mut seen) = (world.now(), None);
            while let Err(reason) = self.try_promotion(name, options, &mut seen).await {
                if world.now().since(began) >= options.timeout {
                    return Err(ClientError::Rejected {
                        code: ErrorCode::RequestTimedOut,
                        message: Some(reason),
                    });
                }
                on_wait(&reason);
                world.sleep(POLL_INTERVAL).await;
            }
        }
        let deadline = world.now() + REPORT_TIMEOUT;
        loop {
            let link = self.link(name, topics).await;
            let is_final = link
                .as_ref()
                .is_ok_and(|it| it.topics.iter().all(|it| it.state == PartitionState::Promoted));
            if is_final || world.now() > deadline {
                return link;
            }
            world.sleep(POLL_INTERVAL).await;
        }
    }

    /// `seen` holds the source's end offsets and since when it has had them.
    async fn try_promotion(
        &self,
        name: &str,
        options: &PromotionOptions,
        seen: &mut Option<(Vec<i64>, Nanos)>,
    ) -> Result<(), String> {
        let (world, text) = (self.cluster.world(), |error: ClientError| error.to_string());
        let read_ends =
            async || complete_ends(&self.link(name, &options.topics).await.map_err(text)?);
        let waiting =
            || Err(format!("the source must receive no records for {:?}", options.quiet_period));
        let ends = read_ends().await?;
        seen.take_if(|it| it.0 != ends);
        let since = seen.get_or_insert_with(|| (ends.clone(), world.now())).1;
        if !ends.is_empty() && world.now().since(since) < options.quiet_period {
            return waiting();
        }
        let obstacles =
            self.alter_link(name, LinkAction::SyncTopics).await.map_err(text)?.obstacles;
        if let Some(it) = obstacles
            .iter()
            .find(|it| options.topics.is_empty() || options.topics.contains(&it.subject))
        {
            return Err(format!(
                "{} cannot be copied; resolve that, exclude it, or promote topics by name: {}",
                it.subject, it.reason
            ));
        }
        for action in [LinkAction::SyncGroups, LinkAction::StoreProgress] {
            self.on_all_brokers(name, action, SYNC_TIMEOUT).await.map_err(text)?;
        }
        if read_ends().await? != ends {
            return waiting();
        }
        let finish = LinkAction::FinishPromotion(options.topics.clone(), Some(ends.len() as u32));
        self.alter_link(name, finish).await.map(drop).map_err(text)
    }

    async fn on_all_brokers(
        &self,
        name: &str,
        action: LinkAction,
        timeout: Duration,
    ) -> Result<(), ClientError> {
        let results =
            self.inspect_all(&AlterLink { name: name.to_owned(), action }, timeout).await?;
        results.into_iter().try_for_each(|it| it.1.map(drop))
    }
}
