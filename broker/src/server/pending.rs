//! A pending response, which is either complete or waiting for the disk.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use crate::partitions::append::PendingProduce;
use crate::partitions::response::EncodedResponse;
use crate::server::connection::Connection;
use crate::server::connection::tracer::{Position, Tracer};
use crate::shard::Shard;

/// Encodes the results of a produce in one wire protocol.
pub(crate) trait AppendReply {
    /// Encodes the response. `produce` must be settled.
    fn encode_response(&self, produce: &PendingProduce) -> EncodedResponse;
}

/// The pending response to one request.
pub(crate) enum PendingResponse {
    /// A complete response.
    Ready(EncodedResponse),
    /// A produce whose batches have offsets but are not durable yet. Boxed because this enum is
    /// moved about a dozen times per request.
    Append { produce: Box<PendingProduce>, reply: Box<dyn AppendReply> },
    /// Any other request whose order is fixed but whose response is not complete yet.
    Deferred(DeferredResponse),
}

/// A response that a future is still computing.
pub(crate) struct DeferredResponse {
    future: Pin<Box<dyn Future<Output = EncodedResponse>>>,
    output: Option<EncodedResponse>,
    /// The memory held meanwhile, in bytes.
    bytes: usize,
}

impl DeferredResponse {
    /// Starts `future` by polling it once. Its code up to the first await runs before this returns,
    /// which preserves the order of requests.
    pub(crate) fn begin(
        future: impl Future<Output = EncodedResponse> + 'static,
        bytes: usize,
    ) -> Self {
        let mut deferred = Self { future: Box::pin(future), output: None, bytes };
        deferred.poll_ready();
        deferred
    }

    fn poll_ready(&mut self) -> bool {
        // A no-op waker is enough: the task that awaits the response polls again with its own.
        let mut context = Context::from_waker(Waker::noop());
        if self.output.is_none()
            && let Poll::Ready(response) = self.future.as_mut().poll(&mut context)
        {
            self.output = Some(response);
        }
        self.output.is_some()
    }
}

impl PendingResponse {
    /// The memory held by this response, as far as it is known, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Ready(response) => response.bytes(),
            Self::Append { produce, .. } => 256 + produce.queued_bytes(),
            Self::Deferred(deferred) => deferred.bytes,
        }
    }

    /// Returns true if the response is available without waiting. `at` selects its trace.
    pub(crate) fn is_ready(&mut self, shard: &Shard, tracer: &Tracer, at: Position) -> bool {
        match self {
            Self::Ready(_) => true,
            Self::Append { produce, .. } => produce.is_settled(shard),
            Self::Deferred(deferred) => tracer.poll(shard, at, || deferred.poll_ready()),
        }
    }

    /// Waits for the response and returns it. `at` selects its trace.
    pub(crate) async fn settle(self, connection: &Connection, at: Position) -> EncodedResponse {
        let Connection { shard, tracer, .. } = connection;
        match self {
            Self::Ready(response) => response,
            Self::Append { mut produce, reply } => {
                produce.settle(shard).await;
                connection.charge_deferred_time(&produce);
                tracer.update(at, |trace| produce.add_to(trace));
                reply.encode_response(&produce)
            }
            Self::Deferred(DeferredResponse { mut future, output, .. }) => {
                let traced = poll_fn(|cx| tracer.poll(shard, at, || future.as_mut().poll(cx)));
                let response = match output {
                    Some(response) => response,
                    None => traced.await,
                };
                tracer.on_complete(shard, at);
                response
            }
        }
    }
}
