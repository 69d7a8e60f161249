//! Waits for states of the cluster.

use std::fmt::Debug;
use std::time::Duration;

use client::{Admin, ClientError, ClusterConfig, PartitionView, TopicView};
use runtime::World;

use crate::load::{connect, connect_to};
use crate::machines::{BROKERS, COORDINATORS, ClusterNode, KAFKA, bootstrap, brokers};

/// Virtual time limit for anything that a cluster without faults must do.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Repeats `attempt` until it succeeds. Panics with the last error after [`TIMEOUT`].
pub(crate) async fn eventually<T, E: Debug>(
    world: &World,
    what: &str,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let deadline = world.now() + TIMEOUT;
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => {
                assert!(world.now() < deadline, "not within {TIMEOUT:?}: {what}: {error:?}");
            }
        }
        world.sleep(POLL_INTERVAL).await;
    }
}

/// An admin client that sends every request to one broker, so that its metadata never goes back.
pub(crate) async fn admin_at(world: &World, broker: ClusterNode) -> Admin {
    let redirect =
        |it: ClusterNode| (it.address(KAFKA).to_string(), broker.address(KAFKA).to_string());
    let address_overrides = brokers().map(redirect).collect();
    let config = ClusterConfig { address_overrides, ..ClusterConfig::kafka(&bootstrap(KAFKA)) };
    Admin::new(&connect_to(world, config).await)
}

/// Describes all topics, retrying until a broker responds.
pub(crate) async fn describe_all(world: &World, admin: &Admin) -> Vec<TopicView> {
    eventually(world, "topics are described", async || admin.describe_all_topics().await).await
}

/// Whether a partition has a leader, and all its replicas are in sync.
pub(crate) fn is_whole(partition: &PartitionView) -> bool {
    partition.leader.is_some() && partition.in_sync.len() == partition.replicas.len()
}

/// Waits until all brokers are up, all coordinators are voters, and all replicas are in sync.
pub(crate) async fn until_healthy(world: &World) {
    let admin = Admin::new(&connect(world, false).await);
    let failed = |error: ClientError| error.to_string();
    eventually(world, "the cluster is healthy", async || {
        let quorum = admin.describe_quorum().await.map_err(failed)?;
        if quorum.len() != usize::from(COORDINATORS) || quorum.iter().any(|it| !it.is_voter) {
            return Err(format!("{quorum:?}"));
        }
        let live = admin.describe_cluster().await.map_err(failed)?.brokers;
        if live.len() != usize::from(BROKERS) {
            return Err(format!("{live:?}"));
        }
        // Consecutive requests go to different brokers, of which one may lag.
        for _ in 0..2 {
            let topics = admin.describe_all_topics().await.map_err(failed)?;
            if let Some(topic) = topics.iter().find(|it| !it.partitions.iter().all(is_whole)) {
                return Err(format!("{topic:?}"));
            }
        }
        Ok(())
    })
    .await;
}
