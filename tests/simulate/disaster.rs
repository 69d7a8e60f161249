//! Schedules in which clusters that share an object store are lost, recovered and copied.
//!
//! Each step writes records, does one thing at random, and then compares the running cluster and
//! the store with a model of every record that was ever uploaded ([`model`]). Half of the schedules
//! also keep transactions open across the steps ([`transactions`]), half repeat their restores
//! ([`repeats`]), and a quarter interrupt them ([`interruptions`]).

use std::time::Duration;

use ::tests::seeded::SeededRng;
use client::tiering::restore::{ItemKind, RestoreOptions, restore};
use client::{Admin, ConfigChange, NewTopic};
use metadata::backup::Backup;
use runtime::sim::{ObjectFaults, Sim, SimObjects};
use runtime::{ObjectStore, World};

use crate::Totals;
use crate::health::eventually;
use crate::mix::pick;

mod interruptions;
mod model;
pub(crate) mod offsets;
mod repeats;
mod site;
#[cfg(test)]
mod tests;
mod transactions;

use interruptions::Item;
use model::Model;
use repeats::Repeats;
pub(crate) use site::back_up;
use site::{BROKERS, Site};
use transactions::Transactions;

/// The value of `--only` that selects these schedules.
pub(crate) const NAME: &str = "disaster";
const TIERED: &str = "tiered";
const COMPACTED: &str = "compacted";
const PARTITIONS_MAX: usize = 3;
/// Long enough for segments to be uploaded and for a snapshot to be written.
const QUIET: Duration = Duration::from_secs(12);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Wait,
    Configure,
    DeleteRecords,
    AddPartition,
    FailBroker,
    BackUp,
    RecoverQuorum,
    RecoverOnNewDisks,
    Restore,
    ReturnOld,
    StartCopy,
}

/// Each step with its weight and its name in the report.
const STEPS: [(Step, u64, &str); 11] = [
    (Step::Wait, 6, "disaster: uploads catch up"),
    (Step::Configure, 4, "disaster: tiering is enabled or its settings change"),
    (Step::DeleteRecords, 2, "disaster: records of a tiered topic are deleted"),
    (Step::AddPartition, 1, "disaster: a partition is added"),
    (Step::FailBroker, 8, "disaster: a broker fails, or the other is elected uncleanly"),
    (Step::BackUp, 1, "disaster: the metadata is backed up"),
    (Step::RecoverQuorum, 2, "disaster: the quorum is recovered from an older backup"),
    (Step::RecoverOnNewDisks, 1, "disaster: an older backup is recovered onto empty brokers"),
    (Step::Restore, 2, "disaster: a new cluster is restored from the object store"),
    (Step::ReturnOld, 2, "disaster: a replaced cluster returns and deletes its topics"),
    (Step::StartCopy, 1, "disaster: a copy of the running cluster deletes its topics"),
];

const REPEATED: &str = "disaster: a restore is repeated after deletions";
const INTERRUPTED: &str = "disaster: a restore is interrupted, and what it has created is deleted";

/// The names of the steps, which a long run must all have taken.
pub(crate) fn marks() -> impl Iterator<Item = &'static str> {
    STEPS.iter().map(|it| it.2).chain([REPEATED, INTERRUPTED])
}

struct Schedule {
    world: World,
    seeded: SeededRng,
    objects: SimObjects,
    site: Site,
    /// The number of sites so far.
    sites: u8,
    /// The clusters that were replaced. They keep their disks.
    retired: Vec<Site>,
    /// The metadata backups of the running cluster.
    backups: Vec<Backup>,
    model: Model,
    transactions: Option<Transactions>,
    repeats: Option<Repeats>,
    /// The number of restores that were interrupted.
    interruptions: u64,
}

pub(crate) async fn simulate(sim: Sim, world: World) -> Totals {
    let mut this = Schedule::start(&sim, world, None, sim.seed() % 64 >= 48).await;
    // Not drawn from `seeded`, which would change the schedules of the regression seeds.
    if sim.seed() % 8 >= 4 {
        this.transactions = Some(Transactions::start(&this.site, new_topic, sim.seed()).await);
    }
    this.repeats = (sim.seed() % 32 >= 16).then(|| Repeats::new(sim.seed()));
    match this.seeded.below(10) {
        0..4 => this.configure(false).await,
        4..7 => this.enable_late().await,
        _ => {}
    }
    this.backups.push(this.site.back_up().await);
    let mut totals = Totals::default();
    for _ in 0..8 + this.seeded.below(10) {
        let mut drawn = this.seeded.below(STEPS.iter().map(|it| it.1).sum());
        let is_drawn =
            |it: &&(Step, u64, &str)| drawn.checked_sub(it.1).map(|left| drawn = left).is_none();
        let &(step, _, name) = STEPS.iter().find(is_drawn).expect("the weights add up");
        tracing::info!(?step, "the next step");
        this.draw_store_faults();
        let count = 1 + this.seeded.below(30);
        totals.acknowledged += this.model.write(&this.site, &mut this.seeded, count).await;
        if let Some(transactions) = &mut this.transactions {
            totals.transactions += u64::from(transactions.advance(&this.site).await);
        }
        if this.take(step).await {
            *totals.marks.entry((name, "")).or_default() += 1;
        }
        this.objects.set_faults(ObjectFaults::default());
        this.check(step == Step::Restore).await;
        if let Some(repeats) = &mut this.repeats
            && repeats.advance(&this.site, &this.objects).await
        {
            *totals.marks.entry((REPEATED, "")).or_default() += 1;
        }
    }
    this.site.heal();
    if let Some(transactions) = &mut this.transactions {
        this.world.sleep(QUIET).await;
        totals.transactions += u64::from(transactions.end(&this.site).await);
    }
    this.take(Step::Wait).await;
    this.check(false).await;
    this.site.until_tiering_works().await;
    totals
        .marks
        .extend((this.interruptions > 0).then_some(((INTERRUPTED, ""), this.interruptions)));
    totals
}

fn changes(configs: &[(&str, &str)]) -> Vec<ConfigChange> {
    configs.iter().map(|(name, value)| ConfigChange::Set((*name).into(), (*value).into())).collect()
}

/// A topic that stays available, at the cost of records, while either broker is down.
fn new_topic(name: &str) -> NewTopic {
    let topic = NewTopic::named(name).partitions(1).replication_factor(BROKERS.len() as i16);
    let topic = topic.config("min.insync.replicas", "1").config("segment.ms", "500");
    topic.config("unclean.leader.election.enable", "true")
}

impl Schedule {
    /// Starts a cluster with untiered topics. `site_seed` replaces the random one of [`Site`].
    async fn start(sim: &Sim, world: World, site_seed: Option<u64>, is_secure: bool) -> Self {
        let (mut seeded, objects) = (SeededRng::new(sim.seed()), SimObjects::default());
        let site =
            Site::new(sim, 0, &objects, site_seed.unwrap_or_else(|| seeded.bits()), is_secure);
        site.start_all();
        let (retired, backups, model) = (Vec::new(), Vec::new(), Model::default());
        let mut this = Self {
            world,
            seeded,
            objects,
            site,
            sites: 1,
            retired,
            backups,
            model,
            transactions: None,
            repeats: None,
            interruptions: 0,
        };
        this.create_topics().await;
        this
    }

    async fn create_topics(&mut self) {
        let admin = self.site.admin().await;
        let compacted = new_topic(COMPACTED).config("cleanup.policy", "compact");
        let compacted = compacted.config("min.cleanable.dirty.ratio", "0.01");
        let compacted =
            compacted.config("delete.retention.ms", pick(&mut self.seeded, &["1000", "60000"]));
        for topic in [new_topic(TIERED).config("retention.bytes", "1000"), compacted] {
            eventually(&self.world, "a topic is created", async || {
                admin.create_topic(&topic).await
            })
            .await;
        }
        // The brokers write their first backups.
        self.world.sleep(Duration::from_secs(3)).await;
    }

    async fn check(&mut self, is_restored: bool) {
        self.model.check(&self.site, &self.objects).await;
        if let Some(transactions) = &self.transactions {
            transactions.check(&self.site, is_restored).await;
        }
    }

    /// Takes the objects for which `is_hidden` is true out of the store, and returns a function
    /// that puts them back.
    fn hide_if(&self, is_hidden: impl Fn(&str) -> bool) -> Box<dyn FnOnce()> {
        let objects = self.objects.clone();
        let hidden =
            objects.with_objects(|all| Vec::from_iter(all.extract_if(.., |key, _| is_hidden(key))));
        Box::new(move || objects.with_objects(|all| all.extend(hidden)))
    }

    fn draw_store_faults(&mut self) {
        let mut percent = || pick(&mut self.seeded, &[0, 0, 0, 0, 0, 0, 10, 30]);
        let (fail, lose_response, corrupt) = (percent(), percent(), percent() / 3);
        self.objects.set_faults(ObjectFaults { fail, lose_response, corrupt, stall: 0 });
    }

    /// Returns false if the step is not possible now.
    async fn take(&mut self, step: Step) -> bool {
        match step {
            Step::Wait => {
                self.objects.set_faults(ObjectFaults::default());
                self.world.sleep(QUIET).await;
                self.model.note_snapshot();
            }
            Step::Configure => self.configure(false).await,
            Step::DeleteRecords => {
                return self.model.delete_records(&self.site, &mut self.seeded).await;
            }
            Step::AddPartition => {
                let count = self.model.partitions() + 1;
                let admin = self.site.admin().await;
                return count <= PARTITIONS_MAX
                    && admin.create_partitions(TIERED, count as i32).await.is_ok();
            }
            Step::FailBroker => {
                let (broker, isolates) = (pick(&mut self.seeded, &BROKERS), self.seeded.chance(60));
                match self.site.failed() {
                    Some(_) if self.seeded.chance(25) => self.site.heal(),
                    Some(failed) => self.site.fail(BROKERS[0] + BROKERS[1] - failed, isolates),
                    None => self.site.fail(broker, isolates),
                }
                // The controller fences the broker, and a returning one finds out what it missed.
                self.world.sleep(Duration::from_secs(8)).await;
                self.model.note_election();
            }
            Step::BackUp => self.backups.push(self.site.back_up().await),
            Step::RecoverQuorum | Step::RecoverOnNewDisks => {
                self.recover(step == Step::RecoverOnNewDisks).await;
            }
            Step::Restore => self.restore().await,
            Step::ReturnOld => {
                let Some(old) = self.retired.pop() else { return false };
                self.run_rival(&old).await;
            }
            Step::StartCopy => {
                let (copy, backup) = (self.new_site(), self.draw_backup());
                copy.recover_quorum(backup).await;
                self.run_rival(&copy).await;
            }
        }
        true
    }

    /// Enables tiering if it is not, and draws the settings that decide when records are uploaded
    /// and when they leave the disks.
    async fn configure(&mut self, has_copy_lag: bool) {
        let lag_bytes = pick(&mut self.seeded, &["2000", "6000", "12000"]);
        let (local_ms, lag_ms, lag_bytes) = pick(
            &mut self.seeded,
            &[("500", "0", "-1"), ("500", "0", "-1"), ("-1", "0", "-1"), ("-1", "-1", lag_bytes)]
                [if has_copy_lag { 3 } else { 0 }..],
        );
        let changes = changes(&[
            ("remote.storage.enable", "true"),
            ("retention.bytes", "-1"),
            ("retention.ms", "-1"),
            ("local.retention.ms", local_ms),
            ("remote.copy.lag.ms", lag_ms),
            ("remote.copy.lag.bytes", lag_bytes),
        ]);
        let admin = self.site.admin().await;
        eventually(&self.world, "the settings change", async || {
            admin.alter_configs(TIERED, &changes).await
        })
        .await;
        self.world.sleep(Duration::from_millis(self.seeded.below(3_000))).await;
    }

    /// Enables tiering after each replica has applied retention on its own, and fails a broker
    /// while only some of the records are uploaded.
    async fn enable_late(&mut self) {
        for _ in 0..4 + self.seeded.below(8) {
            self.model.write(&self.site, &mut self.seeded, 6).await;
            self.world.sleep(Duration::from_secs(1)).await;
        }
        self.configure(true).await;
        self.world.sleep(Duration::from_secs(2)).await;
        self.take(Step::FailBroker).await;
    }

    fn new_site(&mut self) -> Site {
        self.sites += 1;
        let Site { sim, is_secure, .. } = &self.site;
        Site::new(sim, self.sites - 1, &self.objects, self.seeded.bits(), *is_secure)
    }

    /// Continues on new machines. The stopped ones keep their disks.
    fn replace_site(&mut self) {
        let new = self.new_site();
        self.retired.push(std::mem::replace(&mut self.site, new));
        self.transactions.iter_mut().for_each(Transactions::lose_coordinator);
    }

    fn draw_backup(&mut self) -> Backup {
        self.backups[self.seeded.below(self.backups.len() as u64) as usize].clone()
    }

    async fn recover(&mut self, has_new_disks: bool) {
        self.site.kill_all();
        if has_new_disks {
            self.replace_site();
        }
        // Each recovery has a generation of its own only if the clock has reached the next minute.
        self.world.sleep(Duration::from_secs(60)).await;
        let backup = self.draw_backup();
        self.site.recover_quorum(backup).await;
        self.site.start_all();
        self.world.sleep(Duration::from_secs(8)).await;
        self.objects.set_faults(ObjectFaults::default());
        self.model.check_compacted(&self.site, has_new_disks).await;
    }

    /// Stops the running cluster, and starts another one with the same store.
    async fn start_empty_cluster(&mut self) {
        self.site.kill_all();
        self.replace_site();
        self.site.start_all();
        self.site.until_brokers_serve().await;
    }

    async fn restore(&mut self) {
        if let Some(repeats) = &mut self.repeats {
            repeats.prepare(&self.site).await;
        }
        let item = self.site.is_secure.then(|| pick(&mut self.seeded, &Item::ALL));
        if let Some(item) = item {
            self.create(item).await;
        }
        let lost = self.site.admin().await;
        let lost =
            eventually(&self.world, "the cluster id", async || lost.describe_cluster().await).await;
        self.start_empty_cluster().await;
        if let Some(item) = item {
            let (from_cluster, key) = (lost.cluster_id.clone(), Some(interruptions::backup_key()));
            let options = RestoreOptions { from_cluster, key, ..RestoreOptions::default() };
            self.interruptions += u64::from(self.interrupt(item, &options).await.is_some());
        }
        self.restore_from(lost.cluster_id.as_deref(), false).await;
        if self.repeats.as_mut().is_some_and(Repeats::draw_second_loss) {
            self.start_empty_cluster().await;
            self.restore_from(lost.cluster_id.as_deref(), true).await;
        }
        self.repeats.iter_mut().for_each(|it| it.from_cluster.clone_from(&lost.cluster_id));
    }

    async fn restore_from(&mut self, cluster_id: Option<&str>, allow_outdated: bool) {
        let (cluster, store) = (self.site.connect().await, ObjectStore::simulated(&self.objects));
        let run = async |dry_run| {
            let options = RestoreOptions {
                from_cluster: cluster_id.map(str::to_owned),
                allow_outdated,
                // A fault of the store can end an attempt at any point.
                restore_in_doubt: ItemKind::ALL.to_vec(),
                dry_run,
                ..RestoreOptions::default()
            };
            let attempt = async || {
                let mut report = restore(&cluster, &store, &options, &|_| {})
                    .await
                    .map_err(|it| it.to_string())?;
                // The abort markers that a restore appends are not in its report.
                report.partitions.retain(|it| it.topic != transactions::TOPICS[1]);
                if report.failed_topics > 0 { Err(format!("{report:?}")) } else { Ok(report) }
            };
            eventually(&self.world, "the restore", attempt).await
        };
        let faults = self.objects.faults();
        self.objects.set_faults(ObjectFaults::default());
        let predicted = run(true).await;
        self.objects.set_faults(faults);
        // The restore need not succeed while the store has faults, so end them before its timeout.
        let heal = async {
            self.world.sleep(crate::health::TIMEOUT / 3).await;
            self.objects.set_faults(ObjectFaults::default());
            std::future::pending().await
        };
        let report = futures_lite::future::or(run(false), heal).await;
        self.objects.set_faults(ObjectFaults::default());
        assert_eq!(predicted.partitions, report.partitions, "the dry run is wrong");
        model::check_report(&self.site, &report).await;
        self.model.check_compacted(&self.site, true).await;
        // The new cluster writes its own backups.
        self.world.sleep(Duration::from_secs(3)).await;
        self.backups = vec![self.site.back_up().await];
    }

    /// Runs a cluster that has the running one's topics, and makes it discard their records.
    async fn run_rival(&mut self, rival: &Site) {
        // A cluster whose claims stop for long enough counts as lost.
        self.objects.set_faults(ObjectFaults::default());
        self.site.heal();
        self.site.until_tiering_works().await;
        self.model.note_election();
        rival.start_all();
        let admin: Admin = rival.admin().await;
        let discard = async {
            self.world.sleep(Duration::from_secs(8)).await;
            Model::default().write(rival, &mut self.seeded, 10).await;
            let expire = changes(&[
                ("retention.ms", "1"),
                ("local.retention.ms", "1"),
                ("remote.copy.lag.ms", "0"),
            ]);
            let _failed = admin.alter_configs(TIERED, &expire).await;
            self.world.sleep(Duration::from_secs(4)).await;
            for topic in [TIERED, COMPACTED] {
                let _failed = admin.delete_topic(topic).await;
            }
            self.world.sleep(Duration::from_secs(6)).await;
        };
        let _slow = self.world.timeout(Duration::from_secs(60), discard).await;
        rival.kill_all();
    }
}
