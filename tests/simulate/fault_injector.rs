//! Injects process, power, disk and network faults into a simulated cluster, as chosen by a seed.

use std::collections::BTreeMap;
use std::time::Duration;

use client::Admin;
use runtime::sim::{DiskFaults, DiskOp, Latency, LinkFaults, WriteCache};
use runtime::{Nanos, World};
use tests::seeded::SeededRng;

use crate::coverage::Coverage;
use crate::fault::{ACTIONS, FAULTS, Fault};
use crate::health::until_healthy;
use crate::load::{Load, connect};
use crate::machines::{
    BROKERS, COORDINATORS, ClusterNode, Machines, all_nodes, brokers, coordinators,
};
use crate::mix::pick;
use crate::{damage, disks, operator, replaced_hosts, replicas};

/// Shutdown timeout: longer than a broker's combined waits for leadership transfer, clients and
/// shards.
const STOPPED_WITHIN: Duration = Duration::from_secs(40);
/// Timeout for admin requests, since the cluster may have no quorum.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after which all dead nodes have been detected and every disk has been scrubbed once.
const SETTLED: Duration = Duration::from_secs(4);
/// How long a broker may take to detect a past disk failure.
const FAILURE_GRACE: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A crash point is chosen among this many upcoming disk operations.
const POINTS: u64 = 100;
const POINT_REACHED_WITHIN: Duration = Duration::from_secs(2);

/// Event counts, keyed by name and fault matrix number.
pub(crate) type Marks = BTreeMap<(&'static str, &'static str), u64>;

/// An acceptable reason for a node to exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpectedFailure {
    /// The node's disk was damaged, so it may reject its directory.
    Damaged,
    /// The node's disk is failing, or was until recently, so it may exit before this deadline and
    /// restart on the same data.
    Failing(Option<Nanos>),
}

pub(crate) struct FaultInjector {
    pub(crate) machines: Machines,
    pub(crate) world: World,
    pub(crate) seeded: SeededRng,
    pub(crate) load: Load,
    pub(crate) marks: Marks,
    pub(crate) tokens: Option<std::rc::Rc<crate::tokens::TokenUser>>,
    pub(crate) coverage: Coverage,
    /// Whether a fault was injected since the last full recovery.
    is_disturbed: bool,
    /// Whether a disk was damaged or replaced since the last full recovery.
    pub(crate) has_lost_copy: bool,
    /// Whether a partition may have only one replica.
    pub(crate) has_sole_replicas: bool,
    /// Only faults whose name contains this text are injected.
    pub(crate) only: String,
    down: Vec<ClusterNode>,
    expected_failures: BTreeMap<ClusterNode, ExpectedFailure>,
    /// A node that stays down until all faults are healed.
    held_down: Option<ClusterNode>,
}

impl FaultInjector {
    pub(crate) fn new(machines: Machines, load: Load, world: World, seeded: SeededRng) -> Self {
        Self {
            machines,
            world,
            seeded,
            load,
            marks: Marks::new(),
            tokens: None,
            coverage: Coverage::default(),
            is_disturbed: false,
            has_lost_copy: false,
            has_sole_replicas: false,
            only: String::new(),
            down: Vec::new(),
            expected_failures: BTreeMap::new(),
            held_down: None,
        }
    }

    /// Takes an operator action in `action_percent` % of the calls, and otherwise injects a fault.
    /// Then restarts some of the stopped nodes, and waits a random time.
    pub(crate) async fn step(&mut self, action_percent: u64) {
        let broker = ClusterNode::Broker(1 + self.seeded.below(BROKERS.into()) as u8);
        let coordinator =
            ClusterNode::Coordinator(1 + self.seeded.below(COORDINATORS.into()) as u8);
        let faults: Vec<_> = FAULTS.iter().filter(|it| it.2.contains(&self.only)).collect();
        let actions: Vec<_> = ACTIONS.iter().filter(|it| it.2.contains(&self.only)).collect();
        if faults.is_empty() || !actions.is_empty() && self.seeded.chance(action_percent) {
            let &(action, number, name) = pick(&mut self.seeded, &actions);
            tracing::info!(number, "{name}");
            self.mark(number, name);
            operator::act(self, action).await;
            // What was just acknowledged must not depend on one broker.
            if self.seeded.chance(15) {
                self.cut_power(broker);
            }
        } else {
            let &(fault, number, name) = pick(&mut self.seeded, &faults);
            // Known limit (docs/user/disks.md): huge values can fill the journal, and flushing it
            // takes more space than the `reserve` file frees, so a deletion waits.
            if fault == Fault::FillAllDisks && self.load.mix().has_huge_values {
                return;
            }
            tracing::info!(?broker, ?coordinator, number, "{name}");
            self.mark(number, name);
            self.apply_fault(fault, broker, coordinator).await;
            self.is_disturbed = true;
        }
        if self.seeded.chance(30) {
            self.heal();
        }
        let down = std::mem::take(&mut self.down);
        let (stay, back) = down.into_iter().partition(|_| self.seeded.chance(33));
        self.down = stay;
        self.start(back);
        self.world.sleep(Duration::from_millis(self.seeded.below(2_500))).await;
        self.check_exited_nodes();
    }

    /// The nodes whose process does not run.
    pub(crate) fn down(&self) -> &[ClusterNode] {
        &self.down
    }

    pub(crate) fn mark(&mut self, number: &'static str, name: &'static str) {
        *self.marks.entry((name, number)).or_default() += 1;
    }

    async fn apply_fault(&mut self, fault: Fault, broker: ClusterNode, coordinator: ClusterNode) {
        let next = |by: u8| match broker {
            ClusterNode::Broker(id) => ClusterNode::Broker((id - 1 + by) % BROKERS + 1),
            ClusterNode::Coordinator(_) => broker,
        };
        match fault {
            Fault::KillBroker => self.kill(broker),
            Fault::KillBrokers => brokers().for_each(|it| self.kill(it)),
            Fault::KillAgain => self.kill_again(broker).await,
            Fault::EndBroker => self.end_at_a_point(broker).await,
            Fault::EndCoordinator => self.end_at_a_point(coordinator).await,
            Fault::KillCoordinator => self.kill(coordinator),
            Fault::KillCoordinators => coordinators().for_each(|it| self.kill(it)),
            Fault::PauseBroker => self.machines.sim.set_paused(broker.machine(), true),
            Fault::PauseCoordinator if self.machines.sim.seed().is_multiple_of(3) => {
                self.mark("", "a coordinator's disk stalls");
                self.machines.sim.disk(coordinator.machine()).set_stalled(true);
            }
            Fault::PauseCoordinator => self.machines.sim.set_paused(coordinator.machine(), true),
            Fault::PauseTwo => {
                self.machines.sim.set_paused(broker.machine(), true);
                self.machines.sim.set_paused(next(1).machine(), true);
                self.cut_power(next(2));
            }
            Fault::StopBroker => self.stop(broker).await,
            Fault::StopCoordinator => self.stop(coordinator).await,
            Fault::RestartInTurn => self.restart_in_turn().await,
            Fault::CutPower => self.cut_power(broker),
            Fault::CutCoordinatorsPower => self.cut_power(coordinator),
            Fault::CutAllPower => all_nodes().for_each(|it| self.cut_power(it)),
            // Fail only some syncs, so that one shard gets the error while the syncs of the other
            // shards succeed, although the disk has dropped their writes too.
            Fault::FailSync if self.machines.write_cache == WriteCache::Volatile => {
                self.mark("", "a failed flush drops the write cache of all shards");
                self.fail_disk(broker, DiskFaults { sync_error: 0.1, ..DiskFaults::default() });
            }
            Fault::FailSync => {
                let faults = DiskFaults { sync_error: 1.0, ..DiskFaults::default() };
                self.fail_disk(broker, faults);
            }
            Fault::FailWrite => {
                let skip = self.seeded.below(20) as usize;
                let disk = self.machines.sim.disk(broker.machine());
                disk.fail_next(DiskOp::Write, skip, std::io::ErrorKind::Other);
                self.expect_exit(broker);
            }
            Fault::FailReads => self.fail_reads(broker).await,
            Fault::Rot | Fault::RotJournal if self.load.mix().loses_writes => {
                self.lose_writes(broker).await;
            }
            Fault::Rot => self.rot(broker).await,
            Fault::RotSegment
            | Fault::RotJournal
            | Fault::RotMetadata
            | Fault::SwapBlocks
            | Fault::CutFile => self.damage(fault, broker).await,
            Fault::RotCoordinator => self.damage(fault, coordinator).await,
            Fault::FillDisk => {
                let faults = DiskFaults { capacity_bytes: Some(0), ..DiskFaults::default() };
                self.fail_disk(broker, faults);
            }
            Fault::SlowDisk => {
                let slow = Duration::from_millis(700);
                let faults =
                    DiskFaults { outlier: 0.05, outlier_time: slow, ..DiskFaults::default() };
                self.machines.sim.disk(broker.machine()).set_faults(faults);
            }
            Fault::StallDisk => self.machines.sim.disk(broker.machine()).set_stalled(true),
            Fault::FillOnlyDisk | Fault::FailOnlyDisk | Fault::StallOnlyDisk => {
                disks::harm_one_disk(self, fault, broker).await;
            }
            Fault::FillAllDisks => disks::fill_all_disks(self).await,
            Fault::ReplaceDisk
                if self.machines.sim.seed() % 2 == 1 && self.machines.log_dirs.len() == 1 =>
            {
                replaced_hosts::return_old_host(self, broker).await;
            }
            Fault::ReplaceDisk => self.replace_disk(broker).await,
            Fault::ReplaceCoordinatorsDisk => self.replace_disk(coordinator).await,
            Fault::SwapDisks => self.swap_disks(broker, next(1)).await,
            Fault::Isolate => self.machines.sim.isolate(broker.machine(), true),
            Fault::IsolateCoordinator => self.machines.sim.isolate(coordinator.machine(), true),
            Fault::DropInbound => all_nodes().for_each(|other| self.cut(other, broker)),
            Fault::DropOutbound => all_nodes().for_each(|other| self.cut(broker, other)),
            Fault::PartitionPair => {
                self.cut(broker, next(1));
                self.cut(next(1), broker);
            }
            Fault::SlowNetwork => {
                let (min, jitter) = (Duration::from_millis(10), Duration::from_millis(50));
                let delay = Latency { min, jitter };
                self.machines.sim.net().set_all(LinkFaults { delay, ..LinkFaults::default() });
            }
            Fault::BreakConnections => {
                let faults = LinkFaults { reset: 0.02, ..LinkFaults::default() };
                self.machines.sim.net().set_all(faults);
            }
            Fault::ElectPreferred => {
                self.request(async |admin| admin.elect_preferred().await.is_ok()).await;
            }
            Fault::JumpClock => {
                let hour = 3_600_000;
                let jump = self.seeded.below(2 * hour) as i64 - hour as i64;
                self.machines.sim.set_wall_ms(self.world.wall_ms() + jump);
            }
        }
    }

    pub(crate) fn cut(&self, from: ClusterNode, to: ClusterNode) {
        if from != to {
            self.machines.sim.net().set_cut(from.machine(), to.machine(), true);
        }
    }

    /// Shuts a node down gracefully, which must finish in time regardless of other faults.
    pub(crate) async fn stop(&mut self, member: ClusterNode) {
        // A paused node would not receive the signal, and a stalled disk would block its exit.
        self.machines.sim.set_paused(member.machine(), false);
        self.machines.sim.disk(member.machine()).set_stalled(false);
        if !self.down.contains(&member) {
            self.machines.sim.stop(member.machine());
            let ended = self.world.timeout(STOPPED_WITHIN, self.machines.until_ended(member));
            assert!(ended.await.is_ok(), "{member:?} does not stop within {STOPPED_WITHIN:?}");
            self.check_exited_nodes();
            self.kill(member);
        }
    }

    /// Shuts all brokers down at the same time.
    pub(crate) async fn stop_brokers(&mut self) {
        brokers().for_each(|it| self.machines.sim.stop(it.machine()));
        for broker in brokers() {
            self.stop(broker).await;
        }
    }

    /// Performs a rolling restart, waiting for each broker to catch up before stopping the next.
    async fn restart_in_turn(&mut self) {
        for broker in brokers() {
            self.recover_fully().await;
            self.stop(broker).await;
        }
        self.recover_fully().await;
    }

    pub(crate) fn kill(&mut self, member: ClusterNode) {
        self.machines.sim.end_process(member.machine());
        self.note_down(member);
    }

    /// Kills a node after a random number of further disk operations.
    async fn end_at_a_point(&mut self, member: ClusterNode) {
        let disk = self.machines.sim.disk(member.machine());
        let last = disk.ops() + self.seeded.below(POINTS);
        disk.set_faults(DiskFaults { halt_after_ops: Some(last), ..disk.faults() });
        // A mostly idle node may not reach the crash point.
        let _reached = self.world.timeout(POINT_REACHED_WITHIN, disk.halted()).await;
        self.kill(member);
    }

    async fn kill_again(&mut self, broker: ClusterNode) {
        for _ in 0..=self.seeded.below(5) {
            self.kill(broker);
            self.machines.start(broker);
            self.world.sleep(Duration::from_millis(self.seeded.below(500))).await;
        }
        self.kill(broker);
    }

    pub(crate) fn cut_power(&mut self, member: ClusterNode) {
        let seed = self.seeded.bits();
        self.machines.sim.cut_power(member.machine(), seed);
        self.note_down(member);
    }

    /// Starts a node if it is down.
    pub(crate) fn restart(&mut self, member: ClusterNode) {
        let down = self.down.extract_if(.., |it| *it == member).collect();
        self.start(down);
    }

    /// Makes the next full recovery wait until the effects of a fault are visible.
    pub(crate) fn note_fault(&mut self) {
        self.is_disturbed = true;
    }

    fn note_down(&mut self, member: ClusterNode) {
        self.is_disturbed = true;
        if !self.down.contains(&member) {
            self.down.push(member);
        }
    }

    fn start(&self, members: Vec<ClusterNode>) {
        members.into_iter().for_each(|it| self.machines.start(it));
    }

    /// Checks that every node that exited with an error had an expected reason, and marks it as
    /// down.
    fn check_exited_nodes(&mut self) {
        for (member, why) in self.machines.take_failed() {
            let exit = self.machines.exit_time(member);
            match self.expected_failures.get(&member) {
                Some(ExpectedFailure::Damaged) => {
                    tracing::info!(?member, why, "the node rejected its damaged directory");
                    self.mark("", "a node rejects its damaged data directory");
                    self.machines.replace_disk(member, self.seeded.bits());
                    self.expected_failures.remove(&member);
                }
                Some(ExpectedFailure::Failing(until)) if until.is_none_or(|until| exit < until) => {
                    tracing::info!(?member, why, "the broker exited as expected");
                    if !why.contains("quorum was recovered") {
                        self.mark("", "a broker exits after a disk failure");
                    }
                    let faults = self.machines.sim.disk(member.machine()).faults();
                    self.machines.sim.end_process(member.machine());
                    self.machines.sim.disk(member.machine()).set_faults(faults);
                }
                _ => panic!("{member:?} exited unexpectedly: {why}"),
            }
            self.note_down(member);
        }
    }

    /// Sends an admin request, which often times out or is rejected.
    async fn request(&self, request: impl AsyncFnOnce(Admin) -> bool) {
        let call = async { request(Admin::new(&connect(&self.world, false).await)).await };
        let granted = self.world.timeout(REQUEST_TIMEOUT, call).await;
        tracing::info!(?granted, "a request");
    }

    /// Clears all network and disk faults and resumes paused nodes.
    fn heal(&mut self) {
        self.machines.sim.net().heal();
        for member in all_nodes() {
            self.machines.sim.set_paused(member.machine(), false);
            self.machines.sim.disk(member.machine()).heal();
        }
        let until = self.world.now() + FAILURE_GRACE;
        for failure in self.expected_failures.values_mut() {
            if *failure == ExpectedFailure::Failing(None) {
                *failure = ExpectedFailure::Failing(Some(until));
            }
        }
    }

    /// Clears all faults and restarts all stopped nodes.
    pub(crate) fn restore(&mut self) {
        self.heal();
        if self.has_sole_replicas {
            // A broker with a failed disk leads its single-replica partitions until it restarts.
            self.check_exited_nodes();
            let failed =
                self.expected_failures.extract_if(.., |_, it| *it != ExpectedFailure::Damaged);
            failed.collect::<Vec<_>>().into_iter().for_each(|(broker, _)| self.kill(broker));
        }
        self.down.extend(self.held_down.take());
        let down = std::mem::take(&mut self.down);
        self.start(down);
    }

    /// Runs `work`, and meanwhile restarts nodes that exit for an expected reason.
    pub(crate) async fn supervise<T>(&mut self, work: impl Future<Output = T>) -> T {
        let restart = async {
            loop {
                self.check_exited_nodes();
                let down = std::mem::take(&mut self.down);
                self.start(down);
                self.world.sleep(POLL_INTERVAL).await;
            }
        };
        futures_lite::future::or(work, restart).await
    }

    /// Clears all faults and waits until every replica has all committed data and no damage
    /// remains.
    pub(crate) async fn recover_fully(&mut self) {
        self.restore();
        let world = self.world.clone();
        let settled = if self.is_disturbed { SETTLED } else { POLL_INTERVAL };
        let reports_offline = self.machines.reports_offline;
        let whole = async {
            world.sleep(settled).await;
            if reports_offline {
                crate::directories::until_online(&world).await;
            }
            until_healthy(&world).await;
        };
        self.supervise(whole).await;
        // A broker whose disk has failed may have no replicas, and exit after this.
        self.expected_failures.retain(|_, it| *it != ExpectedFailure::Damaged);
        (self.is_disturbed, self.has_lost_copy) = (false, false);
        if self.seeded.chance(30) {
            replicas::check_durable(&self.machines, &world, self.seeded.bits()).await;
        }
    }

    /// Like [`Self::recover_fully`], and gives every partition enough replicas to lose one.
    pub(crate) async fn recover_with_copies(&mut self) {
        self.recover_fully().await;
        while operator::add_missing_replicas(&self.world).await {
            self.recover_fully().await;
        }
        self.has_sole_replicas = false;
    }

    /// Prepares for damage to one disk. Data that exists only there would be lost with it.
    pub(crate) async fn prepare_damage(&mut self) {
        self.recover_with_copies().await;
        (self.is_disturbed, self.has_lost_copy) = (true, true);
    }

    /// Kills one broker and restarts it after killing a second, which stays down. The remaining
    /// brokers must suffice.
    pub(crate) async fn leave_one_down(&mut self) {
        self.recover_with_copies().await;
        let first = 1 + self.seeded.below(BROKERS.into()) as u8;
        let second = (first + self.seeded.below(u64::from(BROKERS) - 1) as u8) % BROKERS + 1;
        let (first, second) = (ClusterNode::Broker(first), ClusterNode::Broker(second));
        tracing::info!(?first, ?second, "killing one broker, then another");
        self.mark("F2", "one broker restarts while another stays down");
        self.machines.sim.end_process(first.machine());
        self.world.sleep(Duration::from_millis(self.seeded.below(4_000))).await;
        self.machines.sim.end_process(second.machine());
        self.world.sleep(Duration::from_millis(self.seeded.below(4_000))).await;
        self.machines.start(first);
        (self.held_down, self.is_disturbed) = (Some(second), true);
    }

    pub(crate) fn fail_disk(&mut self, broker: ClusterNode, faults: DiskFaults) {
        self.machines.sim.disk(broker.machine()).set_faults(faults);
        self.expect_exit(broker);
    }

    /// Allows the broker to exit until shortly after the faults are healed.
    pub(crate) fn expect_exit(&mut self, broker: ClusterNode) {
        self.is_disturbed = true;
        // A previously damaged broker may still reject its directory.
        if self.expected_failures.get(&broker) != Some(&ExpectedFailure::Damaged) {
            self.expected_failures.insert(broker, ExpectedFailure::Failing(None));
        }
    }

    async fn replace_disk(&mut self, member: ClusterNode) {
        self.prepare_damage().await;
        self.machines.replace_disk(member, self.seeded.bits());
        self.note_down(member);
    }

    /// Starts two brokers with each other's disks, which both must reject, and then swaps the disks
    /// back.
    async fn swap_disks(&mut self, one: ClusterNode, other: ClusterNode) {
        self.recover_fully().await;
        let sim = self.machines.sim.clone();
        let swap = || {
            let (ones, others) = (sim.disk(one.machine()), sim.disk(other.machine()));
            sim.set_disk(one.machine(), others);
            sim.set_disk(other.machine(), ones);
        };
        self.kill(one);
        self.kill(other);
        swap();
        for broker in [one, other] {
            self.machines.start(broker);
            let ended = self.world.timeout(STOPPED_WITHIN, self.machines.until_ended(broker));
            assert!(ended.await.is_ok(), "{broker:?} works with another broker's disk");
        }
        let rejected = self.machines.take_failed().len();
        assert_eq!(rejected, 2, "both brokers must reject the other's disk");
        sim.end_process(one.machine());
        sim.end_process(other.machine());
        swap();
    }

    /// Flips bits in the sealed segments of a running broker.
    async fn rot(&mut self, broker: ClusterNode) {
        self.prepare_damage().await;
        let disk = self.machines.sim.disk(broker.machine());
        for path in self.sealed_segments(broker) {
            let blocks = disk.peek(&path).map_or(0, |bytes| bytes.len() as u64 / 4096);
            if blocks > 0 && self.seeded.chance(50) {
                let position = self.seeded.below(blocks) * 4096 + self.seeded.below(4096);
                disk.flip(&path, position, self.seeded.below(8) as u8).expect("it is there");
            }
        }
    }

    /// Makes a running broker's disk lose writes that it reports as durable, and later stops the
    /// broker. This happens when another process's flush fails. The other replicas must suffice.
    async fn lose_writes(&mut self, broker: ClusterNode) {
        self.prepare_damage().await;
        self.mark("", "a disk drops its write cache and reports no error");
        self.expected_failures.insert(broker, ExpectedFailure::Damaged);
        let disk = self.machines.sim.disk(broker.machine());
        for _ in 0..self.seeded.below(4_000) {
            disk.drop_write_cache();
            self.world.sleep(Duration::from_micros(250)).await;
        }
        self.world.sleep(Duration::from_millis(self.seeded.below(2_000))).await;
        match self.seeded.chance(50) {
            true => self.stop(broker).await,
            false => self.kill(broker),
        }
    }

    /// Makes reads of one sealed segment fail until the disk is healed.
    async fn fail_reads(&mut self, broker: ClusterNode) {
        self.prepare_damage().await;
        let segments = self.sealed_segments(broker);
        let chosen = segments.get(self.seeded.below(segments.len() as u64) as usize);
        let Some(only) = chosen.map(|path| path.to_string_lossy().into_owned()) else { return };
        self.fail_disk(broker, DiskFaults { only, read_error: 1.0, ..DiskFaults::default() });
    }

    fn sealed_segments(&self, broker: ClusterNode) -> Vec<std::path::PathBuf> {
        let mut segments = self.machines.sim.disk(broker.machine()).files();
        segments.retain(|path| path.extension().is_some_and(|it| it == "log"));
        segments.sort();
        // The last segment of each partition is still active.
        let sealed = segments.windows(2).filter(|pair| pair[0].parent() == pair[1].parent());
        sealed.map(|pair| pair[0].clone()).collect()
    }

    /// Kills a node and damages its files.
    async fn damage(&mut self, fault: Fault, member: ClusterNode) {
        self.prepare_damage().await;
        self.kill(member);
        let disk = self.machines.sim.disk(member.machine());
        match fault {
            Fault::RotSegment => damage::flip_some(&disk, &[".log"], &mut self.seeded),
            Fault::RotJournal => damage::flip_some(&disk, &["/ring-"], &mut self.seeded),
            Fault::SwapBlocks => damage::swap_blocks(&disk, &mut self.seeded),
            Fault::CutFile => damage::truncate(&disk, &mut self.seeded),
            Fault::RotCoordinator => damage::flip_some(&disk, &[], &mut self.seeded),
            _ => {
                let metadata_files = [".index", "/checkpoint-", "/superblock", "/manifest"];
                damage::flip_some(&disk, &metadata_files, &mut self.seeded);
            }
        }
        self.expected_failures.insert(member, ExpectedFailure::Damaged);
    }
}
