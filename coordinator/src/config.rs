//! Coordinator configuration and startup errors.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use metadata::Record;
use protocol::Offset;
use runtime::IoBackend;
use security::tls::InterBrokerTls;
use storage::Tuning;

use crate::members::ADDRESS_BYTES_MAX;

/// The configuration of a coordinator.
#[derive(Debug, Clone)]
pub struct CoordinatorConfig {
    /// The coordinator's ID, which must appear in `quorum`.
    pub id: u32,
    /// The data directory.
    pub dir: PathBuf,
    /// The address to listen on for brokers and other coordinators.
    pub listen: SocketAddr,
    /// The address of the HTTP listener for `/metrics` and `/health`. There is none by default.
    pub admin: Option<SocketAddr>,
    /// The initial voters, including this coordinator, each with its advertised `host:port`. Once
    /// the cluster exists, the Raft log defines the membership and these serve only as bootstrap
    /// addresses.
    pub quorum: Quorum,
    /// Defaults for Kafka broker settings, such as `num.partitions`, used unless the cluster
    /// overrides them.
    pub settings: BTreeMap<String, String>,
    /// The I/O backend. Defaults to io_uring, or epoll where io_uring is not allowed.
    pub io: Option<IoBackend>,
    /// A broker that sends no heartbeat for this long is fenced.
    pub session_timeout: Duration,
    /// A broker whose connection has closed is fenced unless it reconnects within this time.
    pub reconnect_timeout: Duration,
    /// Interval between preferred leader elections, if `auto.leader.rebalance.enable` is set.
    pub balance_interval: Duration,
    /// The Raft tick interval. The election timeout is 10 to 20 ticks.
    pub tick: Duration,
    /// Maximum number of partitions in the cluster.
    pub partitions_max: usize,
    /// Number of Raft log entries between snapshots.
    pub snapshot_entries: u64,
    /// Maximum size of the Raft log's journal, in bytes.
    pub journal_bytes: u64,
    /// Maximum number of accepted connections.
    pub connections_max: usize,
    /// Buffer and file sizes of the storage layer.
    pub tuning: Tuning,
    /// Whether to allow non-durable file systems such as tmpfs.
    pub any_file_system: bool,
    /// Mutual TLS configuration for cluster nodes. If `None`, every connection is trusted as a
    /// cluster node.
    pub members: Option<InterBrokerTls>,
    /// The initial state of the cluster, if this coordinator creates it as a single-node quorum.
    pub initial_state: InitialState,
    /// The ID of the broker in the same process, if there is one. The coordinator reports it in the
    /// handshake, so that health checks can wait for that broker to register.
    pub broker_id: Option<i32>,
}

/// The initial state of a new cluster.
#[derive(Debug, Clone, Default)]
pub struct InitialState {
    /// The cluster ID. A random ID is generated if this is `None`.
    pub cluster_id: Option<String>,
    /// The metadata version after applying `records`.
    pub version: Offset,
    /// The initial metadata records; empty for an empty cluster.
    pub records: Vec<Record>,
}

impl CoordinatorConfig {
    /// Creates a configuration with default values for all other fields.
    pub fn new(id: u32, dir: impl Into<PathBuf>, listen: SocketAddr, quorum: Quorum) -> Self {
        Self {
            id,
            dir: dir.into(),
            listen,
            admin: None,
            quorum,
            settings: BTreeMap::new(),
            io: None,
            session_timeout: Duration::from_secs(2),
            reconnect_timeout: Duration::from_millis(500),
            balance_interval: Duration::from_secs(30),
            tick: Duration::from_millis(100),
            partitions_max: 200_000,
            snapshot_entries: 10_000,
            journal_bytes: 64 << 20,
            connections_max: 4_096,
            // Metadata writes are small and rare, so small files suffice and keep startup writes
            // low.
            tuning: Tuning {
                ring_file_bytes: 2 << 20,
                group_bytes: 256 << 10,
                chunk_bytes: 256 << 10,
                ..Tuning::default()
            },
            any_file_system: false,
            members: None,
            broker_id: None,
            initial_state: InitialState::default(),
        }
    }
}

/// A set of coordinators: a map from ID to `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Quorum(pub(crate) BTreeMap<u32, String>);

/// An error from parsing a quorum string.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid quorum: {why}. Write 1@HOST:PORT,2@HOST:PORT,3@HOST:PORT")]
pub struct InvalidQuorum {
    text: String,
    why: &'static str,
}

impl Quorum {
    /// A single-node quorum whose coordinator is at `address` (`host:port`).
    pub fn alone(id: u32, address: String) -> Self {
        Self(BTreeMap::from([(id, address)]))
    }

    /// The number of coordinators.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the quorum has no coordinators.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The `host:port` of every coordinator, in ID order.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.0.values().map(String::as_str)
    }

    /// The `host:port` of coordinator `id`, if it is in the quorum.
    pub fn address(&self, id: u32) -> Option<&str> {
        self.0.get(&id).map(String::as_str)
    }

    /// Parses a quorum of the form `1@host:port,2@host:port`.
    ///
    /// # Errors
    /// Fails if an entry is malformed, an ID or address is duplicated, or there are no or more than
    /// 9 entries.
    pub fn parse(text: &str) -> Result<Self, InvalidQuorum> {
        let wrong = |why| InvalidQuorum { text: text.to_owned(), why };
        let mut members = BTreeMap::new();
        for member in text.split(',').map(str::trim).filter(|member| !member.is_empty()) {
            let (id, address) = parse_member(member).map_err(wrong)?;
            if members.values().any(|other| *other == address) {
                return Err(wrong("duplicate address"));
            }
            if members.insert(id, address).is_some() {
                return Err(wrong("duplicate coordinator ID"));
            }
        }
        match members.len() {
            0 => Err(wrong("the list is empty")),
            1..=MEMBERS_MAX => Ok(Self(members)),
            _ => Err(wrong("more than 9 coordinators are not supported")),
        }
    }
}

/// The most coordinators in a quorum.
pub(crate) const MEMBERS_MAX: usize = 9;

impl std::fmt::Display for Quorum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (index, (id, address)) in self.0.iter().enumerate() {
            let comma = if index > 0 { "," } else { "" };
            write!(f, "{comma}{id}@{address}")?;
        }
        Ok(())
    }
}

/// Parses one entry of the form `4@host:port`.
pub(crate) fn parse_member(text: &str) -> Result<(u32, String), &'static str> {
    let (id, address) = text.split_once('@').ok_or("an entry has no coordinator ID")?;
    let id = id.parse().ok().filter(|id| *id > 0 && *id < (1 << 30));
    let id = id.ok_or("a coordinator ID must be above 0")?;
    let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty());
    let port = port.and_then(|(_, port)| port.parse::<u16>().ok()).filter(|port| *port > 0);
    if port.is_none() || address.len() > ADDRESS_BYTES_MAX {
        return Err("an entry has no HOST:PORT");
    }
    Ok((id, address.to_owned()))
}

/// An error that prevents a coordinator from starting, or stops it.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The coordinator's ID is not in the configured quorum.
    #[error("coordinator {id} is not in the quorum {quorum}")]
    NotNamed {
        /// The coordinator's ID.
        id: u32,
        /// The quorum.
        quorum: String,
    },
    /// The port is in use, or the address is not local.
    #[error("cannot listen on {address}: {error}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The operating system error.
        error: io::Error,
    },
    /// Another process uses the directory.
    #[error("{} is in use by another process", .0.display())]
    Locked(PathBuf),
    /// The directory belongs to a different coordinator.
    #[error("{} is the directory of coordinator {found}, not of {id}", dir.display())]
    WrongOwner {
        /// The directory.
        dir: PathBuf,
        /// The ID of the coordinator that owns the directory.
        found: u32,
        /// The ID of this coordinator.
        id: u32,
    },
    /// Data is damaged, and no other coordinator has a copy.
    #[error("{}: {what}. No other coordinator has its data: restore the directory", dir.display())]
    Damaged {
        /// The directory.
        dir: PathBuf,
        /// A description of the damage.
        what: String,
    },
    /// The directory is on a non-durable file system.
    #[error("{} is on {kind}, which does not keep data across a restart", dir.display())]
    FileSystem {
        /// The directory.
        dir: PathBuf,
        /// The file system.
        kind: &'static str,
    },
    /// An I/O error in the data directory.
    #[error("{}: {error}", dir.display())]
    Disk {
        /// The directory.
        dir: PathBuf,
        /// The operating system error.
        error: io::Error,
    },
    /// The storage layer cannot open the directory.
    #[error("{0}")]
    Storage(String),
    /// The cluster's format level is newer than this release supports.
    #[error("the cluster's {0}")]
    Formats(String),
    /// The runtime cannot be started on this machine.
    #[error("cannot start the runtime on this machine: {0}")]
    Machine(io::Error),
    /// The coordinator failed while running.
    #[error("the coordinator stopped: {0}")]
    Failed(String),
}

#[cfg(test)]
mod tests;
