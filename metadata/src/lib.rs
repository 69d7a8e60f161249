//! Cluster metadata: a log of records, the pure image they build, and the commands that change it.
//!
//! Every change of topics, partitions, configs and brokers is a [`Record`], kept in order in one
//! log whose batches are ordinary record batches. An [`Image`] is what a prefix of that log says;
//! two images with the same [`version`](Image::version) are equal. `coordinator::rules` turns a
//! request ("create this topic") into records or a refusal and touches nothing, so the same code
//! decides over a local log and over a quorum.

pub mod acl;
pub mod config;
pub mod control;
mod fields;
pub mod image;
pub mod log;
pub mod quota;
pub mod record;
pub mod scram;
pub mod snapshot;
pub mod topic_name;

pub use fields::DecodeError;
pub use image::{Broker, Changes, Image, Partition, Topic};
pub use record::{Endpoint, Record, Resource};
pub use scram::{ScramCredential, ScramMechanism, SecretBytes};
