//! Kills brokers of a cluster under a transactional load: transaction coordinators, group
//! coordinators and partition leaders.

use std::io;
use std::path::Path;
use std::thread;
use std::time::Duration;

use tests::checker::transactions::Report;
use tests::cluster::{Cluster, ClusterNode, ClusterSpec};
use tests::layout::Partition;
use tests::seeded::SeededRng;
use tests::wire::{Bytes, FIND_COORDINATOR, Wire};

use crate::load::{Load, TIME_LIMIT};
use crate::print_line;

const BROKERS: u16 = 3;
/// Upper bound of the random delay between all clients committing and the kill.
const MAX_FAULT_DELAY_MS: u64 = 500;
/// Maximum downtime of a broker that is restarted without waiting for failover.
const MAX_DOWNTIME_MS: u64 = 1_000;
/// Backoff between FindCoordinator attempts, since a new coordinator may have to be elected first.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
const MAX_ATTEMPTS: u32 = 600;

/// The key type in a FindCoordinator request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Key {
    Group = 0,
    Transaction = 1,
}

/// The broker to kill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    /// A client's transaction coordinator.
    Transactions,
    /// A client's group coordinator.
    Group,
    /// The leader of a partition.
    Leader,
    /// All brokers at the same instant.
    All,
}

/// The victims in order; short runs cover only the first ones.
const VICTIMS: [Victim; 8] = [
    Victim::Transactions,
    Victim::Group,
    Victim::Leader,
    Victim::Transactions,
    Victim::Group,
    Victim::Leader,
    Victim::Transactions,
    Victim::All,
];

/// Kills brokers `kills` times and checks the clients' history.
pub(crate) fn run(kills: u64, dir: &Path, seeded: &mut SeededRng) -> io::Result<Report> {
    let defaults = vec![("min.insync.replicas", 2)];
    let arguments = ["--shards", "2", "--memory", "64MiB"].map(str::to_owned).to_vec();
    let shape = ClusterSpec {
        coordinators: 3,
        brokers: BROKERS,
        arguments,
        defaults,
        ..ClusterSpec::default()
    };
    let mut cluster = Cluster::start(dir, shape, seeded)?;
    let port = cluster.brokers[0].plan.kafka;
    let mut load = Load::start(&cluster.bootstrap(), port, BROKERS.cast_signed(), dir)?;
    for (round, victim) in (1..=kills).zip(VICTIMS.into_iter().cycle()) {
        load.await_progress()?;
        cluster.await_layout(TIME_LIMIT, Partition::is_healthy)?;
        let victims = choose(&cluster, &load, victim, seeded)?;
        // Sleep on purpose, so that the kill happens at a random time.
        thread::sleep(Duration::from_millis(seeded.below(MAX_FAULT_DELAY_MS)));
        for at in &victims {
            cluster.brokers[*at].signal("KILL")?;
        }
        victims.iter().try_for_each(|at| cluster.brokers[*at].kill())?;
        // Either wait for failover, or restart the broker before failover can happen.
        let is_replaced = victim != Victim::All && seeded.chance(50);
        if is_replaced {
            load.await_progress()?;
        } else {
            thread::sleep(Duration::from_millis(seeded.below(MAX_DOWNTIME_MS)));
        }
        victims.iter().try_for_each(|at| cluster.brokers[*at].launch())?;
        cluster.await_all()?;
        let how = if is_replaced { "failed over" } else { "started again at once" };
        print_line(&format!("  {round}: {victim:?}, {how}, {} committed", load.committed()));
    }
    load.await_progress()?;
    let report = load.finish(usize::try_from(kills).unwrap_or(usize::MAX))?;
    cluster.brokers.iter_mut().chain(&mut cluster.coordinators).try_for_each(ClusterNode::stop)?;
    Ok(report)
}

/// Returns the indices of the brokers to kill.
fn choose(
    cluster: &Cluster,
    load: &Load,
    victim: Victim,
    seeded: &mut SeededRng,
) -> io::Result<Vec<usize>> {
    let mut any = |names: &[String]| {
        let at = seeded.below(names.len() as u64);
        names[usize::try_from(at).unwrap_or(0)].clone()
    };
    let id = match victim {
        Victim::All => return Ok((0..cluster.brokers.len()).collect()),
        Victim::Transactions => coordinator(cluster, Key::Transaction, &any(&load.writers()))?,
        Victim::Group => coordinator(cluster, Key::Group, &any(&load.groups))?,
        Victim::Leader => {
            let led: Vec<String> =
                cluster.layout()?.iter().map(|partition| partition.leader.to_string()).collect();
            any(&led).parse().unwrap_or(-1)
        }
    };
    let at = cluster.brokers.iter().position(|broker| i64::from(broker.id) == id);
    at.map(|at| vec![at]).ok_or_else(|| io::Error::other(format!("there is no broker {id}")))
}

/// Returns the broker id of the group coordinator or transaction coordinator for `name`.
fn coordinator(cluster: &Cluster, key: Key, name: &str) -> io::Result<i64> {
    let mut wire = Wire::connect(cluster.brokers[0].plan.kafka)?;
    for _ in 0..MAX_ATTEMPTS {
        let body = Bytes::default().text(name).i8(key as i8);
        let mut response = wire.call(FIND_COORDINATOR, 1, &body)?;
        let (_throttle, code, _message) = (response.i32()?, response.i16()?, response.text()?);
        if code == 0 {
            return response.i32();
        }
        thread::sleep(RETRY_BACKOFF);
    }
    Err(io::Error::other(format!("no coordinator found for {name}")))
}
