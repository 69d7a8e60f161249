//! Runs the balancer in the controller (`docs/decisions/0041-balancer.md`).
//!
//! Each round builds a model from the metadata and the brokers' reports, plans on another thread,
//! and commits the moves whose partitions have not changed meanwhile. Reports and times are in
//! memory only, so a new controller starts its clocks again.

mod model;
mod status;

use std::collections::BTreeMap;
use std::time::Duration;

use balancer::{Balancer, Goal, Round};
use inspect::balancer::BrokerLoad;
use metadata::Image;
use metadata::balancer::{BalancerMode as Mode, BalancerMove};
use metadata::config::Layers;
use metadata::control::{Command, Reply};
use protocol::{BrokerId, TopicPartition, formats};
use runtime::Nanos;

use self::model::{BrokerHistory, PartitionHistory, View};
use crate::controller::{Controller, ControllerError};
use crate::rules::{BalancerAction, Controller as Rules};

/// The longest time until a change of the interval or of the controller is noticed.
const TICK_MAX: Duration = Duration::from_secs(1);

/// The balancer's state in one term of the controller.
#[derive(Default)]
pub(crate) struct Balancing {
    balancer: Balancer,
    brokers: BTreeMap<BrokerId, BrokerHistory>,
    partitions: BTreeMap<TopicPartition, PartitionHistory>,
    /// When a broker last joined the cluster.
    expanded_at: Option<Nanos>,
    /// The last round; `None` before the first.
    round: Option<Round>,
    loads: Vec<BrokerLoad>,
    /// Whether a broker or the balancer's state has changed since the last round.
    is_outdated: bool,
    /// The number of moves by goal, and by whether they were started or else cancelled.
    counts: BTreeMap<(String, bool), u64>,
}

/// The `balancer.*` settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Config {
    mode: Mode,
    interval: Duration,
    rebuild_delay: Duration,
    min_bytes: u64,
    min_traffic: u64,
    elects_preferred: bool,
}

impl Config {
    fn new(layers: &Layers<'_>, image: &Image) -> Self {
        let number = |name| layers.number(name).unwrap_or(u64::from(u32::MAX));
        Self {
            mode: Mode::of(layers, image),
            interval: Duration::from_millis(number("balancer.interval.ms")),
            rebuild_delay: Duration::from_millis(number("balancer.rebuild.delay.ms")),
            min_bytes: number("balancer.min.imbalance.bytes"),
            min_traffic: number("balancer.min.imbalance.bytes.per.second"),
            elects_preferred: layers.flag("auto.leader.rebalance.enable"),
        }
    }

    /// The time in which every running broker reports; a minute by default.
    fn report_timeout(&self) -> Duration {
        2 * self.interval
    }

    /// The time over which rates are averaged; 5 minutes by default.
    fn rate_window(&self) -> Duration {
        10 * self.interval
    }

    /// How long a restarted broker is left out, and leaders may be unbalanced; 10 minutes by
    /// default.
    fn settle_time(&self) -> Duration {
        20 * self.interval
    }

    /// How long a move is not reversed, and how far growth is projected; an hour by default.
    fn horizon(&self) -> Duration {
        120 * self.interval
    }
}

impl Controller {
    fn balancer_view(&self) -> View {
        let (image, world) = (self.node.state.borrow().image.clone(), &self.node.world);
        let config = Config::new(&self.rules.layers(&image), &image);
        let since = self.controller_since().unwrap_or(world.now());
        View { image, config, since, now: world.now(), now_ms: world.wall_ms() }
    }

    /// Handles [`Command::ReportLoad`] and [`Command::DescribeBalancer`], which change no metadata.
    pub(crate) fn handle_balancer_request(&self, command: Command) -> Reply {
        let view = self.balancer_view();
        match command {
            Command::ReportLoad(report) => self.balancing.borrow_mut().add_report(&view, &report),
            Command::DescribeBalancer(with_traffic) => {
                let report = self.balancing.borrow().describe(&view, with_traffic);
                return Reply::BalancerStatus(serde_json::json!(report).to_string());
            }
            _ => {}
        }
        Reply::Noted
    }

    /// Runs a round in each interval, and ten times as often while moves are in progress or queued.
    pub(crate) async fn run_balancer(&self) {
        let (mut last, mut tick, mut is_busy) = (self.node.world.now(), TICK_MAX, false);
        loop {
            self.node.world.sleep(tick).await;
            let view = self.balancer_view();
            is_busy |= std::mem::take(&mut self.balancing.borrow_mut().is_outdated);
            let interval = if is_busy { view.config.interval / 10 } else { view.config.interval };
            tick = interval.min(TICK_MAX);
            let has_reports = view.now.since(view.since) >= view.config.interval;
            if has_reports
                && view.now.since(last) >= interval
                && view.image.formats() >= formats::BALANCER
            {
                is_busy = self.balance(&view).await.unwrap_or(false);
                last = self.node.world.now();
            }
        }
    }

    /// Runs one round. Returns whether the next should follow soon.
    async fn balance(&self, view: &View) -> Result<bool, ControllerError> {
        let (View { image, config, .. }, term) = (view, self.node.controller_term());
        let (cluster, ids) = self.build_model(view).await;
        if config.mode == Mode::Off || cluster.brokers.len() < 2 {
            self.balancing.borrow_mut().round = Some(Round::default());
            return Ok(false);
        }
        let (mut balancer, is_expanding) = {
            let state = self.balancing.borrow();
            (state.balancer.clone(), state.is_expanding(view))
        };
        if image.balancer().moves().any(|(_, it)| it.goal == Goal::Data.name()) {
            balancer.resume_data();
        }
        let settings = balancer::Settings {
            balances_data: config.mode == Mode::Full && !is_expanding,
            balances_leaders: config.elects_preferred,
            min_bytes: config.min_bytes,
            min_traffic: config.min_traffic,
            leader_delay: config.settle_time(),
        };
        let now = Duration::from_nanos(view.now.get());
        let planned =
            self.node.world.blocking(move || (balancer.step(&cluster, &settings, now), balancer));
        let Ok((mut round, balancer)) = planned.await else {
            tracing::error!("the balancer's planner failed; no replica is moved");
            return Ok(false);
        };
        let mut actions = self.balancing.borrow().cancellations(view);
        actions.extend(round.moves.drain(..).map(|it| BalancerAction {
            partition: ids[it.partition],
            target: Some(it.target.into_iter().filter_map(BrokerId::new).collect()),
            details: BalancerMove {
                goal: it.goal.name().to_owned(),
                reason: it.reason,
                bytes: self.balancing.borrow().bytes(ids[it.partition]).unwrap_or(0),
                started_ms: view.now_ms,
            },
        }));
        if image.balancer().is_paused {
            for action in actions.drain(..).filter(|it| it.target.is_some()) {
                round.queued_moves += 1;
                round.queued_bytes += action.copied_bytes();
            }
        }
        let is_busy = !actions.is_empty() || view.moves().next().is_some();
        let local = round.local_rebuilds.iter().filter(|_| !image.balancer().is_paused);
        let mut local = Vec::from_iter(local.filter_map(|(at, id)| {
            Some((ids[*at], BrokerId::new(*id)?, self.balancing.borrow().bytes(ids[*at])?))
        }));
        if !actions.is_empty() || !local.is_empty() {
            let _guard = self.command_lock.acquire(1).await;
            self.wait_until_applied().await?;
            let current = self.balancer_view();
            if current.config != *config || self.node.controller_term() != term {
                actions.clear();
                local.clear();
            }
            let unreachable = self.current_unreachable();
            let records = Rules { unreachable, ..self.rules.clone() }.balance(
                &mut actions,
                &local,
                image,
                &current.image,
            );
            if !records.is_empty() {
                self.commit(&records).await?;
            }
        }
        let mut state = self.balancing.borrow_mut();
        for (id, broker, _) in local {
            let topic = image.topic(id.topic).map(|it| &*it.name);
            tracing::info!(topic, partition = %id.index, %broker, "rebuilding an offline replica in another directory of its broker");
            *state.counts.entry((Goal::Rebuild.name().to_owned(), true)).or_default() += 1;
        }
        state.log(image, &actions, &round);
        (state.balancer, state.round) = (balancer, Some(round));
        Ok(is_busy)
    }
}

impl BalancerAction {
    fn copied_bytes(&self) -> u64 {
        if self.details.goal == Goal::Leaders.name() { 0 } else { self.details.bytes }
    }
}
