//! `corelog cluster decommission`: cordons, drains and unregisters a broker. Every step can be
//! repeated, so an interrupted command continues where it stopped.

use std::io::Write;
use std::time::Duration;

use clap::Args;
use client::{Admin, Cluster, ReassignmentGoal};

use crate::support::args::ClusterArgs;
use crate::support::error::CliError;
use crate::support::print::{counted, print_json, print_line, text_output};
use crate::support::reassignment::{Reassignment, moves_json};
use crate::support::size::{Size, duration};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for the controller to fence a broker that no longer responds.
const FENCING_TIMEOUT: Duration = Duration::from_secs(15);

/// Arguments of `corelog cluster decommission`.
#[derive(Debug, Args)]
#[command(after_help = "\
Only a stopped broker can be unregistered. Leave the broker running while its replicas move, then
stop it and repeat the command, or pass --wait. For a broker that is already down, one run is enough.

Examples:
  corelog cluster decommission 3
  corelog cluster decommission 3 --throttle 50MiB --wait 1h
  corelog cluster decommission 3 --replication-factor 2     if only two brokers remain
  corelog cluster decommission 3 --cancel")]
pub(crate) struct DecommissionArgs {
    /// Id of the broker.
    #[arg(value_name = "ID")]
    id: i32,
    /// Also give every partition this many replicas.
    #[arg(long, value_name = "COUNT")]
    replication_factor: Option<usize>,
    /// Limit replication into and out of each broker to this many bytes per second meanwhile.
    #[arg(long, value_name = "SIZE")]
    throttle: Option<Size>,
    /// When the broker is empty, wait this long for it to be stopped, and then unregister it.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    wait: Option<Duration>,
    /// Keep the broker: cancel the moves away from it, and let it get new partitions again.
    #[arg(long, conflicts_with_all = ["replication_factor", "throttle", "wait"])]
    cancel: bool,
    /// Print one JSON object at the end, and the progress to standard error.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

pub(super) async fn run(
    cluster: &Cluster,
    args: &DecommissionArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let (admin, id) = (Admin::new(cluster), args.id);
    let mut text = text_output(args.json, out);
    let (state, moves) = if args.cancel {
        cancel(&admin, id, &mut text).await?;
        ("cancelled", Vec::new())
    } else {
        let goal = ReassignmentGoal {
            drain: vec![id],
            replication_factor: args.replication_factor,
            ..ReassignmentGoal::default()
        };
        let reassignment = Reassignment::prepare(&admin, &goal, args.throttle, &mut text).await?;
        reassignment.run(cluster, &mut text).await?;
        let is_unregistered = unregister(cluster, args, &mut text).await?;
        (if is_unregistered { "unregistered" } else { "drained" }, reassignment.moves)
    };
    drop(text);
    if args.json {
        let moves = moves_json(&moves);
        print_json(out, &serde_json::json!({ "broker": id, "state": state, "moves": moves }))?;
    }
    Ok(())
}

/// Unregisters the drained broker once it is down. Returns false if it keeps running.
async fn unregister(
    cluster: &Cluster,
    args: &DecommissionArgs,
    out: &mut dyn Write,
) -> Result<bool, CliError> {
    let (admin, world, id) = (Admin::new(cluster), cluster.world(), args.id);
    if let Some(it) =
        admin.deleted_topics().await?.iter().find(|it| it.needed_brokers.contains(&id))
    {
        return Err(CliError::Unfinished(format!(
            "broker {id} has the only copy of records of the deleted topic {:?}; restore or purge the topic, then run this command again",
            it.name
        )));
    }
    let (started, mut is_announced) = (world.now(), false);
    let health = loop {
        let health = admin.cluster_health().await?;
        let Some(broker) = health.brokers.iter().find(|it| it.id == id) else { break health };
        if broker.replicas > 0 {
            let left = counted(broker.replicas, "replica");
            let what = format!(
                "broker {id} still has {left}, of partitions that were assigned to it meanwhile or that this user may not describe"
            );
            return Err(CliError::Unfinished(what));
        }
        if !broker.is_up {
            admin.unregister_broker(id).await?;
            break health;
        }
        let waited = world.now().since(started);
        let is_stopping = health.unreachable_brokers.contains(&id) && waited < FENCING_TIMEOUT;
        match args.wait {
            _ if is_stopping => {}
            None => {
                let next = format!("stop it, then run 'corelog cluster decommission {id}' again");
                print_line(out, &format!("broker {id} is empty; {next} to unregister it"))?;
                return Ok(false);
            }
            Some(wait) if waited >= wait => {
                return Err(CliError::Unfinished(format!(
                    "broker {id} is empty, but still running"
                )));
            }
            Some(_) if is_announced => {}
            Some(_) => {
                is_announced = true;
                print_line(out, &format!("broker {id} is empty; stop it now"))?;
            }
        }
        world.sleep(POLL_INTERVAL).await;
    };
    print_line(out, &format!("broker {id} is unregistered"))?;
    if health.coordinators.len() > 1 && health.coordinators.iter().any(|it| it.id == Some(id)) {
        let command = format!("corelog cluster remove-coordinator {id}");
        print_line(out, &format!("if coordinator {id} is retired too, run '{command}'"))?;
    }
    Ok(true)
}

async fn cancel(admin: &Admin, id: i32, out: &mut dyn Write) -> Result<(), CliError> {
    if admin.cluster_report().await?.brokers.iter().all(|it| it.id != id) {
        return Err(CliError::Usage(format!("broker {id} is not registered")));
    }
    admin.set_cordoned(id, false).await?;
    let ongoing = admin.list_reassignments().await?.into_iter();
    let leaving = ongoing.filter(|it| it.removing.contains(&id));
    let cancellations: Vec<_> = leaving.map(|it| (it.partition, None)).collect();
    if !cancellations.is_empty() {
        admin.reassign(&cancellations).await?;
    }
    let cancelled = counted(cancellations.len(), "reassignment");
    let next = "'corelog cluster reassign' moves replicas back to it";
    print_line(
        out,
        &format!("cancelled {cancelled}; broker {id} is no longer cordoned, and {next}"),
    )
}
