//! The sticky task assignor: a pure function from the members and their previous tasks to active
//! and standby tasks.
//!
//! Tasks are spread as evenly as possible while moving as few as possible. A task that must move
//! goes to a process that already has its state, if there is one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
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
    if members.is_empty() {
        return Vec::new();
    }
    let of = |has_state: bool| {
        let subtopologies =
            subtopologies.iter().filter(move |(_, subtopology)| subtopology.has_state == has_state);
        subtopologies
            .flat_map(|(id, subtopology)| (0..subtopology.tasks).map(|at| (Arc::clone(id), at)))
    };
    // Assign stateful tasks first, so that they are also balanced on their own.
    let mut tasks: Vec<Task> = of(true).collect();
    let stateful = tasks.len();
    tasks.extend(of(false));
    let mut builder = AssignmentBuilder::new(members, &tasks);
    builder.assign_active(0..stateful);
    builder.assign_active(stateful..tasks.len());
    for _copy in 0..standby_replicas {
        builder.assign_standby(0..stateful);
    }
    let set = |held: &[usize]| held.iter().map(|task| tasks[*task].clone()).collect();
    let roles = builder.members.iter();
    roles.map(|it| Tasks::of([set(&it.active), set(&it.standby), BTreeSet::new()])).collect()
}

/// A member's number of tasks and its position. The order is that in which members receive tasks.
type Load = (usize, usize);

/// The assignment in progress. Members, processes and tasks are identified by their positions.
struct AssignmentBuilder {
    members: Vec<MemberTasks>,
    tasks: Vec<Placement>,
    /// The members of each process.
    processes: Vec<BTreeSet<Load>>,
    /// The least loaded member of each process.
    least_loaded: BTreeSet<Load>,
}

struct MemberTasks {
    process: usize,
    active: Vec<usize>,
    standby: Vec<usize>,
}

impl MemberTasks {
    fn load(&self) -> usize {
        self.active.len() + self.standby.len()
    }
}

#[derive(Clone, Default)]
struct Placement {
    /// The member on which the task was active.
    owner: Option<usize>,
    /// The processes that had the task, and so have its state.
    had: Vec<usize>,
    /// The processes that have been assigned the task.
    has: Vec<usize>,
}

impl AssignmentBuilder {
    fn new(candidates: &[Candidate<'_>], tasks: &[Task]) -> Self {
        let firsts = tasks.iter().enumerate().filter(|(_, (_, index))| *index == 0);
        let firsts: BTreeMap<&str, usize> = firsts.map(|(at, (id, _))| (&**id, at)).collect();
        let position = |task: &Task| {
            let at = firsts.get(&*task.0)? + usize::try_from(task.1).ok()?;
            // An index past the end of its subtopology finds a task with a lower index.
            (tasks.get(at)?.1 == task.1).then_some(at)
        };
        let mut this = Self {
            members: Vec::new(),
            tasks: vec![Placement::default(); tasks.len()],
            processes: Vec::new(),
            least_loaded: BTreeSet::new(),
        };
        let mut processes = BTreeMap::new();
        for (member, candidate) in candidates.iter().enumerate() {
            let process = *processes.entry(candidate.process).or_insert_with(|| {
                this.least_loaded.insert((0, member));
                this.processes.push(BTreeSet::new());
                this.processes.len() - 1
            });
            this.processes[process].insert((0, member));
            this.members.push(MemberTasks { process, active: Vec::new(), standby: Vec::new() });
            let Tasks { active, standby, warmup } = candidate.previous;
            for task in active.iter().filter_map(position) {
                this.tasks[task].owner = Some(member);
                this.tasks[task].had.push(process);
            }
            for task in standby.iter().chain(warmup).filter_map(position) {
                this.tasks[task].had.push(process);
            }
        }
        this
    }

    /// Assigns each task to one member as an active task. No standbys may be assigned yet.
    fn assign_active(&mut self, tasks: Range<usize>) {
        let all = self.members.iter().map(MemberTasks::load).sum::<usize>() + tasks.len();
        let (quota, more) = (all / self.members.len(), all % self.members.len());
        // `more` is the number of members that may get one task above the quota.
        let with_more = self.members.iter().filter(|member| member.load() > quota).count();
        let mut more = more.saturating_sub(with_more);
        let mut keep = |builder: &mut Self, task: usize, member: Option<usize>| {
            let Some(member) = member else { return false };
            let count = builder.members[member].load();
            if count > quota || count == quota && more == 0 {
                return false;
            }
            more -= usize::from(count == quota);
            builder.put(member, task, |member| &mut member.active);
            true
        };
        let mut unassigned: Vec<usize> = tasks.collect();
        unassigned.retain(|&task| {
            let owner = self.tasks[task].owner;
            !keep(self, task, owner)
        });
        unassigned.retain(|&task| {
            let with_state = self.least_with_state(task).map(|(_, member)| member);
            !keep(self, task, with_state)
        });
        for task in unassigned {
            self.put(self.least(task).unwrap_or(0), task, |member| &mut member.active);
        }
    }

    /// Adds one standby for each task, on a process that does not have the task yet, if there is
    /// one.
    fn assign_standby(&mut self, tasks: Range<usize>) {
        let assigned: usize = self.members.iter().map(MemberTasks::load).sum();
        let most = (assigned + tasks.len()).div_ceil(self.members.len());
        let mut unassigned = Vec::new();
        for task in tasks {
            match self.least_with_state(task).filter(|(load, _)| *load < most) {
                Some((_, member)) => self.put(member, task, |member| &mut member.standby),
                None => unassigned.push(task),
            }
        }
        for task in unassigned {
            if let Some(member) = self.least(task) {
                self.put(member, task, |member| &mut member.standby);
            }
        }
    }

    /// Returns the least loaded member whose process has not been assigned `task`.
    fn least(&self, task: usize) -> Option<usize> {
        let mut members = self.least_loaded.iter().map(|(_, member)| *member);
        members.find(|member| !self.tasks[task].has.contains(&self.members[*member].process))
    }

    /// Like [`Self::least`], among the processes that have the task's state.
    fn least_with_state(&self, task: usize) -> Option<Load> {
        let Placement { had, has, .. } = &self.tasks[task];
        let processes = had.iter().filter(|process| !has.contains(process));
        processes.filter_map(|process| self.processes[*process].first().copied()).min()
    }

    fn put(&mut self, member: usize, task: usize, role: fn(&mut MemberTasks) -> &mut Vec<usize>) {
        let (process, load) = (self.members[member].process, self.members[member].load());
        role(&mut self.members[member]).push(task);
        self.tasks[task].has.push(process);
        let members = &mut self.processes[process];
        members.remove(&(load, member));
        members.insert((load + 1, member));
        if self.least_loaded.remove(&(load, member)) {
            self.least_loaded.extend(members.first());
        }
    }
}
