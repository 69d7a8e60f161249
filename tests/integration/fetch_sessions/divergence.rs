//! A fetch reports where the client's log diverges from the broker's (KIP-595).

use protocol::ErrorCode;
use tests::wire::Wire;

use super::replicas::{RACKS, create_topic, move_leaders, start_cluster};
use super::{BY_ID, BY_NAME, Key, LONG_WAIT_MS, Response, Returned, Session, produce};
use crate::fixture::{end_cluster, is_apache_kafka};
use crate::wait::until;
use crate::wire::Client;

const KEY: Key = ("t", 0);

/// Returns the first result that is not NOT_LEADER_OR_FOLLOWER. A broker returns that error while
/// it lacks recent contact with the controller or the leader, which a slow machine can cause.
fn once_role_is_confirmed(mut fetch: impl FnMut() -> Response) -> Returned {
    let mut result = None;
    until("the broker's role is confirmed", || {
        result.insert(fetch().partitions[&KEY].clone()).error != ErrorCode::NotLeaderOrFollower
    });
    result.unwrap()
}

#[test]
fn leader_and_follower_report_a_diverging_epoch_at_once() {
    if is_apache_kafka() {
        return;
    }
    let cluster = start_cluster("diverging", 2, "");
    create_topic(&cluster, 1);
    let write_two_records = || {
        let layout = cluster.layout().unwrap();
        let partition = layout.iter().find(|it| it.topic == "t").unwrap();
        let leader = partition.leader as usize - 1;
        let mut wire = Wire::connect(cluster.brokers[leader].plan.kafka).unwrap();
        (0..2).for_each(|_| produce(&mut wire, KEY, 10));
        (leader, partition.leader_epoch as i32)
    };
    let (_, old) = write_two_records();
    move_leaders(&cluster);
    move_leaders(&cluster);
    let (leader, new) = write_two_records();
    assert!(new > old + 1, "an epoch without records lies between {old} and {new}");

    for (broker, version) in [(leader, BY_NAME), (leader, BY_ID), (1 - leader, BY_ID)] {
        let mut session =
            Session::new(Client::connect(cluster.brokers[broker].plan.kafka), version);
        session.request.rack_id = RACKS[broker];
        until("the broker serves the last record", || {
            session.sessionless(&[(KEY, 3)]).with_records() == [KEY]
        });
        // The session is idle at the end of the log when the first last fetched epoch arrives.
        session.fetch(&[(KEY, 4)], &[]);
        session.request.max_wait_ms = LONG_WAIT_MS;
        for (epoch, offset) in [(old, 4), (old, 3), (old, 9), (old + 1, 2)] {
            session.last_fetched_epoch = epoch;
            let listed = [(KEY, offset)];
            for it in [
                once_role_is_confirmed(|| session.sessionless(&listed)),
                once_role_is_confirmed(|| session.fetch(&listed, &[])),
                once_role_is_confirmed(|| session.fetch(&[], &[])),
            ] {
                let found = (it.error, it.diverging, it.records.len(), it.offsets[2]);
                assert_eq!(found, (ErrorCode::None, Some((old, 2)), 0, 0), "{epoch} at {offset}");
            }
        }
        for (epoch, offset) in [(old, 2), (new, 3)] {
            session.last_fetched_epoch = epoch;
            let it = once_role_is_confirmed(|| session.fetch(&[(KEY, offset)], &[]));
            assert!(!it.records.is_empty(), "{it:?}");
        }
        // A follower cannot tell these cases from its own lag, and leaves them to the leader.
        let cases =
            [(new, ErrorCode::None, Some((new, 4))), (new + 1, ErrorCode::OffsetOutOfRange, None)];
        for (epoch, error, diverging) in cases {
            session.last_fetched_epoch = epoch;
            let mut fetch = || session.fetch(&[(KEY, 5)], &[]);
            let (it, expected) = match broker == leader {
                true => (once_role_is_confirmed(fetch), (error, diverging)),
                false => (fetch().partitions[&KEY].clone(), (ErrorCode::NotLeaderOrFollower, None)),
            };
            assert_eq!((it.error, it.diverging), expected);
        }
    }
    end_cluster(cluster);
}
