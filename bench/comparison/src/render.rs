//! Aggregates runs into results and renders the results as a table.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::BenchError;
use crate::plan::{Against, Figure, Workload};
use crate::row::{ResultRow, Row, RunRow, Setting};
use crate::stats::{self, Summary, TargetStatus};
use crate::system::System;

/// The markers that enclose the table in a Markdown page.
const BEGIN: &str = "<!-- side-by-side: begin -->";
const END: &str = "<!-- side-by-side: end -->";

/// The client's share of total CPU at or above which throughput is considered client-bound.
const CLIENT_BOUND: f64 = 0.45;

/// The busy share of all CPUs above which a latency is mostly waiting for a CPU, and is not shown.
const SATURATED: f64 = 0.85;

/// Returns the pairs in which both runs had a similarly quiet machine.
pub(crate) fn kept_pairs(runs: &[RunRow]) -> Vec<usize> {
    pairs(runs)
        .filter(|(_, ours, theirs)| {
            let pressure = |run: &RunRow| run.figures.get("pressure").copied().unwrap_or(0.0);
            stats::discard(pressure(ours), pressure(theirs)).is_none()
        })
        .map(|(pair, _, _)| pair)
        .collect()
}

/// All complete pairs: a Corelog run and a run of the workload's main baseline, or Corelog itself
/// if there is none.
fn pairs(runs: &[RunRow]) -> impl Iterator<Item = (usize, &RunRow, &RunRow)> {
    let aside = [System::Corelog, System::Floor, System::Device];
    let other = runs.iter().map(|run| run.system).filter(|system| !aside.contains(system)).min();
    let other = other.unwrap_or(System::Corelog);
    let of = |pair, system| runs.iter().find(move |run| run.pair == pair && run.system == system);
    let count = runs.iter().map(|run| run.pair + 1).max().unwrap_or(0);
    (0..count).filter_map(move |pair| Some((pair, of(pair, System::Corelog)?, of(pair, other)?)))
}

/// Computes a result for every metric of the workload that the runs contain.
pub(crate) fn results(workload: &Workload, runs: &[RunRow], keep_noisy: bool) -> Vec<ResultRow> {
    let all: Vec<usize> = pairs(runs).map(|(pair, _, _)| pair).collect();
    let mut kept = kept_pairs(runs);
    let discarded = all.len() - kept.len();
    // If all pairs are noisy, report them with a mark instead of reporting nothing.
    let noisy = discarded > 0 && (keep_noisy || kept.is_empty());
    if noisy {
        kept = all;
    }
    let judged: Vec<&RunRow> = runs.iter().filter(|run| kept.contains(&run.pair)).collect();
    workload
        .figures
        .iter()
        .filter_map(|figure| {
            let mut result = result(workload, figure, &judged)?;
            result.discarded = discarded;
            result.noisy = noisy;
            Some(result)
        })
        .collect()
}

fn result(workload: &Workload, figure: &Figure, runs: &[&RunRow]) -> Option<ResultRow> {
    let other = figure.against.system();
    let ours = values(runs, figure.ours, figure.key);
    let theirs = other.map(|other| values(runs, other, figure.key)).unwrap_or_default();
    let judged: Vec<f64> = match figure.against {
        Against::Nothing => ours.values().copied().collect(),
        _ => ours.iter().filter_map(|(pair, ours)| Some(ours / theirs.get(pair)?)).collect(),
    };
    let summary = Summary::of(&judged)?;
    let middle = |system, key| Some(Summary::of(&list(runs, system, key))?.median);
    let saturated = [Some(figure.ours), other].map(|system| {
        let share = system.and_then(|system| middle(system, "machine_share"));
        figure.is_latency() && share.is_some_and(|share| share > SATURATED)
    });
    let limit = figure.limit.filter(|_| !saturated.contains(&true));
    let status =
        limit.map_or("", |limit| TargetStatus::of(&summary, limit, figure.more_is_better).word());
    Some(ResultRow {
        number: workload.number,
        workload: workload.name.into(),
        figure: figure.text.into(),
        against: figure.against,
        ours: middle(figure.ours, figure.key)?,
        theirs: other.and_then(|other| middle(other, figure.key)),
        summary,
        control: (figure.against != Against::Nothing)
            .then(|| Summary::of(&neighbours(runs, figure.key)))
            .flatten(),
        discarded: 0,
        noisy: false,
        saturated,
        limit,
        stretch: figure.stretch,
        more_is_better: figure.more_is_better,
        status: status.into(),
        durability: workload.durability().into(),
        load: middle(figure.ours, "load").unwrap_or(0.0),
        client_share: middle(figure.ours, "client_share").unwrap_or(0.0),
        written: middle(figure.ours, "written_per_byte").unwrap_or(0.0),
        theirs_written: other.and_then(|other| middle(other, "written_per_byte")),
    })
}

/// One metric from every run of a system, keyed by pair.
fn values(runs: &[&RunRow], system: System, key: &str) -> BTreeMap<usize, f64> {
    runs.iter()
        .filter(|run| run.system == system)
        .filter_map(|run| Some((run.pair, *run.figures.get(key)?)))
        .collect()
}

fn list(runs: &[&RunRow], system: System, key: &str) -> Vec<f64> {
    values(runs, system, key).into_values().collect()
}

/// Ratios between consecutive runs of the same system, such as the B B in A B B A.
fn neighbours(runs: &[&RunRow], key: &str) -> Vec<f64> {
    let ratio = |pair: &[&RunRow]| {
        let [first, second] = pair else { return None };
        if first.system != second.system || first.turn + 1 != second.turn {
            return None;
        }
        Some(second.figures.get(key)? / first.figures.get(key)?)
    };
    runs.windows(2).filter_map(ratio).collect()
}

/// Renders all rows as a Markdown table.
pub(crate) fn table(rows: &[Row]) -> String {
    let mut text: String = settings(rows).iter().map(heading).collect();
    text.push_str(
        "| # | workload | figure | Corelog | other side | ratio (interval) | pairs | A/A | at most \
         / least | status | client CPU | written per byte | load | acknowledged when |\n\
         |---|---|---|---|---|---|---|---|---|---|---|---|---|---|\n",
    );
    let mut in_order: Vec<&Row> = rows.iter().collect();
    in_order.sort_by_key(|row| match row {
        Row::Result(result) => result.number,
        _ => u8::MAX,
    });
    for row in in_order {
        match row {
            Row::Result(result) => text.push_str(&result_line(result)),
            Row::Failure { workload, why } => {
                text.push_str(&format!("| | {workload} | failed: {} ", why.replace('|', "/")));
                text.push_str(&"| ".repeat(11));
                text.push_str("|\n");
            }
            Row::Setting(_) | Row::Run(_) => {}
        }
    }
    let statuses: Vec<&str> = rows
        .iter()
        .filter_map(|row| match row {
            Row::Result(result) if result.limit.is_some() => Some(result.status.as_str()),
            _ => None,
        })
        .collect();
    let count = |word: &str| statuses.iter().filter(|status| **status == word).count();
    let words =
        [TargetStatus::Met, TargetStatus::Barely, TargetStatus::Missed].map(TargetStatus::word);
    let counts = words.map(|word| format!("{} {word}", count(word)));
    text.push_str(&format!("\n{} targets: {}.\n", statuses.len(), counts.join(", ")));
    text
}

/// The run environments. Entries that differ only in revision are merged.
fn settings(rows: &[Row]) -> Vec<Setting> {
    let mut found: Vec<Setting> = Vec::new();
    for row in rows {
        let Row::Setting(setting) = row else { continue };
        let same = |it: &&mut Setting| {
            Setting { revision: setting.revision.clone(), ..(*it).clone() } == *setting
        };
        match found.iter_mut().find(same) {
            Some(same) => same.revision.push_str(&format!(", {}", setting.revision)),
            None => found.push(setting.clone()),
        }
    }
    found
}

fn heading(setting: &Setting) -> String {
    let pinned = if setting.pinned {
        "Broker on one CPU, client on another (cluster and latency workloads use all CPUs)"
    } else {
        "Brokers and client on all CPUs"
    };
    let scale = match setting.scale {
        1.0 => String::new(),
        scale => format!(", runs of {scale} times the usual length"),
    };
    format!(
        "{pinned}, {} mode{scale}; revision {}, Apache Kafka {} ({}), {} x {}, Linux {}.\n\n",
        setting.mode,
        setting.revision,
        setting.kafka,
        setting.java.join(" "),
        setting.cpus,
        setting.cpu,
        setting.kernel,
    )
}

fn result_line(result: &ResultRow) -> String {
    let summary = &result.summary;
    let shown =
        |value, is_saturated| if is_saturated { "saturated".to_owned() } else { number(value) };
    let ours = shown(result.ours, result.saturated[0]);
    let against = match (result.against, result.theirs.map(|it| shown(it, result.saturated[1]))) {
        (Against::Nothing, _) | (_, None) => String::new(),
        (Against::Kafka, Some(theirs)) => theirs,
        (against, Some(theirs)) => {
            format!("{theirs} {}", against.system().map_or("", System::name))
        }
    };
    let interval = if result.saturated.contains(&true) {
        String::new()
    } else {
        let [median, low, high] = [summary.median, summary.low, summary.high].map(number);
        format!("{median} ({low}..{high}, {:.0} %)", summary.coverage * 100.0)
    };
    let control =
        result.control.map(|control| format!("{}..{}", number(control.low), number(control.high)));
    let limit = match (result.limit, result.stretch) {
        (Some(limit), Some(stretch)) => format!("{} ({})", number(limit), number(stretch)),
        (Some(limit), None) => number(limit),
        (None, _) => String::new(),
    };
    let mut status = vec![result.status.as_str()];
    if result.client_share >= CLIENT_BOUND && result.figure.ends_with("/s") {
        status.push("client-bound");
    }
    if result.noisy {
        status.push("noisy");
    }
    status.retain(|word| !word.is_empty());
    let status = status.join(", ");
    let discarded = match result.discarded {
        0 => String::new(),
        some => format!(" of {}", if result.noisy { summary.pairs } else { summary.pairs + some }),
    };
    let written = match result.theirs_written {
        Some(theirs) => format!("{} / {}", number(result.written), number(theirs)),
        None => number(result.written),
    };
    format!(
        "| {} | {} | {} | {ours} | {against} | {interval} | {}{discarded} | {} | {limit} | {status} \
         | {:.0} % | {written} | {:.1} | {} |\n",
        result.number,
        result.workload,
        result.figure,
        summary.pairs,
        control.unwrap_or_default(),
        result.client_share * 100.0,
        result.load,
        result.durability,
    )
}

/// Formats a number with three significant digits.
pub(crate) fn number(value: f64) -> String {
    let size = value.abs();
    if size >= 100.0 {
        format!("{value:.0}")
    } else if size >= 10.0 {
        format!("{value:.1}")
    } else if size >= 1.0 {
        format!("{value:.2}")
    } else {
        format!("{value:.3}")
    }
}

/// Replaces the text between the page's markers with the table.
pub(crate) fn write_into(page: &Path, table: &str) -> Result<(), BenchError> {
    let text = fs::read_to_string(page)?;
    fs::write(page, between_markers(&text, table)?)?;
    Ok(())
}

fn between_markers(text: &str, table: &str) -> Result<String, BenchError> {
    let missing = || BenchError::Plan(format!("the page has no {BEGIN} before {END}"));
    let (before, rest) = text.split_once(BEGIN).ok_or_else(missing)?;
    let (_, after) = rest.split_once(END).ok_or_else(missing)?;
    Ok(format!("{before}{BEGIN}\n{}\n{END}{after}", table.trim_end()))
}

#[cfg(test)]
mod tests;
