//! A shard's state for schema validation: the topics that require it, and the registered ids.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use metadata::config::{KEY_SCHEMA_VALIDATION, VALUE_SCHEMA_VALIDATION};
use metadata::{Changes, Image};
use protocol::schema_id::{RecordPart, SchemaId};
use protocol::{ErrorCode, TopicId};
use runtime::sync::Notify;
use runtime::{Map, Nanos};

/// The id and both GUIDs of each version of a subject that is not deleted.
pub(crate) type Versions = BTreeMap<i32, [SchemaId; 3]>;

#[derive(Clone, Default)]
pub(crate) struct Subject {
    pub(crate) versions: Versions,
    /// The subject whose versions the registry returns instead of these.
    pub(crate) alias: Option<String>,
}

/// The subjects by name. All shards share one immutable copy.
pub(crate) type Subjects = Arc<BTreeMap<Arc<str>, Arc<Subject>>>;

/// The validated parts of a topic's records, each with its subject.
pub(crate) type TopicRules = Vec<(RecordPart, String)>;

#[derive(Default)]
pub(crate) struct SchemaIds {
    /// The topics with validation.
    pub(crate) topics: RefCell<Map<TopicId, TopicRules>>,
    /// The result of the last successful refresh.
    pub(crate) subjects: RefCell<Subjects>,
    /// How far `_schemas` has been read. Used only on shard 0.
    pub(crate) cursor: Cell<Option<Cursor>>,
    /// The number of refreshes that have started and that have finished. At most one is running.
    pub(crate) started: Cell<u64>,
    pub(crate) finished: Cell<u64>,
    /// When the last refresh finished, and its error if it failed.
    pub(crate) last_refresh: Cell<Option<(Nanos, Option<ErrorCode>)>>,
    pub(crate) refreshed: Notify,
    /// When a request last failed to get a refresh, and its error.
    pub(crate) last_failed_wait: Cell<Option<(Nanos, ErrorCode)>>,
    /// When the next log line about a rejected batch, and about a failed refresh, is allowed.
    pub(crate) next_rejection_log: Cell<Nanos>,
    pub(crate) next_failure_log: Cell<Nanos>,
}

/// The position in `_schemas` that [`SchemaIds::subjects`] reflects.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cursor {
    pub(crate) topic: TopicId,
    /// In another leader epoch, the records before `offset` may have been replaced.
    pub(crate) epoch: Option<protocol::LeaderEpoch>,
    pub(crate) offset: i64,
    /// When this was the end of the partition.
    pub(crate) at: Nanos,
}

impl SchemaIds {
    /// Whether any topic has validation.
    pub(crate) fn is_used(&self) -> bool {
        !self.topics.borrow().is_empty()
    }

    /// Whether `topic` has validation.
    pub(crate) fn validates(&self, topic: TopicId) -> bool {
        self.topics.borrow().contains_key(&topic)
    }

    /// Updates the topics after `changes` led to `image`.
    pub(super) fn update_topics(&self, image: &Image, changes: &Changes) {
        let mut topics = self.topics.borrow_mut();
        for topic in &changes.deleted {
            topics.remove(&topic.id);
        }
        for topic in changes.configs.iter().filter_map(|id| image.topic(*id)) {
            let configs = [
                (RecordPart::Key, KEY_SCHEMA_VALIDATION),
                (RecordPart::Value, VALUE_SCHEMA_VALIDATION),
            ];
            let is_on = |name: &str| topic.configs.get(name).is_some_and(|value| value == "true");
            let rules: TopicRules = configs
                .into_iter()
                .filter(|(_, name)| is_on(name))
                .map(|(part, _)| (part, format!("{}-{part}", topic.name)))
                .collect();
            if rules.is_empty() {
                topics.remove(&topic.id);
            } else {
                topics.insert(topic.id, rules);
            }
        }
    }
}
