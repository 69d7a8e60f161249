//! Warns while the quorum has no leader, with the cause and the way out.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;

use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Several election timeouts, so that an ordinary failover causes no warning.
const FIRST_WARNING_AFTER: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

impl Node {
    /// Runs until the node stops.
    pub(crate) async fn watch_quorum(self: Rc<Self>) {
        let Ok(_pass) = self.gate.enter() else { return };
        let (mut last_leader_at, mut warn_after) = (self.world.now(), FIRST_WARNING_AFTER);
        while !self.gate.is_closing() {
            or(self.world.sleep(CHECK_INTERVAL), self.gate.closing()).await;
            let elapsed = self.world.now().since(last_leader_at);
            if self.consensus.borrow().leader().is_some() {
                if warn_after > FIRST_WARNING_AFTER {
                    tracing::info!(
                        seconds = elapsed.as_secs(),
                        "the quorum has a controller again"
                    );
                }
                (last_leader_at, warn_after) = (self.world.now(), FIRST_WARNING_AFTER);
            } else if elapsed >= warn_after {
                warn_after = elapsed + WARNING_INTERVAL;
                tracing::warn!(
                    seconds = elapsed.as_secs(),
                    voters = self.describe_voters(),
                    "no quorum includes this coordinator. Unless 'corelog cluster health' shows a \
                     controller, leaders cannot change and topics cannot be created. Start the \
                     missing coordinators, or fix the connection errors listed here. If a \
                     majority of their directories is lost for good, run 'corelog cluster \
                     recover'; see docs/user/runbooks/lost-quorum.md"
                );
            }
        }
    }

    fn describe_voters(&self) -> String {
        let (state, own) = (self.state.borrow(), self.consensus.borrow().disk());
        let members = &state.members;
        let voters = members.known.iter().filter(|(disk, _)| members.voters.contains(disk));
        let voters = voters.map(|(disk, member)| {
            let status = match self.links.peer_info(&member.address) {
                _ if *disk == own => "is this node",
                Some(peer) if peer.disk == *disk => "responds",
                Some(_) => "has lost its directory and cannot vote",
                None => "does not respond",
            };
            let error = self.links.connect_error(&member.address).filter(|_| *disk != own);
            let error = error.map_or(String::new(), |error| format!(" ({error})"));
            format!("coordinator {} {status}{error}", member.id)
        });
        let mut voters: Vec<_> = voters.collect();
        voters.sort();
        if voters.is_empty() {
            return "unknown: this coordinator has an empty directory and cannot vote".to_owned();
        }
        voters.join(", ")
    }
}
