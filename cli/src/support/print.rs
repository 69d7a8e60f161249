//! Writes lines and tables to standard output.

use std::io::{self, IsTerminal, Write};

use comfy_table::{ContentArrangement, Table, presets};

use crate::support::error::CliError;

/// Writes a line to standard error. Unlike `eprintln!`, it does not panic if that is closed.
macro_rules! note {
    ($($argument:tt)*) => {
        drop(std::io::Write::write_all(&mut std::io::stderr(), (format!($($argument)*) + "\n").as_bytes()))
    };
}
pub(crate) use note;

/// Discards the output once its reader has closed the pipe, as `head` does. A command thus
/// completes its work, and its exit code says whether that succeeded.
pub(crate) struct UntilClosed<W>(pub(crate) W);

impl<W: Write> Write for UntilClosed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.write(bytes) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(bytes.len()),
            written => written,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.0.flush() {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            flushed => flushed,
        }
    }
}

/// Fails with `declined` unless the user agrees. Asks only if standard input is a terminal.
pub(crate) fn confirm(question: &str, declined: &str) -> Result<(), CliError> {
    if !io::stdin().is_terminal() {
        return Ok(());
    }
    let mut reply = String::new();
    if write!(io::stderr(), "{question} [y/N] ").is_ok() {
        io::stdin().read_line(&mut reply).map_err(CliError::Stdin)?;
    }
    match reply.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CliError::Unfinished(declined.to_owned())),
    }
}

/// Writes the result of a command as one line of JSON, or as text.
pub(crate) fn print_result(
    out: &mut dyn Write,
    is_json: bool,
    json: &serde_json::Value,
    text: &str,
) -> Result<(), CliError> {
    if is_json { print_json(out, json) } else { print_line(out, text) }
}

pub(crate) fn new_table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table
}

pub(crate) fn print_line(out: &mut dyn Write, line: &str) -> Result<(), CliError> {
    writeln!(out, "{line}").map_err(CliError::Stdout)
}

/// Writes `value` as one line of JSON.
pub(crate) fn print_json(
    out: &mut dyn Write,
    value: &impl serde::Serialize,
) -> Result<(), CliError> {
    let line = serde_json::to_string(value).map_err(|error| CliError::Stdout(error.into()))?;
    print_line(out, &line)
}

/// Formats broker ids as `1,2,3`.
pub(crate) fn id_list(ids: &[i32]) -> String {
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Formats a count with a regular noun, as in `1 partition` and `2 partitions`.
pub(crate) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Returns where a command writes its text: to standard error if `out` is reserved for JSON.
pub(crate) fn text_output(is_json: bool, out: &mut dyn Write) -> Box<dyn Write + '_> {
    if is_json { Box::new(UntilClosed(io::stderr())) } else { Box::new(out) }
}
