//! The producer's background task: performs the accumulator's actions and feeds the results back.

use std::rc::Rc;
use std::time::Duration;

use protocol::ErrorCode;
use runtime::{Nanos, TaskClass};

use super::Shared;
use super::receipt::Completion;
use super::send_queue::{QueuedBatch, SendQueue};
use crate::accumulator::{Action, BatchId, BatchResponse, SlotId};
use crate::cluster::MissingTopic;
use crate::error::{ClientError, SendError};

/// An older topic id may have another name by now. Brokers detect that only for this long.
const TOPIC_ID_AGE_MAX: Duration = Duration::from_secs(600);

impl Shared {
    /// Drives the accumulator until the producer is closed and all records are complete.
    pub(super) async fn run(self: Rc<Self>) {
        let mut actions = Vec::new();
        loop {
            let wake_at = {
                let mut accumulator = self.accumulator.borrow_mut();
                accumulator.poll(self.world().now().get(), &mut actions);
                accumulator.wake_at()
            };
            self.perform(&mut actions);
            let (is_idle, needs_identity) = {
                let accumulator = self.accumulator.borrow();
                (accumulator.oldest().is_none(), accumulator.needs_identity())
            };
            if is_idle && self.is_closing.get() {
                break;
            }
            if needs_identity && !is_idle {
                self.request_producer_id();
            }
            let woken = self.wake.notified();
            match wake_at.map(|at| Nanos::new(at).since(self.world().now())) {
                Some(pause) => {
                    // A timeout and a wake-up are handled the same way.
                    let _elapsed = self.world().timeout(pause, woken).await.is_err();
                }
                None => woken.await,
            }
        }
        for send_queue in std::mem::take(&mut *self.send_queues.borrow_mut()).into_values() {
            send_queue.close();
        }
        self.has_ended.set(true);
        self.ended.notify_all();
        self.progress.notify_all();
    }

    /// Performs the accumulator's actions.
    fn perform(self: &Rc<Self>, actions: &mut Vec<Action<Rc<Completion>>>) {
        let (mut has_progress, mut has_failed) = (false, false);
        for action in actions.drain(..) {
            match action {
                Action::Done { completion, first, count, outcome } => {
                    if let (Some(transactions), Err(reason)) = (&self.transactions, &outcome) {
                        transactions.fail(reason);
                        has_failed = true;
                    }
                    completion.complete(first, count, outcome);
                    has_progress = true;
                }
                Action::Refresh { slot } => self.refresh(slot),
                Action::Send { slot, batch, bytes } => self.dispatch(slot, batch, bytes),
            }
        }
        if has_failed {
            self.abort_pending();
        }
        if has_progress {
            self.progress.notify_all();
        }
    }

    /// Queues a batch for its partition's leader.
    pub(super) fn dispatch(self: &Rc<Self>, slot: SlotId, batch: BatchId, bytes: bytes::Bytes) {
        if let Some(transactions) = &self.transactions {
            transactions.mark_sent();
        }
        let partition = self.partitions.borrow()[slot.index()].clone();
        let view = self.cluster.recent_topic(&partition.topic, TOPIC_ID_AGE_MAX);
        if self.cluster.fresh_topic(&partition.topic).is_none() {
            self.refresh(slot);
        }
        let found = view.as_ref().and_then(|view| {
            let leader = view.partition(partition.index)?.leader?;
            Some((Rc::clone(&view.topic), leader))
        });
        let Some((topic, leader)) = found else {
            self.on_response(slot, batch, BatchResponse::NotSent);
            return;
        };
        if !self.ensure_partition_added(slot, batch, &bytes) {
            return;
        }
        let queued = QueuedBatch { slot, batch, topic, partition: partition.index, bytes };
        self.send_queue(leader).push(queued);
    }

    fn send_queue(self: &Rc<Self>, broker: i32) -> Rc<SendQueue> {
        let mut send_queues = self.send_queues.borrow_mut();
        let send_queue =
            send_queues.entry(broker).or_insert_with(|| SendQueue::start(self, broker));
        Rc::clone(send_queue)
    }

    /// Passes a batch's result to the accumulator and performs the resulting actions.
    pub(super) fn on_response(
        self: &Rc<Self>,
        slot: SlotId,
        batch: BatchId,
        on_response: BatchResponse,
    ) {
        if matches!(on_response, BatchResponse::Rejected(ErrorCode::LeaderNotAvailable, _)) {
            // The id may have another name now, and the broker rejects it only for a second.
            self.cluster.forget_topic(&self.partitions.borrow()[slot.index()].topic);
        }
        let mut actions = Vec::new();
        let now = self.world().now().get();
        self.accumulator.borrow_mut().on_response(now, slot, (batch, on_response), &mut actions);
        self.perform(&mut actions);
        self.wake.notify_one();
    }

    /// Refreshes the metadata of the slot's topic, unless a refresh is already running.
    fn refresh(self: &Rc<Self>, slot: SlotId) {
        let name = Rc::clone(&self.partitions.borrow()[slot.index()].topic);
        if !self.refreshing.borrow_mut().insert(Rc::clone(&name)) {
            return;
        }
        self.cluster.invalidate_topic(&name);
        let shared = Rc::clone(self);
        self.world().spawn(TaskClass::Serve, async move {
            match shared.cluster.find_topic(&name, MissingTopic::Fail).await {
                Ok(view) => drop(shared.register_topic(view)),
                Err(error) => tracing::debug!(topic = &*name, %error, "cannot look up the leader"),
            }
            shared.refreshing.borrow_mut().remove(&name);
            shared.wake.notify_one();
        });
    }

    fn request_producer_id(self: &Rc<Self>) {
        if self.is_requesting_producer_id.replace(true) {
            return;
        }
        let shared = Rc::clone(self);
        self.world().spawn(TaskClass::Serve, async move {
            let identity = match shared.cluster.any_peer().await {
                Ok(peer) => peer.init_producer().await,
                Err(error) => Err(error),
            };
            match identity {
                Ok(identity) => shared.accumulator.borrow_mut().set_identity(identity),
                Err(ClientError::Rejected { code, message }) if !code.retriable() => {
                    let error = ClientError::Rejected { code, message };
                    let mut actions = Vec::new();
                    let reason = SendError::Cluster(error.clone());
                    shared.accumulator.borrow_mut().fail_all(&reason, &mut actions);
                    *shared.init_error.borrow_mut() = Some(error);
                    shared.perform(&mut actions);
                }
                Err(error) => {
                    tracing::debug!(%error, "InitProducerId failed; retrying");
                    shared.world().sleep(shared.config.retry_backoff).await;
                }
            }
            shared.is_requesting_producer_id.set(false);
            shared.wake.notify_one();
        });
    }
}
