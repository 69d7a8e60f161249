//! `corelog log`: inspects a data directory that no broker is using.

use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use broker::config::REPLACEMENT_FILE;
use clap::{Args, Subcommand};

use crate::support::error::CliError;
use crate::support::print::{UntilClosed, note};
use crate::support::size::human_bytes;
use crate::verify::dump::{Detail, dump};
use crate::verify::{self, Report};

/// Exit code: the directory violates the on-disk format.
const FINDINGS: u8 = 1;
/// Exit code: the directory could not be read.
const CANNOT_CHECK: u8 = 2;

/// Subcommands of `corelog log`.
#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    /// Check a data directory or an object store against the on-disk format specification.
    #[command(after_help = "\
Checks the manifest, journal, checkpoints, segments and indexes without modifying them, including all
checksums, offsets and epochs. The check shares no code with the broker's recovery.

Exit code: 0 nothing found, 1 findings, 2 the directory could not be read.

Examples:
  corelog log verify ./corelog-data
  corelog log verify ./corelog-data --json
  corelog log verify s3://bucket/prefix")]
    Verify(VerifyArgs),
    /// Print the contents of a file in a data directory.
    #[command(after_help = "\
Examples:
  corelog log dump ./corelog-data/shards/0/ring-0                  journal groups
  corelog log dump ./corelog-data/shards/0/superblock
  corelog log dump ./corelog-data/topics/<id>/0/00000000000000000000.log --records")]
    Dump(DumpArgs),
    /// Declare that an empty directory replaces a lost one of the broker's log-dirs.
    #[command(after_help = "\
Without this, a broker takes an empty directory for an unmounted disk and keeps its replicas offline.
At its next start, the broker gives up the records on the old disk and copies them from other brokers.

Examples:
  corelog log replace-dir /mnt/disk2")]
    ReplaceDir {
        /// The directory, with the new disk mounted.
        dir: PathBuf,
        /// Print the result as JSON.
        #[arg(long)]
        json: bool,
    },
}

/// Arguments of `corelog log verify`.
#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// The data directory, or the URL of an object store.
    dir: PathBuf,
    /// Print one JSON object per finding, then a summary.
    #[arg(long)]
    json: bool,
}

/// Arguments of `corelog log dump`.
#[derive(Debug, Args)]
pub(crate) struct DumpArgs {
    /// A file of a data directory: manifest, superblock, checkpoint, ring, segment or index.
    path: PathBuf,
    /// Also print the records in each batch.
    #[arg(long)]
    records: bool,
}

/// Runs the command.
pub(crate) fn run(command: &LogCommand) -> Result<ExitCode, CliError> {
    let mut out = BufWriter::new(std::io::stdout().lock());
    let code = match command {
        LogCommand::Verify(args) => match check(&args.dir) {
            Ok(report) => {
                let mut out = UntilClosed(std::io::stdout());
                let written = if args.json {
                    print_report_json(&report, &mut out)
                } else {
                    print_report(&report, &mut out)
                };
                written.map_err(CliError::Stdout)?;
                ExitCode::from(if report.findings.is_empty() { 0 } else { FINDINGS })
            }
            Err(error) => {
                note!("corelog: {error}");
                ExitCode::from(CANNOT_CHECK)
            }
        },
        LogCommand::ReplaceDir { dir, json } => {
            declare_replacement(dir)?;
            let dir = dir.to_string_lossy();
            match json {
                true => writeln!(out, "{}", serde_json::json!({ "replacement": dir })),
                false => writeln!(out, "{dir} replaces the lost directory when the broker next starts; check with findmnt -T that it is on the new disk"),
            }
            .map_err(CliError::Stdout)?;
            ExitCode::SUCCESS
        }
        LogCommand::Dump(args) => {
            let detail = if args.records { Detail::Records } else { Detail::Batches };
            dump(&args.path, detail, &mut out).map_err(|error| match error.kind() {
                std::io::ErrorKind::BrokenPipe => CliError::Stdout(error),
                _ => CliError::File { path: args.path.clone(), error },
            })?;
            ExitCode::SUCCESS
        }
    };
    out.flush().map_err(CliError::Stdout)?;
    Ok(code)
}

fn declare_replacement(dir: &Path) -> Result<(), CliError> {
    let failed = |error| CliError::File { path: dir.to_owned(), error };
    for entry in std::fs::read_dir(dir).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        if ["lost+found", "coordinator", REPLACEMENT_FILE].iter().all(|it| name != *it) {
            return Err(CliError::Unfinished(format!(
                "{} is not empty: it contains {}",
                dir.display(),
                name.display()
            )));
        }
    }
    std::fs::write(dir.join(REPLACEMENT_FILE), [])
        .and_then(|()| std::fs::File::open(dir)?.sync_all())
        .map_err(failed)
}

fn check(target: &Path) -> Result<Report, String> {
    match target.to_str().filter(|text| text.contains("://")) {
        Some(url) => verify::objects::check(url).map_err(|error| error.to_string()),
        None => verify::check(target).map_err(|error| error.to_string()),
    }
}

fn print_report(report: &Report, out: &mut impl Write) -> std::io::Result<()> {
    for finding in &report.findings {
        writeln!(out, "finding: {finding}")?;
    }
    for note in &report.notes {
        writeln!(out, "note: {note}")?;
    }
    let counts = &report.counts;
    writeln!(
        out,
        "{} shards, {} journal groups, {} partitions, {} segments, {} index pages, {} batches, {} \
         records, {}",
        counts.shards,
        counts.groups,
        counts.partitions,
        counts.segments,
        counts.index_pages,
        counts.batches,
        counts.records,
        human_bytes(counts.bytes),
    )?;
    match report.findings.len() {
        0 => writeln!(out, "clean"),
        1 => writeln!(out, "1 finding"),
        count => writeln!(out, "{count} findings"),
    }
}

fn print_report_json(report: &Report, out: &mut impl Write) -> std::io::Result<()> {
    for finding in &report.findings {
        let line = serde_json::json!({
            "file": finding.file.display().to_string(),
            "position": finding.position,
            "offsets": finding.offsets.map(|(first, next)| [first, next]),
            "finding": finding.message,
        });
        writeln!(out, "{line}")?;
    }
    let counts = &report.counts;
    let line = serde_json::json!({
        "findings": report.findings.len(),
        "notes": report.notes,
        "shards": counts.shards,
        "groups": counts.groups,
        "partitions": counts.partitions,
        "segments": counts.segments,
        "index_pages": counts.index_pages,
        "batches": counts.batches,
        "records": counts.records,
        "bytes": counts.bytes,
    });
    writeln!(out, "{line}")
}
