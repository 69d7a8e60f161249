//! Producer tasks. Records are sent on schedule, regardless of earlier responses.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use client::{Acks, BatchConnection};
use futures_lite::future::or;
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use runtime::sync::Notify;
use runtime::{Nanos, TaskClass, World};

use crate::packer::Packer;
use crate::payload::KEY_BYTES;
use crate::recorder::Shared as Stream;
use crate::round::RunState;
use crate::template::{Batch, BatchFactory, DueRecords, HeaderFields};
use crate::{BenchError, ProducePlan};

/// How long after the end of the run overdue records may still be sent.
const GRACE: Duration = Duration::from_secs(1);

/// A producer: batches records as they become due and passes the batches to its lanes.
pub(crate) struct Producer {
    pub(crate) plan: Rc<ProducePlan>,
    pub(crate) round: Rc<RunState>,
    pub(crate) stream: Stream,
    pub(crate) packer: Packer,
    pub(crate) factory: BatchFactory,
    /// Producer id and epoch; -1 without idempotence.
    pub(crate) identity: (i64, i16),
    /// For each partition, the index of the lane connected to its leader.
    pub(crate) lane_of: Vec<usize>,
}

/// A producer's connection to one broker, with the batches that are ready for it.
#[derive(Default)]
struct Lane {
    ready: RefCell<VecDeque<Batch>>,
    in_flight: Cell<usize>,
    /// Notified when a batch is ready or the lane is closed.
    wake: Notify,
    is_closed: Cell<bool>,
}

/// A request that is waiting for its response.
struct InFlightRequest {
    waits: Vec<DueRecords>,
    records: u64,
}

/// State shared by a producer and its lanes.
struct Shared {
    plan: Rc<ProducePlan>,
    round: Rc<RunState>,
    stream: Stream,
    world: World,
    /// Notified when a lane has capacity for more batches.
    capacity: Notify,
}

impl Producer {
    /// Spawns the producer's tasks. The run ends when all of them have finished.
    pub(crate) fn start(self, world: &World, connections: Vec<BatchConnection>) {
        let shared = Rc::new(Shared {
            plan: Rc::clone(&self.plan),
            round: Rc::clone(&self.round),
            stream: Rc::clone(&self.stream),
            world: world.clone(),
            capacity: Notify::new(),
        });
        let mut lanes = Vec::with_capacity(connections.len());
        for connection in connections {
            let lane = Rc::new(Lane::default());
            shared.round.producing.begin();
            let send = send_all(Rc::clone(&shared), Rc::clone(&lane), connection);
            world.spawn(TaskClass::Serve, send);
            lanes.push(lane);
        }
        shared.round.producing.begin();
        world.spawn(TaskClass::Serve, self.run(shared, lanes));
    }

    async fn run(mut self, shared: Rc<Shared>, lanes: Vec<Rc<Lane>>) {
        if let Err(error) = self.pack_all(&shared, &lanes).await {
            shared.round.fail(error);
        }
        for lane in &lanes {
            lane.is_closed.set(true);
            lane.wake.notify_one();
        }
        shared.round.producing.finish();
    }

    async fn pack_all(&mut self, shared: &Shared, lanes: &[Rc<Lane>]) -> Result<(), BenchError> {
        let world = &shared.world;
        let end = self.round.window.end;
        let mut closed = Vec::new();
        let mut sequences = vec![0u32; self.lane_of.len()];
        while !self.round.is_stopped() {
            let capacity_freed = shared.capacity.notified();
            let now = world.now();
            let capacity = lanes.iter().map(|lane| self.capacity(lane)).sum();
            let next = self.packer.fill(now, capacity, &mut closed);
            let is_last = now >= end && (!self.packer.is_behind() || now >= end + GRACE);
            if is_last {
                self.packer.flush(&mut closed);
            }
            let now_ms = if closed.is_empty() { 0 } else { world.wall_ms() };
            for (partition, draft) in closed.drain(..) {
                let sequence = &mut sequences[partition as usize];
                let label = HeaderFields { now_ms, producer: self.label(*sequence) };
                *sequence = sequence.wrapping_add(draft.records) & 0x7fff_ffff;
                let batch = self.factory.batch(partition, draft, label)?;
                let lane = &lanes[self.lane_of[partition as usize]];
                lane.ready.borrow_mut().push_back(batch);
                lane.wake.notify_one();
            }
            if is_last {
                break;
            }
            let last = if now < end { end } else { end + GRACE };
            let wait = next.unwrap_or(last).min(last).since(now);
            // A timeout is handled like a notification.
            let _elapsed = world.timeout(wait, capacity_freed).await.is_err();
        }
        let now = world.now();
        let mut stream = self.stream.borrow_mut();
        for due in self.packer.missed() {
            stream.record_latency(due, now, 1);
            self.round.unsent.add(1);
        }
        Ok(())
    }

    /// How many more batches a lane can accept. At a fixed rate, only as many as can be sent
    /// immediately, so that the others keep filling as in any client. At full speed, a few extra
    /// are kept ready.
    fn capacity(&self, lane: &Lane) -> usize {
        let requests = match self.plan.rate {
            0 => 2,
            _ => (self.plan.in_flight as usize).saturating_sub(lane.in_flight.get()),
        };
        let batches = requests * self.plan.request_batches as usize;
        batches.saturating_sub(lane.ready.borrow().len())
    }

    fn label(&self, sequence: u32) -> (i64, i16, i32) {
        let (id, epoch) = self.identity;
        if id < 0 { (-1, -1, -1) } else { (id, epoch, sequence.cast_signed()) }
    }
}

async fn send_all(shared: Rc<Shared>, lane: Rc<Lane>, connection: BatchConnection) {
    let (plan, round) = (&shared.plan, &shared.round);
    let acks = [Acks::None, Acks::Leader].into_iter().find(|it| it.wire() == plan.acks);
    let mut in_flight = FuturesUnordered::new();
    loop {
        if in_flight.is_empty() {
            connection.ready().await;
        }
        while in_flight.len() < plan.in_flight as usize
            && !round.is_stopped()
            && connection.can_send()
        {
            let batches = lane.next_request(plan.request_batches as usize);
            if batches.is_empty() {
                break;
            }
            let sent = shared.request_of(&batches);
            let batches = batches.into_iter().map(|it| (it.partition.cast_signed(), it.bytes));
            match connection.produce(acks.unwrap_or(Acks::All), batches) {
                Ok(response) => in_flight.push(response.map(|outcome| (sent, outcome))),
                Err(error) => round.fail(error.into()),
            }
        }
        lane.in_flight.set(in_flight.len());
        shared.capacity.notify_one();
        let woken = lane.wake.notified().map(|()| None);
        let completed = match in_flight.is_empty() {
            true if !connection.can_send() => continue,
            true if lane.is_closed.get() || round.is_stopped() => break,
            true => woken.await,
            false => or(in_flight.next(), woken).await,
        };
        match completed {
            Some((sent, Ok(()))) => shared.record_ack(&sent, shared.world.now()),
            // A request without a response is recorded with its latency so far.
            Some((sent, Err(error))) => {
                round.fail(error.into());
                round.unacknowledged.add(sent.records);
                shared.record_latencies(&sent, shared.world.now());
            }
            None => {}
        }
    }
    round.producing.finish();
}

impl Shared {
    fn request_of(&self, batches: &[Batch]) -> InFlightRequest {
        let waits = if self.plan.rate == 0 {
            // At full speed, a batch becomes due only when it can be sent.
            let due = self.world.now();
            batches.iter().map(|it| DueRecords { due, records: it.records }).collect()
        } else {
            batches.iter().flat_map(|it| &it.due_times).copied().collect()
        };
        InFlightRequest { waits, records: batches.iter().map(|it| u64::from(it.records)).sum() }
    }

    fn record_ack(&self, sent: &InFlightRequest, now: Nanos) {
        let key_bytes = if self.plan.keys > 0 { KEY_BYTES } else { 0 };
        let record_bytes = u64::from(self.plan.record_bytes) + key_bytes as u64;
        let mut stream = self.stream.borrow_mut();
        stream.record_response(now, sent.records, sent.records * record_bytes);
        drop(stream);
        self.round.acknowledged.add(sent.records);
        self.record_latencies(sent, now);
    }

    fn record_latencies(&self, sent: &InFlightRequest, now: Nanos) {
        let mut stream = self.stream.borrow_mut();
        for wait in &sent.waits {
            stream.record_latency(wait.due, now, wait.records);
        }
    }
}

impl Lane {
    /// Takes the batches for the next request, at most one per partition.
    fn next_request(&self, batches_max: usize) -> Vec<Batch> {
        let mut ready = self.ready.borrow_mut();
        let mut batches: Vec<Batch> = Vec::new();
        while batches.len() < batches_max
            && let Some(next) = ready.front()
            && batches.iter().all(|batch| batch.partition != next.partition)
        {
            batches.extend(ready.pop_front());
        }
        batches
    }
}
