//! The broker: shards that serve partitions to Kafka clients and native clients.
//!
//! [`run`] starts a broker from a [`config::BrokerConfig`] and returns after it has shut down;
//! [`serve`] does the same on simulated machines.
//!
//! The modules are listed from the top layer down: each may use only those below it
//! (`ci/src/layers.rs`).

/// Starting and stopping.
mod lifecycle {
    mod accept;
    pub(crate) mod broker;
    pub(crate) mod directory;
    mod directory_list;
    pub(crate) mod jwks;
    pub(crate) mod listeners;
    pub(crate) mod periodic;
    pub(crate) mod upgrade;
    pub(crate) mod users;
}

/// Connections, and the APIs that clients and other brokers call.
mod server {
    pub(crate) mod admin;
    pub(crate) mod audit;
    pub(crate) mod authorizer;
    pub(crate) mod caller;
    pub(crate) mod client_quotas;
    pub(crate) mod client_telemetry;
    pub(crate) mod connection;
    pub(crate) mod endpoints;
    pub(crate) mod kafka;
    pub(crate) mod latency;
    pub(crate) mod limits;
    pub(crate) mod native;
    pub(crate) mod pending;
    pub(crate) mod promotion;
    pub(crate) mod renamed_topics;
    pub(crate) mod sasl_session;
    pub(crate) mod schema_validation;
    pub(crate) mod stats;
}

/// Cluster membership: fetches metadata from the controller and applies it on this broker.
mod cluster {
    pub(crate) mod apply;
    pub(crate) mod change_log;
    pub(crate) mod inventory;
    pub(crate) mod link;
    pub(crate) mod maintenance;
    pub(crate) mod moves;
    pub(crate) mod quorum;
    pub(crate) mod shard_assignment;
}

mod mirroring;
mod tiering;

/// State machines stored in partitions of internal topics: Kafka's group, share and transaction
/// coordinators. The Raft coordinators that manage the cluster are in a separate crate.
mod coordinators {
    pub(crate) mod engine;
    pub(crate) mod groups;
    pub(crate) mod internal_topics;
    pub(crate) mod shares;
    pub(crate) mod transactions;
}

/// The controller's client: requests for topics, configs and producer ids.
mod controller_client {
    pub(crate) mod audit_topic;
    pub(crate) mod configs;
    pub(crate) mod decide;
    pub(crate) mod producer_ids;
    pub(crate) mod tiering;
    pub(crate) mod topics;
}

/// The partitions that this broker leads or follows: append, read, replicate.
mod partitions {
    pub(crate) mod append;
    pub(crate) mod closest_replica;
    pub(crate) mod commit_point;
    pub(crate) mod decompression;
    pub(crate) mod list_offsets;
    pub(crate) mod partition;
    pub(crate) mod read;
    pub(crate) mod recompress;
    pub(crate) mod replicate;
    pub(crate) mod response;
    pub(crate) mod scatter;
    pub(crate) mod scrub;
    pub(crate) mod tiered;
    mod validation;
}

mod shard;

pub mod config;

pub use config::{ServingInfo, StartError};
pub use lifecycle::broker::{run, serve};
pub use lifecycle::upgrade::{LegacyMetadata, read_legacy_metadata};
pub use server::admin::otlp::{OTLP_COUNTERS, OtlpCounters};
pub use server::admin::services::{SERVICES_STATUS, ServicesStatus};
pub use shard::latency::finding::unavailable_causes;
