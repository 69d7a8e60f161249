//! Recovery from a lost quorum.

use std::time::Duration;

use coordinator::{RecoveryOptions, RecoveryReport};
use metadata::backup::Backup;
use runtime::TaskClass;
use runtime::sync::oneshot;

use crate::broker::ControllerClient;
use crate::quorum::{Quorum, machine, run_scenario};
use crate::scenarios::{feature, image, until_voters};

async fn recover(
    quorum: &Quorum,
    id: u32,
    options: RecoveryOptions,
) -> Result<RecoveryReport, String> {
    let (world, config) = (quorum.sim.world(machine(id)), quorum.config(id));
    let (sender, receiver) = oneshot();
    world.clone().spawn(TaskClass::Serve, async move {
        let result = coordinator::recover(&world, &config, options).await;
        drop(sender.send(result.map_err(|error| error.to_string())));
    });
    receiver.await.unwrap()
}

fn apply(backup: Option<Backup>) -> RecoveryOptions {
    RecoveryOptions { backup, apply: true, ..RecoveryOptions::default() }
}

#[test]
fn one_directory_forms_a_new_quorum_that_empty_coordinators_rejoin() {
    for seed in 0..4 {
        run_scenario(seed, |sim, world| async move {
            let quorum = Quorum::new(&sim, 3);
            quorum.start_all(3);
            let mut client = ControllerClient::new(&world, 3);
            client.decide(feature("kept", 1)).await;
            until_voters(&mut client, &[1, 2, 3]).await;
            assert!(recover(&quorum, 3, apply(None)).await.unwrap_err().contains("in use"));
            quorum.crash(3, seed);
            for id in [1, 2] {
                quorum.replace_disk(id, seed);
            }
            assert!(recover(&quorum, 1, apply(None)).await.unwrap_err().contains("is empty"));
            let dry_run = recover(&quorum, 3, RecoveryOptions::default()).await.unwrap();
            quorum.kill(3);
            let report = recover(&quorum, 3, apply(None)).await.unwrap();
            assert_eq!(report.image, dry_run.image);
            // The recovery is durable once it has returned.
            quorum.crash(3, seed);
            quorum.start_all(3);
            until_voters(&mut client, &[1, 2, 3]).await;
            quorum.kill(3);
            client.decide(feature("new", 1)).await;
            let image = image(&world, 3).await;
            assert_eq!((image.feature("kept"), image.feature("new")), (Some(1), Some(1)));
        });
    }
}

#[test]
fn an_old_majority_that_returns_discards_its_history() {
    for seed in 0..4 {
        run_scenario(seed, |sim, world| async move {
            let quorum = Quorum::new(&sim, 3);
            quorum.start_all(3);
            let mut client = ControllerClient::new(&world, 3);
            until_voters(&mut client, &[1, 2, 3]).await;
            quorum.kill(3);
            for level in 1..30 {
                client.decide(feature("abandoned", level)).await;
            }
            assert!(recover(&quorum, 3, apply(None)).await.unwrap_err().contains("quorum works"));
            quorum.kill(3);
            quorum.isolate(3, true);
            recover(&quorum, 3, apply(None)).await.unwrap();
            quorum.kill(3);
            quorum.isolate(3, false);
            // Coordinators 1 and 2 still run, with a leader and a longer log.
            quorum.start(3);
            world.sleep(Duration::from_secs(3)).await;
            until_voters(&mut client, &[1, 2, 3]).await;
            quorum.kill(3);
            client.decide(feature("new", 1)).await;
            let image = image(&world, 3).await;
            assert_eq!((image.feature("abandoned"), image.feature("new")), (None, Some(1)));
        });
    }
}

#[test]
fn the_newer_of_directory_and_backup_is_used() {
    run_scenario(1, |sim, world| async move {
        let quorum = Quorum::new(&sim, 3);
        quorum.start_all(3);
        let mut client = ControllerClient::new(&world, 3);
        let mut images = Vec::new();
        for level in 1..=3 {
            client.decide(feature("level", level)).await;
            images.push(image(&world, 3).await);
            if level == 2 {
                until_voters(&mut client, &[1, 2, 3]).await;
                quorum.kill(3);
            }
        }
        [1, 2].into_iter().for_each(|id| quorum.kill(id));
        let cluster_id = recover(&quorum, 3, RecoveryOptions::default()).await.unwrap().cluster_id;
        for (image, expected) in images.iter().zip([(false, 2), (false, 2), (true, 3)]) {
            quorum.kill(3);
            let backup = Some(Backup::of(&cluster_id, image, 0));
            let options = RecoveryOptions { backup, ..RecoveryOptions::default() };
            let report = recover(&quorum, 3, options).await.unwrap();
            assert_eq!((report.is_from_backup, report.image.feature("level").unwrap()), expected);
        }
        quorum.kill(3);
        let foreign = apply(Some(Backup::of("other", &images[2], 0)));
        assert!(recover(&quorum, 3, foreign).await.unwrap_err().contains("cluster other"));
    });
}
