//! Loads the server certificate, and loads it again when its files change.

use std::time::Duration;

use runtime::World;
use security::tls::{FilesDigest, FilesError, TlsFiles};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use crate::metrics::Metrics;

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn load(
    world: &World,
    files: &TlsFiles,
) -> Result<(TlsAcceptor, FilesDigest), FilesError> {
    let contents = files.read(&world.disk()).await?;
    let digest = contents.digest();
    Ok((files.open(world, contents).await?.server_config().into(), digest))
}

/// Publishes a new acceptor whenever the files differ from `digest`. Never returns.
pub(crate) async fn reload(
    world: &World,
    files: &TlsFiles,
    mut digest: FilesDigest,
    acceptor: &watch::Sender<TlsAcceptor>,
    metrics: &Metrics,
) {
    let mut last_error = String::new();
    loop {
        world.sleep(RELOAD_INTERVAL).await;
        if files.read(&world.disk()).await.is_ok_and(|contents| contents.digest() == digest) {
            continue;
        }
        match load(world, files).await {
            Ok((loaded, loaded_digest)) => {
                acceptor.send_replace(loaded);
                (digest, last_error) = (loaded_digest, String::new());
                tracing::info!("reloaded the HTTP certificate");
            }
            Err(error) => {
                metrics.count("certificate_reload_failures");
                let error = error.to_string();
                if error != last_error {
                    tracing::warn!(
                        error,
                        "failed to reload the HTTP certificate; keeping the old one"
                    );
                    last_error = error;
                }
            }
        }
    }
}
