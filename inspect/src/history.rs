//! Recent traffic and lag, from a broker's memory. A restart erases the history.
//!
//! Points are aligned to multiples of their step in wall-clock time, so the points of several
//! brokers can be added by `at_ms`. A missing point of the broker is a gap. A topic or group has no
//! point while all of its values are zero.

use serde::{Deserialize, Serialize};

use crate::{Query, is_default};

/// Requests a [`HistoryReport`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HistoryQuery {
    /// The series to report, at most 200.
    pub subjects: Vec<HistorySubject>,
    /// Selects the points after this time, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub after_ms: i64,
}

impl Query for HistoryQuery {
    const NAME: &'static str = "history";
    type Report = HistoryReport;
}

/// What a series describes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HistorySubject {
    /// The broker, in steps of 1 s for 15 minutes.
    BrokerSeconds,
    /// The broker, in steps of 1 minute for 24 hours.
    BrokerMinutes,
    /// The partitions of a topic that the broker leads, in steps of 10 s for an hour. Kept for the
    /// 1,000 busiest topics.
    Topic(String),
    /// A group that the broker coordinates, in steps of 10 s for an hour. Kept for the 1,000 groups
    /// with the most lag.
    Group(String),
}

/// The requested series.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct HistoryReport {
    /// When the broker began to record, in milliseconds since the Unix epoch.
    pub since_ms: i64,
    /// One series for each subject, in the order of the query.
    pub series: Vec<HistorySeries>,
}

/// The points of one subject. Empty if the caller may not describe the subject.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct HistorySeries {
    /// The time between points, in milliseconds.
    pub step_ms: i64,
    /// Oldest first.
    pub points: Vec<HistoryPoint>,
}

/// The values of one step. Fields that are zero or do not apply are left out of the JSON.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryPoint {
    /// The end of the step, in milliseconds since the Unix epoch.
    pub at_ms: i64,
    /// Broker and topic: bytes appended per second.
    #[serde(skip_serializing_if = "is_default")]
    pub bytes_in: f32,
    /// Broker and topic: records appended per second.
    #[serde(skip_serializing_if = "is_default")]
    pub records_in: f32,
    /// Broker and topic: bytes read by consumers per second.
    #[serde(skip_serializing_if = "is_default")]
    pub bytes_out: f32,
    /// Broker: requests per second.
    #[serde(skip_serializing_if = "is_default")]
    pub requests: f32,
    /// Broker: error codes in responses per second.
    #[serde(skip_serializing_if = "is_default")]
    pub errors: f32,
    /// Group: the lag in offsets.
    #[serde(skip_serializing_if = "is_default")]
    pub lag: f32,
    /// Group: the time lag in seconds.
    #[serde(skip_serializing_if = "is_default")]
    pub lag_seconds: f32,
}
