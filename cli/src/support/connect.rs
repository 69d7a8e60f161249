//! Connects to the cluster given by the flags and the client configuration file.

use std::path::Path;
use std::time::Duration;

use client::{ChannelError, ClientError, Cluster, ClusterConfig, Credentials, Trust};
use futures_lite::future::or;
use runtime::{ShardsConfig, World, run_shards};

use crate::support::args::{ClusterArgs, Protocol};
use crate::support::error::CliError;
use crate::support::password::password;
use crate::support::settings::Settings;

/// How long to retry failed connection attempts. A script may have started the broker just before
/// this command.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// Builds the client configuration. Flags override the file, which overrides the defaults.
pub(crate) fn cluster_config(args: &ClusterArgs) -> Result<ClusterConfig, CliError> {
    let is_setting = |path: &&Path| !path.exists() && path.to_string_lossy().contains('=');
    if let Some(setting) = args.config.as_deref().filter(is_setting) {
        return Err(CliError::Usage(format!(
            "--config names a file with connection settings; did you mean --set {}?",
            setting.display()
        )));
    }
    let settings = Settings::read(args.config.as_deref())?;
    let protocol = args.protocol.or(settings.protocol).unwrap_or(Protocol::Kafka);
    let bootstrap = args.bootstrap.as_deref().or(settings.bootstrap.as_deref());
    let config = match protocol {
        Protocol::Kafka => ClusterConfig::kafka(bootstrap.unwrap_or("127.0.0.1:9092")),
        Protocol::Native => ClusterConfig::native(bootstrap.unwrap_or("127.0.0.1:9192")),
    };
    let from_file = (&settings.user, &settings.user_password_file);
    let user = if args.user.is_some() { (&args.user, &args.user_password_file) } else { from_file };
    let ca = args.ca.as_deref().or(settings.ca.as_deref());
    let credentials = match user {
        (Some(user), Some(file)) => {
            Some(Credentials { user: user.clone(), password: password(file)? })
        }
        _ => None,
    };
    Ok(ClusterConfig {
        client_id: "corelog-cli".to_owned(),
        trust: ca.map(|ca| tls_config(ca, args)).transpose()?,
        credentials,
        ..config
    })
}

/// Builds the TLS configuration from the CA file and the optional client certificate.
fn tls_config(ca: &Path, args: &ClusterArgs) -> Result<Trust, CliError> {
    let read = |path: &Path| {
        std::fs::read(path).map_err(|error| CliError::File { path: path.to_owned(), error })
    };
    let identity = match (&args.certificate, &args.key) {
        (Some(certificate), Some(key)) => Some((read(certificate)?, read(key)?)),
        _ => None,
    };
    let identity =
        identity.as_ref().map(|(certificate, key)| (certificate.as_slice(), key.as_slice()));
    Trust::new(&read(ca)?, identity).map_err(|what| CliError::Config { path: ca.to_owned(), what })
}

/// Connects and runs `work` on this thread.
pub(crate) fn with_cluster<T>(
    config: ClusterConfig,
    work: impl AsyncFnOnce(Cluster) -> Result<T, CliError>,
) -> Result<T, CliError> {
    crate::support::logs::to_stderr("warn");
    let outcome =
        client::block_on(|world| async move { work(connect(&world, config).await?).await });
    outcome.map_err(CliError::Runtime)?
}

/// Like [`with_cluster`], for work that must clean up after a stop signal; see [`World::stopping`].
pub(crate) fn with_cluster_until_stopped<F: Future<Output = Result<(), CliError>> + 'static>(
    config: ClusterConfig,
    work: impl Fn(Cluster) -> F + Clone + Send + Sync + 'static,
) -> Result<(), CliError> {
    crate::support::logs::to_stderr("warn");
    let ended = run_shards(&ShardsConfig::default(), move |context| {
        let (world, config, work) = (context.world, config.clone(), work.clone());
        async move {
            let connected = async { connect(&world, config).await.map(Some) };
            let stopped = async {
                world.stopping().await;
                Ok(None)
            };
            match or(connected, stopped).await? {
                Some(cluster) => work(cluster).await,
                None => Ok(()),
            }
        }
    });
    ended.map_err(CliError::Runtime)?.into_iter().collect()
}

async fn connect(world: &World, config: ClusterConfig) -> Result<Cluster, CliError> {
    let deadline = world.now() + CONNECT_TIMEOUT;
    loop {
        match Cluster::connect(world, config.clone()).await {
            Err(ClientError::Channel(ChannelError::Connect { .. })) if world.now() < deadline => {
                world.sleep(RETRY_BACKOFF).await;
            }
            Err(ClientError::Channel(error)) => return Err(explain(error, &config)),
            outcome => return Ok(outcome?),
        }
    }
}

/// Adds the likely remedy to the error of the first connection.
fn explain(error: ChannelError, config: &ClusterConfig) -> CliError {
    let has_credentials = config.credentials.is_some() || config.token.is_some();
    CliError::Usage(match &error {
        ChannelError::Lost { address, .. } if error.is_tls_port() => {
            format!("{address}: this port uses TLS; pass --ca with the cluster's CA certificate")
        }
        ChannelError::Lost { address, .. } if error.is_http_port() => format!(
            "{address}: this port uses HTTP, like the admin port; the Kafka port is 9092 by default"
        ),
        ChannelError::Lost { reason, .. } if reason.contains("CertificateRequired") => {
            format!("{error}; pass --certificate and --certificate-key")
        }
        ChannelError::Lost { .. } if !has_credentials => format!(
            "{error}; this listener may require authentication: pass --user and \
             --user-password-file"
        ),
        _ => return ClientError::Channel(error).into(),
    })
}
