//! Fixed schedules in which the store no longer shows where the lost cluster's records end.

use std::pin::pin;

use client::OffsetQuery;
use futures_lite::future::poll_once;

use super::*;

/// The directories with the records of topics, and with their checkpoints.
const RECORDS: [&str; 4] = ["topics/", "checkpoints/", "snapshots/", "snapshot-checkpoints/"];

impl Schedule {
    /// Commits the end offsets of the compacted and the tiered topic for `group`, and returns them.
    async fn consume_all(&mut self, group: &str) -> Vec<GroupOffset> {
        let (admin, mut offsets) = (self.site.admin().await, Vec::new());
        for topic in [COMPACTED, TIERED] {
            let end = admin.list_offset(topic, 0, OffsetQuery::Latest).await.unwrap().offset;
            offsets.push(GroupOffset { topic: topic.into(), partition: 0, offset: end.unwrap() });
        }
        admin.set_group_offsets(group, &offsets).await.unwrap();
        self.take(Step::Wait).await;
        offsets
    }

    async fn offsets_of(&self, group: &str) -> Vec<GroupOffset> {
        let mut offsets = self.site.admin().await.group_offsets(group).await.unwrap();
        offsets.sort_by(|a, b| a.topic.cmp(&b.topic));
        offsets
    }

    /// Restores the topics into a new cluster, and is interrupted before the groups' offsets. Then
    /// returns the options for a repeat, and the offsets that the group `other` is missing.
    async fn restore_without_offsets(&mut self) -> (RestoreOptions, Vec<GroupOffset>) {
        self.create(Item::Topic).await;
        let options =
            RestoreOptions { restore_in_doubt: vec![ItemKind::Topics], ..self.prepare(5).await };
        let offsets = self.consume_all("other").await;
        self.start_empty_cluster().await;
        assert!(self.restore_until(Item::Topic, &options).await);
        self.world.sleep(QUIET).await;
        assert_eq!(self.offsets_of("other").await, []);
        (options, offsets)
    }

    /// Removes the objects below `directories` from the store. The result puts them back.
    fn hide(&self, directories: &[&str]) -> Box<dyn FnOnce()> {
        self.hide_if(|key| directories.iter().any(|it| key.starts_with(it)))
    }

    fn has_object(&self, part: &str) -> bool {
        self.objects.with_objects(|all| all.keys().any(|key| key.contains(part)))
    }

    async fn remove_markers(&self, directory: &str) {
        let directory = format!("restored/{}/{directory}/", self.cluster_id().await.unwrap());
        self.objects.with_objects(|all| all.retain(|key, _| !key.starts_with(&directory)));
    }
}

#[test]
fn a_group_keeps_its_offset_in_a_compacted_topic_whose_snapshot_was_replaced() {
    for is_lost_again in [false, true] {
        run(async |it| {
            let (options, offsets) = it.restore_without_offsets().await;
            let cluster = it.site.connect().await;
            let producer = Producer::new(&cluster, ProducerConfig::default()).unwrap();
            for _ in 0..100 {
                let record = Record::to(COMPACTED).key(b"key").value(&[0; 30_000]);
                producer.send(record).await.unwrap().await.unwrap();
                it.world.sleep(Duration::from_millis(300)).await;
            }
            it.world.sleep(QUIET).await;
            let first = format!("0000000000-{:020}-", 0);
            let ends = it.objects.with_objects(|all| {
                let snapshots = all.keys().filter(|it| it.starts_with("snapshots/"));
                let end = |key: &String| key.split_once(&first)?.1[..20].parse::<i64>().ok();
                Vec::from_iter(snapshots.filter_map(end))
            });
            assert!(ends.iter().any(|it| *it > 10), "the first segment has new records: {ends:?}");

            if is_lost_again {
                it.start_empty_cluster().await;
            }
            it.repeat(&RestoreOptions { allow_outdated: true, ..options }).await;
            assert_eq!(it.offsets_of("other").await, offsets, "{is_lost_again}");
        });
    }
}

#[test]
fn a_group_keeps_its_offset_in_a_topic_that_is_no_longer_compacted() {
    for (has_markers, is_tiered) in [(true, false), (false, false), (true, true)] {
        run(async |it| {
            let (options, offsets) = it.restore_without_offsets().await;
            if !has_markers {
                it.remove_markers("topics").await;
            }
            let (admin, policy) = (it.site.admin().await, changes(&[("cleanup.policy", "delete")]));
            admin.alter_configs(COMPACTED, &policy).await.unwrap();
            if is_tiered {
                let tiering = [TIERING[0], ("remote.log.copy.disable", "true")];
                admin.alter_configs(COMPACTED, &changes(&tiering)).await.unwrap();
            }
            it.world.sleep(QUIET * 3).await;
            let has_snapshot =
                it.objects.with_objects(|all| all.keys().any(|it| it.starts_with("snapshots/")));
            assert!(is_tiered || !has_snapshot);

            for dry_run in [true, false] {
                let report = it.repeat(&RestoreOptions { dry_run, ..options.clone() }).await;
                assert_eq!(report.left_out, [""; 0]);
                assert!(report.partitions.iter().all(|it| it.missing.is_empty()), "{report:?}");
            }
            assert_eq!(it.offsets_of("other").await, offsets);
        });
    }
}

#[test]
fn a_group_skips_no_record_of_another_cluster_that_was_restored_from_the_same_original() {
    // Without the second cluster's backup, the third one cannot choose higher leader epochs.
    // `has_points` is false for a restore by an earlier release, which wrote no restore points.
    for case @ (is_backup_seen, is_lost_again, has_points) in
        [(true, false, true), (true, true, true), (false, false, true), (false, false, false)]
    {
        run(async |it| {
            let original = RestoreOptions { allow_outdated: true, ..it.prepare(5).await };
            let mut expected = it.consume_all("other").await;
            let is_record = |key: &str| RECORDS.iter().any(|it| key.starts_with(it));
            let mut records = it.objects.with_objects(|all| all.clone());
            records.retain(|key, _| is_record(key));

            // The second cluster is lost with a backup of its groups, but before any upload.
            assert!(it.take(Step::Restore).await);
            it.write(10).await;
            it.consume_all("late").await;
            let second = RestoreOptions { from_cluster: it.cluster_id().await, ..original.clone() };
            it.start_empty_cluster().await;
            let backups = format!("clusters/{}/", second.from_cluster.as_ref().unwrap());
            let hidden = it.objects.with_objects(|all| {
                all.retain(|key, _| !is_record(key));
                all.extend(records);
                let is_hidden = |key: &String| !is_backup_seen && key.starts_with(&backups);
                Vec::from_iter(all.extract_if(.., |key, _| is_hidden(key)))
            });

            it.repeat(&original).await;
            it.objects.with_objects(|all| all.extend(hidden));
            it.remove_markers("topics").await;
            if !has_points {
                it.remove_markers("restore-points").await;
            }
            it.write(20).await;
            it.take(Step::Wait).await;
            if is_lost_again {
                it.start_empty_cluster().await;
            }
            let notes = it.repeat(&second).await.notes;
            assert_eq!(notes.iter().any(|it| it.ends_with("set to its start")), !has_points);
            if !has_points {
                expected.iter_mut().for_each(|it| it.offset = 0);
            }
            assert_eq!(it.offsets_of("late").await, expected, "{case:?}");
        });
    }
}

#[test]
fn a_suspended_restore_stops_if_another_one_has_restored_its_topics() {
    // It is suspended before its plan, before it creates a topic, and before a topic's marker.
    for written in ["checkpoint-copies/", "/intents/settings/", "/intents/topics/"] {
        run(async |it| {
            it.create(Item::Config).await;
            let restore_in_doubt = ItemKind::ALL.to_vec();
            let options = RestoreOptions { restore_in_doubt, ..it.prepare(5).await };
            it.start_empty_cluster().await;
            let mut suspended = pin!(it.restore_with(&options));
            while !it.has_object(written) {
                assert!(poll_once(&mut suspended).await.is_none());
                it.world.sleep(Duration::from_millis(100)).await;
            }
            it.repeat(&options).await;
            it.site.admin().await.delete_group("group").await.unwrap();
            it.world.sleep(QUIET).await;
            // Suspended before its plan, it must notice the new topics even without their markers.
            let markers = it.objects.with_objects(|all| all.clone());
            if written == "checkpoint-copies/" {
                it.remove_markers("topics").await;
            }

            let outcome = suspended.await;
            assert!(matches!(outcome, Err(RestoreError::TopicChanged(_))), "{written} {outcome:?}");
            let markers = markers.into_iter().filter(|it| it.0.starts_with("restored/"));
            it.objects
                .with_objects(|all| markers.for_each(|it| _ = all.entry(it.0).or_insert(it.1)));
            it.repeat(&options).await;
            assert!(it.committed().await.is_empty(), "{written}");
        });
    }
}

#[test]
fn a_group_skips_no_record_whose_objects_were_missing_during_the_first_restore() {
    run(async |it| {
        let options = it.prepare(10).await;
        let before = it.objects.with_objects(|all| all.clone());
        it.write(10).await;
        it.take(Step::Wait).await;
        it.start_empty_cluster().await;
        let is_late = |key: &String| key.starts_with("topics/") && !before.contains_key(key);
        let late = it
            .objects
            .with_objects(|all| Vec::from_iter(all.extract_if(.., |key, _| is_late(key))));
        it.repeat(&options).await;

        it.set(&[("remote.log.copy.disable", "true")]).await;
        it.write(8).await;
        assert_eq!(it.consume_all("group").await[1].offset, 18);
        let options = RestoreOptions { from_cluster: it.cluster_id().await, ..options };
        it.start_empty_cluster().await;
        it.objects.with_objects(|all| all.extend(late));

        for _ in 0..2 {
            let left_out = it.repeat(&options).await.left_out;
            assert!(matches!(&left_out[..], [it] if it.contains("offsets 10-17")), "{left_out:?}");
            assert_eq!(it.offsets_of("group").await[1].offset, 10);
        }
    });
}

/// Restores a cluster twice. The first restore misses the offsets from 10 on. They are back for the
/// second one, which misses `directories` and the restored cluster's offsets 10 to 19, but has its
/// later segments. Returns what that restore has left out.
async fn restore_with_swapped_segments(it: &mut Schedule, directories: &[&str]) -> Vec<String> {
    let keys = |it: &Schedule| it.objects.with_objects(|all| all.clone());
    let options = it.prepare(10).await;
    let before = keys(it);
    it.write(10).await;
    it.take(Step::Wait).await;
    it.start_empty_cluster().await;
    let put_back = it.hide_if(|key| key.starts_with("topics/") && !before.contains_key(key));
    it.repeat(&options).await;

    it.write(10).await;
    it.take(Step::Wait).await;
    let first = keys(it);
    // A changed setting causes a checkpoint, which lists the segments so far.
    it.set(&[("retention.ms", "864000000")]).await;
    it.take(Step::Wait).await;
    it.write(10).await;
    assert_eq!(it.consume_all("group").await[1].offset, 30);
    let options = RestoreOptions { from_cluster: it.cluster_id().await, ..options };
    it.start_empty_cluster().await;
    let is_late = |key: &str| match key.starts_with("topics/") {
        true => first.contains_key(key) && !before.contains_key(key),
        false => directories.iter().any(|it| key.starts_with(it)),
    };
    drop(it.hide_if(is_late));
    put_back();
    it.repeat(&options).await.left_out
}

#[test]
fn an_earlier_clusters_records_do_not_fill_a_hole() {
    run(async |it| {
        let left_out = restore_with_swapped_segments(it, &[]).await;
        assert!(matches!(&left_out[..], [it] if it.contains("10-19 lack")), "{left_out:?}");
        let admin = it.site.admin().await;
        let read = model::read(&admin, &admin.describe_topic(TIERED).await.unwrap(), 0).await;
        assert!(read.unwrap().records.into_keys().eq((0..10).chain(20..30)));
        assert_eq!(it.offsets_of("group").await[1].offset, 30);
    });
}

#[test]
fn without_a_checkpoint_an_earlier_clusters_records_in_a_hole_are_reported() {
    run(async |it| {
        let left_out = restore_with_swapped_segments(it, &["checkpoints/"]).await;
        assert!(matches!(&left_out[..], [it] if it.contains("offsets 10-29")), "{left_out:?}");
        assert_eq!(it.offsets_of("group").await[1].offset, 10);
    });
}

#[test]
fn a_group_skips_no_record_of_a_snapshot_that_was_missing_during_the_first_restore() {
    run(async |it| {
        let options = it.prepare(5).await;
        it.start_empty_cluster().await;
        it.set_defaults(&changes(&[("remote.log.snapshot.interval.ms", "-1")])).await;
        let mut snapshot = it.objects.with_objects(|all| all.clone());
        snapshot.retain(|key, _| key.starts_with("snapshot"));
        it.objects.with_objects(|all| all.retain(|key, _| !key.starts_with("snapshots/")));
        it.repeat(&options).await;

        it.write(6).await;
        assert_eq!(it.consume_all("group").await[0].offset, 2);
        let options = RestoreOptions { from_cluster: it.cluster_id().await, ..options };
        it.start_empty_cluster().await;
        it.objects.with_objects(|all| all.extend(snapshot));

        // By the second restore, the first one's cluster has written its own checkpoint.
        let options = RestoreOptions { allow_outdated: true, ..options };
        for _ in 0..2 {
            let left_out = it.repeat(&options).await.left_out;
            assert!(matches!(&left_out[..], [it] if it.contains("offsets 0-1;")), "{left_out:?}");
            assert_eq!(it.offsets_of("group").await[0].offset, 0);
            it.set_defaults(&changes(&[("remote.log.snapshot.interval.ms", "2000")])).await;
            it.write(3).await;
            it.take(Step::Wait).await;
            it.start_empty_cluster().await;
        }
    });
}

#[test]
fn a_group_skips_no_record_of_a_snapshot_that_was_corrupt_during_the_first_restore() {
    // The first restore is either suspended or killed while the leader cannot load the snapshot.
    for is_killed in [false, true] {
        run(async |it| {
            let options = it.prepare(5).await;
            it.start_empty_cluster().await;
            it.set_defaults(&changes(&[("remote.log.snapshot.interval.ms", "-1")])).await;
            let mut snapshot = it.objects.with_objects(|all| all.clone());
            snapshot.retain(|key, _| key.starts_with("snapshot"));
            let is_data = |key: &str| key.starts_with("snapshots/") && key.ends_with(".data");
            it.objects.with_objects(|all| {
                for (_, bytes) in all.iter_mut().filter(|it| is_data(it.0)) {
                    *bytes = vec![0; bytes.len()].into();
                }
            });
            {
                let mut first = pin!(it.restore_with(&options));
                assert!(it.world.timeout(QUIET * 2, &mut first).await.is_err());
                it.objects.with_objects(|all| all.retain(|key, _| !is_data(key)));
                it.world.sleep(QUIET * 5).await;
                if !is_killed {
                    first.await.unwrap();
                }
            }

            it.write(6).await;
            assert_eq!(it.consume_all("group").await[0].offset, 2);
            let options = RestoreOptions { from_cluster: it.cluster_id().await, ..options };
            it.start_empty_cluster().await;
            it.objects.with_objects(|all| all.extend(snapshot));

            let left_out = it.repeat(&options).await.left_out;
            assert!(left_out.iter().any(|it| it.contains("offsets 0-1;")), "{left_out:?}");
            assert_eq!(it.offsets_of("group").await[0].offset, 0, "{is_killed}");
        });
    }
}

#[test]
fn a_group_keeps_its_offset_if_the_last_epoch_of_a_snapshot_is_corrupt() {
    run(async |it| {
        let options = it.prepare(5).await;
        // A large snapshot is extended instead of being written again.
        let producer = Producer::new(&it.site.connect().await, ProducerConfig::default()).unwrap();
        let record = Record::to(COMPACTED).key(b"key").value(&[0; 30_000]);
        producer.send(record).await.unwrap().await.unwrap();
        let offsets = it.consume_all("other").await;
        let intact = it.objects.with_objects(|all| all.clone());
        for broker in BROKERS {
            it.fail(broker).await;
            it.site.heal();
            it.world.sleep(QUIET).await;
        }
        it.write(1).await;
        it.take(Step::Wait).await;
        it.start_empty_cluster().await;
        let is_new = |key: &str| {
            key.starts_with("snapshots/") && key.ends_with(".data") && !intact.contains_key(key)
        };
        it.objects.with_objects(|all| {
            for (_, bytes) in all.iter_mut().filter(|it| is_new(it.0)) {
                *bytes = vec![0; bytes.len()].into();
            }
        });
        assert!(it.world.timeout(QUIET * 2, it.restore_with(&options)).await.is_err());
        it.objects.with_objects(|all| all.retain(|key, _| !is_new(key)));
        it.world.sleep(QUIET * 5).await;

        it.repeat(&options).await;
        assert_eq!(it.offsets_of("other").await, offsets);
    });
}

#[test]
fn a_group_keeps_its_offset_in_a_snapshot_that_two_restores_have_loaded() {
    run(async |it| {
        let options = it.prepare(5).await;
        let offsets = it.consume_all("other").await;
        it.start_empty_cluster().await;
        it.set_defaults(&changes(&[("remote.log.snapshot.interval.ms", "-1")])).await;
        it.repeat(&options).await;
        it.world.sleep(QUIET).await;
        let options = RestoreOptions { from_cluster: it.cluster_id().await, ..options };
        it.start_empty_cluster().await;

        assert_eq!(it.repeat(&options).await.left_out, [""; 0]);
        assert_eq!(it.offsets_of("other").await, offsets);
    });
}

#[test]
fn a_group_that_continues_at_the_start_gets_the_log_start_offset() {
    run(async |it| {
        let options = RestoreOptions { allow_outdated: true, ..it.prepare(8).await };
        it.site.admin().await.delete_records(TIERED, 0, Some(5)).await.unwrap();
        it.take(Step::Wait).await;
        it.start_empty_cluster().await;
        let put_back = it.hide(&RECORDS);
        it.repeat(&options).await;
        it.start_empty_cluster().await;
        drop(it.hide(&RECORDS));
        put_back();

        it.repeat(&options).await;
        assert_eq!(it.committed().await, [5]);
    });
}

#[test]
fn a_group_gets_the_log_start_offset_if_records_were_deleted_after_the_backup() {
    run(async |it| {
        let options = it.prepare(3).await;
        let mut backups = it.objects.with_objects(|all| all.clone());
        backups.retain(|key, _| key.starts_with("clusters/"));
        it.site.admin().await.delete_records(TIERED, 0, Some(5)).await.unwrap();
        it.take(Step::Wait).await;
        it.start_empty_cluster().await;
        it.objects.with_objects(|all| all.extend(backups));

        for dry_run in [true, false] {
            let notes = it.repeat(&RestoreOptions { dry_run, ..options.clone() }).await.notes;
            assert!(notes.iter().any(|it| it.contains("below the log start")), "{notes:?}");
        }
        assert_eq!(it.committed().await, [5]);
    });
}

#[test]
fn a_restore_reports_a_partition_that_has_lost_its_leader_before_its_recovery() {
    run(async |it| {
        let options = RestoreOptions { replication_factor: Some(1), ..it.prepare(5).await };
        it.start_empty_cluster().await;
        // The leader cannot finish the recovery without an intact snapshot.
        let intact = it.objects.with_objects(|all| all.clone());
        let is_data = |key: &str| key.starts_with("snapshots/") && key.ends_with(".data");
        it.objects.with_objects(|all| {
            for (_, bytes) in all.iter_mut().filter(|it| is_data(it.0)) {
                *bytes = vec![0; bytes.len()].into();
            }
        });
        assert!(it.world.timeout(QUIET * 2, it.restore_with(&options)).await.is_err());
        let view = it.site.admin().await.describe_topic(COMPACTED).await.unwrap();
        it.site.fail(view.partitions[0].leader.unwrap() as u8, false);
        it.objects.with_objects(|all| all.extend(intact.into_iter().filter(|it| is_data(&it.0))));
        it.world.sleep(QUIET).await;

        let report = it.world.timeout(Duration::from_secs(600), it.repeat(&options)).await;
        let left_out = report.expect("the restore ends").left_out;
        assert!(left_out[0].ends_with("topic compacted has no leader"), "{left_out:?}");
        it.site.heal();
        it.world.sleep(QUIET).await;
        assert_eq!(it.repeat(&options).await.left_out, [""; 0]);
        assert_eq!(it.committed().await, [5]);
    });
}

#[test]
fn a_restore_that_created_no_topic_does_not_limit_the_offsets_of_later_ones() {
    run(async |it| {
        let restore_in_doubt = ItemKind::ALL.to_vec();
        it.create(Item::Topic).await;
        let options = RestoreOptions { restore_in_doubt, ..it.prepare(5).await };
        it.start_empty_cluster().await;
        let put_back = it.hide(&["topics/"]);
        {
            let mut first = pin!(it.restore_with(&options));
            while !it.has_object("/restore-points/") {
                assert!(poll_once(&mut first).await.is_none());
                it.world.sleep(Duration::from_millis(100)).await;
            }
        }
        put_back();
        assert!(it.restore_until(Item::Topic, &options).await);
        it.world.sleep(QUIET).await;
        assert!(it.committed().await.is_empty());

        it.repeat(&options).await;
        assert_eq!(it.committed().await, [5]);
    });
}

#[test]
fn a_group_keeps_its_offset_after_an_interrupted_restore_of_an_older_cluster() {
    run(async |it| {
        let original = RestoreOptions { allow_outdated: true, ..it.prepare(5).await };
        assert!(it.take(Step::Restore).await);
        it.write(10).await;
        let offsets = it.consume_all("late").await;
        let second = RestoreOptions { from_cluster: it.cluster_id().await, ..original.clone() };
        it.start_empty_cluster().await;
        it.repeat(&original).await;
        it.remove_markers("topics").await;
        it.repeat(&original).await;

        it.repeat(&second).await;
        assert_eq!(it.offsets_of("late").await, offsets);
    });
}

#[test]
fn a_group_gets_no_offset_in_a_topic_that_has_replaced_the_restored_one() {
    run(async |it| {
        let options = it.prepare(5).await;
        it.start_empty_cluster().await;
        let mut suspended = pin!(it.restore_with(&options));
        let directory = format!("restored/{}/topics/", it.cluster_id().await.unwrap());
        while it
            .objects
            .with_objects(|all| all.keys().filter(|it| it.starts_with(&directory)).count())
            < 2
        {
            assert!(poll_once(&mut suspended).await.is_none());
            it.world.sleep(Duration::from_millis(100)).await;
        }
        it.world.sleep(QUIET).await;
        let admin = it.site.admin().await;
        admin.delete_topic(TIERED).await.unwrap();
        admin.create_topic(&new_topic(TIERED)).await.unwrap();

        let outcome = suspended.await;
        assert!(matches!(outcome, Err(RestoreError::TopicChanged(_))), "{outcome:?}");
        assert!(it.committed().await.is_empty());
    });
}
