//! Scenario tests for quorum behavior.

use std::time::Duration;

use metadata::Image;
use metadata::control::{Command, Reply};
use protocol::native::quorum::Quorum as Ask;
use runtime::World;

use crate::broker::{Asker, Told};
use crate::quorum::{Quorum, machine, tell};

pub(crate) fn feature(name: &str, level: i16) -> Command {
    Command::SetFeature(name.to_owned(), level)
}

/// The ID of the leader.
pub(crate) fn leader(members: &[Told]) -> u32 {
    members.iter().find(|it| it.leads).unwrap().id
}

/// Waits until exactly these coordinators are voters and all of them have caught up.
async fn until_voters(asker: &mut Asker, numbers: &[u32]) -> Vec<Told> {
    loop {
        let members = asker.quorum(Ask::default()).await;
        let mut whole: Vec<u32> =
            members.iter().filter(|it| it.votes && it.whole).map(|it| it.id).collect();
        whole.sort_unstable();
        if whole == numbers && members.len() == numbers.len() {
            return members;
        }
        asker.world.sleep(Duration::from_millis(50)).await;
    }
}

/// The metadata that a new broker would fetch.
async fn image(world: &World, coordinators: u32) -> Image {
    let (mut asker, mut image) = (Asker::new(world, coordinators), Image::new());
    asker.follow_all(&mut image, |_, _| {}).await;
    image
}

fn seconds(world: &World) -> f64 {
    world.now().get() as f64 / 1e9
}

#[test]
fn three_coordinators_form_a_cluster_and_decide() {
    tell(1, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut asker = Asker::new(&world, 3);
        let (reply, version) = asker.decide(feature("test", 3)).await;
        assert_eq!(reply, Reply::Noted);
        let image = image(&world, 3).await;
        assert_eq!((image.version(), image.feature("test")), (version, Some(3)));
        let members = until_voters(&mut asker, &[1, 2, 3]).await;
        assert_eq!(members.iter().filter(|it| it.leads).count(), 1, "{members:?}");
        assert!(seconds(&world) < 5.0, "{} s", seconds(&world));
    });
}

#[test]
fn one_coordinator_is_a_quorum_and_keeps_what_it_decided() {
    tell(2, |sim, world| async move {
        let quorum = Quorum::new(&sim, 1);
        quorum.start(1);
        let mut asker = Asker::new(&world, 1);
        for level in 1..=50 {
            asker.decide(feature("test", level)).await;
        }
        quorum.crash(1, 7);
        quorum.start(1);
        asker.decide(feature("other", 1)).await;
        let image = image(&world, 1).await;
        assert_eq!((image.feature("test"), image.version().get()), (Some(50), 52));
    });
}

#[test]
fn a_cluster_does_not_begin_without_all_who_were_named() {
    tell(3, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start(1);
        quorum.start(2);
        let mut asker = Asker::new(&world, 3);
        for _ in 0..100 {
            assert_eq!(asker.try_decide(&feature("test", 1)).await, None);
            world.sleep(Duration::from_millis(50)).await;
        }
        quorum.start(3);
        asker.decide(feature("test", 1)).await;
    });
}

#[test]
fn another_one_decides_when_the_controller_dies() {
    tell(4, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut asker = Asker::new(&world, 3);
        for round in 1..=6 {
            asker.decide(feature("round", round)).await;
            let first = leader(&until_voters(&mut asker, &[1, 2, 3]).await);
            quorum.kill(first);
            let since = world.now();
            asker.decide(feature("after", round)).await;
            let took = world.now().since(since);
            assert!(took < Duration::from_millis(3_500), "round {round}: {took:?}");
            assert_ne!(leader(&asker.quorum(Ask::default()).await), first);
            quorum.start(first);
        }
        let image = image(&world, 3).await;
        assert_eq!((image.feature("round"), image.feature("after")), (Some(6), Some(6)));
    });
}

#[test]
fn a_controller_that_is_told_to_stop_hands_over_first() {
    tell(5, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut asker = Asker::new(&world, 3);
        asker.decide(feature("test", 1)).await;
        let first = leader(&until_voters(&mut asker, &[1, 2, 3]).await);
        let since = world.now();
        sim.stop(machine(first));
        asker.decide(feature("test", 2)).await;
        let took = world.now().since(since);
        assert!(took < Duration::from_millis(600), "no election timeout should be needed: {took:?}");
        world.sleep(Duration::from_secs(2)).await;
        assert_eq!(quorum.ended(first), Some(Ok(())));
    });
}

#[test]
fn who_is_cut_off_decides_nothing_and_learns_it_all_later() {
    tell(6, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut asker = Asker::new(&world, 3);
        asker.decide(feature("test", 1)).await;
        let first = leader(&until_voters(&mut asker, &[1, 2, 3]).await);
        quorum.cut(first, true);
        // Fall behind by more than one snapshot.
        for level in 2..=100 {
            asker.decide(feature("test", level)).await;
        }
        quorum.cut(first, false);
        let others: Vec<u32> = (1..=3).filter(|id| *id != first).collect();
        world.sleep(Duration::from_secs(2)).await;
        // After this kill, a majority requires the vote of the formerly isolated node.
        quorum.kill(others[0]);
        asker.decide(feature("last", 1)).await;
        assert_eq!(image(&world, 3).await.feature("test"), Some(100));
    });
}

#[test]
fn a_new_disk_is_filled_and_votes_again() {
    tell(7, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut asker = Asker::new(&world, 3);
        for round in 1..=3_u32 {
            for level in 1..=30 {
                asker.decide(feature(&format!("round-{round}"), level)).await;
            }
            // Replace each coordinator's disk once, including the one with the lowest ID.
            quorum.replace_disk(round, u64::from(round));
            quorum.start(round);
            asker.decide(feature("after", i16::try_from(round).unwrap())).await;
            until_voters(&mut asker, &[1, 2, 3]).await;
        }
        quorum.kill(1);
        let image = image(&world, 3).await;
        let levels: Vec<_> = (1..=3).map(|it| image.feature(&format!("round-{it}"))).collect();
        assert_eq!((levels, image.feature("after")), (vec![Some(30); 3], Some(3)));
    });
}

#[test]
fn a_power_cut_does_not_undo_a_change_of_members() {
    for seed in 30..40 {
        tell(seed, |sim, world| async move {
            let quorum = Quorum::new(&sim, 3);
            quorum.start_all(3);
            let mut asker = Asker::new(&world, 3);
            asker.decide(feature("test", 1)).await;
            quorum.replace_disk(1, seed);
            quorum.start(1);
            asker.decide(feature("test", 2)).await;
            until_voters(&mut asker, &[1, 2, 3]).await;
            // The new disk is a voter now. Together with coordinator 3 it must form a majority,
            // using only the state on disk.
            (1..=3).for_each(|id| quorum.crash(id, seed + u64::from(id)));
            quorum.replace_disk(2, seed);
            quorum.start_all(3);
            asker.decide(feature("test", 3)).await;
        });
    }
}

#[test]
fn what_is_damaged_on_one_disk_is_set_aside_and_comes_from_the_others() {
    // Each case flips one bit in every 4 KiB block of the matching files.
    for (seed, file) in [(8, "ballot"), (9, "log/shards/"), (10, "snapshots/")] {
        tell(seed, |sim, world| async move {
            let quorum = Quorum::new(&sim, 3);
            quorum.start_all(3);
            let mut asker = Asker::new(&world, 3);
            for level in 1..=70 {
                asker.decide(feature("test", level)).await;
            }
            let leads = leader(&until_voters(&mut asker, &[1, 2, 3]).await);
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
            asker.decide(feature("between", 1)).await;
            // The damaged node does not vote until it has recovered, so wait for that before
            // killing the other follower.
            let other = (1..=3).find(|id| *id != leads && *id != damaged).unwrap();
            until_voters(&mut asker, &[1, 2, 3]).await;
            let aside = |path: &std::path::PathBuf| path.to_string_lossy().contains("/damaged-");
            assert!(sim.disk(machine(damaged)).files().iter().any(aside), "{file}");
            quorum.kill(other);
            asker.decide(feature("after", 1)).await;
            assert_eq!(image(&world, 3).await.feature("test"), Some(70), "{file}");
        });
    }
}

#[test]
fn a_lone_coordinator_that_has_lost_something_does_not_start() {
    tell(11, |sim, world| async move {
        let quorum = Quorum::new(&sim, 1);
        quorum.start(1);
        let mut asker = Asker::new(&world, 1);
        asker.decide(feature("test", 1)).await;
        quorum.kill(1);
        sim.disk(machine(1)).lose("/data/ballot").unwrap();
        quorum.start(1);
        world.sleep(Duration::from_secs(1)).await;
        let why = quorum.ended(1).unwrap().unwrap_err();
        assert!(why.contains("its ballot is missing") && why.contains("restore"), "{why}");
    });
}

#[test]
fn members_are_added_and_removed_one_at_a_time() {
    tell(12, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut asker = Asker::new(&world, 3);
        asker.decide(feature("test", 1)).await;
        until_voters(&mut asker, &[1, 2, 3]).await;
        // The fourth coordinator is configured with the other three and itself.
        let four = Quorum::new(&sim, 4);
        four.start(4);
        world.sleep(Duration::from_secs(2)).await;
        until_voters(&mut asker, &[1, 2, 3]).await;
        asker.quorum(Ask { add: Some("4@10.0.0.4:9500"), remove: None }).await;
        let members = until_voters(&mut asker, &[1, 2, 3, 4]).await;
        // Even the leader can be removed.
        let first = leader(&members);
        let left: Vec<u32> = (1..=4).filter(|id| *id != first).collect();
        // The request is lost when the controller changes, so repeat it until it takes effect.
        while asker.quorum(Ask { add: None, remove: Some(first) }).await.len() > 3 {
            world.sleep(Duration::from_millis(100)).await;
        }
        until_voters(&mut asker, &left).await;
        quorum.kill(first);
        let last = left.iter().copied().find(|id| *id != 4).unwrap();
        quorum.kill(last);
        let mut asker = Asker::new(&world, 4);
        asker.decide(feature("test", 2)).await;
        assert_eq!(image(&world, 4).await.feature("test"), Some(2));
    });
}

#[test]
fn a_coordinator_moves_to_another_address_with_its_disk() {
    tell(14, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut asker = Asker::new(&world, 3);
        asker.decide(feature("test", 1)).await;
        let first = leader(&until_voters(&mut asker, &[1, 2, 3]).await);
        quorum.kill(first);
        let mut config = quorum.config(first);
        let there = format!("{first}@10.0.0.{first}:9500");
        let named = quorum.named.to_string().replace(&there, &format!("{first}@10.0.0.77:9500"));
        config.quorum = coordinator::Quorum::parse(&named).unwrap();
        config.listen = "10.0.0.77:9500".parse().unwrap();
        quorum.start_with(config);
        asker.decide(feature("test", 2)).await;
        until_voters(&mut asker, &[1, 2, 3]).await;
        world.sleep(Duration::from_secs(2)).await;
        // The others were not reconfigured, and need the moved coordinator for a majority.
        let other = leader(&asker.quorum(Ask::default()).await);
        quorum.kill(other);
        asker.decide(feature("test", 3)).await;
    });
}

#[test]
fn a_directory_is_one_coordinators() {
    tell(13, |sim, world| async move {
        let quorum = Quorum::new(&sim, 2);
        quorum.start_all(2);
        let mut asker = Asker::new(&world, 2);
        asker.decide(feature("test", 1)).await;
        quorum.kill(2);
        let mut other = quorum.config(2);
        other.id = 1;
        other.listen = "10.0.0.9:9500".parse().unwrap();
        let world_2 = sim.world(machine(2));
        let refused = coordinator::serve(world_2, other, |_| {}).await.unwrap_err().to_string();
        assert!(refused.contains("the directory of coordinator 2, not of 1"), "{refused}");
        let mut stranger = quorum.config(2);
        stranger.id = 3;
        let refused = coordinator::serve(world, stranger, |_| {}).await.unwrap_err().to_string();
        assert!(refused.contains("coordinator 3 is not in the quorum 1@"), "{refused}");
    });
}
