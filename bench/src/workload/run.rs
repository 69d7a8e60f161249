//! The main thread of a run: starts the workers, drives the supervisor and collects the result.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use client::Cluster;
use futures_util::future::join;
use runtime::{ShardsConfig, World, start_shards};

use super::exchange::Exchange;
use super::meter::{Counts, EncodedSlice, INTERVAL, Latency, Slice};
use super::supervisor::{Status, Supervisor, TICK, Timeline};
use super::worker::{self, Clock, Report};
use super::{Micros, Plan, RunResult, SECOND, Scraper, monitor, seconds, topics};
use crate::BenchError;

/// How long share 1 waits for the consumers of other shares to leave their groups.
const LEAVE_TIMEOUT: Micros = 5 * SECOND;

/// The phase before the warm-up.
const STARTING: &str = "starting";

/// A report on a run in progress.
#[derive(Debug, Clone, Copy)]
pub enum Progress<'a> {
    /// A line about a step or a completed interval.
    Event(&'a str),
    /// The current state, once a second. It replaces the previous one.
    State(&'a str),
}

/// Runs this machine's share of `plan`. A stop signal to the shard of `cluster` ends it early.
///
/// A run that fails after its clients have started still has a result; see [`RunResult::error`].
///
/// # Errors
/// Fails if the topics cannot be created, the threads cannot be started, or a broker's process or
/// metrics page cannot be read.
pub async fn run(
    cluster: &Cluster,
    plan: Arc<Plan>,
    progress: &dyn Fn(Progress<'_>),
) -> Result<RunResult, BenchError> {
    let sources = monitor::sources(&plan, &cluster.view())?;
    for note in &plan.notes {
        progress(Progress::Event(note));
    }
    let (prefix, mut created) = (plan.prefix(), Vec::new());
    let work = async {
        if plan.share.number == 1 {
            progress(Progress::Event(&format!("creating the topics {prefix}-*")));
            topics::create(cluster, &plan, &mut created).await?;
        } else {
            progress(Progress::Event("waiting for share 1 to create the topics"));
        }
        measure(cluster, &plan, &sources, progress).await
    };
    let mut result = work.await;
    if !created.is_empty() && !plan.options.keeps_topics {
        progress(Progress::Event("deleting the topics and groups"));
        if let Err(error) = topics::delete(cluster, &plan, &created, result.is_ok()).await {
            let note = format!("some topics or groups named {prefix}-* remain: {error}");
            match &mut result {
                Ok(result) => result.raw.notes.push(note),
                Err(_) => progress(Progress::Event(&note)),
            }
        }
    }
    result
}

async fn measure(
    cluster: &Cluster,
    plan: &Arc<Plan>,
    sources: &[Scraper],
    progress: &dyn Fn(Progress<'_>),
) -> Result<RunResult, BenchError> {
    let (world, clock) = (cluster.world(), Clock::new(cluster.world()));
    let exchange =
        if plan.share.count > 1 { Some(Exchange::open(world, plan).await?) } else { None };
    let (clients, threads) = (plan.clients().count(), plan.threads);
    progress(Progress::Event(&format!("starting {clients} clients on {threads} threads")));
    let (sender, reports) = mpsc::channel();
    let config = ShardsConfig { shards: threads, name: "load".into(), ..ShardsConfig::default() };
    let shared = Arc::clone(plan);
    let workers = start_shards(&config, move |shard| {
        worker::run(shard.world, Arc::clone(&shared), shard.shard.index(), clock, sender.clone())
    })?;
    let timeline = RefCell::default();
    let mut main = Main {
        world,
        clock,
        plan,
        progress,
        supervisor: Supervisor::new(plan, clock.now(world)),
        exchange,
        reports,
        timeline: &timeline,
        subscribers: Vec::new(),
        statuses: vec![Status::unknown(); threads],
        running: threads,
        open_slices: BTreeMap::new(),
        slices: Vec::new(),
        shown: (clock.now(world), Counts::default()),
        shown_phase: STARTING,
    };
    let ((), usage) = join(main.run(), monitor::watch(world, clock, &timeline, sources)).await;
    workers.join()?;
    let mut result = RunResult::new(plan, &timeline.borrow());
    result.brokers = cluster.view().brokers.len();
    result.broker_sources = sources.iter().map(|source| source.name.clone()).collect();
    result.raw.usage = usage;
    result.raw.slices = main.slices;
    result.raw.slices.extend(main.open_slices.values().map(|(_, slice)| slice.encode()));
    Ok(result)
}

struct Main<'a> {
    world: &'a World,
    clock: Clock,
    plan: &'a Plan,
    progress: &'a dyn Fn(Progress<'_>),
    supervisor: Supervisor,
    exchange: Option<Exchange>,
    reports: mpsc::Receiver<Report>,
    /// The timeline that was last sent to the workers.
    timeline: &'a RefCell<Timeline>,
    subscribers: Vec<mpsc::Sender<Timeline>>,
    statuses: Vec<Status>,
    /// The number of workers that have not ended.
    running: usize,
    /// Incomplete slices by index, with the number of workers that have contributed.
    open_slices: BTreeMap<usize, (usize, Slice)>,
    slices: Vec<EncodedSlice>,
    /// When the state was last shown, and the totals at that time.
    shown: (Micros, Counts),
    shown_phase: &'static str,
}

impl Main<'_> {
    async fn run(&mut self) {
        let mut ended_at = None;
        loop {
            // Wake shortly after the workers have reported.
            let next = (self.clock.now(self.world) / TICK + 1) * TICK + TICK / 5;
            self.clock.sleep_until(self.world, next).await;
            let now = self.clock.now(self.world);
            self.receive_reports();
            let total = self.supervise(now).await;
            self.distribute_timeline();
            self.show_state(now, &total);
            if self.running == 0 {
                let has_waited = now > *ended_at.get_or_insert(now) + LEAVE_TIMEOUT;
                if self.plan.share.number > 1 || total.consuming == 0 || has_waited {
                    break;
                }
            }
        }
        if let Some(exchange) = &self.exchange {
            let limit = Duration::from_micros(LEAVE_TIMEOUT);
            if self.world.timeout(limit, exchange.flush()).await.is_err() {
                tracing::warn!("the other shares may not have received the end of the run");
            }
        }
    }

    fn receive_reports(&mut self) {
        while let Ok(report) = self.reports.try_recv() {
            match report {
                Report::Started(subscriber) => {
                    if subscriber.send(self.timeline.borrow().clone()).is_ok() {
                        self.subscribers.push(subscriber);
                    }
                }
                Report::Status(worker, status) => self.statuses[worker] = status,
                Report::Slice(index, slice) => {
                    let (workers, sum) = self.open_slices.entry(index).or_default();
                    sum.add(&slice);
                    *workers += 1;
                    if *workers == self.plan.threads
                        && let Some((_, sum)) = self.open_slices.remove(&index)
                    {
                        self.show_interval(index, &sum);
                        self.slices.push(sum.encode());
                    }
                }
                Report::Ended => self.running -= 1,
            }
        }
    }

    /// Updates the supervisor's timeline and returns the status of all shares.
    async fn supervise(&mut self, now: Micros) -> Status {
        let mut local = Status::default();
        self.statuses.iter().for_each(|status| local.add(status));
        if self.world.is_stopping() {
            local.error.get_or_insert_with(|| BenchError::Interrupted.to_string());
        }
        let Some(exchange) = &mut self.exchange else {
            self.supervisor.step(now, &local);
            return local;
        };
        let failure = exchange.receive(now).await;
        local.error = local.error.or(failure);
        let mut total = local.clone();
        total.add(&exchange.others());
        // After a local failure, a share ends its part without waiting for share 1.
        if self.plan.share.number == 1 || local.error.is_some() || self.supervisor.is_aborting() {
            self.supervisor.step(now, &total);
        } else if let Some(timeline) = exchange.timeline() {
            self.supervisor.timeline.clone_from(timeline);
        }
        exchange.publish(&local, &self.supervisor.timeline);
        total
    }

    fn distribute_timeline(&mut self) {
        let timeline = &self.supervisor.timeline;
        if *timeline != *self.timeline.borrow() {
            self.timeline.replace(timeline.clone());
            self.subscribers.retain(|subscriber| subscriber.send(timeline.clone()).is_ok());
        }
    }

    /// The name of the current phase, and its start and end if it has a planned length.
    fn phase(&self, now: Micros) -> (&'static str, Option<(Micros, Micros)>) {
        let timeline = &self.supervisor.timeline;
        match (timeline.start.zip(timeline.measure), timeline.end) {
            _ if timeline.outcome.error.is_some() => ("stopping", None),
            (None, _) => (STARTING, None),
            (Some((start, _)), _) if now < start => (STARTING, None),
            (Some((start, measure)), _) if now < measure => ("warming up", Some((start, measure))),
            (_, Some(end)) if now >= end => ("waiting for the last records", None),
            (Some((_, measure)), Some(end)) => ("measuring", Some((measure, end))),
            _ if timeline.outcome.backlog_build_seconds.is_some() => ("draining the backlog", None),
            _ if self.plan.workload.backlog_records() > 0 => ("building the backlog", None),
            _ => ("measuring until Ctrl-C", None),
        }
    }

    fn show_state(&mut self, now: Micros, total: &Status) {
        let (phase, span) = self.phase(now);
        if std::mem::replace(&mut self.shown_phase, phase) != phase {
            (self.progress)(Progress::Event(phase));
        }
        let (since, before) = self.shown;
        if now / SECOND == since / SECOND {
            return;
        }
        self.shown = (now, total.counts);
        if phase == STARTING {
            let state = format!("waiting for {} clients or shares to be ready", total.starting);
            return (self.progress)(Progress::State(&state));
        }
        let position = span.map(|(from, to)| {
            let [done, all] = [now, to].map(|time| time.saturating_sub(from) / SECOND);
            format!(", {done} of {all} s")
        });
        let rate =
            |after: u64, before: u64| after.saturating_sub(before) as f64 / seconds(now - since);
        (self.progress)(Progress::State(&format!(
            "{phase}{}: published {:.0}/s, consumed {:.0}/s, backlog {}",
            position.unwrap_or_default(),
            rate(total.counts.published, before.published),
            rate(total.counts.consumed, before.consumed),
            total.counts.backlog(self.plan.workload.subscriptions_per_topic),
        )));
    }

    /// Shows this machine's part of a complete interval.
    fn show_interval(&self, index: usize, slice: &Slice) {
        let (timeline, span) = (&self.supervisor.timeline, index as u64 * INTERVAL);
        if index == 0 || timeline.slice_end(index) != timeline.measure.map(|it| it + span) {
            return;
        }
        let latency = |latency| {
            let ms = |quantile| slice.histogram(latency).value_at_quantile(quantile) as f64 / 1e3;
            format!("p50 {:.2} p99 {:.2} ms", ms(0.5), ms(0.99))
        };
        (self.progress)(Progress::Event(&format!(
            "{:>4} s  published {:.0}/s, {}  consumed {:.0}/s, {}",
            span / SECOND,
            slice.counts.published as f64 / seconds(INTERVAL),
            latency(Latency::Scheduled),
            slice.counts.consumed as f64 / seconds(INTERVAL),
            latency(Latency::EndToEnd),
        )));
    }
}
