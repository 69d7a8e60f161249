//! What a broker is told when it starts: addresses, directory, memory, limits and defaults; and what it answers.
//!
//! Every value can come from a TOML file ([`FileConfig`]); command line flags override it. Unknown
//! keys are errors, because a misspelt `retention` must not be silently ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use protocol::BrokerId;
use runtime::Io;
use security::secret::Secret;
use security::tls::{Members, Trust};
use serde::Deserialize;
pub use storage::Tuning;

mod listeners;

pub use listeners::{
    Dialect, FileListener, JwksSource, ListenerConfig, ListenerError, Mechanism, OauthConfig,
    Protocol,
};

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// A user of the configuration file.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct FileUser {
    /// The file that the password is in.
    pub password_file: PathBuf,
}

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file is not TOML, or has a key nobody knows.
    #[error("{0}")]
    Syntax(#[from] toml::de::Error),
    /// A size such as `64MiB` could not be read.
    #[error("'{0}' is not a size: write a number of bytes, or a number with KiB, MiB, GiB or TiB")]
    Size(String),
    /// An address such as `127.0.0.1:9092` could not be read.
    #[error("'{value}' is not an address of the form HOST:PORT: {reason}")]
    Address { value: String, reason: String },
    /// It is not clear who may do what.
    #[error("{0}")]
    Authorization(String),
}

/// A broker's settings as they are meant, after file and flags were merged.
#[derive(Debug, Clone)]
pub struct BrokerConfig {
    /// The id by which clients know this broker.
    pub broker_id: BrokerId,
    /// The cluster whose coordinators decide.
    pub membership: Membership,
    /// The cluster this broker must belong to; without one, the coordinators are asked for theirs.
    pub cluster_id: Option<String>,
    /// The data directory. Created when it does not exist.
    pub dir: PathBuf,
    /// Where Kafka clients connect.
    pub kafka: SocketAddr,
    /// Where native clients connect.
    pub native: SocketAddr,
    /// Where `/metrics` and `/health` are served.
    pub admin: SocketAddr,
    /// Where else Kafka clients connect.
    pub listeners: Vec<ListenerConfig>,
    /// Users who get a password at the start, if they have none.
    pub users: Vec<(String, Secret)>,
    /// What Kafka clients are told to connect to, when it differs from `kafka`.
    pub advertise: Option<(String, u16)>,
    /// What native clients and other brokers are told to connect to, when it is not the host of `advertise`, or `native`.
    pub advertise_native: Option<(String, u16)>,
    /// The rack named to clients, if any.
    pub rack: Option<String>,
    /// How many cores serve. One executor, journal and cache each.
    pub shards: usize,
    /// How the kernel is asked for I/O; by default io_uring, or epoll where that is forbidden.
    pub io: Option<Io>,
    /// Bytes of memory for caches, over all shards.
    pub memory_bytes: u64,
    /// The journal's configured size per shard, in bytes.
    pub journal_bytes: u64,
    /// Everything on disk is read and verified this often, as far as 2 % of the time allow; never if `None`.
    pub scrub_interval: Option<Duration>,
    /// Accept a file system that cannot keep data (tmpfs).
    pub any_file_system: bool,
    /// Broker-wide Kafka settings by Kafka's names, e.g. `log.retention.ms`.
    pub kafka_settings: BTreeMap<String, String>,
    /// Who may do what is decided by rules; without them everybody may do everything.
    pub authorization: Option<Authorization>,
    /// What a stranger may use up.
    pub limits: Limits,
    /// Sizes inside the store, which simulations make tiny.
    pub tuning: Tuning,
}

impl BrokerConfig {
    /// How long a login holds at most (`connections.max.reauth.ms`); for as long as its connection if nothing is said.
    pub(crate) fn reauth_max(&self) -> Option<Duration> {
        let millis = self.kafka_settings.get("connections.max.reauth.ms")?.trim().parse().ok()?;
        (millis > 0).then(|| Duration::from_millis(millis))
    }

    /// What clients are told of one of the other listeners, which listens `at` an address.
    pub(crate) fn advertised_at(&self, listener: &ListenerConfig, at: SocketAddr) -> (String, u16) {
        let by_name = || self.advertise.as_ref().map(|(host, _)| (host.clone(), at.port()));
        listener.advertise.clone().or_else(by_name).unwrap_or_else(|| reachable(at))
    }

    /// Host and port that Kafka clients are told, and those that native clients and other brokers are told, of a broker that
    /// listens here. Who reaches one of the listeners by a name reaches the other by it, too. An address of all interfaces is
    /// none that anybody can connect to.
    pub(crate) fn advertised(
        &self,
        kafka: SocketAddr,
        native: SocketAddr,
    ) -> ((String, u16), (String, u16)) {
        let by_name = self.advertise.as_ref().map(|(host, _)| (host.clone(), native.port()));
        (
            self.advertise.clone().unwrap_or_else(|| reachable(kafka)),
            self.advertise_native.clone().or(by_name).unwrap_or_else(|| reachable(native)),
        )
    }
}

/// How it is decided who may do what, beside the rules that the cluster keeps (Kafka's ACLs).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Authorization {
    /// Principals such as `User:admin` who may do everything, whatever the rules say.
    pub super_users: BTreeSet<String>,
    /// What no rule is about, everybody may use.
    pub allow_everyone_if_no_acl_found: bool,
    /// The audit log goes to an internal topic, too.
    pub audit_topic: bool,
}

/// The address itself, unless it stands for all of a machine's.
fn reachable(at: SocketAddr) -> (String, u16) {
    match at.ip().is_unspecified() {
        true => ("localhost".to_owned(), at.port()),
        false => (at.ip().to_string(), at.port()),
    }
}

/// How a broker reaches its cluster.
#[derive(Debug, Clone)]
pub struct Membership {
    /// The coordinators' addresses, `HOST:PORT`. One that answers is enough.
    pub coordinators: Vec<String>,
    /// One of them runs in this process, and has the same settings.
    pub has_companion: bool,
    /// By what members know each other. Without it whoever reaches `native` or a coordinator is taken for one.
    pub members: Option<Members>,
}

impl Membership {
    /// What is shown to other members, and expected of them.
    pub(crate) fn trust(&self) -> Option<Trust> {
        self.members.as_ref().map(|members| members.trust.clone())
    }
}

/// `[members]` of the files of brokers and coordinators.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct FileMembers {
    /// The authority that signs for the members of this cluster and for nobody else, in PEM.
    pub ca: PathBuf,
    /// This member's certificate.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

/// Bounds on what connections and requests may use. Per shard unless the name says otherwise.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct Limits {
    /// The largest request frame, in bytes (Kafka's `socket.request.max.bytes`).
    pub request_max_bytes: u32,
    /// Memory for requests that were begun and not yet answered, in bytes.
    pub request_memory_bytes: u64,
    /// Memory for fetch responses being built or sent, in bytes.
    pub fetch_memory_bytes: u64,
    /// The largest fetch response, in bytes, whatever the client asks.
    pub fetch_max_bytes: u32,
    /// Answers a connection may owe before it is read no further.
    pub connection_in_flight_max: usize,
    /// Bytes of answers a connection may owe before it is read no further.
    pub connection_pending_bytes: usize,
    /// Connections to this broker, over all shards.
    pub connections_max: usize,
    /// Connections from one address, over all shards.
    pub connections_per_ip_max: usize,
    /// New connections a shard accepts per second.
    pub connections_per_second: u32,
    /// A connection without a request for so long is closed, in milliseconds.
    pub idle_ms: u64,
    /// A frame must be complete after so long, in milliseconds.
    pub frame_ms: u64,
    /// A client that must prove who it is has so long for it, in milliseconds.
    pub login_ms: u64,
    /// Fetches waiting for records.
    pub waiting_fetches_max: usize,
    /// Partitions one shard owns at most.
    pub partitions_max: usize,
    /// Consumer groups of this broker, over all shards.
    pub groups_max: usize,
    /// Transactional ids whose coordinator this broker is, over all shards.
    pub transactional_ids_max: usize,
    /// Transactions that are open.
    pub open_transactions_max: usize,
    /// Those of one user who has a name.
    pub open_transactions_per_user_max: usize,
    /// Commits of offsets that one group may make a second; 0 is no limit.
    pub group_commits_per_second: u32,
    /// New producer ids a minute; 0 is no limit.
    pub producer_ids_per_minute: u32,
    /// Idempotent producers that the partitions of a shard remember.
    pub producers_max: usize,
    /// Partitions that clients may create and delete a second (KIP-599); 0 is no limit.
    pub partition_changes_per_second: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            request_max_bytes: 100 << 20,
            request_memory_bytes: 256 * MIB,
            fetch_memory_bytes: 256 * MIB,
            fetch_max_bytes: 16 << 20,
            connection_in_flight_max: 100,
            connection_pending_bytes: 8 << 20,
            connections_max: 10_000,
            connections_per_ip_max: 5_000,
            connections_per_second: 200,
            idle_ms: 600_000,
            frame_ms: 30_000,
            login_ms: 10_000,
            waiting_fetches_max: 10_000,
            partitions_max: 20_000,
            groups_max: 10_000,
            transactional_ids_max: 100_000,
            open_transactions_max: 10_000,
            open_transactions_per_user_max: 5_000,
            group_commits_per_second: 0,
            producer_ids_per_minute: 10_000,
            producers_max: 100_000,
            partition_changes_per_second: 0,
        }
    }
}

impl Limits {
    /// How long a connection may stay silent.
    pub fn idle(&self) -> Duration {
        Duration::from_millis(self.idle_ms)
    }

    /// How long a client may take to prove who it is.
    pub fn login(&self) -> Duration {
        Duration::from_millis(self.login_ms)
    }

    /// How long a frame may take to arrive.
    pub fn frame(&self) -> Duration {
        Duration::from_millis(self.frame_ms)
    }
}

/// A configuration file. Every key is optional.
///
/// ```toml
/// dir = "/var/lib/corelog"
/// kafka = "0.0.0.0:9092"
/// advertise = "broker-1.example.com:9092"
/// memory = "4GiB"
///
/// [defaults]
/// "log.retention.hours" = "72"
///
/// [limits]
/// connections-max = 2000
/// ```
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct FileConfig {
    /// The cluster this broker must belong to.
    pub cluster_id: Option<String>,
    /// This broker's number in its cluster.
    pub id: Option<i32>,
    /// The coordinators of its cluster, `HOST:PORT` each.
    pub coordinators: Vec<String>,
    /// Where other coordinators and brokers reach the coordinator of `corelog dev`, `HOST:PORT`.
    pub coordinator: Option<String>,
    /// The data directory.
    pub dir: Option<PathBuf>,
    /// Accept a file system that cannot keep data (tmpfs).
    pub any_file_system: bool,
    /// Where Kafka clients connect, `HOST:PORT`.
    pub kafka: Option<String>,
    /// Where native clients connect, `HOST:PORT`.
    pub native: Option<String>,
    /// Where metrics and health are served, `HOST:PORT`.
    pub admin: Option<String>,
    /// What clients are told to connect to, `HOST:PORT`.
    pub advertise: Option<String>,
    /// The rack named to clients.
    pub rack: Option<String>,
    /// Where else Kafka clients connect, and what is asked of them there.
    pub listeners: Vec<FileListener>,
    /// Users who get a password at the start, if they have none, by name.
    pub users: BTreeMap<String, FileUser>,
    /// By what the members of the cluster know each other.
    pub members: Option<FileMembers>,
    /// How many cores serve.
    pub shards: Option<usize>,
    /// How the kernel is asked for I/O: `uring` or `epoll`.
    pub io: Option<String>,
    /// Memory for caches, e.g. `2GiB`.
    pub memory: Option<String>,
    /// Journal size per shard, e.g. `512MiB`.
    pub journal: Option<String>,
    /// Least time between two small writes of a shard's journal, in milliseconds. Default: 0.
    pub journal_interval_ms: Option<u8>,
    /// How often everything on disk is read and verified, in hours; 0 is never. Default: 24.
    pub scrub_hours: Option<u32>,
    /// Broker-wide Kafka settings, by Kafka's names.
    pub defaults: BTreeMap<String, toml::Value>,
    /// By what it is decided who may do what: `acl`, or nothing, and everybody may do everything.
    pub authorization: Option<String>,
    /// Principals who may do everything, such as `User:admin`.
    pub super_users: Vec<String>,
    /// Whether everybody may use what no rule is about.
    pub allow_everyone_if_no_acl_found: bool,
    /// Whether the audit log goes to the topic `__corelog_audit`, too.
    pub audit_topic: bool,
    /// Bounds on what strangers may use.
    pub limits: Limits,
    /// The keys that the file sets under `[limits]`. Others may be derived from the machine.
    #[serde(skip)]
    pub explicit_limits: BTreeSet<String>,
}

impl FileConfig {
    /// Reads a file's text.
    ///
    /// # Errors
    /// [`ConfigError::Syntax`] with line and key when the text is not TOML or a key is unknown.
    // So it is compiled in `cli`, which is optimized less: 200 KB of code that runs once.
    #[inline]
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let file: Self = toml::from_str(text)?;
        let table: toml::Table = toml::from_str(text)?;
        let limits = table.get("limits").and_then(toml::Value::as_table);
        let explicit_limits = limits.into_iter().flat_map(toml::Table::keys).cloned().collect();
        Ok(Self { explicit_limits, ..file })
    }

    /// What `scrub-hours` means.
    pub fn scrub_interval(&self) -> Option<Duration> {
        let hours = self.scrub_hours.unwrap_or(24);
        (hours > 0).then(|| Duration::from_secs(u64::from(hours) * 3600))
    }

    /// What `authorization` and the keys that belong to it mean.
    ///
    /// # Errors
    /// [`ConfigError::Authorization`] when it is another word, super users are no principals, or are named without it.
    pub fn authorization(&self) -> Result<Option<Authorization>, ConfigError> {
        let wrong = |what: String| Err(ConfigError::Authorization(what));
        match self.authorization.as_deref() {
            Some("acl") => {}
            Some(other) => {
                return wrong(format!("authorization = {other:?} is unknown; there is \"acl\""));
            }
            None if !self.super_users.is_empty() || self.allow_everyone_if_no_acl_found => {
                let what = "without authorization = \"acl\" all operations are allowed, and super-users and \
                            allow-everyone-if-no-acl-found have no effect";
                return wrong(what.to_owned());
            }
            None if self.audit_topic => {
                return wrong("audit-topic needs authorization = \"acl\"".to_owned());
            }
            None => return Ok(None),
        }
        let is_principal = |name: &&String| {
            name.split_once(':').is_some_and(|(kind, name)| !kind.is_empty() && !name.is_empty())
        };
        if let Some(name) = self.super_users.iter().find(|name| !is_principal(name)) {
            return wrong(format!(
                "super-users: {name:?} is not a principal; write \"User:{name}\""
            ));
        }
        Ok(Some(Authorization {
            super_users: self.super_users.iter().cloned().collect(),
            allow_everyone_if_no_acl_found: self.allow_everyone_if_no_acl_found,
            audit_topic: self.audit_topic,
        }))
    }

    /// The `[defaults]` table with every value as the text Kafka would carry.
    pub fn settings(&self) -> BTreeMap<String, String> {
        self.defaults
            .iter()
            .map(|(key, value)| {
                let text = match value {
                    toml::Value::String(text) => text.clone(),
                    other => other.to_string(),
                };
                (key.clone(), text)
            })
            .collect()
    }
}

/// Reads a size: plain bytes, or with a binary unit (`KiB`, `MiB`, `GiB`, `TiB`; `K`, `M`, `G`, `T`).
///
/// # Errors
/// [`ConfigError::Size`] when the text is no size or does not fit 64 bits.
pub fn parse_size(text: &str) -> Result<u64, ConfigError> {
    let wrong = || ConfigError::Size(text.to_owned());
    let trimmed = text.trim();
    let digits = trimmed.find(|c: char| !c.is_ascii_digit()).unwrap_or(trimmed.len());
    let (number, unit) = trimmed.split_at_checked(digits).ok_or_else(wrong)?;
    let number: u64 = number.parse().map_err(|_ignored: std::num::ParseIntError| wrong())?;
    let factor = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "kib" | "kb" => KIB,
        "m" | "mib" | "mb" => MIB,
        "g" | "gib" | "gb" => 1024 * MIB,
        "t" | "tib" | "tb" => 1024 * 1024 * MIB,
        _ => return Err(wrong()),
    };
    number.checked_mul(factor).ok_or_else(wrong)
}

/// Splits `HOST:PORT` as it is told to clients; the host is not looked up.
///
/// # Errors
/// [`ConfigError::Address`] when there is no port or no host.
pub fn parse_advertised(value: &str) -> Result<(String, u16), ConfigError> {
    let wrong =
        |reason: &str| ConfigError::Address { value: value.to_owned(), reason: reason.into() };
    let (host, port) = value.rsplit_once(':').ok_or_else(|| wrong("there is no ':'"))?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    if host.is_empty() {
        return Err(wrong("the host is empty"));
    }
    let port = port.parse().map_err(|_ignored: std::num::ParseIntError| {
        wrong("the port is not a number below 65536")
    })?;
    Ok((host.to_owned(), port))
}

/// Why a broker did not start, in one line for people.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port is in use, or the address is not this machine's.
    #[error("cannot listen for {what}: {error}")]
    Port { what: &'static str, error: io::Error },
    /// One of `[[listeners]]` cannot be opened.
    #[error("listener {name}: {reason}")]
    Listener { name: String, reason: String },
    /// The machine lacks something the broker needs.
    #[error("{0}")]
    Machine(String),
    /// The data directory cannot be used.
    #[error("data directory {}: {reason}", dir.display())]
    Directory { dir: PathBuf, reason: String },
    /// The cluster has agreed on formats that this program does not know.
    #[error("the cluster's {0}")]
    Formats(String),
    /// A broker-wide setting is unknown or has a value that it cannot have.
    #[error("{0}")]
    Settings(String),
    /// A shard could not start.
    #[error("{0}")]
    Shard(String),
}

/// Where a broker serves.
#[derive(Debug, Clone)]
pub struct Serving {
    /// Kafka clients.
    pub kafka: SocketAddr,
    /// Native clients.
    pub native: SocketAddr,
    /// Metrics and health.
    pub admin: SocketAddr,
    /// The other listeners, by name.
    pub listeners: Vec<(String, SocketAddr)>,
    /// The cluster's id.
    pub cluster_id: String,
    /// Shards, one per core.
    pub shards: usize,
    /// How the first shard asks the kernel for I/O; nothing if the machine is simulated.
    pub io: Option<Io>,
}

#[cfg(test)]
mod tests;
