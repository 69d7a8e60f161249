//! Fixed schedules for faults that were found in a review, checked by the same model.

use client::{Producer, ProducerConfig, Record};
use inspect::tiering::TieredPartition;

use super::*;
use crate::tiering::partitions;

mod repeated;
mod snapshots;

const TIERING: &[(&str, &str)] = &[("remote.storage.enable", "true"), ("retention.bytes", "-1")];
const SHORT_LOCAL_RETENTION: &[(&str, &str)] = &[("local.retention.ms", "500")];

/// Broker 1 applies retention every five minutes, and broker 2 twice a second.
const SITE_SEED: u64 = 0b1000;

fn run(scenario: impl AsyncFnOnce(&mut Schedule)) {
    run_on(false, scenario);
}

fn run_on(is_secure: bool, scenario: impl AsyncFnOnce(&mut Schedule)) {
    let sim = Sim::new(1);
    let machines = sim.clone();
    let played = sim.run(|world| async move {
        let mut it = Schedule::start(&machines, world, Some(SITE_SEED), is_secure).await;
        let admin = it.site.admin().await;
        admin.reassign(&[((TIERED.to_owned(), 0), Some(vec![1, 2]))]).await.unwrap();
        admin.elect_preferred().await.unwrap();
        it.backups.push(it.site.back_up().await);
        scenario(&mut it).await;
    });
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}

impl Schedule {
    async fn set(&self, configs: &[(&str, &str)]) {
        self.site.admin().await.alter_configs(TIERED, &changes(configs)).await.unwrap();
    }

    async fn write(&mut self, count: u64) {
        assert_eq!(self.model.write(&self.site, &mut self.seeded, count).await, count);
    }

    async fn fail(&mut self, broker: u8) {
        self.site.fail(broker, true);
        self.world.sleep(Duration::from_secs(8)).await;
        self.model.note_election();
    }

    /// Waits for the uploads, checks the cluster, and returns the partition's state.
    async fn settle(&mut self) -> TieredPartition {
        self.take(Step::Wait).await;
        self.model.check(&self.site, &self.objects).await;
        partitions(&self.site.connect().await).await.pop().expect("the partition is tiered")
    }
}

#[test]
fn an_epoch_ends_at_the_same_offset_after_its_records_have_left_the_disk() {
    run(async |it| {
        it.set(TIERING).await;
        it.write(10).await;
        it.fail(1).await;
        it.write(30).await;
        it.set(SHORT_LOCAL_RETENTION).await;
        assert_eq!(it.settle().await.local_start_offset, 40);
    });
}

#[test]
fn the_uploaded_history_wins_after_two_unclean_elections() {
    run(async |it| {
        it.set(TIERING).await;
        it.set(&[("segment.ms", "3600000")]).await;
        it.write(10).await;
        it.fail(2).await;
        it.write(20).await;
        it.fail(1).await;
        it.write(10).await;
        it.set(SHORT_LOCAL_RETENTION).await;
        assert_eq!(it.settle().await.remote_end_offset, Some(20));
        it.set(&[("local.retention.ms", "-2")]).await;
        it.fail(2).await;
        assert_eq!(it.settle().await.local_start_offset, 20);
    });
}

#[test]
fn a_log_that_starts_after_the_uploaded_history_of_a_later_leader_is_discarded() {
    run(async |it| {
        it.fail(2).await;
        it.fail(1).await;
        for _ in 0..8 {
            it.write(5).await;
            it.world.sleep(Duration::from_secs(1)).await;
        }
        it.fail(2).await;
        it.set(&[TIERING, SHORT_LOCAL_RETENTION].concat()).await;
        it.write(10).await;
        assert_eq!(it.settle().await.remote_end_offset, Some(10));
        it.fail(1).await;
        assert_eq!(it.settle().await.local_start_offset, 10);
    });
}

#[test]
fn an_unclean_leader_loads_the_snapshot_instead_of_replacing_it() {
    run(async |it| {
        it.write(10).await;
        it.site.fail(2, true);
        it.world.sleep(Duration::from_secs(8)).await;
        it.write(30).await;
        it.take(Step::Wait).await;
        it.site.fail(1, true);
        it.world.sleep(QUIET * 2).await;
        it.model.check_compacted(&it.site, true).await;
    });
}

#[test]
fn consumers_pass_the_offsets_that_the_new_leader_had_deleted_and_health_names_them() {
    run(async |it| {
        for _ in 0..8 {
            it.write(5).await;
            it.world.sleep(Duration::from_secs(1)).await;
        }
        it.set(
            &[TIERING, &[("remote.copy.lag.ms", "-1"), ("remote.copy.lag.bytes", "10000")]]
                .concat(),
        )
        .await;
        let uploaded = it.settle().await.remote_end_offset.unwrap();
        it.fail(1).await;
        it.set(&[("remote.copy.lag.ms", "0")]).await;
        it.write(10).await;
        assert_eq!(it.settle().await.missing_offsets.map(|it| it.start), Some(uploaded));
        it.site.heal();
        it.site.until_tiering_works().await;
        let health = it.site.admin().await.cluster_health().await.unwrap();
        assert!(
            !health.is_healthy() && health.problems.iter().any(|it| it.kind == "missing_offsets")
        );
    });
}

#[test]
fn repeated_recoveries_from_a_backup_without_tiering_keep_uploads_and_deletions() {
    run(async |it| {
        it.set(&[TIERING, SHORT_LOCAL_RETENTION].concat()).await;
        for (round, step) in
            (1..).zip([Step::RecoverQuorum, Step::RecoverOnNewDisks, Step::RecoverOnNewDisks])
        {
            it.write(30).await;
            it.settle().await;
            assert!(it.take(Step::DeleteRecords).await && it.take(step).await);
            assert_eq!(it.settle().await.remote_end_offset.unwrap_or(30 * round), 30 * round);
        }
    });
}

#[test]
fn an_upload_is_not_repeated_while_the_controller_is_away() {
    run(async |it| {
        it.set(&[TIERING, &[("segment.ms", "3600000"), ("local.retention.ms", "20000")]].concat())
            .await;
        let copies = |it: &Schedule| {
            it.objects.with_objects(|all| {
                all.keys()
                    .filter(|key| key.starts_with("topics/") && key.ends_with(".data"))
                    .count()
            })
        };
        it.write(5).await;
        it.world.sleep(Duration::from_secs(30)).await;
        it.write(5).await;
        it.site.isolate_coordinator(true);
        it.world.sleep(Duration::from_secs(120)).await;
        assert!(copies(it) <= 2, "{} data objects for two segments", copies(it));
        it.site.isolate_coordinator(false);
        assert_eq!(it.settle().await.remote_end_offset, Some(10));
    });
}

#[test]
fn lookups_by_time_run_concurrently_and_an_idle_cluster_sends_few_requests() {
    const PARTITIONS: i32 = 100;
    run(async |it| {
        it.set(&[TIERING, SHORT_LOCAL_RETENTION].concat()).await;
        let cluster = it.site.connect().await;
        let (admin, producer) =
            (Admin::new(&cluster), Producer::new(&cluster, Default::default()).unwrap());
        admin.create_partitions(TIERED, PARTITIONS).await.unwrap();
        for partition in 0..PARTITIONS {
            let record = Record::to(TIERED).partition(partition).value(b"x");
            producer.send(record).await.unwrap().await.unwrap();
        }
        it.world.sleep(QUIET * 2).await;
        let (topic, began) = (admin.describe_topic(TIERED).await.unwrap(), it.world.now());
        let found = admin.topic_offsets(&topic, client::OffsetQuery::Timestamp(1)).await;
        assert!(found.values().eq(&[Some(0); PARTITIONS as usize]), "{found:?}");
        // Each partition needs two requests of about 30 ms.
        assert!(it.world.now().since(began) < Duration::from_millis(500));

        // A day has 2,880 task intervals, and this is a tenth of them.
        let before = it.objects.requests();
        it.world.sleep(Duration::from_millis(800) * 288).await;
        let sent = it.objects.requests() - before;
        assert!(sent < 1_000, "{sent} requests");
    });
}
