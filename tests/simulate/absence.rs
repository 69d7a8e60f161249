//! Tests for a broker that misses metadata updates for a while and then receives them all at once.

pub(crate) mod epoch_ends;
mod metadata_changes;

use std::time::Duration;

use client::{
    Admin, Cluster, ConfigChange, Consumer, ConsumerConfig, Isolation, NewTopic, OffsetQuery,
    PartitionView, Peer, PeerConfig, Producer, ProducerConfig, Record, Seek,
};
use protocol::native::cluster::{FollowRequest, FollowResponse};
use protocol::native::{Frame, fetch, offsets};
use protocol::{ErrorCode, PartitionIndex, TopicPartition};
use runtime::World;
use runtime::sim::{DiskFaults, Latency, Sim};

use crate::health::admin_at;
use crate::load::connect;
use crate::machines::{ClusterNode, Machines, NATIVE, QUORUM, all_nodes, coordinators};
use crate::replicas;

const TOPIC: &str = "moved";
/// Virtual time limit for any expected event.
const TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);
/// Enough metadata changes to make the coordinators take a snapshot.
const DECISIONS: usize = 60;
/// How long deleting a file takes on a slow disk.
const SLOW: Duration = Duration::from_secs(20);
/// The broker that is isolated or paused.
const ABSENT_BROKER: ClusterNode = ClusterNode::Broker(3);

struct Fixture {
    sim: Sim,
    world: World,
    machines: Machines,
    cluster: Cluster,
}

/// Runs a scenario on a cluster with `shards` shards per broker and a four-partition topic on
/// brokers 1, 2 and 4.
fn run_scenario(shards: usize, scenario: impl AsyncFnOnce(&Fixture)) {
    let sim = Sim::new(1);
    run_scenario_on(Machines::new(&sim, shards), scenario);
}

fn run_scenario_on(machines: Machines, scenario: impl AsyncFnOnce(&Fixture)) {
    let sim = machines.sim.clone();
    let played = sim.run(|world| {
        let sim = sim.clone();
        async move {
            all_nodes().for_each(|member| machines.start(member));
            let cluster = connect(&world, false).await;
            let fixture = Fixture { sim, world, machines, cluster };
            let topic = NewTopic::named(TOPIC).partitions(4).replication_factor(3);
            while fixture.admin().create_topic(&topic).await.is_err() {
                fixture.world.sleep(PAUSE).await;
            }
            for partition in 0..4 {
                fixture.reassign(partition, &[1, 2, 4]).await;
            }
            scenario(&fixture).await;
        }
    });
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}

impl Fixture {
    fn admin(&self) -> Admin {
        Admin::new(&self.cluster)
    }

    /// Reassigns a partition to `brokers` and waits until they are its only replicas and all in
    /// sync.
    async fn reassign(&self, partition: i32, brokers: &[i32]) {
        self.request_reassignment(partition, brokers).await;
        let whole =
            |it: &PartitionView| it.replicas == brokers && it.in_sync.len() == brokers.len();
        self.until(partition, whole).await;
    }

    async fn request_reassignment(&self, partition: i32, brokers: &[i32]) {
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
            assert!(self.world.now().since(since) < TIMEOUT, "partition {partition}: {found:?}");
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
    async fn reassign_with_slow_delete(&self, partition: i32) {
        let disk = self.sim.disk(ABSENT_BROKER.machine());
        let name = Latency { min: SLOW, jitter: Duration::ZERO };
        disk.set_faults(DiskFaults { name, ..DiskFaults::default() });
        self.reassign(partition, &[1, 2, 4]).await;
        self.world.sleep(Duration::from_secs(1)).await;
        disk.heal();
    }

    /// Isolates the broker while `decided` runs, so that it receives those changes through a
    /// snapshot.
    async fn while_isolated(&self, decided: impl AsyncFnOnce()) {
        let before = self.follow(0).await.end;
        self.sim.isolate(ABSENT_BROKER.machine(), true);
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

    async fn peer(&self, member: ClusterNode, port: u16) -> Option<Peer> {
        let config = PeerConfig {
            name: "test".into(),
            cluster_id: None,
            connect_timeout: PAUSE,
            trust: None,
        };
        Peer::connect(&self.world, &member.address(port).to_string(), config).await.ok()
    }

    /// Fetches metadata from the controller, starting at `version`.
    async fn follow(&self, version: i64) -> FollowResponse {
        self.follow_part(version, None).await
    }

    async fn follow_part(&self, version: i64, part: Option<(i64, u32)>) -> FollowResponse {
        let request = FollowRequest { broker: -1, version, wait_ms: 0, bytes_max: 1 << 20, part };
        loop {
            for coordinator in coordinators() {
                let Some(peer) = self.peer(coordinator, QUORUM).await else { continue };
                let call =
                    peer.call(TIMEOUT, Vec::new(), |id, encoder| request.encode(id, encoder));
                if let Ok(response) = call.await {
                    let frame = Frame::parse(&response).expect("a frame");
                    return FollowResponse::read(&frame).expect("a response");
                }
            }
            self.world.sleep(PAUSE).await;
        }
    }
}

#[test]
fn client_reaches_a_coordinator_that_was_absent_from_its_metadata() {
    const OFFSETS: &str = "__consumer_offsets";
    run_scenario(1, async |fixture| {
        let (admin, world) = (fixture.admin(), &fixture.world);
        admin.group_offsets("g").await.unwrap();
        fixture.sim.isolate(ABSENT_BROKER.machine(), true);
        world.sleep(TIMEOUT).await;
        let stale = connect(world, false).await;
        assert!(stale.view().brokers.iter().all(|it| it.id != 3));
        fixture.sim.net().heal();
        world.sleep(TIMEOUT).await;
        let partitions = &admin.describe_topic(OFFSETS).await.unwrap().partitions;
        let moves = partitions.iter().map(|it| ((OFFSETS.to_owned(), it.index), Some(vec![3])));
        admin.reassign(&Vec::from_iter(moves)).await.unwrap();
        world.sleep(TIMEOUT).await;
        let partitions = &admin.describe_topic(OFFSETS).await.unwrap().partitions;
        assert!(partitions.iter().all(|it| it.leader == Some(3)));
        assert!(Admin::new(&stale).group_offsets("g").await.unwrap().is_empty());
    });
}

#[test]
fn partition_moved_off_an_isolated_broker_can_move_back() {
    run_scenario(1, async |fixture| {
        fixture.reassign(0, &[1, 2, 3]).await;
        fixture.while_isolated(async || fixture.reassign(0, &[1, 2, 4]).await).await;
        fixture.reassign(0, &[1, 2, 3]).await;
    });
}

#[test]
fn pending_log_creation_does_not_block_other_partitions() {
    run_scenario(1, async |fixture| {
        fixture.reassign(0, &[1, 2, 3]).await;
        fixture.write(0, 1).await;
        fixture.reassign_with_slow_delete(0).await;
        // When the replica is reassigned to the broker, the broker is still deleting the previous
        // replica's files.
        fixture.while_isolated(async || fixture.request_reassignment(0, &[1, 2, 3]).await).await;
        fixture.reassign(1, &[1, 2, 3]).await;
        fixture.until(0, |it| !it.in_sync.contains(&3)).await;
        fixture.until(0, |it| it.replicas == [1, 2, 3] && it.in_sync.len() == 3).await;
    });
}

#[test]
fn broker_at_its_partition_limit_gives_up_leadership() {
    let mut machines = Machines::new(&Sim::new(1), 1);
    machines.without_capacity = Some(ABSENT_BROKER);
    run_scenario_on(machines, async |fixture| {
        // Each broker is initially assigned to lead one partition.
        let topic = NewTopic::named("spread").partitions(4).replication_factor(3);
        fixture.admin().create_topic(&topic).await.expect("four brokers serve");
        let since = fixture.world.now();
        let led_by_others = |it: &PartitionView| it.leader.is_some_and(|id| id != 3);
        loop {
            let topic = fixture.admin().describe_topic("spread").await.expect("it was made");
            if topic.partitions.iter().all(led_by_others) {
                break;
            }
            assert!(fixture.world.now().since(since) < TIMEOUT, "{topic:?}");
            fixture.world.sleep(PAUSE).await;
        }
    });
}

#[test]
fn replica_that_returns_to_another_shard_keeps_its_files() {
    run_scenario(2, async |fixture| {
        // Each partition goes to the shard with fewer partitions: 0 and 2 to the first, 1 and 3 to
        // the second.
        for partition in 0..4 {
            fixture.reassign(partition, &[1, 2, 3]).await;
        }
        fixture.write(1, 1).await;
        fixture.reassign(0, &[1, 2, 4]).await;
        fixture.reassign_with_slow_delete(1).await;
        // Both shards now have one partition, so the first gets this one while the second is still
        // deleting its old files.
        fixture.reassign(1, &[1, 2, 3]).await;
        fixture.write(1, 4).await;
        fixture.world.sleep(2 * SLOW).await;
        let assigned = replicas::assigned(&fixture.world).await;
        replicas::compare(&fixture.machines, assigned, |_| replicas::Agreement::Exact).await;
    });
}

async fn fetch_error(peer: &Peer, partition: TopicPartition, offset: i64) -> ErrorCode {
    let entries = [fetch::FetchEntry { partition, leader_epoch: -1, offset, bytes_max: 1 }];
    let request = fetch::FetchRequest {
        wait_ms_max: 0,
        bytes_min: 0,
        bytes_max: 1,
        read_committed: false,
        rack: "",
        entries: &entries,
    };
    let call = peer.call(TIMEOUT, Vec::new(), |id, encoder| request.encode(id, encoder));
    let response = call.await.expect("the broker responds");
    let frame = Frame::parse(&response).expect("a frame");
    let response = fetch::FetchResponseView::read(&frame).expect("a response");
    response.outcomes().next().expect("one outcome per entry").0.error
}

/// Makes the absent broker lead partition 0 with one record. Returns a function that requests the
/// end offset from that broker.
async fn lead_and_connect(fixture: &Fixture) -> impl AsyncFn() -> Option<i64> {
    fixture.reassign(0, &[3]).await;
    fixture.reassign(0, &[3, 1, 2]).await;
    fixture.write(0, 1).await;
    let topic = fixture.admin().describe_topic(TOPIC).await.expect("it is there").id();
    let partition = TopicPartition { topic, index: PartitionIndex::new(0).expect("the first") };
    let peer = fixture.peer(ABSENT_BROKER, NATIVE).await.expect("it serves");
    let end = async move || {
        let entries =
            [offsets::ListOffsetsEntry { partition, leader_epoch: -1, timestamp: offsets::LATEST }];
        let request = offsets::ListOffsetsRequest { read_committed: false, entries: &entries };
        let call = peer.call(TIMEOUT, Vec::new(), |id, encoder| request.encode(id, encoder));
        let response = call.await.expect("the broker responds");
        let frame = Frame::parse(&response).expect("a frame");
        let response = offsets::ListOffsetsResponseView::read(&frame).expect("a response");
        let outcome = response.outcomes().next();
        let end = outcome.filter(|it| !it.error.is_error()).map(|it| it.offset);
        // `OffsetOutOfRange` also relies on the broker's end offset, so it counts as a report (-1).
        let is_out_of_range = fetch_error(&peer, partition, 2).await == ErrorCode::OffsetOutOfRange;
        end.or(is_out_of_range.then_some(-1))
    };
    assert_eq!(end().await, Some(1));
    end
}

#[test]
fn leader_stops_reporting_its_end_offset_before_it_is_replaced() {
    // The leader must stop even if some followers still reach it, because the controller may have
    // elected another.
    for unreached in [&[1, 2][..], &[1], &[]] {
        run_scenario(1, async |fixture| {
            let end = lead_and_connect(fixture).await;
            let net = fixture.sim.net();
            for node in coordinators().chain(unreached.iter().copied().map(ClusterNode::broker)) {
                net.set_cut(node.machine(), ABSENT_BROKER.machine(), true);
                net.set_cut(ABSENT_BROKER.machine(), node.machine(), true);
            }
            let admin = admin_at(&fixture.world, ClusterNode::broker(4)).await;
            let is_replaced = async || {
                let topic = admin.describe_topic(TOPIC).await.expect("broker 4 is connected");
                topic.partition(0).is_some_and(|it| it.leader != Some(3))
            };
            while !is_replaced().await {
                fixture.world.sleep(PAUSE).await;
            }
            for round in 0..300 {
                fixture.world.sleep(PAUSE).await;
                assert_eq!(end().await, None, "round {round} without {unreached:?}");
            }
        });
    }
}

/// The broker finds the damage while it is eligible and cannot report it. After the outage, the
/// report races with the metadata that makes the broker a follower.
#[test]
fn eligible_replica_that_empties_its_damaged_log_is_not_elected() {
    for outage in (1..=8).map(|it| it * Duration::from_millis(700)) {
        run_scenario(1, async |fixture| {
            let two = [ConfigChange::Set("min.insync.replicas".into(), "2".into())];
            fixture.reassign(0, &[3]).await;
            fixture.reassign(0, &[3, 1]).await;
            fixture.admin().alter_configs(TOPIC, &two).await.expect("the setting is valid");
            fixture.write(0, 200).await;
            let (damaged, other) = (ABSENT_BROKER.machine(), ClusterNode::broker(1).machine());
            fixture.sim.isolate(damaged, true);
            fixture.until(0, |it| it.leader == Some(1) && it.in_sync == [1]).await;
            let disk = fixture.sim.disk(damaged);
            for file in
                disk.files().iter().filter(|it| it.extension().is_some_and(|it| it == "log"))
            {
                disk.flip(file, 100, 1).expect("it is there");
            }
            fixture.world.sleep(outage).await;
            fixture.sim.net().heal();
            fixture.sim.net().set_cut(damaged, other, true);
            fixture.world.sleep(SLOW).await;
            fixture.sim.end_process(other);
            fixture.sim.net().heal();
            fixture.until(0, |it| it.leader != Some(1)).await;
            fixture.world.sleep(SLOW).await;
            fixture.until(0, |it| it.leader.is_none()).await;
        });
    }
}

#[test]
fn last_in_sync_replica_stops_serving_when_an_eligible_one_can_replace_it() {
    run_scenario(1, async |fixture| {
        let two = [ConfigChange::Set("min.insync.replicas".into(), "2".into())];
        fixture.admin().alter_configs(TOPIC, &two).await.expect("the setting is valid");
        let end = lead_and_connect(fixture).await;
        for id in [1, 2] {
            fixture.sim.end_process(ClusterNode::broker(id).machine());
        }
        fixture.world.sleep(SLOW).await;
        assert_eq!(end().await, Some(1));
        for coordinator in coordinators() {
            fixture.sim.net().set_cut(ABSENT_BROKER.machine(), coordinator.machine(), true);
        }
        fixture.world.sleep(Duration::from_secs(2)).await;
        assert_eq!(end().await, None);
    });
}

#[test]
fn isolated_last_in_sync_replica_stops_serving_if_an_unclean_election_can_replace_it() {
    for (unclean, expected) in [("true", None), ("false", Some(1))] {
        run_scenario(1, async |fixture| {
            let changes =
                [("min.insync.replicas", "1"), ("unclean.leader.election.enable", unclean)]
                    .map(|(name, value)| ConfigChange::Set(name.into(), value.into()));
            fixture.admin().alter_configs(TOPIC, &changes).await.expect("the settings are valid");
            let end = lead_and_connect(fixture).await;
            for id in [1, 2, 4] {
                fixture.sim.end_process(ClusterNode::broker(id).machine());
            }
            fixture.world.sleep(SLOW).await;
            assert_eq!(end().await, Some(1));
            for coordinator in coordinators() {
                fixture.sim.net().set_cut(ABSENT_BROKER.machine(), coordinator.machine(), true);
            }
            fixture.world.sleep(SLOW).await;
            assert_eq!(end().await, expected);
        });
    }
}

/// The coordinator that is the controller.
async fn controller(fixture: &Fixture) -> ClusterNode {
    let quorum = fixture.admin().describe_quorum().await.expect("there is a controller");
    ClusterNode::Coordinator(quorum.iter().find(|it| it.is_leader).expect("one leads").id as u8)
}

#[test]
fn successor_of_a_paused_controller_fences_no_broker() {
    run_scenario(1, async |fixture| {
        fixture.world.sleep(SLOW).await;
        let before = fixture.follow(0).await.end;
        // The rounds differ in how long before the next heartbeats the pause begins.
        for round in 0..30 {
            let paused = controller(fixture).await.machine();
            fixture.sim.set_paused(paused, true);
            fixture.world.sleep(Duration::from_secs(6)).await;
            fixture.sim.set_paused(paused, false);
            fixture.world.sleep(Duration::from_millis(2_000 + 70 * round)).await;
            assert_eq!(fixture.follow(0).await.end, before, "metadata changed in round {round}");
        }
    });
}

#[test]
fn dead_broker_is_fenced_although_the_disk_of_the_controller_has_stalled() {
    run_scenario(1, async |fixture| {
        fixture.reassign(0, &[3, 1, 2]).await;
        fixture.sim.disk(controller(fixture).await.machine()).set_stalled(true);
        fixture.sim.end_process(ABSENT_BROKER.machine());
        fixture.until(0, |it| it.in_sync.len() == 2).await;
    });
}

#[test]
fn leader_reports_its_end_offset_while_only_the_coordinators_are_down() {
    run_scenario(1, async |fixture| {
        let end = lead_and_connect(fixture).await;
        coordinators().for_each(|it| fixture.sim.end_process(it.machine()));
        for round in 0..400 {
            fixture.world.sleep(PAUSE).await;
            assert_eq!(end().await, Some(1), "round {round}");
        }
    });
}

/// Checks that a deposed leader never reports its stale end offset after it returns.
fn assert_no_stale_end_offset(set_absent: impl Fn(&Sim, bool)) {
    run_scenario(1, async |fixture| {
        let end = lead_and_connect(fixture).await;
        // Delay the metadata update until after the broker's other pending input.
        let block_metadata = || {
            coordinators().for_each(|it| {
                fixture.sim.net().set_cut(it.machine(), ABSENT_BROKER.machine(), true);
            });
        };
        set_absent(&fixture.sim, true);
        block_metadata();
        fixture.world.sleep(SLOW).await;
        fixture.write(0, 1).await;
        set_absent(&fixture.sim, false);
        block_metadata();
        for round in 0..200 {
            if round == 20 {
                fixture.sim.net().heal();
            }
            assert_ne!(end().await, Some(1), "round {round}");
            fixture.world.sleep(PAUSE).await;
        }
        fixture.reassign(0, &[3]).await;
        fixture.write(0, 1).await;
        assert_eq!(end().await, Some(3));
    });
}

#[test]
fn isolated_and_deposed_leader_reports_no_stale_end_offset() {
    assert_no_stale_end_offset(|sim, is_absent| sim.isolate(ABSENT_BROKER.machine(), is_absent));
}

#[test]
fn paused_and_deposed_leader_reports_no_stale_end_offset() {
    assert_no_stale_end_offset(|sim, is_absent| sim.set_paused(ABSENT_BROKER.machine(), is_absent));
}

#[test]
fn retention_of_a_renamed_topic_waits_until_the_controller_has_the_offset_of_the_renaming() {
    let mut machines = Machines::new(&Sim::new(1), 1);
    machines.settings.push(("log.retention.check.interval.ms", 1_000));
    run_scenario_on(machines, async |fixture| {
        let admin = fixture.admin();
        fixture.write(0, 1).await;
        for (name, new_name) in [(TOPIC, "other"), ("other", TOPIC)] {
            admin.delete_topic(name).await.expect("the topic exists");
            admin.restore_topic(name, None, Some(new_name)).await.expect("the name is free");
        }
        fixture.reassign(0, &[1, 2, 4]).await;
        let short = [ConfigChange::Set("retention.ms".into(), "1000".into())];
        admin.alter_configs(TOPIC, &short).await.expect("the setting is valid");
        let config = ProducerConfig { idempotent: false, ..ProducerConfig::default() };
        let producer = Producer::new(&fixture.cluster, config).unwrap();
        let log_start_later = async || {
            fixture.world.sleep(SLOW).await;
            admin.list_offset(TOPIC, 0, OffsetQuery::Earliest).await.unwrap().offset
        };
        assert_eq!(log_start_later().await, Some(1));
        coordinators().for_each(|it| fixture.sim.end_process(it.machine()));
        producer.send(Record::to(TOPIC).partition(0).value("new")).await.unwrap().await.unwrap();
        assert_eq!(log_start_later().await, Some(1));
        coordinators().for_each(|it| fixture.machines.start(it));
        assert_eq!(log_start_later().await, Some(2));
    });
}

#[test]
fn new_replica_copies_a_log_that_starts_inside_a_batch() {
    run_scenario(1, async |fixture| {
        let producer = Producer::new(&fixture.cluster, ProducerConfig::default()).unwrap();
        for _ in 0..3 {
            drop(
                producer.send(Record::to(TOPIC).partition(0).value("in one batch")).await.unwrap(),
            );
        }
        producer.flush().await;
        assert_eq!(fixture.admin().delete_records(TOPIC, 0, Some(1)).await, Ok(1));
        fixture.reassign(0, &[1, 2, 3]).await;
        let assigned = replicas::assigned(&fixture.world).await;
        replicas::compare(&fixture.machines, assigned, |_| replicas::Agreement::Exact).await;
    });
}

#[test]
fn waiting_fetch_does_not_block_a_broker_whose_disk_has_failed() {
    run_scenario(1, async |fixture| {
        fixture.reassign(0, &[3]).await;
        let config =
            ConsumerConfig { isolation: Isolation::Committed, ..ConsumerConfig::default() };
        let consumer = Consumer::new(&connect(&fixture.world, true).await, config);
        consumer.assign(TOPIC, 0, Seek::Offset(0)).await.expect("the topic exists");
        let faults = DiskFaults { sync_error: 1.0, ..DiskFaults::default() };
        fixture.sim.disk(ABSENT_BROKER.machine()).set_faults(faults);
        let wait = Duration::from_secs(3);
        assert!(fixture.world.timeout(wait, fixture.write(0, 1)).await.is_err());
        assert!(matches!(consumer.poll(wait).await, Ok(None)));
        assert!(fixture.peer(ABSENT_BROKER, NATIVE).await.is_some(), "the broker still responds");
    });
}
