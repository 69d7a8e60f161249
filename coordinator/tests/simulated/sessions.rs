//! Broker sessions: a broker stays unfenced as long as it sends heartbeats.

use std::time::Duration;

use metadata::control::{Command, Mode, NewTopic, Reply};
use metadata::record::BrokerState;
use protocol::native::cluster::Heartbeat;
use protocol::{BrokerId, ErrorCode};
use runtime::{TaskClass, World};

use crate::broker::ControllerClient;
use crate::quorum::{Quorum, machine, run_scenario};
use crate::scenarios::feature;

/// A minimal broker that only registers and sends heartbeats.
async fn run_broker(world: World, id: i32, coordinators: u32) {
    let mut client = ControllerClient::new(&world, coordinators);
    let mut epoch = client.register(id, u8::try_from(id).unwrap()).await;
    loop {
        let beat = Heartbeat { broker: id, epoch, version: epoch, leaving: false };
        if client.heartbeat(beat).await == Err(Some(ErrorCode::StaleBrokerEpoch)) {
            epoch = client.register(id, u8::try_from(id).unwrap()).await;
        }
        world.sleep(Duration::from_millis(500)).await;
    }
}

/// Waits until exactly the `wanted` brokers are serving.
async fn until_serving(client: &mut ControllerClient, wanted: &[i32]) {
    let mut image = metadata::Image::new();
    loop {
        client.follow(&mut image, 100).await;
        let serving = image.brokers().filter(|it| it.state == BrokerState::Serving);
        if serving.map(|it| it.broker.get()).eq(wanted.iter().copied()) {
            return;
        }
    }
}

#[test]
fn broker_is_fenced_when_its_heartbeats_stop() {
    run_scenario(20, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut client = ControllerClient::new(&world, 3);
        let start = |id: i32| {
            let there = sim.world(machine(10 + id.unsigned_abs()));
            there.spawn(TaskClass::Serve, run_broker(there.clone(), id, 3));
        };
        [1, 2, 3].into_iter().for_each(start);
        until_serving(&mut client, &[1, 2, 3]).await;
        let topic = NewTopic {
            name: "t".to_owned(),
            partitions: 30,
            replication_factor: 3,
            ..NewTopic::default()
        };
        let request = Command::CreateTopics(vec![topic], Mode::Apply);
        let (Reply::CreateTopics(results), _) = client.decide(request).await else { panic!() };
        assert!(results[0].is_ok(), "{results:?}");

        // Killing the process closes its connection, so it is fenced before the session expires.
        let since = world.now();
        sim.kill(machine(12));
        until_serving(&mut client, &[1, 3]).await;
        let took = world.now().since(since);
        assert!(took < Duration::from_millis(900), "{took:?}");
        let mut image = metadata::Image::new();
        client.follow(&mut image, 0).await;
        let topic = image.topic_by_name("t").unwrap();
        let gone = BrokerId::new(2).unwrap();
        assert!(topic.partitions.iter().all(|it| it.leader.is_some_and(|it| it != gone)));

        // The broker returns and is then isolated without its connection closing, so the full
        // session timeout applies.
        start(2);
        until_serving(&mut client, &[1, 2, 3]).await;
        let since = world.now();
        quorum.isolate(12, true);
        until_serving(&mut client, &[1, 3]).await;
        let took = world.now().since(since);
        let session = Duration::from_secs(2);
        assert!(took > session / 2 && took < session * 3 / 2, "{took:?}");
        quorum.isolate(12, false);
        until_serving(&mut client, &[1, 2, 3]).await;
    });
}

#[test]
fn first_broker_has_time_for_its_first_heartbeat() {
    run_scenario(23, |sim, world| async move {
        let quorum = Quorum::new(&sim, 1);
        quorum.start(1);
        let mut client = ControllerClient::new(&world, 1);
        // A new controller fences no broker for one session timeout. Wait until that has passed.
        world.sleep(Duration::from_secs(30)).await;
        client.register(1, 1).await;
        client.register(2, 2).await;
        let mut image = metadata::Image::new();
        for (seconds, expected) in [(5, BrokerState::Serving), (6, BrokerState::Fenced)] {
            world.sleep(Duration::from_secs(seconds)).await;
            client.follow(&mut image, 0).await;
            assert_eq!(image.broker(BrokerId::new(1).unwrap()).unwrap().state, expected);
        }
    });
}

#[test]
fn controller_failover_does_not_fence_live_brokers() {
    run_scenario(21, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut client = ControllerClient::new(&world, 3);
        for id in [1, 2] {
            let there = sim.world(machine(10 + id));
            there.spawn(TaskClass::Serve, run_broker(there.clone(), id.cast_signed(), 3));
        }
        until_serving(&mut client, &[1, 2]).await;
        let mut image = metadata::Image::new();
        client.follow(&mut image, 0).await;
        let version = image.version();
        for round in 0..4 {
            let leads = crate::scenarios::leader(&client.quorum(Default::default()).await);
            quorum.crash(leads, round);
            client.decide(feature("round", i16::try_from(round + 1).unwrap())).await;
            quorum.start(leads);
            world.sleep(Duration::from_secs(5)).await;
        }
        client.follow(&mut image, 0).await;
        assert_eq!(image.version(), version.plus(4), "only the requested records were written");
    });
}

#[test]
fn controller_that_was_paused_fences_only_dead_brokers() {
    run_scenario(25, |sim, world| async move {
        let quorum = Quorum::new(&sim, 1);
        quorum.start(1);
        let mut client = ControllerClient::new(&world, 1);
        for id in [1, 2, 3] {
            let there = sim.world(machine(10 + id));
            there.spawn(TaskClass::Serve, run_broker(there.clone(), id.cast_signed(), 1));
        }
        until_serving(&mut client, &[1, 2, 3]).await;
        let mut image = metadata::Image::new();
        client.follow(&mut image, 0).await;
        let version = image.version();
        sim.kill(machine(13));
        for seconds in [3, 6, 20] {
            sim.set_paused(machine(1), true);
            world.sleep(Duration::from_secs(seconds)).await;
            sim.set_paused(machine(1), false);
            world.sleep(Duration::from_secs(3)).await;
        }
        until_serving(&mut client, &[1, 2]).await;
        client.follow(&mut image, 0).await;
        assert_eq!(image.version(), version.plus(1), "only the dead broker changed its state");
    });
}

#[test]
fn broker_state_transitions_and_stale_or_duplicate_registrations() {
    run_scenario(22, |sim, _world| async move {
        let quorum = Quorum::new(&sim, 1);
        quorum.start(1);
        let mut client = ControllerClient::new(&sim.world(machine(0)), 1);
        let other = sim.world(machine(11));
        other.spawn(TaskClass::Serve, run_broker(other.clone(), 1, 1));
        until_serving(&mut client, &[1]).await;
        let old = client.register(5, 5).await;
        let beat = |epoch, version, leaving| Heartbeat { broker: 5, epoch, version, leaving };
        // The broker has not applied its own registration yet.
        let response = client.heartbeat(beat(old, old - 1, false)).await.unwrap();
        assert_eq!(response.state, BrokerState::Fenced);
        client.world.sleep(Duration::from_millis(300)).await;
        let response = client.heartbeat(beat(old, old, false)).await.unwrap();
        assert_eq!(response.state, BrokerState::Fenced);
        client.world.sleep(Duration::from_millis(300)).await;
        let response = client.heartbeat(beat(old, old, true)).await.unwrap();
        assert_eq!((response.state, response.controller_epoch > 0), (BrokerState::Serving, true));
        client.world.sleep(Duration::from_millis(300)).await;
        let response = client.heartbeat(beat(old, old, true)).await.unwrap();
        assert_eq!(response.state, BrokerState::Leaving);

        // Another machine registers with the same broker ID while this one is alive.
        let duplicate = client.try_register(5, 77).await.unwrap_err();
        assert_eq!(duplicate.code, ErrorCode::DuplicateBrokerRegistration);
        let new = client.register(5, 5).await;
        client.heartbeat(beat(new, 0, false)).await.unwrap();
        let duplicate = client.try_register(5, 77).await.unwrap_err();
        assert!(duplicate.message.contains("is alive"), "{duplicate}: it does not serve yet");
        client.world.sleep(Duration::from_secs(3)).await;
        let other = client.try_register(5, 77).await.unwrap();
        assert!(other > new);
        assert!(new > old);
        let rejected = client.heartbeat(beat(old, other, false)).await;
        assert_eq!(rejected, Err(Some(ErrorCode::StaleBrokerEpoch)));
    });
}

#[test]
fn sole_broker_is_not_fenced_until_another_directory_registers() {
    run_scenario(24, |sim, world| async move {
        let quorum = Quorum::new(&sim, 1);
        quorum.start(1);
        let mut client = ControllerClient::new(&sim.world(machine(0)), 1);
        let first = client.register(5, 5).await;
        let beat = Heartbeat { broker: 5, epoch: first, version: first, leaving: false };
        assert_eq!(client.heartbeat(beat).await.unwrap().state, BrokerState::Serving);
        let rejected = client.try_register(5, 77).await.unwrap_err();
        assert_eq!(rejected.code, ErrorCode::DuplicateBrokerRegistration);
        world.sleep(Duration::from_secs(60)).await;
        until_serving(&mut client, &[5]).await;
        assert!(client.try_register(5, 77).await.unwrap() > first);
        until_serving(&mut client, &[5]).await;
    });
}

#[test]
fn controller_without_a_majority_still_shuts_down() {
    run_scenario(23, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut client = ControllerClient::new(&world, 3);
        let there = sim.world(machine(11));
        there.spawn(TaskClass::Serve, run_broker(there.clone(), 1, 3));
        until_serving(&mut client, &[1]).await;
        let leads = crate::scenarios::leader(&client.quorum(Default::default()).await);
        (1..=3).filter(|id| *id != leads).for_each(|id| quorum.kill(id));
        sim.kill(machine(11));
        // The broker must be fenced, but there is no majority to commit that.
        world.sleep(Duration::from_millis(700)).await;
        sim.stop(machine(leads));
        world.sleep(Duration::from_secs(5)).await;
        assert_eq!(quorum.ended(leads), Some(Ok(())));
    });
}
