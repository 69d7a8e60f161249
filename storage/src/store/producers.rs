//! Expiration and the shard-wide limit of producer state.

use crate::log::Log;
use crate::store::{Store, StoreInner};

impl Store {
    /// Sets how long, in milliseconds, producer state is kept after the producer's last append
    /// (`producer.id.expiration.ms`).
    pub fn set_producer_expiration(&self, expiration_ms: i64) {
        self.0.producer_expiration_ms.set(expiration_ms);
    }
}

impl StoreInner {
    /// Accounts for `count` new producer states. Above the limit, evicts the least recently active
    /// tenth across all logs.
    pub(crate) fn add_producers(&self, count: usize) {
        self.producers.set(self.producers.get() + count);
        if self.producers.get() <= self.config.producers_max {
            return;
        }
        self.producer_evictions.update(|count| count + 1);
        let logs = self.by_id.borrow();
        let mut seen: Vec<(i64, u32, i64)> = Vec::with_capacity(self.producers.get());
        for log in logs.values().filter(|log| !log.is_being_deleted()) {
            log.with_state(|state| {
                seen.extend(state.producers.iter().map(|(id, it)| {
                    // Evict producers with an open transaction last, because a retry would be
                    // committed twice.
                    let seen_ms =
                        state.transactions.open(id).map_or(it.last_append_ms, |_| i64::MAX);
                    (seen_ms, log.id(), id)
                }));
            });
        }
        let removed = seen.len().div_ceil(10);
        if removed < seen.len() {
            seen.select_nth_unstable(removed);
        }
        for (_, log, id) in &seen[..removed] {
            logs[log].with_state_mut(|state| {
                state.producers.remove(*id);
                state.transactions.forget(*id);
            });
        }
        self.subtract_producers(removed);
    }

    /// Accounts for `count` producer states that expired or whose log was removed.
    pub(crate) fn subtract_producers(&self, count: usize) {
        self.producers.set(self.producers.get().saturating_sub(count));
    }

    /// Removes a log's expired producers, except those with an open transaction.
    pub(crate) fn expire_producers(&self, log: &Log, now_ms: i64) {
        let before_ms = now_ms.saturating_sub(self.producer_expiration_ms.get());
        let removed = log.with_state_mut(|state| {
            let removed =
                state.producers.expire(before_ms, |id| state.transactions.open(id).is_some());
            if removed > 0 {
                state.transactions.retain(|id| state.producers.contains(id));
            }
            removed
        });
        self.subtract_producers(removed);
    }
}
