//! A broker joins a cluster under load and takes its share of partitions; then an old broker is
//! drained and removed.
//!
//! The test uses `corelog cluster`, as an operator would. Clients must see no errors.

use std::io;
use std::thread;
use std::time::{Duration, Instant};

use tests::cluster::Cluster;
use tests::layout::Partition;

use crate::attack::Attack;
use crate::{WITHIN, say};

/// Retry interval for `corelog cluster describe`, which contacts every listed broker and fails
/// while a stopped one is still listed.
const DESCRIBE_AGAIN: Duration = Duration::from_millis(200);

/// The replication throttle for the new broker, per second.
const RATE: &str = "32MiB";

/// The event names that `ci/faults` counts.
pub(crate) const MARKS: [&str; 2] =
    ["a broker joins and takes load", "a broker is emptied and leaves"];

pub(crate) fn grow_and_shrink(attack: &mut Attack) -> io::Result<()> {
    attack.load.await_everywhere(WITHIN)?;
    say(&format!("three brokers:\n{}", balance(&attack.cluster)?));
    let newcomer = attack.cluster.add_broker(&mut attack.seeded)?;
    newcomer.start()?;
    let id = i64::from(newcomer.id);
    say(&last_line(&attack.cluster.command(&["plan"])?));
    attack.cluster.command(&["reassign", "--throttle", RATE])?;
    attack.cluster.command(&["elect"])?;
    attack.load.await_everywhere(WITHIN)?;
    attack.cluster.await_layout(WITHIN, Partition::is_whole)?;
    say(&format!("with broker {id}:\n{}", balance(&attack.cluster)?));
    let (replicas, led) = carried(&attack.cluster, id)?;
    if replicas == 0 || led == 0 {
        return Err(io::Error::other(format!("broker {id} has {replicas} replicas, leads {led}")));
    }

    let at = attack.below(attack.cluster.brokers.len() - 1);
    let id = i64::from(attack.cluster.brokers[at].id);
    let drain = ["--drain", &id.to_string()];
    say(&last_line(&attack.cluster.command(&[&["plan"], &drain[..]].concat())?));
    attack.cluster.command(&[&["reassign"], &drain[..]].concat())?;
    attack.cluster.await_layout(WITHIN, |it| it.is_whole() && !it.replicas.contains(&id))?;
    attack.cluster.brokers[at].stop()?;
    attack.cluster.command(&["elect"])?;
    attack.load.await_everywhere(WITHIN)?;
    say(&format!("without broker {id}:\n{}", balance(&attack.cluster)?));
    Ok(())
}

/// The table of partitions, leaders and bytes per broker from `corelog cluster describe`.
fn balance(cluster: &Cluster) -> io::Result<String> {
    let deadline = Instant::now() + WITHIN;
    let text = loop {
        match cluster.command(&["describe"]) {
            Ok(text) => break text,
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => thread::sleep(DESCRIBE_AGAIN),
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
