//! `corelog health`: queries a broker's health endpoint, for containers that have neither a shell
//! nor curl.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::support::error::CliError;
use crate::support::print::say;
use crate::support::serve::socket_addr;

/// Timeout for connecting and for each read.
const PATIENCE: Duration = Duration::from_secs(5);
/// Upper bound on the size of the HTTP response.
const ANSWER_BYTES_MAX: u64 = 1 << 20;

/// Arguments of `corelog health`.
#[derive(Debug, Args)]
#[command(after_help = "\
Prints the broker's response. The exit code is 0 only if the check passes.

Examples:
  corelog health
  corelog health live --admin 127.0.0.1:9644")]
pub(crate) struct HealthArgs {
    /// Which check to run.
    #[arg(value_enum, default_value = "ready")]
    question: Question,
    /// Address of the broker's admin listener, which serves metrics and health checks.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9644")]
    admin: String,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Question {
    /// Liveness: is the broker running?
    Live,
    /// Readiness: can it serve clients?
    Ready,
}

/// Runs the health check and writes the response body to `out`.
pub(crate) fn run(args: &HealthArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let path = match args.question {
        Question::Live => "/health/live",
        Question::Ready => "/health/ready",
    };
    let answer = get(socket_addr(&args.admin)?, path);
    let answer = answer.map_err(|error| CliError::Unwell(format!("{}: {error}", args.admin)))?;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
    if !head.starts_with("HTTP/1.1 200 ") {
        return Err(CliError::Unwell(format!("{}: {}", args.admin, body.trim())));
    }
    say(out, body.trim())
}

/// Sends one HTTP GET request on a new connection and returns the raw response.
fn get(address: SocketAddr, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, PATIENCE)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n")?;
    let mut answer = String::new();
    stream.take(ANSWER_BYTES_MAX).read_to_string(&mut answer)?;
    Ok(answer)
}
