//! Runs a partition reassignment and reports its progress, for the commands that move replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal, Write};
use std::time::Duration;

use client::{
    Admin, Cluster, NamedPartition, PartitionReassignment, PlannedMove, ReassignmentGoal,
    ReassignmentStatus,
};

use crate::support::error::CliError;
use crate::support::print::{counted, id_list, new_table, print_line};
use crate::support::progress::Progress;
use crate::support::size::{Size, human_bytes};
use crate::support::throttle::ThrottleScope;

/// Assumed replication rate, used to estimate how long a reassignment takes.
pub(crate) const COPY_BYTES_PER_SECOND: u64 = 100 << 20;
/// How often the list of reassignments is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often the replica sizes are fetched from all brokers, and progress is printed to a pipe.
const STATUS_INTERVAL: Duration = Duration::from_secs(5);
/// How many polls may find partitions off target, with no reassignment in progress, before the
/// command fails.
const IDLE_POLLS_MAX: u32 = 10;
/// The maximum number of blocked partitions to explain while waiting.
const BLOCKERS_MAX: usize = 10;

/// A reassignment to run.
pub(crate) struct Reassignment {
    pub(crate) moves: Vec<PlannedMove>,
    /// The brokers being drained. Earlier reassignments away from them are waited for, too.
    pub(crate) drain: Vec<i32>,
    /// The replication rate per broker and second.
    pub(crate) throttle: Option<Size>,
    /// Whether the planner chose the replicas, so that the balancer may change them later.
    pub(crate) unpins: bool,
}

impl Reassignment {
    /// Plans the moves for `goal`. Cordons the brokers to drain, so that they stay empty.
    pub(crate) async fn prepare(
        admin: &Admin,
        goal: &ReassignmentGoal,
        throttle: Option<Size>,
        out: &mut dyn Write,
    ) -> Result<Self, CliError> {
        // Plan first, so that an impossible goal changes nothing.
        let mut moves = admin.plan_reassignment(goal).await?;
        if !goal.drain.is_empty() && goal.topics.is_empty() {
            for id in &goal.drain {
                admin.set_cordoned(*id, true).await?;
                let undo = format!("'corelog cluster decommission {id} --cancel' undoes this");
                print_line(
                    out,
                    &format!("broker {id} is cordoned and gets no new partitions; {undo}"),
                )?;
            }
            // A topic may have been created before the brokers were cordoned.
            moves = admin.plan_reassignment(goal).await?;
        }
        let rate = throttle.map_or(COPY_BYTES_PER_SECOND, |rate| rate.0);
        print_moves(&moves, rate.clamp(1, COPY_BYTES_PER_SECOND), out)?;
        // The controller does not pin a partition for leaving a cordoned broker. A topic that
        // leaves a broker on its own must stay pinned, or the balancer would move it back.
        let unpins = goal.drain.is_empty()
            || goal.topics.is_empty() && (goal.balance || goal.replication_factor.is_some());
        Ok(Self { moves, drain: goal.drain.clone(), throttle, unpins })
    }

    /// Starts the moves.
    pub(crate) async fn start(&self, admin: &Admin) -> Result<(), CliError> {
        admin.start_reassignment(&self.moves).await?;
        if self.unpins {
            admin
                .unpin(&Vec::from_iter(self.moves.iter().map(|it| it.current.partition.clone())))
                .await?;
        }
        Ok(())
    }

    /// Starts the moves and waits until they are complete.
    pub(crate) async fn run(&self, cluster: &Cluster, out: &mut dyn Write) -> Result<(), CliError> {
        let admin = Admin::new(cluster);
        let throttle = self.throttle.filter(|_| !self.moves.is_empty());
        let mut applied = None;
        if let Some(rate) = throttle {
            applied = Some(ThrottleScope::for_moves(&self.moves).apply(&admin, rate.0).await?);
            let limit = human_bytes(rate.0);
            let how = "if this is interrupted, 'corelog cluster unthrottle' removes the throttle";
            print_line(out, &format!("replication is throttled to {limit}/s; {how}"))?;
        }
        if !self.moves.is_empty() {
            self.start(&admin).await?;
        }
        let (off_target, deleted) = self.wait(cluster, &admin, out).await?;
        if let Some(applied) = applied
            && !applied.undo(&admin).await?
        {
            let why = "the brokers keep their throttle for another reassignment";
            print_line(out, &format!("{why}; run 'corelog cluster unthrottle' after that"))?;
        }
        if off_target > 0 {
            return Err(CliError::Unfinished(format!(
                "{} did not reach the target: the reassignment was cancelled or changed",
                counted(off_target, "partition")
            )));
        }
        if deleted > 0 {
            let count = counted(deleted, "partition");
            print_line(out, &format!("skipped {count} whose topic was deleted"))?;
        }
        match self.moves.len() - deleted {
            0 => Ok(()),
            1 => print_line(out, "1 partition has moved"),
            count => print_line(out, &format!("{count} partitions have moved")),
        }
    }

    /// Waits until no move is in progress. Returns the number of partitions whose replicas differ
    /// from their target, and of those of deleted topics.
    async fn wait(
        &self,
        cluster: &Cluster,
        admin: &Admin,
        out: &mut dyn Write,
    ) -> Result<(usize, usize), CliError> {
        let world = cluster.world();
        let own: BTreeSet<&NamedPartition> =
            self.moves.iter().map(|it| &it.current.partition).collect();
        let is_awaited = |it: &PartitionReassignment| {
            own.contains(&it.partition) || it.removing.iter().any(|id| self.drain.contains(id))
        };
        let progress = Progress::steps("moved", self.moves.len() as u64);
        let (mut idle_polls, mut explained) = (0, BTreeSet::new());
        let mut next_status = world.now() + 2 * POLL_INTERVAL;
        loop {
            let ongoing = admin.list_reassignments().await?.into_iter().filter(is_awaited);
            let left: BTreeSet<NamedPartition> = ongoing.map(|it| it.partition).collect();
            progress.set_position(self.moves.len().saturating_sub(left.len()) as u64);
            if left.is_empty() {
                // The queried broker's metadata may not include the reassignment yet.
                let (off_target, copying, deleted) = self.count_off_target(admin).await?;
                if off_target + copying == 0 || idle_polls == IDLE_POLLS_MAX {
                    progress.clear();
                    return Ok((off_target, deleted));
                }
                idle_polls += 1;
            } else if world.now() >= next_status {
                next_status = world.now() + STATUS_INTERVAL;
                let mut status = admin.reassignment_status().await?;
                status.retain(|it| left.contains(&(it.topic.clone(), it.partition)));
                let blocked = status.iter().filter_map(blocked_line).take(BLOCKERS_MAX);
                for line in blocked.filter(|line| explained.insert(line.clone())) {
                    progress.suspend(|| print_line(out, &line))?;
                }
                if !std::io::stderr().is_terminal() {
                    print_line(out, &summary(&status))?;
                }
            }
            world.sleep(POLL_INTERVAL).await;
        }
    }

    /// Counts the partitions whose replicas differ from their target, those with an added replica
    /// that is not in sync, and those of deleted topics.
    async fn count_off_target(&self, admin: &Admin) -> Result<(usize, usize, usize), CliError> {
        let topics = admin.describe_all_topics().await?;
        let topics: BTreeMap<&str, _> = topics.iter().map(|it| (it.name(), it)).collect();
        let views = self.moves.iter().filter_map(|it| {
            let (topic, index) = &it.current.partition;
            Some((it, topics.get(topic.as_str())?.partition(*index)?))
        });
        // If a move only adds replicas, the replica list equals the target as soon as the move
        // begins. Only the ISR shows whether the copy is complete.
        let copying = views.clone().filter(|(it, view)| {
            it.to.iter().any(|id| !it.current.replicas.contains(id) && !view.in_sync.contains(id))
        });
        let is_deleted = |it: &&PlannedMove| !topics.contains_key(it.current.partition.0.as_str());
        Ok((
            views.filter(|(it, view)| view.replicas != it.to).count(),
            copying.count(),
            self.moves.iter().filter(is_deleted).count(),
        ))
    }
}

/// Returns the line that explains why a reassignment is blocked, if it is.
pub(crate) fn blocked_line(status: &ReassignmentStatus) -> Option<String> {
    let reason = status.blocked.as_ref()?;
    Some(format!("{}:{} is waiting: {reason}", status.topic, status.partition))
}

/// Summarizes the reassignments in progress in one line.
pub(crate) fn summary(status: &[ReassignmentStatus]) -> String {
    let copied = human_bytes(status.iter().map(|it| it.copied_bytes).sum());
    let total = human_bytes(status.iter().map(|it| it.total_bytes).sum());
    let blocked = match status.iter().filter(|it| it.blocked.is_some()).count() {
        0 => String::new(),
        count => format!(", {count} blocked"),
    };
    let count = counted(status.len(), "reassignment");
    format!("{count} in progress{blocked}: {copied} of {total} copied")
}

/// Prints the moves as a table, with the time that they take at `rate` bytes per second.
pub(crate) fn print_moves(
    moves: &[PlannedMove],
    rate: u64,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    if moves.is_empty() {
        return print_line(out, "no partitions need to move");
    }
    let mut table = new_table(&["TOPIC", "PARTITION", "FROM", "TO", "TO COPY"]);
    let (internal, others): (Vec<_>, Vec<_>) =
        moves.iter().partition(|it| inspect::cluster::is_internal_topic(&it.current.partition.0));
    for it in others.into_iter().chain(internal) {
        let (topic, partition) = it.current.partition.clone();
        let (from, to) = (id_list(&it.current.replicas), id_list(&it.to));
        table.add_row([topic, partition.to_string(), from, to, human_bytes(it.copied_bytes())]);
    }
    print_line(out, &table.trim_fmt())?;
    let bytes: u64 = moves.iter().map(PlannedMove::copied_bytes).sum();
    let (count, size, seconds) =
        (counted(moves.len(), "partition"), human_bytes(bytes), bytes / rate);
    let rate = human_bytes(rate);
    print_line(out, &format!("{count} to move, {size} to copy: about {seconds} s at {rate}/s"))
}

/// Formats the moves as a JSON array.
pub(crate) fn moves_json(moves: &[PlannedMove]) -> serde_json::Value {
    let one = |it: &PlannedMove| {
        let (topic, partition) = &it.current.partition;
        serde_json::json!({
            "topic": topic, "partition": partition, "from": it.current.replicas, "to": it.to,
            "bytes": it.copied_bytes(),
        })
    };
    moves.iter().map(one).collect()
}
