//! Reports the coordinators of the quorum that this coordinator cannot reach.

use std::collections::BTreeMap;
use std::time::Duration;

use runtime::Nanos;

use super::Node;

/// A shorter outage, such as a restart, is not logged.
const WARN_AFTER: Duration = Duration::from_secs(10);
const WARN_INTERVAL: Duration = Duration::from_secs(300);

impl Node {
    /// Returns the time since the last message from `disk` if that node is down: its connection is
    /// closed, or it has stopped sending. The time is at most this node's own uptime.
    pub(crate) fn down_for(&self, disk: u64) -> Option<Duration> {
        let is_own = disk == self.consensus.borrow().disk();
        if is_own || (self.is_alive(disk) && self.links.peer(disk).is_some()) {
            return None;
        }
        let last_contact = self.last_contact.borrow().get(&disk).copied();
        Some(self.world.now().since(last_contact.unwrap_or(self.started_at)))
    }

    /// Drops the applicants that are down, and the connections to addresses that no node has now.
    pub(super) fn forget_former_addresses(&self) {
        let (state, mut requests) = (self.state.borrow(), self.requests.borrow_mut());
        requests.applicants.retain(|disk, _| self.is_alive(*disk));
        let nodes = state.members.known.values().chain(requests.applicants.values());
        // Before its first snapshot, a new node knows the quorum only from its directory.
        if !state.members.known.is_empty() {
            self.links.retain(|address| nodes.clone().any(|it| it.address == address));
        }
    }

    /// Logs when another coordinator goes down and when it returns. `warned_at` holds the time of
    /// the last warning about each disk.
    pub(super) fn log_peer_outages(&self, warned_at: &mut BTreeMap<u64, Nanos>) {
        let (state, now) = (self.state.borrow(), self.world.now());
        let members = &state.members;
        warned_at.retain(|disk, _| members.known.contains_key(disk));
        for (disk, member) in &members.known {
            let Some(down_for) = self.down_for(*disk) else {
                if warned_at.remove(disk).is_some() {
                    tracing::info!(coordinator = member.id, "the coordinator is reachable again");
                }
                continue;
            };
            let is_due = warned_at.get(disk).is_none_or(|at| now.since(*at) >= WARN_INTERVAL);
            if down_for >= WARN_AFTER && is_due {
                warned_at.insert(*disk, now);
                let up = members.voters.iter().filter(|it| self.down_for(**it).is_none()).count();
                tracing::warn!(
                    coordinator = member.id,
                    address = member.address,
                    down_seconds = down_for.as_secs(),
                    "a coordinator is down; {up} of {} voters are up, and the quorum needs {}",
                    members.voters.len(),
                    members.voters.len() / 2 + 1,
                );
            }
        }
    }
}
