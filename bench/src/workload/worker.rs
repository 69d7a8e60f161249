//! A worker thread: runs its clients, and exchanges messages with the main thread.

use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use client::{ChannelError, ClientError, Cluster, ErrorCode};
use futures_lite::future::or;
use runtime::sync::Notify;
use runtime::{Nanos, TaskClass, World};

use super::meter::{Counts, Slice};
use super::plan::Client;
use super::supervisor::{Status, TICK, Timeline};
use super::{Micros, Plan, consumer, producer};

/// The time of day, advanced by the monotonic clock so that a clock step cannot distort a run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    /// The time of day at which the monotonic clock was zero.
    origin: Micros,
}

impl Clock {
    pub(super) fn new(world: &World) -> Self {
        Self { origin: world.wall_us().saturating_sub(world.now().get() / 1_000) }
    }

    pub(super) fn now(self, world: &World) -> Micros {
        self.origin + world.now().get() / 1_000
    }

    pub(super) async fn sleep_until(self, world: &World, time: Micros) {
        let nanos = time.saturating_sub(self.origin).saturating_mul(1_000);
        world.sleep_until(Nanos::new(nanos)).await;
    }
}

/// A message from a worker to the main thread.
pub(super) enum Report {
    /// The first message: where the worker receives the timeline.
    Started(mpsc::Sender<Timeline>),
    /// The status of the worker with this index.
    Status(usize, Status),
    /// A worker's part of the slice with this index.
    Slice(usize, Box<Slice>),
    /// The last message.
    Ended,
}

/// The state that the clients of one thread share.
pub(super) struct Worker {
    pub(super) plan: Arc<Plan>,
    /// Serves metadata requests. Every client has its own connections for the load.
    pub(super) cluster: Cluster,
    pub(super) timeline: RefCell<Timeline>,
    /// Notified when the timeline changes.
    pub(super) changed: Notify,
    /// The status, without its counts.
    pub(super) status: RefCell<Status>,
    clock: Clock,
    reports: mpsc::Sender<Report>,
    slice: RefCell<Slice>,
    slice_index: Cell<usize>,
    /// The sum of the counts of all earlier slices.
    earlier: Cell<Counts>,
    /// The thread's CPU time at the start of the slice.
    cpu_time: Cell<Duration>,
}

/// Runs the clients of the thread `index` until the run is finished.
pub(super) async fn run(
    world: World,
    plan: Arc<Plan>,
    index: usize,
    clock: Clock,
    reports: mpsc::Sender<Report>,
) {
    let worker = Rc::new(Worker {
        cluster: Cluster::unconnected(&world, plan.cluster.clone()),
        plan,
        timeline: RefCell::default(),
        changed: Notify::new(),
        status: RefCell::default(),
        clock,
        reports,
        slice: RefCell::default(),
        slice_index: Cell::new(0),
        earlier: Cell::default(),
        cpu_time: Cell::new(world.cpu_time()),
    });
    let (sender, timelines) = mpsc::channel();
    worker.report(Report::Started(sender));
    for client in worker.plan.clients_of(index) {
        worker.status.borrow_mut().starting += 1;
        *worker.running(client) += 1;
        world.spawn(TaskClass::Serve, Rc::clone(&worker).run_client(client));
    }
    loop {
        // All threads report at the same moments, so that their counts are comparable.
        worker.sleep_until((worker.now() / TICK + 1) * TICK).await;
        if let Some(timeline) = timelines.try_iter().last() {
            worker.timeline.replace(timeline);
            worker.changed.notify_all();
        }
        let mut counts = worker.slice_at(worker.now()).counts;
        counts.add(&worker.earlier.get());
        let status = Status { counts, ..worker.status.borrow().clone() };
        let has_clients = status.producing + status.consuming > 0;
        worker.report(Report::Status(index, status));
        if worker.timeline.borrow().is_finished && !has_clients {
            break;
        }
    }
    worker.close_slice();
    worker.report(Report::Ended);
}

impl Worker {
    async fn run_client(self: Rc<Self>, client: Client) {
        let (role, ended) = match client {
            Client::Producer(index) => ("producer", producer::run(&self, index).await),
            Client::Consumer(group) => ("consumer", consumer::run(&self, group).await),
        };
        if let Err(error) = ended {
            let error = format!("a {role} of {} failed: {error}", self.plan.topic_of(client));
            self.status.borrow_mut().error.get_or_insert(error);
        }
        *self.running(client) -= 1;
    }

    /// The number of running clients of the same kind as `client`.
    fn running(&self, client: Client) -> RefMut<'_, u64> {
        RefMut::map(self.status.borrow_mut(), |status| match client {
            Client::Producer(_) => &mut status.producing,
            Client::Consumer(_) => &mut status.consuming,
        })
    }

    pub(super) fn world(&self) -> &World {
        self.cluster.world()
    }

    pub(super) fn now(&self) -> Micros {
        self.clock.now(self.world())
    }

    pub(super) async fn sleep_until(&self, time: Micros) {
        self.clock.sleep_until(self.world(), time).await;
    }

    pub(super) async fn sleep(&self, span: Micros) {
        self.world().sleep(Duration::from_micros(span)).await;
    }

    /// Waits until the timeline satisfies `condition`.
    pub(super) async fn until(&self, condition: impl Fn(&Timeline) -> bool) {
        while !condition(&self.timeline.borrow()) {
            self.changed.notified().await;
        }
    }

    /// Runs `work` until it ends or the run is finished.
    pub(super) async fn unless_finished<E>(
        &self,
        work: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let finished = async {
            self.until(|timeline| timeline.is_finished).await;
            Ok(())
        };
        or(work, finished).await
    }

    /// The slice in which to record what completes at `now`.
    pub(super) fn slice_at(&self, now: Micros) -> RefMut<'_, Slice> {
        while self.timeline.borrow().slice_end(self.slice_index.get()).is_some_and(|end| now >= end)
        {
            self.close_slice();
        }
        self.slice.borrow_mut()
    }

    fn close_slice(&self) {
        let mut slice = self.slice.take();
        let cpu_time = self.world().cpu_time();
        slice.busiest_thread = (cpu_time - self.cpu_time.replace(cpu_time)).as_micros() as Micros;
        let mut earlier = self.earlier.get();
        earlier.add(&slice.counts);
        self.earlier.set(earlier);
        let index = self.slice_index.replace(self.slice_index.get() + 1);
        self.report(Report::Slice(index, Box::new(slice)));
    }

    fn report(&self, report: Report) {
        if self.reports.send(report).is_err() {
            // The main thread has ended, so no timeline will arrive.
            self.timeline.borrow_mut().is_finished = true;
            self.changed.notify_all();
        }
    }

    /// Repeats `attempt` after transient errors, for at most `default.api.timeout.ms`.
    pub(super) async fn retry<T>(
        &self,
        attempt: impl AsyncFn() -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let deadline = self.now() + self.plan.driver.connection.api_timeout;
        loop {
            match attempt().await {
                Err(error) if is_transient(&error) && self.now() < deadline => {
                    self.sleep(TICK).await;
                }
                outcome => return outcome,
            }
        }
    }
}

/// Whether a later attempt may succeed, for example after a leader change or a restart.
pub(super) fn is_transient(error: &ClientError) -> bool {
    match error {
        ClientError::Channel(error) => {
            !matches!(error, ChannelError::Authentication { .. } | ChannelError::Unsupported { .. })
        }
        ClientError::Rejected { code, .. } => {
            code.retriable() || *code == ErrorCode::BrokerNotAvailable
        }
        // A broker may not have the metadata of a new topic yet.
        ClientError::NoSuchTopic(_) | ClientError::NoLeader { .. } => true,
        _ => false,
    }
}

/// Converts a Kafka error code to a result.
pub(super) fn check(code: ErrorCode) -> Result<(), ClientError> {
    if code.is_error() { Err(ClientError::Rejected { code, message: None }) } else { Ok(()) }
}

/// Converts a setting to the milliseconds of a Kafka request.
pub(super) fn wire_ms(span: Micros) -> i32 {
    i32::try_from(span / super::MILLISECOND).unwrap_or(i32::MAX)
}
