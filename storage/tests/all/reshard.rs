//! Opens directories with a different shard count each time, and crashes at random points of the
//! change.

use std::cell::RefCell;
use std::rc::Rc;

use futures_lite::future::or;
use protocol::epoch::LeaderEpoch;
use protocol::ids::TopicPartition;
use runtime::sim::{DiskFaults, NodeId, Sim};
use runtime::{ShardId, World};
use storage::{DataDir, OpenError, RecoveryReport, ReshardReport, Store, StoreConfig};

use crate::crash::{PARTITIONS, step_with};
use crate::model::{Model, Random, append, batch, identity, partition, small_segments, tiny};

const SHARDS_MAX: u64 = 4;

/// Number of seeds. Each runs one directory through several crashes.
const SEEDS: u64 = 250;

/// The shard that owns a partition when there are `shards` shards.
fn shard_of(id: TopicPartition, shards: u32) -> u32 {
    (u32::from(id.topic.get()[0]) + id.index.get().unsigned_abs()) % shards
}

type Opened = (Vec<(Store, RecoveryReport)>, Option<ReshardReport>);

/// Opens all stores of the directory with `shards` shards, changing its shard count if needed.
async fn open_all(world: &World, config: &StoreConfig, shards: u32) -> Result<Opened, OpenError> {
    open_storage_shards(world, config, (shards, shards)).await
}

/// Like [`open_all`], but only the first `storage` shards hold logs and are returned.
async fn open_storage_shards(
    world: &World,
    config: &StoreConfig,
    (shards, storage): (u32, u32),
) -> Result<Opened, OpenError> {
    let mut dir = DataDir::open(world, &config.dir, &identity(), shards).await?;
    let recorded = if storage < shards { storage } else { 0 };
    let before = std::mem::replace(&mut dir.manifest.storage_shards, recorded);
    let mut changed = None;
    if (dir.manifest.shards, before) != (shards, recorded) {
        let assign = |all: &[TopicPartition]| all.iter().map(|id| shard_of(*id, storage)).collect();
        changed = Some(dir.set_shards(world, config, shards, assign).await?);
        DataDir::remove_old_journals(world, &config.dir).await?;
    }
    let mut stores = Vec::new();
    for shard in (0..shards as u16).map(ShardId) {
        let config = StoreConfig { shard, ..config.clone() };
        stores.push(Store::open(world.clone(), config).await?);
    }
    assert!(stores.drain(storage as usize..).all(|(store, _)| store.logs().is_empty()));
    Ok((stores, changed))
}

/// One model per shard.
type Models = Vec<Rc<RefCell<Model>>>;

/// Redistributes the models over the current shards and checks each store against its model.
async fn check(stores: &[(Store, RecoveryReport)], models: &Models) -> Models {
    let mut all = Model::default();
    for model in models {
        let model = model.borrow();
        all.logs.extend(model.logs.clone());
        all.acked += model.acked;
        all.next_mark = all.next_mark.max(model.next_mark);
    }
    let mut checked = Models::new();
    for (at, (store, report)) in stores.iter().enumerate() {
        let here = |id: &TopicPartition| shard_of(*id, stores.len() as u32) as usize == at;
        let logs = all.logs.extract_if(.., |id, _| here(id)).collect();
        let acked = if at == 0 { all.acked } else { 0 };
        let mut model = Model { logs, acked, next_mark: all.next_mark };
        // This detects both missing logs and logs on the wrong shard.
        model.check(store, report).await;
        checked.push(Rc::new(RefCell::new(model)));
    }
    checked
}

#[test]
fn acknowledged_records_survive_crashes_during_resharding() {
    let seeds = match std::env::var("CORELOG_SEED") {
        Ok(seed) => {
            let seed = seed.parse().expect("CORELOG_SEED is a number");
            seed..=seed
        }
        Err(_) if std::env::var_os("CORELOG_QUICK").is_some() => 1..=SEEDS / 5,
        Err(_) => 1..=SEEDS,
    };
    let (mut acked, mut changes, mut interrupted) = (0, 0, 0);
    for seed in seeds {
        let outcome = std::panic::catch_unwind(|| run_seed(seed));
        let (acked_here, changes_here, interrupted_here) = outcome.unwrap_or_else(|panic| {
            eprintln!("again: CORELOG_SEED={seed}");
            std::panic::resume_unwind(panic);
        });
        acked += acked_here;
        changes += changes_here;
        interrupted += interrupted_here;
    }
    println!("{acked} acknowledged batches, {changes} changes, {interrupted} interrupted starts");
    assert!(acked > 0 && (changes > 0 || interrupted > 0));
}

/// Runs one seed. Returns the number of acknowledged batches, of shard count changes, and of starts
/// that a crash interrupted.
fn run_seed(seed: u64) -> (u64, u32, u32) {
    let mut random = Random::new(seed ^ 0x0073_6861_7264);
    let config = tiny(&mut random);
    let sim = Sim::new(seed);
    let models = Rc::new(RefCell::new(Models::new()));
    let (changes, opened) = (Rc::new(RefCell::new(0)), Rc::new(RefCell::new(0)));
    let crashes = 4 + random.below(6) as u32;
    for nth in 0..=crashes {
        let disk = sim.disk(NodeId(0));
        let mut faults = DiskFaults::instant();
        if nth < crashes {
            let span = if random.chance(50) { 400 } else { 1200 };
            faults.halt_after_ops = Some(disk.ops() + 5 + random.below(span));
        }
        disk.set_faults(faults);
        let shards = 1 + random.below(SHARDS_MAX) as u32;
        let (halted, run_models, run_config) = (disk.clone(), models.clone(), config.clone());
        let (run_changes, run_opened) = (changes.clone(), opened.clone());
        let mut run_random = Random::new(random.next());
        let ended = sim.run(|world| {
            or(halted_by(halted), async move {
                let (stores, changed) =
                    open_all(&world, &run_config, shards).await.expect("the stores open");
                let known = run_models.borrow().clone();
                let checked = check(&stores, &known).await;
                *run_models.borrow_mut() = checked.clone();
                *run_changes.borrow_mut() += u32::from(changed.is_some());
                *run_opened.borrow_mut() += 1;
                if nth < crashes {
                    work(&world, &stores, &checked, &mut run_random).await;
                    close_some(&stores, &checked, &mut run_random).await;
                }
            })
        });
        ended.expect("the simulation completes");
        sim.kill(NodeId(0));
        let next = if random.chance(70) { disk.crash(random.next()) } else { disk.kill() };
        sim.set_disk(NodeId(0), next);
    }
    let acked = models.borrow().iter().map(|it| it.borrow().acked).sum();
    let (changes, opened) = (*changes.borrow(), *opened.borrow());
    (acked, changes, crashes + 1 - opened)
}

async fn halted_by(disk: runtime::sim::SimDisk) {
    disk.halted().await;
}

/// Performs a random number of random operations across all shards.
async fn work(
    world: &World,
    stores: &[(Store, RecoveryReport)],
    models: &Models,
    random: &mut Random,
) {
    for _ in 0..random.below(300) {
        let number = random.below(PARTITIONS.into()) as u8;
        let at = shard_of(partition(number), stores.len() as u32) as usize;
        step_with(number, &stores[at].0, world, &models[at], random).await;
    }
}

async fn close_some(stores: &[(Store, RecoveryReport)], models: &Models, random: &mut Random) {
    for ((store, _), model) in stores.iter().zip(models) {
        if random.chance(50) {
            store.close().await.expect("no faults are injected");
            let newest = store.newest_ticket();
            model.borrow_mut().ack(newest);
        }
    }
}

#[test]
fn power_loss_at_any_point_of_resharding_leaves_one_journal_set() {
    cut_power_at_each_point((3, 3), |choice| {
        let shards = 1 + (choice % SHARDS_MAX) as u32;
        (shards, shards)
    });
}

#[test]
fn power_loss_at_any_point_of_changing_the_storage_shards_loses_nothing() {
    cut_power_at_each_point((2, 1), |choice| (2, 1 + choice as u32 % 2));
}

/// Changes two shards to `layout`, and opens what each power cut leaves with the layouts of `next`.
fn cut_power_at_each_point(layout: (u32, u32), next: fn(u64) -> (u32, u32)) {
    let (sim, config) = (Sim::new(3), tiny(&mut Random::new(3)));
    let models: Rc<RefCell<Models>> = Rc::default();
    sim.disk(NodeId(0)).set_faults(DiskFaults::instant());
    let result = sim.run(async |world| {
        let (stores, _) = open_all(&world, &config, 2).await.unwrap();
        *models.borrow_mut() = check(&stores, &Models::new()).await;
        let models = models.borrow().clone();
        for seed in 1..4 {
            work(&world, &stores, &models, &mut Random::new(seed)).await;
        }
    });
    result.unwrap();
    let image = sim.disk(NodeId(0));
    let models = models.borrow().clone();
    for point in 0.. {
        let (sim, disk) = (Sim::new(point), image.kill());
        disk.set_faults(DiskFaults { halt_after_ops: Some(point), ..DiskFaults::instant() });
        sim.set_disk(NodeId(0), disk.clone());
        let (halted, changing) = (disk.clone(), config.clone());
        let is_done = sim.run(|world| {
            let change = async move {
                open_storage_shards(&world, &changing, layout).await.unwrap();
                true
            };
            or(change, async move {
                halted.halted().await;
                false
            })
        });
        for seed in 0..4 {
            let (sim, cut) = (Sim::new(seed), disk.crash(seed));
            cut.set_faults(DiskFaults::instant());
            sim.set_disk(NodeId(0), cut);
            let layout = next(point + seed);
            let checked = sim.run(async |world| {
                let (stores, _) = open_storage_shards(&world, &config, layout).await.unwrap();
                check(&stores, &models).await.len()
            });
            assert_eq!(checked.unwrap(), layout.1 as usize, "point {point}");
        }
        if is_done.unwrap() {
            break;
        }
    }
}

#[test]
fn resharding_prefers_live_log_to_deleted_one() {
    let (sim, id) = (Sim::new(5), partition(0));
    let config = tiny(&mut Random::new(5));
    let bytes = batch(1, 3, 100, None);
    let sent = bytes.clone();
    let before = config.clone();
    sim.run(async |world| {
        let (stores, _) = open_all(&world, &before, 2).await.unwrap();
        let settings = || small_segments(&mut Random::new(1));
        for (store, _) in &stores {
            let log = store.create(id, settings(), LeaderEpoch::ZERO).await.unwrap();
            store.durable(append(&log, &sent).unwrap().ticket).await.unwrap();
        }
        // The second journal keeps its log. The process is killed before the first journal removes
        // its files.
        stores[0].0.delete(id).await.unwrap();
    })
    .unwrap();
    sim.kill(NodeId(0));
    let disk = sim.disk(NodeId(0)).kill();
    sim.set_disk(NodeId(0), disk);
    let found = sim.run(async |world| {
        let (stores, changed) = open_all(&world, &config, 3).await.unwrap();
        assert_eq!(changed.expect("the shard count changed").logs, 1);
        let logs: Vec<_> = stores.iter().filter_map(|(store, _)| store.log(id)).collect();
        for (store, _) in &stores {
            store.flush().await.unwrap();
        }
        (logs.len(), logs[0].log_end_offset().get())
    });
    assert_eq!(found.unwrap(), (1, 3));
}
