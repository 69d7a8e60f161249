//! Compares Corelog with Apache Kafka: the same standard client drives both alternately in one run.
//!
//! `ci/side-by-side` builds and starts this binary. `docs/user/performance.md` has the method and
//! the results.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "this is a command line tool")]

mod client;
mod failover;
mod listeners;
mod machine;
mod members;
mod plan;
mod recover;
mod render;
mod row;
mod run;
mod stats;
mod system;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// An error that prevents a comparison.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    #[error(transparent)]
    Machine(#[from] std::io::Error),
    #[error("librdkafka: {0}")]
    Kafka(#[from] rdkafka::error::KafkaError),
    #[error("{0}")]
    Client(String),
    #[error("{0}")]
    Plan(String),
    #[error("cannot parse a result row: {0}")]
    Row(#[from] serde_json::Error),
}

#[derive(Debug, Parser)]
#[command(about = "Corelog side by side with Apache Kafka")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the named workloads, or all workloads.
    Run(RunArguments),
    /// List the workloads.
    List,
    /// Print a results file as a table, or write the table between the markers of a Markdown page.
    Render {
        rows: PathBuf,
        #[arg(long)]
        into: Option<PathBuf>,
    },
    /// Run one client job, given as JSON. Used internally by `run`.
    #[command(hide = true)]
    Client { job: String },
}

/// Options for `run`.
#[derive(Debug, clap::Args)]
pub(crate) struct RunArguments {
    /// Names or numbers of workloads.
    workloads: Vec<String>,
    /// Run longer, with 8 pairs for most workloads (about 3.5 hours). The default mode takes under
    /// an hour and skips clusters, Java cross-checks and workloads 16 and up unless they are named.
    #[arg(long)]
    full: bool,
    /// Number of pairs per workload, overriding the mode's default.
    #[arg(long)]
    pairs: Option<usize>,
    /// Factor by which to scale the length of every run.
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// Let brokers and client use all CPUs, instead of pinning each to its own CPU.
    #[arg(long)]
    whole_box: bool,
    /// Include pairs that ran while the machine was busy with other work.
    #[arg(long)]
    keep_noisy: bool,
    /// Resume an interrupted run, skipping workloads that already have results in the output file.
    #[arg(long)]
    resume: bool,
    /// Output file for result rows, as JSON lines [default: target/side-by-side/rows.jsonl].
    #[arg(long)]
    out: Option<PathBuf>,
}

fn main() -> ExitCode {
    match run(Arguments::parse().command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("side-by-side: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: Command) -> Result<(), BenchError> {
    match command {
        Command::Run(arguments) => run::all(&arguments),
        Command::List => {
            for workload in plan::workloads() {
                println!("{:>2} {:<14} {}", workload.number, workload.name, workload.text);
            }
            Ok(())
        }
        Command::Render { rows, into } => {
            let table = render::table(&row::read(&rows)?);
            match into {
                None => {
                    println!("{table}");
                    Ok(())
                }
                Some(page) => render::write_into(&page, &table),
            }
        }
        Command::Client { job } => {
            let outcome = client::run(&serde_json::from_str(&job)?)?;
            println!("{}", serde_json::to_string(&outcome)?);
            Ok(())
        }
    }
}
