//! The system under test for the client matrix: a standalone broker or a cluster.

use std::io;
use std::path::Path;

use tests::broker::{Broker, BrokerKind, LaunchPlan};
use tests::cluster::{Cluster, ClusterNode, ClusterSpec};
use tests::layout::Partition;
use tests::seeded::SeededRng;

use crate::print_line;

const BROKERS: u16 = 3;
/// Metric for the bytes that a broker has served to consumers as a follower.
const FOLLOWER_FETCH_BYTES: &str = "corelog_fetch_follower_bytes_total";

pub(crate) enum Deployment {
    Alone(Box<LaunchPlan>, Option<Broker>),
    Many(Cluster),
}

impl Deployment {
    pub(crate) fn alone(kind: BrokerKind, dir: &Path, ports: &mut SeededRng) -> io::Result<Self> {
        let plan = LaunchPlan::new(kind, &dir.join("broker"), ports)?;
        let broker = Broker::start(&plan)?;
        print_line(&format!(
            "{kind:?} serves on {} after {:?}",
            plan.bootstrap(),
            broker.ready_after
        ));
        Ok(Self::Alone(Box::new(plan), Some(broker)))
    }

    /// Starts a cluster in which two of three replicas must have a record before it is
    /// acknowledged.
    pub(crate) fn cluster(kind: BrokerKind, dir: &Path, ports: &mut SeededRng) -> io::Result<Self> {
        if kind != BrokerKind::Corelog {
            return Err(io::Error::other("only corelog is started as a cluster"));
        }
        let defaults =
            vec![("default.replication.factor", BROKERS.into()), ("min.insync.replicas", 2)];
        let arguments = vec!["--shards".into(), "2".into()];
        let shape = ClusterSpec {
            coordinators: 3,
            brokers: 0,
            arguments,
            defaults,
            ..ClusterSpec::default()
        };
        let mut cluster = Cluster::start(dir, shape, ports)?;
        for number in 0..BROKERS {
            let broker = cluster.add_broker(ports)?;
            broker.plan.arguments.extend(["--rack".into(), rack(number.into())]);
            broker.launch()?;
        }
        cluster.await_all()?;
        print_line(&format!("{BROKERS} brokers serve on {}", cluster.bootstrap()));
        Ok(Self::Many(cluster))
    }

    /// Returns the Kafka and native addresses of a broker, chosen round-robin by `number`.
    pub(crate) fn addresses(&self, number: usize) -> (String, String) {
        let plan = match self {
            Self::Alone(plan, _) => plan,
            Self::Many(cluster) => &cluster.brokers[number % cluster.brokers.len()].plan,
        };
        (plan.bootstrap(), plan.host.at(plan.native).to_string())
    }

    /// Returns the rack for client `number`; empty for a standalone broker.
    pub(crate) fn rack(&self, number: usize) -> String {
        match self {
            Self::Alone(..) => String::new(),
            Self::Many(_) => rack(number),
        }
    }

    /// Returns the replication factor for new topics.
    pub(crate) fn replicas(&self) -> u16 {
        match self {
            Self::Alone(..) => 1,
            Self::Many(_) => BROKERS,
        }
    }

    /// Stops all processes. Returns the final checks, each as a pass flag and a description.
    pub(crate) fn stop(&mut self) -> io::Result<Vec<(bool, String)>> {
        let cluster = match self {
            Self::Alone(plan, broker) => {
                let Some(broker) = broker.take() else { return Ok(Vec::new()) };
                let status = broker.stop()?;
                let is_clean = plan.kind != BrokerKind::Corelog || status.success();
                let problem = (false, format!("the broker stopped with {status}"));
                return Ok(if is_clean { Vec::new() } else { vec![problem] });
            }
            Self::Many(cluster) => cluster,
        };
        let follower_bytes =
            cluster.brokers.iter().map(|broker| broker.plan.metric(FOLLOWER_FETCH_BYTES));
        let follower_bytes = follower_bytes.sum::<io::Result<f64>>()?;
        let by_followers =
            format!("followers sent {follower_bytes} bytes to consumers in their racks");
        let partitions = cluster.layout()?;
        let is_whole =
            |it: &&Partition| it.is_healthy() && it.replicas.len() == usize::from(BROKERS);
        let whole = partitions.iter().filter(is_whole).count();
        let text = format!("{whole} of {} partitions have {BROKERS} replicas", partitions.len());
        cluster
            .brokers
            .iter_mut()
            .chain(&mut cluster.coordinators)
            .try_for_each(ClusterNode::stop)?;
        Ok(vec![(whole == partitions.len(), text), (follower_bytes > 0.0, by_followers)])
    }
}

fn rack(number: usize) -> String {
    format!("rack-{}", number % usize::from(BROKERS))
}
