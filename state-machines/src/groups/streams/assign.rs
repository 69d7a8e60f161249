//! The sticky task assignor: a pure function from the members and their previous tasks to active
//! and standby tasks.
//!
//! Tasks are spread as evenly as possible while moving as few as possible. A task that must move
//! goes to a process that already has its state, if there is one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::tasks::{Task, Tasks};
use super::topology::ConfiguredSubtopology;

/// The assignor's view of a member.
pub(super) struct Candidate<'a> {
    /// The member's process ID. Members of a process share a state directory, which can hold a
    /// task's state only once.
    pub(super) process: &'a str,
    /// The member's previous target assignment.
    pub(super) previous: &'a Tasks,
}

/// Computes the target assignment of each member, in order, with `standby_replicas` standbys for
/// each stateful task.
pub(super) fn assign(
    members: &[Candidate<'_>],
    subtopologies: &BTreeMap<Arc<str>, ConfiguredSubtopology>,
    standby_replicas: usize,
) -> Vec<Tasks> {
    let mut builder = AssignmentBuilder::new(members);
    if members.is_empty() {
        return builder.assignments;
    }
    let of = |has_state: bool| -> Vec<Task> {
        let subtopologies =
            subtopologies.iter().filter(|(_, subtopology)| subtopology.has_state == has_state);
        subtopologies
            .flat_map(|(id, subtopology)| (0..subtopology.tasks).map(|at| (Arc::clone(id), at)))
            .collect()
    };
    // Assign stateful tasks first, so that they are also balanced on their own.
    let stateful = of(true);
    builder.assign_active(&stateful);
    builder.assign_active(&of(false));
    for _copy in 0..standby_replicas {
        builder.assign_standby(&stateful);
    }
    builder.assignments
}

struct AssignmentBuilder<'a> {
    members: &'a [Candidate<'a>],
    assignments: Vec<Tasks>,
    /// The previous (`had`) and the newly assigned (`has`) tasks of each process.
    had: BTreeMap<&'a str, BTreeSet<&'a Task>>,
    has: BTreeMap<&'a str, BTreeSet<Task>>,
}

impl<'a> AssignmentBuilder<'a> {
    fn new(members: &'a [Candidate<'a>]) -> Self {
        let mut had: BTreeMap<&str, BTreeSet<&Task>> = BTreeMap::new();
        for member in members {
            let tasks = member.previous.roles().into_iter().flatten();
            had.entry(member.process).or_default().extend(tasks);
        }
        let assignments = vec![Tasks::default(); members.len()];
        Self { members, assignments, had, has: BTreeMap::new() }
    }

    fn load(&self, member: usize) -> usize {
        self.assignments[member].active.len() + self.assignments[member].standby.len()
    }

    /// Whether the member's process already has the task's state.
    fn had(&self, member: usize, task: &Task) -> bool {
        self.had.get(self.members[member].process).is_some_and(|had| had.contains(task))
    }

    /// Assigns each task to one member as an active task.
    fn assign_active(&mut self, tasks: &[Task]) {
        let assigned: usize =
            self.assignments.iter().map(|assignment| assignment.active.len()).sum();
        let all = assigned + tasks.len();
        let (quota, more) = (all / self.assignments.len(), all % self.assignments.len());
        // `more` is the number of members that may get one task above the quota.
        let with_more =
            self.assignments.iter().filter(|assignment| assignment.active.len() > quota).count();
        let mut more = more.saturating_sub(with_more);
        let owners: BTreeMap<&Task, usize> = self
            .members
            .iter()
            .enumerate()
            .flat_map(|(at, member)| member.previous.active.iter().map(move |task| (task, at)))
            .collect();
        let mut unassigned: Vec<&Task> = Vec::new();
        let mut keep = |builder: &mut Self, task: &Task, member: Option<usize>| {
            let Some(member) = member else { return false };
            let count = builder.assignments[member].active.len();
            if count > quota || count == quota && more == 0 {
                return false;
            }
            more -= usize::from(count == quota);
            builder.put(member, task, |assignment| &mut assignment.active);
            true
        };
        for task in tasks {
            if !keep(self, task, owners.get(task).copied()) {
                unassigned.push(task);
            }
        }
        unassigned.retain(|task| {
            let with_state = (0..self.assignments.len()).filter(|member| self.had(*member, task));
            let with_state = with_state.min_by_key(|member| self.assignments[*member].active.len());
            !keep(self, task, with_state)
        });
        for task in unassigned {
            let least =
                (0..self.assignments.len()).min_by_key(|it| self.assignments[*it].active.len());
            self.put(least.unwrap_or(0), task, |assignment| &mut assignment.active);
        }
    }

    /// Adds one standby for each task, on a process that does not have the task yet, if there is
    /// one.
    fn assign_standby(&mut self, tasks: &[Task]) {
        let assigned: usize = (0..self.assignments.len()).map(|member| self.load(member)).sum();
        let most = (assigned + tasks.len()).div_ceil(self.assignments.len());
        let mut unassigned = Vec::new();
        for task in tasks {
            let with_state =
                self.without(task).filter(|it| self.had(*it, task) && self.load(*it) < most);
            match with_state.min_by_key(|member| self.load(*member)) {
                Some(member) => self.put(member, task, |assignment| &mut assignment.standby),
                None => unassigned.push(task),
            }
        }
        for task in unassigned {
            let least = self.without(task).min_by_key(|member| self.load(*member));
            if let Some(member) = least {
                self.put(member, task, |assignment| &mut assignment.standby);
            }
        }
    }

    /// Returns the members whose process has not been assigned `task`.
    fn without(&self, task: &Task) -> impl Iterator<Item = usize> {
        let has = |member: &usize| {
            self.has.get(self.members[*member].process).is_some_and(|has| has.contains(task))
        };
        (0..self.members.len()).filter(move |member| !has(member))
    }

    fn put(
        &mut self,
        member: usize,
        task: &Task,
        role: impl Fn(&mut Tasks) -> &mut BTreeSet<Task>,
    ) {
        role(&mut self.assignments[member]).insert(task.clone());
        self.has.entry(self.members[member].process).or_default().insert(task.clone());
    }
}
