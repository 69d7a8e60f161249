//! Tasks, the units of work of a Kafka Streams application.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::kafka::streams_group_heartbeat::TaskIds;

/// A subtopology ID and a partition index.
pub(crate) type Task = (Arc<str>, i32);

/// A sorted set of tasks.
pub(crate) type TaskSet = BTreeSet<Task>;

/// A member's tasks, by role.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tasks {
    /// Tasks that the member runs.
    pub active: TaskSet,
    /// Tasks for which the member maintains a copy of the state.
    pub standby: TaskSet,
    /// Tasks whose state the member is restoring in order to run them. Only assignments written by
    /// another broker implementation have any.
    pub warmup: TaskSet,
}

impl Tasks {
    /// Returns the active, standby and warm-up sets, in the order that messages use.
    pub const fn roles(&self) -> [&TaskSet; 3] {
        [&self.active, &self.standby, &self.warmup]
    }

    /// Builds a value from the active, standby and warm-up sets.
    pub fn of(roles: [TaskSet; 3]) -> Self {
        let [active, standby, warmup] = roles;
        Self { active, standby, warmup }
    }

    pub fn is_empty(&self) -> bool {
        self.roles().iter().all(|role| role.is_empty())
    }

    /// Whether `task` is present in any role.
    pub fn contains(&self, task: &Task) -> bool {
        self.roles().iter().any(|role| role.contains(task))
    }

    /// Whether `self` and `other` have a common task in the same role.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.roles().iter().zip(other.roles()).any(|(one, other)| !one.is_disjoint(other))
    }

    /// Whether `other` contains every task of `self` in the same role.
    pub fn is_subset(&self, other: &Self) -> bool {
        self.roles().iter().zip(other.roles()).all(|(one, other)| one.is_subset(other))
    }

    /// Returns the tasks that `other` also has in the same role.
    pub fn intersection(&self, other: &Self) -> Self {
        self.combine(other, |one, other| one & other)
    }

    /// Returns the tasks that `other` does not have in the same role.
    pub fn difference(&self, other: &Self) -> Self {
        self.combine(other, |one, other| one - other)
    }

    /// Returns the tasks of both, role by role.
    pub fn union(&self, other: &Self) -> Self {
        self.combine(other, |one, other| one | other)
    }

    fn combine(&self, other: &Self, both: impl Fn(&TaskSet, &TaskSet) -> TaskSet) -> Self {
        let (one, other) = (self.roles(), other.roles());
        Self::of([both(one[0], other[0]), both(one[1], other[1]), both(one[2], other[2])])
    }
}

/// Groups partition indexes by subtopology.
pub(crate) fn by_subtopology(tasks: &TaskSet) -> impl Iterator<Item = (&Arc<str>, Vec<i32>)> {
    let mut rest = tasks.iter().peekable();
    std::iter::from_fn(move || {
        let (subtopology, first) = rest.next()?;
        let mut indexes = vec![*first];
        while let Some((_, index)) = rest.next_if(|(next, _)| next == subtopology) {
            indexes.push(*index);
        }
        Some((subtopology, indexes))
    })
}

/// Converts tasks to their wire form.
pub fn to_ids(tasks: &TaskSet) -> Vec<TaskIds<'_>> {
    let ids = by_subtopology(tasks);
    ids.map(|(subtopology_id, partitions)| TaskIds { subtopology_id, partitions }).collect()
}

/// Converts tasks from their wire form.
pub fn from_ids(ids: &[TaskIds<'_>]) -> TaskSet {
    let one = |ids: &TaskIds<'_>| {
        let subtopology: Arc<str> = Arc::from(ids.subtopology_id);
        ids.partitions
            .iter()
            .map(move |index| (Arc::clone(&subtopology), *index))
            .collect::<Vec<_>>()
    };
    ids.iter().flat_map(one).collect()
}
