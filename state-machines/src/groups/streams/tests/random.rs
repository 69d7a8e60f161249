//! Randomized tests of a streams group: lost responses, killed and restarted processes, slow
//! revocations, failing writes, and coordinator changes. No task may ever be active on two threads.
//! Once the faults stop, every task must be active.

use super::*;
use crate::scenario::lives;

const STEPS: usize = 100;
const PROCESSES: usize = 3;
const THREADS: usize = 5;

/// A small xorshift generator, so that each run is reproducible from its seed.
struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % sides as u64) as usize
    }

    fn one_in(&mut self, many: usize) -> bool {
        self.roll(many) == 0
    }
}

/// A model of a Kafka Streams thread. It closes tasks before it reports their revocation, and
/// starts new tasks after that.
#[derive(Default)]
struct Thread {
    id: String,
    epoch: i32,
    holds: Tasks,
    /// The last assignment that the thread received.
    given: Tasks,
    /// Whether the group coordinator has received the thread's owned tasks.
    is_known: bool,
}

struct Life {
    dice: Dice,
    rules: Rules,
    group: Streams,
    world: World,
    disk: Disk,
    at: Duration,
    threads: Vec<Thread>,
    next_id: usize,
    is_calm: bool,
}

impl Life {
    fn new(seed: u64) -> Self {
        let mut dice = Dice(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        let mut world = World::default();
        world.set("words", 1 + dice.roll(6) as u32);
        let delay = Duration::from_secs(dice.roll(3) as u64);
        let rules = Rules { copies: dice.roll(3), delay, ..rules() };
        let now = Now { at: Nanos::ZERO, wall_ms: 0 };
        let mut life = Self {
            dice,
            rules,
            group: Streams::new(Rc::from("g"), now),
            world,
            disk: Disk::default(),
            at: Duration::ZERO,
            threads: Vec::new(),
            next_id: 0,
            is_calm: false,
        };
        for _thread in 0..THREADS {
            let thread = life.new_thread();
            life.threads.push(thread);
        }
        life
    }

    fn new_thread(&mut self) -> Thread {
        self.next_id += 1;
        Thread { id: format!("m{}", self.next_id), ..Thread::default() }
    }

    fn now(&self) -> Now {
        Now { at: Nanos::ZERO + self.at, wall_ms: 0 }
    }

    /// Completes the writes in `actions`, and returns the resulting heartbeat response.
    fn carry_out(&mut self, actions: Vec<Action>) -> Option<Told> {
        let mut actions = VecDeque::from(actions);
        let mut last = None;
        while let Some(action) = actions.pop_front() {
            match action {
                Action::Tell(_, Reply::Streams(told)) => last = Some(*told),
                Action::Tell(_, other) => panic!("{other:?}"),
                Action::Write(write, lines) => {
                    let fails = !self.is_calm && self.dice.one_in(8);
                    // A write that is reported as failed may still have been committed.
                    if !fails || self.dice.one_in(2) {
                        self.disk.take(&lines);
                    }
                    let outcome =
                        if fails { Err(ErrorCode::CoordinatorNotAvailable) } else { Ok(()) };
                    let (now, mut more) = (self.now(), Vec::new());
                    self.group.written(now, write, outcome, &mut more);
                    actions.extend(more);
                }
            }
        }
        last
    }

    fn beat(&mut self, who: usize) {
        let thread = &mut self.threads[who];
        if thread.epoch == 0 {
            (thread.holds, thread.given) = (Tasks::default(), Tasks::default());
            thread.is_known = false;
        }
        let mut beat = beat(&thread.id, thread.epoch);
        beat.client_id = format!("thread-{who}");
        beat.process_id = (thread.epoch == 0).then(|| format!("p{}", who % PROCESSES));
        // A thread reports no owned tasks while it applies an assignment. Otherwise the group would
        // consider its tasks revoked, and only commit validation would prevent duplicate
        // processing.
        let tells = !thread.is_known && thread.holds == thread.given;
        beat.owned = tells.then(|| thread.holds.clone());
        thread.is_known = false;
        let (now, mut actions) = (self.now(), Vec::new());
        let with = (self.rules, &self.world as &dyn Topics);
        self.group.heartbeat(now, 0, beat, with, &mut actions);
        let Some(told) = self.carry_out(actions) else { return };
        if !self.is_calm && self.dice.one_in(6) {
            return;
        }
        self.world.make(&told.missing);
        let thread = &mut self.threads[who];
        match told.code {
            ErrorCode::None => {
                (thread.epoch, thread.is_known) = (told.epoch, true);
                thread.given = told.tasks.unwrap_or_else(|| thread.given.clone());
            }
            ErrorCode::CoordinatorNotAvailable => {}
            ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch => thread.epoch = 0,
            other => panic!("{other:?}"),
        }
    }

    /// Applies the thread's last assignment, which the next heartbeat reports.
    fn settle(&mut self, who: usize) {
        let thread = &mut self.threads[who];
        thread.holds = thread.given.clone();
        thread.is_known = false;
    }

    fn step(&mut self) {
        self.at += Duration::from_millis(self.dice.roll(300) as u64);
        let who = self.dice.roll(THREADS);
        match self.dice.roll(40) {
            0 => {
                // The thread is killed and restarted with the same state directory.
                self.threads[who] = self.new_thread();
            }
            1 => self.group = self.disk.restore(self.now()),
            2 => self.world.set("words", self.world.topics["words"]),
            3..12 => self.settle(who),
            _ => self.beat(who),
        }
    }

    fn check(&self) -> Result<(), String> {
        let mut active = BTreeSet::new();
        let mut states = BTreeSet::new();
        for (who, thread) in self.threads.iter().enumerate() {
            for task in &thread.holds.active {
                if !active.insert(task) {
                    return Err(format!("{task:?} is active on two threads"));
                }
            }
            for task in thread.holds.roles().into_iter().flatten() {
                if !states.insert((who % PROCESSES, task)) {
                    return Err(format!("{task:?} is held twice by one process"));
                }
            }
        }
        Ok(())
    }

    /// Stops injecting faults, then checks that the group becomes stable with all tasks assigned.
    fn calm_down(&mut self) -> Result<(), String> {
        self.is_calm = true;
        for _round in 0..30 {
            self.at += Duration::from_secs(1);
            for who in 0..THREADS {
                self.beat(who);
                self.settle(who);
                self.check()?;
            }
        }
        let tasks = self.world.topics["words"] as usize;
        let active = self.threads.iter().map(|thread| thread.holds.active.len()).sum::<usize>();
        let copies = self.threads.iter().map(|thread| thread.holds.standby.len()).sum::<usize>();
        let wanted = tasks * self.rules.copies.min(PROCESSES - 1);
        if (active, copies, self.group.state()) != (2 * tasks, wanted, "Stable") {
            let group = &self.group;
            return Err(format!("{active} active, {copies} standby for {tasks} partitions: {group:?}"));
        }
        Ok(())
    }
}

#[test]
fn nobody_works_on_what_somebody_else_works_on() {
    for seed in 1..=lives(500, 20_000) {
        let mut life = Life::new(seed);
        for step in 0..STEPS {
            life.step();
            let checked = life.check();
            assert!(checked.is_ok(), "seed {seed}, step {step}: {checked:?}");
        }
        let checked = life.calm_down();
        assert!(checked.is_ok(), "seed {seed}: {checked:?}");
    }
}
