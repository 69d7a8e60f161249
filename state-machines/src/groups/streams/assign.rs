//! Who shall work on which tasks, and who keeps copies of their state. A pure function of the members and what they had.
//!
//! Everybody gets the same number of tasks, as far as that comes out even, and as few of them move as that allows. A task
//! that must move goes where its state is, if anybody has it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::tasks::{Task, Tasks};
use super::topology::Part;

/// A member, as far as its share depends on it.
pub(super) struct Candidate<'a> {
    /// The process it is part of. All members of a process use one directory, so a state is there only once.
    pub(super) process: &'a str,
    /// What it was to hold so far.
    pub(super) before: &'a Tasks,
}

/// What each of the members shall hold, in their order, with `copies` of each state beside the one that is worked with.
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
    // Those with state first, so that they are shared out evenly by themselves, too.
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
    /// What each process had, and what it has now.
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

    /// Whether the state of a task is in this member's directory.
    fn had(&self, member: usize, task: &Task) -> bool {
        self.had.get(self.members[member].process).is_some_and(|had| had.contains(task))
    }

    /// Gives each task to one member.
    fn give_active(&mut self, tasks: &[Task]) {
        let given: usize = self.shares.iter().map(|share| share.active.len()).sum();
        let all = given + tasks.len();
        let (each, more) = (all / self.shares.len(), all % self.shares.len());
        // So many may have one more than the others.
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

    /// Has one more process keep a copy of each task's state, as long as there is one that has none.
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

    /// The members of processes that do not have a task.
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
