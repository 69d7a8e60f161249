//! Progress display for long-running commands. Shown on standard error, and only if that is a
//! terminal.

use std::io::IsTerminal;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use crate::support::print::{counted, note};
use crate::support::size::human_bytes;

/// A one-line progress bar or spinner.
pub(crate) struct Progress {
    bar: ProgressBar,
}

impl Progress {
    /// Creates a spinner that counts records and bytes, with no known total.
    pub(crate) fn records(verb: &str, shown: bool) -> Self {
        let template = format!("{{spinner}} {verb}: {{msg}}  [{{elapsed}}]");
        Self::spinner(&template, shown)
    }

    /// Creates a progress bar for `total` bytes.
    pub(crate) fn bytes(verb: &str, total: u64) -> Self {
        if !std::io::stderr().is_terminal() {
            return Self { bar: ProgressBar::hidden() };
        }
        let template =
            format!("{verb} {{bar:40}} {{bytes}}/{{total_bytes}} {{bytes_per_sec}} {{msg}}");
        let style = ProgressStyle::with_template(&template).expect("the template is fixed");
        Self { bar: ProgressBar::new(total).with_style(style) }
    }

    /// Creates a progress bar for `total` steps.
    pub(crate) fn steps(verb: &str, total: u64) -> Self {
        if !std::io::stderr().is_terminal() {
            return Self { bar: ProgressBar::hidden() };
        }
        let template = format!("{verb} {{bar:40}} {{pos}}/{{len}} [{{elapsed}}]");
        let style = ProgressStyle::with_template(&template).expect("the template is fixed");
        Self { bar: ProgressBar::new(total).with_style(style) }
    }

    /// Sets the number of completed steps.
    pub(crate) fn set_position(&self, done: u64) {
        self.bar.set_position(done);
    }

    fn spinner(template: &str, shown: bool) -> Self {
        if !shown || !std::io::stderr().is_terminal() {
            return Self { bar: ProgressBar::hidden() };
        }
        let style = ProgressStyle::with_template(template).expect("the template is fixed");
        Self { bar: ProgressBar::new_spinner().with_style(style) }
    }

    /// Sets the number of records and bytes processed so far.
    pub(crate) fn set(&self, records: u64, bytes: u64) {
        if !self.bar.is_hidden() {
            self.bar.set_message(format!("{records} records, {}", human_bytes(bytes)));
            self.bar.tick();
        }
    }

    /// Advances the progress bar by `bytes`.
    pub(crate) fn advance(&self, bytes: u64) {
        self.bar.inc(bytes);
    }

    /// Hides the progress line while `print` runs.
    pub(crate) fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.bar.suspend(print)
    }

    /// Clears the progress line.
    pub(crate) fn clear(&self) {
        self.bar.finish_and_clear();
    }

    /// Clears the progress line and prints a one-line summary to standard error.
    pub(crate) fn finish(&self, verb: &str, (records, bytes): (u64, u64), took: Duration) {
        self.bar.finish_and_clear();
        let seconds = took.as_secs_f64().max(0.001);
        let rate = |amount: u64| amount as f64 / seconds;
        note!(
            "{verb} {}, {} in {seconds:.2} s ({:.0} records/s, {}/s)",
            counted(records as usize, "record"),
            human_bytes(bytes),
            rate(records),
            human_bytes(rate(bytes) as u64),
        );
    }
}
