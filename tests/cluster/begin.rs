//! A broker started by `corelog dev` becomes a cluster under load, and then loses the machine that it began with.
//!
//! It is done with the commands of `docs/operations.md`, and no client may notice.

use std::io;

use tests::cluster::Member;
use tests::layout::Partition;

use crate::attack::Attack;
use crate::{WITHIN, say};

/// What happens, as `ci/faults` counts it.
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
    // Every partition takes records without it.
    attack.load.await_everywhere(WITHIN)?;
    attack.cluster.await_layout(WITHIN, |it| it.leader > 1 && it.in_sync.len() == 2)?;
    // It will not come back.
    attack.cluster.command(&["reassign", "--drain", "1", "--replication-factor", "2"])?;
    say(attack.cluster.command(&["remove-coordinator", "1"])?.trim_end());
    attack.cluster.await_layout(WITHIN, |it| it.is_whole() && !it.replicas.contains(&1))?;
    attack.load.await_everywhere(WITHIN)?;
    Ok(())
}
