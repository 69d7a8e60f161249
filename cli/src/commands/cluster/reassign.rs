//! `corelog cluster reassign`: starts a partition reassignment and waits for it to complete.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use client::{Admin, ClientError, Cluster, NamedPartition, PartitionView};

use super::throttle::ThrottleScope;
use super::{
    COPY_BYTES_PER_SECOND, ReassignArgs, ReassignmentFile, current_assignments, make_plan,
    print_moves,
};
use crate::support::error::CliError;
use crate::support::print::print_line;
use crate::support::progress::Progress;
use crate::support::size::human_bytes;

/// How often the progress of the reassignment is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How many polls may find partitions off target, with no reassignment in progress, before the
/// command fails.
const IDLE_POLLS_MAX: u32 = 10;

pub(super) async fn reassign(
    cluster: &Cluster,
    args: &ReassignArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let moves: Vec<(NamedPartition, Option<Vec<i32>>)> = match &args.plan {
        Some(path) => {
            let wrong = |what: String| CliError::Config { path: path.clone(), what };
            let text = std::fs::read_to_string(path).map_err(|error| wrong(error.to_string()))?;
            let file: ReassignmentFile =
                serde_json::from_str(&text).map_err(|error| wrong(error.to_string()))?;
            let partitions = file.partitions.into_iter();
            partitions.map(|it| ((it.topic, it.partition), Some(it.replicas))).collect()
        }
        None => {
            let moves = make_plan(&admin, &args.options).await?;
            let rate = args.throttle.map_or(COPY_BYTES_PER_SECOND, |rate| rate.0);
            print_moves(&moves, rate.clamp(1, COPY_BYTES_PER_SECOND), out)?;
            moves.into_iter().map(|it| (it.current.partition, Some(it.to))).collect()
        }
    };
    if moves.is_empty() {
        return Ok(());
    }
    let throttled = match args.throttle {
        Some(rate) => {
            let throttled = ThrottleScope::for_moves(&moves, &current_assignments(&admin).await?);
            throttled.apply(&admin, rate.0).await?;
            let limit = human_bytes(rate.0);
            let how = "if this is interrupted, 'corelog cluster unthrottle' removes the throttle";
            print_line(out, &format!("replication is throttled to {limit}/s; {how}"))?;
            Some(throttled)
        }
        None => None,
    };
    admin.reassign(&moves).await?;
    if args.no_wait {
        return print_line(out, "reassignment started");
    }
    let progress = Progress::steps("moved", moves.len() as u64);
    let mut idle_polls = 0;
    let off_target = loop {
        let left = admin.list_reassignments().await?.len();
        progress.set_position(moves.len().saturating_sub(left) as u64);
        if left == 0 {
            // The queried broker's metadata may not include the reassignment yet.
            let off_target = count_off_target(&admin, &moves).await?;
            if off_target == 0 || idle_polls == IDLE_POLLS_MAX {
                break off_target;
            }
            idle_polls += 1;
        }
        cluster.world().sleep(POLL_INTERVAL).await;
    };
    progress.clear();
    if let Some(throttled) = throttled {
        throttled.remove(&admin).await?;
    }
    if off_target > 0 {
        let what = format!(
            "{off_target} partitions did not reach their target: the reassignment was cancelled or changed"
        );
        return Err(CliError::Unfinished(what));
    }
    print_line(out, &format!("{} partitions have moved", moves.len()))
}

/// Counts the partitions whose replicas differ from their target assignment.
async fn count_off_target(
    admin: &Admin,
    moves: &[(NamedPartition, Option<Vec<i32>>)],
) -> Result<usize, ClientError> {
    let mut wanted: BTreeMap<&str, BTreeMap<i32, &[i32]>> = BTreeMap::new();
    for ((topic, partition), to) in moves {
        if let Some(to) = to {
            wanted.entry(topic).or_default().insert(*partition, to);
        }
    }
    let mut off_target = 0;
    for (topic, wanted) in wanted {
        let view = match admin.describe_topic(topic).await {
            Ok(view) => view,
            // The topic was deleted during the reassignment.
            Err(ClientError::NoSuchTopic(_)) => continue,
            Err(error) => return Err(error),
        };
        let has_moved = |it: &&PartitionView| {
            wanted.get(&it.index).is_none_or(|replicas| it.replicas[..] == **replicas)
        };
        off_target += view.partitions.iter().filter(|it| !has_moved(it)).count();
    }
    Ok(off_target)
}
