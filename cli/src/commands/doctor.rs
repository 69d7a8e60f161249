//! `corelog doctor`: what is slow or missing on this machine, and what to do about it, a line each.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;

use crate::support::error::CliError;
use crate::support::print::{new_table, say};

mod disk;
mod machine;

/// `doctor`.
#[derive(Debug, Args)]
#[command(after_help = "\
Run it as the user, and in the container, that the broker will have. It writes 8 MiB to the directory to see how long the
disk takes, and removes them again. The exit code is 0 unless something is missing without which a broker does not start.

Examples:
  corelog doctor --dir /var/lib/corelog
  corelog doctor --json | jq 'select(.state != \"ok\")'")]
pub(crate) struct DoctorArgs {
    /// The data directory, or where it will be.
    #[arg(long, value_name = "DIR", default_value = "./corelog-data")]
    dir: PathBuf,
    /// One JSON object per line.
    #[arg(long)]
    json: bool,
}

/// How something is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    /// As it should be.
    Ok,
    /// A broker runs, but worse than it could.
    Slow,
    /// A broker does not start.
    Missing,
}

impl State {
    fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Slow => "slow",
            Self::Missing => "missing",
        }
    }
}

/// One line of the report.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Finding {
    what: &'static str,
    state: State,
    /// What is there.
    found: String,
    /// What to do; empty if that is nothing.
    advice: String,
}

impl Finding {
    fn ok(what: &'static str, found: impl Into<String>) -> Self {
        Self { what, state: State::Ok, found: found.into(), advice: String::new() }
    }

    fn slow(what: &'static str, found: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { what, state: State::Slow, found: found.into(), advice: advice.into() }
    }

    fn missing(what: &'static str, found: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { what, state: State::Missing, found: found.into(), advice: advice.into() }
    }
}

/// Looks at everything and writes the report to `out`.
pub(crate) fn run(args: &DoctorArgs, out: &mut dyn Write) -> Result<ExitCode, CliError> {
    // What the parts of a broker would log is in the report.
    crate::support::logs::to_stderr("off");
    let mut findings = machine::look();
    findings.extend(disk::look(&args.dir));
    if args.json {
        for Finding { what, state, found, advice } in &findings {
            let line = serde_json::json!({
                "what": what, "state": state.name(), "found": found, "advice": advice,
            });
            say(out, &line.to_string())?;
        }
    } else {
        let mut table = new_table(&["", "WHAT", "FOUND", "DO"]);
        for Finding { what, state, found, advice } in &findings {
            table.add_row([state.name(), what, found, advice]);
        }
        say(out, &table.trim_fmt())?;
    }
    let worst = findings.iter().map(|finding| finding.state).max();
    Ok(if worst == Some(State::Missing) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
