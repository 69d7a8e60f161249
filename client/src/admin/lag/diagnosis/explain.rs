//! The sentences of a lag diagnosis.

use super::{Evidence, LAG_WINDOW, LagCause, LagFinding, Progress, REBALANCE_HISTORY_MS};

impl LagCause {
    /// The summary and the remedy.
    fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::OfflinePartition => (
                "A partition is offline.",
                "'corelog cluster health' shows which brokers it needs.",
            ),
            Self::Rebalancing => (
                "Rebalances interrupt the group.",
                "Check whether a member restarts, or exceeds max.poll.interval.ms or \
                 session.timeout.ms.",
            ),
            Self::NoMembers => (
                "The group has no members.",
                "Start its consumers, unless they assign partitions manually and commit rarely, \
                 as Flink and Spark do.",
            ),
            Self::AbandonedTopic => (
                "The group no longer reads a topic.",
                "Subscribe to it again, or remove its offsets with 'corelog group delete-offsets'.",
            ),
            Self::OpenTransaction => (
                "The group waits for an open transaction.",
                "Let its producer finish, or end it with 'corelog transaction abort'.",
            ),
            Self::Quota => (
                "A quota throttles the consumers.",
                "Raise the quota of that user or client id; 'corelog quota list' shows them.",
            ),
            Self::StuckPartition => (
                "A partition is stuck.",
                "Check whether the application has paused the partition, fails on that record, or \
                 cannot read from the partition's leader.",
            ),
            Self::NotCommitting => (
                "Records are fetched but not committed.",
                "The application commits less often than that or never, its commits fail, or it \
                 is stuck while its client prefetches. Check its log and 'corelog cluster health'.",
            ),
            Self::NotFetching => (
                "A member neither fetches nor commits.",
                "Check whether the application is stuck on a record, has paused, needs longer \
                 than that for one batch, or has a slow or broken network to the partition's \
                 leader.",
            ),
            Self::HotPartition => (
                "One partition is hot.",
                "Spread the keys more evenly or speed up the processing. More members cannot \
                 share one partition.",
            ),
            Self::SlowProcessing => (
                "The consumers' processing is the limit.",
                "Speed up the processing, or add partitions and members.",
            ),
            Self::Unknown => ("The cause of the lag is not known.", ""),
            Self::Observing => ("The group is being observed.", ""),
        }
    }
}

impl Evidence<'_> {
    pub(super) fn explain(
        &self,
        cause: LagCause,
        partitions: &[&Progress<'_>],
    ) -> Option<LagFinding> {
        let worst = partitions.iter().max_by_key(|it| {
            ((cause == LagCause::HotPartition).then(|| it.produced()), it.now.lag())
        })?;
        let (summary, mut remedy) = cause.texts();
        if cause == LagCause::SlowProcessing
            && self.now.members.len() < self.produced[worst.now.topic.as_str()].len()
        {
            remedy = "Add members, up to one for each partition, or speed up the processing.";
        }
        Some(LagFinding {
            cause,
            summary,
            evidence: self.observation(cause, worst, partitions),
            remedy: remedy.to_owned(),
            topic: worst.now.topic.clone(),
            partition: worst.now.partition,
            partitions: partitions.len(),
        })
    }

    fn observation(&self, cause: LagCause, worst: &Progress<'_>, all: &[&Progress<'_>]) -> String {
        let (topic, seconds) = (&worst.now.topic, self.window_ms / 1000);
        let name = format!("{topic}:{}", worst.now.partition);
        let member = worst.now.member.as_ref().and_then(|id| self.now.members.get(id));
        let client = member.map_or(String::new(), |(id, host)| format!("Client {id:?} at {host}"));
        let committed = worst.now.committed.map_or("none".to_owned(), |it| it.to_string());
        let connection = worst.connections.iter().min_by_key(|it| worst.fetch_offset(it.now));
        match cause {
            LagCause::OfflinePartition => format!("{name} has no leader."),
            LagCause::Rebalancing => match self.now.rebalances.first() {
                None => format!(
                    "The group was rebalancing {seconds} s ago and is now, and has committed \
                     nothing in {name}."
                ),
                Some(last) => {
                    let (count, ms) = self.recent_rebalances(REBALANCE_HISTORY_MS);
                    let by = last
                        .client_id
                        .as_ref()
                        .map_or(String::new(), |it| format!(" (client {it:?})"));
                    format!(
                        "Rebalances in the last minute: {count}, which took {} s. The last began \
                         because {}{by}.",
                        ms / 1000,
                        last.cause
                    )
                }
            },
            LagCause::NoMembers => format!("No consumer subscribes to {topic} with this group id."),
            LagCause::AbandonedTopic => format!(
                "It has offsets in {topic}, but its members are assigned only other topics."
            ),
            LagCause::OpenTransaction => {
                let known = self
                    .now
                    .transaction
                    .as_ref()
                    .filter(|(it, _)| (&it.0, it.1) == (topic, worst.now.partition));
                let subject = known
                    .map_or("A transaction".to_owned(), |(_, id)| format!("Transaction {id:?}"));
                format!(
                    "{subject} is open from offset {} of {name}, where the group has stopped.",
                    worst.now.stable.unwrap_or(0)
                )
            }
            LagCause::Quota => {
                let throttled_ms = connection
                    .and_then(|it| it.now.throttled_ms.checked_sub(it.before?.throttled_ms));
                let throttled = (throttled_ms.unwrap_or(0) / 1000).min(seconds);
                let user = connection.map_or("", |it| &it.now.user);
                format!(
                    "{client}, authenticated as {user:?}, was throttled for {throttled} of the \
                     last {seconds} s."
                )
            }
            LagCause::StuckPartition => format!(
                "{client} has stayed at offset {committed} of {name} for {seconds} s, while it \
                 kept up in other partitions."
            ),
            LagCause::NotCommitting => {
                let offset = connection.and_then(|it| worst.fetch_offset(it.now)).unwrap_or(0);
                format!(
                    "{client} has fetched {name} up to offset {offset}, but the committed offset \
                     has been {committed} for {seconds} s."
                )
            }
            LagCause::NotFetching => format!(
                "{client} has completed no fetch for {seconds} s, and stays at offset {committed} \
                 of {name}."
            ),
            LagCause::HotPartition => {
                let total: f64 = self.produced[topic.as_str()].iter().map(|it| *it as f64).sum();
                format!(
                    "{name} receives {:.0} % of the topic's records. {}",
                    100.0 * worst.produced() as f64 / total,
                    self.rates(&[worst])
                )
            }
            LagCause::SlowProcessing => {
                let waiting =
                    all.iter().find(|it| !it.has_committed()).map_or(String::new(), |it| {
                        format!(
                            " {}:{} has not advanced; it waits for its turn or is paused.",
                            it.now.topic, it.now.partition
                        )
                    });
                format!(
                    "{} The consumers hold fetched records that they have not committed.{waiting}",
                    self.rates(all)
                )
            }
            LagCause::Unknown if worst.now.end.is_none() => {
                format!("No leader reported the end offset of {name}.")
            }
            LagCause::Unknown => {
                let reason = if self.has_just_emptied() {
                    "The last member has just left."
                } else if worst.now.member.is_none() {
                    "No member is assigned the partition, so its consumer cannot be identified."
                } else if worst.before.is_some_and(|it| it.member != worst.now.member) {
                    "The partition has just moved to another member."
                } else if !self.now.may_inspect {
                    "The member's fetches are not visible; that needs Corelog brokers and the \
                     describe permission on the cluster."
                } else if worst.connections.is_empty() {
                    "The partition's leader has recorded no fetch of it by the member. Unless that \
                     reads over 256 partitions there, check whether the member can connect to that \
                     broker and may read the topic."
                } else if worst.connections.len() > 1 {
                    "Several connections with the member's client id and host have fetched the \
                     partition; give each application its own client.id."
                } else if !worst.has_committed() && !worst.is_throttled(self.window_ms) {
                    "The member sends fetches, but does not advance in this partition. It may \
                     retry a record, or get errors; 'corelog clients' shows those."
                } else if worst.is_throttled(self.window_ms) {
                    "A quota throttles the member, but it has not committed what it fetched \
                     either; observe the group for longer than its commit interval."
                } else if worst.all_connections(|before, now| {
                    now.fetching_ms.saturating_sub(before.fetching_ms) < self.window_ms / 2
                }) {
                    "The broker responds promptly. The time passes between the fetches, in the \
                     application or on its network."
                } else {
                    "'corelog latency' shows whether the brokers delay the fetches."
                };
                format!("{} {reason}", self.rates(all))
            }
            LagCause::Observing => format!(
                "The cause of the lag in {topic} can be determined from two samples that are {} s \
                 apart.",
                LAG_WINDOW.as_secs()
            ),
        }
    }

    fn rates(&self, partitions: &[&Progress<'_>]) -> String {
        let consumed = partitions.iter().map(|it| it.consumed()).fold(0, i64::saturating_add);
        let produced = partitions.iter().map(|it| it.produced()).fold(0, i64::saturating_add);
        let trend = if consumed > produced { ", so the lag is shrinking" } else { "" };
        format!(
            "In the last {} s, the group advanced by {consumed} offsets while {produced} were \
             produced{trend}.",
            self.window_ms / 1000
        )
    }
}
