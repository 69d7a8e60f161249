//! Randomized tests of a streams group: lost responses, killed and restarted processes, slow
//! revocations, failing writes, and coordinator changes. No task may ever be active on two threads.
//! Once the faults stop, every task must be active.

use super::*;
use crate::scenario::{Rng, run_count};

const STEPS: usize = 100;
const PROCESSES: usize = 3;
const THREADS: usize = 5;

/// A model of a Kafka Streams thread. It closes tasks before it reports their revocation, and
/// starts new tasks after that.
#[derive(Default)]
struct Thread {
    id: String,
    epoch: i32,
    owned: Tasks,
    /// The last assignment that the thread received.
    assigned: Tasks,
    /// Whether the group coordinator has received the thread's owned tasks.
    is_reported: bool,
}

struct Simulation {
    rng: Rng,
    config: StreamsGroupConfig,
    group: StreamsGroup,
    world: TestTopics,
    disk: Disk,
    at: Duration,
    threads: Vec<Thread>,
    next_id: usize,
    faults_disabled: bool,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let mut world = TestTopics::default();
        world.set("words", 1 + rng.below(6) as u32);
        let initial_delay = Duration::from_secs(rng.below(3) as u64);
        let config =
            StreamsGroupConfig { standby_replicas: rng.below(3), initial_delay, ..config() };
        let now = Now { at: Nanos::ZERO, wall_ms: 0 };
        let mut simulation = Self {
            rng,
            config,
            group: StreamsGroup::new(Rc::from("g"), now),
            world,
            disk: Disk::default(),
            at: Duration::ZERO,
            threads: Vec::new(),
            next_id: 0,
            faults_disabled: false,
        };
        for _thread in 0..THREADS {
            let thread = simulation.new_thread();
            simulation.threads.push(thread);
        }
        simulation
    }

    fn new_thread(&mut self) -> Thread {
        self.next_id += 1;
        Thread { id: format!("m{}", self.next_id), ..Thread::default() }
    }

    fn now(&self) -> Now {
        Now { at: Nanos::ZERO + self.at, wall_ms: 0 }
    }

    /// Completes the writes in `actions`, and returns the resulting heartbeat response.
    fn perform_actions(&mut self, actions: Vec<Action>) -> Option<StreamsHeartbeatResult> {
        let mut actions = VecDeque::from(actions);
        let mut last = None;
        while let Some(action) = actions.pop_front() {
            match action {
                Action::Respond(_, Reply::Streams(result)) => last = Some(*result),
                Action::Respond(_, other) => panic!("{other:?}"),
                Action::Write(write, records) => {
                    let fails = !self.faults_disabled && self.rng.one_in(8);
                    // A write that is reported as failed may still have been committed.
                    if !fails || self.rng.one_in(2) {
                        self.disk.apply(&records);
                    }
                    let outcome =
                        if fails { Err(ErrorCode::CoordinatorNotAvailable) } else { Ok(()) };
                    let (now, mut more) = (self.now(), Vec::new());
                    self.group.on_write_complete(now, write, outcome, &mut more);
                    actions.extend(more);
                }
            }
        }
        last
    }

    fn send_heartbeat(&mut self, index: usize) {
        let thread = &mut self.threads[index];
        if thread.epoch == 0 {
            (thread.owned, thread.assigned) = (Tasks::default(), Tasks::default());
            thread.is_reported = false;
        }
        let mut heartbeat = heartbeat(&thread.id, thread.epoch);
        heartbeat.client_id = format!("thread-{index}");
        heartbeat.process_id = (thread.epoch == 0).then(|| format!("p{}", index % PROCESSES));
        // A thread reports no owned tasks while it applies an assignment. Otherwise the group would
        // consider its tasks revoked, and only commit validation would prevent duplicate
        // processing.
        let reports_owned = !thread.is_reported && thread.owned == thread.assigned;
        heartbeat.owned = reports_owned.then(|| thread.owned.clone());
        thread.is_reported = false;
        let (now, mut actions) = (self.now(), Vec::new());
        let with = (self.config, &self.world as &dyn TopicCatalog);
        self.group.heartbeat(now, 0, heartbeat, with, &mut actions);
        let Some(result) = self.perform_actions(actions) else { return };
        if !self.faults_disabled && self.rng.one_in(6) {
            return;
        }
        self.world.create(&result.missing);
        let thread = &mut self.threads[index];
        match result.code {
            ErrorCode::None => {
                (thread.epoch, thread.is_reported) = (result.epoch, true);
                thread.assigned = result.tasks.unwrap_or_else(|| thread.assigned.clone());
            }
            ErrorCode::CoordinatorNotAvailable => {}
            ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch => thread.epoch = 0,
            other => panic!("{other:?}"),
        }
    }

    /// Applies the thread's last assignment, which the next heartbeat reports.
    fn adopt_assignment(&mut self, index: usize) {
        let thread = &mut self.threads[index];
        thread.owned = thread.assigned.clone();
        thread.is_reported = false;
    }

    fn step(&mut self) {
        self.at += Duration::from_millis(self.rng.below(300) as u64);
        let index = self.rng.below(THREADS);
        match self.rng.below(40) {
            0 => {
                // The thread is killed and restarted with the same state directory.
                self.threads[index] = self.new_thread();
            }
            1 => self.group = self.disk.restore(self.now()),
            2 => self.world.set("words", self.world.topics["words"]),
            3..12 => self.adopt_assignment(index),
            _ => self.send_heartbeat(index),
        }
    }

    fn check(&self) -> Result<(), String> {
        let mut active = BTreeSet::new();
        let mut states = BTreeSet::new();
        for (index, thread) in self.threads.iter().enumerate() {
            for task in &thread.owned.active {
                if !active.insert(task) {
                    return Err(format!("{task:?} is active on two threads"));
                }
            }
            for task in thread.owned.roles().into_iter().flatten() {
                if !states.insert((index % PROCESSES, task)) {
                    return Err(format!("{task:?} is held twice by one process"));
                }
            }
        }
        Ok(())
    }

    /// Stops injecting faults, then checks that the group becomes stable with all tasks assigned.
    fn converge(&mut self) -> Result<(), String> {
        self.faults_disabled = true;
        for _round in 0..30 {
            self.at += Duration::from_secs(1);
            for index in 0..THREADS {
                self.send_heartbeat(index);
                self.adopt_assignment(index);
                self.check()?;
            }
        }
        let tasks = self.world.topics["words"] as usize;
        let active = self.threads.iter().map(|thread| thread.owned.active.len()).sum::<usize>();
        let standby = self.threads.iter().map(|thread| thread.owned.standby.len()).sum::<usize>();
        let wanted = tasks * self.config.standby_replicas.min(PROCESSES - 1);
        if (active, standby, self.group.state()) != (2 * tasks, wanted, "Stable") {
            let group = &self.group;
            return Err(format!(
                "{active} active, {standby} standby for {tasks} partitions: {group:?}"
            ));
        }
        Ok(())
    }
}

#[test]
fn no_task_is_active_twice_under_random_events() {
    for seed in 1..=run_count(500, 20_000) {
        let mut simulation = Simulation::new(seed);
        for step in 0..STEPS {
            simulation.step();
            let checked = simulation.check();
            assert!(checked.is_ok(), "seed {seed}, step {step}: {checked:?}");
        }
        let checked = simulation.converge();
        assert!(checked.is_ok(), "seed {seed}: {checked:?}");
    }
}
