//! Tasks: what the work of an application is cut into.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::kafka::streams_group_heartbeat::TaskIds;

/// A part of an application, and the partition of its topics that is worked on.
pub(crate) type Task = (Arc<str>, i32);

/// Tasks, in order.
pub(crate) type TaskSet = BTreeSet<Task>;

/// Tasks, by what a member does with them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tasks {
    /// It works on them.
    pub active: TaskSet,
    /// It keeps a copy of their state.
    pub standby: TaskSet,
    /// It fetches their state, to work on them soon. Only what another broker wrote down has any.
    pub warmup: TaskSet,
}

impl Tasks {
    /// The sets in the order in which messages have them.
    pub const fn roles(&self) -> [&TaskSet; 3] {
        [&self.active, &self.standby, &self.warmup]
    }

    /// From such sets.
    pub fn of(roles: [TaskSet; 3]) -> Self {
        let [active, standby, warmup] = roles;
        Self { active, standby, warmup }
    }

    pub fn is_empty(&self) -> bool {
        self.roles().iter().all(|role| role.is_empty())
    }

    /// Whether a task is among them, in any role.
    pub fn contains(&self, task: &Task) -> bool {
        self.roles().iter().any(|role| role.contains(task))
    }

    /// Whether both have a task in the same role.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.roles().iter().zip(other.roles()).any(|(one, other)| !one.is_disjoint(other))
    }

    /// Whether the other has all of them, in the same roles.
    pub fn is_within(&self, other: &Self) -> bool {
        self.roles().iter().zip(other.roles()).all(|(one, other)| one.is_subset(other))
    }

    /// Those that the other has as well, in the same roles.
    pub fn common(&self, other: &Self) -> Self {
        self.with(other, |one, other| one & other)
    }

    /// Those that the other does not have in the same roles.
    pub fn without(&self, other: &Self) -> Self {
        self.with(other, |one, other| one - other)
    }

    /// All of both.
    pub fn and(&self, other: &Self) -> Self {
        self.with(other, |one, other| one | other)
    }

    fn with(&self, other: &Self, both: impl Fn(&TaskSet, &TaskSet) -> TaskSet) -> Self {
        let (one, other) = (self.roles(), other.roles());
        Self::of([both(one[0], other[0]), both(one[1], other[1]), both(one[2], other[2])])
    }
}

/// The partitions of each part of the application.
pub(crate) fn by_part(tasks: &TaskSet) -> impl Iterator<Item = (&Arc<str>, Vec<i32>)> {
    let mut rest = tasks.iter().peekable();
    std::iter::from_fn(move || {
        let (part, first) = rest.next()?;
        let mut indexes = vec![*first];
        while let Some((_, index)) = rest.next_if(|(next, _)| next == part) {
            indexes.push(*index);
        }
        Some((part, indexes))
    })
}

/// Tasks as messages have them.
pub fn to_ids(tasks: &TaskSet) -> Vec<TaskIds<'_>> {
    let ids = by_part(tasks);
    ids.map(|(subtopology_id, partitions)| TaskIds { subtopology_id, partitions }).collect()
}

/// The other way round.
pub fn from_ids(ids: &[TaskIds<'_>]) -> TaskSet {
    let one = |ids: &TaskIds<'_>| {
        let part: Arc<str> = Arc::from(ids.subtopology_id);
        ids.partitions.iter().map(move |index| (Arc::clone(&part), *index)).collect::<Vec<_>>()
    };
    ids.iter().flat_map(one).collect()
}
