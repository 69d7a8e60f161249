use std::time::Duration;

use protocol::batch::compress::Compression;
use protocol::error_code::ErrorCode;
use protocol::kafka::Api;
use runtime::sim::{NodeId, Sim};

use super::*;
use crate::OutOfRange;
use crate::config::ProducerConfig;
use crate::fake::{FakeCluster, Fault};
use crate::producer::Producer;
use crate::record::Record;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Runs `test` against a fake broker that has one topic with two partitions of `count` records
/// each.
fn with_fake_broker<T>(count: usize, test: impl AsyncFnOnce(FakeCluster, Cluster) -> T) -> T {
    let sim = Sim::new(3);
    let broker_world = sim.world(NodeId(1));
    let outcome = sim.run(|world| async move {
        let fake = FakeCluster::new();
        fake.add_topic("t", 2);
        fake.start(&broker_world).await;
        let cluster =
            Cluster::connect(&world, fake.config()).await.expect("the fake broker responds");
        produce(&cluster, 0..count).await;
        test(fake, cluster).await
    });
    outcome.expect("nothing hangs")
}

/// Produces the same records to both partitions, in compressed batches of ten.
async fn produce(cluster: &Cluster, numbers: std::ops::Range<usize>) {
    let config = ProducerConfig { compression: Compression::Lz4, ..ProducerConfig::default() };
    let producer = Producer::new(cluster, config).unwrap();
    for number in numbers {
        for partition in 0..2 {
            let value = number.to_string();
            let record = Record::to("t").partition(partition).value(&value);
            drop(producer.send(record).await.unwrap());
        }
        if number % 10 == 9 {
            producer.flush().await;
        }
    }
    producer.close().await.unwrap();
}

/// Reads `count` records and returns their offsets and values per partition.
async fn read(consumer: &Consumer, count: usize) -> [Vec<(i64, String)>; 2] {
    let mut read: [Vec<(i64, String)>; 2] = Default::default();
    while read[0].len() + read[1].len() < count {
        let fetched = consumer.poll(TIMEOUT).await.unwrap().expect("records are there");
        for record in fetched.records() {
            let value = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
            read[usize::try_from(record.partition).unwrap()].push((record.offset, value));
        }
    }
    read
}

fn expected(offsets: std::ops::Range<i64>) -> Vec<(i64, String)> {
    offsets.map(|offset| (offset, offset.to_string())).collect()
}

#[test]
fn records_are_read_once_and_in_order_from_seek_position() {
    let cases =
        [(Seek::Earliest, 0), (Seek::Offset(0), 0), (Seek::Offset(37), 37), (Seek::Offset(99), 99)];
    for (seek, from) in cases {
        with_fake_broker(100, async |_fake, cluster| {
            let consumer = Consumer::new(&cluster, ConsumerConfig::default());
            assert_eq!(consumer.assign_topic("t", seek).await, Ok(2));
            let count = usize::try_from(2 * (100 - from)).unwrap();
            let read = read(&consumer, count).await;
            assert_eq!(read, [expected(from..100), expected(from..100)], "{seek:?}");
            assert_eq!(consumer.position("t", 0), Some(100));
            assert_eq!(consumer.high_watermark("t", 1), Some(100));
            assert!(consumer.poll(Duration::from_secs(1)).await.unwrap().is_none());
        });
    }
}

#[test]
fn seek_to_end_reads_only_new_records() {
    for seek in [Seek::Latest, Seek::Timestamp(i64::MAX)] {
        with_fake_broker(20, async |_fake, cluster| {
            let consumer = Consumer::new(&cluster, ConsumerConfig::default());
            consumer.assign_topic("t", seek).await.unwrap();
            assert!(consumer.poll(Duration::from_secs(2)).await.unwrap().is_none());
            produce(&cluster, 20..30).await;
            assert_eq!(read(&consumer, 20).await, [expected(20..30), expected(20..30)]);
        });
    }
}

#[test]
fn seek_to_a_timestamp_skips_no_record_that_arrives_during_the_lookup() {
    with_fake_broker(20, async |fake, cluster| {
        let (world, second) = (cluster.world(), Duration::from_secs(1));
        let other = Cluster::connect(world, fake.config()).await.unwrap();
        // The first lookup finds no record. The second one asks for the end of the partition.
        let mut faults = [Fault::None, Fault::Delay(second)].into_iter();
        fake.plan(move |api| match api {
            Api::ListOffsets => faults.next().unwrap_or(Fault::None),
            _ => Fault::None,
        });
        let consumer = Consumer::new(&cluster, ConsumerConfig::default());
        consumer.assign_topic("t", Seek::Timestamp(world.wall_ms() + 1)).await.unwrap();
        let write = async {
            world.sleep(second / 2).await;
            produce(&other, 20..30).await;
        };
        let (read, ()) = futures_lite::future::zip(read(&consumer, 20), write).await;
        assert_eq!(read, [expected(20..30), expected(20..30)]);
    });
}

#[test]
fn small_fetch_limits_and_truncated_batches_lose_no_records() {
    with_fake_broker(100, async |fake, cluster| {
        let config = ConsumerConfig {
            partition_bytes_max: 150,
            fetch_bytes_max: 300,
            buffered_bytes_max: 500,
            ..ConsumerConfig::default()
        };
        let consumer = Consumer::new(&cluster, config);
        consumer.assign_topic("t", Seek::Earliest).await.unwrap();
        assert_eq!(read(&consumer, 200).await, [expected(0..100), expected(0..100)]);
        assert!(fake.count(Api::Fetch) >= 10, "one batch of a partition at a time");
    });
}

#[test]
fn transient_faults_are_retried() {
    let faults = [
        Fault::Reject(ErrorCode::NotLeaderOrFollower),
        Fault::Reject(ErrorCode::OffsetNotAvailable),
        Fault::Close,
        Fault::ServeAndClose,
        Fault::Silence,
        Fault::Garbage,
    ];
    for fault in faults {
        for api in [Api::Fetch, Api::ListOffsets] {
            with_fake_broker(50, async |fake, cluster| {
                let mut left = 3;
                fake.plan(move |seen| {
                    if seen == api && left > 0 {
                        left -= 1;
                        return fault;
                    }
                    Fault::None
                });
                let consumer = Consumer::new(&cluster, ConsumerConfig::default());
                consumer.assign_topic("t", Seek::Earliest).await.unwrap();
                let read = read(&consumer, 100).await;
                assert_eq!(read, [expected(0..50), expected(0..50)], "{fault:?} {api}");
            });
        }
    }
}

#[test]
fn consumer_follows_leader_change() {
    with_fake_broker(30, async |fake, cluster| {
        fake.start(cluster.world()).await;
        let consumer = Consumer::new(&cluster, ConsumerConfig::default());
        consumer.assign_topic("t", Seek::Earliest).await.unwrap();
        read(&consumer, 60).await;
        fake.set_leader("t", 0, 1);
        produce(&cluster, 30..40).await;
        assert_eq!(read(&consumer, 20).await, [expected(30..40), expected(30..40)]);
    });
}

#[test]
fn an_offset_out_of_range_follows_the_policy() {
    with_fake_broker(20, async |_fake, cluster| {
        let config = ConsumerConfig { out_of_range: OutOfRange::Fail, ..Default::default() };
        let consumer = Consumer::new(&cluster, config);
        consumer.assign("t", 0, Seek::Offset(500)).await.unwrap();
        let result = consumer.poll(TIMEOUT).await.map(|_| ());
        let out = ConsumeError::OutOfRange { topic: "t".to_owned(), partition: 0, offset: 500 };
        assert_eq!(result, Err(out));
        consumer.seek("t", 0, Seek::Offset(18)).unwrap();
        assert_eq!(read(&consumer, 2).await[0], expected(18..20));
        let lenient = Consumer::new(&cluster, ConsumerConfig::default());
        lenient.assign("t", 0, Seek::Offset(500)).await.unwrap();
        assert_eq!(read(&lenient, 20).await[0], expected(0..20));
    });
}

#[test]
fn corrupt_batch_is_reported_and_other_partition_continues() {
    with_fake_broker(30, async |fake, cluster| {
        {
            let topics = fake.0.topics.borrow();
            let mut batches = topics["t"].partitions[0].batches.borrow_mut();
            let last = batches[1].bytes.len() - 1;
            batches[1].bytes[last] ^= 1;
        }
        let consumer = Consumer::new(&cluster, ConsumerConfig::default());
        consumer.assign_topic("t", Seek::Earliest).await.unwrap();
        let (mut others, mut damaged) = (0, false);
        while others < 30 || !damaged {
            match consumer.poll(TIMEOUT).await {
                Ok(fetched) => others += fetched.expect("more is there").records().count(),
                Err(error) => {
                    assert!(matches!(error, ConsumeError::Damaged { partition: 0, .. }), "{error}");
                    damaged = true;
                }
            }
        }
    });
}

#[test]
fn missing_assignment_topic_or_partition_is_an_error() {
    with_fake_broker(0, async |_fake, cluster| {
        let consumer = Consumer::new(&cluster, ConsumerConfig::default());
        assert_eq!(consumer.poll(TIMEOUT).await.map(|_| ()), Err(ConsumeError::Unassigned));
        assert_eq!(consumer.seek("t", 0, Seek::Latest), Err(ConsumeError::Unassigned));
        let missing = ClientError::NoSuchTopic("nope".to_owned());
        assert_eq!(consumer.assign("nope", 0, Seek::Latest).await, Err(missing.into()));
        let beyond = ClientError::NoSuchPartition { topic: "t".to_owned(), partition: 2 };
        assert_eq!(consumer.assign("t", 2, Seek::Latest).await, Err(beyond.into()));
    });
}

#[test]
fn paused_partition_is_skipped_until_resumed() {
    with_fake_broker(20, async |_fake, cluster| {
        let consumer = Consumer::new(&cluster, ConsumerConfig::default());
        consumer.assign_topic("t", Seek::Earliest).await.unwrap();
        consumer.pause("t", 0).unwrap();
        let read_first = read(&consumer, 20).await;
        assert_eq!(read_first, [Vec::new(), expected(0..20)]);
        assert!(consumer.poll(Duration::from_secs(2)).await.unwrap().is_none());
        consumer.resume("t", 0).unwrap();
        assert_eq!(read(&consumer, 20).await[0], expected(0..20));
    });
}

#[test]
fn offset_lookup_is_retried_after_the_connection_to_the_leader_fails() {
    with_fake_broker(5, async |fake, cluster| {
        let mut faults = [Fault::Close, Fault::Close].into_iter();
        fake.plan(move |api| match api {
            Api::ListOffsets => faults.next().unwrap_or(Fault::None),
            _ => Fault::None,
        });
        let admin = crate::Admin::new(&cluster);
        let listed = admin.list_offset("t", 0, crate::OffsetQuery::Latest).await.unwrap();
        assert_eq!(listed.offset, Some(5));
    });
}
