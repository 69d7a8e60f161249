//! Share groups after an unclean election, which gives the offsets of lost records to new ones.

use tests::cluster::Cluster;
use tests::layout::Partition;

use super::outages::{SETTINGS, configured, connect, member};
use super::*;
use crate::fixture::end_cluster;
use crate::lookup;

/// Three brokers. The second leads `t` with records 0 to 19, and the third stopped after record 9.
/// The group's only member has accepted them all.
fn with_lagging_replica(name: &str, config: &str) -> Option<(Cluster, Member)> {
    let (mut cluster, [mut client, _]) = configured(3, name, "", config)?;
    let place = |it: &Partition| if it.topic == "t" { vec![2, 3] } else { vec![1] };
    crate::replicas::run(&cluster, "topic alter t -smin.insync.replicas=1");
    crate::replicas::run(&cluster, "topic alter t -sunclean.leader.election.enable=true");
    cluster.prefer(TIMEOUT, place).unwrap();
    set(&mut client, &[("share.auto.offset.reset", "earliest")]);
    let (mut old, mut one) = (connect(&cluster, 1), member(&cluster, 1, "one"));
    produce(&mut old, 10);
    assert_eq!(one.wait_for_some(100), [(0, 9, 1)]);
    cluster.brokers[2].stop().unwrap();
    produce(&mut old, 10);
    assert_eq!(one.wait_for_some(100), [(10, 19, 1)]);
    assert_eq!(one.acknowledge(&[(0, 19, ACCEPT)]), ErrorCode::None);
    Some((cluster, one))
}

/// Stops the leader of `t` and starts its other replica, at index `at`, which then leads.
fn elect_uncleanly(cluster: &mut Cluster, at: usize) {
    cluster.brokers[3 - at].kill().unwrap();
    cluster.brokers[at].start().unwrap();
    let id = i64::try_from(at).unwrap() + 1;
    cluster.await_layout(TIMEOUT, |it| it.topic != "t" || it.leader == id).unwrap();
}

#[test]
fn records_that_replace_accepted_or_skipped_ones_after_an_unclean_election_are_delivered() {
    for (name, is_reset) in [("share-unclean", false), ("share-unclean-reset", true)] {
        let Some((mut cluster, mut one)) = with_lagging_replica(name, SETTINGS) else { return };
        if is_reset {
            one.client = connect(&cluster, 0);
            offsets::leave_group(&mut one);
            assert_eq!(offsets::alter_start_offset(&mut one.client, 18), ErrorCode::None);
        }
        elect_uncleanly(&mut cluster, 2);
        produce(&mut connect(&cluster, 2), 15);
        assert_eq!(member(&cluster, 2, "two").wait_for_some(100), [(10, 24, 1)], "{name}");
        cluster.brokers[1].start().unwrap();
        end_cluster(cluster);
    }
}

#[test]
fn records_that_replace_accepted_ones_are_delivered_from_the_remote_tier() {
    let store = tempfile::TempDir::new_in(tests::paths::target()).unwrap();
    let url = format!("file://{}", store.path().display());
    let config = format!("object-storage = \"{url}\"\n{SETTINGS}{}", lookup::FAST_TIERING);
    let Some((mut cluster, _)) = with_lagging_replica("share-unclean-tiered", &config) else {
        return;
    };
    elect_uncleanly(&mut cluster, 2);
    produce(&mut connect(&cluster, 2), 15);
    cluster.corelog(&[&["topic", "alter", "t"][..], &lookup::REMOTE_ONLY].concat()).unwrap();
    lookup::await_local_start(&mut connect(&cluster, 2), 25);
    assert_eq!(member(&cluster, 2, "two").wait_for_some(100), [(10, 24, 1)]);
    cluster.brokers[1].start().unwrap();
    end_cluster(cluster);
}

#[test]
fn no_record_is_skipped_after_two_replicas_have_led_in_turns() {
    let Some((mut cluster, _)) = with_lagging_replica("share-unclean-turns", SETTINGS) else {
        return;
    };
    elect_uncleanly(&mut cluster, 2);
    produce(&mut connect(&cluster, 2), 15);
    elect_uncleanly(&mut cluster, 1);
    produce(&mut connect(&cluster, 1), 1);
    let mut two = member(&cluster, 1, "two");
    assert_eq!(two.wait_for_some(100), [(20, 20, 1)]);
    assert_eq!(two.acknowledge(&[(20, 20, ACCEPT)]), ErrorCode::None);
    elect_uncleanly(&mut cluster, 2);
    assert_eq!(member(&cluster, 2, "three").wait_for_some(100), [(10, 24, 1)]);
    cluster.brokers[1].start().unwrap();
    end_cluster(cluster);
}
