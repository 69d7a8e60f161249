//! The broker: shards that serve partitions to Kafka clients and native clients.
//!
//! [`run`] starts one from a [`config::BrokerConfig`] and returns when it was told to stop; [`serve`] does the same on
//! simulated machines.
//!
//! The parts stand here from the top down: each uses those below it and none above (`ci/src/layers.rs`).

/// Starting and stopping.
mod lifecycle {
    pub(crate) mod broker;
    pub(crate) mod directory;
    pub(crate) mod jwks;
    pub(crate) mod listeners;
    pub(crate) mod upgrade;
    pub(crate) mod users;
}

/// Connections, and the APIs that clients and other brokers call.
mod server {
    pub(crate) mod account;
    pub(crate) mod admin;
    pub(crate) mod audit;
    pub(crate) mod caller;
    pub(crate) mod connection;
    pub(crate) mod endpoints;
    pub(crate) mod kafka;
    pub(crate) mod limits;
    pub(crate) mod login;
    pub(crate) mod native;
    pub(crate) mod pending;
    pub(crate) mod rights;
}

/// This broker in its cluster: what the controller has decided arrives and takes effect.
mod cluster {
    pub(crate) mod apply;
    pub(crate) mod inventory;
    pub(crate) mod link;
    pub(crate) mod quorum;
}

/// State machines that live in partitions of internal topics: Kafka's coordinators of groups, share groups and transactions. The coordinators that manage the
/// cluster are a crate of their own.
mod coordinators {
    pub(crate) mod engine;
    pub(crate) mod groups;
    pub(crate) mod internal_topics;
    pub(crate) mod shares;
    pub(crate) mod transactions;
}

/// Requests to the controller of the cluster: topics, configs, producer ids.
mod controller {
    pub(crate) mod audit_topic;
    pub(crate) mod configs;
    pub(crate) mod decide;
    pub(crate) mod producer_ids;
    pub(crate) mod topics;
}

/// The partitions that are led or followed here: append, read, replicate.
mod partitions {
    pub(crate) mod answer;
    pub(crate) mod append;
    pub(crate) mod closest_replica;
    pub(crate) mod list_offsets;
    pub(crate) mod partition;
    pub(crate) mod read;
    pub(crate) mod recompress;
    pub(crate) mod replicate;
    pub(crate) mod scatter;
    pub(crate) mod scrub;
}

mod shard;

pub mod config;

pub use config::{Serving, StartError};
pub use lifecycle::broker::{run, serve};
pub use lifecycle::upgrade::{OwnMetadata, own_metadata};
