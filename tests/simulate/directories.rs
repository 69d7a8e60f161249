//! Several log directories, and moves within brokers, in the schedules.
//!
//! The disk faults of a schedule hit `/data` only. A broker then continues with its other
//! directory, until the operator restarts it or replaces the disk.

#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use client::{Admin, LogDir};
use runtime::{TaskClass, World};

use crate::health::{admin_at, eventually};
use crate::load::connect;
use crate::machines::{BROKERS, ClusterNode, Machines};

/// Half of the schedules with a fast balancer have two directories.
pub(crate) fn configure(machines: &mut Machines) {
    let seed = machines.sim.seed();
    machines.moves_at_random = seed % 3 == 1;
    if seed % 6 == 4 && !machines.is_before_disk_states {
        machines.log_dirs =
            if seed % 12 == 4 { &["/data", "/second"] } else { &["/second", "/data"] };
        machines.reports_offline = true;
    }
}

/// Fails a little after a directory of the broker has gone offline.
pub(crate) async fn until_offline(world: &World, id: u8) -> Result<(), String> {
    let admin = admin_at(world, ClusterNode::Broker(id)).await;
    while !admin
        .describe_log_dirs(id.into())
        .await
        .is_ok_and(|all| all.iter().any(|it| it.is_offline))
    {
        world.sleep(Duration::from_millis(300)).await;
    }
    world.sleep(Duration::from_millis(world.random() % 2_500)).await;
    Err("a directory is offline".to_owned())
}

/// Requests random moves, and counts the accepted ones, for as long as the result exists.
pub(crate) fn request_moves(world: &World) -> Rc<Cell<u32>> {
    let count = Rc::new(Cell::new(0));
    let (weak, world) = (Rc::downgrade(&count), world.clone());
    world.clone().spawn(TaskClass::Serve, async move {
        let (admin, below) = (Admin::new(&connect(&world, false).await), |count: usize| {
            world.random() as usize % count.max(1)
        });
        while weak.strong_count() > 0 {
            let (broker, from) = (1 + below(BROKERS.into()) as i32, below(2));
            let request = async {
                let all = admin.describe_log_dirs(broker).await.ok()?;
                let replica = all[from].replicas.get(below(all[from].replicas.len()))?;
                admin
                    .move_to_log_dir(
                        broker,
                        &all[1 - from].path,
                        &[(replica.topic.clone(), replica.partition)],
                    )
                    .await
                    .ok()?;
                weak.upgrade().map(|it| it.update(|count| count + 1))
            };
            let _may_fail = world.timeout(Duration::from_secs(1), request).await;
            world.sleep(Duration::from_millis(below(1_500) as u64)).await;
        }
    });
    count
}

/// Waits until all requested moves have completed.
pub(crate) async fn until_settled(world: &World) {
    let is_settled = |it: &LogDir| !it.is_offline && it.replicas.iter().all(|it| !it.is_future);
    until_all(world, "the requested moves complete", is_settled).await;
}

/// Waits until no directory is offline. The balancer can make all partitions healthy before that.
pub(crate) async fn until_online(world: &World) {
    until_all(world, "all directories are online", |it| !it.is_offline).await;
}

async fn until_all(world: &World, what: &str, holds: impl Fn(&LogDir) -> bool) {
    let admin = Admin::new(&connect(world, false).await);
    for id in 1..=BROKERS {
        eventually(world, what, async || match admin.describe_log_dirs(id.into()).await {
            Ok(all) if all.iter().all(&holds) => Ok(()),
            other => Err((id, other)),
        })
        .await;
    }
}
