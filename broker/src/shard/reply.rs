//! The typed result of a cross-shard call.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use runtime::sync::{OneshotReceiver, oneshot};
use runtime::{TaskClass, World};

use super::ShardGone;

/// Resolves to the result of [`Shard::send`](super::Shard::send), or to [`ShardGone`].
pub(crate) struct CrossShardReply<T> {
    /// The mesh carries one message type, so the result travels without its type.
    receiver: OneshotReceiver<Box<dyn Any + Send>>,
    result: PhantomData<fn() -> T>,
}

impl<T: 'static> CrossShardReply<T> {
    /// `receiver` must receive a `T`.
    pub(super) fn new(receiver: OneshotReceiver<Box<dyn Any + Send>>) -> Self {
        Self { receiver, result: PhantomData }
    }

    /// Runs `work` as a task of this shard, for a caller that also waits for other shards.
    pub(crate) fn of_task(world: &World, work: impl Future<Output = T> + 'static) -> Self
    where
        T: Send,
    {
        let (sender, receiver) = oneshot::<Box<dyn Any + Send>>();
        // The caller may have stopped waiting; the result is then dropped.
        world.spawn(TaskClass::Serve, async move { drop(sender.send(Box::new(work.await))) });
        Self::new(receiver)
    }

    /// Takes the result if it has arrived.
    pub(crate) fn try_take(&mut self) -> Option<T> {
        self.receiver.try_take().map(Self::unbox)
    }

    fn unbox(value: Box<dyn Any + Send>) -> T {
        *value.downcast().expect("a call's token is used only for that call's result")
    }
}

impl<T: 'static> Future for CrossShardReply<T> {
    type Output = Result<T, ShardGone>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.receiver).poll(context).map_ok(Self::unbox).map_err(|_closed| ShardGone)
    }
}
