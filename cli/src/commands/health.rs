//! `corelog health`: queries a broker's health endpoint, for containers that have neither a shell
//! nor curl.

use std::io::{self, Write};
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::support::error::CliError;
use crate::support::print::{print_json, print_result};
use crate::support::serve::socket_addr;

/// Timeout for the whole request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Upper bound on the size of the HTTP response.
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// Arguments of `corelog health`.
#[derive(Debug, Args)]
#[command(after_help = "\
Prints the node's response. The exit code is 0 only if the check passes. To check the whole
cluster, use 'corelog cluster health'.

Examples:
  corelog health
  corelog health live --admin 127.0.0.1:9644")]
pub(crate) struct HealthArgs {
    /// Which check to run.
    #[arg(value_enum, default_value = "ready")]
    probe: Probe,
    /// The admin address of a broker or coordinator, which serves metrics and health checks.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9644")]
    admin: String,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Probe {
    /// Liveness: is the broker running?
    Live,
    /// Readiness: can it serve clients?
    Ready,
}

/// Runs the health check and writes the response body to `out`.
pub(crate) fn run(args: &HealthArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let path = match args.probe {
        Probe::Live => "/health/live",
        Probe::Ready => "/health/ready",
    };
    let request = ureq::get(format!("http://{}{path}", socket_addr(&args.admin)?)).config();
    let request = request.proxy(None).max_redirects(0).http_status_as_error(false);
    let response = request.timeout_global(Some(TIMEOUT)).build().call().and_then(|mut it| {
        Ok((it.status(), it.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_string()?))
    });
    let json = |healthy: bool, message: &str| serde_json::json!({ "healthy": healthy, "message": message });
    let problem = match response {
        Ok((ureq::http::StatusCode::OK, body)) => {
            return print_result(out, args.json, &json(true, body.trim()), body.trim());
        }
        Ok((_, body)) => body.trim().to_owned(),
        Err(ureq::Error::Io(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
            error.to_string()
        }
        Err(error) => format!("no HTTP response ({error}); the admin port is 9644 by default"),
    };
    if args.json {
        print_json(out, &json(false, &problem))?;
    }
    Err(CliError::Unhealthy(format!("{}: {problem}", args.admin)))
}
