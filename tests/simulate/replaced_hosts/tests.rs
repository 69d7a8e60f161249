//! Scenarios in which a broker's configuration or directory is out of date.

use client::{Admin, NewTopic, Severity};
use runtime::World;

use super::*;
use crate::health::{admin_at, eventually, until_healthy};
use crate::load::connect;
use crate::machines::{Machines, all_nodes, brokers, coordinators};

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
        for (round, gone) in (0..3).flat_map(|_| coordinators()).enumerate() {
            world.sleep(Duration::from_secs(5)).await;
            sim.end_process(gone.machine());
            for _ in 0..50 {
                world.sleep(Duration::from_millis(100)).await;
                let live = admin.describe_cluster().await.unwrap().brokers;
                assert_eq!(live.len(), brokers().count(), "without {gone:?}: {live:?}");
            }
            admin.create_topic(&NewTopic::named(&format!("topic-{round}"))).await.unwrap();
            machines.start(gone);
            until_healthy(&world).await;
        }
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
            assert!(error.contains("with another data directory at 10.0.0.19"), "{error}");
        },
    );
}

#[test]
fn previous_disk_returns_by_itself_only_if_the_current_one_has_no_only_copy() {
    with_cluster(
        |_| {},
        async |machines, world| {
            let original = restart_on(&machines, &world, SimDisk::new(1)).await;
            until_healthy(&world).await;
            let empty = restart_on(&machines, &world, original).await;
            until_healthy(&world).await;

            let solo = NewTopic::named("solo").partitions(4).replication_factor(1);
            Admin::new(&connect(&world, false).await).create_topic(&solo).await.unwrap();
            restart_on(&machines, &world, empty).await;
            let error = exit_error(&machines, &world).await;
            assert!(error.contains("only complete copy of a partition of topic 'solo'"), "{error}");

            machines.sim.end_process(ONE.machine());
            machines.sim.disk(ONE.machine()).plant("/data/takeover", &[]).unwrap();
            machines.start(ONE);
            world.sleep(Duration::from_secs(5)).await;
            let other = admin_at(&world, ClusterNode::Broker(2)).await;
            let live = other.describe_cluster().await.unwrap().brokers;
            assert_eq!(live.len(), brokers().count());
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
                assert!(message.contains(name) && message.ends_with("more: 1"), "{message}");
            }
        },
    );
}
