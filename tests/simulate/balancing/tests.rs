//! What the balancer does, and does not do, in whole clusters.

use std::cell::Cell;

use client::{
    Cluster, Consumer, ConsumerConfig, PartitionView, Producer, ProducerConfig, Record, Seek,
};
use coordinator::RecoveryOptions;
use inspect::balancer::BalancerReport;
use runtime::sim::{DiskFaults, Sim};

use super::*;
use crate::health::is_whole;
use crate::machines::{ClusterNode, Machines, coordinator_config, coordinators};

const REBUILD_DELAY: u64 = 20;

pub(crate) struct Scenario {
    pub(crate) machines: Machines,
    pub(crate) world: World,
    cluster: Cluster,
    pub(crate) admin: Admin,
    producer: Producer,
    written: Cell<usize>,
}

/// Runs `test` on `brokers` brokers with the topic `t`, whose partitions have three replicas.
fn play(
    racks: &'static str,
    brokers: u8,
    partitions: i32,
    test: impl AsyncFnOnce(Scenario) + 'static,
) {
    let mut machines = Machines::new(&Sim::new(1), 1);
    machines.racks = racks;
    play_on(machines, brokers, partitions, test);
}

pub(crate) fn play_on(
    mut machines: Machines,
    brokers: u8,
    partitions: i32,
    test: impl AsyncFnOnce(Scenario) + 'static,
) {
    let sim = machines.sim.clone();
    machines.changes_shards = false;
    let played = sim.run(|world| async move {
        coordinators()
            .chain((1..=brokers).map(ClusterNode::Broker))
            .for_each(|it| machines.start(it));
        world.sleep(Duration::from_secs(8)).await;
        let cluster = connect(&world, false).await;
        let (admin, producer) =
            (Admin::new(&cluster), Producer::new(&cluster, ProducerConfig::default()).unwrap());
        crate::load::create_topic(&cluster, "t", partitions, &[]).await;
        let scenario =
            Scenario { machines, world, cluster, admin, producer, written: Cell::new(0) };
        scenario.write((0..partitions).map(|it| (it, 2_000))).await;
        configure(&scenario.admin, 1_000, 1_000 * REBUILD_DELAY).await.unwrap();
        scenario.until("idle", |it| it.state == "idle").await;
        test(scenario).await;
    });
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}

impl Scenario {
    /// Writes one record for each pair of a partition and a size.
    pub(crate) async fn write(&self, records: impl IntoIterator<Item = (i32, usize)>) {
        let mut receipts = Vec::new();
        for (index, bytes) in records {
            receipts.push(
                self.producer
                    .send(Record::to("t").partition(index).value(&vec![7; bytes]))
                    .await
                    .unwrap(),
            );
        }
        for receipt in receipts {
            receipt.await.unwrap();
            self.written.update(|it| it + 1);
        }
    }

    pub(crate) async fn check_records(&self) {
        let (consumer, mut count) = (Consumer::new(&self.cluster, ConsumerConfig::default()), 0);
        consumer.assign_topic("t", Seek::Offset(0)).await.unwrap();
        while let Some(fetched) = consumer.poll(Duration::from_secs(5)).await.unwrap() {
            count += fetched.records().count();
        }
        assert_eq!(count, self.written.get());
    }

    async fn until(&self, what: &str, holds: impl Fn(&BalancerReport) -> bool) -> BalancerReport {
        eventually(&self.world, what, async || {
            match self.admin.balancer_status(BalancerQuery::default()).await {
                Ok(Some(report)) if holds(&report) => Ok(report),
                other => Err(format!("{other:?}")),
            }
        })
        .await
    }

    pub(crate) async fn partitions(&self) -> Vec<PartitionView> {
        crate::health::describe_all(&self.world, &self.admin).await[0].partitions.clone()
    }

    pub(crate) async fn until_all(&self, what: &str, holds: impl Fn(&PartitionView) -> bool) {
        eventually(&self.world, what, async || {
            self.partitions()
                .await
                .into_iter()
                .find(|it| !holds(it) || !is_whole(it))
                .map_or(Ok(()), Err)
        })
        .await;
    }

    async fn replicas(&self) -> Vec<BTreeSet<i32>> {
        self.partitions().await.into_iter().map(|it| it.replicas.into_iter().collect()).collect()
    }

    pub(crate) async fn sleep(&self, seconds: u64) {
        self.world.sleep(Duration::from_secs(seconds)).await;
    }

    pub(crate) fn kill(&self, id: u8) {
        self.machines.sim.end_process(ClusterNode::Broker(id).machine());
    }

    pub(crate) fn start(&self, id: u8) {
        self.machines.start(ClusterNode::Broker(id));
    }

    pub(crate) async fn set(&self, name: &str, value: &str) {
        self.admin
            .alter_cluster_configs(None, &[ConfigChange::Set(name.into(), value.into())])
            .await
            .unwrap();
    }

    /// Kills all nodes, and starts a quorum that is recovered from an `old` disk of coordinator 1.
    pub(crate) async fn recover_from(&self, old: runtime::sim::SimDisk) {
        let (sim, survivor) = (&self.machines.sim, ClusterNode::Coordinator(1).machine());
        (1..=6).for_each(|id| self.kill(id));
        for node in coordinators() {
            sim.kill(node.machine());
            sim.replace_disk(node.machine(), 1);
        }
        sim.set_disk(survivor, old);
        let options = RecoveryOptions { apply: true, ..RecoveryOptions::default() };
        coordinator::recover(&sim.world(survivor), &coordinator_config(1), options).await.unwrap();
        sim.kill(survivor);
        coordinators().for_each(|node| self.machines.start(node));
    }

    /// Makes copies so slow that they stay in progress.
    async fn throttle(&self) {
        for _ in 0..30 {
            self.write((0..4).map(|it| (it, 100_000))).await;
        }
        self.set("leader.replication.throttled.rate", "1000").await;
        let all = ConfigChange::Set("leader.replication.throttled.replicas".into(), "*".into());
        self.admin.alter_configs("t", &[all]).await.unwrap();
    }
}

#[test]
fn three_brokers_under_skewed_load_become_six() {
    play("", 3, 48, async |it| {
        let size = |index: i32| 100 + 12 * (index as usize % 11).pow(2);
        let (mut replicas, mut copied) = (it.replicas().await, 0);
        for round in 0..160 {
            if round == 20 {
                (4..=6).for_each(|id| it.start(id));
            }
            it.write((0..48).map(|index| (index, size(index)))).await;
            it.world.sleep(Duration::from_millis(200)).await;
            for (index, (seen, now)) in (0..).zip(replicas.iter_mut().zip(it.replicas().await)) {
                copied += size(index) * now.into_iter().filter(|id| seen.insert(*id)).count();
            }
        }
        let (total, partitions) = ((0..48).map(size).sum::<usize>(), it.partitions().await);
        assert!(copied <= 3 * total / 2 * 3 / 2, "{copied} of {total}");
        for id in 1..=6 {
            let sum = |counts: &dyn Fn(&&PartitionView) -> bool| {
                partitions.iter().filter(counts).map(|it| size(it.index)).sum::<usize>()
            };
            let shares =
                [2 * sum(&|it| it.replicas.contains(&id)), 6 * sum(&|it| it.leader == Some(id))];
            // Bytes are known exactly. Traffic is estimated from the few seconds since the moves,
            // which leaves a broker up to 13 % off with some seeds.
            let [bytes, traffic] = shares.map(|it| 100 * it.abs_diff(total) / total);
            assert!(bytes < 10 && traffic < 15, "{id}: {shares:?} of {total}");
        }
        it.check_records().await;
    });
}

#[test]
fn restarts_flapping_maintenance_and_a_lost_rack_start_no_copy() {
    play("abcabc", 6, 12, async |it| {
        let before = it.replicas().await;
        let outage = async |brokers: &[u8], seconds| {
            brokers.iter().for_each(|id| it.kill(*id));
            it.sleep(seconds).await;
            let report = it.until("a report", |_| true).await;
            assert_eq!(it.replicas().await, before, "{brokers:?}");
            for (index, id) in brokers.iter().enumerate() {
                it.sleep(index as u64 * REBUILD_DELAY / 2).await;
                assert_eq!(it.replicas().await, before, "before broker {id} returns");
                it.start(*id);
            }
            it.until_all("in sync", |_| true).await;
            report
        };
        for id in [1, 2, 3, 4, 5, 6, 6, 6, 6] {
            outage(&[id], REBUILD_DELAY / 2).await;
        }
        assert!(outage(&[3, 6], 2 * REBUILD_DELAY).await.stalls[0].reason.contains("rack \"c\""));
        it.admin
            .alter_balancer(&AlterBalancer::Maintenance { broker: 5, duration_ms: 60_000 })
            .await
            .unwrap();
        outage(&[5], 2 * REBUILD_DELAY).await;

        it.kill(5);
        it.until_all("a rebuild in the same rack after the maintenance", |it| {
            it.replicas.contains(&2)
        })
        .await;
        it.check_records().await;
    });
}

#[test]
fn a_new_rack_gets_replicas_except_those_that_an_operator_placed() {
    play("aabc", 3, 4, async |it| {
        it.set("balancer.mode", "repair").await;
        it.admin.reassign(&[(("t".into(), 0), Some(vec![2, 1, 3]))]).await.unwrap();
        it.start(4);
        it.sleep(10).await;
        it.until_all("three racks", |it| it.replicas.contains(&4) == (it.index > 0)).await;
        it.admin.unpin(&[("t".into(), 0)]).await.unwrap();
        it.until_all("three racks", |it| it.replicas.contains(&3) && it.replicas.contains(&4))
            .await;
    });
}

#[test]
fn a_small_disk_does_not_fill() {
    play("", 4, 8, async |it| {
        it.set("balancer.mode", "repair").await;
        let disk = it.machines.sim.disk(ClusterNode::Broker(1).machine());
        let capacity = 2 * disk.used_bytes().max(8 << 20);
        disk.set_faults(DiskFaults { capacity_bytes: Some(capacity), ..disk.faults() });
        // Without moves, its six replicas alone would take the whole disk.
        for _ in 0..60 {
            it.write((0..8).map(|index| (index, capacity as usize / 360))).await;
            it.sleep(1).await;
            assert!(disk.used_bytes() < capacity * 9 / 10);
        }
        it.check_records().await;
    });
}

#[test]
fn a_pause_and_the_reasons_survive_a_new_controller() {
    play("", 3, 4, async |it| {
        it.throttle().await;
        let before = it.replicas().await;
        it.start(4);
        let moves = it.until("moves", |it| it.moves.len() == 3).await.moves;
        it.admin.alter_balancer(&AlterBalancer::Pause { cancel: false }).await.unwrap();
        for node in coordinators() {
            it.machines.sim.kill(node.machine());
            it.machines.start(node);
        }
        let after = it.until("a report", |it| it.brokers[0].is_measured).await;
        assert_eq!((&*after.state, &after.moves[0].reason), ("paused", &moves[0].reason));

        // An operator takes over one move, which the cancellation then leaves alone.
        let own = moves[0].partition;
        it.admin.reassign(&[(("t".into(), own), Some(vec![1, 2, 4]))]).await.unwrap();
        it.admin.alter_balancer(&AlterBalancer::Pause { cancel: true }).await.unwrap();
        it.sleep(5).await;
        let changed =
            (0..).zip(it.replicas().await).filter(|(index, now)| *now != before[*index as usize]);
        assert_eq!(Vec::from_iter(changed.map(|it: (i32, _)| it.0)), [own]);
    });
}

#[test]
fn a_move_is_cancelled_if_its_source_returns_or_its_destination_fails() {
    play("", 4, 4, async |it| {
        it.throttle().await;
        let before = it.replicas().await;
        it.kill(4);
        it.until("a rebuild", |it| it.moving == 3).await;
        it.start(4);
        it.until("a cancellation", |it| it.moving == 0).await;
        it.start(5);
        it.until("moves to the new broker", |it| it.moving > 0).await;
        it.kill(5);
        it.sleep(15).await;
        assert_eq!(it.replicas().await, before);
    });
}

#[test]
fn a_recovery_from_older_metadata_finds_the_replicas_that_have_moved_since() {
    play("", 5, 2, async |it| {
        let assign = async |targets: [&[i32]; 2]| {
            let moves =
                [0, 1].map(|index| (("t".into(), index), Some(targets[index as usize].to_vec())));
            it.admin.reassign(&moves).await.unwrap();
            it.until_all("a move", |it| it.replicas == targets[it.index as usize]).await;
        };
        assign([&[1], &[1, 2, 3]]).await;
        it.sleep(2).await;
        let (sim, survivor) = (&it.machines.sim, ClusterNode::Coordinator(1).machine());
        let old = sim.disk(survivor).crash(1);
        it.start(6);
        it.sleep(5).await;
        // Broker 3 keeps an outdated log, and the old metadata lacks broker 6.
        it.kill(3);
        assign([&[6], &[4, 5, 6]]).await;
        it.write([(0, 10), (1, 10)]).await;
        it.sleep(2).await;

        it.recover_from(old).await;
        for id in 1..=6 {
            it.start(id);
            it.sleep(5).await;
        }
        it.until_all("leaders", |_| true).await;
        assert_eq!(it.replicas().await, [[6].into(), [4, 5, 6].into()]);
        it.check_records().await;
    });
}

#[test]
fn a_partial_copy_is_not_elected_when_the_other_replicas_are_down() {
    play("", 3, 4, async |it| {
        it.throttle().await;
        it.set("unclean.leader.election.enable", "true").await;
        it.start(4);
        it.until("moves", |it| it.moving == 3).await;
        (1..=3).for_each(|id| it.kill(id));
        it.sleep(10).await;
        (1..=3).for_each(|id| it.start(id));
        it.sleep(10).await;
        it.check_records().await;
    });
}
