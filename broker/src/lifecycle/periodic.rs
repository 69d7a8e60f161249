//! The background tasks that each shard runs until it stops: compaction, retention and closing idle
//! connections.

use std::rc::Rc;
use std::time::Duration;

use crate::cluster::change_log::LogStarts;
use crate::partitions::partition::boundaries::retain_rename_offsets;
use crate::shard::{Shard, settings};

/// Interval between checks for idle connections.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between checks for expired segments.
const TICK_INTERVAL: Duration = Duration::from_secs(5);

/// Runs log compaction, starting with the log that needs it most.
pub(super) async fn compact(shard: Rc<Shard>) {
    shard.store.limit_compaction(settings::compaction_limits(&shard));
    while !shard.is_stopping() {
        match shard.store.compact(shard.world.wall_ms()).await {
            Ok(true) => {}
            Ok(false) => {
                let since = shard.world.now();
                while !shard.is_stopping() {
                    let elapsed = shard.world.now().since(since);
                    let left = settings::compaction_backoff(&shard).saturating_sub(elapsed);
                    if left.is_zero() {
                        break;
                    }
                    shard.world.sleep(left.min(SWEEP_INTERVAL)).await;
                }
            }
            // The store is fenced and has already logged the reason.
            Err(_) => return,
        }
    }
}

/// Closes idle connections once a second. Deletes expired segments periodically, and immediately
/// when the disk is full.
pub(super) async fn sweep(shard: Rc<Shard>) {
    let mut ticked = shard.world.now();
    let tick_every = TICK_INTERVAL.min(settings::retention_interval(&shard.config.kafka_settings));
    while !shard.is_stopping() {
        shard.world.sleep(SWEEP_INTERVAL).await;
        let now = shard.world.now();
        shard.network.connections.sweep(&shard, now);
        crate::server::limits::sample(&shard);
        if now.since(ticked) >= tick_every || shard.store.is_disk_full() {
            ticked = now;
            shard.store.set_producer_expiration(settings::producer_expiration_ms(&shard));
            retain_rename_offsets(&shard);
            let starts = LogStarts::of(&shard);
            // The store is fenced: it has logged the reason and cannot delete anything more.
            if shard.store.tick(shard.world.wall_ms()).await.is_err() {
                continue;
            }
            starts.log_deletions(&shard);
        }
    }
}
