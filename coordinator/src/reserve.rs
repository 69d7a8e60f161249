//! Keeps the coordinator's disk reserve allocated. With the reserve, the coordinator can commit
//! the deletion of a topic that has filled a disk which it shares with a broker.

use std::time::Duration;

use runtime::World;

use crate::config::CoordinatorConfig;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Allocates the reserve now, and again whenever a part of it was used. Never returns.
pub(crate) async fn maintain<T>(world: &World, config: &CoordinatorConfig) -> T {
    let (disk, dir) = (world.disk(), config.dir.join("log"));
    let mut has_warned = false;
    loop {
        match storage::reserve::allocate(&disk, &dir, &config.tuning).await {
            Ok(true) => has_warned = false,
            _ if std::mem::replace(&mut has_warned, true) => {}
            Ok(false) => tracing::warn!(
                dir = %dir.display(),
                "the coordinator's disk is almost full; the coordinator stops when its reserve is used up"
            ),
            Err(error) => tracing::warn!(%error, "cannot allocate the coordinator's disk reserve"),
        }
        world.sleep(CHECK_INTERVAL).await;
    }
}
