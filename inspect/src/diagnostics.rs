//! A broker's metrics and settings, for the debug bundle.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Query;

/// Requests a [`MetricsReport`]. Needs `DESCRIBE` on the cluster.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct MetricsQuery {}

impl Query for MetricsQuery {
    const NAME: &'static str = "metrics";
    type Report = MetricsReport;
}

/// The page of `/metrics`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetricsReport {
    /// In Prometheus's text format, without the topics and groups that the caller may not describe.
    pub text: String,
}

/// Requests a [`SettingsReport`]. Needs `DESCRIBE` and `DESCRIBE_CONFIGS` on the cluster.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct SettingsQuery {}

impl Query for SettingsQuery {
    const NAME: &'static str = "settings";
    type Report = SettingsReport;
}

/// The settings in effect, without secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsReport {
    /// Corelog's own settings, formatted for people.
    pub process: BTreeMap<String, String>,
    /// The broker configs under Kafka's names. A value is `None` if it is unset or sensitive.
    pub kafka: BTreeMap<String, Option<String>>,
}
