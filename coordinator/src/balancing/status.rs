//! Shows what the balancer does: its report, its log lines and its metrics.

use std::cmp::Reverse;
use std::time::Duration;

use balancer::{Goal, Round};
use inspect::balancer::{BalancerReport, BrokerLoad, MoveStatus, StallStatus};
use metadata::Image;
use openmetrics::Page;

use super::model::{Condition, View, ids, is_down};
use super::{Balancing, Mode};
use crate::controller::Controller;
use crate::rules::BalancerAction;

const MOVES_MAX: usize = 1_000;
const STALLS_MAX: usize = 100;
const TRAFFIC_MAX: usize = 10_000;
/// The rate for the estimate at the start of a move, in bytes per second.
const ASSUMED_RATE: u64 = 100 << 20;

impl Balancing {
    pub(super) fn describe(&self, view: &View, with_traffic: bool) -> BalancerReport {
        let (image, mode, moving) = (&view.image, view.config.mode, view.moves().count());
        let round = self.round.clone().filter(|_| mode != Mode::Off).unwrap_or_default();
        let is_absent = |it: &metadata::Broker| {
            !matches!(
                self.condition(view, it.broker),
                Condition::Active | Condition::Cordoned | Condition::Lost
            )
        };
        let state = match mode {
            Mode::Off => "off",
            _ if image.balancer().is_paused => "paused",
            _ if image.brokers().nth(1).is_none() => "idle",
            _ if moving + round.queued_moves > 0 => "moving",
            _ if self.round.is_none() || self.is_expanding(view) => "starting",
            _ if !round.stalls.is_empty() => "stalled",
            _ if image.brokers().any(is_absent) => "waiting",
            _ => "idle",
        };
        let stalls = round.stalls.into_iter().take(STALLS_MAX);
        let mut report = BalancerReport {
            mode: format!("{mode:?}").to_lowercase(),
            state: state.to_owned(),
            moving,
            moves: self.move_statuses(view).take(MOVES_MAX).collect(),
            queued_moves: round.queued_moves,
            queued_bytes: round.queued_bytes,
            stalls: stalls
                .map(|it| StallStatus { goal: it.goal.name().into(), reason: it.reason })
                .collect(),
            brokers: image.brokers().map(|it| self.broker_load(view, it.broker)).collect(),
            pinned_partitions: image
                .balancer()
                .pinned()
                .filter(|it| image.topic(it.topic).is_some())
                .count(),
            ..BalancerReport::default()
        };
        if with_traffic {
            let rates = self.partitions.iter().map(|(id, it)| (Reverse(it.traffic as u64), id));
            let mut rates = Vec::from_iter(rates.filter(|it| it.0.0 > 0));
            rates.sort_unstable_by_key(|it| it.0);
            for (Reverse(rate), id) in rates.into_iter().take(TRAFFIC_MAX) {
                let Some(topic) = image.topic(id.topic) else { continue };
                report
                    .traffic
                    .entry(topic.name.to_string())
                    .or_default()
                    .insert(id.index.get(), rate);
            }
        }
        report
    }

    fn move_statuses(&self, view: &View) -> impl Iterator<Item = MoveStatus> {
        view.moves().map(|(id, partition, details)| {
            let total_bytes = self.bytes(id).unwrap_or(details.bytes);
            let copied_bytes = self.copied(id, partition).unwrap_or(0).min(total_bytes);
            let (left, seconds) =
                (total_bytes - copied_bytes, (view.now_ms - details.started_ms) as f64 / 1e3);
            let gained = details.bytes.checked_sub(left).filter(|it| *it > 0 && copied_bytes > 0);
            let configs = view.image.topic(id.topic).into_iter().flat_map(|it| &it.configs);
            let mut throttles =
                configs.filter(|it| it.0.ends_with(".throttled.replicas") && !it.1.is_empty());
            let obstacle = match partition.adding.iter().find(|it| is_down(&view.image, **it)) {
                Some(broker) => Some(format!("broker {broker} is down")),
                None if partition.leader.is_none() => Some("no leader".to_owned()),
                None => None,
            };
            let gained = gained.filter(|_| obstacle.is_none());
            MoveStatus {
                obstacle: obstacle.or_else(|| {
                    throttles.next().map(|_| "the topic has a replication throttle".to_owned())
                }),
                topic: view.image.topic(id.topic).map(|it| it.name.to_string()).unwrap_or_default(),
                partition: id.index.get(),
                from: ids(partition.replicas.iter().filter(|it| !partition.target.contains(it))),
                to: ids(&partition.adding),
                goal: details.goal.clone(),
                reason: details.reason.clone(),
                total_bytes,
                copied_bytes,
                seconds_left: gained.map(|it| (seconds * left as f64 / it as f64).ceil() as u64),
            }
        })
    }

    fn broker_load(&self, view: &View, id: protocol::BrokerId) -> BrokerLoad {
        let acts = view.config.mode != Mode::Off && !view.image.balancer().is_paused;
        let note = match self.condition(view, id) {
            Condition::Maintenance(left) => {
                let down = if is_down(&view.image, id) { "down; " } else { "" };
                Some(format!("{down}in maintenance for another {}", rounded(left)))
            }
            _ if view.image.brokers().nth(1).is_none() => {
                Some("not measured, because it is the only broker".to_owned())
            }
            Condition::Active | Condition::Restarted(_) if view.image.has_offline_directory(id) => {
                let since = self
                    .brokers
                    .get(&id)
                    .and_then(|it| it.directory_failed_at)
                    .unwrap_or(view.since);
                Some(
                    match view
                        .config
                        .rebuild_delay
                        .checked_sub(view.now.since(since))
                        .filter(|_| acts)
                    {
                        Some(left) => {
                            format!("a directory is offline; counts as lost in {}", rounded(left))
                        }
                        None => "a directory is offline".to_owned(),
                    },
                )
            }
            Condition::Active => None,
            Condition::Restarted(left) => {
                Some(format!("restarted; only repairs for another {}", rounded(left)))
            }
            Condition::Down(left) if acts => {
                Some(format!("down; counts as lost in {}", rounded(left)))
            }
            Condition::Down(_) | Condition::Lost => Some("down".to_owned()),
            Condition::Stopping => Some("stopping".to_owned()),
            Condition::Cordoned => Some("cordoned".to_owned()),
            Condition::Unwritable(state) => Some(format!("disk {state}")),
            Condition::Unreported => Some("no recent load report".to_owned()),
        };
        let history = self.brokers.get(&id).copied().unwrap_or_default();
        BrokerLoad {
            id: id.get(),
            note,
            is_in_maintenance: view.maintenance(id).is_some(),
            capacity_bytes: history.capacity_bytes,
            other_bytes: history.other_bytes,
            ..self.loads.iter().find(|it| it.id == id.get()).cloned().unwrap_or_default()
        }
    }

    /// Logs and counts the `actions` that were taken, and the stalls that are new in `round`.
    pub(super) fn log(&mut self, image: &Image, actions: &[BalancerAction], round: &Round) {
        for action @ BalancerAction { partition: id, target, details } in actions {
            let (topic, partition) = (image.topic(id.topic).map(|it| &*it.name), id.index.get());
            let (goal, reason, bytes) = (&details.goal, &details.reason, action.copied_bytes());
            *self.counts.entry((goal.clone(), target.is_some())).or_default() += 1;
            let Some(target) = target else {
                tracing::warn!(topic, partition, goal, reason, "the balancer cancelled a move");
                continue;
            };
            let from =
                ids(image.partition(id.topic, id.index).into_iter().flat_map(|it| &it.replicas));
            let (to, estimate) =
                (ids(target), rounded(Duration::from_secs(bytes / ASSUMED_RATE)) + " at 100 MiB/s");
            tracing::info!(
                topic,
                partition,
                ?from,
                ?to,
                goal,
                reason,
                bytes,
                estimate,
                "the balancer started a move"
            );
        }
        // A stall is not new if only its figures have changed.
        let words = |it: &balancer::Stall| it.reason.replace(|it: char| it.is_ascii_digit(), "");
        let known = Vec::from_iter(self.round.iter().flat_map(|it| &it.stalls).map(words));
        for stall in round.stalls.iter().filter(|it| !known.contains(&words(it))) {
            let (goal, reason) = (stall.goal.name(), &stall.reason);
            tracing::warn!(goal, reason, "the balancer cannot reach a goal");
        }
    }
}

fn rounded(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..10_800 => format!("{} min", seconds.div_ceil(60)),
        seconds => format!("{} h", (seconds + 1_800) / 3_600),
    }
}

impl Controller {
    pub(crate) fn add_balancer_metrics(&self, page: &mut Page) {
        let view = self.balancer_view();
        let state = self.balancing.borrow();
        let (report, moves) =
            (state.describe(&view, false), Vec::from_iter(state.move_statuses(&view)));
        let left = moves.iter().map(|it| it.total_bytes - it.copied_bytes).sum::<u64>();
        for (name, help, value) in [
            (
                "corelog_balancer_paused",
                "1 if an operator has paused the balancer.",
                view.image.balancer().is_paused.into(),
            ),
            (
                "corelog_balancer_remaining_bytes",
                "Bytes that the running and the planned moves have yet to copy.",
                left + report.queued_bytes,
            ),
            (
                "corelog_balancer_remaining_seconds",
                "The longest estimate among the running moves.",
                moves.iter().filter_map(|it| it.seconds_left).max().unwrap_or(0),
            ),
        ] {
            page.gauge(name, help, &[], value as f64);
        }
        for goal in Goal::ALL.map(Goal::name) {
            let labels: openmetrics::Labels<'_> = &[("goal", &goal)];
            let count = |is_start| {
                state.counts.get(&(goal.to_owned(), is_start)).map_or(0.0, |it| *it as f64)
            };
            let (running, is_stalled) = (
                moves.iter().filter(|it| it.goal == goal).count(),
                report.stalls.iter().any(|it| it.goal == goal),
            );
            page.gauge(
                "corelog_balancer_moves",
                "The balancer's moves in progress.",
                labels,
                running as f64,
            );
            page.gauge(
                "corelog_balancer_stalled",
                "1 if the balancer cannot reach the goal.",
                labels,
                is_stalled.into(),
            );
            page.counter(
                "corelog_balancer_started_total",
                "Moves that the balancer has started.",
                labels,
                count(true),
            );
            page.counter(
                "corelog_balancer_cancelled_total",
                "Moves that the balancer has cancelled.",
                labels,
                count(false),
            );
        }
    }
}
