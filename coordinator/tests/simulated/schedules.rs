//! Random fault schedules: coordinators crash, get isolated and lose disks while clients send
//! commands and fetch metadata.
//!
//! Invariants: a record observed at a version never changes, an acknowledged command is the record
//! at its version, each term has one leader, and the quorum makes progress once all faults are
//! healed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;
use std::time::Duration;

use metadata::acl::{Acl, AclEntry, Operation, Pattern, Permission, ResourceType};
use metadata::control::{Command, Reply};
use metadata::{Image, Record};
use protocol::Offset;
use protocol::native::quorum::QuorumRequest;
use runtime::sim::{DiskFaults, Latency, LinkFaults, Sim};
use runtime::{TaskClass, World};

use crate::broker::ControllerClient;
use crate::quorum::{Quorum, address, machine, run_scenario};
use crate::scenarios::{feature, leader, until_voters};

/// Number of faults per schedule.
const FAULTS_PER_SCHEDULE: usize = 25;
/// Time for a membership change to reach every node.
const PROPAGATION_DELAY: Duration = Duration::from_millis(500);
/// Time within which a healed quorum must commit a command.
const PROGRESS: Duration = Duration::from_secs(20);

/// The observations of all clients so far.
#[derive(Default)]
struct Observations {
    records: BTreeMap<Offset, Record>,
    /// Acknowledged commands: the feature, its level, and the resulting metadata version.
    acknowledged: Vec<(String, i16, Offset)>,
    leaders: BTreeMap<u64, u32>,
    /// How often each fault was injected.
    marks: BTreeMap<&'static str, u32>,
}

impl Observations {
    fn record(&mut self, version: Offset, record: &Record) {
        let first = self.records.entry(version).or_insert_with(|| record.clone());
        assert_eq!(first, record, "the record at {version} has changed");
    }

    fn leader(&mut self, (term, id): (u64, u32)) {
        let first = *self.leaders.entry(term).or_insert(id);
        assert_eq!(first, id, "term {term} has two leaders");
    }

    fn mark(&mut self, what: &'static str) {
        *self.marks.entry(what).or_default() += 1;
    }
}

struct Rng(u64);

impl Rng {
    fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    fn roll(&mut self, sides: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % sides
    }

    fn millis(&mut self, most: u64) -> Duration {
        Duration::from_millis(self.roll(most))
    }
}

/// Repeatedly raises the level of a feature.
async fn decide(
    world: World,
    count: u32,
    name: usize,
    seen: Rc<RefCell<Observations>>,
    over: Rc<Cell<bool>>,
) {
    let mut client = ControllerClient::new(&world, count);
    let name = format!("client-{name}");
    for level in 1.. {
        if over.get() {
            return;
        }
        if let Some((_, version)) = client.try_decide(&feature(&name, level)).await {
            seen.borrow_mut().acknowledged.push((name.clone(), level, version));
        }
        world.sleep(Duration::from_millis(150)).await;
    }
}

async fn follow(world: World, count: u32, seen: Rc<RefCell<Observations>>, over: Rc<Cell<bool>>) {
    let (mut client, mut image) = (ControllerClient::new(&world, count), Image::new());
    while !over.get() {
        let record = |version, record: &Record| seen.borrow_mut().record(version, record);
        client.follow_records(&mut image, 300, record).await;
    }
}

/// Repeatedly checks whether one coordinator is the leader.
async fn watch(world: World, id: u32, seen: Rc<RefCell<Observations>>, over: Rc<Cell<bool>>) {
    while !over.get() {
        let mut client = ControllerClient::only(&world, id);
        if let Some(leader) = client.current_leader().await {
            seen.borrow_mut().leader(leader);
        }
        world.sleep(Duration::from_millis(300)).await;
    }
}

/// Injects random faults into a quorum.
struct FaultInjector {
    quorum: Quorum,
    count: u32,
    world: World,
    rng: Rng,
    down: Vec<u32>,
    seen: Rc<RefCell<Observations>>,
}

impl FaultInjector {
    fn mark(&self, what: &'static str, id: u32) {
        tracing::info!(id, now = %self.world.now().get(), "{what}");
        self.seen.borrow_mut().mark(what);
    }

    async fn inject_fault(&mut self) {
        for id in 1..=self.count {
            assert_eq!(self.quorum.ended(id), None, "coordinator {id} has exited");
        }
        let id = 1 + u32::try_from(self.rng.roll(self.count.into())).unwrap();
        let (fault, seed) = (self.rng.roll(14), self.rng.roll(1 << 40));
        let is_down = self.down.contains(&id);
        match fault {
            0..3 if !is_down => {
                self.mark("killed", id);
                self.quorum.kill(id);
                self.down.push(id);
            }
            3..6 if !is_down => {
                self.mark("power cut", id);
                self.quorum.crash(id, seed);
                self.down.push(id);
            }
            6 if self.down.is_empty() => {
                self.mark("power cut for all", 0);
                for id in 1..=self.count {
                    self.quorum.crash(id, seed ^ u64::from(id));
                    self.down.push(id);
                }
            }
            7 => {
                self.mark("cut off", id);
                self.quorum.isolate(id, true);
            }
            8 => {
                self.mark("cut off one way", id);
                for other in (1..=self.count).filter(|other| *other != id) {
                    self.quorum.sim.net().set_cut(machine(id), machine(other), true);
                }
            }
            9 => {
                self.mark("connections are reset", id);
                let faults = LinkFaults { reset: 0.02, ..LinkFaults::default() };
                self.quorum.sim.net().set_all(faults);
            }
            10 => {
                self.mark("a slow disk", id);
                let faults = DiskFaults {
                    outlier: 0.05,
                    outlier_time: Duration::from_millis(700),
                    ..DiskFaults::default()
                };
                self.quorum.sim.disk(machine(id)).set_faults(faults);
            }
            11 | 12 => self.lose(id, seed).await,
            _ => self.heal(),
        }
        let back: Vec<u32> = self.down.iter().copied().filter(|_| self.rng.roll(3) > 0).collect();
        self.down.retain(|id| !back.contains(id));
        back.into_iter().for_each(|id| self.quorum.start(id));
        self.world.sleep(self.rng.millis(2_500)).await;
    }

    fn heal(&mut self) {
        self.quorum.sim.net().set_all(LinkFaults::default());
        for id in 1..=self.count {
            self.quorum.isolate(id, false);
            self.quorum.sim.disk(machine(id)).set_faults(DiskFaults::default());
        }
    }

    /// Commits a command of megabytes, which takes seconds to reach the other coordinators.
    async fn commit_on_slow_links(&mut self) {
        self.mark("slow links", 0);
        // A connection carries 256 KiB per delay.
        let min = Duration::from_millis(50) + self.rng.millis(100);
        let faults = LinkFaults { delay: Latency { min, jitter: min / 10 }, ..Default::default() };
        for (from, to) in (1..=self.count).flat_map(|it| (1..=self.count).map(move |to| (it, to))) {
            self.quorum.sim.net().set_link(machine(from), machine(to), faults.clone());
        }
        let acl = |index| Acl {
            resource: ResourceType::Topic,
            pattern: Pattern::Literal,
            name: "t".to_owned(),
            entry: AclEntry {
                principal: format!("User:{index:04000}"),
                host: "*".to_owned(),
                operation: Operation::Read,
                permission: Permission::Allow,
            },
        };
        let acls = Vec::from_iter((0..250 + self.rng.roll(700)).map(acl));
        let (mut client, count) = (ControllerClient::new(&self.world, self.count), acls.len());
        let decided = self.world.timeout(3 * PROGRESS, client.decide(Command::CreateAcls(acls)));
        let (reply, _) = decided.await.expect("a large command is committed on slow links");
        assert_eq!(reply, Reply::CreatedAcls(vec![Ok(()); count]));
    }

    /// Adds a coordinator and removes it, with elections after each. No later controller may undo
    /// either change.
    async fn add_and_remove_coordinator(&mut self) {
        let id = self.count + 1;
        self.mark("a coordinator joins and leaves", id);
        let mut client = ControllerClient::new(&self.world, id);
        until_voters(&mut client, &Vec::from_iter(1..id)).await;
        Quorum::new(&self.quorum.sim, id).start(id);
        let member = format!("{id}@{}", address(id));
        let add = QuorumRequest { add: Some(&member), remove: None };
        let remove = QuorumRequest { add: None, remove: Some(id) };
        for (request, last) in [(add, id), (remove, id - 1), (add, id)] {
            let expected = Vec::from_iter(1..=last);
            client.quorum(request).await;
            let mut members = until_voters(&mut client, &expected).await;
            for _ in 0..=self.rng.roll(4) {
                // An isolated leader keeps its requests in memory, unlike a restarted one.
                let old = leader(&members);
                self.quorum.isolate(old, true);
                self.world.sleep(Duration::from_secs(3)).await;
                self.quorum.isolate(old, false);
                self.world.sleep(Duration::from_secs(2)).await;
                members = client.quorum(QuorumRequest::default()).await;
                assert_eq!(members.len(), expected.len(), "after {request:?}: {members:?}");
            }
        }
    }

    /// Loses or damages one disk. First waits for all nodes to catch up, so that no data exists
    /// only on that disk.
    async fn lose(&mut self, id: u32, seed: u64) {
        self.heal();
        std::mem::take(&mut self.down).into_iter().for_each(|id| self.quorum.start(id));
        let mut client = ControllerClient::new(&self.world, self.count);
        loop {
            let some = i16::try_from(seed % 30_000).unwrap() + 1;
            client.decide(feature("whole", some)).await;
            let members = client.quorum(QuorumRequest::default()).await;
            if members.len() == self.count as usize
                && members.iter().all(|it| it.votes && it.caught_up)
            {
                break;
            }
            self.world.sleep(Duration::from_millis(200)).await;
        }
        // The leader may be the only node that has applied the change from two voters to three.
        // Losing its disk now would lose one voter of two.
        self.world.sleep(PROPAGATION_DELAY).await;
        if seed.is_multiple_of(2) {
            self.mark("a lost disk", id);
            self.quorum.replace_disk(id, seed);
        } else {
            self.mark("a damaged disk", id);
            self.quorum.crash(id, seed);
            let disk = self.quorum.sim.disk(machine(id));
            let part = ["ballot", "log/", "snapshots/"][(seed / 2 % 3) as usize];
            for path in disk.files() {
                if path.to_string_lossy().contains(&format!("/data/{part}")) {
                    let blocks = disk.peek(&path).unwrap().len() as u64 / 4096;
                    let chosen = (0..blocks).filter(|_| self.rng.roll(3) == 0);
                    chosen.for_each(|block| disk.flip(&path, block * 4096 + 30, 1).unwrap());
                }
            }
        }
        self.quorum.start(id);
    }
}

async fn run(sim: Sim, world: World, seen: Rc<RefCell<Observations>>) {
    let mut rng = Rng::new(sim.seed());
    let count = if rng.roll(3) == 0 { 5 } else { 3 };
    let mut quorum = Quorum::new(&sim, count);
    quorum.snapshot_entries = 5 + rng.roll(60);
    quorum.start_all(count);
    let over = Rc::new(Cell::new(false));
    for name in 0..2 {
        let node = sim.world(machine(20));
        let task = decide(node.clone(), count, name, Rc::clone(&seen), Rc::clone(&over));
        node.spawn(TaskClass::Serve, task);
    }
    let node = sim.world(machine(21));
    node.spawn(TaskClass::Serve, follow(node.clone(), count, Rc::clone(&seen), Rc::clone(&over)));
    for id in 1..=count {
        let node = sim.world(machine(22));
        node.spawn(TaskClass::Serve, watch(node.clone(), id, Rc::clone(&seen), Rc::clone(&over)));
    }
    // A cluster is created only when all initial voters are up.
    ControllerClient::new(&world, count).decide(feature("begin", 1)).await;

    let (down, attacked) = (Vec::new(), Rc::clone(&seen));
    let mut injector =
        FaultInjector { quorum, count, world: world.clone(), rng, down, seen: attacked };
    for _ in 0..FAULTS_PER_SCHEDULE {
        injector.inject_fault().await;
    }
    injector.heal();
    injector.down.iter().for_each(|id| injector.quorum.start(*id));
    // Not drawn from `rng`, which would change the schedules of the regression seeds.
    if sim.seed() % 8 == 3 {
        injector.commit_on_slow_links().await;
    }
    if sim.seed() % 4 == 1 {
        injector.add_and_remove_coordinator().await;
    }
    let mut client = ControllerClient::new(&world, count);
    let healed = world.timeout(PROGRESS, client.decide(feature("end", 1))).await;
    assert!(healed.is_ok(), "no command was committed {PROGRESS:?} after everything was healed");
    over.set(true);
    world.sleep(Duration::from_secs(4)).await;
    let mut image = Image::new();
    let record = |version, record: &Record| seen.borrow_mut().record(version, record);
    client.follow_all(&mut image, record).await;
    let seen = seen.borrow();
    for (name, level, version) in &seen.acknowledged {
        let found = image.feature(name);
        assert!(
            found >= Some(*level),
            "{name} {level} was acknowledged, but the level is {found:?}"
        );
        let at = version.get().checked_sub(1).and_then(Offset::new).unwrap();
        if let Some(record) = seen.records.get(&at) {
            let decided = Record::FeatureLevel { name: name.clone(), level: *level };
            assert_eq!(*record, decided, "{name} {level} was acknowledged at version {version}");
        }
    }
}

/// The seeds to run. `CORELOG_SCHEDULES` is a count, or `from-to` for part of a long run.
fn schedules() -> RangeInclusive<u64> {
    let number =
        |text: &str| text.parse().expect("CORELOG_SCHEDULES is a number, or two with - between");
    match std::env::var("CORELOG_SCHEDULES") {
        Ok(text) => match text.split_once('-') {
            Some((from, to)) => number(from)..=number(to),
            None => 1..=number(&text),
        },
        Err(_) if std::env::var_os("CORELOG_LONG").is_some() => 1..=5_000,
        Err(_) if std::env::var_os("CORELOG_QUICK").is_some() => 1..=10,
        Err(_) => 1..=100,
    }
}

#[test]
fn committed_records_survive_any_schedule() {
    let known = include_str!("../seeds.txt").lines();
    let known = known.filter_map(|line| line.split('#').next()?.trim().parse().ok());
    let seeds: Vec<u64> = match std::env::var("CORELOG_SEED") {
        Ok(seed) => vec![seed.parse().expect("CORELOG_SEED is a number")],
        Err(_) => known.chain(schedules()).collect(),
    };
    let (mut acknowledged, mut terms, mut marks) = (0, 0, BTreeMap::new());
    for (seed, count) in seeds.iter().zip(1..) {
        let seen = Rc::new(RefCell::new(Observations::default()));
        let schedule = AssertUnwindSafe(|| {
            run_scenario(*seed, |sim, world| run(sim, world, Rc::clone(&seen)));
        });
        if let Err(panic) = catch_unwind(schedule) {
            eprintln!(
                "failed in schedule {count}; again: CORELOG_SEED={seed} cargo test -p coordinator --test simulated any_schedule"
            );
            resume_unwind(panic);
        }
        let seen = seen.borrow();
        acknowledged += seen.acknowledged.len();
        terms += seen.leaders.len();
        for (mark, times) in &seen.marks {
            *marks.entry(*mark).or_insert(0) += times;
        }
    }
    println!("{} schedules, {acknowledged} decisions, {terms} terms, {marks:?}", seeds.len());
    if seeds.len() >= 100 {
        assert!(
            acknowledged > 50 * seeds.len() && terms > 2 * seeds.len(),
            "{acknowledged} {terms}"
        );
        assert!(marks.len() == 11 && marks.values().all(|times| *times > 5), "{marks:?}");
    }
}

#[test]
fn same_seed_gives_identical_trace() {
    let trace = |seed| {
        let (seen, kept) = (Rc::default(), Rc::new(RefCell::new(None)));
        run_scenario(seed, |sim, world| {
            *kept.borrow_mut() = Some(sim.clone());
            run(sim, world, Rc::clone(&seen))
        });
        let sim = kept.take();
        sim.map(|sim: Sim| (sim.trace_hash(), sim.now()))
    };
    for seed in [1, 2] {
        assert_eq!(trace(seed), trace(seed), "seed {seed}");
    }
    assert_ne!(trace(1), trace(2));
}
