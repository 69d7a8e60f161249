//! Where consumers fetch from one broker, and what they wait for. Lag diagnosis uses it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::Query;

/// The most partitions whose fetch offsets a broker keeps for one connection.
pub const PARTITIONS_MAX: usize = 256;

/// Requests the open connections that have one of the client ids and have fetched one of the
/// topics. Needs `DESCRIBE` on the cluster. The report is empty if it would be very large.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct FetchersQuery {
    /// The client ids.
    pub client_ids: BTreeSet<String>,
    /// The topic names. Those that the caller may not describe are ignored.
    pub topics: BTreeSet<String>,
}

impl Query for FetchersQuery {
    const NAME: &'static str = "fetchers";
    type Report = Vec<Fetcher>;
}

/// A connection that sends Fetch requests. The counters are totals since it was opened.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetcher {
    /// The client's IP address.
    pub host: String,
    /// The client's port.
    pub port: u16,
    /// The principal, such as `User:alice`.
    pub user: String,
    /// The client id.
    pub client_id: String,
    /// Whether the isolation level is `read_committed`.
    pub is_read_committed: bool,
    /// The number of Fetch responses.
    pub fetches: u64,
    /// The time from those requests to their responses, in milliseconds.
    pub fetching_ms: u64,
    /// How long quotas have muted the connection so far, in milliseconds.
    pub throttled_ms: u64,
    /// A recent fetch offset, by topic and partition. Requests are sampled, so the consumer may
    /// have fetched further.
    pub offsets: BTreeMap<String, BTreeMap<i32, i64>>,
}
