//! Reports the leaders to which this broker cannot connect. Heartbeats do not reveal that,
//! because a broker opens the connection to the controller itself.
//!
//! A silent leader may only be busy, so the test is a new connection. Shard 0 repeats the test
//! until it succeeds, also after the leader was replaced: the reports keep leadership from moving
//! back.

use std::collections::btree_map::Entry;
use std::rc::Rc;
use std::time::Duration;

use metadata::control::Command;
use metadata::record::BrokerState;
use protocol::BrokerId;
use runtime::{ShardId, TaskClass};

use crate::shard::metrics::Count;
use crate::shard::{Shard, peers};

/// A leader responds every 500 ms. It is tested after this long without a response.
const SILENCE_MAX: Duration = Duration::from_millis(1_500);
/// Interval between checks for silent leaders, and between tests of an unreachable broker.
const INTERVAL: Duration = Duration::from_millis(500);
/// The time for a test, including the handshake and the authentication.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Has shard 0 test the leaders that do not respond to this shard, until the broker stops.
pub(crate) async fn watch_leaders(shard: Rc<Shard>) {
    while !shard.is_stopping() {
        shard.world.sleep(INTERVAL).await;
        let now = shard.world.now();
        for (&leader, fetcher) in shard.replication.fetchers.borrow().iter() {
            if fetcher.is_waiting(now, SILENCE_MAX) {
                // No reply is awaited: a stopped shard reports nothing.
                drop(shard.send(ShardId(0), move |first: Rc<Shard>| {
                    if let Entry::Vacant(probed) =
                        first.replication.probed.borrow_mut().entry(leader)
                    {
                        probed.insert(false);
                        first.world.spawn(TaskClass::Serve, probe(Rc::clone(&first), leader));
                    }
                    async {}
                }));
            }
        }
    }
}

/// Returns the ids of the unfenced brokers to which this broker currently fails to connect.
pub(crate) async fn unreachable_peers(shard: &Rc<Shard>) -> Vec<i32> {
    let peers = shard.on(ShardId(0), |first: Rc<Shard>| async move {
        let probed = first.replication.probed.borrow();
        probed.iter().filter(|(_, has_failed)| **has_failed).map(|(id, _)| id.get()).collect()
    });
    peers.await.unwrap_or_default()
}

/// Reports `peer` to the controller for as long as it is unfenced and accepts no connection.
async fn probe(shard: Rc<Shard>, peer: BrokerId) {
    let is_unfenced =
        || shard.view.image().broker(peer).is_some_and(|it| it.state != BrokerState::Fenced);
    let mut is_reported = false;
    while !shard.is_stopping() && is_unfenced() {
        let connected = shard.world.timeout(PROBE_TIMEOUT, peers::connect(&shard, peer)).await;
        let Err(error) = connected.unwrap_or_else(|_elapsed| Err("timed out".to_owned())) else {
            if is_reported {
                tracing::info!(broker = %peer, "the broker is reachable again");
            }
            break;
        };
        if !is_unfenced() {
            break;
        }
        shard.metrics.add(Count::UnreachableReports, 1);
        if !std::mem::replace(&mut is_reported, true) {
            shard.replication.probed.borrow_mut().insert(peer, true);
            tracing::warn!(broker = %peer, error, "cannot connect to the native listener of a broker; its partitions move to other leaders if none of their followers can");
        }
        let report = Command::ReportUnreachable { broker: shard.node.broker_id, peer };
        if let Err(error) = shard.decide(report).await {
            tracing::debug!(broker = %peer, %error, "failed to report an unreachable broker; will retry");
        }
        shard.world.sleep(INTERVAL).await;
    }
    shard.replication.probed.borrow_mut().remove(&peer);
}
