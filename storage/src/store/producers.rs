//! Expiration and the shard-wide limit of producer state.

use crate::log::Log;
use crate::store::{Inner, Store};

impl Store {
    /// Sets how long, in milliseconds, producer state is kept after the producer's last append
    /// (`producer.id.expiration.ms`).
    pub fn remember_producers_for(&self, silent_ms: i64) {
        self.0.producer_silence_max_ms.set(silent_ms);
    }
}

impl Inner {
    /// Accounts for `count` new producer states. Above the limit, evicts the least recently active
    /// tenth across all logs.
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
                    // Evict producers with an open transaction last, because a retry would be
                    // committed twice.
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

    /// Accounts for `count` producer states that expired or whose log was removed.
    pub(crate) fn knows_fewer_producers(&self, count: usize) {
        self.producers.set(self.producers.get().saturating_sub(count));
    }

    /// Removes a log's expired producers, except those with an open transaction.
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
