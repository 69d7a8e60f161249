//! A broker started with `corelog dev` grows into a cluster under load and then loses its original
//! machine.
//!
//! The test uses the commands from `docs/user/limits.md`. Clients must see no errors.

use std::io;

use tests::cluster::ClusterNode;
use tests::layout::Partition;

use crate::fault_injector::FaultInjector;
use crate::{WITHIN, print_line};

/// The event names that `ci/faults` counts.
pub(crate) const MARKS: [&str; 2] =
    ["one broker becomes a cluster", "the machine that a cluster began with is lost"];

pub(crate) fn become_a_cluster(injector: &mut FaultInjector) -> io::Result<()> {
    injector.load.await_everywhere(WITHIN)?;
    for at in 0..injector.cluster.coordinators.len() {
        injector.cluster.coordinators[at].start()?;
        let member = injector.cluster.coordinators[at].voter();
        print_line(injector.cluster.command(&["add-coordinator", &member])?.trim_end());
    }
    injector.cluster.brokers[1..].iter_mut().try_for_each(ClusterNode::start)?;
    injector.cluster.command(&["reassign", "--replication-factor", "3"])?;
    let is_spread = |it: &Partition| it.is_healthy() && it.replicas.len() == 3;
    injector.cluster.await_layout(WITHIN, is_spread)?;
    injector.load.await_everywhere(WITHIN)?;
    print_line(injector.cluster.command(&["describe"])?.trim_end());

    injector.cluster.brokers[0].kill()?;
    // Every partition must accept records without the first broker.
    injector.load.await_everywhere(WITHIN)?;
    injector.cluster.await_layout(WITHIN, |it| it.leader > 1 && it.in_sync.len() == 2)?;
    // The first broker is gone permanently, so remove it.
    injector.cluster.command(&["reassign", "--drain", "1", "--replication-factor", "2"])?;
    print_line(injector.cluster.command(&["remove-coordinator", "1"])?.trim_end());
    injector.cluster.await_layout(WITHIN, |it| it.is_healthy() && !it.replicas.contains(&1))?;
    injector.load.await_everywhere(WITHIN)?;
    Ok(())
}
