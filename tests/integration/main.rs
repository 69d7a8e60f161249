//! Real brokers on real sockets, and what strangers and bad days do to them.
//!
//! Each row of the table of limits has its test here, named by the row. `BROKER=kafka` runs those that
//! are about the protocol against Apache Kafka.
#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "helpers of tests fail as tests do")]

mod acks_zero;
mod admin;
mod batches;
mod client_quotas;
mod cluster_admin;
mod compaction;
mod configs;
mod consume_group;
mod consumer_groups;
mod disk;
mod doors;
mod features;
mod fetches;
mod first_use;
mod fixture;
mod frames;
mod groups;
mod health;
mod legacy_clients;
mod logins;
mod logs;
mod lookup;
mod members;
mod native;
mod old_versions;
mod outages;
mod producers;
mod quotas;
mod renewals;
mod repeats;
mod retention;
mod rights;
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
mod wire;
