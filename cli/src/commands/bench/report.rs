//! `corelog bench report`: renders result files as one HTML page.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use ::bench::html::{self, ResultFile};
use clap::Args;

use super::file_error;
use crate::support::error::CliError;

const FILE_BYTES_MAX: u64 = 256 << 20;

/// Arguments of `corelog bench report`.
#[derive(Debug, Args)]
pub(crate) struct ReportArgs {
    /// Result files of 'corelog bench run --json' or of the OpenMessaging Benchmark.
    #[arg(required = true, value_name = "RESULT.json")]
    results: Vec<PathBuf>,
    /// The HTML file to write; '-' for standard output.
    #[arg(short, long, default_value = "report.html", value_name = "FILE")]
    output: PathBuf,
    /// The title of the page.
    #[arg(long, default_value = "Benchmark report", value_name = "TEXT")]
    title: String,
}

pub(super) fn run(args: &ReportArgs, out: &mut impl Write) -> Result<(), CliError> {
    let results = args.results.iter().map(|path| read(path)).collect::<Result<Vec<_>, _>>()?;
    let page = html::render(&args.title, &results)?;
    if args.output == Path::new("-") {
        return out.write_all(page.as_bytes()).map_err(CliError::Stdout);
    }
    // The shell expands `-o *.json` so that the first result becomes the output.
    if args.output.extension().is_some_and(|extension| extension == "json") {
        return Err(CliError::Usage(format!(
            "{} could be a result; give --output the name of an HTML file",
            args.output.display()
        )));
    }
    fs::write(&args.output, page).map_err(file_error(&args.output))?;
    writeln!(out, "wrote {}", args.output.display()).map_err(CliError::Stdout)
}

fn read(path: &Path) -> Result<ResultFile, CliError> {
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(file_error(path))?;
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(file_error(path))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let what = format!("larger than {} MiB, the limit for a result", FILE_BYTES_MAX >> 20);
        return Err(CliError::Config { path: path.to_owned(), what });
    }
    Ok(ResultFile::parse(&path.display().to_string(), &bytes)?)
}
