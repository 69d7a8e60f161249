//! The sticky task assignor: a pure function from the members and their previous tasks to active
//! and standby tasks.
//!
//! Tasks are spread as evenly as possible while moving as few as possible. A task that must move
//! goes to a process that already has its state, if there is one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::tasks::{Task, Tasks};
use super::topology::Part;

/// The assignor's view of a member.
pub(super) struct Candidate<'a> {
    /// The member's process ID. Members of a process share a state directory, which can hold a
    /// task's state only once.
    pub(super) process: &'a str,
    /// The member's previous target assignment.
    pub(super) before: &'a Tasks,
}

/// Computes the target assignment of each member, in order, with `standby_replicas` standbys for
/// each stateful task.
pub(super) fn assign(
    members: &[Candidate<'_>],
    parts: &BTreeMap<Arc<str>, Part>,
    copies: usize,
) -> Vec<Tasks> {
    let mut sharing = Sharing::new(members);
    if members.is_empty() {
        return sharing.shares;
    }
    let of = |has_state: bool| -> Vec<Task> {
        let parts = parts.iter().filter(|(_, part)| part.has_state == has_state);
        parts.flat_map(|(id, part)| (0..part.tasks).map(|at| (Arc::clone(id), at))).collect()
    };
    // Assign stateful tasks first, so that they are also balanced on their own.
    let stateful = of(true);
    sharing.give_active(&stateful);
    sharing.give_active(&of(false));
    for _copy in 0..copies {
        sharing.give_standby(&stateful);
    }
    sharing.shares
}

struct Sharing<'a> {
    members: &'a [Candidate<'a>],
    shares: Vec<Tasks>,
    /// The previous (`had`) and the newly assigned (`has`) tasks of each process.
    had: BTreeMap<&'a str, BTreeSet<&'a Task>>,
    has: BTreeMap<&'a str, BTreeSet<Task>>,
}

impl<'a> Sharing<'a> {
    fn new(members: &'a [Candidate<'a>]) -> Self {
        let mut had: BTreeMap<&str, BTreeSet<&Task>> = BTreeMap::new();
        for member in members {
            let tasks = member.before.roles().into_iter().flatten();
            had.entry(member.process).or_default().extend(tasks);
        }
        let shares = vec![Tasks::default(); members.len()];
        Self { members, shares, had, has: BTreeMap::new() }
    }

    fn load(&self, member: usize) -> usize {
        self.shares[member].active.len() + self.shares[member].standby.len()
    }

    /// Whether the member's process already has the task's state.
    fn had(&self, member: usize, task: &Task) -> bool {
        self.had.get(self.members[member].process).is_some_and(|had| had.contains(task))
    }

    /// Assigns each task to one member as an active task.
    fn give_active(&mut self, tasks: &[Task]) {
        let given: usize = self.shares.iter().map(|share| share.active.len()).sum();
        let all = given + tasks.len();
        let (each, more) = (all / self.shares.len(), all % self.shares.len());
        // `more` is the number of members that may get one task above the quota.
        let with_more = self.shares.iter().filter(|share| share.active.len() > each).count();
        let mut more = more.saturating_sub(with_more);
        let owners: BTreeMap<&Task, usize> = self
            .members
            .iter()
            .enumerate()
            .flat_map(|(at, member)| member.before.active.iter().map(move |task| (task, at)))
            .collect();
        let mut left: Vec<&Task> = Vec::new();
        let mut keep = |sharing: &mut Self, task: &Task, member: Option<usize>| {
            let Some(member) = member else { return false };
            let count = sharing.shares[member].active.len();
            if count > each || count == each && more == 0 {
                return false;
            }
            more -= usize::from(count == each);
            sharing.put(member, task, |share| &mut share.active);
            true
        };
        for task in tasks {
            if !keep(self, task, owners.get(task).copied()) {
                left.push(task);
            }
        }
        left.retain(|task| {
            let near = (0..self.shares.len()).filter(|member| self.had(*member, task));
            let near = near.min_by_key(|member| self.shares[*member].active.len());
            !keep(self, task, near)
        });
        for task in left {
            let least = (0..self.shares.len()).min_by_key(|it| self.shares[*it].active.len());
            self.put(least.unwrap_or(0), task, |share| &mut share.active);
        }
    }

    /// Adds one standby for each task, on a process that does not have the task yet, if there is
    /// one.
    fn give_standby(&mut self, tasks: &[Task]) {
        let given: usize = (0..self.shares.len()).map(|member| self.load(member)).sum();
        let most = (given + tasks.len()).div_ceil(self.shares.len());
        let mut left = Vec::new();
        for task in tasks {
            let near = self.without(task).filter(|it| self.had(*it, task) && self.load(*it) < most);
            match near.min_by_key(|member| self.load(*member)) {
                Some(member) => self.put(member, task, |share| &mut share.standby),
                None => left.push(task),
            }
        }
        for task in left {
            let least = self.without(task).min_by_key(|member| self.load(*member));
            if let Some(member) = least {
                self.put(member, task, |share| &mut share.standby);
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
        role(&mut self.shares[member]).insert(task.clone());
        self.has.entry(self.members[member].process).or_default().insert(task.clone());
    }
}
