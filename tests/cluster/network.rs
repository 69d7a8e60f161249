//! Network partitions between cluster nodes. Clients can still reach every node.

use std::io;

use tests::cluster::Link;
use tests::network::Host;

use crate::WITHIN;
use crate::fault_injector::FaultInjector;

/// Which traffic of an isolated node is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dropped {
    Everything,
    /// Outbound traffic.
    Sent,
    /// Inbound traffic.
    Received,
}

impl FaultInjector {
    /// Isolates the broker that leads the most partitions until they have new leaders. It may still
    /// act as their leader towards clients.
    pub(crate) fn isolate_leader(&mut self, lost: Dropped) -> io::Result<()> {
        let at = self.busiest()?;
        let id = self.cluster.brokers[at].id;
        let links = self.links(&self.cluster.brokers[at].plan.host, lost);
        self.cluster.cut(&links, &[id])?;
        self.cluster.await_layout(WITHIN, |it| it.leader != i64::from(id))?;
        self.load.await_everywhere(WITHIN)?;
        self.cluster.heal(&links)
    }

    /// Isolates a coordinator and checks that the others can still move partition leadership.
    pub(crate) fn isolate_coordinator(&mut self) -> io::Result<()> {
        let at = self.below(self.cluster.coordinators.len());
        let links = self.links(&self.cluster.coordinators[at].plan.host, Dropped::Everything);
        self.cluster.cut(&links, &[])?;
        let id = i64::from(self.cluster.brokers[0].id);
        self.cluster.prefer(WITHIN, |it| {
            let mut replicas = it.replicas.clone();
            replicas.sort_by_key(|replica| *replica == id);
            replicas
        })?;
        self.load.await_everywhere(WITHIN)?;
        self.cluster.heal(&links)?;
        self.spread()
    }

    /// Partitions a broker from the next one. Both still reach all other nodes, so neither may be
    /// fenced, but each drops out of the ISRs of the other's partitions.
    pub(crate) fn partition_pair(&mut self, first: usize) -> io::Result<()> {
        let second = (first + 1) % self.cluster.brokers.len();
        let [one, other] = [first, second].map(|at| &self.cluster.brokers[at]);
        let hosts = [one, other].map(|broker| broker.plan.host.clone());
        let [one, other] = [one, other].map(|broker| i64::from(broker.id));
        let links = both(&hosts[0], &hosts[1]);
        self.cluster.cut(&links, &[])?;
        self.cluster.await_layout(WITHIN, |it| {
            let lacks = |leader, follower| it.leader != leader || !it.in_sync.contains(&follower);
            lacks(one, other) && lacks(other, one)
        })?;
        self.load.await_everywhere(WITHIN)?;
        self.cluster.heal(&links)
    }

    /// The directed links between `host` and all other hosts whose traffic is dropped.
    fn links(&self, host: &Host, lost: Dropped) -> Vec<Link> {
        let members = self.cluster.coordinators.iter().chain(&self.cluster.brokers);
        let others = members.map(|member| &member.plan.host).filter(|other| *other != host);
        let links = others.flat_map(|other| both(host, other));
        let is_lost = |(from, _): &Link| match lost {
            Dropped::Everything => true,
            Dropped::Sent => from == host,
            Dropped::Received => from != host,
        };
        links.filter(is_lost).collect()
    }
}

fn both(one: &Host, other: &Host) -> [Link; 2] {
    [(one.clone(), other.clone()), (other.clone(), one.clone())]
}
