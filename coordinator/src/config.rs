//! What a coordinator is told when it starts, and why it may not.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use metadata::Record;
use protocol::Offset;
use runtime::Io;
use security::tls::Members;
use storage::Tuning;

use crate::members::ADDRESS_BYTES_MAX;

/// How a coordinator runs.
#[derive(Debug, Clone)]
pub struct CoordinatorConfig {
    /// Its number; the quorum names it.
    pub id: u32,
    /// Its data directory.
    pub dir: PathBuf,
    /// Where brokers and other coordinators connect.
    pub listen: SocketAddr,
    /// The coordinators that form the quorum when it begins, this one included, each with the `host:port` where the
    /// others reach it. Later the quorum itself says who belongs to it, and these are addresses to ask first.
    pub quorum: Quorum,
    /// Kafka's broker settings that count where nobody has set them on the cluster, such as `num.partitions`.
    pub settings: BTreeMap<String, String>,
    /// How the kernel is asked for I/O; by default io_uring, or epoll where that is forbidden.
    pub io: Option<Io>,
    /// A broker that was silent for so long is fenced.
    pub session_timeout: Duration,
    /// A broker whose connection has ended is fenced if it does not come back within this time.
    pub reconnect_timeout: Duration,
    /// How often leaderships go back to the preferred replicas, if `auto.leader.rebalance.enable` is on.
    pub balance_interval: Duration,
    /// How often the quorum's clock ticks: a leader that was silent for 10 to 20 ticks is replaced.
    pub tick: Duration,
    /// How many partitions the cluster may have.
    pub partitions_max: usize,
    /// Entries of the log after which a snapshot is taken.
    pub snapshot_entries: u64,
    /// What the log's journal may grow to, in bytes.
    pub journal_bytes: u64,
    /// Sizes inside the storage.
    pub tuning: Tuning,
    /// Run on any file system, also on one that forgets (tmpfs).
    pub any_file_system: bool,
    /// By what members know each other. Without it whoever connects is taken for one.
    pub members: Option<Members>,
    /// What the cluster begins with if this coordinator begins it, alone.
    pub beginning: Beginning,
}

/// What a new cluster begins with.
#[derive(Debug, Clone, Default)]
pub struct Beginning {
    /// Its id; without one it is drawn.
    pub cluster_id: Option<String>,
    /// The version of the metadata that `records` lead to.
    pub version: Offset,
    /// What builds the metadata; nothing for an empty cluster.
    pub records: Vec<Record>,
}

impl CoordinatorConfig {
    /// A coordinator with everything at its default.
    pub fn new(id: u32, dir: impl Into<PathBuf>, listen: SocketAddr, quorum: Quorum) -> Self {
        Self {
            id,
            dir: dir.into(),
            listen,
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
            // Decisions are small and few: what a start must write is, too.
            tuning: Tuning {
                ring_file_bytes: 2 << 20,
                group_bytes: 256 << 10,
                chunk_bytes: 256 << 10,
                ..Tuning::default()
            },
            any_file_system: false,
            members: None,
            beginning: Beginning::default(),
        }
    }
}

/// Coordinators by number, each with its `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Quorum(pub(crate) BTreeMap<u32, String>);

/// A text that names no quorum.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid quorum: {why}. Write 1@HOST:PORT,2@HOST:PORT,3@HOST:PORT")]
pub struct InvalidQuorum {
    text: String,
    why: &'static str,
}

impl Quorum {
    /// A quorum of one, reached at this `host:port`.
    pub fn alone(id: u32, address: String) -> Self {
        Self(BTreeMap::from([(id, address)]))
    }

    /// How many coordinators there are.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether it names nobody.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Where a coordinator is reached, `host:port`.
    pub fn address(&self, id: u32) -> Option<&str> {
        self.0.get(&id).map(String::as_str)
    }

    /// Reads `1@host:port,2@host:port`.
    ///
    /// # Errors
    /// [`InvalidQuorum`] says what is wrong with it.
    pub fn parse(text: &str) -> Result<Self, InvalidQuorum> {
        let wrong = |why| InvalidQuorum { text: text.to_owned(), why };
        let mut members = BTreeMap::new();
        for member in text.split(',').map(str::trim).filter(|member| !member.is_empty()) {
            let (id, address) = parse_member(member).map_err(wrong)?;
            if members.values().any(|other| *other == address) {
                return Err(wrong("an address is there twice"));
            }
            if members.insert(id, address).is_some() {
                return Err(wrong("a number is there twice"));
            }
        }
        match members.len() {
            0 => Err(wrong("it is empty")),
            1..=MEMBERS_MAX => Ok(Self(members)),
            _ => Err(wrong("more than 9 coordinators only make it slower")),
        }
    }
}

const MEMBERS_MAX: usize = 9;

impl std::fmt::Display for Quorum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (place, (id, address)) in self.0.iter().enumerate() {
            let comma = if place > 0 { "," } else { "" };
            write!(f, "{comma}{id}@{address}")?;
        }
        Ok(())
    }
}

/// Reads `4@host:port`.
pub(crate) fn parse_member(text: &str) -> Result<(u32, String), &'static str> {
    let (id, address) = text.split_once('@').ok_or("a member has no number")?;
    let id = id.parse().ok().filter(|id| *id > 0 && *id < (1 << 30));
    let id = id.ok_or("a member's number must be above 0")?;
    let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty());
    let port = port.and_then(|(_, port)| port.parse::<u16>().ok()).filter(|port| *port > 0);
    if port.is_none() || address.len() > ADDRESS_BYTES_MAX {
        return Err("a member has no HOST:PORT");
    }
    Ok((id, address.to_owned()))
}

/// Why a coordinator does not run, or no longer.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The quorum does not name it.
    #[error("coordinator {id} is not in the quorum {quorum}")]
    NotNamed {
        /// Its number.
        id: u32,
        /// The quorum.
        quorum: String,
    },
    /// Somebody else has the port, or the address is not this machine's.
    #[error("cannot listen on {address}: {error}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// What the system said.
        error: io::Error,
    },
    /// Another process uses the directory.
    #[error("{} is in use by another process", .0.display())]
    Locked(PathBuf),
    /// The directory is another coordinator's.
    #[error("{} is the directory of coordinator {found}, not of {id}", dir.display())]
    WrongOwner {
        /// The directory.
        dir: PathBuf,
        /// Whose it is.
        found: u32,
        /// Who wants it.
        id: u32,
    },
    /// Something that only this disk had is damaged.
    #[error("{}: {what}. No other coordinator has its data: restore the directory", dir.display())]
    Damaged {
        /// The directory.
        dir: PathBuf,
        /// What is damaged.
        what: String,
    },
    /// The file system does not keep what is written.
    #[error("{} is on {kind}, which keeps nothing through a restart", dir.display())]
    FileSystem {
        /// The directory.
        dir: PathBuf,
        /// The file system.
        kind: &'static str,
    },
    /// The disk failed.
    #[error("{}: {error}", dir.display())]
    Disk {
        /// The directory.
        dir: PathBuf,
        /// What the system said.
        error: io::Error,
    },
    /// The storage cannot use the directory.
    #[error("{0}")]
    Storage(String),
    /// The cluster has agreed on formats that this program does not know.
    #[error("the cluster's {0}")]
    Formats(String),
    /// The machine is unfit.
    #[error("this machine cannot run it: {0}")]
    Machine(io::Error),
    /// It ran, and cannot go on.
    #[error("the coordinator stops: {0}")]
    Failed(String),
}

#[cfg(test)]
mod tests;
