//! `corelog registry` and `corelog iceberg`: a service as its own process.

use std::path::{Path, PathBuf};

use broker::config::{FileConfig, parse_size};
use clap::Args;
use runtime::{IoBackend, ResourceLimits};

use crate::support::error::CliError;
use crate::support::http_service::HttpSettings;
use crate::support::iceberg::IcebergSettings;
use crate::support::logs::LogArgs;
use crate::support::serve::{parse_io, read_file, resources, socket_addr, usage};
use crate::support::services::{Service, standalone};

/// Arguments of `corelog registry`.
#[derive(Debug, Args)]
#[command(after_help = "\
Serves the REST API of Confluent Schema Registry and stores the schemas in the topic _schemas of a
Corelog or Apache Kafka cluster. Several registries can share one cluster. 'corelog dev' includes a
registry, and 'corelog broker --registry HOST:PORT' adds one to a broker.

Examples:
  corelog registry --bootstrap kafka-1:9092,kafka-2:9092
  corelog registry --config registry.toml

The --config file has the format of a broker's. The registry uses [registry] and the authorization
settings; see docs/user/schema-registry.md.")]
pub(crate) struct RegistryArgs {
    /// Listen address [default: 127.0.0.1:8081].
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    #[command(flatten)]
    common: ServiceArgs,
}

/// Arguments of `corelog iceberg`.
#[derive(Debug, Args)]
#[command(after_help = "\
Writes the topics that have iceberg.enable=true to Iceberg tables, and serves a read-only REST catalog. Up to
eight instances share the tables. 'corelog dev' includes the service if it has an object store, and
'corelog broker --iceberg HOST:PORT' adds it to a broker.

Examples:
  corelog iceberg --bootstrap broker-1:9092 --object-storage s3://bucket/corelog
  corelog iceberg --config iceberg.toml

The --config file has the format of a broker's. The service uses [iceberg], object-storage, services-memory and
the authorization settings; see docs/user/iceberg.md.")]
pub(crate) struct IcebergArgs {
    /// Listen address of the catalog [default: 127.0.0.1:8181].
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// The object store of the brokers, with the same URL.
    #[arg(long, value_name = "URL", env = "CORELOG_OBJECT_STORAGE")]
    object_storage: Option<String>,
    #[command(flatten)]
    common: ServiceArgs,
}

#[derive(Debug, Args)]
struct ServiceArgs {
    /// Bootstrap brokers, separated by commas [default: 127.0.0.1:9092].
    #[arg(long, short = 'b', value_name = "HOST:PORT,...", env = "CORELOG_BOOTSTRAP")]
    bootstrap: Option<String>,
    /// The I/O backend [default: uring, or epoll where io_uring is forbidden].
    #[arg(long, value_name = "uring|epoll", env = "CORELOG_IO")]
    io: Option<IoBackend>,
    /// Read settings from this TOML file. Flags take precedence; unknown keys are errors.
    #[arg(long, value_name = "FILE", env = "CORELOG_CONFIG")]
    config: Option<PathBuf>,
    #[command(flatten)]
    log: LogArgs,
}

impl ServiceArgs {
    fn folder(&self) -> &Path {
        self.config.as_deref().and_then(Path::parent).unwrap_or(Path::new(""))
    }

    /// Starts the log, and merges the flags with the file.
    fn load(
        &self,
        service: Service,
        listen: Option<&String>,
    ) -> Result<(FileConfig, HttpSettings, Option<IoBackend>), CliError> {
        self.log.start()?;
        tracing::info!(
            version = env!("CARGO_PKG_VERSION"),
            role = service.section(),
            "starting Corelog"
        );
        let file = self.config.as_deref().map_or_else(|| Ok(FileConfig::default()), read_file)?;
        let io = self.io.map_or_else(|| parse_io(file.io.as_deref()), |io| Ok(Some(io)))?;
        // The cluster's ACLs apply whenever it has an authorizer, even if the file omits it.
        let authorization = Some(file.authorization().map_err(usage)?.unwrap_or_default());
        let mut section =
            if matches!(service, Service::Iceberg) { &file.iceberg } else { &file.registry }
                .clone();
        let bootstrap = self.bootstrap.clone().or(section.bootstrap);
        section.bootstrap = bootstrap.or_else(|| Some("127.0.0.1:9092".to_owned()));
        let address =
            listen.or(section.address.as_ref()).map(|text| socket_addr(text)).transpose()?;
        let mut settings = HttpSettings { service, file: section, address, authorization };
        settings.address = Some(settings.address_or_default());
        Ok((file, settings, io))
    }
}

/// Runs the registry until it receives a stop signal.
pub(crate) fn run_registry(args: &RegistryArgs) -> Result<(), CliError> {
    let (_, settings, io) = args.common.load(Service::Registry, args.listen.as_ref())?;
    let folder = args.common.folder();
    standalone::serve("registry", settings.bind(folder, io)?, io, || {
        settings.start_registry(folder, io, None, false)
    })
}

/// Runs the Iceberg service until it receives a stop signal.
pub(crate) fn run_iceberg(args: &IcebergArgs) -> Result<(), CliError> {
    let (file, http, io) = args.common.load(Service::Iceberg, args.listen.as_ref())?;
    let object_storage = args.object_storage.clone().or(file.object_storage);
    let object_storage = object_storage.ok_or_else(|| {
        CliError::Usage("--object-storage is missing; use the URL that the brokers have".to_owned())
    })?;
    let memory = file.services_memory.as_deref().map(parse_size).transpose().map_err(usage)?;
    let (folder, host) = (
        args.common.folder(),
        std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default(),
    );
    let listener = http.bind(folder, io)?;
    let settings = IcebergSettings {
        http,
        object_storage,
        instance: format!(
            "{}-{}",
            host.trim(),
            listener.socket.local_addr().map_err(CliError::Runtime)?
        ),
        catalog_url: listener.url.clone(),
        memory_bytes: resources::services_memory(memory, true, &ResourceLimits::of_this_process())?,
        is_dev: false,
    };
    standalone::serve("iceberg", listener, io, || settings.start(folder, io, None))
}
