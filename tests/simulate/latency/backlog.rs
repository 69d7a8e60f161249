//! Neither one partition nor a client may hold up a follower's replication of other partitions.

use client::{Acks, ConfigChange, Producer, ProducerConfig, Record};
use runtime::sim::LinkFaults;

use super::*;

const VALUE_BYTES: usize = 900_000;

#[test]
fn a_partition_is_replicated_while_another_has_a_backlog() {
    run(Setup { brokers: 2, replicas: 2, ..SINGLE }, async |fixture| {
        let view = fixture.admin().describe_topic(TOPIC).await.unwrap();
        let other = view.partitions[1..].iter().find(|it| it.leader == Some(fixture.leader));
        let slow = LinkFaults {
            delay: Latency { min: ms(20), ..Latency::NONE },
            split: 0.0,
            ..LinkFaults::default()
        };
        fixture.sim.net().set_link(machine(fixture.leader), machine(3 - fixture.leader), slow);
        let config = ProducerConfig { acks: Acks::Leader, idempotent: false, ..Default::default() };
        let (producer, value) =
            (Producer::new(&fixture.cluster, config).unwrap(), vec![0; VALUE_BYTES]);
        for _ in 0..200 {
            producer
                .send(Record::to(TOPIC).partition(0).value(&value))
                .await
                .unwrap()
                .await
                .unwrap();
        }
        let mut connection = fixture.connect("app").await;
        let beside = connection.call(&produce(TOPIC, other.unwrap().index, VALUE_BYTES)).await;
        let behind = connection.call(&produce(TOPIC, 0, 100)).await;
        assert!(beside < behind, "{beside} ms beside the backlog, then {behind} ms behind it");
    });
}

#[test]
fn a_batch_that_is_too_large_to_replicate_stops_only_its_partition() {
    run(Setup { brokers: 2, replicas: 2, ..SINGLE }, async |fixture| {
        let (admin, leader) = (fixture.admin(), fixture.leader);
        let assign = async |replicas: &[i32]| {
            admin.reassign(&[((TOPIC.to_owned(), 0), Some(replicas.to_vec()))]).await.unwrap();
            fixture.world.sleep(ms(1000)).await;
        };
        let limit = ConfigChange::Set("max.message.bytes".into(), "20000000".into());
        admin.alter_configs(TOPIC, &[limit]).await.unwrap();
        // Only a partition with one replica accepts such a batch.
        assign(&[leader]).await;
        let mut connection = fixture.connect("app").await;
        connection.call(&produce(TOPIC, 0, protocol::native::FRAME_BYTES_MAX)).await;
        assign(&[leader, 3 - leader]).await;

        let view = admin.describe_topic(TOPIC).await.unwrap();
        let other = view.partitions[1..].iter().find(|it| it.leader == Some(leader)).unwrap().index;
        for _ in 0..100 {
            let took_ms = connection.call(&produce(TOPIC, other, 100)).await;
            assert!(took_ms < 50.0, "{took_ms} ms");
            fixture.world.sleep(ms(100)).await;
        }
        let view = admin.describe_topic(TOPIC).await.unwrap();
        assert_eq!([0, other].map(|it| view.partition(it).unwrap().in_sync.len()), [1, 2]);
    });
}

#[test]
fn a_follower_does_not_wait_for_the_request_memory_that_clients_hold() {
    let configure = |config: &mut BrokerConfig| config.limits.request_memory_bytes = 200_000;
    run(Setup { brokers: 2, replicas: 2, configure, ..SINGLE }, async |fixture| {
        // The follower's request for all these partitions is large enough to need such memory.
        let wide = NewTopic::named("wide").partitions(3_000).replication_factor(2);
        fixture.admin().create_topic(&wide).await.unwrap();
        fixture.world.sleep(ms(5000)).await;
        let mut holder = fixture.connect("holder").await;
        let frame = holder.frame(&produce(TOPIC, 0, 190_000));
        holder.sender.send_all(&frame[..1000]).await.unwrap();
        fixture.world.sleep(ms(1)).await;
        fixture.sim.net().reset(machine(1), machine(2));
        let took_ms = fixture.connect("app").await.call(&produce(TOPIC, 0, 100)).await;
        assert!(took_ms < 2_000.0, "{took_ms} ms");
    });
}
