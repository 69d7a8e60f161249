//! Server-side assignors: pure functions from subscriptions and the previous assignment to a new
//! target assignment.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use protocol::{PartitionIndex, TopicId, TopicPartition};

use super::super::subscribers::TopicGroup;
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
    /// The member's previous target assignment.
    pub(super) previous: &'a Partitions,
}

/// Existing topics that have the same subscribers. They are assigned together.
struct Pool {
    /// The positions of the subscribers, in ascending order.
    members: Vec<usize>,
    /// The IDs and partition counts of the topics, sorted.
    topics: Vec<(TopicId, u32)>,
    /// The partitions of these topics that each of `members` is assigned.
    held: Vec<BinaryHeap<TopicPartition>>,
}

/// Computes the target assignment of each member, in the order of `subscribers`. `find` returns the
/// ID and partition count of a topic.
pub(super) fn assign(
    assignor: Assignor,
    subscribers: &[Subscriber<'_>],
    groups: Vec<TopicGroup<'_>>,
    find: impl Fn(&str) -> Option<(TopicId, u32)>,
) -> Vec<Partitions> {
    let pools = groups.into_iter().filter_map(|TopicGroup { members, names }| {
        let mut topics: Vec<_> = names.into_iter().filter_map(&find).collect();
        topics.sort_unstable();
        let held = || vec![BinaryHeap::new(); members.len()];
        (!topics.is_empty()).then(held).map(|held| Pool { members, topics, held })
    });
    let mut pools: Vec<Pool> = pools.collect();
    match assignor {
        Assignor::Uniform => uniform(subscribers, &mut pools),
        Assignor::Range => range(subscribers, &mut pools),
    }
    let mut assignments = vec![Vec::new(); subscribers.len()];
    for pool in pools {
        for (member, held) in pool.members.into_iter().zip(pool.held) {
            assignments[member].extend(held);
        }
    }
    assignments.into_iter().map(Partitions::from_iter).collect()
}

fn partitions(topic: TopicId, count: u32) -> impl Iterator<Item = TopicPartition> {
    (0..i32::try_from(count).unwrap_or(i32::MAX))
        .filter_map(PartitionIndex::new)
        .map(move |index| TopicPartition { topic, index })
}

fn range(subscribers: &[Subscriber<'_>], pools: &mut [Pool]) {
    for Pool { members, topics, held } in pools {
        let mut order: Vec<usize> = (0..members.len()).collect();
        order.sort_by_key(|at| subscribers[members[*at]].order);
        for &(topic, count) in topics.iter() {
            let mut of_topic = partitions(topic, count);
            let count = count as usize;
            let (quota, remainder) = (count / members.len(), count % members.len());
            for (position, at) in order.iter().take(count).enumerate() {
                let size = quota + usize::from(position < remainder);
                held[*at].extend(of_topic.by_ref().take(size));
            }
        }
    }
}

/// `pools` must start with the topics that have the fewest subscribers.
fn uniform(subscribers: &[Subscriber<'_>], pools: &mut [Pool]) {
    // The pool of each topic, and whether each of its partitions is assigned.
    let mut topics: BTreeMap<TopicId, (usize, Vec<bool>)> = BTreeMap::new();
    for (at, pool) in pools.iter().enumerate() {
        topics.extend(
            pool.topics.iter().map(|(id, count)| (*id, (at, vec![false; *count as usize]))),
        );
    }
    // A member keeps the partitions that still exist, that it still subscribes to, and that no
    // earlier member keeps.
    let mut sizes = vec![0; subscribers.len()];
    for (member, subscriber) in subscribers.iter().enumerate() {
        for partition in subscriber.previous {
            if let Some((pool, taken)) = topics.get_mut(&partition.topic)
                && let Ok(at) = pools[*pool].members.binary_search(&member)
                && let Ok(index) = usize::try_from(partition.index.get())
                && taken.get(index) == Some(&false)
            {
                taken[index] = true;
                pools[*pool].held[at].push(*partition);
                sizes[member] += 1;
            }
        }
    }
    for pool in pools.iter_mut() {
        let mut load = pool.load(&sizes);
        for &(topic, count) in &pool.topics {
            let all = partitions(topic, count).zip(&topics[&topic].1);
            for (partition, _) in all.filter(|(_, is_taken)| !**is_taken) {
                let Some(mut least) = load.peek_mut() else { break };
                let Reverse((size, at)) = &mut *least;
                *size += 1;
                sizes[pool.members[*at]] += 1;
                pool.held[*at].push(partition);
            }
        }
    }
    for _ in 0..ROUNDS_MAX {
        let mut moved = false;
        for pool in pools.iter_mut() {
            moved |= pool.balance(&mut sizes);
        }
        if !moved {
            break;
        }
    }
}

impl Pool {
    /// Returns the number of partitions and the position of each subscriber, least loaded first.
    fn load(&self, sizes: &[usize]) -> BinaryHeap<Reverse<(usize, usize)>> {
        self.members.iter().enumerate().map(|(at, member)| Reverse((sizes[*member], at))).collect()
    }

    /// Moves partitions from the most loaded subscribers to the least loaded. Returns whether any
    /// partition moved.
    fn balance(&mut self, sizes: &mut [usize]) -> bool {
        let least = self.members.iter().map(|member| sizes[*member]).min().unwrap_or(0);
        let donors = self.members.iter().enumerate().map(|(at, member)| (sizes[*member], at));
        let mut donors: BinaryHeap<(usize, usize)> =
            donors.filter(|(size, at)| *size > least + 1 && !self.held[*at].is_empty()).collect();
        if donors.is_empty() {
            return false;
        }
        let mut load = self.load(sizes);
        while let Some(Reverse((least, recipient))) = load.pop() {
            // The entry is outdated if the member has given away a partition since.
            if sizes[self.members[recipient]] != least {
                continue;
            }
            let Some((size, donor)) = donors.pop().filter(|(size, _)| *size > least + 1) else {
                break;
            };
            let partition = self.held[donor].pop();
            self.held[recipient].extend(partition);
            sizes[self.members[donor]] -= 1;
            sizes[self.members[recipient]] += 1;
            load.extend([Reverse((size - 1, donor)), Reverse((least + 1, recipient))]);
            if !self.held[donor].is_empty() {
                donors.push((size - 1, donor));
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::rc::Rc;

    use super::super::super::subscribers::{Subscribers, TopicNames, intern};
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
            let subscribers = self.names.iter().zip(&self.previous);
            let subscribers: Vec<_> =
                subscribers.map(|(order, previous)| Subscriber { order, previous }).collect();
            let mut lists: Vec<TopicNames> = Vec::new();
            for topics in &self.subscriptions {
                let names = topics.iter().map(|id| Rc::from(id.get()[0].to_string()));
                lists.push(intern(names.collect(), lists.iter()));
            }
            let groups = Subscribers::new(lists.iter().map(|it| [&it[..], &[]])).topic_groups();
            let assignments = assign(assignor, &subscribers, groups, |name| {
                let id = topic(name.parse().ok()?);
                Some((id, *self.counts.get(&id)?))
            });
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
