//! Renders the results of workloads as one HTML page without scripts or external resources.
//!
//! The page has a section for each workload, in which its results are compared: a summary table,
//! warnings, charts, and the machines and settings. A figure that no result has is left out.

mod details;
mod result_file;
#[cfg(test)]
mod tests;

pub use result_file::ResultFile;

use crate::chart::{self, COLORS, Chart, Line, Unit, format_number};

const STYLE: &str = include_str!("html/style.css");
const CHART_PIXELS: (u32, u32) = (390, 210);
/// Strings from result files are shortened to this many characters.
const TEXT_CHARS_MAX: usize = 500;
/// A producer's delay below this many milliseconds causes no warning about coordinated omission.
const OMITTED_MS_MIN: f64 = 10.0;
const MIB: f64 = 1_048_576.0;

/// Why results cannot be rendered.
#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    /// A file is not one JSON value.
    #[error("{file}: not a JSON file: {error}")]
    Json { file: String, error: serde_json::Error },
    /// A file is JSON of another kind.
    #[error(
        "{file}: no publishRate field; expected a result of 'corelog bench run --json' or of the \
         OpenMessaging Benchmark"
    )]
    NotAResult { file: String },
    /// A field has the wrong type, or a number that is too large.
    #[error("{file}: {field} must be {expected} up to 10^15")]
    Field { file: String, field: String, expected: &'static str },
    /// The charts of a workload would have more lines than there are colors.
    #[error("the workload {workload:?} has {count} results; a report compares at most {}", COLORS.len())]
    TooManyResults { workload: String, count: usize },
}

/// A result, and its name among the results of the same workload.
struct Entry<'a> {
    label: String,
    result: &'a ResultFile,
}

/// Returns an HTML document that compares `results`, in the given order.
///
/// # Errors
/// A field that the page shows is invalid, or a workload has more than eight results.
pub fn render(title: &str, results: &[ResultFile]) -> Result<String, ReportError> {
    let mut workloads: Vec<(&str, Vec<&ResultFile>)> = Vec::new();
    for result in results {
        let name = result.text("workload").unwrap_or("Unnamed workload");
        match workloads.iter_mut().find(|(known, _)| *known == name) {
            Some((_, same)) => same.push(result),
            None => workloads.push((name, vec![result])),
        }
    }
    let (mut links, mut sections) = (String::new(), String::new());
    for ((name, results), number) in workloads.iter().zip(1..) {
        if results.len() > COLORS.len() {
            let (workload, count) = ((*name).to_owned(), results.len());
            return Err(ReportError::TooManyResults { workload, count });
        }
        let (name, entries) = (escape(name), entries(results));
        if workloads.len() > 1 {
            links += &format!("<a href=\"#workload-{number}\">{name}</a>\n");
        }
        sections += &format!(
            "<section id=\"workload-{number}\">\n<h2>{name}</h2>\n{}{}{}{}</section>\n",
            summary(&entries)?,
            warnings(&entries)?,
            charts(&entries)?,
            details::table(&entries)?,
        );
    }
    let (title, colors) = (escape(title), color_rules());
    Ok(format!(
        r#"<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title}</title>
<style>
{STYLE}{colors}</style>
</head>
<body>
<header><h1>{title}</h1><nav>{links}</nav></header>
<main>
{sections}</main>
<footer>Publish latency is the time from sending a record to its acknowledgement, and end-to-end
latency the time until a consumer has the record. Latency axes are logarithmic. Written by
<code>corelog bench report</code> {}.</footer>
</body>
</html>
"#,
        env!("CARGO_PKG_VERSION")
    ))
}

/// Names each result by its label or driver, and adds the file name where that is ambiguous.
fn entries<'a>(results: &[&'a ResultFile]) -> Vec<Entry<'a>> {
    let label = |result: &'a ResultFile| result.text("label").or_else(|| result.text("driver"));
    let entry = |&result: &&'a ResultFile| {
        let is_unique = results.iter().filter(|other| label(other) == label(result)).count() == 1;
        let label = match label(result) {
            Some(label) if is_unique => label.to_owned(),
            Some(label) => format!("{label} ({})", result.name()),
            None => result.name().to_owned(),
        };
        Entry { label: escape(&label), result }
    };
    results.iter().map(entry).collect()
}

/// Returns the CSS that colors the legends. Every second line is dashed, so that two results with
/// the same rate do not hide each other.
fn color_rules() -> String {
    let mut rules = String::new();
    for (index, color) in COLORS.iter().enumerate() {
        let color = format!("#{:02X}{:02X}{:02X}", color.0, color.1, color.2);
        let line = if index % 2 == 0 { "solid" } else { "dashed" };
        rules += &format!(".result-{index}::before {{ border-top: 3px {line} {color}; }}\n");
        if index % 2 == 1 {
            rules += &format!("polyline[stroke=\"{color}\"] {{ stroke-dasharray: 14 8; }}\n");
        }
    }
    rules
}

/// Returns a result's name with a sample of its line.
fn legend(index: usize, entry: &Entry<'_>) -> String {
    format!("<span class=\"result result-{index}\">{}</span>", entry.label)
}

/// A cell of the summary: its column's group and heading, and its value.
type Figure = (&'static str, &'static str, Option<f64>);

fn figures(result: &ResultFile) -> Result<Vec<Figure>, ReportError> {
    let published = result.number("aggregatedPublishRate")?.or(result.mean("publishRate")?);
    let consumed = result.number("aggregatedConsumeRate")?.or(result.mean("consumeRate")?);
    let bytes = published.zip(result.number("messageSize")?).map(|(rate, size)| rate * size);
    let mut figures = vec![
        ("Published", "records/s", published),
        ("Published", "MB/s", bytes.map(|bytes| bytes / 1e6)),
        ("Consumed", "records/s", consumed),
        ("Sustainable", "records/s", result.number("sustainableRate")?),
        ("Backlog", "drained in s", result.number("backlogDrainSeconds")?),
    ];
    for (group, name) in
        [("Publish latency, ms", "Publish"), ("End-to-end latency, ms", "EndToEnd")]
    {
        for (heading, suffix) in
            [("p50", "50pct"), ("p99", "99pct"), ("p99.9", "999pct"), ("max", "Max")]
        {
            let value = result.number(&format!("aggregated{name}Latency{suffix}"))?;
            // A latency without samples is written as 0.
            figures.push((group, heading, value.filter(|value| *value > 0.0)));
        }
    }
    let seconds = result.number("durationSeconds")?.filter(|seconds| *seconds >= 0.001);
    let cores = result.number("brokerCpuSeconds")?.zip(seconds).map(|(cpu, all)| cpu / all);
    figures.push(("Brokers", "CPU cores", cores.or(result.mean("brokerCpuCores")?)));
    figures.push(("Brokers", "peak MiB", result.peak("brokerMemoryBytes")?.map(|it| it / MIB)));
    Ok(figures)
}

fn summary(entries: &[Entry<'_>]) -> Result<String, ReportError> {
    let rows = entries.iter().map(|entry| figures(entry.result)).collect::<Result<Vec<_>, _>>()?;
    let Some(first) = rows.first() else { return Ok(String::new()) };
    let columns: Vec<usize> =
        (0..first.len()).filter(|at| rows.iter().any(|row| row[*at].2.is_some())).collect();
    let mut html = String::from("<div class=\"panel\"><table class=\"summary\">\n<thead><tr><td>");
    for group in columns.chunk_by(|a, b| first[*a].0 == first[*b].0) {
        html += &format!("<th colspan=\"{}\">{}", group.len(), first[group[0]].0);
    }
    html += "\n<tr><td>";
    for at in &columns {
        html += &format!("<th>{}", first[*at].1);
    }
    html += "\n<tbody>";
    for (index, (entry, row)) in entries.iter().zip(&rows).enumerate() {
        html += &format!("<tr><th scope=\"row\">{}", legend(index, entry));
        for at in &columns {
            html += &format!("<td>{}", row[*at].2.map_or_else(|| "–".to_owned(), format_number));
            if let (1.., Some(value), Some(base @ 0.001..)) = (index, row[*at].2, first[*at].2) {
                html += &format!("<small>{:.2}×</small>", value / base);
            }
        }
        html += "\n";
    }
    html += "</table></div>\n";
    if let [first, _, ..] = entries {
        html += &format!("<p class=\"note\">Factors are relative to {}.</p>\n", first.label);
    }
    Ok(html)
}

/// Lists everything that makes a result less reliable.
fn warnings(entries: &[Entry<'_>]) -> Result<String, ReportError> {
    let mut html = String::new();
    for Entry { label, result } in entries {
        let stated = result.list("warnings").iter().filter_map(|warning| warning.as_str());
        let mut texts: Vec<String> =
            result.text("error").into_iter().chain(stated).map(str::to_owned).collect();
        for (field, what) in [
            ("lostRecords", "Acknowledged records that no consumer received"),
            ("failedRecords", "Records that failed"),
            ("unsentRecords", "Scheduled records that were not sent"),
            ("failedCommits", "Offset commits that failed"),
        ] {
            if let Some(count @ 1.0..) = result.number(field)? {
                texts.push(format!("{what}: {}.", format_number(count)));
            }
        }
        if result.get("failedRecords").is_none() && result.peak("publishErrorRate")? > Some(0.0) {
            texts.push("Some records failed.".to_owned());
        }
        let sent = result.number("aggregatedPublishLatency99pct")?;
        if let Some(scheduled) = result.number("aggregatedScheduledPublishLatency99pct")?
            && sent.is_some_and(|sent| scheduled > (2.0 * sent).max(sent + OMITTED_MS_MIN))
        {
            texts.push(format!(
                "The producers fell behind their schedule, which the publish latency omits. From \
                 the scheduled time, its p99 is {} ms.",
                format_number(scheduled)
            ));
        }
        let merged = result.list("machines").len();
        if let Some(shares) = result.number("shares")?.filter(|shares| *shares > merged as f64) {
            texts.push(format!(
                "The file has {merged} of the run's {shares} shares. Combine them with 'corelog \
                 bench merge'."
            ));
        }
        if result.list("publishRate").is_empty() {
            texts.push("The run was shorter than one interval, so it has no time series.".into());
        }
        for text in texts {
            html += &format!("<p class=\"warning\"><b>{label}:</b> {}</p>\n", escape(&text));
        }
    }
    Ok(html)
}

/// The title, field, axes and divisor of each chart, in rows of three.
const CHARTS: &[(&str, &str, Unit, Unit, f64)] = {
    use Unit::{Milliseconds as Ms, Number, Percentile, Seconds};
    &[
        ("Published, records/s", "publishRate", Seconds, Number, 1.0),
        ("Consumed, records/s", "consumeRate", Seconds, Number, 1.0),
        ("Backlog, records", "backlog", Seconds, Number, 1.0),
        ("Publish latency by percentile", "aggregatedPublishLatencyQuantiles", Percentile, Ms, 1.0),
        ("Publish latency, p50", "publishLatency50pct", Seconds, Ms, 1.0),
        ("Publish latency, p99", "publishLatency99pct", Seconds, Ms, 1.0),
        (
            "End-to-end latency by percentile",
            "aggregatedEndToEndLatencyQuantiles",
            Percentile,
            Ms,
            1.0,
        ),
        ("End-to-end latency, p50", "endToEndLatency50pct", Seconds, Ms, 1.0),
        ("End-to-end latency, p99", "endToEndLatency99pct", Seconds, Ms, 1.0),
        ("Broker CPU, cores", "brokerCpuCores", Seconds, Number, 1.0),
        ("Broker resident memory, MiB", "brokerMemoryBytes", Seconds, Number, MIB),
        ("Load generator CPU, cores", "generatorCpuCores", Seconds, Number, 1.0),
    ]
};

fn charts(entries: &[Entry<'_>]) -> Result<String, ReportError> {
    let legends: String = entries.iter().enumerate().map(|(at, it)| legend(at, it)).collect();
    let mut html = format!("<div><div class=\"legend\">{legends}</div>\n<div class=\"charts\">\n");
    for &(title, field, x, y, divisor) in CHARTS {
        let mut lines = Vec::new();
        for Entry { result, .. } in entries {
            let mut points = match x {
                Unit::Percentile => result.percentiles(field)?,
                _ => result.series(field)?,
            };
            points.retain(|point| y != Unit::Milliseconds || point.1 > 0.0);
            points.iter_mut().for_each(|point| point.1 /= divisor);
            lines.push(Line { label: None, points });
        }
        if lines.iter().any(|line| !line.points.is_empty()) {
            let svg = chart::svg(CHART_PIXELS, |canvas| Chart { x, y, lines }.draw(canvas));
            html += &format!(
                "<figure class=\"panel\"><figcaption>{title}</figcaption>{svg}</figure>\n"
            );
        }
    }
    Ok(html + "</div></div>\n")
}

/// Makes a string from a result file safe to use as the text of an element or attribute.
fn escape(text: &str) -> String {
    let mut html = String::new();
    for (index, character) in text.chars().enumerate() {
        match character {
            _ if index == TEXT_CHARS_MAX => return html + "…",
            '&' => html += "&amp;",
            '<' => html += "&lt;",
            '>' => html += "&gt;",
            '"' => html += "&quot;",
            '\'' => html += "&#39;",
            _ if character.is_control() => html.push(' '),
            _ => html.push(character),
        }
    }
    html
}
