//! The system under test for the client matrix: a standalone broker or a cluster.

use std::io;
use std::path::Path;

use tests::broker::{Broker, Kind, Plan};
use tests::cluster::{Cluster, Member, Shape};
use tests::layout::Partition;
use tests::seeded::Seeded;

use crate::say;

const BROKERS: u16 = 3;
/// Metric for the bytes that a broker has served to consumers as a follower.
const NEAR_BYTES: &str = "corelog_fetch_follower_bytes_total";

pub(crate) enum Served {
    Alone(Box<Plan>, Option<Broker>),
    Many(Cluster),
}

impl Served {
    pub(crate) fn alone(kind: Kind, dir: &Path, ports: &mut Seeded) -> io::Result<Self> {
        let plan = Plan::new(kind, &dir.join("broker"), ports)?;
        let broker = Broker::start(&plan)?;
        say(&format!("{kind:?} serves on {} after {:?}", plan.bootstrap(), broker.ready_after));
        Ok(Self::Alone(Box::new(plan), Some(broker)))
    }

    /// Starts a cluster in which two of three replicas must have a record before it is
    /// acknowledged.
    pub(crate) fn cluster(kind: Kind, dir: &Path, ports: &mut Seeded) -> io::Result<Self> {
        if kind != Kind::Corelog {
            return Err(io::Error::other("only corelog is started as a cluster"));
        }
        let defaults =
            vec![("default.replication.factor", BROKERS.into()), ("min.insync.replicas", 2)];
        let arguments = vec!["--shards".into(), "2".into()];
        let shape = Shape { coordinators: 3, brokers: 0, arguments, defaults, ..Shape::default() };
        let mut cluster = Cluster::start(dir, shape, ports)?;
        for number in 0..BROKERS {
            let broker = cluster.add_broker(ports)?;
            broker.plan.arguments.extend(["--rack".into(), rack(number.into())]);
            broker.launch()?;
        }
        cluster.await_all()?;
        say(&format!("{BROKERS} brokers serve on {}", cluster.bootstrap()));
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
                let is_well = plan.kind != Kind::Corelog || status.success();
                let complaint = (false, format!("the broker stopped with {status}"));
                return Ok(if is_well { Vec::new() } else { vec![complaint] });
            }
            Self::Many(cluster) => cluster,
        };
        let near = cluster.brokers.iter().map(|broker| broker.plan.metric(NEAR_BYTES));
        let near = near.sum::<io::Result<f64>>()?;
        let by_followers = format!("followers sent {near} bytes to consumers in their racks");
        let partitions = cluster.layout()?;
        let is_whole = |it: &&Partition| it.is_whole() && it.replicas.len() == usize::from(BROKERS);
        let whole = partitions.iter().filter(is_whole).count();
        let text = format!("{whole} of {} partitions have {BROKERS} replicas", partitions.len());
        cluster.brokers.iter_mut().chain(&mut cluster.coordinators).try_for_each(Member::stop)?;
        Ok(vec![(whole == partitions.len(), text), (near > 0.0, by_followers)])
    }
}

fn rack(number: usize) -> String {
    format!("rack-{}", number % usize::from(BROKERS))
}
