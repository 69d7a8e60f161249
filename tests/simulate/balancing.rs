//! The balancer in the schedules. With its default times, it would rarely act within one.

#[cfg(test)]
pub(crate) mod tests;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use client::{Admin, ClientError, ConfigChange};
use inspect::balancer::{AlterBalancer, BalancerQuery};
use runtime::{TaskClass, World};

use crate::health::eventually;
use crate::load::connect;

/// Shortens the balancer's times, and lowers its thresholds to the sizes of a simulation.
async fn configure(
    admin: &Admin,
    interval_ms: u64,
    rebuild_delay_ms: u64,
) -> Result<(), ClientError> {
    let settings = [
        ("balancer.interval.ms", interval_ms),
        ("balancer.rebuild.delay.ms", rebuild_delay_ms),
        ("balancer.min.imbalance.bytes", 4_096),
        ("balancer.min.imbalance.bytes.per.second", 100),
    ];
    admin
        .alter_cluster_configs(
            None,
            &settings.map(|it| ConfigChange::Set(it.0.into(), it.1.to_string())),
        )
        .await
}

/// Makes the balancer act within seconds. Collects what it does for as long as the result exists.
pub(crate) fn accelerate(world: &World) -> Rc<RefCell<BTreeSet<&'static str>>> {
    let marks = Rc::<RefCell<BTreeSet<_>>>::default();
    let (weak, world) = (Rc::downgrade(&marks), world.clone());
    world.clone().spawn(TaskClass::Serve, async move {
        let admin = Admin::new(&connect(&world, false).await);
        eventually(&world, "the balancer is configured", async || {
            configure(&admin, 300, 1_500).await
        })
        .await;
        loop {
            world.sleep(Duration::from_millis(100)).await;
            let report = admin.balancer_status(BalancerQuery::default()).await;
            let Some(marks) = weak.upgrade() else { return };
            marks.borrow_mut().extend(report.iter().flatten().flat_map(|it| &it.moves).map(|it| {
                match &*it.goal {
                    "rebuild" => "the balancer rebuilds a replica",
                    _ => "the balancer moves a replica between running brokers",
                }
            }));
        }
    });
    marks
}

/// The final checks need replicas that stay where they are.
pub(crate) async fn pause(world: &World) {
    let admin = Admin::new(&connect(world, false).await);
    let pause = async || admin.alter_balancer(&AlterBalancer::Pause { cancel: false }).await;
    eventually(world, "the balancer is paused", pause).await;
}
