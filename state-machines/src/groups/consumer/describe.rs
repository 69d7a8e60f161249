//! Builds the description of a consumer group for ConsumerGroupDescribe.

use std::rc::Rc;
use std::sync::Arc;

use super::super::subscribers::ListCopies;
use super::member::Member;
use super::{Assignor, ConsumerGroup, ConsumerGroupState, Partitions};

/// A consumer group as reported by ConsumerGroupDescribe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerGroupDescription {
    pub state: &'static str,
    pub epoch: i32,
    pub target_epoch: i32,
    pub assignor: &'static str,
    pub members: Vec<ConsumerMemberDescription>,
}

/// A member as reported by ConsumerGroupDescribe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerMemberDescription {
    pub id: String,
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub epoch: i32,
    pub client_id: String,
    pub client_host: String,
    /// Members with equal names share the list.
    pub topic_names: Arc<[String]>,
    pub topic_regex: Option<String>,
    pub assigned: Partitions,
    pub target: Partitions,
    /// The member uses the classic protocol.
    pub is_classic: bool,
}

impl ConsumerGroup {
    /// Describes the group and its members.
    pub fn describe(&self) -> ConsumerGroupDescription {
        let text = |text: &Option<Rc<str>>| text.as_deref().map(str::to_owned);
        let mut lists = ListCopies::default();
        let member = |(id, member): (&Rc<str>, &Member)| ConsumerMemberDescription {
            id: id.as_ref().to_owned(),
            instance_id: text(&member.instance_id),
            rack_id: text(&member.rack_id),
            epoch: member.epoch,
            client_id: member.client_id.as_ref().to_owned(),
            client_host: member.client_host.as_ref().to_owned(),
            topic_names: lists.of(&member.topic_names),
            topic_regex: text(&member.topic_regex),
            assigned: member.assigned.clone(),
            target: member.target.clone(),
            is_classic: member.classic.is_some(),
        };
        ConsumerGroupDescription {
            state: self.state().name(),
            epoch: self.epoch,
            target_epoch: self.target_epoch,
            assignor: match self.state() {
                ConsumerGroupState::Empty => {
                    self.config.assignors.first().map_or("", |one| one.name())
                }
                _ => self.assignor().name(),
            },
            members: self.members.iter().map(member).collect(),
        }
    }
}

impl Assignor {
    /// Parses a comma-separated list of assignor names, ignoring unknown names.
    pub fn list(topic_names: &str) -> Vec<Self> {
        topic_names.split(',').filter_map(|name| Self::new(name.trim())).collect()
    }
}
