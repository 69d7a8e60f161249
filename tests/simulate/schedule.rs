//! The course of one schedule.

use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::time::Duration;

use client::{Admin, ConfigChange};
use runtime::sim::{NodeId, Sim};
use runtime::{TaskClass, World};
use tests::checker::model::WriteOutcome;
use tests::history::transactions::Outcome;
use tests::seeded::SeededRng;

use crate::coverage::Feature;
use crate::fault::Action;
use crate::fault_injector::FaultInjector;
use crate::health::{describe_all, eventually, until_healthy};
use crate::load::{
    Load, REDRIVE_TOPIC, Role, SHARE_GROUP, Writer, check_health, connect, create_limits_topic,
    create_topic,
};
use crate::machines::{ClusterNode, Machines, all_nodes};
use crate::mix::{Mix, pick};
use crate::tokens::TokenUser;
use crate::witness::Witness;
use crate::{
    HERE, Totals, balancing, directories, disaster, linking, operator, recovery, tables, tiering,
    verify,
};

/// Virtual time within which every partition must accept records again after healing.
const PROGRESS: Duration = Duration::from_secs(40);
/// Virtual time limit for a schedule.
const SCHEDULE_TIMEOUT: Duration = Duration::from_secs(1_200);
/// The most messages per second from one node to another. The load needs far fewer.
const SENDS_MAX: u64 = 1_000;

/// Runs the schedules of one seed and panics on any violation.
pub(crate) fn run(seed: u64, only: &str) -> Totals {
    if only == linking::NAME {
        return Totals { schedules: 1, ..play(seed, linking::simulate) };
    }
    if only == linking::standby::STANDBY {
        return Totals { schedules: 1, ..play(seed, linking::standby::simulate) };
    }
    if only == linking::outages::OUTAGES {
        return Totals { schedules: 1, ..play(seed, linking::outages::simulate) };
    }
    if only == linking::settings::SETTINGS {
        return Totals { schedules: 1, ..play(seed, linking::settings::simulate) };
    }
    if only == linking::failback::FAILBACK {
        return Totals { schedules: 1, ..play(seed, linking::failback::simulate) };
    }
    if only == recovery::NAME {
        return Totals { schedules: 1, ..play(seed, recovery::simulate) };
    }
    if only == tables::NAME {
        return Totals { schedules: 1, ..play(seed, tables::simulate) };
    }
    if only == disaster::NAME {
        return Totals { schedules: 1, ..play(seed, disaster::simulate) };
    }
    if only == disaster::offsets::NAME {
        return Totals { schedules: 1, ..play(seed, disaster::offsets::simulate) };
    }
    let mut totals = play(seed, |sim, world| simulate_cluster(sim, world, only.to_owned()));
    if only.is_empty() && seed % 8 == 1 {
        totals.add(play(seed, linking::simulate));
    }
    if only.is_empty() && seed % 16 == 15 {
        totals.add(play(seed, linking::standby::simulate));
    }
    if only.is_empty() && seed % 8 == 3 {
        totals.add(play(seed, linking::outages::simulate));
    }
    if only.is_empty() && seed % 16 == 5 {
        totals.add(play(seed, linking::settings::simulate));
    }
    if only.is_empty() && seed % 16 == 13 {
        totals.add(play(seed, linking::failback::simulate));
    }
    if only.is_empty() && seed % 8 == 2 {
        totals.add(play(seed, recovery::simulate));
    }
    if only.is_empty() && seed % 16 == 7 {
        totals.add(play(seed, tables::simulate));
    }
    if only.is_empty() && seed % 8 == 6 {
        totals.add(play(seed, disaster::offsets::simulate));
    }
    if only.is_empty() && seed.is_multiple_of(4) {
        totals.add(play(seed, disaster::simulate));
    }
    totals
}

fn play<F: Future<Output = Totals> + 'static>(
    seed: u64,
    schedule: impl FnOnce(Sim, World) -> F,
) -> Totals {
    let sim = Sim::new(seed);
    HERE.replace(Some(sim.clone()));
    let result = sim.run(|world| {
        let schedule = schedule(sim.clone(), world.clone());
        async move { world.timeout(SCHEDULE_TIMEOUT, schedule).await }
    });
    let result = result.unwrap_or_else(|stuck| panic!("{stuck}"));
    let mut totals = result.unwrap_or_else(|_elapsed| panic!("the schedule timed out"));
    totals.virtual_time = Duration::from_nanos(sim.now().get());
    totals
}

async fn simulate_cluster(sim: Sim, world: World, only: String) -> Totals {
    let mut seeded = SeededRng::new(sim.seed());
    let mut machines = Machines::new(&sim, 1 + usize::from(seeded.chance(30)));
    let load = Load::new(&sim, Mix::draw(&mut machines, &mut seeded), seeded.bits());
    tracing::info!(mix = ?load.mix(), settings = ?machines.settings, "the schedule begins");
    let store_faults =
        machines.objects.as_ref().map(|it| tiering::StoreFaults::start(&world, it, sim.seed()));
    // Not drawn from `seeded`, which would change the schedules of the regression seeds.
    machines.has_authorization = sim.seed() % 8 == 6;
    machines.changes_storage_shards = machines.changes_shards && sim.seed() % 7 == 3;
    machines.has_tokens = sim.seed() % 8 == 2 && !machines.is_before_disk_states;
    let has_short_retention = sim.seed() % 13 < 3 && !machines.is_before_disk_states;
    machines.with_short_retention = has_short_retention.then_some(ClusterNode::Broker(1));
    directories::configure(&mut machines);
    let rotations = Rc::new(Cell::new(0));
    if machines.has_authorization {
        world.spawn(TaskClass::Serve, rotate_keys(world.clone(), Rc::downgrade(&rotations)));
    }
    all_nodes().for_each(|member| machines.start(member));
    world.spawn(TaskClass::Serve, reject_busy_loops(sim.clone(), world.clone()));
    start_clients(&world, &load).await;
    let has_balancer = !machines.is_before_disk_states;
    let balancer = (has_balancer && sim.seed() % 3 == 1).then(|| balancing::accelerate(&world));
    let moves = (machines.log_dirs.len() > 1).then(|| directories::request_moves(&world));
    let tokens = machines.has_tokens.then(|| TokenUser::start(&sim.world(NodeId(47))));
    let witness = Witness::new(&sim.world(NodeId(45)));

    let mut injector =
        FaultInjector::new(machines, load.clone(), world.clone(), SeededRng::new(seeded.bits()));
    (injector.only, injector.tokens) = (only, tokens);
    // Retention has removed the beginning of most logs in production, which changes how they are
    // copied.
    if seeded.chance(35) {
        world.sleep(Duration::from_secs(2)).await;
        operator::act(&mut injector, Action::DeleteRecords).await;
    }
    let action_percent = pick(&mut seeded, &[20, 60, 90]);
    for _ in 0..3 + seeded.below(5) {
        injector.step(action_percent).await;
        if load.mix().has_tools {
            check_health(&world, &load, injector.down()).await;
        }
    }
    match seeded.chance(15) {
        true => injector.leave_one_down().await,
        false => injector.restore(),
    }
    if injector.supervise(world.timeout(PROGRESS, prove_progress(&world, &load))).await.is_err() {
        let topics = describe_all(&world, &Admin::new(&connect(&world, false).await)).await;
        panic!("a partition accepts no records {PROGRESS:?} after healing: {topics:?}");
    }
    if store_faults.is_some() {
        injector.mark("", "the object store stalls, fails, corrupts reads and loses responses");
    }
    drop(store_faults);
    if Rc::into_inner(rotations).is_some_and(|it| it.get() > 0) {
        injector.mark("", "the key between brokers is rotated");
    }
    for mark in balancer.and_then(Rc::into_inner).unwrap_or_default().into_inner() {
        injector.mark("", mark);
    }
    if let Some(count) = moves.and_then(Rc::into_inner) {
        if count.get() > 0 {
            injector.mark("", "a replica moves to another directory");
        }
        injector.recover_fully().await;
        injector.supervise(directories::until_settled(&world)).await;
    }
    if has_balancer {
        injector.supervise(balancing::pause(&world)).await;
    }
    verify::everything(&mut injector).await;
    witness.verify();
    load.reached().into_iter().for_each(|mark| injector.mark("", mark));

    let model = load.model();
    let writes = || model.writes.iter();
    let committed = model.transactions.iter().filter(|it| it.outcome == Outcome::Committed);
    Totals {
        schedules: 1,
        transactions: committed.count() as u64,
        acknowledged: writes().filter(|it| it.offset().is_some()).count() as u64,
        unknown: writes().filter(|it| it.outcome == WriteOutcome::Unknown).count() as u64,
        virtual_time: Duration::ZERO,
        marks: injector.marks,
        coverage: injector.coverage,
    }
}

/// Panics if a client or a node repeats a request without a backoff.
async fn reject_busy_loops(sim: Sim, world: World) {
    loop {
        world.sleep(Duration::from_secs(1)).await;
        for ((from, to), sends) in sim.net().take_sends() {
            assert!(sends <= SENDS_MAX, "{from:?} sent {sends} messages to {to:?} in a second");
        }
    }
}

/// Rotates the key between brokers every few seconds, whatever faults are in force, for as long as
/// `count` exists.
async fn rotate_keys(world: World, count: Weak<Cell<u32>>) {
    loop {
        world.sleep(Duration::from_millis(500 + world.random() % 6_000)).await;
        if count.strong_count() == 0 {
            return;
        }
        let rotate =
            async { Admin::new(&connect(&world, false).await).rotate_cluster_key(false).await };
        if let Ok(Ok(())) = world.timeout(Duration::from_secs(2), rotate).await {
            count.upgrade().inspect(|it| it.set(it.get() + 1));
        }
    }
}

/// Creates the topics, starts the clients, and waits until the internal topics exist.
async fn start_clients(world: &World, load: &Load) {
    let cluster = connect(world, false).await;
    let (admin, mix) = (Admin::new(&cluster), load.mix());
    for topic in &mix.topics {
        create_topic(&cluster, &topic.name, topic.partitions.get(), &topic.configs).await;
        if topic.is_compacted() {
            load.model().compacted.insert(topic.label());
        }
    }
    if mix.has_tools {
        // A health check cannot report a broker that was killed before it registered.
        until_healthy(world).await;
        create_topic(&cluster, REDRIVE_TOPIC, 1, &[]).await;
    }
    if mix.has_low_limits {
        create_limits_topic(&cluster).await;
    }
    if mix.has(Feature::Shared) {
        let settings =
            [("share.auto.offset.reset", "earliest"), ("share.isolation.level", "read_committed")];
        let changes = settings.map(|(name, value)| ConfigChange::Set(name.into(), value.into()));
        let alter = async || admin.alter_group_configs(SHARE_GROUP, &changes).await;
        eventually(world, "the share group is configured", alter).await;
    }
    load.start(Role::ALL);
    // A share group also stores its members in the offsets topic.
    let offsets = mix.has(Feature::Shared).then_some("__consumer_offsets");
    for name in mix.internal.iter().map(|it| it.name.as_str()).chain(offsets) {
        eventually(world, name, async || admin.describe_topic(name).await).await;
        // With a lower minimum, the loss of one disk may need an unclean election.
        let changes = [ConfigChange::Set("min.insync.replicas".into(), "2".into())];
        eventually(world, name, async || admin.alter_configs(name, &changes).await).await;
    }
}

/// Returns when every partition has acknowledged a record.
async fn prove_progress(world: &World, load: &Load) {
    for topic in &load.mix().topics {
        for index in 0..topic.partitions.get() {
            // A new producer, because the first broker that it asks may lack an added partition.
            while !Writer::new(load, world).await.send(topic, index, None).await.await {
                world.sleep(crate::health::POLL_INTERVAL).await;
            }
        }
    }
}
