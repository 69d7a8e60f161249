//! How many idempotent producers a store remembers, and for how long.

use crate::log::Log;
use crate::store::{Inner, Store};

impl Store {
    /// From now on a producer is forgotten when it was silent for `silent_ms`
    /// (`producer.id.expiration.ms`).
    pub fn remember_producers_for(&self, silent_ms: i64) {
        self.0.producer_silence_max_ms.set(silent_ms);
    }
}

impl Inner {
    /// Logs have come to know `count` producers. Beyond the limit a tenth of all that the store knows
    /// are forgotten, those that were silent longest, whichever logs they wrote to.
    pub(crate) fn knows_more_producers(&self, count: usize) {
        self.producers.set(self.producers.get() + count);
        if self.producers.get() <= self.config.producers_max {
            return;
        }
        let logs = self.by_id.borrow();
        let mut seen: Vec<(i64, u32, i64)> = Vec::with_capacity(self.producers.get());
        for log in logs.values().filter(|log| !log.is_going()) {
            log.with_state(|state| {
                seen.extend(state.producers.iter().map(|(id, it)| {
                    // One in a transaction goes last: its retry would be committed twice.
                    let seen_ms = state.transactions.open(id).map_or(it.seen_ms, |_| i64::MAX);
                    (seen_ms, log.id(), id)
                }));
            });
        }
        let forgotten = seen.len().div_ceil(10);
        if forgotten < seen.len() {
            seen.select_nth_unstable(forgotten);
        }
        for (_, log, id) in &seen[..forgotten] {
            logs[log].with_state_mut(|state| {
                state.producers.forget(*id);
                state.transactions.forget(*id);
            });
        }
        self.knows_fewer_producers(forgotten);
    }

    /// `count` producers were forgotten, or their log is gone.
    pub(crate) fn knows_fewer_producers(&self, count: usize) {
        self.producers.set(self.producers.get().saturating_sub(count));
    }

    /// Forgets producers of a log that were silent for too long, unless their transaction is open.
    pub(crate) fn forget_silent_producers(&self, log: &Log, now_ms: i64) {
        let before_ms = now_ms.saturating_sub(self.producer_silence_max_ms.get());
        let forgotten = log.with_state_mut(|state| {
            let forgotten =
                state.producers.expire(before_ms, |id| state.transactions.open(id).is_some());
            if forgotten > 0 {
                state.transactions.retain(|id| state.producers.knows(id));
            }
            forgotten
        });
        self.knows_fewer_producers(forgotten);
    }
}
