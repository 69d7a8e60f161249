//! The balancer's records, together with operators' commands and quorum recoveries.

use metadata::balancer::{BalancerCommand, BalancerMove};
use metadata::recovery::{first_image, missing_brokers};

use super::*;

/// An upgraded cluster of three brokers with one partition on broker 1.
fn upgraded() -> (Cluster, TopicPartition) {
    let mut cluster = Cluster::of(3);
    cluster.run(Command::SetFeature(FORMATS.into(), BALANCER));
    let topic = cluster.create(manually_assigned("t", &[(0, &[1])])).unwrap().id;
    (cluster, TopicPartition { topic, index: Default::default() })
}

#[test]
fn an_operator_overrides_a_plan_and_the_state_survives_a_snapshot() {
    let (mut cluster, partition) = upgraded();
    let details =
        BalancerMove { goal: "disk".into(), reason: "full".into(), bytes: 1, started_ms: 2 };
    let action = BalancerAction { partition, target: Some(vec![broker(2)]), details };
    let planned = cluster.image.clone();
    assert!(planned.balancer().is_upgraded && planned.balancer().is_pinned(partition));
    for command in [
        Command::Balancer(BalancerCommand::Pause { cancel: false }),
        Command::Reassign(vec![Reassignment { partition, target: Some(vec![broker(3)]) }]),
        Command::Balancer(BalancerCommand::Maintenance(broker(3), 1_000)),
    ] {
        cluster.image = planned.clone();
        cluster.run(command);
        assert_eq!(
            cluster.controller.balance(&mut vec![action.clone()], &[], &planned, &cluster.image),
            []
        );
    }
    let records =
        cluster.controller.balance(&mut vec![action], &[], &cluster.image, &cluster.image);
    cluster.image.apply_all(&records).unwrap();
    assert!(cluster.image.balancer().move_of(partition).is_some());
    let decoded = Vec::from_iter(
        cluster.image.snapshot().iter().map(|it| Record::decode(&it.to_bytes()).unwrap()),
    );
    assert_eq!(Image::restore(cluster.image.version(), &decoded).unwrap(), cluster.image);

    let id = cluster.create(named("new", 6, 2)).unwrap().id;
    assert!(
        cluster
            .image
            .topic(id)
            .unwrap()
            .partitions
            .iter()
            .all(|it| !it.replicas.contains(&broker(3)))
    );
    cluster.image.apply(&Record::TopicDeleted { topic: partition.topic }).unwrap();
    assert_eq!(
        cluster.image.balancer().pinned().count() + cluster.image.balancer().moves().count(),
        0
    );
}

#[test]
fn a_recovery_waits_for_a_newer_broker_but_neither_waits_for_nor_trusts_a_lost_one() {
    let (mut cluster, partition) = upgraded();
    let (version, records) = first_image(&cluster.image, 1, &[broker(3)]).unwrap();
    cluster.image = Image::restore(version, &records).unwrap();
    for id in [3, 4] {
        cluster.run(Command::RecoverBroker(registration(id)));
        cluster.run(Command::RecoverReplicas(broker(id), vec![partition]));
    }
    assert_eq!(Vec::from_iter(missing_brokers(&cluster.image)), [1, 2, 4].map(broker));
    assert_eq!(
        *cluster.image.partition(partition.topic, partition.index).unwrap().replicas,
        [1, 4].map(broker)
    );
}

#[test]
fn partitions_that_a_partly_committed_command_missed_are_updated_later() {
    let mut cluster = Cluster::with(3, &[1, 2, 3], "2");
    assert_eq!(cluster.controller.complete_partitions(&cluster.image), []);
    let epoch = cluster.image.broker(broker(1)).unwrap().epoch;
    let fence = Command::SetBrokerState { broker: broker(1), epoch, state: BrokerState::Fenced };
    let records = cluster.controller.step(fence, &cluster.image, 0).records;
    cluster.image.apply_all(&records[..1]).unwrap();
    assert_eq!(cluster.summary(), "1@0 [1 2 3] ()");
    cluster.image.apply_all(&cluster.controller.complete_partitions(&cluster.image)).unwrap();
    assert_eq!(cluster.summary(), "2@1 [2 3] ()");
}

fn recover(cluster: &mut Cluster, generation: u32) {
    let (version, records) = first_image(&cluster.image, generation, &[]).unwrap();
    cluster.image = Image::restore(version, &records).unwrap();
    cluster.image = Image::restore(version, &cluster.image.snapshot()).unwrap();
}

#[test]
fn a_broker_that_joined_empty_does_not_end_the_wait_after_a_repeated_recovery() {
    let (mut cluster, _) = upgraded();
    let register = |cluster: &mut Cluster, id, epoch| {
        let record = BrokerRecord { epoch, ..registration(id) };
        cluster.run(Command::RegisterBroker(Registration { broker: record, lost: Lost::Nothing }));
        cluster.image.broker(broker(id)).unwrap().epoch
    };
    let mut epoch = 0;
    for generation in 1..=3 {
        recover(&mut cluster, generation);
        epoch = register(&mut cluster, 1, epoch);
        assert!(cluster.image.balancer().awaits_survivor, "generation {generation}");
    }
    let backup = cluster.image.clone();
    let later = register(&mut cluster, 2, 5);
    assert!(!cluster.image.balancer().awaits_survivor);
    let current = std::mem::replace(&mut cluster.image, backup);
    recover(&mut cluster, 4);
    register(&mut cluster, 2, later);
    assert!(!cluster.image.balancer().awaits_survivor, "the backup knows its directory");
    cluster.image = current;
    // Broker 1 may have received records since.
    recover(&mut cluster, 4);
    register(&mut cluster, 1, epoch);
    assert!(!cluster.image.balancer().awaits_survivor);
}

#[test]
fn a_later_recovery_forgets_the_lost_brokers_and_waits_for_one_with_data() {
    let (mut cluster, _) = upgraded();
    for (generation, lost) in [(1, &[broker(3)][..]), (2, &[])] {
        let (version, records) = first_image(&cluster.image, generation, lost).unwrap();
        cluster.image = Image::restore(version, &records).unwrap();
    }
    assert!(cluster.image.balancer().lost.is_empty());
    for (id, epoch) in [(1, 0), (2, 5)] {
        assert!(cluster.image.balancer().awaits_survivor);
        let broker = BrokerRecord { epoch, ..registration(id) };
        cluster.run(Command::RegisterBroker(Registration { broker, lost: Lost::Nothing }));
    }
    assert!(!cluster.image.balancer().awaits_survivor);
}
