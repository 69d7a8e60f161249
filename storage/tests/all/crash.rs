//! Repeated power losses and kills at random points. All acknowledged data must survive.

use std::cell::RefCell;
use std::rc::Rc;

use futures_lite::future::or;
use protocol::epoch::LeaderEpoch;
use runtime::World;
use runtime::sim::{DiskFaults, NodeId, Sim};
use storage::{AppendError, RecoveryRule, Store, StoreConfig, StoreError};

use crate::damage;
use crate::model::{
    Model, ModelBatch, Random, append, batch, open, partition, read_random_offset, small_segments,
    stamped, tiny, tiny_paced,
};

/// Maximum number of partitions in a run.
pub const PARTITIONS: u8 = 6;

/// Seeds from this one on use [`tiny_paced`].
const FIRST_PACED_SEED: u64 = 1_000_000_000;

/// Totals over all crash images of a test run.
#[derive(Default)]
struct Campaign {
    /// How often each rule was applied to unmodified crash images.
    rules: [u64; RecoveryRule::ALL.len()],
    /// How often each rule was applied to images with injected damage.
    planted_rules: [u64; RecoveryRule::ALL.len()],
    images: u64,
    /// Number of images with injected damage.
    planted: u64,
    acked: u64,
    /// Number of crashes while the device was bandwidth bound.
    bandwidth_bound: u64,
}

impl Campaign {
    /// Prints how often each rule was applied, and asserts that each of R1 to R16 was.
    fn report_and_check(&self) {
        println!("{} images, {} of them damaged on purpose", self.images, self.planted);
        println!("{} acknowledged batches, none lost by a crash", self.acked);
        println!("rule | crashes | damaged on purpose");
        for rule in RecoveryRule::ALL {
            let (crashes, planted) = (self.rules[rule as usize], self.planted_rules[rule as usize]);
            println!("{:<4} | {crashes:>7} | {planted:>7}", format!("{rule:?}"));
        }
        assert!(self.acked > self.images, "the crashes came before anything was acknowledged");
        assert_eq!(self.unmet(), None, "a recovery rule was never exercised");
    }

    /// A rule that should have been exercised by now but was not. R5 needs thousands of images and
    /// has its own test.
    fn unmet(&self) -> Option<RecoveryRule> {
        let is_due = |rule: &RecoveryRule| {
            *rule != RecoveryRule::R24 && (*rule != RecoveryRule::R5 || images() >= 5_000)
        };
        let count =
            |rule: RecoveryRule| self.rules[rule as usize] + self.planted_rules[rule as usize];
        RecoveryRule::ALL.into_iter().filter(is_due).find(|rule| count(*rule) == 0)
    }
}

fn add(sums: &mut [u64], counts: [u32; RecoveryRule::ALL.len()]) {
    for (sum, count) in sums.iter_mut().zip(counts) {
        *sum += u64::from(count);
    }
}

fn images() -> u64 {
    match std::env::var("CORELOG_IMAGES") {
        Ok(text) => text.parse().expect("CORELOG_IMAGES is a number"),
        Err(_) if std::env::var_os("CORELOG_LONG").is_some() => 100_000,
        Err(_) if std::env::var_os("CORELOG_QUICK").is_some() => 1_500,
        Err(_) => 5_000,
    }
}

#[test]
fn acknowledged_records_survive_every_crash() {
    let mut campaign = Campaign::default();
    let wanted = images();
    let mut seeds: Vec<u64> = include_str!("../seeds.txt")
        .lines()
        .filter_map(|line| line.split('#').next()?.trim().parse().ok())
        .collect();
    if let Ok(seed) = std::env::var("CORELOG_SEED") {
        seeds = vec![seed.parse().expect("CORELOG_SEED is a number")];
        run_seed(seeds[0], &mut campaign);
        return;
    }
    seeds.reverse();
    let mut fresh = 0;
    while campaign.images < wanted || campaign.images < 4 * wanted && campaign.unmet().is_some() {
        let seed = seeds.pop().unwrap_or_else(|| {
            fresh += 1;
            fresh
        });
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            run_seed(seed, &mut campaign);
        }));
        if let Err(panic) = outcome {
            let images = campaign.images;
            eprintln!("failed in schedule {images}, each a crash; again: CORELOG_SEED={seed}");
            std::panic::resume_unwind(panic);
        }
    }
    campaign.report_and_check();
}

#[test]
fn acknowledged_records_survive_crashes_while_io_is_paced() {
    let mut campaign = Campaign::default();
    let mut seed = FIRST_PACED_SEED;
    while campaign.images < (images() / 5).max(200) {
        println!("CORELOG_SEED={seed}");
        run_seed(seed, &mut campaign);
        seed += 1;
    }
    assert!(campaign.acked > campaign.images, "the crashes came before anything was acknowledged");
    assert!(campaign.bandwidth_bound > 0, "the load never exceeded the bandwidth");
}

/// Runs several crashes on one disk.
fn run_seed(seed: u64, campaign: &mut Campaign) {
    let mut random = Random::new(seed);
    let is_paced = seed >= FIRST_PACED_SEED;
    let config = if is_paced { tiny_paced(&mut random) } else { tiny(&mut random) };
    let sim = Sim::new(seed);
    let slow = random.chance(30);
    let model = Rc::new(RefCell::new(Model::default()));
    let crashes = 4 + random.below(8);
    for _ in 0..crashes {
        let disk = sim.disk(NodeId(0));
        let mut faults = if slow { DiskFaults::default() } else { DiskFaults::instant() };
        let span = if random.chance(50) { 60 } else { 600 };
        faults.halt_after_ops = Some(disk.ops() + 5 + random.below(span));
        disk.set_faults(faults);
        let (halted, run_model, run_config) = (disk.clone(), model.clone(), config.clone());
        let mut run_random = Random::new(random.next());
        let ended = sim.run(|world| {
            or(
                async move {
                    halted.halted().await;
                    None
                },
                async move {
                    Some(session(&world, &run_config, &run_model, &mut run_random).await)
                },
            )
        });
        let rules = ended.expect("the simulation completes");
        add(&mut campaign.rules, rules.unwrap_or_default());
        sim.kill(NodeId(0));
        let next = if random.chance(70) { disk.crash(random.next()) } else { disk.kill() };
        sim.set_disk(NodeId(0), next);
        trace(|| "crash".to_owned());
        // Count this disk image as tested even if another crash interrupted the run on it.
        campaign.images += 1;
        campaign.bandwidth_bound += u64::from(config.device.stats().is_bandwidth_bound);
    }
    let disk = sim.disk(NodeId(0));
    // Use a separate generator, so that injecting damage does not change the seed's crashes.
    let mut planting = Random::new(seed ^ 0x0070_6c61_6e74);
    // The clocks of a paced device belong to this simulation, and damage is tested in another one.
    let damaged_images = if is_paced { 0 } else { 2 };
    for _ in 0..damaged_images {
        if let Some(rules) = damage::recover(&disk, &model.borrow(), &config, &mut planting) {
            add(&mut campaign.planted_rules, rules);
            campaign.images += 1;
            campaign.planted += 1;
        }
    }
    // A final start without faults, which checks everything.
    disk.set_faults(DiskFaults::instant());
    let (last_model, last_config) = (model.clone(), config);
    let rules = sim
        .run(async |world| {
            let (store, report) = open(&world, &last_config).await.expect("the store opens");
            let mut model = last_model.borrow().clone();
            model.check(&store, &report).await;
            store.close().await.expect("no faults are injected");
            report.rules
        })
        .expect("the simulation completes");
    add(&mut campaign.rules, rules);
    campaign.acked += model.borrow().acked;
}

fn trace(text: impl FnOnce() -> String) {
    if std::env::var_os("CORELOG_TRACE").is_some() {
        println!("{}", text());
    }
}

/// Runs one session, from opening the store until a crash or clean shutdown.
async fn session(
    world: &World,
    config: &StoreConfig,
    model: &Rc<RefCell<Model>>,
    random: &mut Random,
) -> [u32; RecoveryRule::ALL.len()] {
    let (store, report) = open(world, config).await.expect("the store opens");
    trace(|| format!("opened {report:?}"));
    {
        let mut checked = model.borrow().clone();
        checked.check(&store, &report).await;
        *model.borrow_mut() = checked;
    }
    let steps = random.below(400);
    for _ in 0..steps {
        step(&store, world, model, random).await;
    }
    if random.chance(50) {
        store.close().await.expect("no faults are injected");
        let newest = store.newest_ticket();
        model.borrow_mut().ack(newest);
    }
    report.rules
}

async fn step(store: &Store, world: &World, model: &Rc<RefCell<Model>>, random: &mut Random) {
    let number = random.below(PARTITIONS.into()) as u8;
    step_with(number, store, world, model, random).await;
}

/// Performs a random operation on one partition or on the whole store.
pub async fn step_with(
    number: u8,
    store: &Store,
    world: &World,
    model: &Rc<RefCell<Model>>,
    random: &mut Random,
) {
    let id = partition(number);
    match random.below(100) {
        0..70 => append_some(store, model, random, number),
        70..80 => {
            let ticket = store.newest_ticket();
            store.durable(ticket).await.expect("no faults are injected");
            trace(|| format!("durable {ticket:?}"));
            model.borrow_mut().ack(ticket);
        }
        80..88 => {
            let Some(log) = store.log(id) else { return };
            let known = model.borrow().logs.get(&id).cloned();
            if let Some(known) = known {
                read_random_offset(&log, &known, random).await;
            }
        }
        88..92 => {
            let Some(log) = store.log(id) else { return };
            let to = log.log_start_offset().get()
                + random.below(1 + log.durable_offset().since(log.log_start_offset())) as i64;
            let trimmed = {
                let mut model = model.borrow_mut();
                let known = model.logs.get_mut(&id).expect("every log has a model");
                known.trim_requested = known.trim_requested.max(to);
                log.trim(protocol::offset::Offset::new(to).unwrap()).expect("inside the log")
            };
            if random.chance(50) {
                store.durable(trimmed).await.expect("no faults are injected");
                let mut model = model.borrow_mut();
                model.ack(trimmed);
                let known = model.logs.get_mut(&id).expect("every log has a model");
                known.trim_acked = known.trim_acked.max(to);
            }
        }
        92..94 => {
            store.tick(world.wall_ms()).await.expect("no faults are injected");
        }
        94..96 => {
            store.flush().await.expect("no faults are injected");
        }
        96 => delete(store, model, number).await,
        _ => world.sleep(std::time::Duration::from_millis(random.below(60))).await,
    }
}

async fn delete(store: &Store, model: &Rc<RefCell<Model>>, number: u8) {
    let id = partition(number);
    if store.log(id).is_none() {
        return;
    }
    model.borrow_mut().logs.get_mut(&id).expect("every log has a model").delete_requested = true;
    trace(|| format!("delete {id}"));
    store.delete(id).await.expect("the log exists");
    trace(|| format!("deleted {id}"));
    let mut model = model.borrow_mut();
    let newest = model.logs.remove(&id);
    drop(newest);
    // The log must not reappear from now on, but its partition may be created again.
}

fn append_some(store: &Store, model: &Rc<RefCell<Model>>, random: &mut Random, number: u8) {
    let id = partition(number);
    let mut model = model.borrow_mut();
    let log = match store.log(id) {
        Some(log) => log,
        None => {
            let settings = small_segments(random);
            match store.begin_create(id, settings, LeaderEpoch::ZERO) {
                Ok(log) => {
                    let known = model.logs.entry(id).or_default();
                    known.created = Some(log.last_ticket());
                    trace(|| format!("create {id} {:?}", log.last_ticket()));
                    log
                }
                // The previous log's files are still being removed.
                Err(StoreError::Exists) => return,
                Err(error) => panic!("{error}"),
            }
        }
    };
    log.configure(small_segments(random));
    for _ in 0..1 + random.below(4) {
        let bytes = match random.below(20) {
            0..14 => 20 + random.below(400),
            14..18 => 1000 + random.below(5000),
            _ => 9000 + random.below(30_000),
        };
        model.next_mark += 1;
        let mark = model.next_mark;
        let known = model.logs.entry(id).or_default();
        let records = 1 + random.below(3) as usize;
        let producer = random.chance(50).then_some((i64::from(number), 0, known.sequence));
        let sent = batch(mark, records, bytes as usize / records + 1, producer);
        match append(&log, &sent) {
            Ok(appended) => {
                let base = appended.base_offset.get();
                assert_eq!(base, known.end(), "offsets are contiguous");
                assert!(!appended.duplicate);
                if producer.is_some() {
                    known.sequence += records as i32;
                }
                known.batches.push(ModelBatch {
                    base,
                    next: appended.next_offset.get(),
                    bytes: Rc::new(stamped(&sent, base)),
                    ticket: appended.ticket,
                    acked: false,
                    sent: Rc::new(sent),
                    producer: producer.is_some(),
                });
            }
            Err(AppendError::Full) => return,
            Err(error) => panic!("{error}"),
        }
    }
}
