//! Scenario tests for quorum behavior.

use std::time::Duration;

use metadata::Image;
use metadata::control::{Command, Reply};
use protocol::native::quorum::QuorumRequest;
use runtime::World;

use crate::broker::{ControllerClient, NodeStatus};
use crate::quorum::{Quorum, address, machine, run_scenario};

pub(crate) fn feature(name: &str, level: i16) -> Command {
    Command::SetFeature(name.to_owned(), level)
}

/// The ID of the leader.
pub(crate) fn leader(members: &[NodeStatus]) -> u32 {
    members.iter().find(|it| it.leads).unwrap().id
}

/// Waits until exactly these coordinators are voters and all of them have caught up.
pub(crate) async fn until_voters(
    client: &mut ControllerClient,
    numbers: &[u32],
) -> Vec<NodeStatus> {
    loop {
        let members = client.quorum(QuorumRequest::default()).await;
        let mut caught_up: Vec<u32> =
            members.iter().filter(|it| it.votes && it.caught_up).map(|it| it.id).collect();
        caught_up.sort_unstable();
        if caught_up == numbers && members.len() == numbers.len() {
            return members;
        }
        client.world.sleep(Duration::from_millis(50)).await;
    }
}

/// The metadata that a new broker would fetch.
pub(crate) async fn image(world: &World, coordinators: u32) -> Image {
    let (mut client, mut image) = (ControllerClient::new(world, coordinators), Image::new());
    client.follow_all(&mut image, |_, _| {}).await;
    image
}

fn seconds(world: &World) -> f64 {
    world.now().get() as f64 / 1e9
}

#[test]
fn three_coordinators_form_a_cluster_and_commit() {
    run_scenario(1, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut client = ControllerClient::new(&world, 3);
        let (reply, version) = client.decide(feature("test", 3)).await;
        assert_eq!(reply, Reply::Noted);
        let image = image(&world, 3).await;
        assert_eq!((image.version(), image.feature("test")), (version, Some(3)));
        let members = until_voters(&mut client, &[1, 2, 3]).await;
        assert_eq!(members.iter().filter(|it| it.leads).count(), 1, "{members:?}");
        assert!(seconds(&world) < 5.0, "{} s", seconds(&world));
    });
}

#[test]
fn single_node_quorum_keeps_committed_records_across_a_crash() {
    run_scenario(2, |sim, world| async move {
        let quorum = Quorum::new(&sim, 1);
        quorum.start(1);
        let mut client = ControllerClient::new(&world, 1);
        for level in 1..=50 {
            client.decide(feature("test", level)).await;
        }
        quorum.crash(1, 7);
        quorum.start(1);
        client.decide(feature("other", 1)).await;
        let image = image(&world, 1).await;
        assert_eq!((image.feature("test"), image.version().get()), (Some(50), 52));
    });
}

#[test]
fn cluster_is_not_created_until_all_initial_voters_are_up() {
    run_scenario(3, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start(1);
        quorum.start(2);
        let mut client = ControllerClient::new(&world, 3);
        for _ in 0..100 {
            assert_eq!(client.try_decide(&feature("test", 1)).await, None);
            world.sleep(Duration::from_millis(50)).await;
        }
        quorum.start(3);
        client.decide(feature("test", 1)).await;
    });
}

#[test]
fn new_controller_is_elected_when_the_controller_dies() {
    run_scenario(4, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut client = ControllerClient::new(&world, 3);
        for round in 1..=6 {
            client.decide(feature("round", round)).await;
            let first = leader(&until_voters(&mut client, &[1, 2, 3]).await);
            quorum.kill(first);
            let since = world.now();
            client.decide(feature("after", round)).await;
            let took = world.now().since(since);
            assert!(took < Duration::from_millis(3_500), "round {round}: {took:?}");
            assert_ne!(leader(&client.quorum(QuorumRequest::default()).await), first);
            quorum.start(first);
        }
        let image = image(&world, 3).await;
        assert_eq!((image.feature("round"), image.feature("after")), (Some(6), Some(6)));
    });
}

#[test]
fn stopping_controller_transfers_leadership_first() {
    run_scenario(5, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut client = ControllerClient::new(&world, 3);
        client.decide(feature("test", 1)).await;
        let first = leader(&until_voters(&mut client, &[1, 2, 3]).await);
        let since = world.now();
        sim.stop(machine(first));
        client.decide(feature("test", 2)).await;
        let took = world.now().since(since);
        assert!(
            took < Duration::from_millis(600),
            "no election timeout should be needed: {took:?}"
        );
        world.sleep(Duration::from_secs(2)).await;
        assert_eq!(quorum.ended(first), Some(Ok(())));
    });
}

#[test]
fn isolated_leader_catches_up_after_reconnecting() {
    run_scenario(6, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut client = ControllerClient::new(&world, 3);
        client.decide(feature("test", 1)).await;
        let first = leader(&until_voters(&mut client, &[1, 2, 3]).await);
        quorum.isolate(first, true);
        // Fall behind by more than one snapshot.
        for level in 2..=100 {
            client.decide(feature("test", level)).await;
        }
        quorum.isolate(first, false);
        let others: Vec<u32> = (1..=3).filter(|id| *id != first).collect();
        world.sleep(Duration::from_secs(2)).await;
        // After this kill, a majority requires the vote of the formerly isolated node.
        quorum.kill(others[0]);
        client.decide(feature("last", 1)).await;
        assert_eq!(image(&world, 3).await.feature("test"), Some(100));
    });
}

#[test]
fn replaced_disk_catches_up_and_votes_again() {
    run_scenario(7, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut client = ControllerClient::new(&world, 3);
        for round in 1..=3_u32 {
            for level in 1..=30 {
                client.decide(feature(&format!("round-{round}"), level)).await;
            }
            // Replace each coordinator's disk once, including the one with the lowest ID.
            quorum.replace_disk(round, u64::from(round));
            quorum.start(round);
            client.decide(feature("after", i16::try_from(round).unwrap())).await;
            until_voters(&mut client, &[1, 2, 3]).await;
        }
        quorum.kill(1);
        let image = image(&world, 3).await;
        let levels: Vec<_> = (1..=3).map(|it| image.feature(&format!("round-{it}"))).collect();
        assert_eq!((levels, image.feature("after")), (vec![Some(30); 3], Some(3)));
    });
}

#[test]
fn power_cut_does_not_undo_a_membership_change() {
    for seed in 30..40 {
        run_scenario(seed, |sim, world| async move {
            let quorum = Quorum::new(&sim, 3);
            quorum.start_all(3);
            let mut client = ControllerClient::new(&world, 3);
            client.decide(feature("test", 1)).await;
            quorum.replace_disk(1, seed);
            quorum.start(1);
            client.decide(feature("test", 2)).await;
            until_voters(&mut client, &[1, 2, 3]).await;
            // The new disk is a voter now. Together with coordinator 3 it must form a majority,
            // using only the state on disk.
            (1..=3).for_each(|id| quorum.crash(id, seed + u64::from(id)));
            quorum.replace_disk(2, seed);
            quorum.start_all(3);
            client.decide(feature("test", 3)).await;
        });
    }
}

#[test]
fn damaged_directory_is_set_aside_and_recovered_from_peers() {
    // Each case flips one bit in every 4 KiB block of the matching files.
    for (seed, file) in [(8, "ballot"), (9, "log/shards/"), (10, "snapshots/")] {
        run_scenario(seed, |sim, world| async move {
            let quorum = Quorum::new(&sim, 3);
            quorum.start_all(3);
            let mut client = ControllerClient::new(&world, 3);
            for level in 1..=70 {
                client.decide(feature("test", level)).await;
            }
            let leads = leader(&until_voters(&mut client, &[1, 2, 3]).await);
            let damaged = (1..=3).find(|id| *id != leads).unwrap();
            world.sleep(Duration::from_secs(1)).await;
            quorum.kill(damaged);
            let disk = sim.disk(machine(damaged));
            let mut flipped = 0;
            for path in disk.files() {
                if path.to_string_lossy().contains(&format!("/data/{file}")) {
                    let bytes = disk.peek(&path).unwrap().len() as u64;
                    for block in 0..bytes.div_ceil(4096) {
                        disk.flip(&path, block * 4096 + 20, 3).unwrap();
                        flipped += 1;
                    }
                }
            }
            assert!(flipped > 0, "{file}: {:?}", disk.files());
            quorum.start(damaged);
            client.decide(feature("between", 1)).await;
            // The damaged node does not vote until it has recovered, so wait for that before
            // killing the other follower.
            let other = (1..=3).find(|id| *id != leads && *id != damaged).unwrap();
            until_voters(&mut client, &[1, 2, 3]).await;
            let aside = |path: &std::path::PathBuf| path.to_string_lossy().contains("/damaged-");
            assert!(sim.disk(machine(damaged)).files().iter().any(aside), "{file}");
            quorum.kill(other);
            client.decide(feature("after", 1)).await;
            assert_eq!(image(&world, 3).await.feature("test"), Some(70), "{file}");
        });
    }
}

#[test]
fn single_node_quorum_with_data_loss_fails_to_start() {
    run_scenario(11, |sim, world| async move {
        let quorum = Quorum::new(&sim, 1);
        quorum.start(1);
        let mut client = ControllerClient::new(&world, 1);
        client.decide(feature("test", 1)).await;
        quorum.kill(1);
        sim.disk(machine(1)).lose("/data/ballot").unwrap();
        quorum.start(1);
        world.sleep(Duration::from_secs(1)).await;
        let why = quorum.ended(1).unwrap().unwrap_err();
        assert!(why.contains("the ballot file is missing") && why.contains("restore"), "{why}");
    });
}

#[test]
fn voters_are_added_and_removed_one_at_a_time() {
    run_scenario(12, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut client = ControllerClient::new(&world, 3);
        client.decide(feature("test", 1)).await;
        until_voters(&mut client, &[1, 2, 3]).await;
        // The fourth coordinator is configured with the other three and itself.
        let four = Quorum::new(&sim, 4);
        four.start(4);
        world.sleep(Duration::from_secs(2)).await;
        until_voters(&mut client, &[1, 2, 3]).await;
        client.quorum(QuorumRequest { add: Some("4@10.0.0.4:9500"), remove: None }).await;
        let members = until_voters(&mut client, &[1, 2, 3, 4]).await;
        // Even the leader can be removed.
        let first = leader(&members);
        let left: Vec<u32> = (1..=4).filter(|id| *id != first).collect();
        client.quorum(QuorumRequest { add: None, remove: Some(first) }).await;
        until_voters(&mut client, &left).await;
        quorum.kill(first);
        let last = left.iter().copied().find(|id| *id != 4).unwrap();
        quorum.kill(last);
        let mut client = ControllerClient::new(&world, 4);
        client.decide(feature("test", 2)).await;
        assert_eq!(image(&world, 4).await.feature("test"), Some(2));
    });
}

#[test]
fn coordinator_can_change_its_address_and_keep_its_disk() {
    run_scenario(14, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut client = ControllerClient::new(&world, 3);
        client.decide(feature("test", 1)).await;
        let first = leader(&until_voters(&mut client, &[1, 2, 3]).await);
        quorum.kill(first);
        let mut config = quorum.config(first);
        let there = format!("{first}@10.0.0.{first}:9500");
        let named = quorum.named.to_string().replace(&there, &format!("{first}@10.0.0.77:9500"));
        config.quorum = coordinator::Quorum::parse(&named).unwrap();
        config.listen = "10.0.0.77:9500".parse().unwrap();
        quorum.start_with(config);
        client.decide(feature("test", 2)).await;
        until_voters(&mut client, &[1, 2, 3]).await;
        world.sleep(Duration::from_secs(2)).await;
        // The others were not reconfigured, and need the moved coordinator for a majority.
        let other = leader(&client.quorum(QuorumRequest::default()).await);
        quorum.kill(other);
        client.decide(feature("test", 3)).await;
    });
}

#[test]
fn coordinator_that_is_configured_alone_rejoins_its_quorum_with_a_new_disk() {
    run_scenario(17, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut client = ControllerClient::new(&world, 3);
        until_voters(&mut client, &[1, 2, 3]).await;
        quorum.replace_disk(1, 1);
        world.sleep(Duration::from_secs(5)).await;
        let mut config = quorum.config(1);
        config.quorum = coordinator::Quorum::alone(1, address(1));
        quorum.start_with(config);
        world.sleep(Duration::from_secs(5)).await;
        until_voters(&mut ControllerClient::new(&world, 3), &[1, 2, 3]).await;
    });
}

#[test]
fn coordinators_stop_connecting_to_a_former_address() {
    run_scenario(16, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut client = ControllerClient::new(&world, 3);
        until_voters(&mut client, &[1, 2, 3]).await;
        for there in ["10.0.0.3:9501", "10.0.0.3:9502"] {
            quorum.kill(3);
            let mut config = quorum.config(3);
            let named = quorum.named.to_string().replace(&address(3), there);
            config.quorum = coordinator::Quorum::parse(&named).unwrap();
            config.listen = there.parse().unwrap();
            quorum.start_with(config);
            world.sleep(Duration::from_secs(5)).await;
        }
        let former = "10.0.0.3:9501".parse().unwrap();
        let listener = sim.world(machine(3)).listen(former, Default::default()).await.unwrap();
        assert!(world.timeout(Duration::from_secs(5), listener.accept()).await.is_err());
    });
}

#[test]
fn controller_does_not_commit_its_own_unreachable_address() {
    run_scenario(15, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut client = ControllerClient::new(&world, 3);
        until_voters(&mut client, &[1, 2, 3]).await;
        quorum.kill(1);
        let named = quorum.named.to_string().replace(&address(1), "10.0.0.88:9500");
        let mut config = quorum.config(1);
        config.quorum = coordinator::Quorum::parse(&named).unwrap();
        quorum.start_with(config);
        // Only coordinator 1 can be elected after the leader's end, because the third one lags.
        let first = leader(&until_voters(&mut client, &[1, 2, 3]).await);
        let lagging = 5 - first;
        quorum.isolate(lagging, true);
        client.decide(feature("test", 1)).await;
        quorum.kill(first);
        quorum.isolate(lagging, false);
        client.decide(feature("test", 2)).await;
        world.sleep(Duration::from_secs(10)).await;
        let members = client.quorum(QuorumRequest::default()).await;
        assert!(members.iter().all(|it| it.address == address(it.id)), "{members:?}");
        assert_eq!(leader(&members), lagging);
    });
}

#[test]
fn wrong_directory_or_unlisted_id_fails_to_start() {
    run_scenario(13, |sim, world| async move {
        let quorum = Quorum::new(&sim, 2);
        quorum.start_all(2);
        let mut client = ControllerClient::new(&world, 2);
        client.decide(feature("test", 1)).await;
        quorum.kill(2);
        let mut other = quorum.config(2);
        other.id = 1;
        other.listen = "10.0.0.9:9500".parse().unwrap();
        let world_2 = sim.world(machine(2));
        let error = coordinator::serve(world_2, other, |_| {}).await.unwrap_err().to_string();
        assert!(error.contains("the directory of coordinator 2, not of 1"), "{error}");
        let mut unlisted = quorum.config(2);
        unlisted.id = 3;
        let error = coordinator::serve(world, unlisted, |_| {}).await.unwrap_err().to_string();
        assert!(error.contains("coordinator 3 is not in the quorum 1@"), "{error}");
    });
}

#[test]
fn leader_replaces_a_damaged_snapshot_that_its_majority_needs() {
    run_scenario(20, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut client = ControllerClient::new(&world, 3);
        let leads = leader(&until_voters(&mut client, &[1, 2, 3]).await);
        let followers: Vec<u32> = (1..=3).filter(|id| *id != leads).collect();
        quorum.kill(followers[0]);
        for level in 1..=100 {
            client.decide(feature("test", level)).await;
        }
        world.sleep(Duration::from_secs(1)).await;
        let disk = sim.disk(machine(leads));
        for path in disk.files().iter().filter(|it| it.starts_with("/data/snapshots")) {
            disk.flip(path, 20, 3).unwrap();
        }
        quorum.kill(followers[1]);
        quorum.start(followers[0]);
        client.decide(feature("last", 1)).await;
        assert_eq!(image(&world, 3).await.feature("test"), Some(100));
    });
}

#[test]
fn first_coordinator_of_a_grown_quorum_rejoins_it_after_damage() {
    run_scenario(21, |sim, world| async move {
        let (alone, grown) = (Quorum::new(&sim, 1), Quorum::new(&sim, 3));
        alone.start(1);
        let mut client = ControllerClient::new(&world, 3);
        client.decide(feature("test", 1)).await;
        for id in [2, 3] {
            grown.start(id);
            world.sleep(Duration::from_secs(2)).await;
            let member = format!("{id}@10.0.0.{id}:9500");
            client.quorum(QuorumRequest { add: Some(&member), remove: None }).await;
            until_voters(&mut client, &Vec::from_iter(1..=id)).await;
        }
        world.sleep(Duration::from_secs(1)).await;
        alone.kill(1);
        sim.disk(machine(1)).lose("/data/ballot").unwrap();
        alone.start(1);
        world.sleep(Duration::from_secs(10)).await;
        grown.kill(2);
        client.decide(feature("after", 1)).await;
        assert_eq!(image(&world, 3).await.feature("test"), Some(1));
    });
}

#[test]
fn single_node_quorum_with_a_wiped_journal_file_fails_every_start() {
    run_scenario(22, |sim, world| async move {
        let quorum = Quorum::new(&sim, 1);
        quorum.start(1);
        ControllerClient::new(&world, 1).decide(feature("test", 1)).await;
        quorum.kill(1);
        let disk = sim.disk(machine(1));
        let file = disk.files().into_iter().find(|it| it.ends_with("ring-1")).unwrap();
        disk.plant(&file, &vec![0; disk.peek(&file).unwrap().len()]).unwrap();
        for _ in 0..2 {
            quorum.start(1);
            world.sleep(Duration::from_secs(1)).await;
            let why = quorum.ended(1).unwrap().unwrap_err();
            assert!(why.contains("log/unreported-loss"), "{why}");
            quorum.kill(1);
        }
    });
}
