//! A broker started with `corelog dev` grows into a cluster under load and then loses its original
//! machine.
//!
//! The test uses the commands from `docs/operations.md`. Clients must see no errors.

use std::io;

use tests::cluster::Member;
use tests::layout::Partition;

use crate::attack::Attack;
use crate::{WITHIN, say};

/// The event names that `ci/faults` counts.
pub(crate) const MARKS: [&str; 2] =
    ["one broker becomes a cluster", "the machine that a cluster began with is lost"];

pub(crate) fn become_a_cluster(attack: &mut Attack) -> io::Result<()> {
    attack.load.await_everywhere(WITHIN)?;
    for at in 0..attack.cluster.coordinators.len() {
        attack.cluster.coordinators[at].start()?;
        let member = attack.cluster.coordinators[at].voter();
        say(attack.cluster.command(&["add-coordinator", &member])?.trim_end());
    }
    attack.cluster.brokers[1..].iter_mut().try_for_each(Member::start)?;
    attack.cluster.command(&["reassign", "--replication-factor", "3"])?;
    let is_spread = |it: &Partition| it.is_whole() && it.replicas.len() == 3;
    attack.cluster.await_layout(WITHIN, is_spread)?;
    attack.load.await_everywhere(WITHIN)?;
    say(attack.cluster.command(&["describe"])?.trim_end());

    attack.cluster.brokers[0].kill()?;
    // Every partition must accept records without the first broker.
    attack.load.await_everywhere(WITHIN)?;
    attack.cluster.await_layout(WITHIN, |it| it.leader > 1 && it.in_sync.len() == 2)?;
    // The first broker is gone permanently, so remove it.
    attack.cluster.command(&["reassign", "--drain", "1", "--replication-factor", "2"])?;
    say(attack.cluster.command(&["remove-coordinator", "1"])?.trim_end());
    attack.cluster.await_layout(WITHIN, |it| it.is_whole() && !it.replicas.contains(&1))?;
    attack.load.await_everywhere(WITHIN)?;
    Ok(())
}
