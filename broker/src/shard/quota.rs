//! Per-second quotas implemented as token buckets (KIP-599).
//!
//! A request is admitted if any tokens remain, and is charged its full cost. A request larger than
//! the bucket can therefore succeed, but later requests wait longer.

use std::cell::Cell;
use std::time::Duration;

use metadata::control::{Command, CommandError, Mode, Reply};
use metadata::{Image, topic_name};
use protocol::{ErrorCode, TopicId};
use runtime::Nanos;

/// The default burst allowance, as in Kafka: `quota.window.num` one-second windows minus the
/// current one.
pub(crate) const BURST: Duration = Duration::from_secs(10);

/// A token bucket.
#[derive(Debug)]
pub(crate) struct Quota {
    /// The refill rate; `None` means unlimited.
    per_second: Option<f64>,
    /// The bucket's capacity in tokens.
    capacity: f64,
    left: Cell<f64>,
    filled_at: Cell<Nanos>,
}

impl Quota {
    /// Creates a full bucket that holds `burst` worth of tokens. A rate of zero means unlimited.
    pub(crate) fn new(per_second: f64, burst: Duration) -> Self {
        let capacity = per_second * burst.as_secs_f64();
        let per_second = (per_second > 0.0).then_some(per_second);
        Self { per_second, capacity, left: Cell::new(capacity), filled_at: Cell::new(Nanos::ZERO) }
    }

    /// Takes `cost` tokens if any remain.
    ///
    /// # Errors
    /// Returns the time until a token is available if the bucket is empty.
    pub(crate) fn take(&self, now: Nanos, cost: usize) -> Result<(), Duration> {
        let Some(per_second) = self.per_second else { return Ok(()) };
        self.fill(now, per_second);
        let left = self.left.get();
        if left <= 0.0 {
            return Err(Duration::from_secs_f64((1.0 - left) / per_second));
        }
        self.left.set(left - cost as f64);
        Ok(())
    }

    /// Takes `cost` tokens for work that has already been done, and returns the time until the debt
    /// is repaid.
    pub(crate) fn charge(&self, now: Nanos, cost: usize) -> Duration {
        let Some(per_second) = self.per_second else { return Duration::ZERO };
        self.fill(now, per_second);
        let left = self.left.get() - cost as f64;
        self.left.set(left);
        Duration::from_secs_f64((-left).max(0.0) / per_second)
    }

    /// How many tokens of a burst are used, and its size; `None` without a limit.
    pub(crate) fn usage(&self, now: Nanos) -> Option<(u64, u64)> {
        self.fill(now, self.per_second?);
        Some(((self.capacity - self.left.get()) as u64, self.capacity.round() as u64))
    }

    fn fill(&self, now: Nanos, per_second: f64) {
        let time = now.since(self.filled_at.replace(now));
        self.left.set((self.left.get() + time.as_secs_f64() * per_second).min(self.capacity));
    }
}

/// Checks the mutation quota for a command that creates or deletes partitions. The cost is charged
/// after the controller's decision, so a rejected request costs nothing.
///
/// # Errors
/// Returns the reply for the client if the quota is exceeded.
pub(crate) fn check_changes(quota: &Quota, now: Nanos, command: &Command) -> Result<(), Reply> {
    match quota.take(now, 0) {
        Ok(()) => Ok(()),
        Err(wait) => throttled_reply(command, wait).map_or(Ok(()), Err),
    }
}

/// The error for a request that exceeds a quota.
pub(crate) fn throttled_error(wait: Duration) -> CommandError {
    CommandError {
        code: ErrorCode::ThrottlingQuotaExceeded,
        message: format!("The quota is used up; try again in {} ms.", wait.as_millis()),
    }
}

/// Counts the partitions that a command created or deleted. `before` is the image before the
/// command. Creating internal topics is free.
pub(crate) fn changed_partitions(command: &Command, reply: &Reply, before: &Image) -> usize {
    let existing = |id: &TopicId| before.topic(*id).map_or(0, |topic| topic.partitions.len());
    match (command, reply) {
        (Command::CreateTopics(topics, Mode::Apply), Reply::CreateTopics(created)) => {
            let counted = topics.iter().zip(created);
            let counted = counted.filter(|(topic, _)| !topic_name::is_internal(&topic.name));
            let created = counted.filter_map(|(_, created)| created.as_ref().ok());
            created.map(|it| usize::try_from(it.partitions).unwrap_or(0)).sum()
        }
        (Command::AddPartitions(requested, Mode::Apply), Reply::AddPartitions(added)) => {
            let added = requested.iter().zip(added).filter(|(_, added)| added.is_ok());
            let more = added.map(|(requested, _)| {
                let now =
                    before.topic_by_name(&requested.topic).map_or(0, |it| it.partitions.len());
                usize::try_from(requested.count).unwrap_or(0).saturating_sub(now)
            });
            more.sum()
        }
        (_, Reply::DeleteTopics(deleted)) => {
            deleted.iter().flatten().map(|(id, _)| existing(id)).sum()
        }
        _ => 0,
    }
}

/// Builds a reply that rejects every item of `command` as throttled. Returns `None` if the quota
/// does not apply to the command.
fn throttled_reply(command: &Command, wait: Duration) -> Option<Reply> {
    fn all<T>(count: usize, wait: Duration) -> Vec<Result<T, CommandError>> {
        std::iter::repeat_with(|| Err(throttled_error(wait))).take(count).collect()
    }
    match command {
        Command::CreateTopics(topics, Mode::Apply)
            if !topics.iter().all(|topic| topic_name::is_internal(&topic.name)) =>
        {
            Some(Reply::CreateTopics(all(topics.len(), wait)))
        }
        Command::DeleteTopics(topics) => Some(Reply::DeleteTopics(all(topics.len(), wait))),
        Command::AddPartitions(topics, Mode::Apply) => {
            Some(Reply::AddPartitions(all(topics.len(), wait)))
        }
        Command::CreateTopics(..)
        | Command::AddPartitions(_, Mode::Validate)
        | Command::AlterConfigs(..)
        | Command::AllocateProducerIds(_)
        | Command::RegisterBroker(_)
        | Command::SetFeature(..)
        | Command::UpdateFeatures(..)
        | Command::CreateAcls(_)
        | Command::DeleteAcls(_)
        | Command::AlterQuotas(..)
        | Command::SetMemberKey(_)
        | Command::RotateMemberKey(_)
        | Command::ReportLoad(_)
        | Command::ReportRetention(..)
        | Command::DescribeBalancer(_)
        | Command::Balancer(_)
        | Command::RecoverReplicas(..)
        | Command::Directory(..)
        | Command::Link(..)
        | Command::Token(_)
        | Command::RecoverBroker(_)
        | Command::SetBrokerState { .. }
        | Command::ReportDiskState { .. }
        | Command::RestoreTopic(..)
        | Command::PurgeTopics(_)
        | Command::AlterInSync(_)
        | Command::ChangeRemoteLog(_)
        | Command::RemoveRemoteLogs(_)
        | Command::RestoreTieredTopic(_)
        | Command::Tiering(_)
        | Command::Elect { .. }
        | Command::Reassign(_)
        | Command::RemoveBroker(_)
        | Command::AlterScram(_)
        | Command::ReportLogEnds { .. }
        | Command::ReportUnreachable { .. }
        | Command::DeferMarkers(_)
        | Command::RecoverMarkers(_)
        | Command::RecoverTopicName(..)
        | Command::SetRenameOffset(..)
        | Command::RemoveMarkers(..)
        | Command::DescribeSettings
        | Command::ReportLoss { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use metadata::Record;
    use metadata::control::{AddPartitions, CreatedTopic, NewTopic};
    use metadata::image::ConfigMap;
    use metadata::record::PartitionRecord;
    use protocol::{BrokerId, LeaderEpoch, PartitionIndex};

    use super::*;

    fn at(seconds: f64) -> Nanos {
        Nanos::ZERO + Duration::from_secs_f64(seconds)
    }

    #[test]
    fn burst_is_admitted_and_then_rate_applies() {
        let quota = Quota::new(10.0, BURST);
        // The burst allowance is ten seconds' worth, and the last request may exceed the remaining
        // tokens.
        for _ in 0..9 {
            assert_eq!(quota.take(at(0.0), 10), Ok(()));
        }
        assert_eq!(quota.take(at(0.0), 30), Ok(()));
        assert_eq!(quota.take(at(0.0), 1), Err(Duration::from_secs_f64(2.1)));
        assert!(quota.take(at(1.9), 1).is_err());
        assert_eq!(quota.take(at(2.1), 1), Ok(()));
        // The bucket never holds more than the burst allowance.
        for _ in 0..10 {
            assert_eq!(quota.take(at(1000.0), 10), Ok(()));
        }
        assert!(quota.take(at(1000.0), 1).is_err());
    }

    #[test]
    fn charged_debt_delays_later_requests() {
        let quota = Quota::new(100.0, BURST);
        assert_eq!(quota.charge(at(0.0), 1000), Duration::ZERO);
        assert_eq!(quota.charge(at(0.0), 50), Duration::from_millis(500));
        assert_eq!(quota.charge(at(0.5), 1), Duration::from_millis(10));
    }

    #[test]
    fn zero_rate_means_unlimited() {
        let quota = Quota::new(0.0, BURST);
        for _ in 0..1000 {
            assert_eq!(quota.take(at(0.0), usize::MAX), Ok(()));
            assert_eq!(quota.charge(at(0.0), usize::MAX), Duration::ZERO);
        }
    }

    #[test]
    fn dry_runs_and_internal_topics_are_never_throttled() {
        let create = |name: &str, mode| {
            let name = name.to_owned();
            let topic = NewTopic { name, ..Default::default() };
            Command::CreateTopics(vec![topic], mode)
        };
        let quota = Quota::new(1.0, BURST);
        quota.charge(at(0.0), 1000);
        let check = |command: &Command| check_changes(&quota, at(0.0), command).is_ok();
        assert!(!check(&create("a", Mode::Apply)));
        assert!(check(&create("a", Mode::Validate)));
        assert!(check(&create("__consumer_offsets", Mode::Apply)));
    }

    #[test]
    fn partition_mutations_are_counted_except_for_internal_topics() {
        let orders = TopicId::new([1; 16]);
        let one = BrokerId::new(1).expect("not negative");
        let partition = |index| {
            Record::Partition(PartitionRecord {
                topic: orders,
                index: PartitionIndex::new(index).expect("not negative"),
                replicas: vec![one],
                in_sync: vec![one],
                leader: None,
                leader_epoch: LeaderEpoch::ZERO,
                partition_epoch: 0,
                eligible: vec![],
                target: vec![],
                adding: vec![],
            })
        };
        let mut image = Image::new();
        let created = Record::TopicCreated { topic: orders, name: "orders".to_owned() };
        image.apply_all(&[created, partition(0), partition(1)]).expect("valid records");

        let named = |name: &str| NewTopic { name: name.to_owned(), ..Default::default() };
        let requested = vec![named("a"), named("b"), named("__consumer_offsets")];
        let made = |partitions| CreatedTopic {
            id: TopicId::new([2; 16]),
            partitions,
            replication_factor: 1,
            configs: ConfigMap::new(),
        };
        let rejected = throttled_error(Duration::ZERO);
        let reply = Reply::CreateTopics(vec![Ok(made(3)), Err(rejected.clone()), Ok(made(50))]);
        let count = |command: &Command, reply: &Reply| changed_partitions(command, reply, &image);
        assert_eq!(count(&Command::CreateTopics(requested.clone(), Mode::Apply), &reply), 3);
        assert_eq!(count(&Command::CreateTopics(requested, Mode::Validate), &reply), 0);

        let more = AddPartitions { topic: "orders".to_owned(), count: 7, assignments: None };
        let more = Command::AddPartitions(vec![more], Mode::Apply);
        assert_eq!(count(&more, &Reply::AddPartitions(vec![Ok(())])), 5);
        assert_eq!(count(&more, &Reply::AddPartitions(vec![Err(rejected)])), 0);

        let gone = Reply::DeleteTopics(vec![Ok((orders, "orders".to_owned()))]);
        assert_eq!(count(&Command::DeleteTopics(vec![]), &gone), 2);
    }
}
