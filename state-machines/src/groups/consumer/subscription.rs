//! The topics that the members of a consumer group subscribe to, and their metadata.

use std::collections::BTreeSet;
use std::rc::Rc;

use metadata::Image;
use protocol::TopicId;

use super::super::subscribers::{self, Subscribers, Subscription, TopicNames};
use super::{ConsumerGroup, GroupError, Member, RegexMatches, SUBSCRIPTIONS_TOO_COSTLY};

/// What each distinct regular expression adds to the cost of a group's subscriptions. It is matched
/// against all topic names after every metadata change.
const REGEX_COST: usize = 1_000;

/// The topic metadata that a group needs.
pub trait TopicCatalog {
    /// Returns a version that changes whenever the topic metadata changes.
    fn version(&self) -> i64;
    /// Returns the ID and partition count of the topic with this name.
    fn find(&self, name: &str) -> Option<(TopicId, u32)>;
    /// Returns the name of the topic with this ID.
    fn name(&self, id: TopicId) -> Option<Rc<str>>;
}

impl TopicCatalog for Image {
    fn version(&self) -> i64 {
        Image::version(self).get()
    }

    fn find(&self, name: &str) -> Option<(TopicId, u32)> {
        let topic = self.topic_by_name(name)?;
        Some((topic.id, u32::try_from(topic.partitions.len()).ok()?))
    }

    fn name(&self, id: TopicId) -> Option<Rc<str>> {
        self.topic(id).map(|topic| Rc::clone(&topic.name))
    }
}

/// The subscription that a request asks for.
pub(super) struct NewSubscription<'a> {
    /// The member that has this subscription afterwards. It is not in the group if it is new.
    pub(super) member_id: &'a str,
    pub(super) names: &'a TopicNames,
    pub(super) regex: Option<&'a str>,
    /// The matches of `regex`, if it is new to the group.
    pub(super) matches: Option<&'a RegexMatches>,
}

impl ConsumerGroup {
    /// Returns the ID that the group has for the sender of a request. A static member that has
    /// restarted still has its previous ID.
    pub(super) fn known_id<'a>(&'a self, member_id: &'a str, instance_id: Option<&str>) -> &'a str {
        instance_id.and_then(|name| self.static_members.get(name)).map_or(member_id, |id| id)
    }

    /// Sorts `names`, and returns the list of a member that has the same names, if there is one.
    pub(super) fn intern(&self, names: Vec<Rc<str>>) -> TopicNames {
        subscribers::intern(names, self.members.values().map(|member| &member.topic_names))
    }

    /// Checks that a new or changed subscription keeps the group within its cost limit. A group
    /// that is above the limit already, for example after an upgrade, still accepts a subscription
    /// that one of its members has.
    pub(super) fn check_cost(&self, new: &NewSubscription<'_>) -> Result<(), GroupError> {
        let is_same = |member: &Member| {
            member.topic_names == *new.names && member.topic_regex.as_deref() == new.regex
        };
        if !self.members.get(new.member_id).is_some_and(is_same)
            && self.exceeds_cost(Some(new))
            && !(self.is_too_costly() && self.members.values().any(is_same))
        {
            return Err(SUBSCRIPTIONS_TOO_COSTLY);
        }
        Ok(())
    }

    /// Whether the subscriptions exceed [`super::ConsumerGroupConfig::cost_max`].
    pub fn is_too_costly(&self) -> bool {
        self.exceeds_cost(None)
    }

    fn exceeds_cost(&self, new: Option<&NewSubscription<'_>>) -> bool {
        let others =
            self.members.iter().filter(|(id, _)| new.is_none_or(|it| it.member_id != &***id));
        let others = others.map(|(_, member)| member);
        let mut regexes = BTreeSet::from_iter(new.and_then(|it| it.regex));
        regexes.extend(others.clone().filter_map(|member| member.topic_regex.as_deref()));
        let new = new.map(|it| {
            [&it.names[..], it.matches.map_or_else(|| self.matched(it.regex), |it| &it.names)]
        });
        let subscribers = Subscribers::new(others.map(|it| self.subscription_of(it)).chain(new));
        let max = self.config.cost_max.checked_sub(regexes.len() * REGEX_COST);
        max.is_none_or(|max| subscribers.cost_exceeds(max))
    }

    /// Increments the group epoch if a subscription or a subscribed topic has changed, and computes
    /// the target assignment if it is outdated. The previous target stays in force while a regular
    /// expression is unresolved, because its members would otherwise lose their partitions.
    pub(super) fn update_target(&mut self, topics: &dyn TopicCatalog, subscription_changed: bool) {
        if subscription_changed || self.has_unresolved_regex() {
            self.drop_unused_regexes();
        }
        let is_resolved = !self.has_unresolved_regex();
        let topics_changed =
            is_resolved && self.refresh_metadata_hash(topics, subscription_changed);
        if topics_changed || subscription_changed || self.epoch == 0 {
            self.bump_epoch();
        }
        if is_resolved && self.epoch > self.target_epoch {
            self.assign(topics);
        }
    }

    /// Recomputes the hash of the subscribed topics if needed. Returns whether the hash changed.
    fn refresh_metadata_hash(
        &mut self,
        topics: &dyn TopicCatalog,
        subscription_changed: bool,
    ) -> bool {
        let version = topics.version();
        if self.metadata_version == Some(version) && !subscription_changed {
            return false;
        }
        self.metadata_version = Some(version);
        let matched = self.regexes.values().flatten().flat_map(|matches| &matches.names);
        let names: BTreeSet<&str> = self.named_topics().chain(matched.map(AsRef::as_ref)).collect();
        let subscribed = names.into_iter().filter_map(|name| topics.find(name)).collect();
        let new_hash = metadata_hash(&subscribed);
        std::mem::replace(&mut self.metadata_hash, new_hash) != new_hash
    }

    fn named_topics(&self) -> impl Iterator<Item = &str> {
        subscribers::distinct_names(self.members.values().map(|member| &member.topic_names))
    }

    pub(super) fn subscription_of<'a>(&'a self, member: &'a Member) -> Subscription<'a> {
        [&member.topic_names, self.matched(member.topic_regex.as_deref())]
    }

    /// Returns the topics that any member subscribes to, or `None` while a regular expression is
    /// unresolved.
    pub fn subscribed_topics(&self) -> Option<BTreeSet<&str>> {
        let mut names: Vec<&str> = self.named_topics().collect();
        for regex in self.used_regexes() {
            names.extend(self.regexes.get(&regex)?.as_ref()?.names.iter().map(|name| &**name));
        }
        Some(names.into_iter().collect())
    }
}

/// Computes the 64-bit FNV-1a hash of `bytes`.
pub fn hash(bytes: impl Iterator<Item = u8>) -> i64 {
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    });
    hash.cast_signed()
}

/// Hashes topic IDs and partition counts. Returns 0 for an empty set.
fn metadata_hash(topics: &BTreeSet<(TopicId, u32)>) -> i64 {
    if topics.is_empty() {
        return 0;
    }
    hash(topics.iter().flat_map(|(id, count)| id.get().into_iter().chain(count.to_be_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_hash_depends_on_topics_and_partition_counts() {
        let topic = |byte: u8, count| (TopicId::new([byte; 16]), count);
        let sets = [
            vec![],
            vec![topic(1, 1)],
            vec![topic(1, 2)],
            vec![topic(2, 1)],
            vec![topic(1, 1), topic(2, 1)],
        ];
        let hashes: BTreeSet<i64> =
            sets.iter().map(|set| metadata_hash(&set.iter().copied().collect())).collect();
        assert_eq!(hashes.len(), sets.len());
        assert!(hashes.contains(&0));
    }
}
