//! Runs the schema registry or the console without a broker.

use std::io::Write;
use std::net::TcpListener;
use std::time::Duration;

use runtime::{IoBackend, ShardsConfig, run_shards};
use service_http::Server;

use super::HttpListener;
use crate::support::error::CliError;

const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Serves the connections of `listener` until the process receives a stop signal.
pub(crate) fn serve(
    name: &'static str,
    listener: HttpListener,
    io: Option<IoBackend>,
    start: impl FnOnce() -> Result<Server, CliError>,
) -> Result<(), CliError> {
    // The new threads inherit the mask, which leaves the signals to `run_shards`.
    runtime::block_stop_signals().map_err(CliError::Runtime)?;
    let server = start()?;
    listener.log_address();
    let HttpListener { socket, url, .. } = listener;
    let thread = std::thread::Builder::new().name("accept".to_owned());
    thread.spawn(move || accept(&socket, &server)).map_err(CliError::Runtime)?;

    let config = ShardsConfig { name: "signals".to_owned(), io, ..ShardsConfig::default() };
    let stopped = run_shards(&config, move |context| {
        crate::support::notify::ready();
        if writeln!(std::io::stdout(), "ready: {name} {url}").is_err() {
            tracing::warn!("cannot write to standard output; continuing to serve");
        }
        async move { context.world.stopping().await }
    });
    stopped.map(drop).map_err(CliError::Runtime)
}

#[expect(clippy::disallowed_methods, reason = "this thread is no shard")]
fn accept(socket: &TcpListener, server: &Server) {
    for stream in socket.incoming() {
        match stream {
            Ok(stream) => server.serve(stream),
            Err(error) => {
                tracing::warn!(%error, "failed to accept an HTTP connection");
                std::thread::sleep(ACCEPT_BACKOFF);
            }
        }
    }
}
