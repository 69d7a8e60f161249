//! Schedules in which both clusters delete records and change their retention between a failover
//! and the adoption that reverses it. Each promoted topic must have every record that its source
//! kept.

use client::{ConfigChange, OffsetQuery};
use futures_lite::future::zip;
use inspect::links::{LinkAction, PartitionState, PartitionStatus};
use runtime::World;
use runtime::sim::Sim;

use super::settings::TOPIC;
use super::{SECOND, Site};
use crate::Totals;
use crate::health::eventually;
use crate::load::create_topic;

/// The value of `--only` that selects these schedules.
pub(crate) const FAILBACK: &str = "mirror-failback";
/// Values of `retention.ms` with which no record expires during a schedule.
const LONG: [&str; 3] = ["-1", "3600000", "86400000"];
/// A value of `retention.ms` with which records expire after the failover, but not before it.
const SHORT: &str = "30000";
/// Long enough for [`SHORT`] to delete every record.
const EXPIRY_SECONDS: u32 = 35;
/// The value of the record that the old source accepts after a failover.
const DIVERGED: u64 = u64::MAX;

pub(crate) async fn simulate(sim: Sim, world: World) -> Totals {
    let draw = |below: usize| (world.random() % below as u64) as usize;
    let (old, new) = zip(Site::start(&sim, &world, 1), Site::start(&sim, &world, 2)).await;
    let configs = [("segment.ms", "500"), ("retention.ms", LONG[draw(LONG.len())])];
    create_topic(&old.cluster, TOPIC, 1, &configs).await;
    // On the cluster that takes writes, each value is its record's offset.
    let mut kept = 0..2 + draw(5) as u64;
    for value in kept.clone() {
        old.write_keyed(value, 0).await;
        old.pause_randomly(1_000).await;
    }
    new.link_to(&old).await;
    new.until_caught_up().await;

    let is_forced = draw(2) == 0;
    new.set_cut(&old, is_forced);
    let diverged_at = (is_forced && draw(2) == 0).then_some(kept.end);
    if diverged_at.is_some() {
        old.write_keyed(DIVERGED, 0).await;
    }
    if draw(3) == 0 {
        new.set_config(TOPIC, "retention.ms", SHORT).await;
        let reset = [ConfigChange::Reset("retention.ms".into())];
        new.admin.alter_configs(TOPIC, &reset).await.expect("a healthy cluster");
    }
    new.promote(is_forced).await;
    new.set_cut(&old, false);

    let mut is_old_expiring = false;
    for _ in 0..1 + draw(6) {
        let step = draw(8);
        tracing::info!(step, "the next step");
        match step {
            0 | 1 => {
                new.write_keyed(kept.end, 0).await;
                kept.end += 1;
            }
            2 => _ = old.delete_some().await,
            3 => kept.start = new.delete_some().await,
            4 => new.set_config(TOPIC, "retention.ms", LONG[draw(LONG.len())]).await,
            5 | 6 => {
                is_old_expiring = step == 5;
                let retention = if is_old_expiring { SHORT } else { LONG[draw(LONG.len())] };
                old.set_config(TOPIC, "retention.ms", retention).await;
            }
            _ => {
                [&old, &new][draw(2)].disrupt().await;
                world.sleep(8 * SECOND).await;
                zip(old.until_whole(), new.until_whole()).await;
            }
        }
        old.pause_randomly(10_000).await;
    }

    let shortened = (!is_old_expiring && draw(3) == 0).then_some(("retention.ms", SHORT));
    old.link_with(&new, shortened.as_slice()).await;
    old.resync_until_copied().await;
    world.sleep(EXPIRY_SECONDS * SECOND).await;
    assert_eq!(new.read(TOPIC).await, Vec::from_iter(kept.clone()), "after the failover");
    old.promote(false).await;
    world.sleep(5 * SECOND).await;
    // A topic with a longer retention of its own also keeps what its source has deleted.
    let mut found = old.read(TOPIC).await;
    // If the old cluster's log ended at the new cluster's log start offset, the logs did not
    // overlap. The link then could not detect the divergent record, so that record may remain.
    if let Some(offset) = diverged_at.filter(|it| it + 1 == kept.start) {
        found.iter_mut().filter(|it| **it == DIVERGED).for_each(|it| *it = offset);
    }
    let first = found.first().map_or(kept.start, |it| kept.start.min(*it));
    assert_eq!(found, Vec::from_iter(first..kept.end), "after the failback");
    let failed = [old, new].map(|it| it.machines.take_failed()).concat();
    assert!(failed.is_empty(), "{failed:?}");
    Totals { acknowledged: kept.end, ..Totals::default() }
}

impl Site {
    /// Deletes the records below a random offset, and returns the new log start offset.
    async fn delete_some(&self) -> u64 {
        let offset = eventually(&self.world, "a deletion", async || {
            let end = self.admin.list_offset(TOPIC, 0, OffsetQuery::Latest).await?.offset;
            let below = self.world.random() % (end.unwrap_or(0) as u64 + 1);
            self.admin.delete_records(TOPIC, 0, Some(below as i64)).await
        });
        offset.await as u64
    }

    async fn resync_until_copied(&self) {
        let is_settled = |it: &PartitionStatus| {
            it.state.is_stopped()
                || it.state == PartitionState::Mirroring
                    && it.lag.lag_ms.is_some_and(|it| it < 1_500)
        };
        self.world.sleep(2 * SECOND).await;
        if self.until("a comparison", is_settled).await.topics[0].state.is_stopped() {
            self.alter(LinkAction::Resync(vec![TOPIC.into()])).await;
        }
        self.until_caught_up().await;
    }
}
