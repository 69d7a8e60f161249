//! The group types that the group coordinator supports.

use std::collections::BTreeSet;

use runtime::Nanos;

use super::classic::ClassicGroup;
use super::consumer::ConsumerGroup;
use super::share::ShareGroup;
use super::streams::StreamsGroup;

/// The type of a group, with its state machine.
pub(crate) enum GroupKind {
    /// The group leader, a client, computes the assignment.
    Classic(Box<ClassicGroup>),
    /// The group coordinator computes the assignment (KIP-848).
    Consumer(Box<ConsumerGroup>),
    /// Members share partitions, and each record is delivered to any available member (KIP-932).
    Share(Box<ShareGroup>),
    /// The group coordinator assigns the tasks of a Kafka Streams application (KIP-1071).
    Streams(Box<StreamsGroup>),
}

impl GroupKind {
    /// Whether the group has no members, no pending members and no writes in progress.
    pub(crate) fn is_idle(&self) -> bool {
        match self {
            Self::Classic(classic) => classic.is_idle(),
            Self::Consumer(consumer) => consumer.is_idle(),
            Self::Share(share) => share.is_idle(),
            Self::Streams(streams) => streams.is_idle(),
        }
    }

    pub(super) fn wake_at(&self) -> Nanos {
        match self {
            Self::Classic(classic) => classic.wake_at(),
            Self::Consumer(consumer) => consumer.wake_at(),
            Self::Share(share) => share.wake_at(),
            Self::Streams(streams) => streams.wake_at(),
        }
    }

    /// The group type as ListGroups names it.
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Classic(_) => "classic",
            Self::Consumer(_) => "consumer",
            Self::Share(_) => "share",
            Self::Streams(_) => "streams",
        }
    }

    /// The state as ListGroups names it.
    pub(super) fn state(&self) -> &'static str {
        match self {
            Self::Classic(group) => group.state().name(),
            Self::Consumer(group) => group.state().name(),
            Self::Share(group) => group.state(),
            Self::Streams(group) => group.state(),
        }
    }

    /// The generation or group epoch.
    pub(super) fn epoch(&self) -> i32 {
        match self {
            Self::Classic(group) => group.epoch(),
            Self::Consumer(group) => group.epoch(),
            Self::Share(group) => group.epoch(),
            Self::Streams(group) => group.epoch(),
        }
    }

    /// The topics that the members subscribe to, or `None` if that is unknown. Topics that are not
    /// in `wanted` may be missing.
    pub(super) fn subscribed_topics<'w>(
        &self,
        wanted: impl Iterator<Item = &'w str>,
    ) -> Option<BTreeSet<&str>> {
        match self {
            Self::Classic(group) => {
                // Subscriptions can hold half a million names, too many for `BTreeSet` lookups.
                #[expect(clippy::disallowed_types, reason = "its order is never used")]
                let wanted: std::collections::HashSet<&str> = wanted.collect();
                group.subscribed_topics(|name| wanted.contains(name))
            }
            Self::Consumer(group) => group.subscribed_topics(),
            Self::Share(group) => Some(group.subscribed_topics()),
            Self::Streams(group) => Some(group.subscribed_topics()),
        }
    }

    /// The id of the existing member that a request with these ids continues or replaces.
    pub(super) fn find_member(&self, id: &str, instance: Option<&str>) -> Option<&str> {
        match self {
            Self::Classic(group) => group.find_member(id, instance),
            Self::Consumer(group) => group.find_member(id, instance),
            Self::Share(group) => group.find_member(id),
            Self::Streams(group) => group.find_member(id, instance),
        }
    }

    /// The number of members.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Classic(group) => group.client_ids().len(),
            Self::Consumer(group) => group.client_ids().len(),
            Self::Share(group) => group.client_ids().len(),
            Self::Streams(group) => group.client_ids().len(),
        }
    }

    /// The member id and the client id of each member.
    pub(super) fn client_ids(&self) -> Vec<(&str, &str)> {
        match self {
            Self::Classic(group) => group.client_ids().collect(),
            Self::Consumer(group) => group.client_ids().collect(),
            Self::Share(group) => group.client_ids().collect(),
            Self::Streams(group) => group.client_ids().collect(),
        }
    }
}
