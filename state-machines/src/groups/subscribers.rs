//! Groups the members of a consumer or share group by subscription.
//!
//! Members usually have equal subscriptions, and then share one list of topic names. An assignment
//! therefore takes time in proportion to members plus topics plus partitions. Differences between
//! the subscriptions add to that, up to a limit on their [cost](Subscribers::cost_exceeds).

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use protocol::ErrorCode;

use super::consumer::GroupError;

/// The response to a member whose subscription would take its group over the cost limit.
pub const SUBSCRIPTIONS_TOO_COSTLY: GroupError = GroupError {
    code: ErrorCode::GroupMaxSizeReached,
    message: "The members of the group have too many different subscriptions.",
};

/// Topic names, sorted and without duplicates.
pub(super) type TopicNames = Rc<[Rc<str>]>;

/// Identifies a list without comparing its names.
type ListId = Option<*const Rc<str>>;

fn list_id(names: &[Rc<str>]) -> ListId {
    names.first().map(std::ptr::from_ref)
}

/// Sorts `names`, and returns the equal list of `known` if there is one.
pub(super) fn intern<'a>(
    mut names: Vec<Rc<str>>,
    known: impl Iterator<Item = &'a TopicNames>,
) -> TopicNames {
    names.sort_unstable();
    names.dedup();
    let mut compared = BTreeSet::new();
    let mut candidates = known.filter(|it| it.len() == names.len() && compared.insert(list_id(it)));
    candidates.find(|it| it[..] == names[..]).cloned().unwrap_or_else(|| names.into())
}

/// Makes equal lists share their memory.
pub(super) fn intern_all<'a>(lists: impl Iterator<Item = &'a mut TopicNames>) {
    let mut known = BTreeSet::<TopicNames>::new();
    // The last list and its replacement, so that lists which are shared already are not compared.
    let mut previous = (TopicNames::default(), TopicNames::default());
    for list in lists {
        if Rc::ptr_eq(list, &previous.0) {
            *list = Rc::clone(&previous.1);
            continue;
        }
        previous.0 = Rc::clone(list);
        match known.get(list) {
            Some(equal) => *list = Rc::clone(equal),
            None => drop(known.insert(Rc::clone(list))),
        }
        previous.1 = Rc::clone(list);
    }
}

/// Iterates over the names of each distinct list.
pub(super) fn distinct_names<'a>(
    lists: impl Iterator<Item = &'a TopicNames>,
) -> impl Iterator<Item = &'a str> {
    let mut seen = BTreeSet::new();
    lists.filter(move |it| seen.insert(list_id(it))).flat_map(|it| it.iter().map(AsRef::as_ref))
}

/// Copies lists for a description that is sent to another shard, each distinct list once.
#[derive(Default)]
pub(super) struct ListCopies(BTreeMap<ListId, Arc<[String]>>);

impl ListCopies {
    pub(super) fn of(&mut self, names: &TopicNames) -> Arc<[String]> {
        let copy = || names.iter().map(|name| name.as_ref().to_owned()).collect();
        Arc::clone(self.0.entry(list_id(names)).or_insert_with(copy))
    }
}

/// The topics that a member subscribes to by name, and those that its regular expression matches.
pub(super) type Subscription<'a> = [&'a [Rc<str>]; 2];

/// Topics that have the same subscribers.
pub(super) struct TopicGroup<'a> {
    /// The positions of the subscribers, in ascending order.
    pub(super) members: Vec<usize>,
    /// The topic names, sorted.
    pub(super) names: Vec<&'a str>,
}

/// The distinct subscriptions of a group, each with the positions of its members.
pub(super) struct Subscribers<'a>(Vec<(Subscription<'a>, Vec<usize>)>);

impl<'a> Subscribers<'a> {
    pub(super) fn new(members: impl Iterator<Item = Subscription<'a>>) -> Self {
        let mut distinct = Vec::new();
        let mut positions = BTreeMap::new();
        for (member, subscription) in members.enumerate() {
            let at = *positions.entry(subscription.map(list_id)).or_insert_with(|| {
                distinct.push((subscription, Vec::new()));
                distinct.len() - 1
            });
            distinct[at].1.push(member);
        }
        Self(distinct)
    }

    /// Whether the cost exceeds `max`. The cost is the number of topics in all distinct
    /// subscriptions but the largest, plus the number of members of each [`TopicGroup`].
    pub(super) fn cost_exceeds(&self, max: usize) -> bool {
        let sizes = self.0.iter().map(|([named, matched], _)| named.len() + matched.len());
        let topics = sizes.clone().sum::<usize>() - sizes.max().unwrap_or(0);
        if topics > max {
            return true;
        }
        let groups = self.names_by_subscriptions();
        topics + groups.keys().flatten().map(|at| self.0[*at].1.len()).sum::<usize>() > max
    }

    /// Groups the subscribed topics by their subscribers. Groups with fewer subscribers come first.
    pub(super) fn topic_groups(&self) -> Vec<TopicGroup<'a>> {
        let groups = self.names_by_subscriptions().into_iter().map(|(subscriptions, names)| {
            let members = subscriptions.iter().flat_map(|at| &self.0[*at].1);
            let mut members: Vec<usize> = members.copied().collect();
            members.sort();
            TopicGroup { members, names }
        });
        let mut groups: Vec<_> = groups.collect();
        groups.sort_by(|a, b| (a.members.len(), &a.members).cmp(&(b.members.len(), &b.members)));
        groups
    }

    /// Groups the topic names by the subscriptions that contain them.
    fn names_by_subscriptions(&self) -> BTreeMap<Vec<usize>, Vec<&'a str>> {
        let mut pairs: Vec<(&'a str, usize)> = Vec::new();
        for (at, (subscription, _)) in self.0.iter().enumerate() {
            pairs.extend(subscription.iter().copied().flatten().map(|name| (&**name, at)));
        }
        // The stable sort merges the lists, which are sorted already.
        pairs.sort();
        pairs.dedup();
        let mut groups: BTreeMap<Vec<usize>, Vec<&str>> = BTreeMap::new();
        for topic in pairs.chunk_by(|a, b| a.0 == b.0) {
            groups.entry(topic.iter().map(|(_, at)| *at).collect()).or_default().push(topic[0].0);
        }
        groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cost(members: &[&str]) -> usize {
        let mut lists: Vec<TopicNames> = Vec::new();
        for names in members {
            lists.push(intern(names.split(',').map(Rc::from).collect(), lists.iter()));
        }
        let subscribers = Subscribers::new(lists.iter().map(|it| [&it[..], &[]]));
        (0..).find(|max| !subscribers.cost_exceeds(*max)).expect("a finite cost")
    }

    #[test]
    fn equal_subscriptions_cost_one_per_member() {
        assert_eq!(cost(&["a,b,c,d", "d,c,b,a", "a,a,b,c,d"]), 3);
        // One more topic, three subscribers of `a`, and two of the other topics.
        assert_eq!(cost(&["a,b,c,d", "a,b,c,d", "a"]), 1 + 3 + 2);
    }
}
