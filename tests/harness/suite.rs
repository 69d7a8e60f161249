//! Output, exit codes and clean-up shared by the suites that run as their own binaries.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

/// Prints a line to stdout.
pub fn print_line(line: &str) {
    // Keep testing even if stdout is closed.
    let _written = writeln!(io::stdout(), "{line}");
}

/// Converts whether the suite `name` passed into its exit code, and prints the error, if any.
pub fn exit_code(name: &str, passed: io::Result<bool>) -> ExitCode {
    match passed {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            print_line(&format!("{name}: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// Returns whether `CI=true`, in which case a missing tool fails a test instead of skipping it.
pub fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|ci| ci == "true")
}

/// Removes a scratch directory, or prints its path if `keep` is set.
///
/// # Errors
/// Fails if the directory cannot be removed.
pub fn remove_unless(keep: bool, dir: &Path) -> io::Result<()> {
    if keep {
        print_line(&format!("kept {}", dir.display()));
        return Ok(());
    }
    fs::remove_dir_all(dir)
}
