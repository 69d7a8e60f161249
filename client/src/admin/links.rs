//! Cluster links: their state across all brokers, and the steps of a promotion.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_lite::future::zip;
use inspect::links::{
    AlterLink, Lag, LinkAction, LinkStatus, LinksQuery, MirrorStatus, Obstacle, PartitionState,
    PartitionStatus, SyncReport,
};
use runtime::Nanos;

use super::Admin;
use super::inspect::send;
use crate::{ClientError, ErrorCode};

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const SYNC_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the report of a promotion waits for partitions that have no leader.
const REPORT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a promotion waits for a passing error before it refuses to begin.
const PRECHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// With more lag, moved producers might time out before the copy is complete.
const LAG_MS_MAX: i64 = 30_000;
/// After this time, the topics and groups are copied again before a promotion.
const SYNC_AGE_MAX: Duration = Duration::from_secs(30);

/// A period in which the source's end offsets were not seen to change.
struct QuietPeriod {
    ends: Vec<i64>,
    since: Nanos,
    /// When the topics and groups were copied, after the period had lasted long enough.
    synced: Option<Nanos>,
    /// The groups that were left out then.
    obstacles: Vec<Obstacle>,
}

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

/// What a planned promotion reports before it is complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PromotionProgress<'a> {
    /// Every broker has received the start of the promotion, so clients may switch to this cluster.
    /// They get retriable errors until the promotion is complete. Reported once.
    ClientsMayMove,
    /// What the promotion is waiting for. Reported after each attempt.
    Waiting(&'a str),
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
    link.lag = Lag::total(
        link.topics
            .iter()
            .filter(|it| it.phase != "promoted" && it.state != PartitionState::Replaced)
            .map(|it| it.lag),
    );
    link.obstacles.sort();
    link.obstacles.dedup();
    link
}

fn unpromoted(link: &LinkStatus) -> impl Iterator<Item = (&str, &PartitionStatus)> {
    let topics = link.topics.iter().filter(|it| it.phase != "promoted");
    topics.flat_map(|topic| topic.partitions.iter().map(|it| (topic.name.as_str(), it)))
}

/// Returns why clients should not be moved to the mirrors yet.
fn check_ready(link: &LinkStatus) -> Result<(), String> {
    unpromoted(link).try_for_each(|(topic, it)| {
        let problem = match (it.state, &it.reason) {
            (PartitionState::Mirroring, _) => match it.lag.lag_ms {
                Some(..=LAG_MS_MAX) => return Ok(()),
                Some(ms) => format!("is {} s behind the source", ms / 1_000),
                None => "has not completed its first copy".to_owned(),
            },
            (state, Some(reason)) => format!("is {state}: {reason}"),
            (state, None) => format!("is {state}"),
        };
        Err(format!("{topic}:{} {problem}", it.partition))
    })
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

    /// Makes mirrors writable, and returns their state afterwards. It can be repeated after any
    /// failure. A forced promotion does not call `on_progress`.
    ///
    /// # Errors
    /// `INVALID_REQUEST`, with nothing changed, if a mirror is stopped, far behind or cannot be
    /// copied, or has an open transaction of this cluster.
    /// `REQUEST_TIMED_OUT` if the mirrors were not complete in time. They then keep
    /// copying, and their producers keep waiting, until [`LinkAction::CancelPromotion`].
    /// `NETWORK_EXCEPTION` if they are promoted, but their state could not be read afterwards.
    pub async fn promote(
        &self,
        name: &str,
        options: &PromotionOptions,
        mut on_progress: impl FnMut(PromotionProgress<'_>),
    ) -> Result<LinkStatus, ClientError> {
        let (world, topics) = (self.cluster.world(), &options.topics);
        let obstacles = if options.force {
            // Without these, the report has older figures and fewer obstacles.
            let stored = self.on_all_brokers(name, LinkAction::StoreProgress, STATUS_TIMEOUT);
            let checked = self.check_own_transactions(name, topics);
            // The check comes first, because the status can be large and shares its connection.
            let (_optional, (unchecked, before)) =
                zip(stored, zip(checked, self.link(name, topics))).await;
            let unchecked = unchecked?;
            self.alter_link(name, LinkAction::FinishPromotion(topics.clone(), None)).await?;
            [before.unwrap_or_default().obstacles, unchecked].concat()
        } else {
            self.precheck(name, options).await?;
            self.alter_link(name, LinkAction::BeginPromotion(topics.clone())).await?;
            let (began, mut quiet, mut is_announced) = (world.now(), None, false);
            loop {
                let attempt = async {
                    if !is_announced {
                        self.check_promotion_received(name, topics).await?;
                        is_announced = true;
                        on_progress(PromotionProgress::ClientsMayMove);
                    }
                    self.try_promotion(name, options, &mut quiet).await
                };
                match attempt.await {
                    Ok(obstacles) => break obstacles,
                    Err(reason) if world.now().since(began) < options.timeout => {
                        on_progress(PromotionProgress::Waiting(&reason));
                    }
                    Err(reason) => {
                        return Err(ClientError::Rejected {
                            code: ErrorCode::RequestTimedOut,
                            message: Some(reason),
                        });
                    }
                }
                world.sleep(POLL_INTERVAL).await;
            }
        };
        let deadline = world.now() + REPORT_TIMEOUT;
        loop {
            let link = self.link(name, topics).await;
            let is_final = link
                .as_ref()
                .is_ok_and(|it| it.topics.iter().all(|it| it.state == PartitionState::Promoted));
            if is_final || world.now() > deadline {
                return link.map(|it| LinkStatus { obstacles, ..it }).map_err(|error| {
                    let message = format!(
                        "the mirrors are promoted, but their report could not be read ({error}); \
                         'corelog link status' has it"
                    );
                    ClientError::Rejected {
                        code: ErrorCode::NetworkException,
                        message: Some(message),
                    }
                });
            }
            world.sleep(POLL_INTERVAL).await;
        }
    }

    /// After a quorum recovery has lost a promotion, transactions of this cluster can be open in
    /// its mirrors. A promotion would abort their records there, and they would commit the others.
    ///
    /// Brokers that cannot check their transactions are returned as obstacles and do not prevent
    /// the promotion, because a failover must work with brokers down.
    async fn check_own_transactions(
        &self,
        name: &str,
        topics: &[String],
    ) -> Result<Vec<Obstacle>, ClientError> {
        let query = AlterLink { name: name.to_owned(), action: LinkAction::CheckTransactions };
        let mut unchecked = Vec::new();
        for (broker, report) in self.inspect_all(&query, STATUS_TIMEOUT).await? {
            let open = report.map(|it| it.obstacles).unwrap_or_else(|error| {
                let reason = format!("Its transactions could not be checked: {error}");
                unchecked.push(Obstacle { subject: format!("broker {broker}"), reason });
                Vec::new()
            });
            if let Some(it) =
                open.iter().find(|it| topics.is_empty() || topics.contains(&it.subject))
            {
                let message = format!(
                    "the transaction '{}' of this cluster is open in the mirror {}; let it end, or \
                     abort it with 'corelog transaction abort'",
                    it.reason, it.subject
                );
                return Err(ClientError::Rejected {
                    code: ErrorCode::InvalidRequest,
                    message: Some(message),
                });
            }
        }
        Ok(unchecked)
    }

    /// Once clients have moved, they fail if the promotion does not finish soon.
    async fn precheck(&self, name: &str, options: &PromotionOptions) -> Result<(), ClientError> {
        let world = self.cluster.world();
        let deadline = world.now() + PRECHECK_TIMEOUT.min(options.timeout);
        loop {
            let link = self.link(name, &options.topics).await.map_err(|error| match error {
                ClientError::Rejected { code: ErrorCode::RequestTimedOut, .. } => {
                    let message = Some(format!("the link's status could not be read: {error}"));
                    ClientError::Rejected { code: ErrorCode::InvalidRequest, message }
                }
                error => error,
            })?;
            if link.topics.iter().all(|it| it.phase != "mirroring") {
                return Ok(());
            }
            let checked = async {
                check_ready(&link)?;
                self.sync_topics(name, &options.topics).await?;
                self.on_all_brokers(name, LinkAction::CheckGroups, SYNC_TIMEOUT)
                    .await
                    .map_err(|it| it.to_string())
            };
            let Err(reason) = checked.await else { return Ok(()) };
            if world.now() >= deadline {
                let message = Some(format!("the promotion has not begun: {reason}"));
                return Err(ClientError::Rejected { code: ErrorCode::InvalidRequest, message });
            }
            world.sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails if a broker may not have received the start of the promotion. Such a broker would
    /// reject producers, and give consumers outdated offsets and leader epoch end offsets.
    async fn check_promotion_received(&self, name: &str, topics: &[String]) -> Result<(), String> {
        let query = LinksQuery { name: Some(name.to_owned()) };
        let reports =
            self.inspect_all(&query, STATUS_TIMEOUT).await.map_err(|it| it.to_string())?;
        let mut all = Vec::new();
        for (broker, links) in reports {
            let mut links = links.map_err(|error| format!("broker {broker}: {error}"))?;
            let mut link = links.pop().unwrap_or_default();
            link.topics.retain(|it| topics.is_empty() || topics.contains(&it.name));
            if link.topics.iter().any(|it| it.phase == "mirroring") {
                return Err(format!(
                    "broker {broker}: it has not received the promotion, or that was cancelled"
                ));
            }
            all.push(link);
        }
        // Metadata responses omit a fenced broker, so it was not queried. It still serves the
        // partitions for which no other replica can be elected.
        let link = merge(LinkStatus::default(), all);
        unpromoted(&link).try_for_each(|(topic, it)| match it.state {
            PartitionState::Offline => Err(format!("{topic}:{}: it is offline", it.partition)),
            _ => Ok(()),
        })
    }

    async fn sync_topics(&self, name: &str, topics: &[String]) -> Result<(), String> {
        let report =
            self.alter_link(name, LinkAction::SyncTopics).await.map_err(|it| it.to_string())?;
        for it in report.obstacles {
            // Promoted topics keep the ACLs that they have, so these must be complete.
            let remedy = match it.subject.contains(' ') {
                true => "or stop copying ACLs",
                false if topics.is_empty() || topics.contains(&it.subject) => {
                    "exclude it, or promote topics by name"
                }
                false => continue,
            };
            return Err(format!(
                "{} cannot be copied; resolve that, {remedy}: {}",
                it.subject, it.reason
            ));
        }
        Ok(())
    }

    /// Takes the next step. Returns what the promotion has left out, or what it waits for.
    async fn try_promotion(
        &self,
        name: &str,
        options: &PromotionOptions,
        quiet: &mut Option<QuietPeriod>,
    ) -> Result<Vec<Obstacle>, String> {
        let (world, text) = (self.cluster.world(), |error: ClientError| error.to_string());
        let (requested, link) =
            (world.now(), self.link(name, &options.topics).await.map_err(text)?);
        let ends = complete_ends(&link)?;
        quiet.take_if(|it| it.ends != ends);
        let quiet = quiet.get_or_insert_with(|| QuietPeriod {
            ends,
            since: world.now(),
            synced: None,
            obstacles: Vec::new(),
        });
        if !quiet.ends.is_empty() && world.now().since(quiet.since) < options.quiet_period {
            return Err(format!(
                "the source must receive no records for {:?}",
                options.quiet_period
            ));
        }
        let unconfirmed = "the source must confirm its end offsets";
        let Some(synced) = quiet.synced.filter(|it| requested.since(*it) < SYNC_AGE_MAX) else {
            self.sync_topics(name, &options.topics).await?;
            quiet.obstacles = self
                .on_all_brokers(name, LinkAction::SyncGroups, SYNC_TIMEOUT)
                .await
                .map_err(text)?;
            self.on_all_brokers(name, LinkAction::StoreProgress, SYNC_TIMEOUT)
                .await
                .map_err(text)?;
            quiet.synced = Some(world.now());
            return Err(unconfirmed.to_owned());
        };
        // Only a fetch that was sent after the quiet period shows that the source was quiet.
        let age_ms = requested.since(synced).as_millis() as i64;
        if let Some((topic, it)) =
            unpromoted(&link).find(|(_, it)| it.contact_ms_ago.is_none_or(|it| it >= age_ms))
        {
            return Err(format!("{topic}:{}: {unconfirmed}", it.partition));
        }
        let finish =
            LinkAction::FinishPromotion(options.topics.clone(), Some(quiet.ends.len() as u32));
        self.alter_link(name, finish).await.map(|_| quiet.obstacles.clone()).map_err(text)
    }

    async fn on_all_brokers(
        &self,
        name: &str,
        action: LinkAction,
        timeout: Duration,
    ) -> Result<Vec<Obstacle>, ClientError> {
        let results =
            self.inspect_all(&AlterLink { name: name.to_owned(), action }, timeout).await?;
        let mut obstacles = BTreeSet::new();
        for (_, report) in results {
            obstacles.extend(report?.obstacles);
        }
        Ok(obstacles.into_iter().collect())
    }
}
