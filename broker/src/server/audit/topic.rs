//! Writes the audit log to a topic (`audit-topic = true`): one JSON object per event, in a single
//! partition that only brokers append to.
//!
//! Requests never wait for these writes. Events are queued per shard and written in order, at least
//! once. While the queue is full, new events are dropped and counted, and a `lost` event reports
//! the count; the broker's own log still has them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use metadata::topic_name::AUDIT;
use protocol::ErrorCode;
use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use runtime::sync::Notify;
use serde_json::{Value, json};

use crate::controller_client::audit_topic;
use crate::partitions::append::append_internal;
use crate::partitions::scatter;
use crate::shard::Shard;
use crate::shard::metrics::Count;

/// Maximum bytes of queued events per shard, about 20,000 events.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// Above this queue size only change events are accepted, because any client can trigger the other
/// kinds.
const COMMON_BYTES_MAX: usize = 3 << 20;
/// How much one principal may queue above [`COMMON_BYTES_MAX`], so that it cannot keep the changes
/// of others out of the topic.
const PRINCIPAL_BYTES_MAX: usize = 256 << 10;
/// A batch is closed once it reaches this size.
const BATCH_BYTES: usize = 256 << 10;
/// Backoff before retrying a batch.
const RETRY_BACKOFF: Duration = Duration::from_millis(250);
/// How long shutdown waits for the queued events to be written.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Events waiting to be written to the topic.
#[derive(Default)]
pub(super) struct Queue {
    events: RefCell<VecDeque<String>>,
    bytes: Cell<usize>,
    /// The bytes that each principal has queued since the queue reached [`COMMON_BYTES_MAX`].
    reserve_used: RefCell<BTreeMap<String, usize>>,
    /// Events dropped since the last `lost` event.
    lost: Cell<u64>,
    changed: Notify,
}

impl Queue {
    /// Queues an event, which may use the reserve if it has a `principal`. Returns false if the
    /// queue is full.
    fn push(&self, event: String, principal: Option<&str>) -> bool {
        let is_full = self.bytes.get() >= COMMON_BYTES_MAX;
        if is_full && !principal.is_some_and(|it| self.use_reserve(it, event.len())) {
            self.lost.set(self.lost.get() + 1);
            return false;
        }
        self.bytes.set(self.bytes.get() + event.len());
        self.events.borrow_mut().push_back(event);
        self.changed.notify_all();
        true
    }

    fn use_reserve(&self, principal: &str, bytes: usize) -> bool {
        if self.bytes.get() >= QUEUE_BYTES_MAX {
            return false;
        }
        let mut all = self.reserve_used.borrow_mut();
        let used = all.entry(principal.to_owned()).or_default();
        std::mem::replace(used, used.saturating_add(bytes)) < PRINCIPAL_BYTES_MAX
    }

    /// Builds a batch from the oldest events and returns it with its event count.
    fn batch(&self, now_ms: i64) -> (Bytes, usize) {
        let mut builder = BatchBuilder::new(Compression::None);
        for event in self.events.borrow().iter() {
            if builder.uncompressed_bytes() >= BATCH_BYTES {
                break;
            }
            builder.append(None, Some(event.as_bytes()), &[], now_ms).expect("far from full");
        }
        let mut bytes = Vec::new();
        builder.build(&mut bytes).expect("a small batch that is not empty");
        (bytes.into(), builder.record_count() as usize)
    }

    /// Removes the `count` oldest events after they were written. Returns the number of dropped
    /// events once there is space for a `lost` event, otherwise 0.
    fn written(&self, count: usize) -> u64 {
        let bytes: usize = self.events.borrow_mut().drain(..count).map(|it| it.len()).sum();
        self.bytes.set(self.bytes.get() - bytes);
        if self.bytes.get() < COMMON_BYTES_MAX {
            self.reserve_used.take();
        }
        self.changed.notify_all();
        if self.bytes.get() < QUEUE_BYTES_MAX { self.lost.take() } else { 0 }
    }

    async fn until(&self, holds: fn(&VecDeque<String>) -> bool) {
        while !holds(&self.events.borrow()) {
            self.changed.notified().await;
        }
    }
}

/// Queues an event if the audit topic is enabled. `fields` must return a JSON object.
pub(super) fn record(shard: &Shard, event: &str, fields: impl FnOnce() -> Value) {
    if shard.config.authorization.as_ref().is_some_and(|it| it.audit_topic) {
        push(shard, event, fields());
    }
}

fn push(shard: &Shard, event: &str, mut all: Value) {
    all["event"] = event.into();
    all["time_ms"] = shard.world.wall_ms().into();
    all["broker"] = shard.node.broker_id.get().into();
    // Any user can change delegation tokens, so those events must not fill the reserve.
    let is_about_tokens = all["api"].as_str().is_some_and(|it| it.ends_with("DelegationToken"));
    let may_use_reserve = matches!(event, "changed" | "lost") && !is_about_tokens;
    let principal = may_use_reserve.then(|| all["principal"].as_str().unwrap_or_default());
    if !shard.audit.queue.push(all.to_string(), principal) {
        shard.metrics.add(Count::AuditLost, 1);
    }
}

/// Writes queued events to the topic until the shard stops.
pub(crate) async fn write_all(shard: Rc<Shard>) {
    let queue = &shard.audit.queue;
    let mut last_error = None;
    loop {
        queue.until(|events| !events.is_empty()).await;
        let (batch, count) = queue.batch(shard.world.wall_ms());
        if let Err(code) = write(&shard, batch).await {
            if last_error.replace(code) != Some(code) {
                tracing::warn!(topic = AUDIT, %code, "the audit log cannot be written; retrying");
            }
            shard.world.sleep(RETRY_BACKOFF).await;
            continue;
        }
        last_error = None;
        let lost = queue.written(count);
        if lost > 0 {
            record(&shard, "lost", || json!({ "count": lost }));
        }
    }
}

async fn write(shard: &Rc<Shard>, batch: Bytes) -> Result<(), ErrorCode> {
    audit_topic::create(shard).await?;
    let image = shard.view.image();
    let id = scatter::find(&image, AUDIT, 0).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let leader = image.partition(id.topic, id.index).and_then(|assignment| assignment.leader);
    append_internal(shard, id, leader, batch).await
}

/// Waits briefly at shutdown for the queued events to be written.
pub(crate) async fn drain(shard: &Shard) {
    let queue = &shard.audit.queue;
    if shard.world.timeout(DRAIN_TIMEOUT, queue.until(VecDeque::is_empty)).await.is_err() {
        let events = queue.events.borrow().len();
        tracing::warn!(
            topic = AUDIT,
            events,
            "audit events were not written to the topic before shutdown; they are in this log only"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_keeps_the_oldest_events_and_counts_the_others() {
        let queue = Queue::default();
        let capacity = QUEUE_BYTES_MAX / 1_024;
        let taken = (0..capacity + 7)
            .filter(|number| queue.push(format!("{number:1024}"), Some(&number.to_string())));
        assert!(taken.eq(0..capacity));
        let (batch, count) = queue.batch(0);
        assert!((BATCH_BYTES..BATCH_BYTES + 2_048).contains(&batch.len()));
        assert_eq!(queue.batch(0), (batch, count), "events stay queued until they are written");
        assert_eq!(queue.written(count), 7);
        assert_eq!(queue.events.borrow()[0].trim(), count.to_string());
        assert!(queue.push("one more".to_owned(), Some("a")));
        assert_eq!(queue.written(1), 0);
    }

    #[test]
    fn one_principal_cannot_use_up_the_reserve() {
        let queue = Queue::default();
        let fill = |principal| {
            std::iter::repeat_n(" ".repeat(1_024), 5_000)
                .filter(|event| queue.push(event.clone(), principal))
                .count()
        };
        assert_eq!([Some("a"), None, Some("b")].map(fill), [3_072 + 256, 0, 256]);
        queue.written(513);
        assert_eq!(fill(Some("a")), 1 + 256);
    }
}
