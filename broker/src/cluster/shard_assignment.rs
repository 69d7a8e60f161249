//! Chooses the shard that owns each replica.
//!
//! A leader does the work for producers and consumers, and the controller assigns leaders
//! round-robin. Round-robin over the shards as well would therefore give one shard all leaders.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{BrokerId, TopicId, TopicPartition};

/// The largest number of brokers that [`redistribute`] can infer from a topic's partitions.
const BROKERS_MAX: usize = 64;

/// When a replica leads its partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    PreferredLeader,
    /// It leads while this broker is down.
    SuccessorOf(BrokerId),
    Follower,
}

impl Role {
    /// The role of `broker` among `replicas`, which are in the order of preference.
    pub(crate) fn of(broker: BrokerId, replicas: &[BrokerId]) -> Self {
        match *replicas {
            [first, ..] if first == broker => Self::PreferredLeader,
            [first, second, ..] if second == broker => Self::SuccessorOf(first),
            _ => Self::Follower,
        }
    }
}

/// The number of replicas on each shard: in all, by role, and by topic and role.
pub(crate) struct ShardLoads {
    all: Vec<usize>,
    by_role: BTreeMap<(Option<TopicId>, Role), Vec<usize>>,
    /// The topics that get new replicas.
    topics: BTreeSet<TopicId>,
}

impl ShardLoads {
    /// Empty loads of `shards` shards, which are to get replicas of `topics`.
    pub(crate) fn new(shards: usize, topics: BTreeSet<TopicId>) -> Self {
        Self { all: vec![0; shards], by_role: BTreeMap::new(), topics }
    }

    /// Counts an existing replica.
    pub(crate) fn add(&mut self, shard: usize, topic: TopicId, role: Role) {
        let shards = self.all.len();
        let Some(count) = self.all.get_mut(shard) else { return };
        *count += 1;
        for topic in [None].into_iter().chain(self.topics.get(&topic).map(|it| Some(*it))) {
            self.by_role.entry((topic, role)).or_insert_with(|| vec![0; shards])[shard] += 1;
        }
    }

    /// Chooses and counts the shard of a new replica: among the ascending `candidates` with fewer
    /// than `replicas_max`, the one with the fewest of the same topic and role, then of the same
    /// role, and then in all.
    pub(crate) fn assign(
        &mut self,
        topic: TopicId,
        role: Role,
        replicas_max: usize,
        candidates: impl Iterator<Item = usize>,
    ) -> usize {
        let [of_topic, of_role] = [Some(topic), None].map(|it| self.by_role.get(&(it, role)));
        let key = |shard: &usize| {
            let (all, count) =
                (self.all[*shard], |it: Option<&Vec<usize>>| it.map_or(0, |it| it[*shard]));
            (all >= replicas_max, count(of_topic), count(of_role), all)
        };
        let shard = candidates.take_while(|it| *it < self.all.len()).min_by_key(key).unwrap_or(0);
        self.add(shard, topic, role);
        shard
    }
}

/// Returns a shard below `shards` for each of the sorted `partitions`, without knowing their roles:
/// a broker changes its number of shards before it has any metadata.
///
/// The controller gives a broker the leadership of every n-th partition of a topic. Each set of
/// such partitions is therefore spread by itself.
pub(crate) fn redistribute(partitions: &[TopicPartition], shards: u32) -> Vec<u32> {
    let (mut assigned, mut next) = (Vec::with_capacity(partitions.len()), (0..shards).cycle());
    for topic in partitions.chunk_by(|one, other| one.topic == other.topic) {
        let indexes: Vec<usize> =
            topic.iter().map(|it| it.index.get().unsigned_abs() as usize).collect();
        let (brokers, first) = (infer_brokers(&indexes), assigned.len());
        let mut order: Vec<usize> = (0..indexes.len()).collect();
        // A broker with all partitions is usually one of three. If not, or if it follows the
        // partitions between those that it leads, it leads every second one of a set.
        let step = if brokers == 1 { 3 } else { brokers };
        order.sort_by_key(|at| (indexes[*at] % step, indexes[*at] % (2 * step)));
        assigned.resize(first + indexes.len(), 0);
        order.into_iter().zip(next.by_ref()).for_each(|(at, shard)| assigned[first + at] = shard);
    }
    assigned
}

/// The smallest n for which the sorted `indexes` include every n-th number up to the last of them.
fn infer_brokers(indexes: &[usize]) -> usize {
    let last = indexes.last().copied().unwrap_or(0);
    let has_all = |first: usize, step| {
        (first..=last).step_by(step).all(|it| indexes.binary_search(&it).is_ok())
    };
    (1..=BROKERS_MAX)
        .find(|step| (0..*step).any(|first| first <= last && has_all(first, *step)))
        .unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use protocol::PartitionIndex;

    use super::*;

    const TOPIC: TopicId = TopicId::new([1; 16]);

    /// The replicas of broker 1, with the first `factor` brokers from a rotating start for each.
    fn replicas(brokers: i32, factor: i32, partitions: i32) -> Vec<(TopicPartition, Role)> {
        let id = |number: i32| BrokerId::new(number % brokers + 1).unwrap();
        let own = (0..partitions).filter_map(|index| {
            let replicas: Vec<_> = (0..factor.min(brokers)).map(|at| id(index + at)).collect();
            let partition = TopicPartition { topic: TOPIC, index: PartitionIndex::new(index)? };
            replicas.contains(&id(0)).then(|| (partition, Role::of(id(0), &replicas)))
        });
        own.collect()
    }

    fn imbalance(shards: usize, assigned: impl Iterator<Item = usize>) -> usize {
        let mut counts = vec![0; shards];
        assigned.for_each(|shard| counts[shard] += 1);
        counts.iter().max().unwrap() - counts.iter().min().unwrap()
    }

    fn shapes() -> impl Iterator<Item = (i32, usize)> {
        (1..=9).flat_map(|brokers| [1, 2, 3, 4, 6, 8, 16].map(|shards| (brokers, shards)))
    }

    #[test]
    fn leaders_and_their_successors_are_spread_for_any_numbers_of_brokers_and_shards() {
        for (brokers, shards) in shapes() {
            let mut loads = ShardLoads::new(shards, [TOPIC].into());
            let roles = replicas(brokers, 3, 100).into_iter().map(|it| it.1);
            let assigned: Vec<_> =
                roles.map(|role| (role, loads.assign(TOPIC, role, usize::MAX, 0..))).collect();
            for (role, _) in &assigned {
                let same = assigned.iter().filter(|it| it.0 == *role).map(|it| it.1);
                assert!(
                    imbalance(shards, same) <= 1,
                    "{role:?} with {brokers} brokers of {shards} shards"
                );
            }
            assert!(imbalance(shards, assigned.iter().map(|it| it.1)) <= 2);
        }
    }

    #[test]
    fn leaders_of_small_topics_are_spread_and_a_full_shard_gets_no_replica() {
        let topics = (0..12).map(|it| TopicId::new([it; 16]));
        let mut loads = ShardLoads::new(3, topics.clone().collect());
        let roles = [Role::PreferredLeader, Role::Follower, Role::Follower].into_iter().cycle();
        let assigned: Vec<_> =
            topics.zip(roles).map(|(topic, role)| loads.assign(topic, role, 9, 0..)).collect();
        assert_eq!(imbalance(3, assigned.into_iter().step_by(3)), 1);
        (0..9).for_each(|_| loads.add(1, TOPIC, Role::Follower));
        assert!((0..6).all(|_| loads.assign(TOPIC, Role::PreferredLeader, 9, 0..) != 1));
    }

    #[test]
    fn leaders_are_spread_after_a_change_of_the_shard_count() {
        for (brokers, shards) in shapes() {
            let (partitions, roles): (Vec<_>, Vec<_>) =
                replicas(brokers, 3, 200).into_iter().unzip();
            let assigned: Vec<_> = redistribute(&partitions, shards as u32)
                .into_iter()
                .map(|it| it as usize)
                .collect();
            assert!(imbalance(shards, assigned.iter().copied()) <= 1);
            let leaders = assigned.iter().zip(roles).filter(|it| it.1 == Role::PreferredLeader);
            let allowed = if brokers == 2 { 3 } else { 1 };
            assert!(
                imbalance(shards, leaders.map(|it| *it.0)) <= allowed,
                "{brokers} brokers of {shards} shards"
            );
        }
    }
}
