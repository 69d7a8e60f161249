//! One member of a classic group.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use runtime::Nanos;

use super::{ClassicGroup, ClassicGroupState, WaiterId};

/// A protocol (assignor) name and the member's metadata for it. Both are opaque to the broker.
pub type Protocol = (Rc<str>, Bytes);

/// A member of a classic group.
#[derive(Debug)]
pub struct Member {
    pub(super) instance_id: Option<Rc<str>>,
    pub(super) client_id: Rc<str>,
    pub(super) client_host: Rc<str>,
    pub(super) session_timeout: Duration,
    pub(super) rebalance_timeout: Duration,
    /// The supported protocols, in order of preference.
    pub(super) protocols: Vec<Protocol>,
    pub(super) assignment: Bytes,
    /// The member's JoinGroup request, while it waits for the other members to join.
    pub(super) joining: Option<WaiterId>,
    /// The member's SyncGroup request, while it waits for the leader's assignment.
    pub(super) syncing: Option<WaiterId>,
    /// The member has sent SyncGroup in this generation.
    pub(super) has_synced: bool,
    /// The member has not received its first JoinGroup response, so it cannot send heartbeats yet.
    pub(super) is_new: bool,
    /// When the member's session expires, unless it is renewed.
    pub(super) deadline: Nanos,
}

impl Member {
    /// Returns the member's metadata for `protocol`, or empty bytes if it does not support it.
    pub(super) fn metadata(&self, protocol: &str) -> Bytes {
        let known = self.protocols.iter().find(|(name, _)| **name == *protocol);
        known.map(|(_, metadata)| metadata.clone()).unwrap_or_default()
    }

    pub(super) fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|(name, _)| **name == *protocol)
    }
}

/// A member as reported by DescribeGroups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicMemberDescription {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub metadata: Bytes,
    pub assignment: Bytes,
}

impl ClassicGroup {
    /// Describes the members. As in Kafka, metadata and assignments are included only while the
    /// group is stable.
    pub fn describe(&self) -> Vec<ClassicMemberDescription> {
        let stable =
            (self.state == ClassicGroupState::Stable).then_some(self.protocol.as_deref()).flatten();
        let describe = |(id, member): (&Rc<str>, &Member)| ClassicMemberDescription {
            member_id: id.as_ref().to_owned(),
            instance_id: member.instance_id.as_deref().map(str::to_owned),
            client_id: member.client_id.as_ref().to_owned(),
            client_host: member.client_host.as_ref().to_owned(),
            metadata: stable.map(|protocol| member.metadata(protocol)).unwrap_or_default(),
            assignment: stable.map(|_| member.assignment.clone()).unwrap_or_default(),
        };
        self.members.iter().map(describe).collect()
    }

    /// Returns the selected protocol if the group is stable.
    pub fn stable_protocol(&self) -> Option<&str> {
        self.protocol.as_deref().filter(|_| self.state == ClassicGroupState::Stable)
    }

    /// Returns the wanted topics that any member subscribes to. Returns `None` if the group has
    /// members, and the protocol type is not `consumer` or the subscriptions cannot be decoded.
    pub fn subscribed_topics(&self, is_wanted: impl Fn(&str) -> bool) -> Option<BTreeSet<&str>> {
        if self.state == ClassicGroupState::Empty {
            return Some(BTreeSet::new());
        }
        if self.protocol_type.as_deref() != Some("consumer") {
            return None;
        }
        let metadata = self.members.values().map(|member| {
            let known =
                member.protocols.iter().find(|(name, _)| Some(name) == self.protocol.as_ref());
            known.map_or(&[][..], |(_, metadata)| metadata)
        });
        super::super::subscription::all_topics(metadata, is_wanted)
    }
}
