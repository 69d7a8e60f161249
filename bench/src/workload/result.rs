//! The result of a run. It stores counts and histograms, from which OMB's fields are derived, so
//! that the results of several machines merge exactly.

#[cfg(test)]
mod tests;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::driver::EffectiveSettings;
use super::meter::{Counts, EncodedSlice, INTERVAL, Latency, Slice};
use super::monitor::{Machine, Usage};
use super::supervisor::{Outcome, Timeline};
use super::{MILLISECOND, Micros, Plan, Workload, seconds};

/// The name of each latency's fields.
const LATENCIES: [(Latency, &str); 4] = [
    (Latency::Publish, "publishLatency"),
    (Latency::Delay, "publishDelayLatency"),
    (Latency::Scheduled, "scheduledPublishLatency"),
    (Latency::EndToEnd, "endToEndLatency"),
];

/// The suffix of each statistic's fields, and its quantile. The mean has none.
const STATISTICS: [(&str, Option<f64>); 8] = [
    ("Avg", None),
    ("50pct", Some(0.5)),
    ("75pct", Some(0.75)),
    ("95pct", Some(0.95)),
    ("99pct", Some(0.99)),
    ("999pct", Some(0.999)),
    ("9999pct", Some(0.9999)),
    ("Max", Some(1.0)),
];

/// The result of a run, of one share of a run, or of several merged shares.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunResult {
    driver: String,
    label: Option<String>,
    run_id: String,
    version: String,
    /// The start of the measurement.
    start_time_ms: u64,
    shares: u32,
    machines: Vec<Machine>,
    bootstrap: String,
    pub(super) brokers: usize,
    pub(super) broker_sources: Vec<String>,
    settings: Settings,
    #[serde(flatten)]
    outcome: Outcome,
    pub(super) raw: Raw,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Settings {
    workload: Workload,
    #[serde(flatten)]
    driver: EffectiveSettings,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Raw {
    duration_micros: Micros,
    /// The warm-up, the slices of the measurement, and the final slice.
    pub(super) slices: Vec<EncodedSlice>,
    /// The usage during each slice of the measurement.
    pub(super) usage: Vec<Usage>,
    pub(super) notes: Vec<String>,
}

impl RunResult {
    /// A result without measurements.
    pub(super) fn new(plan: &Plan, timeline: &Timeline) -> Self {
        let measure = timeline.measure.unwrap_or(0);
        Self {
            driver: plan.driver.name.clone(),
            label: plan.options.label.clone(),
            run_id: plan.options.run_id.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            start_time_ms: measure / MILLISECOND,
            shares: plan.share.count,
            machines: vec![Machine::this(plan)],
            bootstrap: plan.cluster.bootstrap.join(","),
            brokers: 0,
            broker_sources: Vec::new(),
            settings: Settings {
                workload: plan.workload.clone(),
                driver: plan.driver.effective.clone(),
            },
            outcome: timeline.outcome.clone(),
            raw: Raw {
                duration_micros: timeline.end.unwrap_or(0).saturating_sub(measure),
                slices: Vec::new(),
                usage: Vec::new(),
                notes: plan.notes.clone(),
            },
        }
    }

    /// Why the run failed or is incomplete, if so.
    pub fn error(&self) -> Option<&str> {
        self.outcome.error.as_deref()
    }

    /// Merges the results of all shares of one run by adding their counts and histograms. The
    /// brokers' usage is that of the first share that measured it.
    ///
    /// # Errors
    /// Fails if the results are of different runs, a share is missing or repeated, or a histogram
    /// is invalid.
    pub fn merge(mut results: Vec<Self>) -> Result<Self, String> {
        results.sort_by_key(|result| result.machines.first().map(|machine| machine.share));
        let mut results = results.into_iter();
        let mut merged = results.next().ok_or("there is no result to merge")?;
        for other in results {
            merged.add(other)?;
        }
        let shares: Vec<u32> = merged.machines.iter().map(|machine| machine.share).collect();
        if !shares.iter().copied().eq(1..=merged.shares) {
            let count = merged.shares;
            return Err(format!(
                "the run has {count} shares, but the files hold shares {shares:?}"
            ));
        }
        Ok(merged)
    }

    fn add(&mut self, other: Self) -> Result<(), String> {
        if (&self.run_id, self.start_time_ms) != (&other.run_id, other.start_time_ms) {
            let describe =
                |it: &Self| format!("{} (started at {} ms)", it.run_id, it.start_time_ms);
            return Err(format!("different runs: {} and {}", describe(self), describe(&other)));
        }
        let raw = &mut self.raw;
        raw.duration_micros = raw.duration_micros.min(other.raw.duration_micros);
        for (index, slice) in other.raw.slices.iter().enumerate() {
            let mut sum = slice.decode()?;
            match raw.slices.get_mut(index) {
                Some(own) => {
                    sum.add(&own.decode()?);
                    *own = sum.encode();
                }
                None => raw.slices.push(slice.clone()),
            }
        }
        let takes_brokers = self.broker_sources.is_empty();
        for (own, other) in raw.usage.iter_mut().zip(other.raw.usage) {
            let generator_cores = own.generator_cores + other.generator_cores;
            *own = Usage { generator_cores, ..if takes_brokers { other } else { *own } };
        }
        if takes_brokers {
            self.broker_sources = other.broker_sources;
        }
        for note in other.raw.notes {
            if !raw.notes.contains(&note) {
                raw.notes.push(note);
            }
        }
        self.outcome.error = self.outcome.error.take().or(other.outcome.error);
        self.machines.extend(other.machines);
        Ok(())
    }

    /// Returns one JSON object with OMB's result fields and ours, which
    /// `docs/user/workloads.md` lists. The object deserializes to this result again.
    ///
    /// # Errors
    /// Fails if a histogram of a deserialized result is invalid.
    pub fn to_json(&self) -> Result<Value, String> {
        let Ok(Value::Object(mut fields)) = serde_json::to_value(self) else {
            return Err("the path of the payload file is not UTF-8".to_owned());
        };
        let (workload, duration) = (&self.settings.workload, self.raw.duration_micros);
        let intervals = ((duration / INTERVAL) as usize).min(self.raw.slices.len().max(1) - 1);
        let mut series = Map::new();
        self.append_interval(&mut series, None);
        // `all` includes the warm-up, and `measured` includes what completed after the end.
        let (mut all, mut window, mut measured) = <(Counts, Counts, Slice)>::default();
        for (index, slice) in self.raw.slices.iter().enumerate() {
            let slice = slice.decode()?;
            all.add(&slice.counts);
            if index == 0 {
                continue;
            }
            measured.add(&slice);
            if index as u64 <= duration.div_ceil(INTERVAL) {
                window.add(&slice.counts);
            }
            if index <= intervals {
                self.append_interval(&mut series, Some((index, &slice, all)));
            }
        }
        fields.extend(series);
        for (latency, name) in LATENCIES {
            let name = format!("aggregated{}{}", name[..1].to_uppercase(), &name[1..]);
            let histogram = measured.histogram(latency);
            for (suffix, quantile) in STATISTICS {
                fields.insert(format!("{name}{suffix}"), statistic(histogram, latency, quantile));
            }
            fields.insert(format!("{name}Quantiles"), quantiles(histogram, latency));
        }
        let per_second = |records: u64| records as f64 / seconds(duration.max(1));
        let generator = self.cpu_seconds(|usage| Some(usage.generator_cores));
        let per_record = generator.map(|it| it * 1e6 / window.published as f64);
        let summary = json!({
            "workload": workload.name,
            "messageSize": workload.message_size,
            "topics": workload.topics,
            "partitions": workload.partitions_per_topic,
            "producersPerTopic": workload.producers_per_topic,
            "consumersPerTopic": workload.consumer_per_subscription,
            "subscriptionsPerTopic": workload.subscriptions_per_topic,
            "sampleRateMillis": INTERVAL / MILLISECOND,
            "durationSeconds": seconds(duration),
            "warmupSeconds": seconds(workload.warm_up()),
            "aggregatedPublishRate": per_second(window.published),
            "aggregatedConsumeRate": per_second(window.consumed),
            "publishedRecords": window.published,
            "consumedRecords": window.consumed,
            "failedRecords": all.failed,
            "unsentRecords": all.unsent,
            "failedCommits": all.failed_commits,
            "generatorCpuSeconds": generator,
            "generatorCpuMicrosPerRecord": per_record,
            "brokerCpuSeconds": self.cpu_seconds(|usage| usage.broker_cores),
            "warnings": self.warnings(&all, &measured),
        });
        fields.extend(summary.as_object().cloned().unwrap_or_default());
        Ok(Value::Object(fields))
    }

    /// Appends an interval to every array in `series`, given its slice index, its slice and the
    /// totals at its end. Without an interval, only creates the arrays.
    fn append_interval(
        &self,
        series: &mut Map<String, Value>,
        interval: Option<(usize, &Slice, Counts)>,
    ) {
        let empty = Slice::default();
        let (index, slice, totals) = interval.unwrap_or((1, &empty, Counts::default()));
        let mut push = |name: &str, value: Value| {
            if let Value::Array(array) = series.entry(name).or_insert_with(|| json!([])) {
                array.extend(interval.map(|_| value));
            }
        };
        let per_second = |records: u64| json!(records as f64 / seconds(INTERVAL));
        push("publishRate", per_second(slice.counts.published));
        push("publishErrorRate", per_second(slice.counts.failed));
        push("consumeRate", per_second(slice.counts.consumed));
        push("backlog", json!(totals.backlog(self.settings.workload.subscriptions_per_topic)));
        let usage = self.raw.usage.get(index - 1).copied().unwrap_or_default();
        push("generatorCpuCores", json!(usage.generator_cores));
        push("brokerCpuCores", json!(usage.broker_cores));
        push("brokerMemoryBytes", json!(usage.broker_memory_bytes));
        for (latency, name) in LATENCIES {
            for (suffix, quantile) in STATISTICS {
                let value = statistic(slice.histogram(latency), latency, quantile);
                push(&format!("{name}{suffix}"), value);
            }
        }
    }

    /// The CPU seconds of the measurement, unless `cores` lacks a slice.
    fn cpu_seconds(&self, cores: impl Fn(&Usage) -> Option<f64>) -> Option<f64> {
        let of_slice = |(usage, index): (&Usage, u64)| {
            let span = self.raw.duration_micros.saturating_sub(index * INTERVAL).min(INTERVAL);
            Some(cores(usage)? * seconds(span))
        };
        self.raw.usage.first().and(self.raw.usage.iter().zip(0..).map(of_slice).sum())
    }

    fn warnings(&self, all: &Counts, measured: &Slice) -> Vec<String> {
        let mut warnings = self.raw.notes.clone();
        let is_search = self.settings.workload.producer_rate == 0;
        let mut warn = |condition: bool, text: String| warnings.extend(condition.then_some(text));
        warn(
            self.machines.len() < self.shares as usize,
            "this is one share of the run; combine all shares with `corelog bench merge`".into(),
        );
        warn(
            all.unsent > 0 && !is_search,
            format!(
                "producerRate was not reached: {} scheduled records were never sent, and their \
                 latency is a lower bound",
                all.unsent
            ),
        );
        warn(
            is_search && self.outcome.sustainable_rate.is_none(),
            "the run ended before the search reached the highest sustainable rate".into(),
        );
        let span = self.raw.duration_micros.clamp(super::SECOND, INTERVAL);
        warn(
            measured.busiest_thread > span / 10 * 9,
            "a thread of the load generator was over 90 % busy and may have limited the result; \
             use more threads, clients or machines"
                .into(),
        );
        warn(
            all.early > 0,
            format!(
                "{} records arrived before their scheduled time: the machines' clocks differ, so \
                 end-to-end latency is wrong",
                all.early
            ),
        );
        warn(all.failed_commits > 0, format!("{} offset commits failed", all.failed_commits));
        let duplicates = self.outcome.duplicate_records;
        warn(duplicates > 0, format!("{duplicates} records were consumed more than once"));
        warnings
    }
}

/// OMB reports the publish delay in microseconds, and the other latencies in milliseconds.
fn in_unit(latency: Latency, micros: Micros) -> Value {
    if latency == Latency::Delay { json!(micros) } else { json!(micros as f64 / 1e3) }
}

fn statistic(histogram: &Histogram<u64>, latency: Latency, quantile: Option<f64>) -> Value {
    match quantile {
        Some(quantile) => in_unit(latency, histogram.value_at_quantile(quantile)),
        None if latency == Latency::Delay => json!(histogram.mean()),
        None => json!(histogram.mean() / 1e3),
    }
}

/// The latency by percentile, in steps that become finer towards 100.
fn quantiles(histogram: &Histogram<u64>, latency: Latency) -> Value {
    let steps = histogram.iter_quantiles(10).filter(|_| !histogram.is_empty()).map(|step| {
        let percent = (step.quantile_iterated_to() * 1e12).round() / 1e10;
        (format!("{percent:?}"), in_unit(latency, step.value_iterated_to()))
    });
    Value::Object(steps.collect())
}
