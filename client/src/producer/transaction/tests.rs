use std::time::Duration;

use protocol::kafka::Api;
use runtime::sim::{LinkFaults, NodeId, Sim};

use super::*;
use crate::cluster::Cluster;
use crate::config::{ConsumerConfig, Isolation, ProducerConfig};
use crate::consumer::Consumer;
use crate::consumer::position::Seek;
use crate::fake::{FakeCluster, Fault};
use crate::record::Record;

/// Runs `test` with each transaction version against two fake brokers; the second is the
/// coordinator.
fn with_fake_brokers(test: impl AsyncFn(FakeCluster, Cluster)) {
    for is_v1 in [false, true] {
        let sim = Sim::new(4);
        let broker_world = sim.world(NodeId(1));
        let test = &test;
        let outcome = sim.run(|world| async move {
            let fake = FakeCluster::new();
            fake.0.transactions.is_v1.set(is_v1);
            fake.0.transactions.broker_id.set(1);
            fake.add_topic("t", 2);
            fake.start(&broker_world).await;
            fake.start(&broker_world).await;
            let cluster =
                Cluster::connect(&world, fake.config()).await.expect("the fake broker responds");
            test(fake, cluster).await;
        });
        outcome.expect("nothing hangs");
    }
}

fn producer(cluster: &Cluster) -> Producer {
    let config = ProducerConfig {
        transactional_id: Some("one".to_owned()),
        linger: Duration::ZERO,
        delivery_timeout: Duration::from_secs(10),
        max_block: Duration::from_secs(10),
        ..ProducerConfig::default()
    };
    Producer::new(cluster, config).expect("valid configuration")
}

/// Sends one record to each partition.
async fn send(producer: &Producer, value: &str) {
    for partition in 0..2 {
        let sent = producer.send(Record::to("t").partition(partition).value(value)).await;
        drop(sent.expect("it is accepted"));
    }
}

/// Returns the values that a `read_committed` consumer reads from partition 0.
async fn committed(cluster: &Cluster) -> Vec<String> {
    let isolation = Isolation::Committed;
    let consumer = Consumer::new(cluster, ConsumerConfig { isolation, ..Default::default() });
    consumer.assign("t", 0, Seek::Earliest).await.expect("it exists");
    let mut values = Vec::new();
    while let Some(fetched) = consumer.poll(Duration::from_secs(2)).await.expect("it is read") {
        let text = |value: Option<&[u8]>| String::from_utf8_lossy(value.unwrap()).into_owned();
        values.extend(fetched.records().map(|record| text(record.value)));
    }
    values
}

#[test]
fn read_committed_sees_only_committed_transactions_in_order() {
    with_fake_brokers(async |fake, cluster| {
        let producer = producer(&cluster);
        for number in 0..6 {
            producer.begin().await.unwrap();
            send(&producer, &number.to_string()).await;
            send(&producer, &number.to_string()).await;
            if number % 3 == 1 {
                // Abort with some records delivered and some not yet sent.
                producer.flush().await;
                send(&producer, "late").await;
                producer.abort().await.unwrap();
            } else {
                producer.commit().await.unwrap();
            }
        }
        producer.begin().await.unwrap();
        send(&producer, "open").await;
        producer.flush().await;
        assert_eq!(committed(&cluster).await, ["0", "0", "2", "2", "3", "3", "5", "5"]);
        producer.commit().await.unwrap();
        assert_eq!(committed(&cluster).await.last().map(String::as_str), Some("open"));
        let adds_partitions = fake.count(Api::AddPartitionsToTxn) > 0;
        assert_eq!(adds_partitions, fake.0.transactions.is_v1.get());
    });
}

#[test]
fn transient_coordinator_faults_are_retried_until_commit_succeeds() {
    let faults = [
        Fault::Reject(ErrorCode::ConcurrentTransactions),
        Fault::Reject(ErrorCode::CoordinatorLoadInProgress),
        Fault::Reject(ErrorCode::NotCoordinator),
        Fault::Close,
        Fault::ServeAndClose,
        Fault::Silence,
    ];
    for fault in faults {
        for api in [Api::FindCoordinator, Api::InitProducerId, Api::EndTxn] {
            // If an InitProducerId response is lost, the retry must not fence the producer itself.
            with_fake_brokers(async |fake, cluster| {
                let mut left = 2;
                fake.plan(move |seen| {
                    if seen != api || left == 0 {
                        return Fault::None;
                    }
                    left -= 1;
                    fault
                });
                let producer = producer(&cluster);
                for value in ["a", "b"] {
                    producer.begin().await.unwrap();
                    send(&producer, value).await;
                    let ended = producer.commit().await;
                    assert_eq!(ended, Ok(()), "{fault:?} {api}");
                }
                assert_eq!(committed(&cluster).await, ["a", "b"], "{fault:?} {api}");
            });
        }
    }
}

#[test]
fn producer_follows_transaction_coordinator_change() {
    with_fake_brokers(async |fake, cluster| {
        let producer = producer(&cluster);
        for coordinator in [1, 0, 1] {
            producer.begin().await.unwrap();
            send(&producer, "v").await;
            fake.0.transactions.broker_id.set(coordinator);
            producer.commit().await.unwrap();
        }
        assert_eq!(committed(&cluster).await, ["v", "v", "v"]);
    });
}

#[test]
fn new_producer_with_same_id_fences_previous_one() {
    with_fake_brokers(async |_fake, cluster| {
        let first = producer(&cluster);
        first.begin().await.unwrap();
        send(&first, "first").await;
        first.flush().await;
        let second = producer(&cluster);
        second.begin().await.unwrap();
        send(&second, "second").await;
        second.commit().await.unwrap();
        assert_eq!(first.commit().await, Err(TransactionError::Fenced));
        assert_eq!(first.begin().await, Err(TransactionError::Fenced));
        let sent = first.send(Record::to("t").value("late")).await.map(drop);
        assert_eq!(sent, Err(SendError::Transaction(TransactionError::Fenced)));
        assert_eq!(committed(&cluster).await, ["second"]);
    });
}

#[test]
fn rejected_record_fails_only_its_own_transaction() {
    with_fake_brokers(async |fake, cluster| {
        let producer = producer(&cluster);
        fake.plan_produces(vec![Fault::None, Fault::Reject(ErrorCode::InvalidTimestamp)]);
        producer.begin().await.unwrap();
        send(&producer, "a").await;
        producer.flush().await;
        send(&producer, "b").await;
        let Err(TransactionError::Failed(reason)) = producer.commit().await else {
            panic!("the commit must fail after a rejected record");
        };
        let is_expected =
            matches!(*reason, SendError::Rejected { code: ErrorCode::InvalidTimestamp, .. });
        assert!(is_expected, "{reason}");
        let sent = producer.send(Record::to("t").value("c")).await.map(drop);
        assert_eq!(sent, Err(SendError::Transaction(TransactionError::Failed(reason))));
        producer.abort().await.unwrap();
        producer.begin().await.unwrap();
        send(&producer, "d").await;
        producer.commit().await.unwrap();
        assert_eq!(committed(&cluster).await, ["d"]);
    });
}

#[test]
fn timed_out_transaction_can_be_aborted_and_next_one_commits() {
    with_fake_brokers(async |fake, cluster| {
        if fake.0.transactions.is_v1.get() {
            return; // With version 1, a timeout looks the same as fencing.
        }
        let producer = producer(&cluster);
        producer.begin().await.unwrap();
        send(&producer, "a").await;
        producer.flush().await;
        fake.time_out("one");
        send(&producer, "b").await;
        assert!(matches!(producer.commit().await, Err(TransactionError::Failed(_))));
        producer.abort().await.unwrap();
        producer.begin().await.unwrap();
        send(&producer, "c").await;
        producer.commit().await.unwrap();
        assert_eq!(committed(&cluster).await, ["c"]);
    });
}

#[test]
fn group_offsets_take_effect_only_on_commit() {
    with_fake_brokers(async |fake, cluster| {
        let producer = producer(&cluster);
        let at = |offset| [GroupOffset { topic: "in".to_owned(), partition: 3, offset }];
        let group = GroupMetadata::without_member("g");
        let key = ("g".to_owned(), "in".to_owned(), 3);
        let known = || fake.0.transactions.offsets.borrow().get(&key).copied();
        producer.begin().await.unwrap();
        producer.send_offsets(&group, &at(5)).await.unwrap();
        assert_eq!(known(), None);
        producer.commit().await.unwrap();
        producer.begin().await.unwrap();
        producer.send_offsets(&group, &at(9)).await.unwrap();
        producer.abort().await.unwrap();
        assert_eq!(known(), Some(5));
        // Simulate a member that has lost its partitions.
        fake.plan(|api| match api {
            Api::TxnOffsetCommit => Fault::Reject(ErrorCode::IllegalGeneration),
            _ => Fault::None,
        });
        producer.begin().await.unwrap();
        let sent = producer.send_offsets(&group, &at(9)).await;
        assert!(matches!(sent, Err(TransactionError::Failed(_))), "{sent:?}");
        assert!(matches!(producer.commit().await, Err(TransactionError::Failed(_))));
        producer.abort().await.unwrap();
        assert_eq!(known(), Some(5));
    });
}

#[test]
fn failed_transaction_cannot_commit_after_a_cancelled_abort() {
    with_fake_brokers(async |fake, cluster| {
        let (producer, world, second) =
            (producer(&cluster), cluster.world(), Duration::from_secs(1));
        fake.plan(move |api| match api {
            Api::Produce => Fault::Delay(second),
            Api::TxnOffsetCommit => Fault::Reject(ErrorCode::IllegalGeneration),
            _ => Fault::None,
        });
        producer.begin().await.unwrap();
        drop(producer.send(Record::to("t").partition(0).value("a")).await.unwrap());
        world.sleep(second / 4).await;
        let offsets = [GroupOffset { topic: "in".to_owned(), partition: 0, offset: 1 }];
        producer.send_offsets(&GroupMetadata::without_member("g"), &offsets).await.unwrap_err();
        // The abort waits for the record that is in flight.
        assert!(world.timeout(second / 4, producer.abort()).await.is_err());
        assert!(matches!(producer.commit().await, Err(TransactionError::Failed(_))));
        producer.abort().await.unwrap();
        assert!(committed(&cluster).await.is_empty());
    });
}

#[test]
fn calls_in_wrong_state_fail_and_empty_transaction_skips_end_txn() {
    with_fake_brokers(async |fake, cluster| {
        let producer = producer(&cluster);
        let is_invalid_state = |it| matches!(it, Err(TransactionError::InvalidState(_)));
        assert!(is_invalid_state(producer.commit().await));
        assert!(is_invalid_state(producer.abort().await));
        let sent = producer.send(Record::to("t").value("v")).await.map(drop);
        assert!(matches!(sent, Err(SendError::Transaction(TransactionError::InvalidState(_)))));
        producer.begin().await.unwrap();
        assert!(is_invalid_state(producer.begin().await));
        producer.commit().await.unwrap();
        assert_eq!(fake.count(Api::EndTxn), 0);
        let plain = Producer::new(&cluster, ProducerConfig::default()).unwrap();
        assert!(is_invalid_state(plain.begin().await));
        // Closing the producer aborts the open transaction.
        producer.begin().await.unwrap();
        send(&producer, "v").await;
        producer.flush().await;
        producer.close().await.unwrap();
        assert_eq!((committed(&cluster).await.len(), fake.count(Api::EndTxn)), (0, 1));
    });
}

/// Writes one record to each partition in a transaction, retrying until it commits.
async fn write_once(producer: &Producer, value: &str) {
    for _ in 0..100 {
        if producer.begin().await.is_err() {
            continue;
        }
        for partition in 0..2 {
            // The commit reports any send error.
            drop(producer.send(Record::to("t").partition(partition).value(value)).await);
        }
        loop {
            match producer.commit().await {
                Ok(()) => return,
                Err(TransactionError::Uncertain(_)) => {}
                Err(TransactionError::Failed(_)) => break,
                Err(error) => panic!("{value}: {error}"),
            }
        }
        while let Err(error) = producer.abort().await {
            assert!(matches!(error, TransactionError::Uncertain(_)), "{value}: {error}");
        }
    }
    panic!("a hundred attempts failed");
}

#[test]
fn transactions_commit_exactly_once_under_random_faults() {
    let mut retried = 0;
    for seed in 0..100 {
        let sim = Sim::new(seed);
        let broker_world = sim.world(NodeId(1));
        let net = sim.net().clone();
        let outcome = sim.run(|world| async move {
            let fake = FakeCluster::new();
            fake.0.transactions.is_v1.set(seed % 2 == 0);
            fake.add_topic("t", 2);
            fake.start(&broker_world).await;
            fake.start(&broker_world).await;
            let cluster =
                Cluster::connect(&world, fake.config()).await.expect("the fake broker responds");
            for (from, to) in [(NodeId(0), NodeId(1)), (NodeId(1), NodeId(0))] {
                net.set_link(from, to, LinkFaults { reset: 0.01, ..LinkFaults::default() });
            }
            let (random_source, moved) = (broker_world.clone(), fake.clone());
            fake.plan(move |api| {
                let random = random_source.random();
                if matches!(api, Api::ApiVersions | Api::Metadata) {
                    return Fault::None;
                }
                if random.is_multiple_of(41) {
                    moved.set_leader("t", (random % 2) as usize, i32::from(random % 4 < 2));
                }
                if random.is_multiple_of(43) {
                    moved.0.transactions.broker_id.set(i32::from(random % 2 == 0));
                }
                match random % 25 {
                    0 => Fault::Reject(ErrorCode::ConcurrentTransactions),
                    1 => Fault::ServeAndClose,
                    2 => Fault::Close,
                    3 => Fault::Delay(Duration::from_millis(random % 400)),
                    4 if api == Api::Produce => Fault::Reject(ErrorCode::InvalidTimestamp),
                    5 if api == Api::Produce => Fault::ServeAndReject(ErrorCode::RequestTimedOut),
                    6 if random % 75 == 6 => Fault::Silence,
                    _ => Fault::None,
                }
            });
            let producer = producer(&cluster);
            let expected: Vec<String> = (0..20).map(|number| number.to_string()).collect();
            for value in &expected {
                write_once(&producer, value).await;
            }
            fake.plan(|_| Fault::None);
            for (from, to) in [(NodeId(0), NodeId(1)), (NodeId(1), NodeId(0))] {
                net.set_link(from, to, LinkFaults::default());
            }
            assert_eq!(committed(&cluster).await, expected, "seed {seed}");
            fake.count(Api::EndTxn)
        });
        retried += outcome.unwrap_or_else(|stuck| panic!("seed {seed}: {stuck}")) - 20;
    }
    assert!(retried > 100, "too few retries to exercise the faults: {retried}");
}
