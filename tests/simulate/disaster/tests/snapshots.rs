//! Fixed schedules in which compaction or a deletion meets the upload or the loading of a snapshot.

use std::collections::{BTreeMap, BTreeSet};

use client::Isolation;
use protocol::formats::SNAPSHOT_REMOVAL_OFFSET;

use super::*;

const INTERVAL: &str = "remote.log.snapshot.interval.ms";
const COPY_LIMIT: &str = "remote.log.manager.copy.max.bytes.per.second";
const RETENTION: &str = "delete.retention.ms";
const FETCH_LIMIT: &str = "remote.log.manager.fetch.max.bytes.per.second";
const DAY_MS: &str = "86400000";
/// The key whose fate a test checks.
const KEY: u8 = 1;
const OTHER_KEY: u8 = 2;
const SECRET: &[u8] = b"a secret";

impl Schedule {
    async fn set_for_cluster(&self, name: &str, value: &str) {
        let admin = self.site.admin().await;
        admin.alter_cluster_configs(None, &changes(&[(name, value)])).await.unwrap();
        self.world.sleep(Duration::from_secs(3)).await;
    }

    async fn set_for_compacted(&self, name: &str, value: &str) {
        self.site.admin().await.alter_configs(COMPACTED, &changes(&[(name, value)])).await.unwrap();
        self.world.sleep(Duration::from_secs(3)).await;
    }

    /// Writes a record or a tombstone, and waits for longer than `segment.ms`.
    async fn put(&self, key: u8, value: Option<&[u8]>) {
        let producer =
            Producer::new(&self.site.connect().await, ProducerConfig::default()).unwrap();
        let key = [key];
        let record = Record::to(COMPACTED).key(&key);
        let record = if let Some(value) = value { record.value(value) } else { record };
        producer.send(record).await.unwrap().await.unwrap();
        self.world.sleep(Duration::from_secs(1)).await;
    }

    /// Causes enough compaction passes to remove a tombstone that has expired.
    async fn compact(&self) {
        for _ in 0..10 {
            self.put(OTHER_KEY, Some(&[0; 8])).await;
        }
    }

    /// The keys that have a value, and those that have any record in the log.
    async fn keys(&self) -> [BTreeSet<u8>; 2] {
        let admin = self.site.admin().await;
        let read = async || model::read(&admin, &*admin.describe_topic(COMPACTED).await?, 0).await;
        let records = eventually(&self.world, "the topic is read", read).await.records;
        let live = model::state(records.iter()).into_keys().collect();
        [live, records.into_values().map(|it| it.0).collect()]
    }

    /// Stops a broker and starts the other one, if that is down.
    async fn stop(&self, broker: u8) {
        self.site.fail(broker, false);
        self.world.sleep(QUIET * 2).await;
    }

    async fn delete_below(&self, offset: i64) {
        self.set_for_compacted("cleanup.policy", "compact,delete").await;
        self.site.admin().await.delete_records(COMPACTED, 0, Some(offset)).await.unwrap();
    }

    fn has_stored(&self, value: &[u8]) -> bool {
        let has_value = |bytes: &[u8]| bytes.windows(value.len()).any(|it| it == value);
        self.objects.with_objects(|all| all.values().any(|it| has_value(it)))
    }

    fn snapshot_objects(&self) -> BTreeSet<String> {
        let keys = self.objects.with_objects(|all| Vec::from_iter(all.keys().cloned()));
        keys.into_iter().filter(|key| key.starts_with("snapshots/")).collect()
    }

    async fn lose_and_restore(&mut self) {
        let from_cluster = self.site.admin().await.describe_cluster().await.unwrap().cluster_id;
        self.start_empty_cluster().await;
        let options = RestoreOptions { from_cluster, ..RestoreOptions::default() };
        self.restore_with(&options).await.unwrap();
    }
}

#[test]
fn a_snapshot_is_replaced_if_a_later_tombstone_was_removed_before_its_retention_was_raised() {
    for has_new_leader in [false, true] {
        run(async |it| {
            it.put(KEY, Some(&[0; 8])).await;
            it.world.sleep(QUIET).await;
            it.set_for_cluster(INTERVAL, "-1").await;
            it.set_for_compacted(RETENTION, "100").await;
            it.put(KEY, None).await;
            it.compact().await;
            assert_eq!(it.keys().await[1], [OTHER_KEY].into());
            for broker in BROKERS.into_iter().filter(|_| has_new_leader) {
                it.stop(broker).await;
                it.site.heal();
                it.world.sleep(QUIET).await;
            }
            it.set_for_compacted(RETENTION, DAY_MS).await;
            it.set_for_cluster(INTERVAL, "2000").await;
            it.world.sleep(QUIET).await;

            it.lose_and_restore().await;
            assert_eq!(it.keys().await[0], [OTHER_KEY].into(), "{has_new_leader}");
        });
    }
}

#[test]
fn a_snapshot_that_cannot_catch_up_fails_and_succeeds_once_the_writes_stop() {
    run(async |it| {
        let admin = it.site.admin().await;
        it.set_for_cluster(COPY_LIMIT, "2000").await;
        let is_failing = async || {
            let problems = admin.cluster_health().await.unwrap().problems;
            problems.iter().any(|it| it.kind == "snapshot_failing")
        };
        let producer = Producer::new(&it.site.connect().await, ProducerConfig::default()).unwrap();
        for key in 0u32.. {
            assert!(key < 600, "the snapshot has not failed");
            let key = key.to_be_bytes();
            let record = Record::to(COMPACTED).key(&key).value(&[0; 1_500]);
            producer.send(record).await.unwrap().await.unwrap();
            it.world.sleep(Duration::from_millis(500)).await;
            if is_failing().await {
                break;
            }
        }
        it.world.sleep(Duration::from_secs(900)).await;
        assert!(!is_failing().await);
    });
}

#[test]
fn a_snapshot_has_the_marker_of_a_transaction_that_has_superseded_a_record_during_its_upload() {
    run(async |it| {
        let (admin, cluster) = (it.site.admin().await, it.site.connect().await);
        let config = ProducerConfig {
            transactional_id: Some("open".to_owned()),
            transaction_timeout: Duration::from_secs(900),
            ..ProducerConfig::default()
        };
        let transactional = Producer::new(&cluster, config).unwrap();
        transactional.begin().await.unwrap();
        let busy = new_topic("busy").partitions(8).config(TIERING[0].0, TIERING[0].1);
        admin.create_topic(&busy).await.unwrap();
        it.world.sleep(QUIET).await;
        it.stop(2).await;
        it.put(OTHER_KEY, Some(&0u64.to_be_bytes())).await;
        it.world.sleep(QUIET).await;

        it.set_for_cluster(INTERVAL, "-1").await;
        it.put(KEY, Some(&1u64.to_be_bytes())).await;
        let value = 2u64.to_be_bytes();
        let record = Record::to(COMPACTED).key(&[KEY]).value(&value);
        transactional.send(record).await.unwrap().await.unwrap();
        it.compact().await;
        // Compaction does not reach the marker, which stays in the active segment.
        it.set_for_compacted("segment.ms", DAY_MS).await;
        // The snapshot chooses its end, and reads the log only after these uploads.
        it.set_for_cluster(COPY_LIMIT, "2000").await;
        let producer = Producer::new(&cluster, ProducerConfig::default()).unwrap();
        for partition in 0..8 {
            let record = Record::to("busy").partition(partition).value(&[0; 60_000]);
            producer.send(record).await.unwrap().await.unwrap();
        }
        it.world.sleep(Duration::from_secs(5)).await;
        let checkpoints = || {
            let mut keys = it.objects.with_objects(|all| Vec::from_iter(all.keys().cloned()));
            keys.retain(|key| key.starts_with("snapshot-checkpoints/"));
            keys
        };
        let before = checkpoints();
        it.set_for_cluster(INTERVAL, "2000").await;
        transactional.commit().await.unwrap();
        while checkpoints() == before {
            it.world.sleep(Duration::from_millis(100)).await;
        }

        it.lose_and_restore().await;
        let admin = it.site.admin().await;
        let values = transactions::read(&admin, COMPACTED, Isolation::Committed).await.unwrap().0;
        assert!(values.values().any(|it| *it > 0), "the key is lost: {values:?}");
    });
}

#[test]
fn a_follower_that_has_missed_a_tombstone_is_rebuilt_after_an_empty_leader_has_loaded_a_snapshot() {
    run(async |it| {
        it.set_for_compacted(RETENTION, "100").await;
        it.put(KEY, Some(&[0; 8])).await;
        it.stop(2).await;
        it.set_for_cluster(INTERVAL, "-1").await;
        it.put(KEY, None).await;
        it.compact().await;
        it.set_for_cluster(INTERVAL, "2000").await;
        it.set_for_compacted(RETENTION, DAY_MS).await;
        it.world.sleep(QUIET).await;

        it.site.replace_disk(1);
        it.site.start(1);
        it.world.sleep(QUIET * 2).await;
        assert_eq!(it.keys().await[1], [OTHER_KEY].into());
        it.site.heal();
        it.site.until_replicas_are_in_sync().await;
        it.stop(1).await;
        assert_eq!(it.keys().await[0], [OTHER_KEY].into());
    });
}

#[test]
fn a_follower_gets_the_tombstones_of_a_loaded_snapshot_that_is_compacted_during_its_copy() {
    run(async |it| {
        it.set_for_compacted("min.compaction.lag.ms", DAY_MS).await;
        it.set_for_compacted(RETENTION, "100").await;
        it.put(OTHER_KEY, Some(&[0; 8])).await;
        it.stop(2).await;
        it.put(KEY, Some(&[0; 8])).await;
        for _ in 0..24 {
            it.put(OTHER_KEY, Some(&vec![0; 250_000])).await;
        }
        it.put(KEY, None).await;
        it.compact().await;
        it.set_for_cluster("leader.replication.throttled.rate", "20000").await;
        it.set_for_compacted("leader.replication.throttled.replicas", "*").await;

        // Broker 2 has one record, and loads the snapshot. Broker 1 then copies its log slowly.
        it.stop(1).await;
        assert_eq!(it.keys().await, [[OTHER_KEY].into(), [KEY, OTHER_KEY].into()]);
        it.site.replace_disk(1);
        it.site.heal();
        it.world.sleep(QUIET * 2).await;
        it.set_for_compacted("min.compaction.lag.ms", "0").await;
        it.compact().await;
        it.set_for_cluster("leader.replication.throttled.rate", "1000000000").await;
        it.site.until_replicas_are_in_sync().await;
        it.stop(2).await;
        assert_eq!(it.keys().await[0], [OTHER_KEY].into());
    });
}

#[test]
fn a_topic_is_restored_if_the_default_minimum_compaction_lag_exceeded_its_maximum() {
    run(async |it| {
        it.set_for_cluster("log.cleaner.min.compaction.lag.ms", DAY_MS).await;
        it.set_for_compacted("max.compaction.lag.ms", "600000").await;
        it.put(KEY, Some(&[0; 8])).await;
        it.world.sleep(QUIET).await;
        it.lose_and_restore().await;
        assert_eq!(it.keys().await[0], [KEY].into());
    });
}

#[test]
fn a_small_overwritten_value_leaves_the_store_after_a_day() {
    run(async |it| {
        it.put(KEY, Some(SECRET)).await;
        it.world.sleep(QUIET).await;
        for key in 1..6 {
            it.put(key, Some(&[0; 8])).await;
        }
        it.set_for_compacted("segment.ms", "864000000").await;
        assert!(it.has_stored(SECRET));
        let next_day = || it.site.sim.set_wall_ms(it.world.wall_ms() + 90_000_000);
        // With the records that are not yet copied, the log is always larger than the snapshot.
        let producer = Producer::new(&it.site.connect().await, ProducerConfig::default()).unwrap();
        for key in 0u32..1_000 {
            if key == 100 {
                next_day();
            }
            let key = key.to_be_bytes();
            let record = Record::to(COMPACTED).key(&key).value(&[0; 500]);
            producer.send(record).await.unwrap().await.unwrap();
            it.world.sleep(Duration::from_millis(5)).await;
        }
        assert!(!it.has_stored(SECRET));

        it.world.sleep(QUIET).await;
        let before = it.snapshot_objects();
        next_day();
        it.world.sleep(QUIET).await;
        assert_eq!(it.snapshot_objects(), before, "an unchanged log is not copied again");
    });
}

#[test]
fn deleted_records_leave_the_store_while_snapshots_are_disabled() {
    run(async |it| {
        it.put(KEY, Some(SECRET)).await;
        it.world.sleep(QUIET).await;
        it.put(OTHER_KEY, Some(&[0; 8])).await;
        it.world.sleep(QUIET).await;
        it.set_for_cluster(INTERVAL, "-1").await;
        it.delete_below(1).await;
        assert!(!it.has_stored(SECRET));
        it.lose_and_restore().await;
        assert_eq!(it.keys().await[0], [OTHER_KEY].into());
    });
}

#[test]
fn a_deletion_of_records_does_not_wait_for_an_upload_and_is_not_undone_by_it() {
    for (start, waits) in [(1, false), (1, true), (40, true)] {
        run(async |it| {
            it.put(0, Some(SECRET)).await;
            it.world.sleep(QUIET).await;
            it.set_for_cluster(INTERVAL, "-1").await;
            for key in 1..=40 {
                it.put(key, Some(&vec![0; 1_000_000])).await;
            }
            it.set_for_cluster(COPY_LIMIT, "200000").await;
            it.set_for_cluster(INTERVAL, "2000").await;
            it.delete_below(start.into()).await;
            let admin = it.site.admin().await;
            for _ in (0..100).filter(|_| waits) {
                it.world.sleep(Duration::from_secs(5)).await;
                let problems = admin.cluster_health().await.unwrap().problems;
                assert!(problems.iter().all(|it| it.kind != "snapshot_failing"), "{problems:?}");
            }
            assert!(!waits || !it.has_stored(SECRET));
            it.lose_and_restore().await;
            assert_eq!(it.keys().await[0], (start..=40).filter(|_| waits).collect());
        });
    }
}

#[test]
fn an_unclean_leader_deletes_its_records_if_all_those_of_the_snapshot_were_deleted() {
    run(async |it| {
        it.put(KEY, Some(&[0; 8])).await;
        it.stop(2).await;
        it.delete_below(1).await;
        it.stop(1).await;
        assert_eq!(it.keys().await[1], [].into());
    });
}

#[test]
fn an_interrupted_load_is_repeated_while_snapshots_are_disabled() {
    run(async |it| {
        it.put(0, Some(&[0; 8])).await;
        it.stop(2).await;
        for key in 1..=40 {
            it.put(key, Some(&vec![0; 1_000_000])).await;
        }
        it.world.sleep(QUIET).await;
        it.set_for_cluster(INTERVAL, "-1").await;
        it.set_for_cluster(FETCH_LIMIT, "1000000").await;
        it.site.replace_disk(2);
        it.stop(1).await;
        it.site.sim.end_process(it.site.machine(2));
        it.world.sleep(QUIET).await;
        it.site.start(2);
        it.world.sleep(Duration::from_secs(200)).await;
        assert_eq!(it.keys().await[0], (0..=40).collect());
    });
}

#[test]
fn a_loaded_tombstone_is_retained_from_the_removal_of_its_value_on() {
    run(async |it| {
        it.set_for_compacted(RETENTION, "60000").await;
        it.put(KEY, Some(&[0; 8])).await;
        it.world.sleep(QUIET).await;
        it.set_for_cluster(INTERVAL, "-1").await;
        it.put(KEY, None).await;
        it.compact().await;
        it.set_for_cluster(INTERVAL, "2000").await;
        it.world.sleep(Duration::from_secs(60)).await;

        it.lose_and_restore().await;
        it.compact().await;
        assert_eq!(it.keys().await, [[OTHER_KEY].into(), [KEY, OTHER_KEY].into()]);
        it.world.sleep(Duration::from_secs(60)).await;
        it.compact().await;
        assert_eq!(it.keys().await[1], [OTHER_KEY].into());
    });
}

#[test]
fn an_idle_partition_is_copied_again_once_checkpoints_have_removal_offsets() {
    run(async |it| {
        it.site.kill_all();
        it.objects.with_objects(BTreeMap::clear);
        it.replace_site();
        it.site.formats = Some(SNAPSHOT_REMOVAL_OFFSET - 1);
        it.site.start_all();
        it.site.until_brokers_serve().await;
        it.create_topics().await;
        it.put(KEY, Some(SECRET)).await;
        it.world.sleep(QUIET).await;
        let before = it.snapshot_objects();
        assert!(it.has_stored(SECRET));

        it.site.admin().await.finalize_formats(SNAPSHOT_REMOVAL_OFFSET).await.unwrap();
        it.world.sleep(QUIET).await;
        assert!(it.has_stored(SECRET) && it.snapshot_objects().is_disjoint(&before));
    });
}

#[test]
fn an_empty_snapshot_that_a_restore_has_missed_does_not_delete_the_new_records() {
    for interval in ["-1", "2000"] {
        run(async |it| {
            it.compact().await;
            it.delete_below(10).await;
            it.world.sleep(QUIET).await;
            it.start_empty_cluster().await;
            let put_back = it.hide_if(|key| key.starts_with("snapshot-checkpoints/"));
            it.restore_with(&RestoreOptions::default()).await.unwrap();
            it.set_for_cluster(INTERVAL, "-1").await;
            put_back();
            for key in 0..5 {
                it.put(key, Some(&[0; 8])).await;
            }
            it.delete_below(1).await;

            it.stop(2).await;
            // Broker 1 can no longer replace the snapshot.
            it.objects.set_faults(ObjectFaults { fail: 100, ..ObjectFaults::default() });
            it.set_for_cluster(INTERVAL, interval).await;
            it.stop(1).await;
            it.objects.set_faults(ObjectFaults::default());
            assert_eq!(it.keys().await[0], (1..5).collect(), "{interval}");
        });
    }
}

#[test]
fn a_deletion_of_records_keeps_the_segments_after_a_missing_one() {
    run(async |it| {
        it.put(KEY, Some(&[0; 8])).await;
        it.world.sleep(QUIET).await;
        let first = it.snapshot_objects();
        it.put(OTHER_KEY, Some(&[0; 8])).await;
        it.world.sleep(QUIET).await;
        it.set_for_cluster(INTERVAL, "-1").await;
        drop(it.hide_if(|key| first.contains(key)));
        it.delete_below(1).await;
        it.lose_and_restore().await;
        assert_eq!(it.keys().await[0], [OTHER_KEY].into());
    });
}
