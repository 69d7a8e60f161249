//! Simulation tests of whole quorums: coordinators, their clients, and injected faults.
#![expect(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod broker;
mod quorum;
mod recovery;
mod scenarios;
mod schedules;
mod sessions;
