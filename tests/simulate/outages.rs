//! Tests how clients and followers behave while a broker hangs or cannot use its disk.

use std::time::Duration;

use client::{
    Admin, Cluster, ClusterConfig, DeadLetter, GroupOffset, NewTopic, Producer, ProducerConfig,
    Record,
};
use runtime::sim::{DiskFaults, Sim, SimDisk};

use crate::health::{eventually, until_healthy};
use crate::load::{connect, create_topic};
use crate::machines::{BROKERS, ClusterNode, KAFKA, Machines, all_nodes, brokers};

fn with_cluster(test: impl AsyncFnOnce(Sim, Cluster) + 'static) {
    let sim = Sim::new(1);
    let mut machines = Machines::new(&sim, 1);
    machines.is_paced = true;
    machines.settings.push(("offsets.topic.num.partitions", 4));
    let played = sim.run(|world| async move {
        all_nodes().for_each(|node| machines.start(node));
        until_healthy(&world).await;
        test(machines.sim.clone(), connect(&world, false).await).await;
    });
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}

#[test]
fn a_producer_leaves_a_hung_leader_before_the_handshake_times_out() {
    with_cluster(async |sim, cluster| {
        let world = cluster.world();
        create_topic(&cluster, "orders", 1, &[]).await;
        world.sleep(Duration::from_secs(2)).await;
        let leader = cluster.topic("orders").await.unwrap().partitions[0].leader.unwrap();
        let other = ClusterNode::broker(1 + leader % i32::from(BROKERS)).address(KAFKA);
        let fresh =
            Cluster::connect(world, ClusterConfig::kafka(&other.to_string())).await.unwrap();
        let config = ProducerConfig { idempotent: false, ..ProducerConfig::default() };
        let producer = Producer::new(&fresh, config).unwrap();

        sim.set_paused(ClusterNode::broker(leader).machine(), true);
        let began = world.now();
        producer.send(Record::to("orders").value(b"1")).await.unwrap().await.unwrap();
        let took = world.now().since(began);
        assert!(took < Duration::from_secs(9), "{took:?}");
    });
}

#[test]
fn a_group_list_says_why_groups_may_be_missing() {
    with_cluster(async |sim, cluster| {
        let (world, admin) = (cluster.world(), Admin::new(&cluster));
        create_topic(&cluster, "orders", 1, &[]).await;
        let offsets = [GroupOffset { topic: "orders".to_owned(), partition: 0, offset: 0 }];
        eventually(world, "a commit", async || admin.set_group_offsets("g", &offsets).await).await;
        assert_eq!(admin.offline_groups_warning().await, None);

        let replicas =
            &cluster.topic("__consumer_offsets").await.unwrap().partitions[0].replicas.clone();
        replicas.iter().for_each(|it| sim.end_process(ClusterNode::broker(*it).machine()));
        let (_, gaps) = admin.list_available_groups().await.unwrap();
        assert_eq!(gaps.len(), replicas.len(), "{gaps:?}");
        eventually(world, "a warning", async || admin.offline_groups_warning().await.ok_or(()))
            .await;
    });
}

#[test]
fn a_dead_letter_is_not_skipped_because_of_a_read_error() {
    with_cluster(async |sim, cluster| {
        let (world, admin) = (cluster.world(), Admin::new(&cluster));
        admin
            .create_topic(&NewTopic::named("jobs").partitions(1).replication_factor(1))
            .await
            .unwrap();
        let producer = Producer::new(&cluster, ProducerConfig::default()).unwrap();
        let (topic, value) = ("jobs".to_owned(), Some(vec![7; 16 << 10]));
        let copy = DeadLetter { topic, partition: 0, offset: 0, key: None, value, headers: vec![] };
        for _ in 0..100 {
            copy.redrive(&producer).await.unwrap();
        }
        for missing in [
            DeadLetter { offset: 500, ..copy.clone() },
            DeadLetter { partition: 1, ..copy.clone() },
            DeadLetter { topic: "other".to_owned(), ..copy.clone() },
            DeadLetter { topic: "not a name".to_owned(), ..copy.clone() },
        ] {
            missing.verify(&admin).await.unwrap().unwrap_err();
        }
        world.sleep(Duration::from_secs(60)).await;
        for disk in brokers().map(|it| sim.disk(it.machine())) {
            disk.set_faults(DiskFaults { read_error: 1.0, ..disk.faults() });
        }
        copy.verify(&admin).await.unwrap_err();
    });
}

/// Checks that a follower backs off its fetches while `faults` keep it from writing to its disk.
fn check_follower_backoff(faults: fn(&SimDisk) -> DiskFaults) {
    const PARTITIONS: i32 = 24;
    with_cluster(async move |sim, cluster| {
        let (world, follower) = (cluster.world(), ClusterNode::broker(3).machine());
        create_topic(&cluster, "orders", PARTITIONS, &[]).await;
        world.sleep(Duration::from_secs(2)).await;
        let disk = sim.disk(follower);
        disk.set_faults(faults(&disk));
        let producer = Producer::new(&cluster, ProducerConfig::default()).unwrap();
        for partition in (0..PARTITIONS).cycle().take(2 * PARTITIONS as usize) {
            let record = Record::to("orders").partition(partition).value(&[7; 16 << 10]);
            producer.send(record).await.unwrap().await.unwrap();
            // Stagger the writes, so that the partitions' retries do not share one fetch request.
            world.sleep(Duration::from_millis(7)).await;
        }
        sim.net().take_sends();
        world.sleep(Duration::from_secs(2)).await;
        let sends = sim.net().take_sends();
        let to = |leader: ClusterNode| sends.get(&(follower, leader.machine())).unwrap_or(&0);
        let count: u64 = brokers().map(to).sum();
        assert!((1..=10 * PARTITIONS as u64).contains(&count), "{count} messages in two seconds");
    });
}

#[test]
fn a_follower_with_a_full_disk_backs_off() {
    check_follower_backoff(|it| DiskFaults {
        capacity_bytes: Some(it.used_bytes()),
        ..it.faults()
    });
}

#[test]
fn a_follower_with_a_failed_disk_backs_off() {
    check_follower_backoff(|it| DiskFaults { sync_error: 1.0, ..it.faults() });
}
