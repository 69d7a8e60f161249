//! `corelog health`: queries a broker's health endpoint, for containers that have neither a shell
//! nor curl.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::support::error::CliError;
use crate::support::print::print_line;
use crate::support::serve::socket_addr;

/// Timeout for connecting and for each read.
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
    let response = get(socket_addr(&args.admin)?, path);
    let response = match response {
        Ok(response) if response.starts_with("HTTP/") => response,
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            return Err(CliError::Unhealthy(format!("{}: {error}", args.admin)));
        }
        other => {
            let cause = other.err().map_or_else(String::new, |error| format!(" ({error})"));
            return Err(CliError::Unhealthy(format!(
                "{}: no HTTP response{cause}; the admin port is 9644 by default",
                args.admin
            )));
        }
    };
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    if !head.starts_with("HTTP/1.1 200 ") {
        return Err(CliError::Unhealthy(format!("{}: {}", args.admin, body.trim())));
    }
    print_line(out, body.trim())
}

/// Sends one HTTP GET request on a new connection and returns the raw response.
fn get(address: SocketAddr, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n")?;
    let mut response = String::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut response)?;
    Ok(response)
}
