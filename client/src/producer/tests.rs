use std::time::Duration;

use protocol::batch::compress::Compression;
use protocol::error_code::ErrorCode;
use protocol::kafka::Api;
use runtime::sim::{LinkFaults, NodeId, Sim};

use super::*;
use crate::config::Acks;
use crate::fake::{FakeCluster, Fault};

/// Runs `test` against one fake broker.
fn with_fake_broker<T>(seed: u64, test: impl AsyncFnOnce(FakeCluster, Cluster) -> T) -> T {
    let sim = Sim::new(seed);
    let broker_world = sim.world(NodeId(1));
    let outcome = sim.run(|world| async move {
        let fake = FakeCluster::new();
        fake.add_topic("t", 1);
        fake.start(&broker_world).await;
        let cluster =
            Cluster::connect(&world, fake.config()).await.expect("the fake broker responds");
        test(fake, cluster).await
    });
    outcome.expect("nothing hangs")
}

fn fast_config() -> ProducerConfig {
    ProducerConfig {
        linger: Duration::ZERO,
        retry_backoff: Duration::from_millis(5),
        retry_backoff_max: Duration::from_millis(50),
        delivery_timeout: Duration::from_secs(30),
        ..ProducerConfig::default()
    }
}

/// Sends the values `0..count`, flushing after each so that they get separate batches where
/// possible.
async fn send_numbers(producer: &Producer, count: usize) -> Vec<Result<Delivery, SendError>> {
    let mut receipts = Vec::new();
    for number in 0..count {
        let value = number.to_string();
        receipts.push(producer.send(Record::to("t").partition(0).value(&value)).await.unwrap());
        producer.0.shared.accumulator.borrow_mut().flush();
        producer.0.shared.wake.notify_one();
        producer.0.shared.world().yield_now().await;
    }
    let mut outcomes = Vec::new();
    for receipt in receipts {
        outcomes.push(receipt.await);
    }
    outcomes
}

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

#[test]
fn receipts_report_correct_offsets() {
    with_fake_broker(1, async |fake, cluster| {
        let producer = Producer::new(&cluster, fast_config()).unwrap();
        let outcomes = send_numbers(&producer, 20).await;
        for (number, outcome) in (0..).zip(outcomes) {
            let delivery = outcome.unwrap();
            assert_eq!((delivery.partition, delivery.offset), (0, Some(number)));
        }
        assert_eq!(fake.values("t", 0), numbers(20));
        producer.close().await.unwrap();
    });
}

#[test]
fn sequence_numbers_continue_after_metadata_that_lacks_the_partition() {
    with_fake_broker(1, async |fake, cluster| {
        fake.add_topic("t", 2);
        let producer = Producer::new(&cluster, fast_config()).unwrap();
        let send = async |partition, value: &str| {
            producer.send(Record::to("t").partition(partition).value(value)).await?.await
        };
        send(1, "0").await.unwrap();
        let added = fake.0.topics.borrow_mut().get_mut("t").unwrap().partitions.pop();
        // An unknown partition makes the producer load the metadata again.
        send(2, "rejected").await.unwrap_err();
        send(1, "rejected").await.unwrap_err();
        fake.0.topics.borrow_mut().get_mut("t").unwrap().partitions.extend(added);
        assert_eq!(send(1, "1").await.unwrap().offset, Some(1));
        assert_eq!(fake.values("t", 1), numbers(2));
    });
}

#[test]
fn records_are_written_once_and_in_order_despite_each_fault() {
    let faults = [
        Fault::Reject(ErrorCode::NotLeaderOrFollower),
        Fault::Reject(ErrorCode::NotEnoughReplicas),
        Fault::ServeAndReject(ErrorCode::RequestTimedOut),
        Fault::ServeAndReject(ErrorCode::NotEnoughReplicasAfterAppend),
        Fault::ServeAndClose,
        Fault::Close,
        Fault::Silence,
        Fault::Garbage,
        Fault::Delay(Duration::from_millis(300)),
    ];
    for fault in faults {
        for position in 0..4 {
            with_fake_broker(position, async |fake, cluster| {
                let mut plan = vec![Fault::None; usize::try_from(position).unwrap()];
                plan.push(fault);
                fake.plan_produces(plan);
                let producer = Producer::new(&cluster, fast_config()).unwrap();
                for outcome in send_numbers(&producer, 12).await {
                    outcome.unwrap_or_else(|error| panic!("{fault:?}: {error}"));
                }
                assert_eq!(fake.values("t", 0), numbers(12), "{fault:?} at {position}");
                producer.close().await.unwrap();
            });
        }
    }
}

#[test]
fn idempotent_producer_keeps_order_under_random_faults() {
    for seed in 0..200 {
        let sim = Sim::new(seed);
        let broker_world = sim.world(NodeId(1));
        let net = sim.net().clone();
        net.set_link(NodeId(0), NodeId(1), LinkFaults { reset: 0.01, ..LinkFaults::default() });
        net.set_link(NodeId(1), NodeId(0), LinkFaults { reset: 0.01, ..LinkFaults::default() });
        let outcome = sim.run(|world| async move {
            let fake = FakeCluster::new();
            fake.add_topic("t", 3);
            fake.start(&broker_world).await;
            fake.start(&broker_world).await;
            let (random_source, moved) = (broker_world.clone(), fake.clone());
            fake.plan(move |api| {
                if api != Api::Produce {
                    return Fault::None;
                }
                let random = random_source.random();
                if random.is_multiple_of(41) {
                    let leader = i32::from(random % 2 == 0);
                    moved.set_leader("t", (random % 3) as usize, leader);
                }
                match random % 20 {
                    0 => Fault::Reject(ErrorCode::NotLeaderOrFollower),
                    1 => Fault::ServeAndReject(ErrorCode::RequestTimedOut),
                    2 => Fault::ServeAndClose,
                    3 => Fault::Close,
                    4 => Fault::Delay(Duration::from_millis(random % 400)),
                    5 if random % 60 == 5 => Fault::Silence,
                    _ => Fault::None,
                }
            });
            let cluster = connect(&world, &fake).await;
            let producer = Producer::new(&cluster, fast_config()).unwrap();
            let mut receipts = Vec::new();
            for number in 0..150u64 {
                let (partition, value) = ((number % 3) as i32, number.to_string());
                let record = Record::to("t").partition(partition).value(&value);
                receipts.push(producer.send(record).await.unwrap());
                if world.random().is_multiple_of(4) {
                    world.sleep(Duration::from_micros(world.random() % 3_000)).await;
                }
            }
            for receipt in receipts {
                receipt.await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            }
            for partition in 0..3 {
                let expected: Vec<String> = (0..150u64)
                    .filter(|number| number % 3 == partition)
                    .map(|number| number.to_string())
                    .collect();
                let values = fake.values("t", usize::try_from(partition).unwrap());
                assert_eq!(values, expected, "seed {seed} partition {partition}");
            }
        });
        outcome.unwrap_or_else(|stuck| panic!("seed {seed}: {stuck}"));
    }
}

/// Connects through a network that may break the first attempts.
async fn connect(world: &World, fake: &FakeCluster) -> Cluster {
    for _ in 0..50 {
        if let Ok(cluster) = Cluster::connect(world, fake.config()).await {
            return cluster;
        }
    }
    panic!("fifty attempts failed");
}

#[test]
fn producer_follows_leader_change() {
    with_fake_broker(5, async |fake, cluster| {
        let broker_world = cluster.world().clone();
        fake.start(&broker_world).await;
        let producer = Producer::new(&cluster, fast_config()).unwrap();
        assert!(send_numbers(&producer, 3).await.iter().all(Result::is_ok));
        fake.set_leader("t", 0, 1);
        assert!(send_numbers(&producer, 3).await.iter().all(Result::is_ok));
        assert_eq!(fake.values("t", 0), ["0", "1", "2", "0", "1", "2"]);
    });
}

#[test]
fn small_and_large_batches_of_several_topics_share_a_request() {
    with_fake_broker(1, async |fake, cluster| {
        let topics = ["b", "a"];
        topics.iter().for_each(|topic| fake.add_topic(topic, 4));
        let config = ProducerConfig { linger: Duration::from_secs(5), ..fast_config() };
        let producer = Producer::new(&cluster, config).unwrap();
        let value = |topic: &str, partition: i32| {
            topic.repeat([9_000, 5, 5_000, 4_200][partition as usize])
        };
        let all =
            || [2, 0, 3, 1].into_iter().flat_map(|partition| topics.map(|it| (it, partition)));
        for (topic, partition) in all() {
            let value = value(topic, partition);
            let record = Record::to(topic).partition(partition).value(&value);
            drop(producer.send(record).await.unwrap());
        }
        producer.close().await.unwrap();
        assert_eq!(fake.count(Api::Produce), 1);
        for (topic, partition) in all() {
            assert_eq!(fake.values(topic, partition as usize), [value(topic, partition)]);
        }
    });
}

#[test]
fn batch_above_topic_limit_is_split() {
    with_fake_broker(6, async |fake, cluster| {
        fake.0.batch_bytes_max.set(400);
        let config = ProducerConfig { linger: Duration::from_millis(50), ..fast_config() };
        let producer = Producer::new(&cluster, config).unwrap();
        let mut receipts = Vec::new();
        for number in 0..50 {
            let value = number.to_string();
            receipts.push(producer.send(Record::to("t").partition(0).value(&value)).await.unwrap());
        }
        for (number, receipt) in (0..).zip(receipts) {
            assert_eq!(receipt.await.unwrap().offset, Some(number));
        }
        assert_eq!(fake.values("t", 0), numbers(50));
    });
}

#[test]
fn rejection_fails_only_records_of_that_batch() {
    with_fake_broker(7, async |fake, cluster| {
        fake.plan_produces(vec![Fault::None, Fault::Reject(ErrorCode::TopicAuthorizationFailed)]);
        let producer = Producer::new(&cluster, fast_config()).unwrap();
        let outcomes = send_numbers(&producer, 6).await;
        // The rejected batch may contain later records too.
        let (mut written, mut rejected) = (Vec::new(), 0);
        for (number, outcome) in outcomes.into_iter().enumerate() {
            match outcome {
                Ok(_) => written.push(number.to_string()),
                Err(SendError::Rejected { code: ErrorCode::TopicAuthorizationFailed, .. }) => {
                    rejected += 1;
                }
                Err(other) => panic!("{other}"),
            }
        }
        assert!(rejected > 0 && written[0] == "0");
        assert_eq!(fake.values("t", 0), written);
    });
}

#[test]
fn unresponsive_broker_fails_record_as_uncertain_after_timeout() {
    with_fake_broker(8, async |fake, cluster| {
        fake.plan(|api| if api == Api::Produce { Fault::Silence } else { Fault::None });
        let config = ProducerConfig { delivery_timeout: Duration::from_secs(5), ..fast_config() };
        let producer = Producer::new(&cluster, config).unwrap();
        let started = cluster.world().now();
        let receipt = producer.send(Record::to("t").value("x")).await.unwrap();
        assert!(matches!(receipt.await, Err(SendError::Uncertain { .. })));
        let took = cluster.world().now().since(started);
        assert!(took < Duration::from_secs(10), "{took:?}");
        producer.close().await.unwrap();
    });
}

#[test]
fn send_waits_for_memory_and_try_send_does_not() {
    with_fake_broker(9, async |fake, cluster| {
        fake.plan(|api| match api {
            Api::Produce => Fault::Delay(Duration::from_millis(100)),
            _ => Fault::None,
        });
        let config = ProducerConfig { memory_bytes: 4_000, batch_bytes: 500, ..fast_config() };
        let producer = Producer::new(&cluster, config).unwrap();
        let value = [b'x'; 100];
        assert_eq!(producer.prepare("t").await, Ok(1));
        let mut accepted = 0;
        while let Ok(receipt) = producer.try_send(Record::to("t").value(&value)) {
            drop(receipt);
            accepted += 1;
            assert!(producer.pending_bytes() <= 4_000);
        }
        assert!(accepted > 10, "{accepted}");
        let before = cluster.world().now();
        drop(producer.send(Record::to("t").value(&value)).await.unwrap());
        assert!(cluster.world().now() > before, "it had to wait");
        producer.flush().await;
        assert_eq!((producer.pending_bytes(), fake.values("t", 0).len()), (0, accepted + 1));
    });
}

#[test]
fn close_ends_a_send_that_waits_for_memory() {
    with_fake_broker(9, async |fake, cluster| {
        fake.plan(|api| match api {
            Api::Produce => Fault::Delay(Duration::from_millis(100)),
            _ => Fault::None,
        });
        let config = ProducerConfig { memory_bytes: 4_000, batch_bytes: 500, ..fast_config() };
        let producer = Producer::new(&cluster, config).unwrap();
        let record = || Record::to("t").value(&[b'x'; 100]);
        producer.prepare("t").await.unwrap();
        while producer.try_send(record()).is_ok() {}
        let before = cluster.world().now();
        let send = async { (producer.send(record()).await.err(), cluster.world().now()) };
        let (sent, closed) = futures_lite::future::zip(send, producer.clone().close()).await;
        assert_eq!(sent, (Some(SendError::Closed), before));
        closed.unwrap();
    });
}

#[test]
fn flush_and_close_deliver_all_records() {
    with_fake_broker(10, async |fake, cluster| {
        let config = ProducerConfig { linger: Duration::from_secs(3_600), ..fast_config() };
        let producer = Producer::new(&cluster, config).unwrap();
        drop(producer.send(Record::to("t").value("0")).await.unwrap());
        producer.flush().await;
        assert_eq!(fake.values("t", 0), numbers(1));
        drop(producer.send(Record::to("t").value("1")).await.unwrap());
        let clone = producer.clone();
        producer.close().await.unwrap();
        assert_eq!(fake.values("t", 0), numbers(2));
        assert!(matches!(clone.send(Record::to("t").value("2")).await, Err(SendError::Closed)));
    });
}

#[test]
fn acks_zero_completes_when_request_is_sent() {
    with_fake_broker(11, async |fake, cluster| {
        let config = ProducerConfig { acks: Acks::None, ..fast_config() };
        let producer = Producer::new(&cluster, config).unwrap();
        let outcomes = send_numbers(&producer, 5).await;
        assert!(outcomes.iter().all(|outcome| outcome.as_ref().unwrap().offset.is_none()));
        cluster.world().sleep(Duration::from_millis(50)).await;
        assert_eq!(fake.values("t", 0), numbers(5));
        assert_eq!(fake.count(Api::InitProducerId), 0);
    });
}

#[test]
fn acks_zero_refreshes_metadata_when_the_broker_closes_the_connection() {
    with_fake_broker(11, async |fake, cluster| {
        let config = ProducerConfig { acks: Acks::None, ..fast_config() };
        let producer = Producer::new(&cluster, config).unwrap();
        send_numbers(&producer, 1).await;
        cluster.world().sleep(Duration::from_millis(50)).await;
        let before = fake.count(Api::Metadata);
        fake.plan_produces(vec![Fault::Close]);
        for _ in 0..3 {
            send_numbers(&producer, 1).await;
            cluster.world().sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(fake.count(Api::Metadata), before + 1);
    });
}

#[test]
fn keys_choose_partitions_and_a_missing_topic_is_created() {
    with_fake_broker(12, async |fake, cluster| {
        let config = ProducerConfig { compression: Compression::Zstd, ..fast_config() };
        let producer = Producer::new(&cluster, config).unwrap();
        let mut receipts = Vec::new();
        for key in ["a", "b", "c", "a"] {
            receipts.push(producer.send(Record::to("new").key(key).value(key)).await.unwrap());
        }
        for (receipt, key) in receipts.into_iter().zip(["a", "b", "c", "a"]) {
            let expected = partition_for_key(key.as_bytes(), 2);
            assert_eq!(receipt.await.unwrap().partition, expected);
        }
        assert_eq!(fake.values("new", 0).len() + fake.values("new", 1).len(), 4);
        let config = ProducerConfig { auto_create_topics: false, ..fast_config() };
        let strict = Producer::new(&cluster, config).unwrap();
        let rejected = strict.send(Record::to("newer").value("x")).await.map(drop);
        assert_eq!(rejected, Err(ClientError::NoSuchTopic("newer".to_owned()).into()));
        let beyond = producer.send(Record::to("new").partition(7).value("x")).await.map(drop);
        let missing = ClientError::NoSuchPartition { topic: "new".to_owned(), partition: 7 };
        assert_eq!(beyond, Err(missing.into()));
    });
}
