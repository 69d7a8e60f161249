//! Deletes and recreates a topic while one broker is paused. Records of the old topic must never be
//! read from the new one. Also deletes and restores a topic, which must keep all its records.

use std::time::Duration;

use client::{
    Admin, ClientError, Consumer, ConsumerConfig, ErrorCode, NewTopic, Producer, ProducerConfig,
    Record, Seek,
};
use runtime::World;

use crate::attack::FaultInjector;
use crate::load::connect;
use crate::machines::ClusterNode;

const TOPIC: &str = "renewed";
const RECORDS: u64 = 5;
/// Virtual time limit for the steps, with one of the four brokers paused.
const DONE_WITHIN: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(100);

pub(crate) async fn renew_topic(injector: &mut FaultInjector, broker: ClusterNode) {
    injector.recover_fully().await;
    let (world, sim) = (injector.world.clone(), injector.machines.sim.clone());
    let old = injector.seeded.bits();
    let renewed = async {
        create(&world).await;
        write(&world, old).await;
        sim.set_paused(broker.machine(), true);
        delete(&world).await;
        create(&world).await;
        write(&world, old.wrapping_add(1)).await;
        sim.set_paused(broker.machine(), false);
    };
    let done = world.timeout(DONE_WITHIN, renewed).await;
    done.unwrap_or_else(|_late| panic!("the topic was not recreated within {DONE_WITHIN:?}"));
    // Until it has caught up, the paused broker may still act as the old topic's leader and serve
    // its records.
    injector.recover_fully().await;
    let values = world.timeout(DONE_WITHIN, read(&world, RECORDS)).await;
    let values =
        values.unwrap_or_else(|_late| panic!("the new topic was not read within {DONE_WITHIN:?}"));
    assert_eq!(
        values,
        vec![old.wrapping_add(1); RECORDS as usize],
        "read records of the deleted topic"
    );
}

/// Deletes and restores a topic. In between, `broker` is paused, restarts or loses its disk.
pub(crate) async fn restore_topic(injector: &mut FaultInjector, broker: ClusterNode) {
    if injector.machines.is_before_disk_states {
        return;
    }
    injector.recover_fully().await;
    let (world, machines) = (injector.world.clone(), injector.machines.clone());
    let (value, disturbance) = (injector.seeded.bits(), injector.seeded.below(3));
    let restored = async {
        delete(&world).await;
        create(&world).await;
        write(&world, value).await;
        machines.sim.set_paused(broker.machine(), disturbance == 0);
        delete(&world).await;
        match disturbance {
            0 => {}
            1 => machines.sim.cut_power(broker.machine(), value),
            _ => machines.sim.replace_disk(broker.machine(), value),
        }
        if disturbance > 0 {
            machines.start(broker);
        }
        world.sleep(Duration::from_millis(value % 5_000)).await;
        let admin = Admin::new(&connect(&world, false).await);
        while !matches!(
            admin.restore_topic(TOPIC, None, None).await,
            Ok(_) | Err(ClientError::Rejected { code: ErrorCode::TopicAlreadyExists, .. })
        ) {
            world.sleep(PAUSE).await;
        }
        write(&world, !value).await;
    };
    let done = world.timeout(2 * DONE_WITHIN, restored).await;
    done.unwrap_or_else(|_late| panic!("the topic was not restored"));
    injector.recover_fully().await;
    let values = world.timeout(DONE_WITHIN, read(&world, 2 * RECORDS)).await;
    let values = values.unwrap_or_else(|_late| panic!("the restored topic lacks records"));
    assert_eq!(values, [[value; RECORDS as usize], [!value; RECORDS as usize]].concat());
}

async fn create(world: &World) {
    let topic = NewTopic::named(TOPIC).partitions(1).replication_factor(3);
    let topic = topic.config("min.insync.replicas", "2");
    let admin = Admin::new(&connect(world, false).await);
    while !matches!(
        admin.create_topic(&topic).await,
        // `TopicAlreadyExists` means that an earlier attempt succeeded but its response was lost.
        Ok(()) | Err(ClientError::Rejected { code: ErrorCode::TopicAlreadyExists, .. })
    ) {
        world.sleep(PAUSE).await;
    }
}

async fn delete(world: &World) {
    let admin = Admin::new(&connect(world, false).await);
    while !matches!(admin.delete_topic(TOPIC).await, Ok(()) | Err(ClientError::NoSuchTopic(_))) {
        world.sleep(PAUSE).await;
    }
}

async fn write(world: &World, value: u64) {
    let config = ProducerConfig { auto_create_topics: false, ..ProducerConfig::default() };
    let cluster = connect(world, false).await;
    let producer = Producer::new(&cluster, config).expect("the configuration is valid");
    for _ in 0..RECORDS {
        let bytes = value.to_be_bytes();
        let sent = producer.send(Record::to(TOPIC).partition(0).value(&bytes)).await;
        let receipt =
            sent.unwrap_or_else(|error| panic!("cannot produce to the new topic: {error}"));
        receipt.await.unwrap_or_else(|error| panic!("cannot produce to the new topic: {error}"));
    }
}

/// Reads the values of the first `count` records.
async fn read(world: &World, count: u64) -> Vec<u64> {
    let consumer = Consumer::new(&connect(world, false).await, ConsumerConfig::default());
    while consumer.assign_topic(TOPIC, Seek::Offset(0)).await.is_err() {
        world.sleep(PAUSE).await;
    }
    let mut values = Vec::new();
    while values.len() < count as usize {
        let polled = consumer.poll(Duration::from_secs(1)).await;
        let polled = polled.unwrap_or_else(|error| panic!("a new topic cannot be read: {error}"));
        for record in polled.iter().flat_map(client::Fetched::records) {
            let head = record.value.and_then(|it| it.first_chunk());
            values.push(head.map_or(0, |head| u64::from_be_bytes(*head)));
        }
    }
    values
}
