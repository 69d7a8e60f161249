//! The results file: one JSON row per line.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::BenchError;
use crate::plan::Against;
use crate::stats::Summary;
use crate::system::System;

/// One line of the results file.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "row", rename_all = "kebab-case")]
pub(crate) enum Row {
    Setting(Setting),
    Run(RunRow),
    Result(ResultRow),
    /// A workload that failed, with the reason.
    Failure {
        workload: String,
        why: String,
    },
}

/// The environment and mode of the rows that follow.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Setting {
    pub(crate) mode: String,
    pub(crate) revision: String,
    pub(crate) kernel: String,
    pub(crate) cpu: String,
    pub(crate) cpus: usize,
    pub(crate) kafka: String,
    pub(crate) java: Vec<String>,
    pub(crate) pinned: bool,
    pub(crate) scale: f64,
}

/// One run of one system.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RunRow {
    pub(crate) workload: String,
    pub(crate) system: System,
    pub(crate) pair: usize,
    /// The position of this run among all runs of the workload.
    pub(crate) turn: usize,
    pub(crate) figures: BTreeMap<String, f64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) histograms: BTreeMap<String, String>,
}

/// One metric of a workload, aggregated over all pairs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ResultRow {
    pub(crate) number: u8,
    pub(crate) workload: String,
    /// Description of the metric.
    pub(crate) figure: String,
    pub(crate) against: Against,
    pub(crate) ours: f64,
    /// The baseline's median, or `None` for an absolute metric.
    pub(crate) theirs: Option<f64>,
    pub(crate) summary: Summary,
    /// Ratios between consecutive runs of the same system (an A/A test), which show the noise
    /// level.
    pub(crate) control: Option<Summary>,
    pub(crate) discarded: usize,
    /// Whether noisy pairs were included in the result.
    pub(crate) noisy: bool,
    /// For a latency: whether Corelog and whether the baseline saturated the machine.
    pub(crate) saturated: [bool; 2],
    pub(crate) limit: Option<f64>,
    pub(crate) stretch: Option<f64>,
    pub(crate) more_is_better: bool,
    #[serde(rename = "verdict")] // terminology: allow
    pub(crate) status: String,
    /// What an acknowledgement guaranteed: Corelog first, then the baseline.
    pub(crate) durability: String,
    /// Median load average. The following fields are also medians: the client's CPU share and bytes
    /// written per byte produced.
    pub(crate) load: f64,
    pub(crate) client_share: f64,
    pub(crate) written: f64,
    pub(crate) theirs_written: Option<f64>,
}

/// Appends rows to a file.
pub(crate) struct Rows {
    file: File,
}

impl Rows {
    /// Atomically replaces the file with `rows` and opens it for appending.
    pub(crate) fn begin(path: &Path, rows: &[Row]) -> Result<Self, BenchError> {
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        let beside = path.with_extension("new");
        let mut all = Self { file: File::create(&beside)? };
        for row in rows {
            all.add(row)?;
        }
        fs::rename(beside, path)?;
        Ok(all)
    }

    pub(crate) fn add(&mut self, row: &Row) -> Result<(), BenchError> {
        writeln!(self.file, "{}", serde_json::to_string(row)?)?;
        Ok(())
    }
}

/// Whether `rows` contain results for the workload.
pub(crate) fn has_results(rows: &[Row], workload: &str) -> bool {
    rows.iter().any(|row| matches!(row, Row::Result(result) if result.workload == workload))
}

/// The rows to keep when resuming: those of workloads that produced results.
pub(crate) fn finished(rows: &[Row]) -> Vec<Row> {
    let is_kept = |row: &&Row| match row {
        Row::Setting(_) | Row::Result(_) => true,
        Row::Run(run) => has_results(rows, &run.workload),
        Row::Failure { .. } => false,
    };
    rows.iter().filter(is_kept).cloned().collect()
}

/// Reads a results file.
pub(crate) fn read(path: &Path) -> Result<Vec<Row>, BenchError> {
    let text = fs::read_to_string(path)?;
    text.lines().map(|line| serde_json::from_str(line).map_err(BenchError::from)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resume_keeps_only_workloads_with_results() {
        let run = |workload: &str| {
            Row::Run(RunRow {
                workload: workload.into(),
                system: System::Corelog,
                pair: 0,
                turn: 0,
                figures: BTreeMap::new(),
                histograms: BTreeMap::new(),
            })
        };
        let summary = Summary::of(&[1.0]).unwrap();
        let result = Row::Result(ResultRow {
            number: 1,
            workload: "done".into(),
            figure: "s/GB".into(),
            against: Against::Kafka,
            ours: 1.0,
            theirs: None,
            summary,
            control: None,
            discarded: 0,
            noisy: false,
            saturated: [false; 2],
            limit: None,
            stretch: None,
            more_is_better: false,
            status: String::new(),
            durability: String::new(),
            load: 0.0,
            client_share: 0.0,
            written: 0.0,
            theirs_written: None,
        });
        let failure = Row::Failure { workload: "failed".into(), why: "a reason".into() };
        let path = std::env::temp_dir().join(format!("rows-{}", std::process::id()));
        let all = [run("done"), result, run("failed"), failure, run("interrupted")];
        Rows::begin(&path, &all).unwrap();
        let mut rows = Rows::begin(&path, &finished(&read(&path).unwrap())).unwrap();
        rows.add(&run("next")).unwrap();
        let left = read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        let names: Vec<&str> = left
            .iter()
            .map(|row| match row {
                Row::Run(run) => run.workload.as_str(),
                Row::Result(_) => "result",
                Row::Setting(_) | Row::Failure { .. } => "neither",
            })
            .collect();
        assert_eq!(names, ["done", "result", "next"]);
    }
}
