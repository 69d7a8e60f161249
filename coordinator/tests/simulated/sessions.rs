//! Broker sessions: a broker stays unfenced as long as it sends heartbeats.

use std::time::Duration;

use metadata::control::{Command, Mode, NewTopic, Reply};
use metadata::record::BrokerState;
use protocol::native::cluster::Heartbeat;
use protocol::{BrokerId, ErrorCode};
use runtime::{TaskClass, World};

use crate::broker::Asker;
use crate::quorum::{Quorum, machine, tell};
use crate::stories::feature;

/// A minimal broker that only registers and sends heartbeats.
async fn live(world: World, id: i32, coordinators: u32) {
    let mut asker = Asker::new(&world, coordinators);
    let mut epoch = asker.register(id, u8::try_from(id).unwrap()).await;
    loop {
        let beat = Heartbeat { broker: id, epoch, version: epoch, leaving: false };
        if asker.beat(beat).await == Err(Some(ErrorCode::StaleBrokerEpoch)) {
            epoch = asker.register(id, u8::try_from(id).unwrap()).await;
        }
        world.sleep(Duration::from_millis(500)).await;
    }
}

/// Waits until exactly the `wanted` brokers are serving.
async fn until_serving(asker: &mut Asker, wanted: &[i32]) {
    let mut image = metadata::Image::new();
    loop {
        asker.follow(&mut image, 100).await;
        let serving = image.brokers().filter(|it| it.state == BrokerState::Serving);
        if serving.map(|it| it.broker.get()).eq(wanted.iter().copied()) {
            return;
        }
    }
}

#[test]
fn a_broker_serves_while_it_is_heard_of() {
    tell(20, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut asker = Asker::new(&world, 3);
        let start = |id: i32| {
            let there = sim.world(machine(10 + id.unsigned_abs()));
            there.spawn(TaskClass::Serve, live(there.clone(), id, 3));
        };
        [1, 2, 3].into_iter().for_each(start);
        until_serving(&mut asker, &[1, 2, 3]).await;
        let topic = NewTopic {
            name: "t".to_owned(),
            partitions: 30,
            replication_factor: 3,
            ..NewTopic::default()
        };
        let request = Command::CreateTopics(vec![topic], Mode::Apply);
        let (Reply::CreateTopics(results), _) = asker.decide(request).await else { panic!() };
        assert!(results[0].is_ok(), "{results:?}");

        // Killing the process closes its connection, so it is fenced before the session expires.
        let since = world.now();
        sim.kill(machine(12));
        until_serving(&mut asker, &[1, 3]).await;
        let took = world.now().since(since);
        assert!(took < Duration::from_millis(900), "{took:?}");
        let mut image = metadata::Image::new();
        asker.follow(&mut image, 0).await;
        let topic = image.topic_by_name("t").unwrap();
        let gone = BrokerId::new(2).unwrap();
        assert!(topic.partitions.iter().all(|it| it.leader.is_some_and(|it| it != gone)));

        // The broker returns and is then isolated without its connection closing, so the full
        // session timeout applies.
        start(2);
        until_serving(&mut asker, &[1, 2, 3]).await;
        let since = world.now();
        quorum.cut(12, true);
        until_serving(&mut asker, &[1, 3]).await;
        let took = world.now().since(since);
        let session = Duration::from_secs(2);
        assert!(took > session / 2 && took < session * 3 / 2, "{took:?}");
        quorum.cut(12, false);
        until_serving(&mut asker, &[1, 2, 3]).await;
    });
}

#[test]
fn a_new_controller_fences_nobody_who_lives() {
    tell(21, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut asker = Asker::new(&world, 3);
        for id in [1, 2] {
            let there = sim.world(machine(10 + id));
            there.spawn(TaskClass::Serve, live(there.clone(), id.cast_signed(), 3));
        }
        until_serving(&mut asker, &[1, 2]).await;
        let mut image = metadata::Image::new();
        asker.follow(&mut image, 0).await;
        let version = image.version();
        for round in 0..4 {
            let leads = crate::stories::leader(&asker.quorum(Default::default()).await);
            quorum.crash(leads, round);
            asker.decide(feature("round", i16::try_from(round + 1).unwrap())).await;
            quorum.start(leads);
            world.sleep(Duration::from_secs(5)).await;
        }
        asker.follow(&mut image, 0).await;
        assert_eq!(image.version(), version.plus(4), "only the requested records were written");
    });
}

#[test]
fn a_broker_that_leaves_hands_over_and_an_old_one_is_refused() {
    tell(22, |sim, _world| async move {
        let quorum = Quorum::new(&sim, 1);
        quorum.start(1);
        let mut asker = Asker::new(&sim.world(machine(0)), 1);
        let other = sim.world(machine(11));
        other.spawn(TaskClass::Serve, live(other.clone(), 1, 1));
        until_serving(&mut asker, &[1]).await;
        let old = asker.register(5, 5).await;
        let beat = |epoch, version, leaving| Heartbeat { broker: 5, epoch, version, leaving };
        // The broker has not applied its own registration yet.
        let told = asker.beat(beat(old, old - 1, false)).await.unwrap();
        assert_eq!(told.state, BrokerState::Fenced);
        asker.world.sleep(Duration::from_millis(300)).await;
        let told = asker.beat(beat(old, old, false)).await.unwrap();
        assert_eq!(told.state, BrokerState::Fenced);
        asker.world.sleep(Duration::from_millis(300)).await;
        let told = asker.beat(beat(old, old, true)).await.unwrap();
        assert_eq!((told.state, told.controller_epoch > 0), (BrokerState::Serving, true));
        asker.world.sleep(Duration::from_millis(300)).await;
        let told = asker.beat(beat(old, old, true)).await.unwrap();
        assert_eq!(told.state, BrokerState::Leaving);

        // Another machine registers with the same broker ID while this one is alive.
        let stranger = asker.try_register(5, 77).await.unwrap_err();
        assert_eq!(stranger.code, ErrorCode::DuplicateBrokerRegistration);
        let new = asker.register(5, 5).await;
        asker.beat(beat(new, 0, false)).await.unwrap();
        let stranger = asker.try_register(5, 77).await.unwrap_err();
        assert!(stranger.message.contains("is alive"), "{stranger}: it does not serve yet");
        asker.world.sleep(Duration::from_secs(3)).await;
        let other = asker.try_register(5, 77).await.unwrap();
        assert!(other > new);
        assert!(new > old);
        let refused = asker.beat(beat(old, other, false)).await;
        assert_eq!(refused, Err(Some(ErrorCode::StaleBrokerEpoch)));
    });
}

#[test]
fn the_only_broker_is_never_given_up_but_its_disk_can_be_replaced() {
    tell(24, |sim, world| async move {
        let quorum = Quorum::new(&sim, 1);
        quorum.start(1);
        let mut asker = Asker::new(&sim.world(machine(0)), 1);
        let first = asker.register(5, 5).await;
        let beat = Heartbeat { broker: 5, epoch: first, version: first, leaving: false };
        assert_eq!(asker.beat(beat).await.unwrap().state, BrokerState::Serving);
        let refused = asker.try_register(5, 77).await.unwrap_err();
        assert_eq!(refused.code, ErrorCode::DuplicateBrokerRegistration);
        world.sleep(Duration::from_secs(60)).await;
        until_serving(&mut asker, &[5]).await;
        assert!(asker.try_register(5, 77).await.unwrap() > first);
        until_serving(&mut asker, &[5]).await;
    });
}

#[test]
fn the_last_coordinator_stops_although_it_can_decide_nothing_any_more() {
    tell(23, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut asker = Asker::new(&world, 3);
        let there = sim.world(machine(11));
        there.spawn(TaskClass::Serve, live(there.clone(), 1, 3));
        until_serving(&mut asker, &[1]).await;
        let leads = crate::stories::leader(&asker.quorum(Default::default()).await);
        (1..=3).filter(|id| *id != leads).for_each(|id| quorum.kill(id));
        sim.kill(machine(11));
        // The broker must be fenced, but there is no majority to commit that.
        world.sleep(Duration::from_millis(700)).await;
        sim.stop(machine(leads));
        world.sleep(Duration::from_secs(5)).await;
        assert_eq!(quorum.ended(leads), Some(Ok(())));
    });
}
