//! Tests for a broker that misses metadata updates for a while and then receives them all at once.

use std::time::Duration;

use client::{
    Admin, Cluster, ConfigChange, NewTopic, PartitionView, Peer, PeerConfig, Producer,
    ProducerConfig, Record,
};
use protocol::native::cluster::{Follow, FollowAnswer};
use protocol::native::{Frame, offsets};
use protocol::{PartitionIndex, TopicPartition};
use runtime::World;
use runtime::sim::{DiskFaults, Latency, Sim};
use tests::seeded::Seeded;

use crate::attack::Attack;
use crate::load::connect;
use crate::machines::{Machines, Member, NATIVE, QUORUM, coordinators, everybody};
use crate::replicas;

const TOPIC: &str = "moved";
/// Virtual time limit for any expected event.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);
/// Enough metadata changes to make the coordinators take a snapshot.
const DECISIONS: usize = 60;
/// How long deleting a file takes on a slow disk.
const SLOW: Duration = Duration::from_secs(20);
/// The broker that is isolated or paused.
const AWAY: Member = Member::Broker(3);

struct Stage {
    sim: Sim,
    world: World,
    machines: Machines,
    cluster: Cluster,
}

/// Runs a scenario on a cluster with `shards` shards per broker and a four-partition topic on
/// brokers 1, 2 and 4.
fn play(shards: usize, story: impl AsyncFnOnce(&Stage)) {
    let sim = Sim::new(1);
    play_on(Machines::new(&sim, shards), story);
}

fn play_on(machines: Machines, story: impl AsyncFnOnce(&Stage)) {
    let sim = machines.sim.clone();
    let played = sim.run(|world| {
        let sim = sim.clone();
        async move {
            everybody().for_each(|member| machines.start(member));
            let cluster = connect(&world, false).await;
            let stage = Stage { sim, world, machines, cluster };
            let topic = NewTopic::named(TOPIC).partitions(4).replication_factor(3);
            while stage.admin().create_topic(&topic).await.is_err() {
                stage.world.sleep(PAUSE).await;
            }
            for partition in 0..4 {
                stage.give(partition, &[1, 2, 4]).await;
            }
            story(&stage).await;
        }
    });
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}

impl Stage {
    fn admin(&self) -> Admin {
        Admin::new(&self.cluster)
    }

    /// Reassigns a partition to `brokers` and waits until they are its only replicas and all in
    /// sync.
    async fn give(&self, partition: i32, brokers: &[i32]) {
        self.ask_for(partition, brokers).await;
        let whole =
            |it: &PartitionView| it.replicas == brokers && it.in_sync.len() == brokers.len();
        self.until(partition, whole).await;
    }

    async fn ask_for(&self, partition: i32, brokers: &[i32]) {
        let moves = [((TOPIC.to_owned(), partition), Some(brokers.to_vec()))];
        while self.admin().reassign(&moves).await.is_err() {
            self.world.sleep(PAUSE).await;
        }
    }

    async fn until(&self, partition: i32, wanted: impl Fn(&PartitionView) -> bool) {
        let since = self.world.now();
        loop {
            let topic = self.admin().describe_topic(TOPIC).await;
            let found = topic.as_ref().ok().and_then(|topic| topic.partition(partition));
            if found.is_some_and(&wanted) {
                return;
            }
            assert!(self.world.now().since(since) < PATIENCE, "partition {partition}: {found:?}");
            self.world.sleep(PAUSE).await;
        }
    }

    async fn write(&self, partition: i32, records: usize) {
        let producer = Producer::new(&self.cluster, ProducerConfig::default());
        let producer = producer.expect("the configuration is valid");
        // Large enough to bypass the journal and go directly to the segment.
        let value = vec![b'.'; 16 << 10];
        for _ in 0..records {
            let sent = producer.send(Record::to(TOPIC).partition(partition).value(&value)).await;
            sent.expect("the buffer has capacity").await.expect("a healthy cluster acknowledges");
        }
    }

    /// Moves a partition off a broker whose disk is slow to delete the files.
    async fn take_away_slowly(&self, partition: i32) {
        let disk = self.sim.disk(AWAY.machine());
        let name = Latency { least: SLOW, spread: Duration::ZERO };
        disk.set_faults(DiskFaults { name, ..DiskFaults::default() });
        self.give(partition, &[1, 2, 4]).await;
        self.world.sleep(Duration::from_secs(1)).await;
        disk.heal();
    }

    /// Isolates the broker while `decided` runs, so that it receives those changes through a
    /// snapshot.
    async fn while_away(&self, decided: impl AsyncFnOnce()) {
        let before = self.follow(0).await.end;
        self.sim.isolate(AWAY.machine(), true);
        decided().await;
        for retention in 1..=DECISIONS {
            let changed = [ConfigChange::Set("retention.ms".into(), format!("{retention}000000"))];
            while self.admin().alter_configs(TOPIC, &changed).await.is_err() {
                self.world.sleep(PAUSE).await;
            }
        }
        for coordinator in coordinators() {
            self.sim.end_process(coordinator.machine());
            self.machines.start(coordinator);
        }
        assert!(self.follow(before).await.snapshot.is_some(), "expected a snapshot, not records");
        self.sim.net().heal();
    }

    async fn peer(&self, member: Member, port: u16) -> Option<Peer> {
        let config = PeerConfig {
            name: "test".into(),
            cluster_id: None,
            connect_timeout: PAUSE,
            trust: None,
        };
        Peer::connect(&self.world, &member.address(port).to_string(), config).await.ok()
    }

    /// Fetches metadata from the controller, starting at `version`.
    async fn follow(&self, version: i64) -> FollowAnswer {
        let ask = Follow { broker: -1, version, wait_ms: 0, bytes_max: 1 << 20, part: None };
        loop {
            for coordinator in coordinators() {
                let Some(peer) = self.peer(coordinator, QUORUM).await else { continue };
                let asked = peer.call(PATIENCE, Vec::new(), |id, encoder| ask.encode(id, encoder));
                if let Ok(answer) = asked.await {
                    let frame = Frame::parse(&answer).expect("a frame");
                    return FollowAnswer::read(&frame).expect("a response");
                }
            }
            self.world.sleep(PAUSE).await;
        }
    }
}

#[test]
fn a_partition_that_moved_away_unheard_can_come_back() {
    play(1, async |stage| {
        stage.give(0, &[1, 2, 3]).await;
        stage.while_away(async || stage.give(0, &[1, 2, 4]).await).await;
        stage.give(0, &[1, 2, 3]).await;
    });
}

#[test]
fn a_log_that_cannot_be_made_yet_holds_up_nothing_else() {
    play(1, async |stage| {
        stage.give(0, &[1, 2, 3]).await;
        stage.write(0, 1).await;
        stage.take_away_slowly(0).await;
        // When the replica is reassigned to the broker, the broker is still deleting the previous
        // replica's files.
        stage.while_away(async || stage.ask_for(0, &[1, 2, 3]).await).await;
        stage.give(1, &[1, 2, 3]).await;
        stage.until(0, |it| !it.in_sync.contains(&3)).await;
        stage.until(0, |it| it.replicas == [1, 2, 3] && it.in_sync.len() == 3).await;
    });
}

#[test]
fn a_broker_without_room_for_a_partition_leads_it_no_longer() {
    let mut machines = Machines::new(&Sim::new(1), 1);
    machines.without_room = Some(AWAY);
    play_on(machines, async |stage| {
        // Each broker is initially assigned to lead one partition.
        let topic = NewTopic::named("spread").partitions(4).replication_factor(3);
        stage.admin().create_topic(&topic).await.expect("four brokers serve");
        let since = stage.world.now();
        let led_by_others = |it: &PartitionView| it.leader.is_some_and(|id| id != 3);
        loop {
            let topic = stage.admin().describe_topic("spread").await.expect("it was made");
            if topic.partitions.iter().all(led_by_others) {
                break;
            }
            assert!(stage.world.now().since(since) < PATIENCE, "{topic:?}");
            stage.world.sleep(PAUSE).await;
        }
    });
}

#[test]
fn a_replica_that_comes_back_to_another_shard_keeps_its_files() {
    play(2, async |stage| {
        // Each partition goes to the shard with fewer partitions: 0 and 2 to the first, 1 and 3 to
        // the second.
        for partition in 0..4 {
            stage.give(partition, &[1, 2, 3]).await;
        }
        stage.write(1, 1).await;
        stage.give(0, &[1, 2, 4]).await;
        stage.take_away_slowly(1).await;
        // Both shards now have one partition, so the first gets this one while the second is still
        // deleting its old files.
        stage.give(1, &[1, 2, 3]).await;
        stage.write(1, 4).await;
        stage.world.sleep(2 * SLOW).await;
        let attack = Attack::new(stage.machines.clone(), stage.world.clone(), Seeded::new(1));
        replicas::compare(&attack, &stage.world).await;
    });
}

/// Checks that a deposed leader never reports its stale end offset after it returns.
fn tells_no_old_end(be_away: impl Fn(&Sim, bool)) {
    play(1, async |stage| {
        stage.give(0, &[3]).await;
        stage.give(0, &[3, 1, 2]).await;
        stage.write(0, 1).await;
        let topic = stage.admin().describe_topic(TOPIC).await.expect("it is there").id();
        let partition = TopicPartition { topic, index: PartitionIndex::new(0).expect("the first") };
        let entries = [offsets::Entry { partition, leader_epoch: -1, timestamp: offsets::LATEST }];
        let ask = offsets::Request { read_committed: false, entries: &entries };
        let peer = stage.peer(AWAY, NATIVE).await.expect("it serves");
        let end = async || {
            let asked = peer.call(PATIENCE, Vec::new(), |id, encoder| ask.encode(id, encoder));
            let answer = asked.await.expect("the broker responds");
            let frame = Frame::parse(&answer).expect("a frame");
            let told = offsets::AnswerView::read(&frame).expect("a response").outcomes().next();
            told.filter(|it| !it.error.is_error()).map(|it| it.offset)
        };
        assert_eq!(end().await, Some(1));
        // Delay the metadata update until after the broker's other pending input.
        let hear_no_news = || {
            coordinators()
                .for_each(|it| stage.sim.net().set_cut(it.machine(), AWAY.machine(), true));
        };
        be_away(&stage.sim, true);
        hear_no_news();
        stage.world.sleep(SLOW).await;
        stage.write(0, 1).await;
        be_away(&stage.sim, false);
        hear_no_news();
        for round in 0..200 {
            if round == 20 {
                stage.sim.net().heal();
            }
            assert_ne!(end().await, Some(1), "round {round}");
            stage.world.sleep(PAUSE).await;
        }
        stage.give(0, &[3]).await;
        stage.write(0, 1).await;
        assert_eq!(end().await, Some(3));
    });
}

#[test]
fn a_leader_that_was_cut_off_and_replaced_tells_no_old_end() {
    tells_no_old_end(|sim, is_away| sim.isolate(AWAY.machine(), is_away));
}

#[test]
fn a_leader_that_stood_still_and_was_replaced_tells_no_old_end() {
    tells_no_old_end(|sim, is_away| sim.set_paused(AWAY.machine(), is_away));
}
