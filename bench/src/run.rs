//! Drives a run from the first connection to the last response.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use hdrhistogram::Histogram;
use runtime::sync::Notify;
use runtime::{Nanos, TaskClass, World};
use usage::machine::{self, Load};
use usage::process::Usage;

use crate::consume::{self, Consumers};
use crate::hdr_log::HdrLog;
use crate::packer::{Pace, Packer, ProducerShare};
use crate::payload::Keys;
use crate::produce::Producer;
use crate::recorder::{self, Stream, Window, histogram};
use crate::report::Outcome;
use crate::round::{RunState, Tasks};
use crate::stage::{ProducerSetup, Reader, Stage};
use crate::template::BatchFactory;
use crate::transactions::TransactionalProducer;
use crate::{BenchError, Plan, ProducePlan};

/// How long to wait for outstanding responses after the end of the run.
const DRAIN_MAX: Duration = Duration::from_secs(30);
/// Delay before the first record is due, so that all producers have started.
const HEAD_START: Duration = Duration::from_millis(20);
/// Interval at which the client samples its own scheduling delay.
const HEARTBEAT: Duration = Duration::from_millis(5);

/// Which processes to measure in addition to the client.
#[derive(Debug, Clone, Copy, Default)]
pub struct Watch {
    /// The broker's process ID. Defaults to the process listening on the first bootstrap address,
    /// if that address is local.
    pub broker_pid: Option<u32>,
}

/// A progress report, delivered once per second.
#[derive(Debug, Clone, Copy, Default)]
pub struct Progress {
    /// Time since the first record was due.
    pub elapsed: Duration,
    /// Total length of the run, including the warm-up.
    pub total: Duration,
    /// Whether the warm-up is over.
    pub is_warm: bool,
    /// Records in the last second.
    pub records_per_second: f64,
    /// The p99 latency of the last second, in nanoseconds.
    pub p99: u64,
}

/// Executes the plan and returns the measurements. If `log` is given, per-second latency histograms
/// are written to it.
///
/// # Errors
/// Fails if the plan is invalid, a connection fails, or the broker rejects a request.
pub async fn run(
    world: &World,
    plan: &Plan,
    watch: Watch,
    log: Option<&mut HdrLog>,
    progress: impl FnMut(Progress),
) -> Result<Outcome, BenchError> {
    plan.check()?;
    let stage = Stage::set_up(world, plan).await?;
    let broker_pid = match watch.broker_pid {
        Some(pid) => Some(pid),
        None if stage.bootstrap.ip().is_loopback() => machine::listener(stage.bootstrap),
        None => None,
    };
    let run = plan.is_stamped().then(|| world.random());
    let factory = plan
        .produce
        .as_ref()
        .map(|produce| BatchFactory::new(produce, plan.seed, run))
        .transpose()?;
    // The schedule starts here.
    let mut runner = Runner::new(world, plan, broker_pid, log);
    runner.begin(stage, factory, run);
    let measured = runner.measure(progress).await?;
    runner.end(measured).await
}

/// A run in progress.
struct Runner<'a> {
    world: World,
    plan: &'a Plan,
    broker_pid: Option<u32>,
    log: Option<&'a mut HdrLog>,
    /// When the first record is due.
    start: Nanos,
    round: Rc<RunState>,
    produced: recorder::Shared,
    /// Statistics of transaction commits.
    committed: recorder::Shared,
    consumed: recorder::Shared,
    consumers: Option<Rc<Consumers>>,
    /// Consumers that have not been started yet.
    readers: Vec<Reader>,
    /// The client's own scheduling delays.
    gaps: Rc<RefCell<Histogram<u64>>>,
    /// The end of the last interval that was reported and logged.
    reported_until: Nanos,
}

/// A snapshot of resource usage.
struct UsageSnapshot {
    broker: Option<Usage>,
    client: Usage,
    load: Load,
}

/// The timing and resource usage of the measurement.
struct Measured {
    started_ms: i64,
    seconds: f64,
    before: UsageSnapshot,
    after: UsageSnapshot,
}

impl<'a> Runner<'a> {
    fn new(
        world: &World,
        plan: &'a Plan,
        broker_pid: Option<u32>,
        log: Option<&'a mut HdrLog>,
    ) -> Self {
        let start = world.now() + HEAD_START;
        let from = start + plan.warm_up;
        let window = Window { from, end: from + plan.duration };
        let read = if plan.is_stamped() { "end-to-end" } else { "consume" };
        Self {
            world: world.clone(),
            plan,
            broker_pid,
            log,
            start,
            round: Rc::new(RunState::new(window)),
            produced: recorder::shared("produce", window),
            committed: recorder::shared("commit", window),
            consumed: recorder::shared(read, window),
            consumers: None,
            readers: Vec::new(),
            gaps: Rc::new(RefCell::new(histogram())),
            reported_until: from,
        }
    }

    /// Starts the producers, the consumers and the heartbeat task.
    fn begin(&mut self, stage: Stage, factory: Option<BatchFactory>, run: Option<u64>) {
        self.round.close_at_end(stage.connections);
        self.consumers = self.plan.consume.as_ref().map(|consume| {
            Rc::new(Consumers {
                plan: Rc::new(consume.clone()),
                round: Rc::clone(&self.round),
                stream: Rc::clone(&self.consumed),
                world: self.world.clone(),
                run,
                seen: Cell::new(0),
                progress: Notify::new(),
                is_over: Cell::new(false),
            })
        });
        self.readers = stage.readers;
        // In end-to-end runs, consumers start before the producers.
        if self.plan.is_stamped() {
            self.start_readers();
        }
        if let (Some(produce), Some(factory)) = (&self.plan.produce, factory) {
            self.start_writers(produce, stage.writers);
            self.start_producers(produce, stage.producers, (&stage.lane_of, factory));
        }
        let (world, round) = (self.world.clone(), Rc::clone(&self.round));
        self.world.spawn(TaskClass::Serve, heartbeat(world, round, Rc::clone(&self.gaps)));
    }

    fn start_readers(&mut self) {
        let Some(consumers) = &self.consumers else { return };
        for reader in self.readers.drain(..) {
            consume::start(consumers, reader.connection, reader.positions);
        }
    }

    /// Starts the transactional producers.
    fn start_writers(&self, produce: &ProducePlan, writers: Vec<client::Producer>) {
        let (plan, keys) = (Rc::new(produce.clone()), self.keys(produce));
        for (producer, number) in writers.into_iter().zip(0u32..) {
            let writing = TransactionalProducer {
                producer,
                topic: self.plan.topic.clone(),
                plan: Rc::clone(&plan),
                pace: pace(produce, number),
                start: self.start,
                keys: keys.clone(),
                round: Rc::clone(&self.round),
                produced: Rc::clone(&self.produced),
                committed: Rc::clone(&self.committed),
            };
            writing.start(&self.world, self.plan);
        }
    }

    fn keys(&self, produce: &ProducePlan) -> Option<Rc<Keys>> {
        let keys = (produce.keys, produce.key_distribution);
        (produce.keys > 0).then(|| Rc::new(Keys::new(keys, self.plan.partitions, self.plan.seed)))
    }

    fn start_producers(
        &self,
        produce: &ProducePlan,
        producers: Vec<ProducerSetup>,
        (lane_of, factory): (&[usize], BatchFactory),
    ) {
        let (plan, partitions) = (Rc::new(produce.clone()), self.plan.partitions);
        let keys = self.keys(produce);
        for (ProducerSetup { connections, identity }, number) in producers.into_iter().zip(0u32..) {
            let first = u64::from(number) * u64::from(partitions) / u64::from(produce.producers);
            let share = ProducerShare {
                pace: pace(produce, number),
                start: self.start,
                end: self.round.window.end,
                partitions,
                first_partition: u32::try_from(first).unwrap_or(0),
                batch_records: factory.batch_records(),
                linger: produce.linger,
            };
            let producer = Producer {
                plan: Rc::clone(&plan),
                round: Rc::clone(&self.round),
                stream: Rc::clone(&self.produced),
                packer: Packer::new(share, keys.clone()),
                factory: factory.clone(),
                identity,
                lane_of: lane_of.to_vec(),
            };
            producer.start(&self.world, connections);
        }
    }

    /// Measures until the window ends or the work is finished.
    async fn measure(
        &mut self,
        mut progress: impl FnMut(Progress),
    ) -> Result<Measured, BenchError> {
        let window = self.round.window;
        let (started_ms, total) = (self.world.wall_ms(), self.plan.warm_up + self.plan.duration);
        let idle = Progress { elapsed: Duration::ZERO, total, ..Progress::default() };
        progress(idle);
        self.world.sleep_until(window.from).await;
        if let Some(log) = &mut self.log {
            log.begin(self.world.wall_ms())?;
        }
        let before = self.usage_snapshot()?;
        // Backlog consumers start at the beginning of the measurement.
        self.start_readers();
        loop {
            let is_over = self.is_over();
            let now = self.world.now();
            if is_over || now > self.reported_until {
                self.report_interval(now)?;
                let main = if self.consumers.is_some() { &self.consumed } else { &self.produced };
                let elapsed = now.since(self.start);
                progress(match main.borrow().points.last() {
                    Some(point) => Progress {
                        elapsed,
                        total,
                        is_warm: true,
                        records_per_second: point.records,
                        p99: point.p99,
                    },
                    None => Progress { elapsed, ..idle },
                });
            }
            if is_over || now >= window.end {
                break;
            }
            let second = (self.reported_until + Duration::from_secs(1)).min(window.end);
            let ended = self.main_tasks().ended();
            // A timeout is the normal case: the next second has elapsed.
            let _elapsed = self.world.timeout(second.since(now), ended).await.is_err();
        }
        // Report a connection error first: it is more informative than a missing process.
        if let Some(error) = self.round.take_failure() {
            return Err(error);
        }
        let seconds = self.world.now().since(window.from).min(self.plan.duration).as_secs_f64();
        Ok(Measured { started_ms, seconds, before, after: self.usage_snapshot()? })
    }

    /// Closes the interval that ends at `now` and writes it to the log.
    fn report_interval(&mut self, now: Nanos) -> Result<(), BenchError> {
        let from = self.round.window.from;
        let span = now.since(self.reported_until);
        for stream in [&self.produced, &self.committed, &self.consumed] {
            let mut stream = stream.borrow_mut();
            if let Some(log) = &mut self.log {
                log.write(stream.name, stream.interval(), (self.reported_until.since(from), span))?;
            }
            // Add no point for a short final interval or for time after the end: their rates are
            // meaningless.
            if span >= Duration::from_millis(500) && self.reported_until < self.round.window.end {
                stream.roll(now.since(from).as_secs_f64(), span);
            } else {
                stream.merge_interval();
            }
        }
        self.reported_until = now;
        Ok(())
    }

    /// Waits for outstanding responses and assembles the outcome.
    async fn end(mut self, measured: Measured) -> Result<Outcome, BenchError> {
        drain(&self.world, &self.round, self.consumers.as_deref()).await;
        self.round.stop();
        if let Some(error) = self.round.take_failure() {
            return Err(error);
        }
        self.report_interval(self.world.now())?;
        let Measured { started_ms, seconds, before, after } = measured;
        let stream = |stream: &recorder::Shared| -> Stream { stream.borrow().clone() };
        let unread = self.consumers.as_ref().filter(|consumers| consumers.run.is_some());
        let unread = unread.map_or(0, |consumers| {
            self.round.acknowledged.get().saturating_sub(consumers.seen.get())
        });
        let of_transactions =
            self.plan.produce.as_ref().filter(|produce| produce.transaction_records > 0);
        Ok(Outcome {
            plan: self.plan.clone(),
            started_ms,
            seconds,
            produced: self.plan.produce.as_ref().map(|_| stream(&self.produced)),
            committed: of_transactions.map(|_| stream(&self.committed)),
            consumed: self.plan.consume.as_ref().map(|_| stream(&self.consumed)),
            broker: before.broker.zip(after.broker).map(|(before, after)| after.since(&before)),
            broker_pid: self.broker_pid,
            client: after.client.since(&before.client),
            client_gaps: self.gaps.borrow().clone(),
            pressure: before.load.until(&after.load, seconds),
            unsent: self.round.unsent.get(),
            unacknowledged: self.round.unacknowledged.get(),
            unread,
        })
    }

    /// The tasks whose completion ends the run.
    fn main_tasks(&self) -> &Tasks {
        if self.plan.produce.is_some() { &self.round.producing } else { &self.round.consuming }
    }

    fn is_over(&self) -> bool {
        self.round.is_stopped() || self.main_tasks().have_ended()
    }

    fn usage_snapshot(&self) -> Result<UsageSnapshot, BenchError> {
        let of_broker = |pid| Usage::of(pid).map_err(|error| BenchError::Process { pid, error });
        Ok(UsageSnapshot {
            broker: self.broker_pid.map(of_broker).transpose()?,
            client: Usage::of(std::process::id())?,
            load: Load::now(),
        })
    }
}

/// The schedule of producer `number`.
fn pace(produce: &ProducePlan, number: u32) -> Pace {
    match produce.rate {
        0 => Pace::Full,
        rate => Pace::Fixed { rate, number, of: produce.producers },
    }
}

/// Waits for outstanding responses, and for the consumers to read all acknowledged records.
async fn drain(world: &World, round: &RunState, consumers: Option<&Consumers>) {
    let deadline = world.now() + DRAIN_MAX;
    let all = async {
        round.producing.ended().await;
        if let Some(consumers) = consumers {
            while consumers.run.is_some()
                && consumers.seen.get() < round.acknowledged.get()
                && !round.is_stopped()
            {
                consumers.progress.notified().await;
            }
            consumers.is_over.set(true);
        }
    };
    if world.timeout(deadline.since(world.now()), all).await.is_err() {
        // When their connections close, the tasks count the unacknowledged records.
        round.stop();
        round.producing.ended().await;
    }
}

/// Samples the client's own scheduling delay, independently of the broker.
async fn heartbeat(world: World, round: Rc<RunState>, gaps: Rc<RefCell<Histogram<u64>>>) {
    loop {
        let due = world.now() + HEARTBEAT;
        world.sleep_until(due).await;
        let now = world.now();
        if round.is_stopped() || now >= round.window.end {
            return;
        }
        if round.window.holds(due) {
            let late = u64::try_from(now.since(due).as_nanos()).unwrap_or(u64::MAX);
            gaps.borrow_mut().saturating_record(late);
        }
    }
}
