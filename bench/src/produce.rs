//! Producer tasks. Records are sent on schedule, regardless of earlier responses.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use client::WireProtocol;
use runtime::sync::Notify;
use runtime::{Nanos, TaskClass, World};
use security::stream::Sender;

use crate::packer::Packer;
use crate::payload::KEY_BYTES;
use crate::recorder::Shared as Stream;
use crate::round::RunState;
use crate::template::{Batch, BatchFactory, DueRecords, HeaderFields};
use crate::wire::{self, Connection, Frames, Outgoing, Writer};
use crate::{BenchError, ProducePlan};

/// Maximum number of requests per vectored send.
const GATHER_MAX: usize = 16;

/// How long after the end of the run overdue records may still be sent.
const GRACE: Duration = Duration::from_secs(1);

/// A producer: batches records as they become due and passes the batches to its lanes.
pub(crate) struct Producer {
    pub(crate) plan: Rc<ProducePlan>,
    pub(crate) wire_protocol: WireProtocol,
    pub(crate) round: Rc<RunState>,
    pub(crate) stream: Stream,
    pub(crate) packer: Packer,
    pub(crate) factory: BatchFactory,
    /// Producer id and epoch; -1 without idempotence.
    pub(crate) identity: (i64, i16),
    /// For each partition, the index of the lane connected to its leader.
    pub(crate) lane_of: Vec<usize>,
}

/// A producer's connection to one broker, with its queues of ready and in-flight batches.
struct Lane {
    addr: SocketAddr,
    ready: RefCell<VecDeque<Batch>>,
    in_flight: RefCell<VecDeque<InFlightRequest>>,
    /// Notified when a batch is ready, a response arrives or the lane is closed.
    wake: Notify,
    is_closed: Cell<bool>,
}

/// A request that is waiting for its response.
struct InFlightRequest {
    correlation: u64,
    waits: Vec<DueRecords>,
    records: u64,
}

/// State shared by a producer and its lanes.
struct Shared {
    plan: Rc<ProducePlan>,
    wire_protocol: WireProtocol,
    round: Rc<RunState>,
    stream: Stream,
    world: World,
    /// Notified when a lane has capacity for more batches.
    capacity: Notify,
}

impl Producer {
    /// Spawns the producer's tasks. The run ends when all of them have finished.
    pub(crate) fn start(self, world: &World, connections: Vec<(SocketAddr, Connection)>) {
        let shared = Rc::new(Shared {
            plan: Rc::clone(&self.plan),
            wire_protocol: self.wire_protocol,
            round: Rc::clone(&self.round),
            stream: Rc::clone(&self.stream),
            world: world.clone(),
            capacity: Notify::new(),
        });
        let mut lanes = Vec::with_capacity(connections.len());
        for (addr, connection) in connections {
            let lane = Rc::new(Lane {
                addr,
                ready: RefCell::default(),
                in_flight: RefCell::default(),
                wake: Notify::new(),
                is_closed: Cell::new(false),
            });
            let Connection { sender, frames, writer } = connection;
            shared.round.producing.begin();
            let send = send_all(Rc::clone(&shared), Rc::clone(&lane), (sender, writer));
            world.spawn(TaskClass::Serve, send);
            if shared.plan.acks != 0 {
                shared.round.producing.begin();
                let receive = receive_all(Rc::clone(&shared), Rc::clone(&lane), frames);
                world.spawn(TaskClass::Serve, receive);
            }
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
            _ => (self.plan.in_flight as usize).saturating_sub(lane.in_flight.borrow().len()),
        };
        let batches = requests * self.plan.request_batches as usize;
        batches.saturating_sub(lane.ready.borrow().len())
    }

    fn label(&self, sequence: u32) -> (i64, i16, i32) {
        let (id, epoch) = self.identity;
        if id < 0 { (-1, -1, -1) } else { (id, epoch, sequence.cast_signed()) }
    }
}

async fn send_all(shared: Rc<Shared>, lane: Rc<Lane>, (mut sender, mut writer): (Sender, Writer)) {
    let mut out = Outgoing::default();
    let mut without_acks = Vec::new();
    while !shared.round.is_stopped() {
        let capacity =
            (shared.plan.in_flight as usize).saturating_sub(lane.in_flight.borrow().len());
        for _ in 0..capacity.min(GATHER_MAX) {
            let batches = lane.next_request(shared.plan.request_batches as usize);
            if batches.is_empty() {
                break;
            }
            match writer.produce(shared.plan.acks, &batches, &mut out) {
                Ok(correlation) => {
                    let records = batches.iter().map(|batch| u64::from(batch.records)).sum();
                    let waits = if shared.plan.rate == 0 {
                        // At full speed, a batch becomes due only when it can be sent.
                        let due = shared.world.now();
                        let of_batch = |batch: &Batch| DueRecords { due, records: batch.records };
                        batches.iter().map(of_batch).collect()
                    } else {
                        batches.into_iter().flat_map(|batch| batch.due_times).collect()
                    };
                    let sent = InFlightRequest { correlation, waits, records };
                    if shared.plan.acks == 0 {
                        without_acks.push(sent);
                    } else {
                        lane.in_flight.borrow_mut().push_back(sent);
                    }
                }
                Err(error) => shared.round.fail(error),
            }
        }
        let mut slices = out.slices();
        if slices.is_empty() {
            if lane.is_done() {
                break;
            }
            lane.wake.notified().await;
            continue;
        }
        shared.capacity.notify_one();
        if let Err(error) = sender.send(&mut slices).await {
            shared.round.fail(BenchError::Connection { addr: lane.addr, error });
        }
        out.clear();
        for sent in without_acks.drain(..) {
            shared.record_ack(&sent, shared.world.now());
        }
    }
    sender.end().await;
    shared.round.producing.finish();
}

async fn receive_all(shared: Rc<Shared>, lane: Rc<Lane>, mut frames: Frames) {
    loop {
        let response = match frames.next().await {
            Ok(response) => response,
            Err(error) => {
                // The send task shuts the connection down when it has finished.
                if !lane.is_done() {
                    shared.round.fail(BenchError::Connection { addr: lane.addr, error });
                }
                break;
            }
        };
        let now = shared.world.now();
        let Some(sent) = lane.take_in_flight(response.correlation) else {
            shared.round.fail(BenchError::InvalidResponse("unknown correlation ID".to_owned()));
            break;
        };
        if let Err(error) = wire::check_produced(shared.wire_protocol, &response.bytes) {
            shared.round.fail(error);
            break;
        }
        shared.record_ack(&sent, now);
        lane.wake.notify_one();
        shared.capacity.notify_one();
    }
    lane.wake.notify_one();
    shared.capacity.notify_one();
    // Requests without a response are recorded with their latency so far.
    let now = shared.world.now();
    for sent in lane.in_flight.borrow_mut().drain(..) {
        shared.round.unacknowledged.add(sent.records);
        shared.record_latencies(&sent, now);
    }
    shared.round.producing.finish();
}

impl Shared {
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

    fn take_in_flight(&self, correlation: u64) -> Option<InFlightRequest> {
        let mut in_flight = self.in_flight.borrow_mut();
        let index = in_flight.iter().position(|sent| sent.correlation == correlation)?;
        in_flight.remove(index)
    }

    fn is_done(&self) -> bool {
        self.is_closed.get() && self.ready.borrow().is_empty() && self.in_flight.borrow().is_empty()
    }
}
