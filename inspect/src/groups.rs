//! The groups that one broker coordinates: state, lag and recent rebalances.
//!
//! Each group has one group coordinator, so the reports of all brokers together list every group
//! once.

use serde::{Deserialize, Serialize};

use crate::{Query, is_default};

/// Requests a [`GroupsReport`]. Both filters apply.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupsQuery {
    /// The groups to report. `None` selects all groups.
    pub ids: Option<Vec<String>>,
    /// Selects the groups that have offsets in one of these topics. `None` selects all groups.
    pub topics: Option<Vec<String>>,
    /// Skips the lookup of high watermarks, for a caller that does not need the current lag.
    pub allow_stale_lag: bool,
}

impl Query for GroupsQuery {
    const NAME: &'static str = "groups";
    type Report = GroupsReport;
}

/// The selected groups.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupsReport {
    /// In id order.
    pub groups: Vec<GroupSummary>,
    /// Whether groups may be missing, because the broker is still loading some.
    pub is_loading: bool,
}

/// A group and its lag.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupSummary {
    /// The group id.
    pub id: String,
    /// `classic`, `consumer`, `share` or `streams`.
    pub kind: String,
    /// The state as ListGroups names it, such as `Stable` or `Empty`.
    pub state: String,
    /// The number of members.
    pub members: usize,
    /// The topics in which the group has offsets, in name order.
    pub topics: Vec<TopicLag>,
}

impl GroupSummary {
    /// The lag in all topics, in offsets.
    pub fn lag(&self) -> u64 {
        self.topics.iter().fold(0, |sum, topic| sum.saturating_add(topic.lag))
    }

    /// The largest time lag of any topic, in seconds.
    pub fn lag_seconds(&self) -> f64 {
        self.topics.iter().map(|topic| topic.lag_seconds).fold(0.0, f64::max)
    }
}

/// A group's lag in one topic. Fields that are zero are left out of the JSON.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicLag {
    /// The topic name.
    pub topic: String,
    /// High watermarks minus committed offsets, as Kafka's tools report it.
    #[serde(skip_serializing_if = "is_default")]
    pub lag: u64,
    /// The estimated age of the oldest unread record, in seconds.
    #[serde(skip_serializing_if = "is_default")]
    pub lag_seconds: f64,
    /// Partitions whose leader did not report its high watermark. The lag can be too low then.
    #[serde(skip_serializing_if = "is_default")]
    pub unknown_partitions: u32,
}

/// Requests a [`RebalancesReport`]. A broker that does not coordinate the group returns an empty
/// report.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RebalancesQuery {
    /// The group id.
    pub group: String,
}

impl Query for RebalancesQuery {
    const NAME: &'static str = "rebalances";
    type Report = RebalancesReport;
}

/// The last 20 rebalances of a group since the broker became its group coordinator.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalancesReport {
    /// Newest first.
    pub rebalances: Vec<Rebalance>,
}

/// One rebalance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rebalance {
    /// When it began, in milliseconds since the Unix epoch.
    pub at_ms: i64,
    /// The time until the group was stable or empty, in milliseconds. `None` while it lasts.
    pub duration_ms: Option<u64>,
    /// The generation or group epoch that it led to.
    pub generation: i32,
    /// The number of members afterwards.
    pub members: usize,
    /// What began it, as a phrase such as `a member joined` or `a member timed out`.
    pub cause: String,
    /// The member that caused it, if one did.
    pub member_id: Option<String>,
    /// That member's client id.
    pub client_id: Option<String>,
}
