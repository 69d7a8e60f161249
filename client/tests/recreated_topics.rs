//! Clients that keep running while a topic's name passes to another topic, on a simulated broker.

use std::error::Error;
use std::time::Duration;

use client::{
    Admin, ClientError, Cluster, ClusterConfig, ConfigChange, ConsumeError, Consumer,
    ConsumerConfig, Fetched, GroupConfig, GroupConsumer, GroupOffset, NewTopic, OffsetQuery,
    OutOfRange, Producer, ProducerConfig, Record, Seek, ShareConfig, ShareConsumer,
};
use runtime::World;

const OLD: &[&str] = &["old 0", "old 1"];
const NEW: &[&str] = &["new 0", "new 1", "new 2"];
const IDLE: Duration = Duration::from_secs(20);

async fn connect(world: &World) -> Result<Cluster, ClientError> {
    Cluster::connect(world, ClusterConfig::default()).await
}

/// Replaces the topic `t` by one with the values `NEW`, through a client with its own metadata.
async fn recreate(world: &World) -> Result<Admin, Box<dyn Error>> {
    let cluster = connect(world).await?;
    let admin = Admin::new(&cluster);
    admin.delete_topic("t").await?;
    admin.create_topic(&NewTopic::named("t").partitions(1)).await?;
    let producer = Producer::new(&cluster, ProducerConfig::default())?;
    for value in NEW {
        producer.send(Record::to("t").value(value)).await?.await?;
    }
    Ok(admin)
}

/// Polls until no records arrive, also through the time in which a topic does not exist.
async fn read(
    poll: impl AsyncFn() -> Result<Option<Fetched>, ConsumeError>,
) -> Result<Vec<String>, ConsumeError> {
    let mut values = Vec::new();
    for _ in 0..1_000 {
        match poll().await {
            Ok(None) => return Ok(values),
            Ok(Some(fetched)) => {
                let found = fetched.records().filter_map(|it| it.value);
                values.extend(found.map(|it| String::from_utf8_lossy(it).into_owned()));
            }
            Err(ConsumeError::Cluster(ClientError::NoSuchTopic(_))) => {}
            Err(error) => return Err(error),
        }
    }
    poll().await.map(|_| values)
}

#[test]
fn consumer_has_one_position_per_topic_id() {
    client_doctests::run(&[("t", OLD)], async |world| {
        let cluster = connect(&world).await?;
        let old_id = cluster.topic("t").await?.id();
        let consumer = Consumer::new(&cluster, ConsumerConfig::default());
        consumer.assign("t", 0, Seek::Earliest).await?;
        world.sleep(IDLE).await;
        let admin = recreate(&world).await?;
        world.sleep(IDLE).await;
        assert_eq!(read(async || consumer.poll(IDLE).await).await?, [OLD, NEW].concat());

        admin.delete_topic("t").await?;
        admin.restore_topic("t", Some(old_id), None).await?;
        let producer = Producer::new(&connect(&world).await?, ProducerConfig::default())?;
        producer.send(Record::to("t").value("old 2")).await?.await?;
        assert_eq!(read(async || consumer.poll(IDLE).await).await?, ["old 2"]);
        Ok(())
    });
}

#[test]
fn consumer_without_a_reset_policy_reports_the_new_topic() {
    client_doctests::run(&[("t", OLD)], async |world| {
        let config = ConsumerConfig { out_of_range: OutOfRange::Fail, ..ConsumerConfig::default() };
        let consumer = Consumer::new(&connect(&world).await?, config);
        consumer.assign("t", 0, Seek::Offset(2)).await?;
        world.sleep(IDLE).await;
        // The consumer queues many errors while the topic does not exist.
        let admin = Admin::new(&connect(&world).await?);
        admin.delete_topic("t").await?;
        world.sleep(IDLE).await;
        admin.restore_topic("t", None, None).await?;
        recreate(&world).await?;
        world.sleep(IDLE).await;
        let expected = ConsumeError::TopicRecreated { topic: "t".into(), partition: 0 };
        assert_eq!(read(async || consumer.poll(IDLE).await).await, Err(expected));
        consumer.seek("t", 0, Seek::Offset(1))?;
        assert_eq!(read(async || consumer.poll(IDLE).await).await?, NEW[1..]);
        Ok(())
    });
}

#[test]
fn group_reads_the_whole_new_topic_although_another_stays_deleted() {
    client_doctests::run(&[("deleted", &[]), ("t", OLD)], async |world| {
        let (cluster, config) = (connect(&world).await?, GroupConfig::default());
        let member = GroupConsumer::join(&cluster, "g", &["deleted", "t"], config).await?;
        assert_eq!(read(async || member.poll(IDLE).await).await?, OLD);
        recreate(&world).await?.delete_topic("deleted").await?;
        member.mark_processed_until("t", 0, 2);
        let transactional_id = Some("x".to_owned());
        let config = ProducerConfig { transactional_id, ..ProducerConfig::default() };
        let producer = Producer::new(&cluster, config)?;
        producer.begin().await?;
        let offsets = [GroupOffset { topic: "t".into(), partition: 0, offset: 2 }];
        let error = producer.send_offsets(&member.membership(), &offsets).await.unwrap_err();
        assert!(error.to_string().contains("UNKNOWN_TOPIC_ID"), "{error}");
        producer.abort().await?;
        assert_eq!(read(async || member.poll(IDLE).await).await?, NEW);
        member.mark_processed_until("t", 0, 3);
        member.leave().await?;
        assert_eq!(Admin::new(&cluster).group_offsets("g").await?[0].offset, 3);
        Ok(())
    });
}

#[test]
fn seek_applies_to_the_new_topic_if_the_cached_id_was_outdated() {
    client_doctests::run(&[("t", OLD)], async |world| {
        let cluster = connect(&world).await?;
        cluster.topic("t").await?;
        recreate(&world).await?;
        let consumer = Consumer::new(&cluster, ConsumerConfig::default());
        consumer.assign("t", 0, Seek::Offset(1)).await?;
        assert_eq!(read(async || consumer.poll(IDLE).await).await?, NEW[1..]);
        Ok(())
    });
}

#[test]
fn group_reads_a_topic_that_moves_to_another_subscribed_name() {
    for is_revoked_between in [true, false] {
        client_doctests::run(&[("t", OLD), ("u", &[])], async |world| {
            let (cluster, config) = (connect(&world).await?, GroupConfig::default());
            let member = GroupConsumer::join(&cluster, "g", &["t", "u"], config).await?;
            assert_eq!(read(async || member.poll(IDLE).await).await?, OLD);
            let (admin, mut values) = (recreate(&world).await?, Vec::new());
            if is_revoked_between {
                values = read(async || member.poll(IDLE).await).await?;
            }
            admin.delete_topic("u").await?;
            admin.restore_topic("t", None, Some("u")).await?;
            values.extend(read(async || member.poll(IDLE).await).await?);
            values.sort();
            assert_eq!(values, [NEW, OLD].concat());
            Ok(())
        });
    }
}

#[test]
fn idle_share_consumer_does_not_follow_a_topic_to_its_new_name() {
    client_doctests::run(&[("t", &[])], async |world| {
        let cluster = connect(&world).await?;
        let member = ShareConsumer::join(&cluster, "g", &["t"], ShareConfig::default()).await?;
        assert!(member.poll(IDLE).await?.is_none());
        world.sleep(IDLE).await;
        let admin = Admin::new(&connect(&world).await?);
        let change = ConfigChange::Set("share.auto.offset.reset".into(), "earliest".into());
        admin.alter_group_configs("g", &[change]).await?;
        let producer = Producer::new(&connect(&world).await?, ProducerConfig::default())?;
        producer.send(Record::to("t").value("old")).await?.await?;
        admin.delete_topic("t").await?;
        admin.restore_topic("t", None, Some("old")).await?;
        assert!(member.poll(IDLE).await?.is_none());
        Ok(())
    });
}

#[test]
fn idle_producer_does_not_follow_a_topic_to_its_new_name() {
    let (kafka, native) = (ClusterConfig::default(), ClusterConfig::native("127.0.0.1:9192"));
    for (config, idle_minutes) in [(kafka.clone(), 0), (native, 0), (kafka, 11)] {
        client_doctests::run(&[("t", OLD), ("busy", &[])], async |world| {
            let cluster = Cluster::connect(&world, config).await?;
            let producer = Producer::new(&cluster, ProducerConfig::default())?;
            producer.prepare("t").await?;
            let admin = recreate(&world).await?;
            admin.restore_topic("t", None, Some("old")).await?;
            for _ in 0..idle_minutes {
                // A closed connection would make the producer refresh its metadata.
                producer.send(Record::to("busy").value("")).await?.await?;
                world.sleep(Duration::from_secs(60)).await;
            }
            for (topic, before) in [("t", 3), ("old", 2)] {
                producer.send(Record::to(topic).value("last")).await?.await?;
                let end = admin.list_offset(topic, 0, OffsetQuery::Latest).await?.offset;
                assert_eq!(end, Some(before + 1), "{topic}");
            }
            Ok(())
        });
    }
}
