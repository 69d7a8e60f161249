//! Which release a broker runs, and on how many shards.

use serde::{Deserialize, Serialize};

use crate::Query;

/// Requests a [`BuildReport`]. Needs `DESCRIBE` on the cluster.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct BuildQuery {}

impl Query for BuildQuery {
    const NAME: &'static str = "build";
    type Report = BuildReport;
}

/// A broker's release and size.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildReport {
    /// The release, such as `0.1.0`.
    pub version: String,
    /// The number of shards.
    pub shards: usize,
}
