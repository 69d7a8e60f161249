//! Three-broker clusters for the replication workloads.

use std::fs;
use std::io;
use std::thread;
use std::time::{Duration, Instant};

use tests::broker::{Broker, BrokerKind, LaunchPlan};
use tests::cluster::{Cluster, ClusterSpec};
use tests::seeded::SeededRng;

use crate::BenchError;
use crate::system::{self, System};

/// Number of brokers, which is also the replication factor.
pub(crate) const COUNT: u16 = 3;

/// A three-broker cluster of one system. Its processes are killed on drop.
pub(crate) enum Members {
    /// Corelog, with three coordinators.
    Corelog(Cluster),
    /// Kafka, with each node acting as both broker and controller.
    Kafka(Vec<(LaunchPlan, Option<Broker>)>),
}

impl Members {
    /// Starts the cluster in empty directories and waits until it is ready.
    pub(crate) fn start(system: System) -> Result<Self, BenchError> {
        let dir = system::scratch().join(format!("{}-cluster", system.name()));
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir_all(&dir)?;
        let mut seeded = SeededRng::new(u64::from(std::process::id()) * 2_654_435_761 + 13);
        if system == System::Corelog {
            let shape = ClusterSpec {
                coordinators: COUNT,
                brokers: COUNT,
                wrapper: system::kill_with_parent(),
                ..ClusterSpec::default()
            };
            return Ok(Self::Corelog(Cluster::start(&dir, shape, &mut seeded)?));
        }
        let plans: io::Result<Vec<LaunchPlan>> = (1..=COUNT)
            .map(|id| {
                LaunchPlan::new(BrokerKind::Kafka, &dir.join(format!("broker-{id}")), &mut seeded)
            })
            .collect();
        let plans = plans?;
        let voters: Vec<String> =
            (1..).zip(&plans).map(|(id, plan)| format!("{id}@127.0.0.1:{}", plan.native)).collect();
        let mut members = Vec::new();
        for (id, mut plan) in (1..).zip(plans) {
            system::make_stock(&mut plan);
            plan.settings.push_str(&format!(
                "node.id={id}\ncontroller.quorum.voters={}\noffsets.topic.replication.factor={COUNT}\n",
                voters.join(",")
            ));
            let broker = Broker::launch(&plan)?;
            members.push((plan, Some(broker)));
        }
        for (plan, broker) in &mut members {
            broker.as_mut().map_or(Ok(()), |broker| broker.await_ready(plan))?;
        }
        Ok(Self::Kafka(members))
    }

    /// The bootstrap servers.
    pub(crate) fn bootstrap(&self) -> String {
        match self {
            Self::Corelog(cluster) => cluster.bootstrap(),
            Self::Kafka(members) => {
                let all: Vec<String> = members.iter().map(|(plan, _)| plan.bootstrap()).collect();
                all.join(",")
            }
        }
    }

    /// The IDs of all running processes.
    pub(crate) fn pids(&self) -> Vec<u32> {
        match self {
            Self::Corelog(cluster) => {
                let members = cluster.brokers.iter().chain(&cluster.coordinators);
                members.filter_map(|member| member.process.as_ref()).map(Broker::pid).collect()
            }
            Self::Kafka(members) => {
                members.iter().filter_map(|(_, broker)| broker.as_ref()).map(Broker::pid).collect()
            }
        }
    }

    /// Kills a broker with SIGKILL.
    pub(crate) fn kill(&mut self, id: i32) -> Result<(), BenchError> {
        match self {
            Self::Corelog(cluster) => cluster.brokers[broker_index(id)].kill()?,
            Self::Kafka(members) => {
                members[broker_index(id)].1.take().map_or(Ok(()), Broker::kill)?;
            }
        }
        Ok(())
    }

    /// Restarts a killed broker.
    pub(crate) fn restart(&mut self, id: i32) -> Result<(), BenchError> {
        match self {
            Self::Corelog(cluster) => cluster.brokers[broker_index(id)].start()?,
            Self::Kafka(members) => {
                let (plan, broker) = &mut members[broker_index(id)];
                *broker = Some(Broker::start(plan)?);
            }
        }
        Ok(())
    }
}

/// Converts a broker ID, which starts at 1, to an index.
fn broker_index(id: i32) -> usize {
    (id - 1) as usize
}

/// Polls `is_so` until it returns true, for at most two minutes.
pub(crate) fn await_that(
    what: &str,
    mut is_so: impl FnMut() -> Result<bool, BenchError>,
) -> Result<(), BenchError> {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !is_so()? {
        if Instant::now() > deadline {
            return Err(BenchError::Client(format!("timed out waiting for: {what}")));
        }
        thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}
