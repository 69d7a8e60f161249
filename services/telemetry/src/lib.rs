//! What leaves and enters a cluster in the formats of observability tools. None of it runs on a
//! shard.

pub mod bundle;
pub mod client_metrics;
pub mod otlp;
pub mod trace;
