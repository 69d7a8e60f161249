//! Deleted topics that can be restored. Only the functions here return them; to all other code
//! such a topic does not exist.

use std::rc::Rc;

use protocol::TopicId;

use super::{ApplyReason, Image, Topic};

/// A deleted topic whose replicas still have their logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedTopic {
    /// The topic's name, partitions and configs.
    pub topic: Rc<Topic>,
    /// The time of the deletion, in Unix milliseconds.
    pub deleted_ms: i64,
    /// When the topic is to be purged, in Unix milliseconds.
    pub expires_ms: i64,
}

impl Image {
    /// The restorable topic with this id.
    pub fn deleted_topic(&self, id: TopicId) -> Option<&DeletedTopic> {
        self.deleted.get(&id)
    }

    /// Iterates over the restorable topics in id order.
    pub fn deleted_topics(&self) -> impl Iterator<Item = &DeletedTopic> {
        self.deleted.values()
    }

    /// Finds the restorable topic with this name and id. If `id` is zero, finds the most recently
    /// deleted topic with the name.
    pub fn find_deleted_topic(&self, name: &str, id: TopicId) -> Option<&DeletedTopic> {
        let matches =
            |it: &&DeletedTopic| &*it.topic.name == name && (id.is_zero() || it.topic.id == id);
        self.deleted_topics().filter(matches).max_by_key(|it| it.deleted_ms)
    }

    /// Whether the replicas of a topic must keep their logs: the topic exists or can be restored.
    pub fn keeps_logs_of(&self, id: TopicId) -> bool {
        self.topic(id).is_some() || self.deleted.contains_key(&id)
    }

    pub(super) fn soft_delete_topic(
        &mut self,
        id: TopicId,
        deleted_ms: i64,
        expires_ms: i64,
    ) -> Result<(), ApplyReason> {
        let topic = Rc::clone(self.topic(id).ok_or(ApplyReason::UnknownTopic(id))?);
        self.delete_topic(id)?;
        Rc::make_mut(&mut self.deleted).insert(id, DeletedTopic { topic, deleted_ms, expires_ms });
        Ok(())
    }

    pub(super) fn restore_topic(&mut self, id: TopicId, name: &str) -> Result<(), ApplyReason> {
        if self.names.get(name).is_some() {
            return Err(ApplyReason::TopicNameTaken(name.to_owned()));
        }
        let deleted = Rc::make_mut(&mut self.deleted).remove(&id);
        let mut topic = deleted.ok_or(ApplyReason::UnknownTopic(id))?.topic;
        Rc::make_mut(&mut topic).name = name.into();
        self.add_name(&topic.name, id);
        self.partitions += topic.partitions.len();
        self.topics.insert(id, topic);
        Ok(())
    }
}
