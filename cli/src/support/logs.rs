//! Sets up logging to standard error, filtered by `CORELOG_LOG` (`docs/user/logs.md`).

mod queue;
mod repeats;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::{self, Write as _};
use std::path::Path;
use std::sync::OnceLock;

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};
use tracing::field::Field;
use tracing_subscriber::field::MakeExt as _;
use tracing_subscriber::fmt::format::{self, Writer};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, fmt as output};

use crate::support::error::CliError;
use crate::support::print::note;

/// The format of a server's log; unset in client commands.
static SERVER_FORMAT: OnceLock<LogFormat> = OnceLock::new();

/// The logging flags of the commands that run a server.
#[derive(Debug, Clone, Args, Serialize, Deserialize)]
pub(crate) struct LogArgs {
    /// Format of the log on standard error.
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "text")]
    #[arg(env = "CORELOG_LOG_FORMAT")]
    log_format: LogFormat,
    /// What to log: a level, or directives such as info,broker=debug [default: info].
    #[arg(long, value_name = "FILTER", env = "CORELOG_LOG")]
    log_level: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
enum LogFormat {
    /// One line of text for each event.
    Text,
    /// One JSON object for each event.
    Json,
}

impl LogArgs {
    /// Starts a server's log. A separate thread writes the lines, so that a blocked standard error
    /// never blocks the caller; [`finish`] must be called before the process exits.
    pub(crate) fn start(&self) -> Result<(), CliError> {
        let directives = self.log_level.as_deref().filter(|it| !it.is_empty()).unwrap_or("info");
        let filter = EnvFilter::try_new(with_audit(directives))
            .map_err(|error| CliError::Usage(format!("--log-level {directives}: {error}")))?;
        queue::start(repeats::report).map_err(CliError::Runtime)?;
        let is_json = *SERVER_FORMAT.get_or_init(|| self.log_format) == LogFormat::Json;
        let json = output::layer().json().flatten_event(true).with_writer(|| queue::Writer);
        let json = json.with_current_span(false).with_span_list(false);
        let text = output::layer().with_ansi(false);
        let text = text.fmt_fields(format::debug_fn(write_field).delimited(" "));
        let installed = tracing_subscriber::registry()
            .with(is_json.then_some(json))
            .with((!is_json).then_some(text.with_writer(|| queue::Writer)))
            .with(repeats::RateLimit)
            .with(filter)
            .try_init();
        // A second call, as in tests, fails because a subscriber is already installed.
        drop(installed);
        std::panic::set_hook(Box::new(log_panic));
        Ok(())
    }
}

/// Logs the first line of a node: the release, and which node it is.
pub(crate) fn starting(role: &str, node_id: i64, dir: &Path) {
    let (version, pid) = (env!("CARGO_PKG_VERSION"), std::process::id());
    tracing::info!(version, role, node_id, dir = %dir.display(), pid, "starting Corelog");
}

/// Runs `action` on another thread once the lines logged so far are written, or after a timeout.
pub(crate) fn after_flush(action: impl FnOnce() + Send + 'static) {
    let spawned = std::thread::Builder::new().name("log-flush".to_owned()).spawn(|| {
        queue::flush();
        action();
    });
    if let Err(error) = spawned {
        tracing::error!(%error, "cannot start a thread");
    }
}

/// Reports the error with which the process ends, if any, and writes the remaining log lines.
pub(crate) fn finish(error: Option<&CliError>) {
    let Some(format) = SERVER_FORMAT.get() else {
        return error.into_iter().for_each(|error| note!("corelog: {error}"));
    };
    repeats::report_all();
    match (error, format) {
        (None, _) => {}
        (Some(error), LogFormat::Text) => {
            queue::push_last(format!("corelog: {error}\n").as_bytes());
        }
        (Some(error), LogFormat::Json) => last_json_line(&error.to_string()),
    }
    queue::flush();
}

/// Release builds abort after this hook, so it waits for the log to be written.
fn log_panic(info: &std::panic::PanicHookInfo<'_>) {
    let (thread, backtrace) = (std::thread::current(), Backtrace::capture());
    let mut text = format!("thread '{}' {info}", thread.name().unwrap_or("unnamed"));
    if backtrace.status() == BacktraceStatus::Captured {
        text = format!("{text}\n{backtrace}");
    }
    match SERVER_FORMAT.get() {
        Some(LogFormat::Json) => last_json_line(&text),
        Some(LogFormat::Text) | None => queue::push_last(format!("{text}\n").as_bytes()),
    }
    queue::flush();
}

/// Queues an error that neither the filter nor a full queue may drop.
fn last_json_line(message: &str) {
    let timestamp = format!("{:.6}", jiff::Timestamp::now());
    let line = serde_json::json!({
        "timestamp": timestamp, "level": "ERROR", "message": message, "target": "corelog",
    });
    queue::push_last(format!("{line}\n").as_bytes());
}

/// Audit events are logged at every level; only a directive such as `audit=off` disables them.
fn with_audit(directives: &str) -> String {
    // Of two directives for one target the later one applies.
    format!("audit=info,{directives}")
}

/// Makes a client command log events of `level` and above directly to standard error.
/// `CORELOG_LOG` overrides the filter, using `RUST_LOG` syntax such as `info,client=trace`.
pub(crate) fn to_stderr(level: &str) {
    let wanted = std::env::var("CORELOG_LOG").ok().filter(|it| !it.is_empty());
    let filter = wanted.and_then(|directives| EnvFilter::try_new(directives).ok());
    let installed = tracing_subscriber::fmt()
        .with_env_filter(filter.unwrap_or_else(|| EnvFilter::new(level)))
        .with_writer(std::io::stderr)
        // The report of a failed write would go to standard error too, and panic.
        .log_internal_errors(false)
        .with_ansi(false)
        .fmt_fields(format::debug_fn(write_field).delimited(" "))
        .try_init();
    // A second call, as in tests, fails because a subscriber is already installed.
    drop(installed);
}

/// Writes a field or the message. Error texts can contain strings from clients, so everything is
/// escaped: no event can span two lines and forge an audit line.
fn write_field(writer: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    if field.name() != "message" {
        write!(writer, "{field}=")?;
    }
    write!(Escaped(writer), "{value:?}")
}

/// Escapes control characters and Unicode line separators.
struct Escaped<W>(W);

impl<W: fmt::Write> fmt::Write for Escaped<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.chars().try_for_each(|character| {
            if character.is_control() || matches!(character, '\u{2028}' | '\u{2029}') {
                write!(self.0, "{}", character.escape_default())
            } else {
                self.0.write_char(character)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_and_terminal_sequences_are_escaped() {
        let mut line = String::new();
        Escaped(&mut line).write_str("é\r\n\u{1b}[2K\u{85}\u{2028}\"").expect("a string");
        assert_eq!(line, r#"é\r\n\u{1b}[2K\u{85}\u{2028}""#);
    }
}
