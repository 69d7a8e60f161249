//! A broker joins a cluster under load and takes its share of partitions; then an old broker is
//! drained and removed.
//!
//! The test uses `corelog cluster`, as an operator would. Clients must see no errors.

use std::io;
use std::thread;
use std::time::{Duration, Instant};

use tests::cluster::Cluster;
use tests::layout::Partition;

use crate::fault_injector::FaultInjector;
use crate::{WITHIN, print_line};

/// Retry interval for `corelog cluster describe`, which contacts every listed broker and fails
/// while a stopped one is still listed.
const DESCRIBE_RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// The replication throttle for the new broker, per second.
const RATE: &str = "32MiB";

/// The event names that `ci/faults` counts.
pub(crate) const MARKS: [&str; 2] =
    ["a broker is added and receives replicas", "a broker is drained and removed"];

pub(crate) fn grow_and_shrink(injector: &mut FaultInjector) -> io::Result<()> {
    injector.load.await_everywhere(WITHIN)?;
    print_line(&format!("three brokers:\n{}", balance(&injector.cluster)?));
    let newcomer = injector.cluster.add_broker(&mut injector.seeded)?;
    newcomer.start()?;
    let id = i64::from(newcomer.id);
    print_line(&last_line(&injector.cluster.command(&["plan"])?));
    injector.cluster.command(&["reassign", "--throttle", RATE])?;
    injector.cluster.command(&["elect"])?;
    injector.load.await_everywhere(WITHIN)?;
    injector.cluster.await_layout(WITHIN, Partition::is_healthy)?;
    print_line(&format!("with broker {id}:\n{}", balance(&injector.cluster)?));
    let (replicas, led) = carried(&injector.cluster, id)?;
    if replicas == 0 || led == 0 {
        return Err(io::Error::other(format!("broker {id} has {replicas} replicas, leads {led}")));
    }

    let at = injector.below(injector.cluster.brokers.len() - 1);
    let id = i64::from(injector.cluster.brokers[at].id);
    let drain = ["--drain", &id.to_string()];
    print_line(&last_line(&injector.cluster.command(&[&["plan"], &drain[..]].concat())?));
    injector.cluster.command(&[&["reassign"], &drain[..]].concat())?;
    injector.cluster.await_layout(WITHIN, |it| it.is_healthy() && !it.replicas.contains(&id))?;
    injector.cluster.brokers[at].stop()?;
    injector.cluster.command(&["elect"])?;
    injector.load.await_everywhere(WITHIN)?;
    print_line(&format!("without broker {id}:\n{}", balance(&injector.cluster)?));
    Ok(())
}

/// The table of partitions, leaders and bytes per broker from `corelog cluster describe`.
fn balance(cluster: &Cluster) -> io::Result<String> {
    let deadline = Instant::now() + WITHIN;
    let text = loop {
        match cluster.command(&["describe"]) {
            Ok(text) => break text,
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => thread::sleep(DESCRIBE_RETRY_BACKOFF),
        }
    };
    let brokers = text.lines().skip_while(|line| !line.starts_with("BROKER"));
    Ok(brokers.map(|line| format!("    {line}")).collect::<Vec<_>>().join("\n"))
}

fn carried(cluster: &Cluster, id: i64) -> io::Result<(usize, usize)> {
    let layout = cluster.layout()?;
    let replicas = layout.iter().filter(|it| it.replicas.contains(&id)).count();
    Ok((replicas, layout.iter().filter(|it| it.leader == id).count()))
}

fn last_line(text: &str) -> String {
    text.lines().last().unwrap_or_default().into()
}
