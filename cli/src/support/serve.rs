//! Code shared by `corelog dev`, `broker` and `server`: flags, the `--config` file and the `ready`
//! line.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use broker::ServingInfo;
use broker::config::{
    BrokerConfig, ConfigError, FileConfig, FileConsole, FileOtlp, FileRegistry, Membership, Tuning,
    parse_advertised, parse_size,
};
use clap::Args;
use client::ClusterConfig;
use protocol::BrokerId;
use runtime::{IoBackend, ResourceLimits, UnknownIoBackend};
use security::nodes::Node;

use crate::support::console::ConsoleArgs;
use crate::support::demo::Demo;
use crate::support::error::CliError;
use crate::support::http_service::HttpSettings;
use crate::support::iceberg::IcebergSettings;
use crate::support::logs::{self, LogArgs};
use crate::support::members;
use crate::support::object_storage::{open_for_broker, read_backup_key};
use crate::support::otlp::Otlp;
use crate::support::password::{password, read_token_keys};
use crate::support::services::supervisor::Supervisor;
use crate::support::services::{HttpListener, LocalBroker, Service, ServicesConfig};
use crate::support::settings::format_toml_error;
use crate::support::size::Size;

pub(crate) mod resources;

/// Default maximum size of each shard's journal.
const JOURNAL_BYTES: u64 = 512 << 20;

/// Flags of `dev` and `broker`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ServeArgs {
    /// Data directory; created if it does not exist [default: ./corelog-data].
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Directories for partitions, one on each disk [default: the data directory].
    #[arg(long, value_name = "DIR,...", value_delimiter = ',')]
    log_dirs: Vec<PathBuf>,
    /// Listen address for Kafka clients [default: 127.0.0.1:9092].
    #[arg(long, value_name = "HOST:PORT")]
    kafka: Option<String>,
    /// Listen address for native clients [default: 127.0.0.1:9192].
    #[arg(long, value_name = "HOST:PORT")]
    native: Option<String>,
    /// Listen address for metrics and health checks [default: 127.0.0.1:9644].
    #[arg(long, value_name = "HOST:PORT")]
    admin: Option<String>,
    /// Listen address of the schema registry [default: 127.0.0.1:8081 for dev, off for broker].
    #[arg(long, value_name = "HOST:PORT|off")]
    registry: Option<String>,
    /// Write Iceberg tables, and serve their catalog at this address [default: 127.0.0.1:8181 for
    /// dev with an object store, otherwise off].
    #[arg(long, value_name = "HOST:PORT|off")]
    iceberg: Option<String>,
    #[command(flatten)]
    console: ConsoleArgs,
    /// Address advertised to Kafka clients [default: the --kafka address; in a cluster, required if
    /// that is a wildcard address].
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Number of shards, each using one core [default: the CPUs available to this process].
    #[arg(long, value_name = "COUNT")]
    shards: Option<usize>,
    /// How many of the shards hold partitions; all serve connections [default: all, or with
    /// --disk-iops one for each 1500].
    #[arg(long, value_name = "COUNT", env = "CORELOG_STORAGE_SHARDS")]
    storage_shards: Option<usize>,
    /// The I/O backend [default: uring, or epoll where io_uring is forbidden].
    #[arg(long, value_name = "uring|epoll|glommio", env = "CORELOG_IO")]
    io: Option<IoBackend>,
    /// Maximum cache memory across all shards [default: a quarter of the available memory, at most
    /// 1GiB].
    #[arg(long, value_name = "SIZE")]
    memory: Option<Size>,
    /// The disk's budget of operations per second, e.g. 3000 [default: learned at run time].
    #[arg(long, value_name = "COUNT", env = "CORELOG_DISK_IOPS")]
    disk_iops: Option<u32>,
    /// The disk's budget of bytes per second, e.g. 125MiB [default: learned at run time].
    #[arg(long, value_name = "SIZE", env = "CORELOG_DISK_BANDWIDTH")]
    disk_bandwidth: Option<Size>,
    /// Group commit: minimum time between small journal writes. Saves CPU, but delays
    /// acknowledgements by up to this long. A disk's IOPS budget does not need it [default: 0].
    #[arg(long, value_name = "MS", env = "CORELOG_JOURNAL_INTERVAL_MS")]
    journal_interval_ms: Option<u8>,
    /// Enable tiered storage with this object store: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX,
    /// az://CONTAINER/PREFIX or file:///PATH. All brokers of a cluster must use the same one.
    #[arg(long, value_name = "URL", env = "CORELOG_OBJECT_STORAGE")]
    object_storage: Option<String>,
    /// Back up users' credentials to the object store, encrypted with the key in this file. Keep a
    /// copy of the key outside the cluster.
    #[arg(long, value_name = "FILE", env = "CORELOG_BACKUP_KEY_FILE")]
    backup_key_file: Option<PathBuf>,
    /// Create this SCRAM user, unless it exists, before accepting clients. Use it for the first
    /// user of a new cluster.
    #[arg(long, value_name = "NAME=PASSWORD_FILE", value_parser = user_and_file)]
    add_user: Vec<(String, PathBuf)>,
    /// Read settings from this TOML file. Flags take precedence; unknown keys are errors.
    #[arg(long, value_name = "FILE", env = "CORELOG_CONFIG")]
    config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) log: LogArgs,
}

fn user_and_file(text: &str) -> Result<(String, PathBuf), &'static str> {
    let parts = text.split_once('=').filter(|(name, file)| !name.is_empty() && !file.is_empty());
    let (name, file) = parts.ok_or("expected a name and a file, as in admin=admin.password")?;
    Ok((name.to_owned(), file.into()))
}

impl ServeArgs {
    /// Reads the `--config` file, or returns the defaults if none is given.
    pub(crate) fn file(&self) -> Result<FileConfig, CliError> {
        self.config.as_deref().map_or_else(|| Ok(FileConfig::default()), read_file)
    }

    /// Prepares the services of `broker` that are not off, and binds their addresses.
    pub(crate) fn bind_services(
        &self,
        sections: &ServiceSections,
        broker: &BrokerConfig,
        is_on_by_default: bool,
    ) -> Result<Services, CliError> {
        let (folder, io) = (self.folder(), broker.io);
        let otlp = self.otlp(sections.otlp.as_ref(), broker)?;
        let memory = sections.memory.as_deref().map(parse_size).transpose().map_err(usage)?;
        let allowance = ResourceLimits::of_this_process();
        let memory_bytes =
            resources::services_memory(memory, broker.object_storage.is_some(), &allowance)?;
        if memory.is_some_and(|it| it > allowance.memory_bytes.saturating_sub(broker.memory_bytes))
        {
            tracing::warn!("memory and services-memory exceed the available memory; lower them");
        }

        let registry =
            self.http_settings(Service::Registry, &sections.registry, broker, is_on_by_default)?;
        let registry_listener = registry.as_ref().map(|it| it.bind(folder, io)).transpose()?;
        let registry_url = registry_listener.as_ref().map(HttpListener::local_url);
        let id = broker.broker_id.get();
        let console =
            self.console.merge(&sections.console, is_on_by_default, id, registry_url.clone());
        let console_listener = console.as_ref().map(|it| it.bind(folder, io)).transpose()?;
        let console_url = console_listener.as_ref().map(|it| it.url.clone());

        let (store, mut iceberg, mut iceberg_listener) =
            (broker.object_storage.as_ref(), None, None);
        if let Some(http) = self.http_settings(
            Service::Iceberg,
            &sections.iceberg,
            broker,
            is_on_by_default && store.is_some(),
        )? {
            let store = store.ok_or_else(|| {
                CliError::Usage("the Iceberg service needs --object-storage".to_owned())
            })?;
            iceberg = Some(IcebergSettings {
                catalog_url: iceberg_listener.insert(http.bind(folder, io)?).url.clone(),
                http,
                object_storage: store.url().to_owned(),
                instance: format!("broker-{id}"),
                memory_bytes,
                is_dev: is_on_by_default,
            });
        }

        let (folder, io, log) = (folder.into(), io.map(|it| it.to_string()), self.log.clone());
        let config = ServicesConfig { registry, console, iceberg, folder, io, memory_bytes, log };
        let listeners: Vec<_> =
            registry_listener.into_iter().chain(console_listener).chain(iceberg_listener).collect();
        let supervisor = (!listeners.is_empty()).then(|| Supervisor::new(config, listeners));
        let supervisor = supervisor.transpose().map_err(CliError::Services)?;
        Ok(Services { supervisor, registry_url, console_url, otlp, demo: None })
    }

    fn http_settings(
        &self,
        service: Service,
        file: &FileRegistry,
        broker: &BrokerConfig,
        is_on_by_default: bool,
    ) -> Result<Option<HttpSettings>, CliError> {
        let flag = if matches!(service, Service::Iceberg) { &self.iceberg } else { &self.registry };
        let address = match flag.as_deref().or(file.address.as_deref()) {
            Some("off") => return Ok(None),
            None if !is_on_by_default => return Ok(None),
            address => address.map(socket_addr).transpose()?,
        };
        let password_file = file.password_file.as_ref().map(|it| self.folder().join(it));
        if password_file.is_some_and(|it| it == Path::new("-") || it.exists() && !it.is_file()) {
            let message = "`password-file` must be a regular file, because each start \
                           of the services process reads it";
            return Err(CliError::Usage(format!("[{}]: {message}", service.section())));
        }
        // With `bootstrap`, only the cluster there can report whether it has an authorizer.
        let authorization = broker.authorization.clone();
        let authorization = authorization.or(file.bootstrap.as_ref().map(|_| Default::default()));
        Ok(Some(HttpSettings { service, file: file.clone(), address, authorization }))
    }

    /// Prepares the OTLP exporter of `broker`, if the configuration file has a section for it.
    fn otlp(
        &self,
        file: Option<&FileOtlp>,
        broker: &BrokerConfig,
    ) -> Result<Option<Otlp>, CliError> {
        file.map(|file| Otlp::new(file, self.folder(), broker)).transpose()
    }

    /// The directory against which relative paths in the configuration file are resolved.
    fn folder(&self) -> &Path {
        self.config.as_deref().and_then(Path::parent).unwrap_or(Path::new(""))
    }
}

/// The parts of a configuration file that are for the services.
pub(crate) struct ServiceSections {
    registry: FileRegistry,
    iceberg: FileRegistry,
    console: FileConsole,
    otlp: Option<FileOtlp>,
    memory: Option<String>,
}

impl ServiceSections {
    pub(crate) fn of(file: &FileConfig) -> Self {
        Self {
            registry: file.registry.clone(),
            iceberg: file.iceberg.clone(),
            console: file.console.clone(),
            otlp: file.otlp.clone(),
            memory: file.services_memory.clone(),
        }
    }
}

/// The clients of the cluster that start and stop with a broker.
pub(crate) struct Services {
    supervisor: Option<Supervisor>,
    pub(crate) registry_url: Option<String>,
    console_url: Option<String>,
    otlp: Option<Otlp>,
    pub(crate) demo: Option<Demo>,
}

/// Runs a broker and its services until the process receives a stop signal.
pub(crate) fn run(config: BrokerConfig, services: Services) -> Result<(), CliError> {
    let advertised = config.advertise.clone().map(|(host, port)| {
        client::Broker { id: config.broker_id.get(), host, port, rack: None }.address()
    });
    // The services stop when they are dropped, which must not happen on a shard.
    let owner = Arc::new(services);
    let services = Arc::clone(&owner);
    broker::run(config, move |serving| {
        let address = reachable(serving.kafka).to_string();
        let local = LocalBroker { address, advertised: advertised.clone() };
        if let Some(supervisor) = &services.supervisor {
            supervisor.start(local.clone());
        }
        if let Some(otlp) = &services.otlp {
            otlp.exporter.start(local.complete(otlp.cluster.clone()));
        }
        if let Some(demo) = &services.demo {
            demo.start(local.complete(ClusterConfig::kafka("")));
        }
        let console = services.console_url.clone();
        // Scripts read the log after the `ready` line, and standard output may block.
        let (serving, advertised) = (serving.clone(), advertised.clone());
        logs::after_flush(move || announce(&serving, advertised.as_deref(), console.as_deref()));
    })?;
    Ok(())
}

/// Notifies systemd and prints the `ready` line that scripts wait for.
fn announce(serving: &ServingInfo, advertised: Option<&str>, console: Option<&str>) {
    crate::support::notify::ready();
    let mut out = std::io::stdout().lock();
    let ServingInfo { kafka, native, admin, listeners, cluster_id, shards, io } = serving;
    let others: String =
        listeners.iter().map(|(name, address)| format!(", listener {name} {address}")).collect();
    let advertised = match advertised {
        Some(address) => format!(", advertised {address}"),
        None if kafka.ip().is_unspecified() => format!(", advertised localhost:{}", kafka.port()),
        None => String::new(),
    };
    let io = io.map_or_else(|| "simulated".to_owned(), |io| io.to_string());
    let console = console.map(|url| format!(", console {url}")).unwrap_or_default();
    let written = writeln!(
        out,
        "ready: kafka {kafka}, native {native}, admin {admin}, cluster {cluster_id}, shards {shards}, io {io}{advertised}{others}{console}"
    );
    if written.and_then(|()| out.flush()).is_err() {
        tracing::warn!("cannot write to standard output; continuing to serve");
    }
}

pub(crate) fn read_file(path: &Path) -> Result<FileConfig, CliError> {
    let config_error = |what: String| CliError::Config { path: path.to_owned(), what };
    let text = std::fs::read_to_string(path).map_err(|error| config_error(error.to_string()))?;
    FileConfig::parse(&text).map_err(|error| match error {
        ConfigError::Syntax(error) => config_error(format_toml_error(&error, &text)),
        error => config_error(error.to_string()),
    })
}

/// Builds the broker configuration. Flags override the file, which overrides the defaults.
pub(crate) fn merge(
    args: &ServeArgs,
    file: FileConfig,
    broker_id: BrokerId,
    mut membership: Membership,
) -> Result<BrokerConfig, CliError> {
    let (kafka_settings, scrub_interval) = (file.settings(), file.scrub_interval());
    let disk_limits = disk_limits(args, &file)?;
    let authorization = file.authorization().map_err(usage)?;
    let recorder = file.recorder().map_err(usage)?;
    let address = |flag: &Option<String>, file: Option<String>, default: &str| {
        let text = flag.clone().or(file).unwrap_or_else(|| default.to_owned());
        socket_addr(&text)
    };
    let size = |flag: Option<Size>, file: Option<&String>, default: u64| match (flag, file) {
        (Some(size), _) => Ok(size.0),
        (None, Some(text)) => parse_size(text).map_err(usage),
        (None, None) => Ok(default),
    };
    let allowance = ResourceLimits::of_this_process();
    let log_dirs = if args.log_dirs.is_empty() { &file.log_dirs } else { &args.log_dirs };
    // A trailing slash must not make a known directory look new.
    let log_dirs = Vec::from_iter(log_dirs.iter().map(|it| PathBuf::from_iter(it.components())));
    let disks = log_dirs.len().max(1);
    let shards =
        args.shards.or(file.shards).unwrap_or_else(|| resources::shards(&allowance).max(disks));
    if shards == 0 {
        return Err(CliError::Usage("--shards must be at least 1".to_owned()));
    }
    let io = args.io.map_or_else(|| parse_io(file.io.as_deref()), |io| Ok(Some(io)))?;
    let advertise = args.advertise.as_ref().or(file.advertise.as_ref());
    let folder = args.folder();
    let listeners = file.listeners.into_iter().map(|listener| {
        let address = socket_addr(&listener.address)?;
        listener.validate(address, folder).map_err(|error| CliError::Usage(error.to_string()))
    });
    let listeners = listeners.collect::<Result<Vec<_>, _>>()?;
    let users = file.users.into_iter().map(|(name, user)| (name, folder.join(user.password_file)));
    let users: BTreeMap<_, _> = users.chain(args.add_user.clone()).collect();
    let users =
        users.into_iter().map(|(name, file)| password(&file).map(|password| (name, password)));
    membership.cluster_tls = file
        .members
        .map(|it| members::load(&it, folder, Node::Broker(broker_id.get())))
        .transpose()?;
    let memory_bytes = size(args.memory, file.memory.as_ref(), resources::caches(&allowance))?;
    if let Some(advice) = resources::memory_advice(memory_bytes, &allowance) {
        tracing::warn!("{advice}");
    }
    let storage_shards = args.storage_shards.or(file.storage_shards);
    if storage_shards.is_some_and(|it| it < disks || it > shards) {
        return Err(CliError::Usage(format!(
            "--storage-shards must be from {disks} to the number of shards, {shards}"
        )));
    }
    let storage_shards =
        storage_shards.or_else(|| Some(disks * broker::config::storage_shards_for(disk_limits)?));
    let interval_ms = args.journal_interval_ms.or(file.journal_interval_ms).unwrap_or(0);
    let dir = args.dir.clone().or(file.dir).unwrap_or_else(|| PathBuf::from("./corelog-data"));
    let url = args.object_storage.as_ref().or(file.object_storage.as_ref());
    let object_storage = url.map(|url| open_for_broker(url, &dir)).transpose()?;
    let key_file = args.backup_key_file.clone().or(file.backup_key_file.map(|it| folder.join(it)));
    Ok(BrokerConfig {
        backup_key: key_file.as_deref().map(read_backup_key).transpose()?,
        token_keys: file
            .delegation_token_key_file
            .map(|it| read_token_keys(folder.join(it)))
            .transpose()?,
        broker_id,
        membership,
        dir,
        log_dirs,
        object_storage,
        kafka: address(&args.kafka, file.kafka, "127.0.0.1:9092")?,
        native: address(&args.native, file.native, "127.0.0.1:9192")?,
        admin: address(&args.admin, file.admin, "127.0.0.1:9644")?,
        listeners,
        users: users.collect::<Result<_, _>>()?,
        advertise: advertise.map(|text| parse_advertised(text)).transpose().map_err(usage)?,
        advertise_native: None,
        rack: file.rack,
        shards,
        storage_shards,
        io,
        memory_bytes,
        journal_bytes: size(None, file.journal.as_ref(), JOURNAL_BYTES)?,
        cluster_id: file.cluster_id,
        scrub_interval,
        recorder,
        any_file_system: file.any_file_system,
        client_metrics_decoder: (file.client_telemetry != Some(false))
            .then_some(service_telemetry::client_metrics::decode),
        kafka_settings,
        authorization,
        limits: resources::limits(
            file.limits,
            &file.explicit_limits,
            &allowance,
            (shards, storage_shards.map_or(shards, |it| it.min(shards))),
            runtime::raise_open_files(),
        ),
        disk_limits,
        tuning: Tuning {
            group_interval: Duration::from_millis(interval_ms.into()),
            ..Tuning::default()
        },
    })
}

fn disk_limits(
    args: &ServeArgs,
    file: &FileConfig,
) -> Result<broker::config::DeviceLimits, CliError> {
    let bandwidth = file.disk_bandwidth.as_deref().map(parse_size).transpose().map_err(usage)?;
    let (iops, bytes_per_second) = (
        args.disk_iops.or(file.disk_iops).map(u64::from),
        args.disk_bandwidth.map(|it| it.0).or(bandwidth),
    );
    if iops.is_some_and(|it| it < 50) || bytes_per_second.is_some_and(|it| it < 1 << 20) {
        let message =
            "disk-iops must be at least 50, and disk-bandwidth at least 1MiB (per second)";
        return Err(CliError::Usage(message.to_owned()));
    }
    Ok(broker::config::DeviceLimits { iops, bytes_per_second })
}

/// Parses the `io` key of a configuration file.
pub(crate) fn parse_io(word: Option<&str>) -> Result<Option<IoBackend>, CliError> {
    let io = word.map(str::parse).transpose();
    io.map_err(|error: UnknownIoBackend| CliError::Usage(error.to_string()))
}

#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
pub(crate) fn usage(error: ConfigError) -> CliError {
    CliError::Usage(error.to_string())
}

pub(crate) fn socket_addr(text: &str) -> Result<SocketAddr, CliError> {
    let invalid =
        |reason: &str| CliError::Usage(format!("{text:?} is not a HOST:PORT address: {reason}"));
    let mut found = text.to_socket_addrs().map_err(|error| invalid(&error.to_string()))?;
    found.next().ok_or_else(|| invalid("the host name did not resolve"))
}

/// Replaces a wildcard listen address with the loopback address.
pub(crate) fn reachable(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(match address {
            SocketAddr::V4(_) => std::net::Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => std::net::Ipv6Addr::LOCALHOST.into(),
        });
    }
    address
}

#[cfg(test)]
mod tests;
