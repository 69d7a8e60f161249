//! Keeps the brokers' reports and the recent changes, and derives the planner's input from them.

use std::collections::BTreeMap;
use std::time::Duration;

use balancer::{Cluster, Goal, Mobility, State};
use inspect::balancer::BrokerLoad;
use metadata::balancer::{BalancerMove, LoadReport, ReplicaLoad};
use metadata::config::topic_key;
use metadata::directories::DirectoryRecord;
use metadata::record::{BrokerState, DiskState};
use metadata::{Image, Partition, Record};
use protocol::{BrokerId, TopicPartition};
use runtime::Nanos;

use super::{Balancing, Config};
use crate::controller::Controller;
use crate::rules::BalancerAction;

/// A copy without progress is not cancelled sooner, however short the interval is.
const PROGRESS_TIMEOUT_MIN: Duration = Duration::from_secs(60);

/// The metadata, the settings and the time of one round or request.
pub(super) struct View {
    pub(super) image: Image,
    pub(super) config: Config,
    /// When this node became the controller.
    pub(super) since: Nanos,
    pub(super) now: Nanos,
    pub(super) now_ms: i64,
}

impl View {
    /// The balancer's moves in existing topics.
    pub(super) fn moves(
        &self,
    ) -> impl Iterator<Item = (TopicPartition, &Partition, &BalancerMove)> {
        self.image
            .balancer()
            .moves()
            .filter_map(|(id, it)| Some((id, self.image.partition(id.topic, id.index)?, it)))
    }

    /// The remaining time of the broker's maintenance.
    pub(super) fn maintenance(&self, broker: BrokerId) -> Option<Duration> {
        let until_ms = self.image.balancer().maintenance.get(&broker)?;
        u64::try_from(until_ms.saturating_sub(self.now_ms)).ok().map(Duration::from_millis)
    }
}

pub(super) fn is_down(image: &Image, id: BrokerId) -> bool {
    image.broker(id).is_none_or(|it| it.state == BrokerState::Fenced)
        || image.disk_state(id) == DiskState::Failed
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct BrokerHistory {
    /// When it last went from up to down.
    failed_at: Option<Nanos>,
    /// When one of its directories last went offline.
    pub(super) directory_failed_at: Option<Nanos>,
    /// When it last came back.
    restarted_at: Option<Nanos>,
    reported_at: Option<Nanos>,
    /// When one of its copies last started, got a leader or changed its size. A throttle can serve
    /// them one after the other.
    progressed_at: Option<Nanos>,
    pub(super) capacity_bytes: u64,
    pub(super) other_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct PartitionHistory {
    /// The leader's last report.
    last: Option<(Nanos, ReplicaLoad)>,
    /// The time that the two rates cover, in seconds.
    covered: f64,
    /// In bytes per second.
    pub(super) traffic: f64,
    growth: f64,
    /// The size of each new replica.
    copies: BTreeMap<BrokerId, u64>,
    /// When each broker last gained or lost a replica.
    moved_at: BTreeMap<BrokerId, Nanos>,
    reordered_at: Option<Nanos>,
}

impl PartitionHistory {
    /// Updates the moving averages. Counters of different leaders cannot be compared.
    fn add_sample(&mut self, now: Nanos, load: ReplicaLoad, window: Duration) {
        if let Some((then, last)) = self.last.replace((now, load))
            && last.leader_epoch == load.leader_epoch
            && then < now
            && let Some(transferred) = load.traffic_bytes.checked_sub(last.traffic_bytes)
        {
            let seconds = now.since(then).as_secs_f64();
            self.covered = (self.covered + seconds).min(window.as_secs_f64()).max(seconds);
            self.traffic += (transferred as f64 - self.traffic * seconds) / self.covered;
            // Growth is projected over an hour. It starts from 0 and has a longer window, so that
            // neither one burst nor the time between two retention checks counts as a trend.
            let grown = load.bytes as f64 - last.bytes as f64;
            self.growth +=
                (grown - self.growth * seconds) / (4 * window).as_secs_f64().max(seconds);
        }
    }
}

/// Why a broker does or does not take part in the goals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Active,
    /// The duration in each variant is the time until the condition ends.
    Restarted(Duration),
    Maintenance(Duration),
    Down(Duration),
    Lost,
    Stopping,
    Cordoned,
    Unwritable(DiskState),
    Unreported,
}

impl Balancing {
    /// Notes the times of the changes in `records`, which were just committed after `before`.
    pub(crate) fn observe(&mut self, before: &Image, records: &[Record], now: Nanos) {
        for record in records {
            self.is_outdated |= matches!(
                record,
                Record::Balancer(_) | Record::BrokerRegistered(_) | Record::BrokerRemoved { .. }
            );
            match record {
                Record::BrokerRegistered(new) => {
                    let (old, history) =
                        (before.broker(new.broker), self.brokers.entry(new.broker).or_default());
                    match new.state {
                        BrokerState::Fenced if old.is_none() || !is_down(before, new.broker) => {
                            history.failed_at = Some(now);
                        }
                        BrokerState::Serving if old.is_some_and(|it| it.served > 0) => {
                            history.restarted_at = Some(now);
                        }
                        BrokerState::Serving => self.expanded_at = Some(now),
                        BrokerState::Fenced | BrokerState::Leaving => {}
                    }
                }
                Record::DiskStateChanged { broker, state: DiskState::Failed }
                    if !is_down(before, *broker) =>
                {
                    self.brokers.entry(*broker).or_default().failed_at = Some(now);
                }
                Record::Directory(DirectoryRecord::Listed(broker, all)) => {
                    let was_offline = |id| {
                        before
                            .directories(*broker)
                            .iter()
                            .any(|it| it.id == id && it.state == DiskState::Failed)
                    };
                    if all.iter().any(|it| it.state == DiskState::Failed && !was_offline(it.id)) {
                        self.brokers.entry(*broker).or_default().directory_failed_at = Some(now);
                    }
                }
                Record::BrokerRemoved { broker } => _ = self.brokers.remove(broker),
                Record::Partition(new) if before.formats() >= protocol::formats::BALANCER => {
                    let old = before.partition(new.topic, new.index);
                    for id in new.adding.iter().filter(|_| {
                        old.is_some_and(|it| it.leader != new.leader || it.target.is_empty())
                    }) {
                        self.brokers.entry(*id).or_default().progressed_at = Some(now);
                    }
                    let Some(old) = old.filter(|it| *it.replicas != *new.replicas) else {
                        continue;
                    };
                    let history = self
                        .partitions
                        .entry(TopicPartition { topic: new.topic, index: new.index })
                        .or_default();
                    let all = old.replicas.iter().chain(&new.replicas);
                    let moved =
                        all.filter(|it| old.replicas.contains(it) != new.replicas.contains(it));
                    history.moved_at.extend(moved.chain(&old.adding).map(|it| (*it, now)));
                    history.copies.retain(|id, _| new.adding.contains(id));
                    if old.target.is_empty() && new.target.is_empty() {
                        history.reordered_at = Some(now);
                    }
                }
                _ => {}
            }
        }
    }

    pub(super) fn add_report(&mut self, view: &View, report: &LoadReport) {
        if view.image.broker(report.broker).is_none() {
            return;
        }
        let broker = self.brokers.entry(report.broker).or_default();
        broker.reported_at = Some(view.now);
        (broker.capacity_bytes, broker.other_bytes) = (report.capacity_bytes, report.other_bytes);
        for load in &report.replicas {
            let found = view.image.partition(load.partition.topic, load.partition.index);
            let Some(partition) = found.filter(|it| it.leader_epoch == load.leader_epoch) else {
                continue;
            };
            let history = self.partitions.entry(load.partition).or_default();
            if partition.leader == Some(report.broker) {
                history.add_sample(view.now, *load, view.config.rate_window());
            }
            if partition.adding.contains(&report.broker)
                && history.copies.insert(report.broker, load.bytes) != Some(load.bytes)
            {
                broker.progressed_at = Some(view.now);
            }
        }
    }

    /// Whether more brokers may be about to join. Data would otherwise move to the first one, and
    /// from there to the others.
    pub(super) fn is_expanding(&self, view: &View) -> bool {
        self.expanded_at.is_some_and(|it| view.now.since(it) < view.config.interval)
    }

    pub(super) fn condition(&self, view: &View, id: BrokerId) -> Condition {
        let (history, config) = (self.brokers.get(&id).copied().unwrap_or_default(), view.config);
        let left =
            |start: Option<Nanos>, length: Duration| length.checked_sub(view.now.since(start?));
        if let Some(left) = view.maintenance(id) {
            Condition::Maintenance(left)
        } else if is_down(&view.image, id) {
            left(Some(self.rebuild_delay_start(view, &history)), config.rebuild_delay)
                .map_or(Condition::Lost, Condition::Down)
        } else if view.image.is_cordoned(id) {
            Condition::Cordoned
        } else if view.image.broker(id).is_some_and(|it| it.state == BrokerState::Leaving) {
            Condition::Stopping
        } else if !view.image.disk_state(id).is_writable() {
            Condition::Unwritable(view.image.disk_state(id))
        } else if left(history.reported_at, config.report_timeout()).is_none() {
            Condition::Unreported
        } else {
            left(history.restarted_at, config.settle_time())
                .map_or(Condition::Active, Condition::Restarted)
        }
    }

    /// Brokers that failed together, as in one rack, return one after the other. After an outage
    /// that outlasted the delay, each return therefore starts the delay of the others again.
    fn rebuild_delay_start(&self, view: &View, down: &BrokerHistory) -> Nanos {
        let (failed_at, delay) = (down.failed_at.unwrap_or(view.since), view.config.rebuild_delay);
        let returns = self.brokers.values().filter_map(|other| {
            let also_at = other.failed_at.unwrap_or(view.since);
            let is_together = also_at.max(failed_at).since(also_at.min(failed_at)) < delay;
            other.restarted_at.filter(|at| is_together && *at > also_at + delay)
        });
        returns.fold(failed_at, Nanos::max)
    }

    /// The size of a partition, if a leader has reported it.
    pub(super) fn bytes(&self, id: TopicPartition) -> Option<u64> {
        Some(self.partitions.get(&id)?.last?.1.bytes)
    }

    /// The size of the smallest new replica. `None` until all have reported.
    pub(super) fn copied(&self, id: TopicPartition, partition: &Partition) -> Option<u64> {
        let copies = &self.partitions.get(&id)?.copies;
        partition.adding.iter().map(|it| copies.get(it).copied()).min()?
    }

    /// The balancer's moves that cannot complete or are no longer needed.
    pub(super) fn cancellations(&self, view: &View) -> Vec<BalancerAction> {
        let cancel = |(id, partition, details): (_, _, &BalancerMove)| {
            let reason = self.reason_to_cancel(view, id, partition, details)?;
            Some(BalancerAction {
                partition: id,
                target: None,
                details: BalancerMove { reason, ..details.clone() },
            })
        };
        view.moves().filter_map(cancel).collect()
    }

    fn reason_to_cancel(
        &self,
        view: &View,
        id: TopicPartition,
        partition: &Partition,
        details: &BalancerMove,
    ) -> Option<String> {
        let (image, config) = (&view.image, view.config);
        let mut copying =
            partition.adding.iter().filter(|it| !partition.in_sync.contains(it)).peekable();
        copying.peek().and(partition.leader)?;
        let is_early = self.copied(id, partition).map(|it| it < self.bytes(id).unwrap_or(0) / 2);
        for &broker in copying {
            let history = self.brokers.get(&broker).copied().unwrap_or_default();
            let elapsed = |start: Option<Nanos>| view.now.since(start.unwrap_or(view.since));
            if is_down(image, broker) {
                // A restart keeps what has been copied.
                let timeout = if is_early == Some(false) {
                    config.rebuild_delay
                } else {
                    config.report_timeout()
                };
                if elapsed(history.failed_at) > timeout {
                    return Some(format!("broker {broker} is down"));
                }
            } else if image.is_offline(broker, id) {
                return Some(format!("its directory on broker {broker} is offline"));
            } else if image.replica_disk_state(broker, id).needs_space() {
                return Some(format!("the disk of broker {broker} is over 90 % full"));
            } else if image.is_cordoned(broker) {
                return Some(format!("broker {broker} is cordoned"));
            } else if elapsed(history.progressed_at.max(history.restarted_at))
                > config.settle_time().max(PROGRESS_TIMEOUT_MIN)
            {
                return Some(format!("no copy to broker {broker} makes progress"));
            }
        }
        let mut removing = partition.replicas.iter().filter(|it| !partition.target.contains(it));
        let is_needless = details.goal == Goal::Rebuild.name()
            && is_early == Some(true)
            && removing.all(|it| !is_down(image, *it) && !image.is_offline(*it, id));
        is_needless.then(|| "the lost broker has returned".to_owned())
    }

    fn broker_model(&self, view: &View, broker: &metadata::Broker) -> balancer::Broker {
        let (id, history) = (broker.broker, self.brokers.get(&broker.broker).copied());
        let BrokerHistory { capacity_bytes, other_bytes, .. } = history.unwrap_or_default();
        let state = match self.condition(view, id) {
            Condition::Active => State::Active,
            Condition::Restarted(_) => State::Restarted,
            Condition::Lost => State::Lost,
            Condition::Cordoned => State::Cordoned,
            _ if is_down(&view.image, id) => State::Down,
            _ => State::Unavailable,
        };
        let usable = view
            .image
            .directories(id)
            .iter()
            .filter(|it| it.total_bytes > 0 && !view.image.is_directory_cordoned(id, &it.path));
        balancer::Broker {
            replica_bytes_max: usable
                .map(|it| it.free_bytes.saturating_sub(it.total_bytes / 100 * 15))
                .max(),
            id: id.get(),
            rack: broker.rack.clone(),
            state,
            capacity_bytes,
            other_bytes,
        }
    }

    fn partition_model(
        &mut self,
        view: &View,
        id: TopicPartition,
        it: &Partition,
        configured_min: u32,
        topic: usize,
    ) -> balancer::Partition {
        let (history, state) = (self.partitions.entry(id).or_default(), view.image.balancer());
        let is_recent = |at: Nanos| view.now.since(at) < view.config.horizon();
        history.moved_at.retain(|_, at| is_recent(*at));
        let (is_moving, in_sync_min) = (!it.target.is_empty(), it.in_sync_min(configured_min));
        let replicas = if is_moving { &it.target } else { &it.replicas };
        let is_expected = |id: &BrokerId| {
            it.in_sync.contains(id) || it.adding.contains(id) || view.maintenance(*id).is_some()
        };
        let mobility = if it.leader.is_none()
            || history.last.is_none()
            || is_moving && state.move_of(id).is_none()
        {
            Mobility::Fixed
        } else if state.is_pinned(id) {
            Mobility::Pinned
        } else if it.in_sync.len() < in_sync_min || !it.replicas.iter().all(is_expected) {
            Mobility::Degraded
        } else {
            Mobility::Free
        };
        let removing = ids(it.replicas.iter().filter(|id| !replicas.contains(id)));
        let is_offline = |broker: &&BrokerId| view.image.is_offline(**broker, id);
        let is_overdue = |broker: &&BrokerId| {
            let since = self.brokers.get(broker).and_then(|it| it.directory_failed_at);
            view.now.since(since.unwrap_or(view.since)) > view.config.rebuild_delay
                && view.maintenance(**broker).is_none()
        };
        balancer::Partition {
            topic,
            offline: ids(it.replicas.iter().filter(is_offline)),
            lost: ids(replicas.iter().filter(is_offline).filter(is_overdue)),
            goal: state
                .move_of(id)
                .and_then(|it| Goal::ALL.into_iter().find(|goal| goal.name() == it.goal)),
            replicas: ids(replicas),
            bytes: history.last.map_or(0, |(_, load)| load.bytes),
            growth: (history.growth * view.config.horizon().as_secs_f64()) as i64,
            traffic: history.traffic as u64,
            leader: it.leader.map(BrokerId::get),
            in_sync: it.in_sync.len(),
            in_sync_min,
            mobility,
            adding: ids(it.adding.iter().filter(|id| !it.in_sync.contains(id))),
            recent: [ids(history.moved_at.keys().chain(&it.adding)), removing.clone()].concat(),
            removing,
            has_new_leader: history.reordered_at.is_some_and(is_recent),
        }
    }
}

pub(super) fn ids<'a>(brokers: impl IntoIterator<Item = &'a BrokerId>) -> Vec<i32> {
    brokers.into_iter().map(|it| it.get()).collect()
}

impl Controller {
    /// Returns the planner's input with the id of each partition, and stores the brokers' loads.
    pub(super) async fn build_model(&self, view: &View) -> (Cluster, Vec<TopicPartition>) {
        let image = &view.image;
        let brokers = Vec::from_iter(
            image.brokers().map(|it| self.balancing.borrow().broker_model(view, it)),
        );
        let mut loads = Vec::from_iter(brokers.iter().map(|it| BrokerLoad {
            id: it.id,
            is_measured: brokers.len() > 1,
            ..BrokerLoad::default()
        }));
        let (mut partitions, mut ids) = (Vec::new(), Vec::new());
        let key = topic_key("min.insync.replicas").expect("the table of topic configs has it");
        for (number, topic) in image.topics().enumerate().filter(|_| brokers.len() > 1) {
            let min = self
                .rules
                .layers(image)
                .topic_value(Some(&topic.configs), key)
                .0
                .trim()
                .parse()
                .unwrap_or(1);
            for (index, partition) in topic.indexed() {
                let id = TopicPartition { topic: topic.id, index };
                let model =
                    self.balancing.borrow_mut().partition_model(view, id, partition, min, number);
                for broker in partition.replicas.iter().filter(|it| !partition.adding.contains(it))
                {
                    let Ok(at) = loads.binary_search_by_key(&broker.get(), |it| it.id) else {
                        continue;
                    };
                    loads[at].replicas += 1;
                    loads[at].bytes += model.bytes;
                    loads[at].leader_traffic +=
                        if partition.leader == Some(*broker) { model.traffic } else { 0 };
                }
                partitions.push(model);
                ids.push(id);
                self.node.world.yield_after(ids.len()).await;
            }
        }
        let mut state = self.balancing.borrow_mut();
        if state.partitions.len() > ids.len() {
            state.partitions.retain(|id, _| image.topic(id.topic).is_some());
        }
        state.loads = loads;
        (Cluster { brokers, partitions }, ids)
    }
}
