//! The `/metrics` page of brokers, coordinators and services.
//!
//! Shards count in plain cells, without atomics, so no metric is kept in a shared registry. A
//! scrape copies the values into a [`Page`], and `prometheus-client` encodes the page in chunks,
//! between which a shard can serve its clients.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt::Display;

mod encode;
pub mod http;
mod process;
#[cfg(test)]
mod tests;

pub use encode::{Chunks, Format};

/// The names and values of a series' labels.
pub type Labels<'a> = &'a [(&'static str, &'a dyn Display)];

type OwnedLabels = Vec<(&'static str, String)>;

/// The samples of one scrape. Samples with the same name and labels are added up.
#[derive(Debug, Default)]
pub struct Page {
    families: BTreeMap<String, Family>,
}

#[derive(Debug)]
struct Family {
    help: &'static str,
    series: BTreeMap<OwnedLabels, Value>,
}

#[derive(Debug)]
enum Value {
    Counter(f64, Option<Box<Exemplar>>),
    Gauge(f64),
    Histogram(Box<Histogram>),
}

/// The observations of one histogram series.
#[derive(Debug, Clone, Default)]
pub struct Histogram {
    /// The upper bounds of the buckets, ascending and without `+Inf`.
    pub bounds: &'static [f64],
    /// The observations in each bucket, not cumulative. The last entry is the `+Inf` bucket.
    pub counts: Vec<u64>,
    /// The sum of all observations.
    pub sum: f64,
    /// Single observations. OpenMetrics shows the newest one of each bucket.
    pub exemplars: Vec<Exemplar>,
}

/// An observation that links a counter or a histogram bucket to a trace.
#[derive(Debug, Clone)]
pub struct Exemplar {
    /// The name and value of the label that identifies the trace. Characters of the value other
    /// than ASCII letters and digits, `-`, `_`, `.` and `:` are dropped.
    pub label: (&'static str, String),
    /// The observed value.
    pub value: f64,
    /// The time of the observation, in milliseconds since the Unix epoch.
    pub wall_ms: i64,
}

impl Page {
    /// Adds a sample of a counter. `name` must end in `_total`.
    pub fn counter(&mut self, name: &str, help: &'static str, labels: Labels<'_>, value: f64) {
        self.counter_with_exemplar(name, help, labels, value, None);
    }

    /// Like [`Self::counter`]. OpenMetrics shows the newest exemplar of a series.
    pub fn counter_with_exemplar(
        &mut self,
        name: &str,
        help: &'static str,
        labels: Labels<'_>,
        value: f64,
        exemplar: Option<Exemplar>,
    ) {
        debug_assert!(name.ends_with("_total"), "the name of counter {name} lacks _total");
        self.add(name, help, labels, Value::Counter(value, exemplar.map(Box::new)));
    }

    /// Adds a sample of a gauge.
    pub fn gauge(&mut self, name: &str, help: &'static str, labels: Labels<'_>, value: f64) {
        self.add(name, help, labels, Value::Gauge(value));
    }

    /// Adds a series of a histogram. All series of one name must have the same bounds.
    pub fn histogram(
        &mut self,
        name: &str,
        help: &'static str,
        labels: Labels<'_>,
        mut histogram: Histogram,
    ) {
        histogram.counts.resize(histogram.bounds.len() + 1, 0);
        self.add(name, help, labels, Value::Histogram(Box::new(histogram)));
    }

    fn add(&mut self, name: &str, help: &'static str, labels: Labels<'_>, value: Value) {
        let labels = labels.iter().map(|(name, value)| (*name, value.to_string())).collect();
        let Some(family) = self.families.get_mut(name) else {
            let family = Family { help, series: BTreeMap::from([(labels, value)]) };
            self.families.insert(name.to_owned(), family);
            return;
        };
        match family.series.entry(labels) {
            Entry::Vacant(entry) => drop(entry.insert(value)),
            Entry::Occupied(mut entry) => entry.get_mut().add(value),
        }
    }

    /// Encodes the page step by step. The chunks are the response body, in order.
    pub fn into_chunks(self, format: Format) -> Chunks {
        Chunks::new(self, format)
    }
}

impl Value {
    fn add(&mut self, other: Self) {
        match (self, other) {
            (Self::Counter(sum, exemplar), Self::Counter(more, other)) => {
                *sum += more;
                *exemplar = exemplar.take().into_iter().chain(other).max_by_key(|it| it.wall_ms);
            }
            (Self::Gauge(sum), Self::Gauge(more)) => *sum += more,
            (Self::Histogram(all), Self::Histogram(more)) => {
                all.counts.iter_mut().zip(&more.counts).for_each(|(sum, count)| *sum += count);
                all.sum += more.sum;
                all.exemplars.extend(more.exemplars);
            }
            _ => debug_assert!(false, "one metric name is used with two types"),
        }
    }
}

/// Returns a Rust type name such as `ListOffsets` as a label value: `list_offsets`.
pub fn snake_case(name: &str) -> String {
    let mut text = String::with_capacity(name.len() + 4);
    for character in name.chars() {
        if character.is_ascii_uppercase() && !text.is_empty() {
            text.push('_');
        }
        text.push(character.to_ascii_lowercase());
    }
    text
}
