//! The addresses at which the broker looks for the controller. They start as the configured ones,
//! and follow the quorum as coordinators are added, moved and removed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use inspect::cluster::CoordinatorStatus;
use runtime::Nanos;

use super::ControllerLink;
use crate::shard::Shard;

/// The interval between queries of the quorum's members.
const QUERY_INTERVAL: Duration = Duration::from_secs(2);
/// How often the broker checks again which addresses accept a connection, if the quorum is
/// unchanged.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// After this long without a response to a query, all addresses are tried. A recovered quorum may
/// be at any of them.
const PREFERRED_FOR: Duration = Duration::from_secs(10);

/// The coordinators' addresses, shared by the connections to the controller.
pub(super) struct CoordinatorAddresses {
    configured: Vec<String>,
    /// The addresses in the quorum, as the controller last reported them.
    reported: RefCell<Vec<String>>,
    reported_at: Cell<Nanos>,
    /// The addresses that accepted no connection at the last test. Trying one can take half of a
    /// session timeout, so that a new controller would fence this broker.
    unreachable: RefCell<BTreeSet<String>>,
}

impl CoordinatorAddresses {
    /// `configured` must not be empty.
    pub(super) fn new(configured: &[String]) -> Self {
        Self {
            configured: configured.to_vec(),
            reported: RefCell::default(),
            reported_at: Cell::new(Nanos::ZERO),
            unreachable: RefCell::default(),
        }
    }

    /// Returns the addresses to try at the time `now`; at least one.
    pub(super) fn candidates(&self, now: Nanos) -> Vec<String> {
        let (reported, unreachable) = (self.reported.borrow(), self.unreachable.borrow());
        let added = reported.iter().filter(|it| !self.configured.contains(it));
        let mut all = Vec::from_iter(self.configured.iter().chain(added).cloned());
        if now.since(self.reported_at.get()) < PREFERRED_FOR && unreachable.len() < all.len() {
            all.retain(|it| !unreachable.contains(it));
        }
        all
    }

    /// Returns the quorum's last known addresses.
    pub(super) fn members(&self) -> Vec<String> {
        let reported = self.reported.borrow();
        if reported.is_empty() { self.configured.clone() } else { reported.clone() }
    }

    /// Returns the addresses to probe: all except those that are configured and reported as up.
    /// A configured address that no member has may be out of date, or the only one under which this
    /// broker reaches a member.
    fn doubtful<'a>(&'a self, members: &'a [CoordinatorStatus]) -> BTreeSet<&'a String> {
        let is_trusted = |address: &String| {
            self.configured.contains(address)
                && members.iter().any(|it| it.is_up && it.address == *address)
        };
        let all = self.configured.iter().chain(members.iter().map(|it| &it.address));
        all.filter(|it| !is_trusted(it)).collect()
    }
}

impl ControllerLink {
    /// Keeps the addresses current until the broker stops.
    pub(super) async fn follow_quorum(self: Rc<Self>, shard: Rc<Shard>) {
        let (world, addresses) = (&shard.world, self.requests.addresses());
        let (mut probed, mut probed_at) = (Vec::new(), world.now());
        while !shard.is_stopping() {
            if let Some(members) = self.members_if_connected().await {
                addresses.reported_at.set(world.now());
                if members != probed || world.now().since(probed_at) >= PROBE_INTERVAL {
                    self.update_addresses(&members).await;
                    (probed, probed_at) = (members, world.now());
                }
            }
            world.sleep(QUERY_INTERVAL).await;
        }
    }

    async fn update_addresses(&self, members: &[CoordinatorStatus]) {
        let addresses = self.requests.addresses();
        let reported = Vec::from_iter(members.iter().map(|it| it.address.clone()));
        let probe =
            async |it: &String| self.requests.connect(it).await.is_err().then(|| it.clone());
        let failed = join_all(addresses.doubtful(members).into_iter().map(probe)).await;
        let unreachable = BTreeSet::from_iter(failed.into_iter().flatten());
        let has_changed = *addresses.reported.borrow() != reported;
        for address in unreachable.iter().filter(|it| has_changed && !reported.contains(it)) {
            tracing::warn!(
                address,
                quorum = reported.join(","),
                "a configured coordinator is not in the quorum and does not respond; update this broker's configuration before its next start"
            );
        }
        addresses.reported.replace(reported);
        addresses.unreachable.replace(unreachable);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_addresses_are_tried_only_without_a_controller() {
        let list = |text: &str| Vec::from_iter(text.split(' ').map(str::to_owned));
        let addresses = CoordinatorAddresses::new(&list("a b c"));
        assert_eq!(addresses.candidates(Nanos::ZERO), list("a b c"));
        let member = |address: &String| CoordinatorStatus {
            id: None,
            address: address.clone(),
            is_controller: false,
            is_voter: true,
            is_up: address != "c",
            down_for_ms: None,
            log_end_offset: None,
        };
        let members = Vec::from_iter(list("a d c").iter().map(member));
        assert_eq!(Vec::from_iter(addresses.doubtful(&members)), ["b", "c", "d"]);
        addresses.reported.replace(list("a d c"));
        addresses.unreachable.replace(["b".to_owned()].into());
        assert_eq!(addresses.candidates(Nanos::ZERO), list("a c d"));
        assert_eq!(addresses.candidates(Nanos::ZERO + PREFERRED_FOR), list("a b c d"));
        addresses.unreachable.replace(list("a b c d").into_iter().collect());
        assert_eq!(addresses.candidates(Nanos::ZERO), list("a b c d"));
    }
}
