//! Producers beside background work, on disks with a budget.

use std::time::Duration;

use client::{Admin, Consumer, ConsumerConfig, NewTopic, Producer, ProducerConfig, Record, Seek};
use runtime::sim::{DiskFaults, Latency, PortFault, Sim};

use crate::health::eventually;
use crate::load::connect;
use crate::machines::{ClusterNode, Machines, NATIVE, all_nodes, brokers};

#[test]
fn the_copy_of_a_new_replica_does_not_delay_an_in_sync_partition() {
    let sim = Sim::new(1);
    let mut machines = Machines::new(&sim, 1);
    machines.is_paced = true;
    let played = sim.run(|world| async move {
        all_nodes().for_each(|node| machines.start(node));
        let cluster = connect(&world, false).await;
        let admin = Admin::new(&cluster);
        let assign = async |topic: &str, replicas: &[i32]| {
            admin.reassign(&[((topic.to_owned(), 0), Some(replicas.to_vec()))]).await.unwrap();
        };
        let has_only = async |topic: &str, replicas: &[i32]| {
            let partition = admin.describe_topic(topic).await.unwrap().partitions[0].clone();
            partition.replicas == replicas && partition.in_sync.len() == replicas.len()
        };
        for (name, replicas) in [("old", &[1][..]), ("live", &[1, 2])] {
            let topic = NewTopic::named(name).partitions(1).replication_factor(1);
            eventually(&world, "a topic is created", async || admin.create_topic(&topic).await)
                .await;
            world.sleep(Duration::from_secs(3)).await;
            assign(name, replicas).await;
            eventually(&world, "a move ends", async || {
                has_only(name, replicas).await.then_some(()).ok_or(())
            })
            .await;
        }
        admin.elect_preferred().await.unwrap();
        let producer = Producer::new(&cluster, ProducerConfig::default()).unwrap();
        let send = async |topic, bytes| {
            let (began, value) = (world.now(), vec![7; bytes]);
            producer
                .send(Record::to(topic).partition(0).value(&value))
                .await
                .unwrap()
                .await
                .unwrap();
            world.now().since(began)
        };
        for _ in 0..1_500 {
            send("old", 16 << 10).await;
        }
        send("live", 1).await;
        world.sleep(Duration::from_secs(5)).await;

        assign("old", &[1, 2]).await;
        let (began, mut slowest) = (world.now(), Duration::ZERO);
        let mut has_shown_progress = false;
        while !has_only("old", &[1, 2]).await {
            slowest = slowest.max(send("live", 1).await);
            let status = admin.reassignment_status().await.unwrap();
            has_shown_progress |= status.iter().any(|it| it.copied_bytes > 0);
            // The budgets allow the copy in 3 s, or in 6 s if it is written twice.
            assert!(world.now().since(began) < Duration::from_secs(12), "the copy is too slow");
        }
        assert!(has_shown_progress, "the status shows no copied bytes");
        assert!(slowest < Duration::from_millis(300), "{slowest:?}");
    });
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}

/// A fetch holds memory that other fetches wait for, and reading everything would take 10 s.
#[test]
fn a_fetch_from_a_slow_disk_returns_before_it_has_read_every_partition() {
    const PARTITIONS: i32 = 150;
    let sim = Sim::new(1);
    let mut machines = Machines::new(&sim, 1);
    machines.is_paced = true;
    let disks: Vec<_> = brokers().map(|it| sim.disk(it.machine())).collect();
    let played = sim.run(|world| async move {
        all_nodes().for_each(|node| machines.start(node));
        let cluster = connect(&world, false).await;
        let admin = Admin::new(&cluster);
        world.sleep(Duration::from_secs(5)).await;
        let topic = NewTopic::named("cold").partitions(PARTITIONS).replication_factor(1);
        eventually(&world, "a topic is created", async || admin.create_topic(&topic).await).await;
        let producer = Producer::new(&cluster, ProducerConfig::default()).unwrap();
        for index in (0..4 * PARTITIONS).map(|it| it % PARTITIONS) {
            let record = Record::to("cold").partition(index).value(&[7; 16 << 10]);
            producer.send(record).await.unwrap().await.unwrap();
        }
        world.sleep(Duration::from_secs(60)).await;
        let read = Latency { min: Duration::from_millis(200), jitter: Duration::ZERO };
        disks.iter().for_each(|disk| disk.set_faults(DiskFaults { read, ..disk.faults() }));

        let consumer = Consumer::new(&cluster, ConsumerConfig::default());
        consumer.assign_topic("cold", Seek::Offset(0)).await.unwrap();
        let began = world.now();
        assert!(consumer.poll(Duration::from_secs(2)).await.unwrap().is_some());
        assert!(world.now().since(began) > read.min, "the records were cached");
        while (0..PARTITIONS).any(|index| consumer.position("cold", index) != Some(4)) {
            assert!(consumer.poll(Duration::from_secs(2)).await.unwrap().is_some());
        }
    });
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}

/// After a short outage, an in-sync follower needs uncached records of many partitions. Reading
/// them all for one response would stop the replication of the other partitions for seconds.
#[test]
fn disk_reads_for_an_in_sync_follower_do_not_delay_its_other_partitions() {
    const PARTITIONS: i32 = 40;
    let sim = Sim::new(1);
    let mut machines = Machines::new(&sim, 1);
    machines.settings.push(("replica.lag.time.max.ms", 60_000));
    let played = sim.run(|world| async move {
        let (sim, [leader, follower]) = (&machines.sim, [1, 2].map(ClusterNode::Broker));
        all_nodes().filter(|it| *it != ClusterNode::Broker(4)).for_each(|it| machines.start(it));
        let cluster = connect(&world, false).await;
        crate::load::create_topic(&cluster, "wide", 3 * PARTITIONS, &[]).await;
        world.sleep(Duration::from_secs(10)).await;
        let view = Admin::new(&cluster).describe_topic("wide").await.unwrap();
        let mut led = view.partitions.iter().filter(|it| it.leader == Some(1)).map(|it| it.index);
        let live = led.next().unwrap();
        let send = async |producer: &Producer, index, bytes| {
            let value = vec![7; bytes];
            let record = Record::to("wide").partition(index).value(&value);
            producer.send(record).await.unwrap().await.unwrap();
        };

        sim.net().close_port(follower.machine(), leader.address(NATIVE), PortFault::Reject);
        let config = ProducerConfig {
            acks: client::Acks::Leader,
            idempotent: false,
            ..ProducerConfig::default()
        };
        let producer = Producer::new(&cluster, config).unwrap();
        // This is more than twice the size of the cache.
        for index in led.flat_map(|it| [it; 2]) {
            send(&producer, index, 900 << 10).await;
        }
        let disk = sim.disk(leader.machine());
        let read = Latency { min: Duration::from_millis(100), jitter: Duration::ZERO };
        disk.set_faults(DiskFaults { read, ..disk.faults() });

        sim.net().heal();

        let producer = Producer::new(&cluster, ProducerConfig::default()).unwrap();
        let mut slowest = Duration::ZERO;
        for _ in 0..20 {
            let began = world.now();
            send(&producer, live, 1).await;
            slowest = slowest.max(world.now().since(began));
        }
        assert!(slowest > read.min, "the records were cached");
        assert!(slowest < 15 * read.min, "{slowest:?}");
    });
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}
