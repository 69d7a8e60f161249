//! The metrics of a workload, with their baselines and targets.

use serde::{Deserialize, Serialize};

use crate::system::System;

/// The baseline that a metric is divided by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Against {
    Kafka,
    Floor,
    /// Corelog with default settings, for metrics of a differently configured Corelog.
    Itself,
    /// An older Corelog release.
    Before,
    /// The disk without any broker.
    Device,
    /// No baseline: the absolute value is compared with the target.
    Nothing,
}

impl Against {
    /// The system that serves as the baseline, if any.
    pub(crate) const fn system(self) -> Option<System> {
        match self {
            Self::Kafka => Some(System::Kafka),
            Self::Floor => Some(System::Floor),
            Self::Itself => Some(System::Corelog),
            Self::Before => Some(System::Before),
            Self::Device => Some(System::Device),
            Self::Nothing => None,
        }
    }
}

/// One metric of a workload.
#[derive(Debug, Clone)]
pub(crate) struct Figure {
    /// The key of the metric in a run's measurements.
    pub(crate) key: &'static str,
    pub(crate) text: &'static str,
    /// The system being evaluated.
    pub(crate) ours: System,
    pub(crate) against: Against,
    pub(crate) limit: Option<f64>,
    pub(crate) stretch: Option<f64>,
    pub(crate) more_is_better: bool,
}

pub(super) const CPU_PER_GB: (&str, &str) = ("cpu_s_per_gb", "broker CPU s/GB");
pub(super) const CPU_PER_REQUEST: (&str, &str) = ("cpu_us_per_request", "broker CPU us/request");
pub(super) const CPU_PER_MILLION: (&str, &str) = ("cpu_s_per_million", "broker CPU s/M records");
pub(super) const RECORDS: (&str, &str) = ("records_per_s", "records/s");
pub(super) const BYTES: (&str, &str) = ("mb_per_s", "MB/s");
pub(super) const WRITTEN: (&str, &str) = ("written_per_byte", "bytes written per byte");

/// A metric that must be at most `limit` times Kafka's.
pub(super) fn kafka((key, text): (&'static str, &'static str), limit: f64) -> Figure {
    Figure {
        key,
        text,
        ours: System::Corelog,
        against: Against::Kafka,
        limit: Some(limit),
        stretch: None,
        more_is_better: false,
    }
}

/// A metric that must be at least `limit` times Kafka's.
pub(super) fn faster(name: (&'static str, &'static str), limit: f64) -> Figure {
    Figure { more_is_better: true, ..kafka(name, limit) }
}

/// A metric compared with the `floor` baseline server.
pub(super) fn floor(name: (&'static str, &'static str), limit: Option<f64>) -> Figure {
    Figure { against: Against::Floor, limit, ..kafka(name, 0.0) }
}

/// A metric compared with Kafka, without a target.
pub(super) fn beside(name: (&'static str, &'static str)) -> Figure {
    Figure { limit: None, ..kafka(name, 0.0) }
}

/// A metric whose absolute value must be at most `limit`.
pub(super) fn absolute(name: (&'static str, &'static str), limit: f64) -> Figure {
    Figure { against: Against::Nothing, ..kafka(name, limit) }
}

impl Figure {
    /// Whether the metric is a percentile of request or delivery times.
    pub(crate) fn is_latency(&self) -> bool {
        self.key.ends_with("_us")
    }

    pub(super) fn or_better(self, stretch: f64) -> Self {
        Self { stretch: Some(stretch), ..self }
    }
}
