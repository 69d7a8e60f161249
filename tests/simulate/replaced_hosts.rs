//! Replaces the hosts of brokers and coordinators, and lets old hosts return.

use std::time::Duration;

use runtime::TaskClass;
use runtime::sim::{Sim, SimDisk};
use runtime::sync::oneshot;

use crate::fault_injector::FaultInjector;
use crate::machines::{ClusterNode, broker_config};

/// An extra machine, on which tests start a second process with an existing broker's id.
const SPARE: ClusterNode = ClusterNode::Broker(9);
/// Longer than a broker waits for another process with its id.
const GIVES_UP_WITHIN: Duration = Duration::from_secs(40);

/// Replaces a broker's disk. Later, another machine starts the broker on the old disk, usually
/// while the broker itself is down. It must not register.
pub(crate) async fn return_old_host(injector: &mut FaultInjector, broker: ClusterNode) {
    let sim = injector.machines.sim.clone();
    injector.prepare_damage().await;
    injector.kill(broker);
    let old = sim.disk(broker.machine());
    injector.machines.replace_disk(broker, injector.seeded.bits());
    injector.recover_fully().await;
    injector.mark("", "the old host of a replaced broker returns");
    if injector.seeded.chance(70) {
        injector.kill(broker);
    }
    let error = start_on_spare_machine(&sim, broker, old).await;
    assert!(error.contains("this broker was replaced"), "{error}");
}

/// Starts `broker` on `disk`, and returns the error with which it exits.
async fn start_on_spare_machine(sim: &Sim, broker: ClusterNode, disk: SimDisk) -> String {
    let (ClusterNode::Broker(id), ClusterNode::Broker(spare)) = (broker, SPARE) else {
        unreachable!("both are brokers");
    };
    sim.set_disk(SPARE.machine(), disk);
    let broker_id = broker_config(id, 1).broker_id;
    let config = broker::config::BrokerConfig { broker_id, ..broker_config(spare, 1) };
    let (shards, (sender, exit)) = (sim.shards(SPARE.machine(), 1), oneshot());
    let world = sim.world(SPARE.machine());
    world.spawn(TaskClass::Serve, async move {
        let _unawaited = sender.send(broker::serve(shards, config, |_| {}).await);
    });
    let exit =
        world.timeout(GIVES_UP_WITHIN, exit).await.expect("the old host has taken the id back");
    sim.end_process(SPARE.machine());
    exit.expect("the task ends").expect_err("the old host does not start").to_string()
}

#[cfg(test)]
mod tests;
