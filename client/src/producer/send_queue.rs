//! A per-broker queue that groups batches into produce requests and sends them in order, pipelined.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use runtime::sync::Notify;
use runtime::{Nanos, TaskClass};

use super::Shared;
use crate::accumulator::{BatchId, BatchResponse, Delivered, SlotId};
use crate::call::{ProducePart, ProduceResult};
use crate::config::Acks;
use crate::error::{ChannelError, ClientError};
use crate::view::TopicRef;

/// Maximum number of batches per request; brokers have a limit too.
const PARTS_MAX: usize = 1_024;

/// How long a leader may be unreachable before a warning is logged; long enough for a restart.
const WARN_AFTER: Duration = Duration::from_secs(3);
/// How long batches wait for a connection before their leader is looked up again.
const REROUTE_AFTER: Duration = Duration::from_secs(3);

/// A batch waiting to be sent to the broker.
pub(super) struct QueuedBatch {
    pub(super) slot: SlotId,
    pub(super) batch: BatchId,
    pub(super) topic: Rc<TopicRef>,
    pub(super) partition: i32,
    pub(super) bytes: Bytes,
}

/// The batches waiting to be sent to one broker.
pub(super) struct SendQueue {
    broker: i32,
    queue: RefCell<VecDeque<QueuedBatch>>,
    wake: Notify,
    is_closed: Cell<bool>,
    /// When the broker became unreachable, and whether a warning has been logged.
    unreachable_since: Cell<Option<(Nanos, bool)>>,
}

impl SendQueue {
    pub(super) fn start(shared: &Rc<Shared>, broker: i32) -> Rc<Self> {
        let send_queue = Rc::new(Self {
            broker,
            queue: RefCell::default(),
            wake: Notify::new(),
            is_closed: Cell::new(false),
            unreachable_since: Cell::new(None),
        });
        let task = Rc::clone(&send_queue).run(Rc::downgrade(shared));
        shared.world().spawn(TaskClass::Serve, task);
        send_queue
    }

    pub(super) fn push(&self, queued: QueuedBatch) {
        self.queue.borrow_mut().push_back(queued);
        self.wake.notify_one();
    }

    pub(super) fn close(&self) {
        self.is_closed.set(true);
        self.wake.notify_one();
    }

    async fn run(self: Rc<Self>, shared: Weak<Shared>) {
        loop {
            if self.queue.borrow().is_empty() {
                if self.is_closed.get() {
                    return;
                }
                self.wake.notified().await;
                continue;
            }
            let Some(shared) = shared.upgrade() else { return };
            self.send_all(&shared).await;
        }
    }

    /// Sends all queued batches in order.
    async fn send_all(&self, shared: &Rc<Shared>) {
        let mut connecting = std::pin::pin!(shared.cluster.peer(self.broker));
        let connected = loop {
            // A broker that hangs loses its leaderships long before the handshake times out.
            match shared.world().timeout(REROUTE_AFTER, &mut connecting).await {
                Ok(connected) => break connected,
                Err(_elapsed) => self.return_unsent(shared),
            }
        };
        let peer = match connected {
            Ok(peer) => {
                self.unreachable_since.set(None);
                peer
            }
            Err(error) => {
                self.log_unreachable(shared, &error);
                self.return_unsent(shared);
                return;
            }
        };
        while !self.queue.borrow().is_empty() {
            let admission = peer.admit().await;
            // Build the request only after admission, so that it includes batches queued during the
            // wait.
            let request = self.next_request(shared.config.request_bytes);
            let parts: Vec<ProducePart> = request.iter().map(QueuedBatch::part).collect();
            let writer = shared.transactions.as_ref().and_then(|it| it.id.writer());
            let options = (shared.config.acks, writer.as_ref());
            match peer.submit_produce(admission, options, &parts) {
                Ok(pending) => {
                    let shared = Rc::clone(shared);
                    let peer = peer.clone();
                    shared.world().clone().spawn(TaskClass::Serve, async move {
                        let outcome = peer.await_produce(pending, &parts).await;
                        complete_request(&shared, &request, outcome);
                    });
                }
                Err(error) => {
                    tracing::debug!(broker = self.broker, %error, "a produce request was not sent");
                    for queued in request {
                        shared.on_response(queued.slot, queued.batch, BatchResponse::NotSent);
                    }
                    self.return_unsent(shared);
                    return;
                }
            }
        }
    }

    /// Logs an unreachable leader. Retries can last minutes, so warn once to explain the delay.
    fn log_unreachable(&self, shared: &Shared, error: &ClientError) {
        let (now, broker) = (shared.world().now(), self.broker);
        let (since, has_warned) = self.unreachable_since.get().unwrap_or((now, false));
        let should_warn = !has_warned && now.since(since) >= WARN_AFTER;
        if should_warn {
            tracing::warn!(broker, %error, "records wait for a leader that cannot be reached");
        } else {
            tracing::debug!(broker, %error, "the leader cannot be reached");
        }
        self.unreachable_since.set(Some((since, has_warned || should_warn)));
    }

    /// Removes the batches for one request from the front of the queue: at most one per partition,
    /// as the protocol requires, and at most `bytes_max` unless a single batch is larger.
    fn next_request(&self, bytes_max: usize) -> Vec<QueuedBatch> {
        let mut queue = self.queue.borrow_mut();
        let mut request = Vec::new();
        let mut taken = BTreeSet::new();
        let mut bytes = 0;
        while let Some(next) = queue.front() {
            let fits = request.is_empty()
                || (bytes + next.bytes.len() <= bytes_max && request.len() < PARTS_MAX);
            if !fits || !taken.insert(next.slot) {
                break;
            }
            bytes += next.bytes.len();
            request.extend(queue.pop_front());
        }
        request
    }

    fn return_unsent(&self, shared: &Rc<Shared>) {
        // Empty the queue first, because handling a result may queue another batch.
        let batches = std::mem::take(&mut *self.queue.borrow_mut());
        for queued in batches {
            shared.on_response(queued.slot, queued.batch, BatchResponse::NotSent);
        }
    }
}

impl QueuedBatch {
    fn part(&self) -> ProducePart {
        ProducePart {
            topic: Rc::clone(&self.topic),
            partition: self.partition,
            batch: self.bytes.clone(),
        }
    }
}

/// Passes the results of a produce request to the accumulator.
fn complete_request(
    shared: &Rc<Shared>,
    request: &[QueuedBatch],
    outcome: Result<Vec<Option<ProduceResult>>, ChannelError>,
) {
    let acks = shared.config.acks;
    let outcomes = outcome.map_err(|error| {
        tracing::debug!(%error, "a produce request got no response");
    });
    for (index, queued) in request.iter().enumerate() {
        let response = match &outcomes {
            Ok(outcomes) => batch_response(outcomes[index].as_ref(), acks),
            Err(()) => BatchResponse::Lost,
        };
        shared.on_response(queued.slot, queued.batch, response);
    }
}

fn batch_response(produced: Option<&ProduceResult>, acks: Acks) -> BatchResponse {
    let known = |number: i64| Some(number).filter(|number| *number >= 0);
    match produced {
        None if acks == Acks::None => {
            BatchResponse::Appended(Delivered { base_offset: None, log_append_time_ms: None })
        }
        // The response has no entry for this batch.
        None => BatchResponse::Lost,
        Some(produced) if produced.error.is_error() => {
            BatchResponse::Rejected(produced.error, produced.message.clone())
        }
        Some(produced) => BatchResponse::Appended(Delivered {
            base_offset: known(produced.base_offset),
            log_append_time_ms: known(produced.log_append_time_ms),
        }),
    }
}
