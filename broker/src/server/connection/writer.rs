//! A connection's writer task: sends the responses in request order.

use std::rc::Rc;

use runtime::Nanos;
use runtime::recorder::Span;
use security::stream::Sender;

use super::tracer::Position;
use super::{Connection, QueuedResponse};
use crate::partitions::response::EncodedResponse;
use crate::server::pending::PendingResponse;
use crate::shard::latency::trace::ApiId;

/// Maximum number of responses, and of their bytes, sent with one system call.
const GATHER_RESPONSES: usize = 64;
const GATHER_BYTES: usize = 1 << 20;
/// While a connection counts against `response-memory-bytes`, it reports its progress after sending
/// this many bytes.
const PROGRESS_BYTES: usize = 512 << 10;

/// A response being sent.
struct OutgoingResponse {
    response: EncodedResponse,
    bytes: usize,
    counted_bytes: usize,
    is_commit: bool,
}

impl Connection {
    pub(super) async fn write_all(self: Rc<Self>, mut sender: Sender) {
        let mut ready = Vec::with_capacity(GATHER_RESPONSES);
        while let Some(queued) = self.next_queued().await {
            let bytes = self.gather(queued, &mut ready).await;
            let began = self.shard.world.now();
            let responses = ready.iter().map(|sent| &sent.response);
            let sent = if bytes > PROGRESS_BYTES && self.registration.has_unsent() {
                let progress = || self.registration.on_progress(0, self.shard.world.now());
                let chunks = EncodedResponse::send_in_chunks(
                    &mut sender,
                    responses,
                    PROGRESS_BYTES,
                    progress,
                );
                Box::pin(chunks).await
            } else {
                EncodedResponse::send_all(&mut sender, responses).await
            };
            match sent {
                Ok(count) => self.registration.on_sent(count),
                Err(error) => {
                    self.registration.on_lost(self.peer, &error);
                    break;
                }
            }
            self.on_sent(&mut ready, began, bytes);
        }
        self.sending.set(false);
        self.queued.borrow_mut().clear();
        self.changed.notify_all();
        // franz-go interprets a clean close before the first real response as missing
        // authentication and fails all buffered records. After a TCP reset it tries another broker
        // instead.
        let is_unavailable = self.shard.is_stopping() || self.shard.view.is_isolated();
        match self.is_unused.get() && is_unavailable {
            true => sender.reset(),
            false => sender.end().await,
        }
    }

    /// Returns the oldest pending response, or `None` once the reader has exited and the queue is
    /// empty.
    async fn next_queued(&self) -> Option<QueuedResponse> {
        loop {
            if let Some(queued) = self.queued.borrow_mut().pop_front() {
                return Some(queued);
            }
            if !self.reading.get() {
                return None;
            }
            self.changed.notified().await;
        }
    }

    /// Waits for the `first` response, then adds the following ones that are already complete.
    /// Returns their size in bytes.
    async fn gather(&self, first: QueuedResponse, ready: &mut Vec<OutgoingResponse>) -> usize {
        let mut bytes = 0;
        let mut next = Some(first);
        while let Some(queued) = next.take() {
            let QueuedResponse { pending, bytes: queued_bytes, counted_bytes } = queued;
            let is_commit = matches!(pending, PendingResponse::Deferred(_));
            let response = pending.settle(self, Position::Pending(ready.len())).await;
            bytes += response.bytes();
            ready.push(OutgoingResponse {
                response,
                bytes: queued_bytes,
                counted_bytes,
                is_commit,
            });
            if ready.len() < GATHER_RESPONSES && bytes < GATHER_BYTES {
                let mut queue = self.queued.borrow_mut();
                let at = Position::Pending(ready.len());
                if queue
                    .front_mut()
                    .is_some_and(|queued| queued.pending.is_ready(&self.shard, &self.tracer, at))
                {
                    next = queue.pop_front();
                }
            }
        }
        bytes
    }

    /// Completes the traces of the sent responses and wakes the reader.
    fn on_sent(&self, ready: &mut Vec<OutgoingResponse>, began: Nanos, bytes: usize) {
        let now = self.shard.world.now();
        self.tracer.on_sent(&self.shard, ready.len(), Span::new(began, now), bytes, |trace| {
            match trace.api {
                ApiId::PRODUCE => self.stats().produce_times.add(now.since(trace.start)),
                ApiId::FETCH => self.stats().fetch_times.add(now.since(trace.start)),
                _ => {}
            }
        });
        let mut counted_bytes = 0;
        for sent in ready.drain(..) {
            counted_bytes += sent.counted_bytes;
            debug_assert!(
                self.queued_bytes.get() >= sent.bytes,
                "more response bytes were sent than were queued"
            );
            self.queued_bytes.set(self.queued_bytes.get() - sent.bytes);
            self.commits.set(self.commits.get() - usize::from(sent.is_commit));
        }
        self.registration.on_progress(counted_bytes, now);
        self.registration.touch(now);
        self.changed.notify_all();
    }
}
