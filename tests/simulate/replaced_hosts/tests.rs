//! Scenarios in which a broker's configuration or directory is out of date.

use client::{Admin, NewTopic, Severity};
use runtime::World;

use super::*;
use crate::health::{admin_at, describe_all, eventually, until_healthy};
use crate::load::{connect, create_topic};
use crate::machines::{Machines, all_nodes, coordinators};

const ONE: ClusterNode = ClusterNode::Broker(1);

fn with_cluster(configure: fn(&mut Machines), test: impl AsyncFnOnce(Machines, World) + 'static) {
    let sim = Sim::new(1);
    let mut machines = Machines::new(&sim, 1);
    machines.changes_shards = false;
    configure(&mut machines);
    let played = sim.run(|world| async move {
        all_nodes().for_each(|node| machines.start(node));
        until_healthy(&world).await;
        test(machines, world).await;
    });
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}

/// Restarts broker 1 on `disk`, after the controller has fenced it. Returns its previous disk.
async fn restart_on(machines: &Machines, world: &World, disk: SimDisk) -> SimDisk {
    machines.sim.end_process(ONE.machine());
    let previous = machines.sim.disk(ONE.machine());
    machines.sim.set_disk(ONE.machine(), disk);
    world.sleep(Duration::from_secs(3)).await;
    machines.start(ONE);
    world.sleep(Duration::from_secs(3)).await;
    previous
}

async fn exit_error(machines: &Machines, world: &World) -> String {
    world.timeout(GIVES_UP_WITHIN, machines.until_ended(ONE)).await.expect("the broker exits");
    machines.take_failed().remove(0).1
}

#[test]
fn brokers_stay_unfenced_when_all_configured_coordinators_are_gone() {
    let configure = |machines: &mut Machines| {
        machines.listed_coordinators = Some([7, 1, 8].map(ClusterNode::Coordinator).into());
    };
    with_cluster(configure, async |machines, world| {
        let (sim, admin) = (&machines.sim, admin_at(&world, ONE).await);
        // A host that is gone does not refuse connections, so each attempt takes its full timeout.
        [7, 8].into_iter().for_each(|id| sim.isolate(ClusterNode::Coordinator(id).machine(), true));
        create_topic(&connect(&world, false).await, "orders", 4, &[]).await;
        for (round, gone) in (0..3).flat_map(|_| coordinators()).enumerate() {
            world.sleep(Duration::from_secs(5)).await;
            sim.end_process(gone.machine());
            world.sleep(Duration::from_secs(5)).await;
            admin.create_topic(&NewTopic::named(&format!("topic-{round}"))).await.unwrap();
            machines.start(gone);
            until_healthy(&world).await;
        }
        let topics = describe_all(&world, &admin).await;
        let mut partitions = topics.iter().flat_map(|it| &it.partitions);
        assert!(partitions.all(|it| it.leader_epoch == 0), "a leader was fenced: {topics:?}");
    });
}

#[test]
fn broker_starts_although_another_cluster_has_a_configured_address() {
    const FOREIGN: ClusterNode = ClusterNode::Coordinator(7);
    let configure = |machines: &mut Machines| {
        machines.listed_coordinators = Some([FOREIGN].into_iter().chain(coordinators()).collect());
    };
    with_cluster(configure, async |machines, world| {
        let mut other = Machines::new(&machines.sim, 1);
        other.only_coordinator = Some(7);
        other.start(FOREIGN);
        restart_on(&machines, &world, machines.sim.disk(ONE.machine()).kill()).await;
        assert_eq!(machines.take_failed(), []);
        let report = admin_at(&world, ONE).await.cluster_report().await.unwrap();
        assert!(report.brokers.iter().all(|it| it.is_up), "{report:?}");
    });
}

#[test]
fn running_broker_exits_when_another_takes_its_id() {
    with_cluster(
        |_| {},
        async |machines, world| {
            let sim = &machines.sim;
            sim.set_paused(ONE.machine(), true);
            let exit = start_on_spare_machine(sim, ONE, SimDisk::new(1));
            assert!(world.timeout(Duration::from_secs(10), exit).await.is_err(), "it serves");
            sim.set_paused(ONE.machine(), false);
            assert!(exit_error(&machines, &world).await.contains("this broker was replaced"));

            sim.end_process(SPARE.machine());
            sim.end_process(ONE.machine());
            machines.start(ONE);
            let error = exit_error(&machines, &world).await;
            assert!(error.contains("with another data directory, at 10.0.0.19"), "{error}");
        },
    );
}

#[test]
fn empty_or_copied_directory_does_not_wait_for_an_id_that_stays_in_use() {
    with_cluster(
        |_| {},
        async |machines, world| {
            let copy = restart_on(&machines, &world, machines.sim.disk(ONE.machine()).kill()).await;
            for disk in [SimDisk::new(1), copy] {
                let error = start_on_spare_machine(&machines.sim, ONE, disk).await;
                assert!(error.contains("another process keeps running as broker 1"), "{error}");
            }
        },
    );
}

#[test]
fn previous_disk_returns_only_with_the_takeover_file() {
    with_cluster(
        |_| {},
        async |machines, world| {
            let original = restart_on(&machines, &world, SimDisk::new(1)).await;
            restart_on(&machines, &world, original).await;
            let error = exit_error(&machines, &world).await;
            assert!(error.contains("rename /data/replaced to 'takeover'"), "{error}");

            machines.sim.end_process(ONE.machine());
            machines.sim.disk(ONE.machine()).plant("/data/takeover", &[]).unwrap();
            machines.start(ONE);
            world.sleep(Duration::from_secs(5)).await;
            let report = admin_at(&world, ONE).await.cluster_report().await.unwrap();
            assert!(report.brokers.iter().all(|it| it.is_up), "{report:?}");
            assert_eq!(machines.sim.disk(ONE.machine()).peek("/data/takeover"), None);
        },
    );
}

#[test]
fn health_names_the_broker_with_a_shorter_retention() {
    with_cluster(
        |machines| machines.with_short_retention = Some(ONE),
        async |_, world| {
            let admin = Admin::new(&connect(&world, false).await);
            let problems = eventually(&world, "both defaults are reported", async || {
                let mut problems = admin.cluster_health().await.unwrap().problems;
                problems.retain(|it| it.kind == "retention_mismatch");
                if problems.len() == 2 { Ok(problems) } else { Err(problems) }
            })
            .await;
            for (problem, name) in problems.iter().zip(["retention.bytes", "retention.ms"]) {
                assert_eq!(problem.severity, Severity::Notice);
                let message = &problem.message;
                assert!(message.contains(name) && message.ends_with("brokers: 1"), "{message}");
            }
        },
    );
}
