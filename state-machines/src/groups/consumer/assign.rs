//! Server-side assignors: pure functions from subscriptions and the previous assignment to a new
//! target assignment.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{PartitionIndex, TopicId, TopicPartition};

use super::Partitions;

/// Maximum number of balancing passes over the group. Each pass makes the assignment more even.
const ROUNDS_MAX: usize = 16;

/// A server-side partition assignment strategy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Assignor {
    /// Balances partition counts as far as subscriptions allow, moving as few partitions as
    /// possible.
    Uniform,
    /// Gives each member a contiguous range of each topic, so that topics with equal partition
    /// counts are co-partitioned.
    Range,
}

impl Assignor {
    /// Returns the assignor with this name, if there is one.
    pub fn new(name: &str) -> Option<Self> {
        match name {
            "uniform" => Some(Self::Uniform),
            "range" => Some(Self::Range),
            _ => None,
        }
    }

    /// The topic name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }
}

/// The assignor's view of a member.
pub(super) struct Subscriber<'a> {
    /// The member's sort key: its instance ID if it is static, otherwise its member ID.
    pub(super) order: &'a str,
    /// The subscribed topics, sorted. All of them exist.
    pub(super) topics: Vec<TopicId>,
    /// The member's previous target assignment.
    pub(super) previous: &'a Partitions,
}

/// Computes the target assignment of each member, in the order of `subscribers`. `counts` has the
/// partition count of every subscribed topic.
pub(super) fn assign(
    assignor: Assignor,
    subscribers: &[Subscriber<'_>],
    counts: &BTreeMap<TopicId, u32>,
) -> Vec<Partitions> {
    match assignor {
        Assignor::Uniform => uniform(subscribers, counts),
        Assignor::Range => range(subscribers, counts),
    }
}

fn partitions(topic: TopicId, count: u32) -> impl Iterator<Item = TopicPartition> {
    (0..i32::try_from(count).unwrap_or(i32::MAX))
        .filter_map(PartitionIndex::new)
        .map(move |index| TopicPartition { topic, index })
}

/// Returns the indexes of the members that subscribe to each topic.
fn subscribers_by_topic(subscribers: &[Subscriber<'_>]) -> BTreeMap<TopicId, Vec<usize>> {
    let mut subscribers_by_topic: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
    for (member, subscriber) in subscribers.iter().enumerate() {
        for topic in &subscriber.topics {
            subscribers_by_topic.entry(*topic).or_default().push(member);
        }
    }
    subscribers_by_topic
}

fn range(subscribers: &[Subscriber<'_>], counts: &BTreeMap<TopicId, u32>) -> Vec<Partitions> {
    let mut assignments = vec![Partitions::new(); subscribers.len()];
    for (topic, mut members) in subscribers_by_topic(subscribers) {
        members.sort_by_key(|member| subscribers[*member].order);
        let count = counts.get(&topic).copied().unwrap_or(0) as usize;
        let (quota, remainder) = (count / members.len(), count % members.len());
        let mut of_topic = partitions(topic, u32::try_from(count).unwrap_or(u32::MAX));
        for (position, member) in members.into_iter().enumerate() {
            let size = quota + usize::from(position < remainder);
            assignments[member].extend(of_topic.by_ref().take(size));
        }
    }
    assignments
}

/// The members being balanced, ordered by their number of partitions.
struct Load {
    by_size: BTreeSet<(usize, usize)>,
}

impl Load {
    fn new(members: &[usize], assignments: &[Partitions]) -> Self {
        Self {
            by_size: members.iter().map(|member| (assignments[*member].len(), *member)).collect(),
        }
    }

    fn least(&self) -> Option<(usize, usize)> {
        self.by_size.first().copied()
    }

    fn resize(&mut self, member: usize, before: usize, after: usize) {
        self.by_size.remove(&(before, member));
        self.by_size.insert((after, member));
    }
}

fn uniform(subscribers: &[Subscriber<'_>], counts: &BTreeMap<TopicId, u32>) -> Vec<Partitions> {
    // Topics with the same subscribers are assigned together, starting with the topics that have
    // the fewest subscribers.
    let mut topic_groups: BTreeMap<(usize, Vec<usize>), Vec<TopicId>> = BTreeMap::new();
    for (topic, members) in subscribers_by_topic(subscribers) {
        topic_groups.entry((members.len(), members)).or_default().push(topic);
    }
    let mut assignments = retain_previous(subscribers, counts);
    let taken: BTreeSet<TopicPartition> = assignments.iter().flatten().copied().collect();
    for ((_, members), topics) in &topic_groups {
        let mut load = Load::new(members, &assignments);
        let all = topics
            .iter()
            .flat_map(|topic| partitions(*topic, counts.get(topic).copied().unwrap_or(0)));
        for partition in all.filter(|partition| !taken.contains(partition)) {
            let Some((size, member)) = load.least() else { break };
            assignments[member].insert(partition);
            load.resize(member, size, size + 1);
        }
    }
    for _ in 0..ROUNDS_MAX {
        let mut moved = false;
        for ((_, members), topics) in &topic_groups {
            moved |= balance(members, topics, &mut assignments);
        }
        if !moved {
            break;
        }
    }
    assignments
}

/// Returns the partitions that each member can keep: those that still exist, that it still
/// subscribes to, and that no earlier member keeps.
fn retain_previous(
    subscribers: &[Subscriber<'_>],
    counts: &BTreeMap<TopicId, u32>,
) -> Vec<Partitions> {
    let mut taken = BTreeSet::new();
    let exists = |partition: &TopicPartition| {
        let count = counts.get(&partition.topic).copied().unwrap_or(0);
        u32::try_from(partition.index.get()).is_ok_and(|index| index < count)
    };
    subscribers
        .iter()
        .map(|subscriber| {
            let retained = subscriber.previous.iter().filter(|partition| {
                subscriber.topics.binary_search(&partition.topic).is_ok()
                    && exists(partition)
                    && taken.insert(**partition)
            });
            retained.copied().collect()
        })
        .collect()
}

/// Moves partitions of `topics` from the most loaded subscribers to the least loaded. Returns
/// whether any partition moved.
fn balance(members: &[usize], topics: &[TopicId], assignments: &mut [Partitions]) -> bool {
    let mut load = Load::new(members, assignments);
    let mut donors = load.by_size.clone();
    let mut moved = false;
    while let Some((size, donor)) = donors.last().copied() {
        let Some((least, recipient)) = load.least() else { break };
        if size <= least + 1 {
            break;
        }
        donors.remove(&(size, donor));
        let of_topics =
            |partition: &&TopicPartition| topics.binary_search(&partition.topic).is_ok();
        // A member with no partitions of these topics has nothing to give.
        let Some(partition) = assignments[donor].iter().rfind(of_topics).copied() else { continue };
        assignments[donor].remove(&partition);
        assignments[recipient].insert(partition);
        load.resize(donor, size, size - 1);
        load.resize(recipient, least, least + 1);
        donors.insert((size - 1, donor));
        if donors.remove(&(least, recipient)) {
            donors.insert((least + 1, recipient));
        }
        moved = true;
    }
    moved
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn topic(number: u8) -> TopicId {
        TopicId::new([number; 16])
    }

    /// A test group: the members' subscriptions and assignments, and the topics' partition counts.
    struct Group {
        names: Vec<String>,
        subscriptions: Vec<Vec<TopicId>>,
        previous: Vec<Partitions>,
        counts: BTreeMap<TopicId, u32>,
    }

    impl Group {
        fn new(counts: &[(u8, u32)], subscriptions: &[&[u8]]) -> Self {
            let subscriptions: Vec<Vec<TopicId>> = subscriptions
                .iter()
                .map(|all| all.iter().map(|one| topic(*one)).collect())
                .collect();
            Self {
                names: (0..subscriptions.len()).map(|number| format!("m{number:04}")).collect(),
                previous: vec![Partitions::new(); subscriptions.len()],
                counts: counts.iter().map(|(one, count)| (topic(*one), *count)).collect(),
                subscriptions,
            }
        }

        fn join(&mut self, subscriptions: &[u8]) {
            self.names.push(format!("m{:04}", self.names.len()));
            self.subscriptions.push(subscriptions.iter().map(|one| topic(*one)).collect());
            self.previous.push(Partitions::new());
        }

        fn leave(&mut self, member: usize) {
            self.names.remove(member);
            self.subscriptions.remove(member);
            self.previous.remove(member);
        }

        /// Runs the assignor and returns how many partitions the remaining members lost.
        fn assign(&mut self, assignor: Assignor) -> usize {
            let subscribers: Vec<Subscriber<'_>> = self
                .names
                .iter()
                .zip(&self.subscriptions)
                .zip(&self.previous)
                .map(|((name, subscriptions), previous)| Subscriber {
                    order: name,
                    topics: subscriptions.clone(),
                    previous,
                })
                .collect();
            let assignments = assign(assignor, &subscribers, &self.counts);
            let all: Vec<TopicPartition> = assignments.iter().flatten().copied().collect();
            let distinct: BTreeSet<_> = all.iter().copied().collect();
            assert_eq!(all.len(), distinct.len(), "a partition was assigned twice");
            for (assignment, subscriptions) in assignments.iter().zip(&self.subscriptions) {
                assert!(
                    assignment.iter().all(|one| subscriptions.contains(&one.topic)),
                    "not subscribed"
                );
            }
            let wanted: u32 = self
                .counts
                .iter()
                .filter(|(topic, _)| {
                    self.subscriptions.iter().any(|subscriptions| subscriptions.contains(topic))
                })
                .map(|(_, count)| *count)
                .sum();
            assert_eq!(all.len(), wanted as usize, "a partition was not assigned");
            let lost = self
                .previous
                .iter()
                .zip(&assignments)
                .map(|(old, new)| old.difference(new).count())
                .sum();
            self.previous = assignments;
            lost
        }

        fn sizes(&self) -> Vec<usize> {
            self.previous.iter().map(BTreeSet::len).collect()
        }
    }

    #[test]
    fn uniform_balances_with_minimal_movement() {
        let mut group = Group::new(&[(1, 7), (2, 5)], &[&[1, 2], &[1, 2], &[1, 2]]);
        assert_eq!(group.assign(Assignor::Uniform), 0);
        assert_eq!(group.sizes(), [4, 4, 4]);
        assert_eq!(group.assign(Assignor::Uniform), 0);
        group.join(&[1, 2]);
        assert_eq!(group.assign(Assignor::Uniform), 3);
        assert_eq!(group.sizes(), [3, 3, 3, 3]);
        group.join(&[1, 2]);
        assert_eq!(group.assign(Assignor::Uniform), 2);
        assert_eq!(group.sizes(), [3, 3, 2, 2, 2]);
        // A departed member's partitions go to the least loaded members, and no other partition
        // moves.
        group.leave(2);
        assert_eq!(group.assign(Assignor::Uniform), 0);
        assert_eq!(group.sizes(), [3, 3, 3, 3]);
    }

    #[test]
    fn uniform_handles_added_partitions_and_deleted_topics() {
        let mut group = Group::new(&[(1, 4), (2, 4)], &[&[1, 2], &[1, 2]]);
        group.assign(Assignor::Uniform);
        group.counts.insert(topic(1), 6);
        assert_eq!(group.assign(Assignor::Uniform), 0);
        assert_eq!(group.sizes(), [5, 5]);
        group.counts.remove(&topic(2));
        for subscriptions in &mut group.subscriptions {
            subscriptions.retain(|one| *one != topic(2));
        }
        assert_eq!(group.assign(Assignor::Uniform), 4);
        assert_eq!(group.sizes(), [3, 3]);
    }

    #[test]
    fn uniform_balances_members_with_different_subscriptions() {
        // Only the second member subscribes to topic 2, so the first gets more of topic 1.
        let mut group = Group::new(&[(1, 6), (2, 2)], &[&[1], &[1, 2]]);
        group.assign(Assignor::Uniform);
        assert_eq!(group.sizes(), [4, 4]);
        // A member that subscribes to no existing topic gets no partitions.
        group.join(&[]);
        assert_eq!(group.assign(Assignor::Uniform), 0);
        assert_eq!(group.sizes(), [4, 4, 0]);
        group.join(&[2]);
        group.assign(Assignor::Uniform);
        assert_eq!(group.sizes(), [3, 3, 0, 2]);
    }

    #[test]
    fn range_assigns_contiguous_ranges_with_remainder_to_first_members() {
        let mut group = Group::new(&[(1, 5), (2, 5)], &[&[1, 2], &[1, 2]]);
        group.assign(Assignor::Range);
        let first: Vec<i32> = group.previous[0].iter().map(|one| one.index.get()).collect();
        let second: Vec<i32> = group.previous[1].iter().map(|one| one.index.get()).collect();
        assert_eq!((first, second), (vec![0, 1, 2, 0, 1, 2], vec![3, 4, 3, 4]));
        // More members than partitions.
        let mut group = Group::new(&[(1, 1)], &[&[1], &[1]]);
        group.assign(Assignor::Range);
        assert_eq!(group.sizes(), [1, 0]);
    }

    proptest::proptest! {
        #[test]
        fn partitions_are_assigned_once_and_equal_subscriptions_are_balanced(
            counts in proptest::collection::vec(1u32..20, 1..5),
            members in 1usize..12,
            seed: u64,
        ) {
            let counts: Vec<(u8, u32)> = (0..).zip(counts).collect();
            let all: Vec<u8> = counts.iter().map(|(one, _)| *one).collect();
            let mut group = Group::new(&counts, &vec![all.as_slice(); members]);
            let even = |group: &Group| {
                let sizes = group.sizes();
                let (least, most) = (sizes.iter().min().copied(), sizes.iter().max().copied());
                most.zip(least).is_some_and(|(most, least)| most - least <= 1)
            };
            group.assign(Assignor::Uniform);
            assert!(even(&group), "{:?}", group.sizes());
            group.join(&all);
            let before: usize = group.sizes().iter().sum();
            let moved = group.assign(Assignor::Uniform);
            assert!(even(&group), "{:?}", group.sizes());
            // Only the partitions that the new member receives are moved.
            assert!(moved <= before / (members + 1), "{moved} of {before} moved");
            // Now give the members different subscriptions.
            for (number, subscriptions) in group.subscriptions.iter_mut().enumerate() {
                subscriptions.retain(|one| (seed >> ((number * 5 + usize::from(one.get()[0])) % 64)) & 1 == 0);
            }
            group.assign(Assignor::Uniform);
            assert_eq!(group.assign(Assignor::Uniform), 0, "the assignment is not stable");
            group.assign(Assignor::Range);
        }
    }
}
