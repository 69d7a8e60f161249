//! Fixed schedules that restore one cluster more than once.

use client::GroupOffset;
use client::tiering::restore::{RestoreError, RestoreReport};

use super::*;

mod ends;
mod interrupted;

const NOT_BACKED_UP: &str = "may not have been backed up";

impl Schedule {
    /// Uploads 10 records and commits offset `committed`. Returns the options for a restore.
    async fn prepare(&mut self, committed: i64) -> RestoreOptions {
        let admin = self.site.admin().await;
        self.set(TIERING).await;
        self.write(10).await;
        let committed = [GroupOffset { topic: TIERED.into(), partition: 0, offset: committed }];
        admin.set_group_offsets("group", &committed).await.unwrap();
        self.settle().await;
        let from_cluster = admin.describe_cluster().await.unwrap().cluster_id;
        RestoreOptions { from_cluster, ..RestoreOptions::default() }
    }

    async fn restore_into(
        &self,
        site: &Site,
        options: &RestoreOptions,
    ) -> Result<RestoreReport, RestoreError> {
        restore(&site.connect().await, &ObjectStore::simulated(&self.objects), options, &|_| {})
            .await
    }

    async fn repeat(&self, options: &RestoreOptions) -> RestoreReport {
        self.restore_with(options).await.unwrap()
    }

    async fn committed(&self) -> Vec<i64> {
        let offsets = self.site.admin().await.group_offsets("group").await.unwrap();
        offsets.iter().map(|it| it.offset).collect()
    }

    async fn cluster_id(&self) -> Option<String> {
        self.site.admin().await.describe_cluster().await.unwrap().cluster_id
    }

    async fn set_defaults(&self, changes: &[ConfigChange]) {
        self.site.admin().await.alter_cluster_configs(None, changes).await.unwrap();
        self.world.sleep(Duration::from_secs(3)).await;
    }
}

#[test]
fn repeated_restores_keep_the_changes_to_topics_after_the_last_backup() {
    run(async |it| {
        let (objects, store) = (it.objects.clone(), ObjectStore::simulated(&it.objects));
        let below = |directory: &str| {
            let mut found = objects.with_objects(|all| all.clone());
            found.retain(|key, _| key.starts_with(directory));
            found
        };
        let old_backups = below("clusters/");
        let admin = it.site.admin().await;
        let from_cluster = admin.describe_cluster().await.unwrap().cluster_id;
        it.set(&[TIERING, SHORT_LOCAL_RETENTION].concat()).await;
        it.write(30).await;
        it.settle().await;
        let late = new_topic("late").config("remote.storage.enable", "true");
        admin.create_topic(&late).await.unwrap();
        let producer = Producer::new(&it.site.connect().await, ProducerConfig::default()).unwrap();
        producer.send(Record::to("late").value(b"value")).await.unwrap().await.unwrap();
        it.take(Step::Wait).await;
        it.site.kill_all();
        objects.with_objects(|all| all.extend(old_backups));
        let old_checkpoints = below("checkpoints/");

        let options =
            RestoreOptions { from_cluster, allow_outdated: true, ..RestoreOptions::default() };
        for is_new_cluster in [true, false, true] {
            if is_new_cluster {
                it.start_empty_cluster().await;
            }
            let cluster = it.site.connect().await;
            let report = restore(&cluster, &store, &options, &|_| {}).await.unwrap();
            let found = report.partitions.iter().filter(|it| it.topic != COMPACTED);
            let found = Vec::from_iter(found.map(|it| (&*it.topic, it.offsets.clone())));
            assert_eq!(found, [("late", 0..1), (TIERED, 0..30)], "{report:?}");
            assert_eq!(report.left_out, [""; 0]);
            it.world.sleep(QUIET).await;
            assert!(below("checkpoints/").keys().all(|key| !old_checkpoints.contains_key(key)));
        }
    });
}

#[test]
fn records_from_between_two_restores_of_one_cluster_are_neither_deleted_nor_skipped() {
    run(async |it| {
        let (admin, store) = (it.site.admin().await, ObjectStore::simulated(&it.objects));
        let from_cluster = admin.describe_cluster().await.unwrap().cluster_id;
        it.set(&[TIERING, &[("retention.ms", "600000")]].concat()).await;
        it.write(10).await;
        it.settle().await;
        // Only 10 records are uploaded, so a commit at 15 stands for records lost with the cluster.
        let committed = [GroupOffset { topic: TIERED.into(), partition: 0, offset: 15 }];
        admin.set_group_offsets("group", &committed).await.unwrap();
        it.take(Step::Wait).await;

        assert!(it.take(Step::Restore).await);
        it.set(&[("retention.ms", "-1")]).await;
        it.write(10).await;
        it.take(Step::Wait).await;
        it.start_empty_cluster().await;
        it.world.sleep(Duration::from_secs(600)).await;
        let options =
            RestoreOptions { from_cluster, allow_outdated: true, ..RestoreOptions::default() };
        restore(&it.site.connect().await, &store, &options, &|_| {}).await.unwrap();
        it.world.sleep(QUIET).await;

        let partition = partitions(&it.site.connect().await).await.pop().unwrap();
        assert_eq!((partition.start_offset, partition.remote_end_offset), (0, Some(20)));
        let offsets = it.site.admin().await.group_offsets("group").await.unwrap();
        assert_eq!(Vec::from_iter(offsets.iter().map(|it| it.offset)), [10]);
    });
}

#[test]
fn a_repeated_restore_brings_back_no_deleted_topic_or_group() {
    run(async |it| {
        let mut options = it.prepare(5).await;
        assert!(it.take(Step::Restore).await);
        assert_eq!(it.committed().await, [5]);
        let admin = it.site.admin().await;
        admin.delete_group("group").await.unwrap();
        it.set_defaults(&changes(&[("delete.topic.retention.ms", "0")])).await;
        admin.delete_topic(COMPACTED).await.unwrap();
        it.world.sleep(QUIET).await;

        let report = it.repeat(&options).await;
        assert!(
            matches!(&report.left_out[..], [it] if it.ends_with("pass --topic compacted")),
            "{report:?}"
        );
        assert!(admin.list_topics().await.unwrap().iter().all(|it| it.name != COMPACTED));
        assert!(it.committed().await.is_empty());

        it.start_empty_cluster().await;
        let refused = it.restore_into(&it.site, &options).await.unwrap_err();
        assert!(refused.to_string().contains("its backup is outdated"), "{refused}");
        options.topics.push(COMPACTED.into());
        let report = it.repeat(&options).await;
        assert_eq!((report.topics, report.failed_topics), (1, 0), "{report:?}");
    });
}

#[test]
fn a_restore_that_a_quorum_recovery_has_undone_keeps_the_later_records() {
    run(async |it| {
        it.set_defaults(&changes(&[("log.retention.bytes", "1000000")])).await;
        let mut options = it.prepare(15).await;
        it.set(&[("retention.ms", "600000")]).await;
        it.take(Step::Wait).await;
        it.start_empty_cluster().await;
        let empty = it.site.back_up().await;
        it.repeat(&options).await;
        it.set(&[("retention.ms", "-1")]).await;
        it.write(10).await;
        it.take(Step::Wait).await;
        it.site.kill_all();
        it.world.sleep(Duration::from_secs(600)).await;
        it.site.recover_quorum(empty).await;
        it.site.start_all();

        let attempt = async || match it.restore_with(&options).await {
            Err(RestoreError::InDoubt { items, .. }) => Ok(items),
            other => Err(other),
        };
        let in_doubt = eventually(&it.world, "the undone settings are in doubt", attempt).await;
        assert_eq!(in_doubt[0], "log.retention.bytes of the cluster");
        options.topics.push(TIERED.into());
        it.repeat(&options).await;
        it.world.sleep(QUIET).await;
        let partition = partitions(&it.site.connect().await).await.pop().unwrap();
        assert_eq!((partition.start_offset, partition.remote_end_offset), (0, Some(20)));
        assert_eq!(it.committed().await, [10]);
    });
}

#[test]
fn only_one_of_two_concurrent_restores_gets_the_topics() {
    for delay_ms in [0, 20, 200, 2_000] {
        run(async |it| {
            let options = it.prepare(5).await;
            let other = it.new_site();
            other.start_all();
            other.until_brokers_serve().await;
            it.start_empty_cluster().await;
            let second = async {
                it.world.sleep(Duration::from_millis(delay_ms)).await;
                it.restore_into(&other, &options).await
            };
            let (first, second) =
                futures_lite::future::zip(it.restore_into(&it.site, &options), second).await;
            let (winner, loser) =
                if second.is_ok() { (&other, &it.site) } else { (&it.site, &other) };
            assert!(
                loser.admin().await.list_topics().await.unwrap().is_empty(),
                "{first:?} {second:?}"
            );
            // Both may have failed. The cluster without the topics must not block the other one.
            assert_eq!(it.restore_into(winner, &options).await.unwrap().topics, 2);
        });
    }
}

#[test]
fn the_original_never_changes_the_store_again_even_after_a_quorum_recovery() {
    run(async |it| {
        let options = it.prepare(5).await;
        it.start_empty_cluster().await;
        it.repeat(&options).await;
        it.world.sleep(QUIET).await;
        it.site.kill_all();
        let objects = it.objects.with_objects(|all| all.clone());

        it.site = it.retired.pop().unwrap();
        it.site.recover_quorum(it.backups[0].clone()).await;
        it.site.start_all();
        it.world.sleep(QUIET * 3).await;
        it.write(10).await;
        it.world.sleep(QUIET).await;
        let health = it.site.admin().await.cluster_health().await.unwrap();
        assert!(health.problems.iter().any(|it| it.kind == "object_store_in_use"), "{health:?}");
        assert!(it.objects.with_objects(|all| *all == objects));
    });
}

#[test]
fn groups_whose_broker_was_lost_right_after_a_restore_are_reported() {
    run(async |it| {
        let options = it.prepare(5).await;
        it.start_empty_cluster().await;
        let from_cluster = it.site.admin().await.describe_cluster().await.unwrap().cluster_id;
        let (directory, before_ms) =
            (format!("clusters/{}/", from_cluster.as_ref().unwrap()), it.world.wall_ms());
        it.repeat(&options).await;
        it.world.sleep(QUIET).await;
        it.start_empty_cluster().await;
        // The group's coordinator has backed up nothing since the restore began.
        it.objects.with_objects(|all| {
            for (_, bytes) in all.iter_mut().filter(|it| it.0.starts_with(&directory)) {
                let mut backup = metadata::remote::backup::Backup::decode(bytes).unwrap();
                if !std::mem::take(&mut backup.groups).is_empty() {
                    backup.taken_ms = before_ms;
                    *bytes = backup.encode().into();
                }
            }
        });

        let report = it.repeat(&RestoreOptions { from_cluster, ..options }).await;
        assert!(report.left_out.iter().any(|it| it.contains(NOT_BACKED_UP)), "{report:?}");
    });
}

#[test]
fn a_cluster_that_was_lost_right_after_its_restore_is_reported_as_incomplete() {
    for (ran, is_reported) in [(Duration::ZERO, true), (QUIET, false)] {
        run(async |it| {
            let options = it.prepare(5).await;
            it.start_empty_cluster().await;
            let from_cluster = it.site.admin().await.describe_cluster().await.unwrap().cluster_id;
            it.repeat(&options).await;
            if !ran.is_zero() {
                it.world.sleep(ran).await;
                // This changes nothing, and so needs no backup.
                it.repeat(&options).await;
            }
            it.start_empty_cluster().await;
            let report = it.repeat(&RestoreOptions { from_cluster, ..options.clone() }).await;
            let is_advised = report.left_out.iter().any(|it| it.contains(NOT_BACKED_UP));
            assert_eq!(is_advised, is_reported, "{report:?}");
            if is_advised {
                it.repeat(&RestoreOptions { allow_outdated: true, ..options }).await;
            }
            assert_eq!(it.committed().await, [5]);
        });
    }
}

#[test]
fn a_backup_that_is_older_than_its_clusters_restore_or_lacks_groups_is_reported() {
    run(async |it| {
        let options = it.prepare(5).await;
        it.start_empty_cluster().await;
        let (from_cluster, before_ms) = (it.cluster_id().await, it.world.wall_ms());
        it.repeat(&options).await;
        it.world.sleep(QUIET).await;
        it.start_empty_cluster().await;
        let directory = format!("clusters/{}/", from_cluster.as_ref().unwrap());
        let change_backups = |change: &dyn Fn(&mut metadata::remote::backup::Backup)| {
            it.objects.with_objects(|all| {
                for (_, bytes) in all.iter_mut().filter(|it| it.0.starts_with(&directory)) {
                    let mut backup = metadata::remote::backup::Backup::decode(bytes).unwrap();
                    change(&mut backup);
                    *bytes = backup.encode().into();
                }
            });
        };
        let options = RestoreOptions { from_cluster, dry_run: true, ..options };
        assert_eq!(it.repeat(&options).await.left_out, [""; 0]);

        change_backups(&|it| it.taken_ms = before_ms);
        let left_out = it.repeat(&options).await.left_out;
        assert!(matches!(&left_out[..], [it] if it.contains(NOT_BACKED_UP)), "{left_out:?}");

        change_backups(&|it| _ = it.shrink(0, 0));
        let left_out = it.repeat(&options).await.left_out;
        assert!(
            left_out.iter().any(|it| it.contains("1 groups, which did not fit")),
            "{left_out:?}"
        );
    });
}

#[test]
fn a_restore_of_a_restore_makes_the_original_outdated() {
    run(async |it| {
        let options = it.prepare(5).await;
        assert!(it.take(Step::Restore).await && it.take(Step::Restore).await);
        let newest = it.cluster_id().await.unwrap();
        it.start_empty_cluster().await;
        // A restore marks the original only if the original's backup has one of its topics.
        let direct = format!("replaced/{}/by-{newest}", options.from_cluster.as_ref().unwrap());
        it.objects.with_objects(|all| all.remove(&direct));
        let refused = it.restore_with(&options).await.unwrap_err();
        assert!(refused.to_string().contains(&format!("--from-cluster {newest}")), "{refused}");
    });
}

#[test]
fn a_repeated_restore_aborts_no_transaction_whose_commit_marker_the_new_cluster_has_lost() {
    run(async |it| {
        let options = it.prepare(5).await;
        assert!(it.take(Step::Restore).await);
        let transactional_id = Some("committed".to_owned());
        let config = ProducerConfig { transactional_id, ..ProducerConfig::default() };
        let producer = Producer::new(&it.site.connect().await, config).unwrap();
        producer.begin().await.unwrap();
        producer.send(Record::to(TIERED).value(b"value")).await.unwrap().await.unwrap();
        // Only broker 1 gets the marker, and loses it when broker 2 is elected.
        it.set(&[("remote.log.copy.disable", "true")]).await;
        it.fail(2).await;
        producer.commit().await.unwrap();
        it.world.sleep(Duration::from_secs(1)).await;
        it.fail(1).await;
        it.site.heal();
        it.world.sleep(Duration::from_secs(60)).await;
        let admin = it.site.admin().await;
        let open = admin.open_transactions(TIERED).await.unwrap();
        assert_eq!(open.len(), 1);

        // The second time as after an interruption before the topics' markers.
        for _ in 0..2 {
            let left_out = it.repeat(&options).await.left_out;
            assert!(left_out.iter().any(|it| it.contains("1 hanging")), "{left_out:?}");
            assert_eq!(admin.open_transactions(TIERED).await.unwrap(), open);
            let is_marker = |key: &str| key.starts_with("restored/") && key.contains("/topics/");
            it.objects.with_objects(|all| all.retain(|key, _| !is_marker(key)));
        }
    });
}
