//! The kinds of faults, with their numbers in the fault matrix of `docs/internals/reliability.md`.

/// A fault to inject into cluster nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Fault {
    /// Kill the broker that leads the most partitions, and restart it once the others have taken
    /// over.
    KillLeader,
    /// Kill a broker that leads no partitions, and restart it.
    KillFollower,
    /// Kill all brokers simultaneously.
    KillBrokers,
    /// Kill a broker, then up to five more times while it recovers.
    KillAgain,
    /// Kill a coordinator.
    KillCoordinator,
    /// Kill all coordinators. Partition leaders must keep working without them.
    KillCoordinators,
    /// Pause the broker that leads the most partitions until they have new leaders, then resume it.
    PauseBroker,
    /// Pause one broker, then another, and kill the third in the meantime.
    PauseInTurn,
    /// Kill two brokers in turn and restart the first. The two live brokers must make progress.
    ReturnOne,
    /// Perform a graceful rolling restart of all brokers and coordinators.
    RestartAll,
    /// Kill a broker and flip bits in its segments.
    FlipSegments,
    /// Kill a broker and flip bits in its journal.
    FlipJournal,
    /// Kill a broker and truncate one of its files.
    CutShort,
    /// Restart a broker with an empty disk.
    Wipe,
    /// Isolate the broker that leads the most partitions from all other nodes.
    Isolate,
    /// Isolate a coordinator from all other nodes.
    IsolateCoordinator,
    /// Drop traffic from other nodes to the broker that leads the most partitions.
    Deafen,
    /// Drop traffic to other nodes from the broker that leads the most partitions.
    Mute,
    /// Partition two brokers from each other.
    Estrange,
    /// Reset all connections of all nodes several times per second.
    Reset,
}

/// The default set of faults.
pub(crate) const FAULTS: &[Fault] = &[
    Fault::KillLeader,
    Fault::KillFollower,
    Fault::KillBrokers,
    Fault::KillAgain,
    Fault::KillCoordinator,
    Fault::KillCoordinators,
    Fault::PauseBroker,
    Fault::PauseInTurn,
    Fault::ReturnOne,
    Fault::RestartAll,
    Fault::FlipSegments,
    Fault::FlipJournal,
    Fault::CutShort,
    Fault::Wipe,
    Fault::Isolate,
    Fault::IsolateCoordinator,
    Fault::Deafen,
    Fault::Mute,
    Fault::Estrange,
    Fault::Reset,
];

impl Fault {
    /// Whether all replicas must be in sync before this fault. Only one disk may fail at a time.
    pub(crate) fn needs_whole_cluster(self) -> bool {
        let on_disks = [Self::FlipSegments, Self::FlipJournal, Self::CutShort, Self::Wipe];
        // An operator doing a rolling restart also checks the cluster before each step.
        self == Self::RestartAll || on_disks.contains(&self)
    }

    /// Whether this fault requires each node to have its own host.
    pub(crate) fn needs_hosts(self) -> bool {
        let between_hosts =
            [Self::Isolate, Self::IsolateCoordinator, Self::Deafen, Self::Mute, Self::Estrange];
        between_hosts.contains(&self)
    }

    /// The fault's number and description, as counted by `ci/faults`.
    pub(crate) fn name(self) -> (&'static str, &'static str) {
        match self {
            Self::KillLeader => ("F1", "a leader is killed"),
            Self::KillFollower => ("F2", "a follower is killed"),
            Self::KillBrokers => ("F3", "all brokers are killed"),
            Self::KillAgain => ("F5", "a broker is killed while it recovers"),
            Self::KillCoordinator => ("F6", "a coordinator is killed"),
            Self::KillCoordinators => ("F6", "all coordinators are killed"),
            Self::PauseBroker => ("F7", "a leader is paused"),
            Self::PauseInTurn => ("F8", "two brokers are paused in turn, the third is killed"),
            Self::ReturnOne => ("F8", "one of two killed brokers restarts"),
            Self::RestartAll => ("F9", "all nodes are restarted in turn"),
            Self::FlipSegments => ("F18", "bits flip in a broker's segments"),
            Self::FlipJournal => ("F19", "bits flip in a broker's journal"),
            Self::CutShort => ("F23", "a broker's file is truncated"),
            Self::Wipe => ("F28", "a broker's disk is wiped"),
            Self::Isolate => ("F29", "a broker is isolated"),
            Self::IsolateCoordinator => ("F29", "a coordinator is isolated"),
            Self::Deafen => ("F30", "a broker's inbound traffic is dropped"),
            Self::Mute => ("F30", "a broker's outbound traffic is dropped"),
            Self::Estrange => ("F31", "two brokers cannot reach each other"),
            Self::Reset => ("F33", "all connections are reset"),
        }
    }
}
