//! Keeps records that are meant for a topic's former name out of that topic.
//!
//! Newer Produce requests carry only a topic id (KIP-516), which in Kafka never gets another name.
//! After `topic restore --as`, a producer that has been idle since the deletion still maps the
//! former name to that id. A request does not show this, so each connection gets a retriable error
//! for a moment, which makes its client load the metadata again. The same goes for ShareFetch.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use protocol::{ErrorCode, TopicId, TopicPartition};
use runtime::{Nanos, World};

use crate::partitions::partition::ProduceError;
use crate::shard::Shard;

/// Unlike NOT_LEADER_OR_FOLLOWER, this has no leader hint that would replace the refresh (KIP-951).
const ERROR: ErrorCode = ErrorCode::LeaderNotAvailable;
/// How long clients may use a former name: twice Kafka's default `metadata.max.age.ms`.
const CACHED_FOR_MS: i64 = 600_000;
/// Clients may retry before their metadata request has completed.
const REJECTED_FOR: Duration = Duration::from_secs(1);

/// Returns the error for a batch that may be meant for its topic's former name.
#[cold]
pub(super) fn reject(shard: &Rc<Shard>, id: TopicPartition, records: &[u8]) -> ProduceError {
    shard.record_rejection(id, records, ERROR);
    ProduceError::new(ERROR, "the topic was restored under another name; refresh the metadata")
}

/// When a connection first used each recently renamed topic, by the end of its former name.
#[derive(Default)]
pub(crate) struct RenamedTopics(RefCell<BTreeMap<(i64, TopicId), Nanos>>);

impl RenamedTopics {
    /// Whether a request by id must be rejected, if the topic lost a name at `ended_ms`.
    #[cold]
    pub(super) fn must_reject(&self, world: &World, topic: TopicId, ended_ms: i64) -> bool {
        let (now, oldest_ms) = (world.now(), world.wall_ms().saturating_sub(CACHED_FOR_MS));
        let mut first_uses = self.0.borrow_mut();
        while first_uses.first_key_value().is_some_and(|(key, _)| key.0 < oldest_ms) {
            first_uses.pop_first();
        }
        ended_ms >= oldest_ms
            && now.since(*first_uses.entry((ended_ms, topic)).or_insert(now)) < REJECTED_FOR
    }
}
