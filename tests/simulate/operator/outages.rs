//! Restarts, long outages, idle periods, and the two recoveries that an operator must request.

use std::collections::BTreeSet;
use std::time::Duration;

use client::{NamedPartition, TopicView};
use coordinator::RecoveryOptions;

use super::Operator;
use crate::fault::Action;
use crate::health::{admin_at, describe_all, eventually};
use crate::load::Role;
use crate::machines::{BROKERS, ClusterNode, brokers, coordinator_config, coordinators};

impl Operator<'_> {
    /// The metadata of all topics; empty if no broker responds.
    async fn views(&self) -> Vec<TopicView> {
        self.attempt(async |admin| admin.describe_all_topics().await.ok()).await.unwrap_or_default()
    }

    pub(super) async fn change_shards(&mut self) {
        self.injector.restore();
        let (id, broker) = (self.broker, ClusterNode::broker(self.broker));
        match self.injector.seeded.chance(50) {
            true => self.injector.stop(broker).await,
            false => self.injector.cut_power(broker),
        }
        self.injector.machines.change_shards(id as u8);
        self.injector.restart(broker);
        self.sleep(1_000..1_500).await;
        let views = self.views().await;
        self.reach_where(&views, |it| it.in_sync.contains(&id));
    }

    /// Keeps a broker away while the others can compact its tombstones and markers away.
    pub(super) async fn long_outage(&mut self) {
        self.injector.restore();
        let (id, broker) = (self.broker, ClusterNode::broker(self.broker));
        self.injector.note_fault();
        match self.injector.seeded.below(3) {
            0 => self.injector.stop(broker).await,
            1 => self.injector.cut_power(broker),
            _ => self.injector.machines.sim.isolate(broker.machine(), true),
        }
        self.sleep(8_000..16_000).await;
        // Retention can pass the point at which the broker left.
        if self.injector.seeded.chance(50) {
            Box::pin(super::act(self.injector, Action::DeleteRecords)).await;
        }
        let views = self.views().await;
        self.reach_where(&views, |it| it.replicas.contains(&id) && !it.in_sync.contains(&id));
    }

    /// Stops all clients until every segment has rolled and every tombstone may be removed.
    pub(super) async fn idle(&mut self) {
        self.injector.recover_fully().await;
        let load = self.injector.load.clone();
        load.stop(Role::ALL).await;
        self.sleep(10_000..23_000).await;
        let views = self.views().await;
        self.reach_where(&views, |it| it.leader.is_some());
        load.start(Role::ALL);
    }

    /// Shuts all brokers down, so that some are the last in-sync replica, and starts them again.
    pub(super) async fn restart_cleanly(&mut self) {
        self.injector.restore();
        let views = self.views().await;
        for offset in 0..BROKERS.into() {
            let broker = ClusterNode::broker(1 + (self.broker + offset) % i32::from(BROKERS));
            self.injector.stop(broker).await;
        }
        self.injector.restore();
        self.reach_where(&views, |it| it.leader.is_some());
    }

    /// Kills a broker, later kills the others, and elects the first one although it is behind. In
    /// half of the schedules, another broker runs with an empty disk, and must not be elected.
    ///
    /// Only records without transactions are written in between, and only those may be lost. As in
    /// Kafka, a lost marker or coordinator record would void the guarantees of transactions.
    pub(super) async fn elect_unclean(&mut self) {
        let machines = self.injector.machines.clone();
        // Brokers report their logs only from a later format level on.
        let emptied = (machines.sim.seed() % 2 == 1 && !machines.is_before_disk_states)
            .then_some(1 + self.broker % i32::from(BROKERS));
        match emptied {
            Some(_) => self.injector.recover_with_copies().await,
            None => self.injector.recover_fully().await,
        }
        let (load, world) = (self.injector.load.clone(), self.world.clone());
        let (id, winner) = (self.broker, ClusterNode::broker(self.broker));
        load.stop(&[Role::Consumers, Role::Coordinated, Role::ShareGroup]).await;
        // The markers of the last transactions are written after their producers have stopped.
        self.sleep(500..501).await;
        self.injector.recover_fully().await;
        let since = world.now().get();
        self.injector.kill(winner);
        self.sleep(3_000..8_000).await;
        brokers().for_each(|it| self.injector.kill(it));
        self.injector.restart(winner);
        if let Some(emptied) = emptied.map(ClusterNode::broker) {
            self.injector
                .mark("", "an unclean election has a replica with an empty disk to choose");
            self.injector.has_lost_copy = true;
            machines.replace_disk(emptied, self.injector.seeded.bits());
            // The controller must have fenced the process that had the old disk.
            self.sleep(2_500..2_501).await;
            self.injector.restart(emptied);
        }
        let running = BTreeSet::from_iter(emptied.into_iter().chain([id]));
        let admin = admin_at(&world, winner).await;
        let views = eventually(&world, "the other brokers are fenced", async || {
            let live = admin.describe_cluster().await.map(|it| it.brokers);
            match live.as_deref() {
                Ok(live) if BTreeSet::from_iter(live.iter().map(|it| it.id)) == running => {
                    Ok(describe_all(&world, &admin).await)
                }
                _ => Err(live),
            }
        })
        .await;
        let moving =
            eventually(&world, "moves are listed", async || admin.list_reassignments().await).await;
        for topic in self.topics.clone() {
            let partitions =
                views.iter().filter(|it| it.name() == topic.name).flat_map(|it| &it.partitions);
            for partition in
                partitions.filter(|it| it.leader.is_none() && it.replicas.contains(&id))
            {
                let named: [NamedPartition; 1] = [(topic.name.clone(), partition.index)];
                if moving.iter().any(|it| it.partition == named[0] && it.adding.contains(&id)) {
                    assert!(
                        emptied.is_some() || admin.elect_unclean(&named).await.is_err(),
                        "a partial copy is elected"
                    );
                    continue;
                }
                load.model().elect_unclean(&topic.partition(partition.index), since);
                let elect = async || admin.elect_unclean(&named).await;
                if eventually(&world, "an unclean election", elect).await > 0 {
                    self.reach(&topic.name);
                }
            }
        }
        self.sleep(0..1_500).await;
        self.injector.recover_fully().await;
        load.start(Role::ALL);
    }

    /// Recovers the quorum from one coordinator, after the disks of the others are lost.
    ///
    /// The survivor may lack the latest leaders and ISRs, but no change by the operator. The
    /// brokers keep their disks, so nothing may be lost.
    pub(super) async fn recover_quorum(&mut self) {
        self.injector.recover_fully().await;
        self.replace_quorum().await;
        let views = self.views().await;
        self.reach_where(&views, |it| it.leader.is_some());
    }

    pub(super) async fn replace_quorum(&mut self) {
        let (admin, sim) = (self.admin().await, self.injector.machines.sim.clone());
        let id = eventually(&self.world, "there is a controller", async || {
            let quorum = admin.describe_quorum().await.unwrap_or_default();
            quorum.iter().find(|it| it.is_leader).map(|it| it.id as u8).ok_or(quorum)
        })
        .await;
        let survivor = ClusterNode::Coordinator(id);
        self.injector.kill(survivor);
        if self.injector.seeded.chance(60) {
            self.injector.kill(ClusterNode::broker(self.broker));
            self.sleep(2_000..6_000).await;
        }
        for lost in coordinators().filter(|it| *it != survivor) {
            self.injector.kill(lost);
            sim.replace_disk(lost.machine(), self.injector.seeded.bits());
        }
        // A broker that keeps running must exit when it receives the recovered metadata.
        for broker in brokers() {
            match self.injector.seeded.chance(70) {
                true => self.injector.kill(broker),
                false => self.injector.expect_exit(broker),
            }
        }
        let options = RecoveryOptions { apply: true, ..RecoveryOptions::default() };
        let (machine, config) = (sim.world(survivor.machine()), coordinator_config(id));
        let recovered = coordinator::recover(&machine, &config, options).await;
        recovered.unwrap_or_else(|error| panic!("the quorum cannot be recovered: {error}"));
        self.injector.kill(survivor);
        // Until they exit, the brokers that kept running describe the old, healthy cluster.
        self.injector.restore();
        self.injector.supervise(self.world.sleep(Duration::from_secs(4))).await;
        self.injector.tokens.iter().for_each(|it| it.on_quorum_recovered());
        self.injector.recover_fully().await;
    }
}
