//! Decides which replicas and leaders should move. No I/O.
//!
//! The controller calls [`Balancer::step`] periodically, and `corelog cluster plan` calls [`plan`].
//! Both use the same planner. `docs/decisions/0041-balancer.md` explains the design.
//!
//! ```text
//! schedule   when a goal starts and ends, and how many moves run at a time
//! repair     lost replicas, full disks, racks      spread   data and leaders
//! planner    the assignment and the load of each broker during planning
//! local      moves between the shards and the directories of one broker
//! ```

pub mod local;
mod planner;
mod repair;
mod schedule;
mod spread;
#[cfg(test)]
mod tests;

use crate::planner::Planner;
pub use crate::schedule::{Balancer, Round, Settings};

/// The input of planning. Reassignments in progress count as complete.
#[derive(Debug, Clone, Default)]
pub struct Cluster {
    /// The registered brokers. Any other broker with a replica counts as [`State::Lost`].
    pub brokers: Vec<Broker>,
    /// All partitions, including those that must not move.
    pub partitions: Vec<Partition>,
}

/// A broker, as far as it matters for placement.
#[derive(Debug, Clone, Default)]
pub struct Broker {
    /// The broker id.
    pub id: i32,
    /// A broker without a rack shares a rack with no other.
    pub rack: Option<String>,
    /// What may move to and from it.
    pub state: State,
    /// The size of its disk; 0 if unknown.
    pub capacity_bytes: u64,
    /// The used space that belongs to no replica, such as journals and deleted topics.
    pub other_bytes: u64,
    /// If it has several disks: the size of the largest replica that one of them can take.
    pub replica_bytes_max: Option<u64>,
}

/// The role of a broker in planning.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum State {
    /// Takes part in all goals.
    #[default]
    Active,
    /// Started recently. Takes part only in repairs.
    Restarted,
    /// Runs, but receives nothing for now.
    Unavailable,
    /// Runs, but receives nothing and has no share of the load.
    Cordoned,
    /// Is down, and keeps its replicas.
    Down,
    /// Has been down for too long. Its replicas are rebuilt on other brokers.
    Lost,
    /// An operator wants its replicas on other brokers.
    Draining,
}

/// A partition with its load.
#[derive(Debug, Clone, Default)]
pub struct Partition {
    /// Any number that the partitions of one topic share.
    pub topic: usize,
    /// Broker ids, with the preferred leader first.
    pub replicas: Vec<i32>,
    /// The size of one replica.
    pub bytes: u64,
    /// How much a replica will grow within an hour at the recent rate, in bytes.
    pub growth: i64,
    /// The bytes per second that clients write to and read from the leader.
    pub traffic: u64,
    /// The broker from which a new replica would copy.
    pub leader: Option<i32>,
    /// The size of the ISR.
    pub in_sync: usize,
    /// The effective `min.insync.replicas`.
    pub in_sync_min: usize,
    /// Which goals may move it.
    pub mobility: Mobility,
    /// The goal of the balancer's move in progress.
    pub goal: Option<Goal>,
    /// The brokers that are still copying it for a reassignment.
    pub adding: Vec<i32>,
    /// The brokers that keep their replica until a reassignment completes.
    pub removing: Vec<i32>,
    /// The brokers that it has recently moved to or from. Only a rebuild reverses such a move.
    pub recent: Vec<i32>,
    /// The brokers on which its directory is offline.
    pub offline: Vec<i32>,
    /// Those of `offline` that are in `replicas` and have been offline for too long.
    pub lost: Vec<i32>,
    /// Whether its preferred leader has recently been changed.
    pub has_new_leader: bool,
}

/// Which goals may move a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mobility {
    /// All goals.
    #[default]
    Free,
    /// Only [`Goal::Rebuild`] and [`Goal::Disk`], until all its replicas are in sync.
    Degraded,
    /// Only those two, because an operator has chosen its replicas.
    Pinned,
    /// None.
    Fixed,
}

/// The goals, from the highest priority to the lowest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Goal {
    /// Replace the replicas of lost or draining brokers.
    Rebuild,
    /// Keep disks from filling.
    Disk,
    /// Spread each partition over as many racks as possible.
    Racks,
    /// Give each broker bytes and replicas in proportion to its capacity.
    Data,
    /// Give each broker the same leader traffic. Copies nothing.
    Leaders,
}

impl Goal {
    /// All goals, in the order of their priority.
    pub const ALL: [Self; 5] = [Self::Rebuild, Self::Disk, Self::Racks, Self::Data, Self::Leaders];

    /// The name in the metadata, in metrics and in JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Rebuild => "rebuild",
            Self::Disk => "disk",
            Self::Racks => "racks",
            Self::Data => "data",
            Self::Leaders => "leaders",
        }
    }
}

/// A change of one partition's replicas or of their order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// An index into [`Cluster::partitions`].
    pub partition: usize,
    /// The replicas afterwards, with the preferred leader first.
    pub target: Vec<i32>,
    /// The goal that the move serves.
    pub goal: Goal,
    /// Such as `the disk of broker 2 is 84 % full`. Names no topic.
    pub reason: String,
}

/// Why a goal cannot be reached.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stall {
    /// The goal.
    pub goal: Goal,
    /// The obstacle and its remedy. Names no topic.
    pub reason: String,
}

/// Why the partition with this index cannot get a replica that an operator's request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// Every available broker has a replica already.
    #[error("too few brokers remain for partition {0}")]
    TooFewBrokers(usize),
    /// The broker with this id is the best choice, and would be over 90 % full.
    #[error("broker {1} has no space for partition {0}")]
    NoSpace(usize, i32),
}

/// Plans an operator's request, and returns the final replicas of each partition. `factors` has
/// the replication factor for each partition. With `balance`, all goals apply, however small the
/// imbalance is; otherwise only the replicas of draining brokers move.
///
/// # Errors
/// No broker can take a replica.
pub fn plan(
    cluster: Cluster,
    factors: &[usize],
    balance: bool,
) -> Result<Vec<Vec<i32>>, PlanError> {
    let mut planner = Planner::new(cluster, usize::MAX);
    for (index, factor) in factors.iter().enumerate() {
        planner.resize(index, *factor)?;
        planner.drain(index)?;
    }
    if balance {
        planner.relieve_disks(&mut Default::default());
        planner.spread_over_racks();
        planner.spread(Goal::Data, schedule::MIN_BYTES);
        planner.spread(Goal::Leaders, schedule::MIN_TRAFFIC);
    }
    Ok(planner.partitions.into_iter().map(|it| it.replicas).collect())
}
