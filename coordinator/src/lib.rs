//! The metadata quorum: a few small processes that replicate the cluster's metadata with Raft.
//!
//! ```text
//! serve.rs ─▶ controller.rs ─▶ node.rs ─▶ consensus.rs (Raft, pure)
//! frames      one command      does Raft's I/O
//!             at a time        ├─▶ disk: persist.rs, raft_log.rs, ballot.rs, snapshot.rs
//!                              ├─▶ peers: links.rs
//!                              └─▶ committed state: state.rs
//! ```
//! `docs/internals/replication.md` explains what the controller decides and why; see also
//! [`rules`].

mod admin;
mod advertised;
mod balancing;
mod ballot;
mod bootstrap;
mod change_log;
mod config;
mod consensus;
mod controller;
mod data_dir;
mod embedded;
mod fetch;
mod formats;
mod known_quorum;
mod limits;
mod links;
mod log_ends;
mod members;
mod node;
mod persist;
mod quorum_watch;
mod raft_log;
mod recover;
mod reserve;
pub mod rules;
mod run;
mod serve;
mod snapshot;
mod state;

pub use config::{CoordinatorConfig, InitialState, InvalidQuorum, Quorum, StartError};
pub use embedded::{EmbeddedCoordinator, has_cluster, known_quorum, stored_id};
pub use recover::{RecoveryError, RecoveryOptions, RecoveryReport, recover};
pub use run::{Event, run, serve};
