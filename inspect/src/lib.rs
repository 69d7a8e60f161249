//! The queries of Corelog's Inspect API and their reports. No I/O.
//!
//! Inspect returns broker state that the Kafka protocol has no API for. A query and its report
//! travel as JSON in a request on the Kafka port. Each broker reports only its own state, and the
//! client combines the reports. Releases differ during a rolling upgrade, so a field that is added
//! later needs `#[serde(default)]`.

pub mod backup;
pub mod balancer;
pub mod build;
pub mod causes;
pub mod certificates;
pub mod clients;
pub mod cluster;
pub mod diagnostics;
pub mod disk;
pub mod fetchers;
pub mod groups;
pub mod history;
pub mod latency;
pub mod links;
pub mod shards;
pub mod tables;
pub mod tiering;
pub mod topics;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The parameters of one kind of query.
pub trait Query: Serialize + DeserializeOwned {
    /// The name that selects this query in an Inspect request.
    const NAME: &'static str;
    /// What a broker returns.
    type Report: Serialize + DeserializeOwned;
}

/// For `skip_serializing_if`, to keep long reports small.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
