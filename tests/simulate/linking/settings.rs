//! Schedules in which the settings of a mirror and of its source change in any order, also while a
//! broker of the mirror is down. After a promotion, the mirror must keep every record that its
//! source keeps, and a tiered one must have uploaded them.

use std::time::Duration;

use client::{ConfigChange, Producer, Record};
use futures_lite::future::zip;
use inspect::tiering::TieringQuery;
use runtime::World;
use runtime::sim::{Sim, SimObjects};

use super::{SECOND, Site};
use crate::Totals;
use crate::health::eventually;
use crate::load::create_topic;
use crate::machines::ClusterNode;

/// The value of `--only` that selects these schedules.
pub(crate) const SETTINGS: &str = "mirror-settings";
pub(super) const TOPIC: &str = "retained";
/// The topic's first retention. No record is that old before the last change of a setting.
const RETENTION: Duration = Duration::from_secs(60);
/// How far a timestamp may be ahead. By default, a broker accepts up to an hour.
const AHEAD_MS: i64 = 30 * 60_000;

type Settings = &'static [(&'static str, &'static str)];

const OF_SOURCE: [Settings; 5] = [
    &[("retention.ms", "-1")],
    &[("retention.ms", "86400000")],
    &[("cleanup.policy", "compact")],
    &[("cleanup.policy", "compact,delete")],
    &[("cleanup.policy", "delete")],
];
const OF_MIRROR: [Settings; 7] = [
    &[("remote.storage.enable", "true")],
    &[("remote.storage.enable", "true"), ("local.retention.ms", "2000")],
    &[
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "2000"),
        ("remote.copy.lag.ms", "1000"),
    ],
    &[
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "60000"),
        ("remote.log.copy.disable", "true"),
    ],
    &[("remote.storage.enable", "false"), ("remote.log.delete.on.disable", "true")],
    &[("cleanup.policy", "delete")],
    &[("retention.bytes", "1000000000000")],
];

pub(crate) async fn simulate(sim: Sim, world: World) -> Totals {
    let mirror = Site::with_store(&sim, &world, 2, Some(SimObjects::default()));
    let (source, mirror) = zip(Site::start(&sim, &world, 1), mirror).await;
    let retention = RETENTION.as_millis().to_string();
    create_topic(&source.cluster, TOPIC, 1, &[("segment.ms", "500"), ("retention.ms", &retention)])
        .await;
    mirror.link_to(&source).await;
    mirror.until_caught_up().await;

    let draw = |below: usize| (world.random() % below as u64) as usize;
    let (mut written, mut partitions, mut down, mut is_paused) = (0, 1, None, false);
    if draw(3) > 0 {
        mirror.try_to_set(OF_MIRROR[draw(2)]).await;
    }
    for _ in 0..2 + draw(7) {
        source.write_keyed(written, if draw(12) == 0 { AHEAD_MS } else { 0 }).await;
        written += 1;
        match draw(8) {
            0 | 1 => source.try_to_set(OF_SOURCE[draw(OF_SOURCE.len())]).await,
            2 | 3 => mirror.try_to_set(OF_MIRROR[draw(OF_MIRROR.len())]).await,
            4 => {
                partitions += 1;
                source.admin.create_partitions(TOPIC, partitions).await.expect("a healthy source");
            }
            5 => {
                let two_days =
                    ConfigChange::Set("log.local.retention.ms".into(), "172800000".into());
                let changes = [two_days];
                let altered = mirror.admin.alter_cluster_configs(None, &changes);
                let outcome = world.timeout(2 * SECOND, altered).await;
                tracing::info!(?outcome, "default change");
            }
            6 => {
                is_paused = true;
                mirror.set_paused(true).await;
            }
            _ => match down.take() {
                Some(broker) => mirror.machines.start(broker),
                None => sim.end_process(down.insert(mirror.nodes[1 + draw(3)]).machine()),
            },
        }
        source.pause_randomly(4_000).await;
    }
    world.sleep(RETENTION + 10 * SECOND).await;
    if is_paused {
        mirror.set_paused(false).await;
        world.sleep(40 * SECOND).await;
    }
    mirror.promote(true).await;
    down.into_iter().for_each(|it| mirror.machines.start(it));
    world.sleep(20 * SECOND).await;

    // The source may keep expired records that share a segment with, or follow, a newer one.
    let is_expiring = source.setting("cleanup.policy").await.contains("delete")
        && source.setting("retention.ms").await == retention;
    if !is_expiring {
        let expected = Vec::from_iter(0..written);
        assert_eq!(source.read(TOPIC).await, expected, "the source has deleted records");
        assert_eq!(mirror.read(TOPIC).await, expected, "the mirror has deleted records");
        mirror.check_uploads(written).await;
    }
    let failed = [source, mirror].map(|it| it.machines.take_failed()).concat();
    assert!(failed.is_empty(), "{failed:?}");
    Totals { acknowledged: written, ..Totals::default() }
}

impl Site {
    /// Writes `value` with a key of its own, so that compaction keeps it.
    pub(super) async fn write_keyed(&self, value: u64, ahead_ms: i64) {
        let producer = Producer::new(&self.cluster, Default::default()).expect("valid");
        let bytes = value.to_be_bytes();
        let record = Record::to(TOPIC).partition(0).key(&bytes).value(&bytes);
        let record = record.timestamp_ms(self.world.wall_ms() + ahead_ms);
        producer.send(record).await.expect("valid").await.expect("a healthy source");
    }

    /// Some settings exclude others, such as tiering and compaction, and are rejected.
    async fn try_to_set(&self, settings: Settings) {
        let changes = Vec::from_iter(
            settings.iter().map(|(key, value)| ConfigChange::Set((*key).into(), (*value).into())),
        );
        let outcome =
            self.world.timeout(2 * SECOND, self.admin.alter_configs(TOPIC, &changes)).await;
        tracing::info!(?settings, ?outcome, "settings change");
    }

    async fn setting(&self, key: &str) -> String {
        let configs =
            eventually(&self.world, key, async || self.admin.describe_configs(TOPIC).await).await;
        configs.into_iter().find(|it| it.name == key).and_then(|it| it.value).unwrap_or_default()
    }

    /// A short local retention also closes an idle segment, so all `count` records are then due.
    async fn check_uploads(&self, count: u64) {
        if self.setting("remote.storage.enable").await != "true"
            || self.setting("local.retention.ms").await != "2000"
            || self.setting("remote.log.copy.disable").await == "true"
        {
            return;
        }
        eventually(&self.world, "all records are uploaded", async || {
            let ClusterNode::Broker(leader) = self.leader_of(TOPIC).await else {
                panic!("only brokers lead");
            };
            let report = self.admin.inspect(leader.into(), &TieringQuery::default()).await;
            let mut partitions = report.iter().flat_map(|it| &it.partitions);
            match partitions
                .any(|it| it.partition == 0 && it.remote_end_offset == Some(count as i64))
            {
                true => Ok(()),
                false => Err(format!("{report:?}")),
            }
        })
        .await;
    }
}
