//! Collects the reports of all brokers, and formats what is in them.

use std::io::Write;
use std::time::Duration;

use client::Admin;
use comfy_table::{CellAlignment, Table};
use inspect::Query;

use crate::support::error::CliError;
use crate::support::print::{note, print_line};

const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the id and the report of each broker that responds, and warns about the others.
///
/// # Errors
/// No broker responded with a report.
pub(crate) async fn from_all<Q: Query>(
    admin: &Admin,
    query: &Q,
) -> Result<Vec<(i32, Q::Report)>, CliError> {
    let (mut reports, mut failures) = (Vec::new(), Vec::new());
    for (broker, result) in admin.inspect_all(query, REPORT_TIMEOUT).await? {
        match result {
            Ok(report) => reports.push((broker, report)),
            Err(error) => failures.push((broker, error)),
        }
    }
    if reports.is_empty()
        && let Some((_, error)) = failures.pop()
    {
        return Err(error.into());
    }
    for (broker, error) in failures {
        note!("corelog: broker {broker} is missing from the result: {error}");
    }
    Ok(reports)
}

/// Formats milliseconds with about three digits and a unit, such as `0.84 ms` or `2.03 s`.
pub(crate) fn human_ms(ms: f64) -> String {
    match ms {
        ..0.0005 => "0".to_owned(),
        ..0.1 => format!("{ms:.3} ms"),
        ..10.0 => format!("{ms:.2} ms"),
        ..100.0 => format!("{ms:.1} ms"),
        ..1000.0 => format!("{ms:.0} ms"),
        _ => format!("{:.2} s", ms / 1000.0),
    }
}

/// Escapes the control characters in a string from a client, which could otherwise drive the
/// terminal. An empty string becomes `-`.
pub(crate) fn printable(text: &str) -> String {
    let escaped = text.chars().map(|character| match character {
        '\'' | '"' | '\\' => character.to_string(),
        _ => character.escape_debug().to_string(),
    });
    if text.is_empty() { "-".to_owned() } else { escaped.collect() }
}

/// Prints `table` with the columns in `numeric` aligned to the right.
pub(crate) fn print_aligned(
    out: &mut dyn Write,
    mut table: Table,
    numeric: impl IntoIterator<Item = usize>,
) -> Result<(), CliError> {
    for index in numeric {
        if let Some(column) = table.column_mut(index) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    print_line(out, &table.trim_fmt())
}
