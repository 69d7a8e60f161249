//! Tests the replication state machines in isolation and in thousands of random clusters.

use std::collections::BTreeMap;
use std::time::Duration;

use metadata::control::Lost;

use self::check::Checker;
use self::cluster::{Cluster, Role};

mod check;
mod cluster;
mod disk;

const STEPS: usize = 400;

/// A small PRNG, so that a seed fully determines a schedule.
struct Rng(u64);

impl Rng {
    fn new(seed: u64) -> Self {
        Self(seed.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    fn number(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn roll(&mut self, sides: usize) -> usize {
        ((self.number() >> 11) % sides as u64) as usize
    }

    fn one_in(&mut self, many: usize) -> bool {
        self.roll(many) == 0
    }
}

/// Prints a trace line if `CORELOG_TRACE` is set.
fn trace(text: impl FnOnce() -> String) {
    if std::env::var_os("CORELOG_TRACE").is_some() {
        println!("{}", text());
    }
}

/// Counts how often each interesting situation occurred.
#[derive(Default)]
struct Coverage(BTreeMap<&'static str, u64>);

impl Coverage {
    fn note(&mut self, what: &'static str) {
        *self.0.entry(what).or_default() += 1;
    }
}

/// Situations that a test run must reach for its coverage to be meaningful.
const REQUIRED_COVERAGE: [&str; 18] = [
    "the last in-sync replica had lost records",
    "a follower truncated",
    "a follower truncated what it had on disk",
    "a follower restarted at its leader's log start offset",
    "two logs diverged",
    "an eligible replica led",
    "an append was rejected for too few in-sync replicas",
    "a leader changed an ISR",
    "an ISR request was rejected as stale",
    "a request arrived on an abandoned connection",
    "a fenced replica was rejected as ineligible",
    "a follower with an older epoch was rejected",
    "a replaced leader was still acting as leader",
    "a request from a dead process was rejected",
    "a new leader's high watermark was not yet current",
    "a broker came back with an empty disk",
    "a new disk had to wait until the old one was fenced",
    "a log lost records that were on its disk",
];

fn schedules() -> u64 {
    match std::env::var("CORELOG_SCHEDULES") {
        Ok(text) => text.parse().expect("CORELOG_SCHEDULES is a number"),
        Err(_) if std::env::var_os("CORELOG_LONG").is_some() => 1_000_000,
        Err(_) => 1_000,
    }
}

#[test]
fn nothing_committed_is_ever_lost() {
    let mut coverage = Coverage::default();
    if let Ok(seed) = std::env::var("CORELOG_SEED") {
        run(seed.parse().expect("CORELOG_SEED is a number"), &mut coverage);
        return;
    }
    let known = include_str!("tests/seeds.txt").lines();
    let known = known.filter_map(|line| line.split('#').next()?.trim().parse().ok());
    let mut acked = 0;
    for (seed, count) in known.chain(0..schedules()).zip(1..) {
        let outcome =
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run(seed, &mut coverage)));
        match outcome {
            Ok(count) => acked += count,
            Err(panic) => {
                eprintln!(
                    "failed in schedule {count}; reproduce with: CORELOG_SEED={seed} cargo test -p broker nothing_committed_is_ever_lost"
                );
                std::panic::resume_unwind(panic);
            }
        }
    }
    println!("{acked} acknowledged records");
    for (what, count) in &coverage.0 {
        println!("{count:>8} {what}");
    }
    for what in REQUIRED_COVERAGE {
        assert!(coverage.0.contains_key(what), "situation never reached: {what}");
    }
    assert!(acked > schedules(), "hardly anything was acknowledged");
}

/// Runs one schedule and returns the number of acknowledged records.
fn run(seed: u64, coverage: &mut Coverage) -> u64 {
    let mut cluster = Cluster::new(Rng::new(seed));
    cluster.coverage = std::mem::take(coverage);
    let mut checker = Checker::new(cluster.parts);
    // Vary the fault rate between schedules.
    let fault_rate = 4 + cluster.rng.roll(60);
    for step in 0..STEPS {
        cluster.now = cluster.now + Duration::from_millis(cluster.rng.number() % 60);
        if cluster.rng.roll(400) < fault_rate {
            inject_fault(&mut cluster);
        } else {
            normal_step(&mut cluster, &mut checker);
        }
        checker.check(&cluster);
        if step % 16 == 0 {
            Checker::compare_logs(&cluster);
        }
    }
    heal(&mut cluster, &mut checker);
    *coverage = std::mem::take(&mut cluster.coverage);
    cluster.acked.iter().map(|acked| acked.len() as u64).sum()
}

/// Performs one random step of normal operation.
fn normal_step(cluster: &mut Cluster, checker: &mut Checker) {
    let (at, part) = (cluster.rng.roll(cluster.nodes.len()), cluster.rng.roll(cluster.parts));
    let what = cluster.rng.roll(100);
    if what < 40 {
        (0..1 + cluster.rng.roll(3)).for_each(|_| cluster.deliver());
        return;
    }
    if !cluster.nodes[at].is_up {
        // The controller eventually notices the missing heartbeats.
        if what < 55 {
            cluster.fence(at);
        }
        return;
    }
    if cluster.nodes[at].epoch.is_none() {
        return cluster.register(at);
    }
    match what {
        40..52 => (0..cluster.nodes.len()).for_each(|at| cluster.append(at, part)),
        52..66 => {
            cluster.sync(at, part);
            if cluster.rng.one_in(2) {
                cluster.sync(at, part);
            }
        }
        66..80 => cluster.send_fetch(at, part),
        80..86 => (0..cluster.nodes.len()).for_each(|at| cluster.check_isr(at, part)),
        86..92 => {
            let most = 1 + cluster.rng.roll(4);
            cluster.apply(at, most);
        }
        92..96 => {
            (0..cluster.nodes.len()).for_each(|at| checker.query_latest_offset(cluster, at, part));
        }
        96 => cluster.trim(at, part),
        _ => cluster.serve(at),
    }
}

/// Injects one random fault.
fn inject_fault(cluster: &mut Cluster) {
    let (at, part) = (cluster.rng.roll(cluster.nodes.len()), cluster.rng.roll(cluster.parts));
    if !cluster.nodes[at].is_up {
        match cluster.rng.roll(6) {
            0 if can_lose(cluster, at) => cluster.wipe(at),
            1 if can_lose(cluster, at) => cluster.damage(at, part),
            2 if can_lose(cluster, at) => {
                // The broker restarts with lost records before its absence is noticed.
                cluster.damage(at, part);
                cluster.fence(at);
                cluster.start(at);
                cluster.register(at);
                cluster.serve(at);
            }
            _ => cluster.start(at),
        }
        return;
    }
    match cluster.rng.roll(10) {
        0..3 => cluster.fence(at),
        3..6 => cluster.crash(at),
        6..9 => cluster.reconnect(at),
        // Power failure on all brokers.
        _ if cluster.rng.one_in(4) => {
            (0..cluster.nodes.len())
                .filter(|it| cluster.nodes[*it].is_up)
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|it| cluster.crash(it));
        }
        _ => {}
    }
}

/// Returns true if the cluster can tolerate data loss on this broker: another replica must have all
/// committed records, and fewer than `min.insync.replicas` brokers may have losses unknown to the
/// controller (KIP-966).
fn can_lose(cluster: &Cluster, at: usize) -> bool {
    let lossy = cluster.nodes.iter().filter(|node| node.lost != Lost::Nothing).count();
    (0..cluster.parts).all(|part| {
        let assignment = cluster.assignment(part);
        let members =
            assignment.in_sync.iter().chain(&assignment.eligible).map(|it| it.get() as usize);
        let members: Vec<usize> = members.collect();
        let is_intact =
            |other: &&usize| **other != at && cluster.nodes[**other].lost == Lost::Nothing;
        !members.contains(&at)
            || members.iter().any(|it| is_intact(&it)) && lossy + 1 < cluster.in_sync_min(part)
    })
}

/// Stops injecting faults; the cluster must then converge with all replicas in sync.
fn heal(cluster: &mut Cluster, checker: &mut Checker) {
    cluster.is_calm = true;
    for round in 0..400 {
        cluster.now = cluster.now + Duration::from_millis(100);
        for at in 0..cluster.nodes.len() {
            if !cluster.nodes[at].is_up {
                cluster.start(at);
            }
            if cluster.nodes[at].epoch.is_none() {
                cluster.fence(at);
                cluster.register(at);
            }
            cluster.serve(at);
            cluster.apply(at, usize::MAX);
            if round % 20 == 0 {
                cluster.reconnect(at);
            }
            for part in 0..cluster.parts {
                if round < 10 {
                    cluster.append(at, part);
                }
                cluster.sync(at, part);
                cluster.send_fetch(at, part);
                cluster.check_isr(at, part);
            }
        }
        while cluster.has_packets() && cluster.rng.roll(200) > 0 {
            cluster.deliver();
        }
        checker.check(cluster);
        if round > 10 && has_converged(cluster) {
            break;
        }
    }
    Checker::compare_logs(cluster);
    checker.finish(cluster);
}

fn has_converged(cluster: &Cluster) -> bool {
    (0..cluster.parts).all(|part| {
        let assignment = cluster.assignment(part);
        let ends: Vec<_> = cluster
            .nodes
            .iter()
            .map(|it| (it.replicas[part].disk.synced, it.replicas[part].disk.end_offset()))
            .collect();
        let leads = cluster.nodes.iter().any(|node| match &node.replicas[part].role {
            Role::Leads { leader, .. } => leader.high_watermark().get() == ends[0].0,
            Role::Idle | Role::Follows(_) => false,
        });
        leads
            && assignment.in_sync.len() == assignment.replicas.len()
            && ends.iter().all(|it| *it == (ends[0].0, ends[0].0))
    })
}
