//! Network partitions between cluster nodes. Clients can still reach every node.

use std::io;

use tests::cluster::Way;
use tests::network::Host;

use crate::WITHIN;
use crate::attack::Attack;

/// Which traffic of an isolated node is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lost {
    Everything,
    /// Outbound traffic.
    Sent,
    /// Inbound traffic.
    Received,
}

impl Attack {
    /// Isolates the broker that leads the most partitions until they have new leaders. It may still
    /// act as their leader towards clients.
    pub(crate) fn cut_off_leader(&mut self, lost: Lost) -> io::Result<()> {
        let at = self.busiest()?;
        let id = self.cluster.brokers[at].id;
        let ways = self.ways(&self.cluster.brokers[at].plan.host, lost);
        self.cluster.cut(&ways, &[id])?;
        self.cluster.await_layout(WITHIN, |it| it.leader != i64::from(id))?;
        self.load.await_everywhere(WITHIN)?;
        self.cluster.mend(&ways)
    }

    /// Isolates a coordinator and checks that the others can still move partition leadership.
    pub(crate) fn cut_off_coordinator(&mut self) -> io::Result<()> {
        let at = self.below(self.cluster.coordinators.len());
        let ways = self.ways(&self.cluster.coordinators[at].plan.host, Lost::Everything);
        self.cluster.cut(&ways, &[])?;
        let id = i64::from(self.cluster.brokers[0].id);
        self.cluster.prefer(WITHIN, |it| {
            let mut replicas = it.replicas.clone();
            replicas.sort_by_key(|replica| *replica == id);
            replicas
        })?;
        self.load.await_everywhere(WITHIN)?;
        self.cluster.mend(&ways)?;
        self.spread()
    }

    /// Partitions a broker from the next one. Both still reach all other nodes, so neither may be
    /// fenced, but each drops out of the ISRs of the other's partitions.
    pub(crate) fn estrange(&mut self, first: usize) -> io::Result<()> {
        let second = (first + 1) % self.cluster.brokers.len();
        let [one, other] = [first, second].map(|at| &self.cluster.brokers[at]);
        let hosts = [one, other].map(|broker| broker.plan.host.clone());
        let [one, other] = [one, other].map(|broker| i64::from(broker.id));
        let ways = both(&hosts[0], &hosts[1]);
        self.cluster.cut(&ways, &[])?;
        self.cluster.await_layout(WITHIN, |it| {
            let lacks = |leader, follower| it.leader != leader || !it.in_sync.contains(&follower);
            lacks(one, other) && lacks(other, one)
        })?;
        self.load.await_everywhere(WITHIN)?;
        self.cluster.mend(&ways)
    }

    /// The directed links between `host` and all other hosts whose traffic is dropped.
    fn ways(&self, host: &Host, lost: Lost) -> Vec<Way> {
        let members = self.cluster.coordinators.iter().chain(&self.cluster.brokers);
        let others = members.map(|member| &member.plan.host).filter(|other| *other != host);
        let ways = others.flat_map(|other| both(host, other));
        let is_lost = |(from, _): &Way| match lost {
            Lost::Everything => true,
            Lost::Sent => from == host,
            Lost::Received => from != host,
        };
        ways.filter(is_lost).collect()
    }
}

fn both(one: &Host, other: &Host) -> [Way; 2] {
    [(one.clone(), other.clone()), (other.clone(), one.clone())]
}
