//! Integration tests with real broker processes and sockets, including hostile clients and faults.
//!
//! Each row of the table of limits has a test here, prefixed with the row's id (such as `s21`).
//! `BROKER=kafka` runs the protocol tests against Apache Kafka.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "test helpers may panic and print like tests"
)]

mod acks_zero;
mod acls;
mod admin;
mod authentication;
mod balancer;
mod batches;
mod cli;
mod client_quotas;
mod client_versions;
mod clients;
mod cluster_admin;
mod compaction;
mod configs;
mod consume_group;
mod consumer_groups;
mod costly_requests;
mod deleted_topics;
mod disk;
mod features;
mod fetch_sessions;
mod fetches;
mod first_use;
mod fixture;
mod frames;
mod groups;
mod health;
mod inter_node_tls;
mod latency;
mod latency_commands;
mod legacy_clients;
mod listeners;
mod logs;
mod lookup;
mod native;
mod old_versions;
mod outages;
mod producers;
mod quotas;
mod recovery;
mod registry;
mod renewals;
mod repeats;
mod replicas;
mod requests;
mod retention;
mod safe_defaults;
mod secrets;
mod settings;
mod shards;
mod share_groups;
mod start;
mod storm;
mod streams_groups;
mod throttle;
mod tokens;
mod transactions;
mod upgrade;
mod wait;
mod wire;
mod workloads;
