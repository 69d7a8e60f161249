//! A pending response, which is either complete or waiting for the disk.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use crate::partitions::answer::Answer;
use crate::partitions::append::Appending;
use crate::shard::Shard;

/// Encodes the results of a produce in one wire protocol.
pub(crate) trait AppendReply {
    /// Encodes the response. `produce` must be settled.
    fn answer(&self, appending: &Appending) -> Answer;
}

/// The pending response to one request.
pub(crate) enum Pending {
    /// A complete response.
    Ready(Answer),
    /// A produce whose batches have offsets but are not durable yet. Boxed because this enum is
    /// moved about a dozen times per request.
    Append { appending: Box<Appending>, reply: Box<dyn AppendReply> },
    /// Any other request whose order is fixed but whose response is not complete yet.
    Later(Later),
}

/// A response that a future is still computing.
pub(crate) struct Later {
    making: Pin<Box<dyn Future<Output = Answer>>>,
    made: Option<Answer>,
    /// The memory held meanwhile, in bytes.
    bytes: usize,
}

impl Later {
    /// Starts `future` by polling it once. Its code up to the first await runs before this returns,
    /// which preserves the order of requests.
    pub(crate) fn begin(making: impl Future<Output = Answer> + 'static, bytes: usize) -> Self {
        let mut later = Self { making: Box::pin(making), made: None, bytes };
        later.is_made();
        later
    }

    fn is_made(&mut self) -> bool {
        // A no-op waker is enough: the task that awaits the response polls again with its own.
        let mut nobody = Context::from_waker(Waker::noop());
        if self.made.is_none()
            && let Poll::Ready(answer) = self.making.as_mut().poll(&mut nobody)
        {
            self.made = Some(answer);
        }
        self.made.is_some()
    }
}

impl Pending {
    /// The memory held by this response, as far as it is known, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Ready(answer) => answer.bytes(),
            Self::Append { .. } => 256,
            Self::Later(later) => later.bytes,
        }
    }

    /// Returns true if the response is available without waiting.
    pub(crate) fn is_ready(&mut self, shard: &Shard) -> bool {
        match self {
            Self::Ready(_) => true,
            Self::Append { appending, .. } => appending.is_settled(shard),
            Self::Later(later) => later.is_made(),
        }
    }

    /// Waits for the response and returns it.
    pub(crate) async fn settle(self, shard: &Rc<Shard>) -> Answer {
        match self {
            Self::Ready(answer) => answer,
            Self::Append { mut appending, reply } => {
                appending.settle(shard).await;
                reply.answer(&appending)
            }
            Self::Later(Later { making, made, .. }) => match made {
                Some(answer) => answer,
                None => making.await,
            },
        }
    }
}
