//! Tests of the task assignor.

use super::super::assign::{Candidate, assign};
use super::*;

fn parts(stateful: i32, stateless: i32) -> BTreeMap<Arc<str>, ConfiguredSubtopology> {
    let part = |tasks, has_state| ConfiguredSubtopology { tasks, has_state, topics: Vec::new() };
    BTreeMap::from([
        (Arc::from("s"), part(stateful, true)),
        (Arc::from("t"), part(stateless, false)),
    ])
}

/// Runs the assignor for members of `processes` whose previous assignments are `before`.
fn run_assignor(
    processes: &[&str],
    before: &[Tasks],
    parts: &BTreeMap<Arc<str>, ConfiguredSubtopology>,
    standby_replicas: usize,
) -> Vec<Tasks> {
    let nothing = Tasks::default();
    let candidates = processes.iter().enumerate();
    let candidates = candidates
        .map(|(at, process)| Candidate { process, previous: before.get(at).unwrap_or(&nothing) });
    assign(&candidates.collect::<Vec<_>>(), parts, standby_replicas)
}

fn spread(assignments: &[Tasks], count: impl Fn(&Tasks) -> usize) -> (usize, usize) {
    let counts = || assignments.iter().map(&count);
    (counts().min().unwrap_or(0), counts().max().unwrap_or(0))
}

fn moved(before: &[Tasks], after: &[Tasks]) -> usize {
    before.iter().zip(after).map(|(before, after)| (&before.active - &after.active).len()).sum()
}

#[test]
fn tasks_are_balanced_with_minimal_movement() {
    for members in 1..6usize {
        for (stateful, stateless) in [(0, 7), (5, 0), (4, 7), (12, 3), (1, 1)] {
            let names: Vec<String> = (0..=members).map(|at| format!("p{at}")).collect();
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            let parts = parts(stateful, stateless);
            let first = run_assignor(&names[..members], &[], &parts, 0);
            let all: TaskSet = first.iter().flat_map(|it| it.active.iter().cloned()).collect();
            assert_eq!(all.len(), (stateful + stateless).unsigned_abs() as usize);
            let has_state = |task: &&Task| *task.0 == *"s";
            for count in
                [(&|it: &Tasks| it.active.len()) as &dyn Fn(&Tasks) -> usize, &|it: &Tasks| {
                    it.active.iter().filter(has_state).count()
                }]
            {
                let (least, most) = spread(&first, count);
                assert!(most - least <= 1, "{members} members, {stateful}+{stateless}: {first:?}");
            }
            // Reassigning changes nothing, and an added member takes only its fair share.
            assert_eq!(run_assignor(&names[..members], &first, &parts, 0), first);
            let more = run_assignor(&names, &first, &parts, 0);
            let (least, most) = spread(&more, |it| it.active.len());
            assert!(most - least <= 1);
            assert!(moved(&first, &more) <= more[members].active.len() + 1, "{first:?} {more:?}");
        }
    }
}

#[test]
fn standbys_are_on_other_processes_and_take_over() {
    let parts = parts(6, 0);
    // Two threads of one process, and two other processes.
    let names = ["p", "p", "q", "r"];
    let first = run_assignor(&names, &[], &parts, 1);
    for at in 0..6 {
        let task: Task = (Arc::from("s"), at);
        let holders = first.iter().zip(names).filter(|(assignment, _)| assignment.contains(&task));
        let holders: BTreeSet<&str> = holders.map(|(_, name)| name).collect();
        assert_eq!(holders.len(), 2, "{first:?}");
    }
    // With three processes, each task can have at most two standbys.
    let saturated = run_assignor(&names, &[], &parts, 5);
    assert_eq!(saturated.iter().map(|it| it.standby.len()).sum::<usize>(), 12);
    // `p` fails: each of its active tasks moves to the member that has the standby.
    let left = run_assignor(&names[2..], &first[2..], &parts, 1);
    for (before, after) in first[2..].iter().zip(&left) {
        assert_eq!(after.active, &before.active | &before.standby, "{first:?} {left:?}");
    }
    // `r` fails: the remaining members end up balanced, and none of their active tasks moves.
    let left = run_assignor(&names[..3], &first[..3], &parts, 1);
    assert_eq!(spread(&left, |it| it.active.len()), (2, 2), "{first:?} {left:?}");
    assert_eq!(moved(&first[..3], &left), 0, "{first:?} {left:?}");
}

#[test]
fn largest_topology_is_balanced_over_the_largest_group() {
    let names: Vec<String> = (0..10_000).map(|at| format!("p{}", at / 4)).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let assignments = run_assignor(&names, &[], &parts(30_000, 0), 2);
    assert_eq!(spread(&assignments, |it| it.active.len()), (3, 3));
    assert_eq!(assignments.iter().map(|it| it.standby.len()).sum::<usize>(), 60_000);
}
