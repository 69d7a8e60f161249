//! Encodes a page in the Prometheus text format or in OpenMetrics.

use std::collections::btree_map::IntoIter;
use std::fmt;
use std::iter::Peekable;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use crate::{Exemplar, Family, Histogram, OwnedLabels, Page, Value};

/// Lines per chunk; encoding them takes about 50 µs.
const CHUNK_LINES: usize = 256;
/// `# HELP` and `# TYPE`.
const HEADER_LINES: usize = 2;
/// OpenMetrics allows 128 characters for all labels of an exemplar.
const EXEMPLAR_CHARS_MAX: usize = 96;

/// An exposition format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// The Prometheus text format, version 0.0.4.
    Text,
    /// OpenMetrics 1.0, which adds exemplars.
    OpenMetrics,
}

impl Format {
    /// Selects the format from the value of a request's `Accept` header.
    pub fn accepted(accept: Option<&[u8]>) -> Self {
        let accept = accept.and_then(|it| std::str::from_utf8(it).ok()).unwrap_or_default();
        let is_open_metrics = |range: &str| {
            let mut parts = range.split(';').map(str::trim);
            parts.next().is_some_and(|it| it.eq_ignore_ascii_case("application/openmetrics-text"))
                && parts.all(|it| it.strip_prefix("q=").is_none_or(|q| q.parse() != Ok(0.0)))
        };
        if accept.split(',').any(is_open_metrics) { Self::OpenMetrics } else { Self::Text }
    }

    /// The value of the response's `Content-Type` header.
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::Text => prometheus_text::CONTENT_TYPE,
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// The encoded parts of a page. Each step encodes and frees a bounded number of series.
#[derive(Debug)]
pub struct Chunks {
    format: Format,
    families: IntoIter<String, Family>,
    current: Option<OpenFamily>,
    has_ended: bool,
}

#[derive(Debug)]
struct OpenFamily {
    name: String,
    help: &'static str,
    series: Peekable<IntoIter<OwnedLabels, Value>>,
}

impl Chunks {
    pub(crate) fn new(page: Page, format: Format) -> Self {
        Self { format, families: page.families.into_iter(), current: None, has_ended: false }
    }

    fn end(&mut self) -> Option<String> {
        let is_due = !std::mem::replace(&mut self.has_ended, true);
        let mut chunk = String::new();
        (is_due && self.format == Format::OpenMetrics && text::encode_eof(&mut chunk).is_ok())
            .then_some(chunk)
    }
}

impl Iterator for Chunks {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        let is_first = self.current.is_none();
        let next_family = || {
            let (name, Family { help, series }) = self.families.next()?;
            Some(OpenFamily { name, help, series: series.into_iter().peekable() })
        };
        let Some(mut family) = self.current.take().or_else(next_family) else { return self.end() };
        let (mut series, mut lines) = (Vec::new(), 0);
        while lines < CHUNK_LINES
            && let Some((labels, value)) = family.series.next()
        {
            lines += match &value {
                Value::Histogram(histogram) => histogram.counts.len(),
                Value::Counter(..) | Value::Gauge(_) => 1,
            };
            series.push((labels, value));
        }
        let chunk = Chunk { name: family.name.clone(), help: family.help, series };
        if family.series.peek().is_some() {
            self.current = Some(family);
        }
        Some(chunk.into_text(self.format, is_first))
    }
}

/// Consecutive series of one family.
#[derive(Debug)]
struct Chunk {
    name: String,
    help: &'static str,
    series: Vec<(OwnedLabels, Value)>,
}

impl Chunk {
    fn into_text(self, format: Format, with_header: bool) -> String {
        let (chunk, mut registry, mut encoded) =
            (Arc::new(self), Registry::default(), String::new());
        registry.register_collector(Box::new(Arc::clone(&chunk)));
        let written = match format {
            Format::Text => prometheus_text::encode(&mut encoded, &registry),
            Format::OpenMetrics => text::encode_registry(&mut encoded, &registry),
        };
        written.expect("writing to a String cannot fail");
        // The library accepts exemplars only from its own histogram type, which cannot be filled
        // from counts, so they are appended to the lines of buckets and counters here.
        let prefix = match chunk.series.first() {
            Some((_, Value::Histogram(_))) => format!("{}_bucket{{", chunk.name),
            _ => chunk.name.clone(),
        };
        let mut exemplars = chunk.series.iter().flat_map(|(_, value)| match value {
            Value::Histogram(histogram) => exemplars_by_bucket(histogram),
            Value::Counter(_, exemplar) => vec![exemplar.as_deref()],
            Value::Gauge(_) => Vec::new(),
        });
        let mut text = String::with_capacity(encoded.len());
        for line in encoded.split_terminator('\n').skip(if with_header { 0 } else { HEADER_LINES })
        {
            text.push_str(line);
            if format == Format::OpenMetrics
                && line.starts_with(&prefix)
                && let Some(Some(exemplar)) = exemplars.next()
            {
                text.push_str(&exemplar.to_string());
            }
            text.push('\n');
        }
        text
    }
}

impl Collector for Chunk {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (name, kind) = match self.series.first() {
            // The library appends the suffix.
            Some((_, Value::Counter(..))) => {
                (self.name.strip_suffix("_total").unwrap_or(&self.name), MetricType::Counter)
            }
            Some((_, Value::Histogram(_))) => (&*self.name, MetricType::Histogram),
            Some((_, Value::Gauge(_))) | None => (&*self.name, MetricType::Gauge),
        };
        let mut family = encoder.encode_descriptor(name, self.help, None, kind)?;
        for (labels, value) in &self.series {
            let mut series = family.encode_family(labels)?;
            match value {
                Value::Counter(value, _) => match whole(*value) {
                    Some(value) => series.encode_counter::<NoLabelSet, _, f64>(&value, None),
                    None => series.encode_counter::<NoLabelSet, _, f64>(value, None),
                },
                Value::Gauge(value) => match whole(*value) {
                    Some(value) => series.encode_gauge(&value),
                    None => series.encode_gauge(value),
                },
                Value::Histogram(histogram) => {
                    let Histogram { bounds, counts, sum, .. } = &**histogram;
                    let bounds = bounds.iter().copied().chain([f64::INFINITY]);
                    let buckets: Vec<_> = bounds.zip(counts.iter().copied()).collect();
                    series.encode_histogram::<NoLabelSet>(*sum, counts.iter().sum(), &buckets, None)
                }
            }?;
        }
        Ok(())
    }
}

/// Returns `value` as an integer if it is one, so that it is written without `.0`.
fn whole(value: f64) -> Option<u64> {
    let integer = value as u64;
    (integer as f64 == value).then_some(integer)
}

fn exemplars_by_bucket(histogram: &Histogram) -> Vec<Option<&Exemplar>> {
    let mut buckets: Vec<Option<&Exemplar>> = vec![None; histogram.counts.len()];
    for exemplar in &histogram.exemplars {
        let bucket = &mut buckets[histogram.bounds.partition_point(|it| *it < exemplar.value)];
        if bucket.is_none_or(|other| other.wall_ms <= exemplar.wall_ms) {
            *bucket = Some(exemplar);
        }
    }
    buckets
}

impl fmt::Display for Exemplar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_plain = |it: &char| it.is_ascii_alphanumeric() || "-_.:".contains(*it);
        let id: String = self.label.1.chars().filter(is_plain).take(EXEMPLAR_CHARS_MAX).collect();
        let seconds = self.wall_ms as f64 / 1e3;
        write!(f, " # {{{}=\"{id}\"}} {} {seconds:.3}", self.label.0, self.value)
    }
}
