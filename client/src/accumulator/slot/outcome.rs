//! Handles the results of sent batches: completion, retry, split or failure.

use super::super::response::{Decision, QueuePosition, Retry, decide};
use super::super::{Action, BatchId, BatchResponse, Delivered, Nanos, Shared};
use super::{Batch, Recovery, Slot, sequence_after};
use crate::error::SendError;

impl<C> Batch<C> {
    /// The error for a batch that may have been written, with the broker's last error as the cause.
    fn uncertain_error(&self) -> SendError {
        let (last, message) = self.last_error.clone().unzip();
        SendError::Uncertain { last, message: message.flatten() }
    }
}

impl<C: Clone + Default> Slot<C> {
    /// Handles the result of an in-flight batch.
    pub(in super::super) fn on_response(
        &mut self,
        now: Nanos,
        batch: BatchId,
        response: BatchResponse,
        shared: &mut Shared,
        actions: &mut Vec<Action<C>>,
    ) {
        let Some(index) =
            self.queue.iter().position(|queued| queued.id == batch && queued.in_flight)
        else {
            return; // The batch has already failed.
        };
        self.in_flight -= 1;
        let queued = &mut self.queue[index];
        let position = match (self.has_sequence_gap, queued.was_first) {
            (true, _) => QueuePosition::AfterGap,
            (false, true) => QueuePosition::First,
            (false, false) => QueuePosition::Later,
        };
        queued.in_flight = false;
        let decision = match (decide(&response, position, queued.built.count() > 1), &response) {
            // A transactional producer cannot bump its own epoch; the transaction coordinator
            // assigns it.
            (Decision::BumpEpoch, BatchResponse::Rejected(code, _))
                if shared.policy.draft.transactional =>
            {
                Decision::Fail(*code)
            }
            (decision, _) => decision,
        };
        if let BatchResponse::Rejected(code, message) = response {
            queued.last_error = Some((code, message));
        }
        match decision {
            Decision::Deliver(delivered) => {
                self.attempts = 0;
                for older in self.queue.iter_mut().take(index) {
                    older.overtaken_by += 1;
                }
                self.finish(index, Ok(delivered), shared, actions);
            }
            Decision::Retry(retry) => self.retry(now, index, retry, shared, actions),
            Decision::BumpEpoch => {
                self.has_sequence_gap = true;
                self.retry(now, index, Retry::WITH_BACKOFF, shared, actions);
            }
            Decision::Split => self.split(now, index, shared),
            Decision::Fail(code) => {
                let queued = &mut self.queue[index];
                let message = queued.last_error.take().and_then(|(_, message)| message);
                // An earlier attempt may have written the batch, even though this one was rejected.
                let reason = match queued.is_uncertain {
                    true => SendError::Uncertain { last: Some(code), message },
                    false => SendError::Rejected { code, message },
                };
                self.fail_batch(now, index, reason, shared, actions);
            }
        }
    }

    /// Fails all batches with `reason`, or as uncertain if they may have been written.
    pub(in super::super) fn fail_all(
        &mut self,
        reason: &SendError,
        shared: &mut Shared,
        actions: &mut Vec<Action<C>>,
    ) {
        self.close_open(shared);
        while !self.queue.is_empty() {
            let uncertain = self.queue[0].in_flight || self.queue[0].is_uncertain;
            let outcome = if uncertain { self.queue[0].uncertain_error() } else { reason.clone() };
            self.finish(0, Err(outcome), shared, actions);
        }
        self.in_flight = 0;
    }

    fn retry(
        &mut self,
        now: Nanos,
        index: usize,
        retry: Retry,
        shared: &mut Shared,
        actions: &mut Vec<Action<C>>,
    ) {
        self.queue[index].is_uncertain |= retry.is_uncertain;
        if retry.must_refresh {
            actions.push(Action::Refresh { slot: self.id });
        }
        let recovery = self.recover(now);
        if !retry.at_once && !recovery.has_backoff {
            self.attempts = self.attempts.saturating_add(1);
            let not_before = now.saturating_add(shared.backoff(self.attempts));
            self.recovering = Some(Recovery { not_before, has_backoff: true });
        }
    }

    /// Stops sending until all in-flight batches have a result.
    fn recover(&mut self, now: Nanos) -> Recovery {
        *self.recovering.get_or_insert(Recovery { not_before: now, has_backoff: false })
    }

    fn split(&mut self, now: Nanos, index: usize, shared: &mut Shared) {
        let batch = self.queue.remove(index).expect("the index was just found");
        shared.used_bytes -= batch.charged_bytes;
        let mut first = batch.first;
        let mut sequence = batch.sequence;
        for (nth, mut built) in batch.built.split(&shared.policy.draft).into_iter().enumerate() {
            if let (Some(sequence), Some(identity)) = (sequence, self.identity) {
                built.stamp(identity, sequence);
            }
            let count = built.count();
            let charged_bytes = built.len();
            shared.used_bytes += charged_bytes;
            shared.begin(batch.origin);
            let half = Batch {
                id: shared.new_batch(),
                built,
                completion: batch.completion.clone(),
                first,
                sequence,
                charged_bytes,
                in_flight: false,
                last_error: batch.last_error.clone(),
                ..batch
            };
            self.queue.insert(index + nth, half);
            first += count;
            sequence = sequence.map(|base| sequence_after(base, count));
        }
        shared.end(batch.origin);
        self.recover(now);
    }

    fn fail_batch(
        &mut self,
        now: Nanos,
        index: usize,
        reason: SendError,
        shared: &mut Shared,
        actions: &mut Vec<Action<C>>,
    ) {
        if self.queue[index].sequence.is_some() {
            self.has_sequence_gap = true;
            self.recover(now);
        }
        shared.is_aborting |= shared.policy.draft.transactional;
        self.finish(index, Err(reason), shared, actions);
    }

    /// Fails all batches that are not in flight, because their transaction will be aborted.
    pub(super) fn drop_waiting(&mut self, shared: &mut Shared, actions: &mut Vec<Action<C>>) {
        self.close_open(shared);
        let mut index = 0;
        while let Some(batch) = self.queue.get(index) {
            if batch.in_flight {
                index += 1;
                continue;
            }
            let reason =
                if batch.is_uncertain { batch.uncertain_error() } else { SendError::Aborted };
            self.finish(index, Err(reason), shared, actions);
        }
    }

    /// Fails queued batches whose delivery timeout has elapsed. In-flight batches are bounded by
    /// the request timeout instead.
    pub(super) fn expire(&mut self, now: Nanos, shared: &mut Shared, actions: &mut Vec<Action<C>>) {
        let timeout = shared.policy.delivery_timeout;
        if self.open.as_ref().is_some_and(|open| now >= open.since.saturating_add(timeout)) {
            self.close_open(shared);
        }
        let mut index = 0;
        while let Some(batch) = self.queue.get_mut(index) {
            if batch.in_flight {
                index += 1;
                continue;
            }
            if now < batch.since.saturating_add(timeout) {
                break;
            }
            let reason = match batch.last_error.clone() {
                _ if batch.is_uncertain => batch.uncertain_error(),
                Some((code, message)) => SendError::Expired { last: Some(code), message },
                None => SendError::Expired { last: None, message: None },
            };
            self.fail_batch(now, index, reason, shared, actions);
        }
    }

    /// Restarts sequence numbers under a new epoch after a gap. Nothing may be in flight.
    pub(super) fn reset_sequences(&mut self, shared: &mut Shared, actions: &mut Vec<Action<C>>) {
        self.has_sequence_gap = false;
        let mut index = 0;
        while let Some(batch) = self.queue.get_mut(index) {
            batch.overtaken_by = 0;
            if batch.sequence.take().is_some() && batch.is_uncertain {
                let error = batch.uncertain_error();
                self.finish(index, Err(error), shared, actions);
            } else {
                index += 1;
            }
        }
        if let Some(used) = self.identity.take() {
            shared.bump_epoch(used);
        }
        self.next_sequence = 0;
    }

    fn finish(
        &mut self,
        index: usize,
        outcome: Result<Delivered, SendError>,
        shared: &mut Shared,
        actions: &mut Vec<Action<C>>,
    ) {
        let batch = self.queue.remove(index).expect("the caller passes a valid index");
        shared.used_bytes -= batch.charged_bytes;
        shared.end(batch.origin);
        let (first, count) = (batch.first, batch.built.count());
        actions.push(Action::Done { completion: batch.completion, first, count, outcome });
    }
}
