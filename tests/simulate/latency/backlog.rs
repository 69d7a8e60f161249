//! A partition whose follower is far behind must not delay the other partitions of that follower.

use client::{Acks, Producer, ProducerConfig, Record};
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
