//! `corelog completions` and `corelog man`: shell completions and manual pages, generated from the
//! definition of the command line.

use std::io::Write;
use std::path::PathBuf;

use clap::{Args, Command};
use clap_complete::Shell;

use crate::support::command_line::COMPLETE_VARIABLE;
use crate::support::error::CliError;

/// Arguments of `corelog completions`.
#[derive(Debug, Args)]
#[command(after_help = "\
The script also completes the names of topics, groups and profiles.

Examples:
  source <(corelog completions bash)
  corelog completions zsh > ~/.zfunc/_corelog
  corelog completions fish > ~/.config/fish/completions/corelog.fish")]
pub(crate) struct CompletionsArgs {
    /// The shell to print the script for.
    #[arg(value_enum)]
    shell: Shell,
}

/// Arguments of `corelog man`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  corelog man | man -l -
  corelog man --dir /usr/local/share/man/man1     then, for example: man corelog-cluster-health")]
pub(crate) struct ManArgs {
    /// Write corelog.1 and a page for each subcommand to this directory, instead of printing one.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Writes the completion script to `out`. The script runs `corelog` for each completion.
pub(crate) fn completions(args: &CompletionsArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let shells = clap_complete::env::Shells::builtins();
    let shell = shells.completer(&args.shell.to_string());
    let shell = shell.ok_or_else(|| CliError::Usage(format!("{} is not supported", args.shell)))?;
    shell
        .write_registration(COMPLETE_VARIABLE, "corelog", "corelog", "corelog", out)
        .map_err(CliError::Stdout)
}

/// Writes the manual page of `command` to `out`, or all pages to a directory.
pub(crate) fn man(args: &ManArgs, command: Command, out: &mut dyn Write) -> Result<(), CliError> {
    let Some(dir) = &args.dir else {
        return clap_mangen::Man::new(command).render(out).map_err(CliError::Stdout);
    };
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(command, dir))
        .map_err(|error| CliError::File { path: dir.clone(), error })
}
