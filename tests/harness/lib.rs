//! Shared harness for end-to-end tests: processes, ports, records, histories and the history
//! checker.

pub mod batch;
pub mod broker;
pub mod certificates;
pub mod checker;
pub mod cluster;
pub mod device;
pub mod history;
pub mod layout;
pub mod liveness;
pub mod load;
pub mod members;
pub mod nbd;
pub mod network;
pub mod paths;
pub mod placement;
pub mod programs;
pub mod records;
pub mod reference;
pub mod replicas;
pub mod seeded;
pub mod stream;
pub mod suite;
pub mod tls;
pub mod web;
pub mod wire;
