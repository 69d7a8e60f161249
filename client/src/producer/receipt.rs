//! Receipts: futures that resolve to a record's delivery result.

use std::cell::{OnceCell, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use crate::accumulator::Delivered;
use crate::error::SendError;

/// Where a record was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    /// The topic name.
    pub topic: Rc<str>,
    /// The partition index.
    pub partition: i32,
    /// The record's offset. `None` with acks=0, or for a retried batch whose original offset the
    /// broker no longer has.
    pub offset: Option<i64>,
    /// The timestamp in Unix milliseconds: the broker's if the topic uses `LogAppendTime`,
    /// otherwise the record's.
    pub timestamp_ms: i64,
}

/// A future that resolves to a record's [`Delivery`] or [`SendError`]. Dropping it does not cancel
/// the delivery.
#[must_use = "delivery errors are reported only through the receipt: await it, or drop it on purpose"]
pub struct Receipt {
    completion: Rc<Completion>,
    index: u32,
    timestamp_ms: i64,
}

impl Receipt {
    pub(super) fn new(completion: Rc<Completion>, index: u32, timestamp_ms: i64) -> Self {
        Self { completion, index, timestamp_ms }
    }

    /// Returns the result without waiting, or `None` if the record is still pending.
    pub fn outcome(&self) -> Option<Result<Delivery, SendError>> {
        let parts = self.completion.parts.borrow();
        let part = parts.iter().find(|part| (part.first..part.end).contains(&self.index))?;
        let delivered = match &part.outcome {
            Ok(delivered) => delivered,
            Err(error) => return Some(Err(error.clone())),
        };
        let (topic, partition) =
            self.completion.topic_partition.get().cloned().unwrap_or(("".into(), -1));
        let offset = delivered.base_offset.map(|base| base + i64::from(self.index - part.first));
        let timestamp_ms = delivered.log_append_time_ms.unwrap_or(self.timestamp_ms);
        Some(Ok(Delivery { topic, partition, offset, timestamp_ms }))
    }
}

impl Future for Receipt {
    type Output = Result<Delivery, SendError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(outcome) = self.outcome() {
            return Poll::Ready(outcome);
        }
        let mut wakers = self.completion.wakers.borrow_mut();
        if !wakers.iter().any(|waker| waker.will_wake(context.waker())) {
            wakers.push(context.waker().clone());
        }
        Poll::Pending
    }
}

/// The results and wakers shared by the receipts of one batch.
#[derive(Debug, Default)]
pub(super) struct Completion {
    topic_partition: OnceCell<(Rc<str>, i32)>,
    /// One result per range of records; more than one only if the batch was split.
    parts: RefCell<Vec<Part>>,
    wakers: RefCell<Vec<Waker>>,
}

#[derive(Debug)]
struct Part {
    first: u32,
    end: u32,
    outcome: Result<Delivered, SendError>,
}

impl Completion {
    /// Records the batch's topic and partition.
    pub(super) fn set_partition(&self, topic: &Rc<str>, partition: i32) {
        self.topic_partition.get_or_init(|| (Rc::clone(topic), partition));
    }

    /// Stores the result of records `first..first + count` and wakes their receipts.
    pub(super) fn complete(&self, first: u32, count: u32, outcome: Result<Delivered, SendError>) {
        self.parts.borrow_mut().push(Part { first, end: first + count, outcome });
        let wakers = std::mem::take(&mut *self.wakers.borrow_mut());
        wakers.into_iter().for_each(Waker::wake);
    }
}
