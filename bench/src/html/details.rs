//! The table of machines and settings, in which rows that differ between results are highlighted.

use serde_json::Value;

use super::{Entry, MIB, ReportError, ResultFile, escape, legend};
use crate::chart::format_number;

/// The most machines, and the most settings in a group, that are shown for one result.
const ROWS_MAX: usize = 100;

/// One value of one result.
struct Detail {
    group: &'static str,
    name: String,
    value: String,
}

pub(super) fn table(entries: &[Entry<'_>]) -> Result<String, ReportError> {
    let all = entries.iter().map(|entry| details(entry.result)).collect::<Result<Vec<_>, _>>()?;
    let mut rows: Vec<(&str, &str)> = Vec::new();
    for detail in all.iter().flatten() {
        let row = (detail.group, detail.name.as_str());
        if !rows.contains(&row) {
            let end_of_group = rows.iter().rposition(|known| known.0 == row.0).map(|at| at + 1);
            rows.insert(end_of_group.unwrap_or(rows.len()), row);
        }
    }
    let mut html = String::from(
        "<h3>Machines and settings</h3>\n<div class=\"panel\"><table class=\"details\">\n\
         <thead><tr><td>",
    );
    for (index, entry) in entries.iter().enumerate() {
        html += &format!("<th>{}", legend(index, entry));
    }
    for group in rows.chunk_by(|a, b| a.0 == b.0) {
        let (title, columns) = (group[0].0, entries.len() + 1);
        html += &format!("\n<tbody><tr><th class=\"group\" colspan=\"{columns}\">{title}");
        for row in group {
            let find = |details: &Vec<Detail>| {
                let found = details.iter().find(|it| (it.group, it.name.as_str()) == *row);
                found.map_or_else(|| "–".to_owned(), |detail| escape(&detail.value))
            };
            let values: Vec<String> = all.iter().map(find).collect();
            let differs = title != "Run" && values.iter().any(|value| *value != values[0]);
            let class = if differs { " class=\"differs\"" } else { "" };
            let (name, cells) = (escape(row.1), values.join("<td>"));
            html += &format!("\n<tr{class}><th scope=\"row\">{name}<td>{cells}");
        }
    }
    Ok(html + "\n</table></div>\n")
}

fn details(result: &ResultFile) -> Result<Vec<Detail>, ReportError> {
    let mut details = Vec::new();
    let mut add = |group, name: &str, value: Option<String>| {
        details.extend(value.map(|value| Detail { group, name: name.to_owned(), value }));
    };
    add("Run", "File", Some(result.name().to_owned()));
    let started = result.number("startTimeMs")?;
    let started = started.and_then(|ms| jiff::Timestamp::from_millisecond(ms as i64).ok());
    add("Run", "Started", started.map(|time| time.strftime("%F %T UTC").to_string()));
    for (name, field) in [
        ("Driver", "driver"),
        ("Load generator version", "version"),
        ("Bootstrap address", "bootstrap"),
        ("Brokers", "brokers"),
        ("Source of broker CPU and memory", "brokerSources"),
    ] {
        add("Run", name, result.get(field).map(plain).filter(|text| !text.is_empty()));
    }
    for (name, field, divisor, unit) in [
        ("Warm-up", "warmupSeconds", 1.0, "s"),
        ("Duration", "durationSeconds", 1.0, "s"),
        (
            "Delay from scheduled to actual send, p99",
            "aggregatedPublishDelayLatency99pct",
            1e3,
            "ms",
        ),
        ("Load generator CPU per record", "generatorCpuMicrosPerRecord", 1.0, "µs"),
    ] {
        let value = result.number(field)?;
        add("Run", name, value.map(|value| format!("{} {unit}", format_number(value / divisor))));
    }
    for (machine, number) in result.list("machines").iter().take(ROWS_MAX).zip(1..) {
        add("Load generator machines", &format!("Machine {number}"), Some(describe(machine)));
    }
    let settings = |name| result.get("settings").and_then(|settings| settings.get(name));
    if settings("workload").is_none() {
        // These are all the settings that a file of OMB has, under their names in a workload file.
        for (name, field) in [
            ("topics", "topics"),
            ("partitionsPerTopic", "partitions"),
            ("messageSize", "messageSize"),
            ("producersPerTopic", "producersPerTopic"),
            ("consumerPerSubscription", "consumersPerTopic"),
        ] {
            add("Workload", name, result.get(field).map(plain));
        }
    }
    for (group, name) in [
        ("Workload", "workload"),
        ("Producers", "producer"),
        ("Consumers", "consumer"),
        ("All clients", "common"),
        ("Topics", "topic"),
    ] {
        let values = settings(name).and_then(Value::as_object).into_iter().flatten();
        for (key, value) in values.filter(|(_, value)| !value.is_null()).take(ROWS_MAX) {
            add(group, key, Some(plain(value)));
        }
    }
    add("Topics", "replicationFactor", settings("replicationFactor").map(plain));
    Ok(details)
}

/// Describes one element of `machines` in a line.
fn describe(machine: &Value) -> String {
    let field = |name| machine.get(name).filter(|value| !value.is_null());
    let memory = field("memoryBytes").and_then(Value::as_f64);
    let parts = [
        field("hostname").map(plain),
        field("cpuModel").map(plain),
        field("cpus").map(|cpus| format!("{} CPUs", plain(cpus))),
        memory.map(|bytes| format!("{} GiB", format_number(bytes / MIB / 1024.0))),
        field("kernel").map(|kernel| format!("Linux {}", plain(kernel))),
        field("threads").map(|threads| format!("generator threads: {}", plain(threads))),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Formats a value without JSON's quotes and brackets.
fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(values) => values.iter().map(plain).collect::<Vec<_>>().join(", "),
        other => other.to_string(),
    }
}
