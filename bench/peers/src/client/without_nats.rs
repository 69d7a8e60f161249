//! A stub for the NATS client when the `nats` feature is disabled. It is never called, because NATS
//! is then excluded from every workload.

use super::{Job, Outcome, Target};
use crate::PeersError;

fn missing() -> PeersError {
    PeersError::Plan("built without NATS: cargo build --features nats".into())
}

pub(crate) fn run(_: &Job) -> Result<Outcome, PeersError> {
    Err(missing())
}

pub(crate) fn create(_: &Target) -> Result<(), PeersError> {
    Err(missing())
}

pub(crate) fn delete(_: &Target) -> Result<(), PeersError> {
    Err(missing())
}
