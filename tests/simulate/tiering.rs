//! Tiered topics in schedules, and the faults of their object store.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ::tests::replicas::Replica;
use ::tests::seeded::SeededRng;
use client::{Admin, Cluster};
use inspect::tiering::{TieredPartition, TieringQuery};
use protocol::batch::{BatchHeader, LENGTH_COVERS_FROM};
use runtime::sim::{ObjectFaults, SimObjects};
use runtime::{TaskClass, World};

#[cfg(test)]
mod tests;

/// The configs of a tiered topic. Few records stay on the local disks.
pub(crate) const CONFIGS: &[(&str, &str)] =
    &[("remote.storage.enable", "true"), ("local.retention.bytes", "1000")];
/// Virtual time within which uploads must catch up after all faults are healed.
const CATCH_UP: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Changes the faults of an object store every few seconds, until dropped.
pub(crate) struct StoreFaults {
    objects: SimObjects,
    is_over: Rc<Cell<bool>>,
}

impl StoreFaults {
    pub(crate) fn start(world: &World, objects: &SimObjects, seed: u64) -> Self {
        let is_over = Rc::new(Cell::new(false));
        let (store, clock, ends) = (objects.clone(), world.clone(), Rc::clone(&is_over));
        world.spawn(TaskClass::Serve, async move {
            let mut seeded = SeededRng::new(seed);
            while !ends.get() {
                let mut percent = || [0, 0, 0, 0, 0, 10, 30, 100][seeded.below(8) as usize];
                let faults = ObjectFaults {
                    fail: percent(),
                    stall: percent(),
                    lose_response: percent(),
                    corrupt: percent(),
                };
                tracing::info!(?faults, "the object store changes");
                store.set_faults(faults);
                clock.sleep(Duration::from_millis(seeded.below(5_000))).await;
            }
        });
        Self { objects: objects.clone(), is_over }
    }
}

impl Drop for StoreFaults {
    fn drop(&mut self) {
        self.is_over.set(true);
        self.objects.set_faults(ObjectFaults::default());
    }
}

/// The tiered partitions of the brokers that respond.
pub(crate) async fn partitions(cluster: &Cluster) -> Vec<TieredPartition> {
    let (admin, query) = (Admin::new(cluster), TieringQuery::default());
    let reports = admin.inspect_all(&query, Duration::from_secs(1)).await.unwrap_or_default();
    reports.into_iter().filter_map(|(_, report)| report.ok()).flat_map(|it| it.partitions).collect()
}

/// Waits until no upload is due, and returns the partitions. Panics if that takes too long.
pub(crate) async fn until_uploaded(cluster: &Cluster) -> Vec<TieredPartition> {
    let (world, since) = (cluster.world(), cluster.world().now());
    loop {
        let partitions = partitions(cluster).await;
        if !partitions.is_empty() && partitions.iter().all(|it| it.upload_lag_bytes == 0) {
            return partitions;
        }
        assert!(world.now().since(since) < CATCH_UP, "uploads do not catch up: {partitions:#?}");
        world.sleep(POLL_INTERVAL).await;
    }
}

/// Shortens the replicas of a partition to a common start. Their local starts may differ, because
/// retention trims each at its own segment boundaries.
pub(crate) fn align(copies: &mut [Replica]) {
    let start = copies.iter().map(|it| it.start).max().unwrap_or(0);
    for copy in copies {
        let mut position = 0;
        while let Some(header) = BatchHeader::peek(&copy.bytes[position..])
            && header.base_offset() < start
        {
            position += LENGTH_COVERS_FROM + header.length() as usize;
        }
        copy.bytes.drain(..position);
        copy.start = start;
    }
}
