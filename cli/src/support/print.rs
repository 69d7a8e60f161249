//! Writes lines and tables to standard output.

use std::io::Write;

use comfy_table::{ContentArrangement, Table, presets};

use crate::support::error::CliError;

pub(crate) fn new_table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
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
    if is_json { Box::new(std::io::stderr()) } else { Box::new(out) }
}
