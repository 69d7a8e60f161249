//! Workload 13: measures how long produce requests go unacknowledged after the leader is killed.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::BenchError;
use crate::client::Target;
use crate::recover::{acknowledged, fast_retry_producer};
use crate::system::Running;

/// Kills the leader of the topic's only partition while a producer is connected to it, and returns
/// the time until a new leader acknowledges a record. Restarts the killed broker before returning.
pub(crate) fn once(
    running: &mut Running,
    target: &Target,
) -> Result<BTreeMap<String, f64>, BenchError> {
    running.await_in_sync(&target.topic)?;
    let producer = fast_retry_producer(target)?;
    acknowledged(&producer, target)?;
    let leader = running.leader(&target.topic)?;
    let killed = Instant::now();
    running.kill_member(leader)?;
    let gap = acknowledged(&producer, target)?.duration_since(killed);
    running.restart_member(leader)?;
    running.await_in_sync(&target.topic)?;
    Ok(BTreeMap::from([("next_ack_s".to_owned(), gap.as_secs_f64())]))
}
