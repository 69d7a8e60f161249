//! Scenarios of one mirrored partition: each reason to stop, promotions, and group offsets.

mod group_offsets;
mod recovery;
mod replicas;
mod share_groups;
mod sources;

use std::ops::Range;

use client::{Acks, ConfigChange, RawConnection};
use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use protocol::kafka::produce::ProduceResponse;
use protocol::{ErrorCode, ProducerEpoch, ProducerId};

use super::*;

/// Runs `test` on a source whose topic `t` has the values 0 to 9, and on its mirror.
fn play(configs: &'static [(&str, &str)], test: impl AsyncFnOnce(&Site, &Site) + 'static) {
    let sim = Sim::new(1);
    let played = sim.clone().run(|world| async move {
        let (old, new) = zip(Site::start(&sim, &world, 1), Site::start(&sim, &world, 2)).await;
        create_topic(&old.cluster, "t", 1, configs).await;
        old.write(0..10).await;
        new.link_to(&old).await;
        new.check_equal(&old).await;
        test(&old, &new).await;
    });
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}

impl Site {
    /// Writes each value with a new producer, and with its last digit as the key.
    async fn write(&self, values: Range<u64>) {
        for value in values {
            self.put(value, Some(&value.to_be_bytes())).await;
        }
    }

    async fn put(&self, key: u64, value: Option<&[u8]>) {
        let (producer, key) =
            (Producer::new(&self.cluster, ProducerConfig::default()).unwrap(), [(key % 10) as u8]);
        producer
            .send(Record { value, ..Record::to("t").partition(0).key(&key) })
            .await
            .unwrap()
            .await
            .unwrap();
    }

    async fn connect(&self, is_native: bool) -> Cluster {
        let config = match is_native {
            true => {
                ClusterConfig::native(&self.nodes[1].address(crate::machines::NATIVE).to_string())
            }
            false => ClusterConfig::kafka(&self.bootstrap),
        };
        connect_to(&self.world, config).await
    }

    async fn leader(&self) -> i32 {
        self.admin.describe_topic("t").await.unwrap().partitions[0].leader.unwrap()
    }

    /// Sends a batch of producer 7, twice if the leader asks for that, and returns its offset.
    async fn send_sequence(&self, sequence: i32) -> Result<i64, ErrorCode> {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.set_producer(ProducerId::new(7).unwrap(), ProducerEpoch::new(0).unwrap(), sequence);
        batch.append(None, Some(b""), &[], self.world.wall_ms()).unwrap();
        let (batch, topic) =
            (batch.take(Vec::new()).unwrap().into(), self.cluster.topic("t").await.unwrap());
        let connection = RawConnection::open(&self.cluster, self.leader().await).await.unwrap();
        for _ in 0..2 {
            let response = connection
                .produce(&topic, -1, 5_000, [(0, &batch)].into_iter())
                .unwrap()
                .await
                .unwrap();
            let body: ProduceResponse<'_> = response.decode().unwrap();
            let it = &body.responses[0].partition_responses[0];
            match it.error_code {
                ErrorCode::None => return Ok(it.base_offset),
                ErrorCode::NotLeaderOrFollower => {}
                code => return Err(code),
            }
        }
        Err(ErrorCode::NotLeaderOrFollower)
    }

    async fn set(&self, key: &str, value: &str) {
        self.admin
            .alter_configs("t", &[ConfigChange::Set(key.into(), value.into())])
            .await
            .unwrap();
    }

    async fn commit(&self, group: &str, offset: i64) {
        let offsets = [GroupOffset { topic: "t".into(), partition: 0, offset }];
        eventually(&self.world, "a commit", async || {
            self.admin.set_group_offsets(group, &offsets).await
        })
        .await;
    }

    async fn committed(&self, group: &str) -> i64 {
        self.admin.group_offsets(group).await.unwrap()[0].offset
    }

    fn kill(&self, nodes: &[ClusterNode]) {
        nodes.iter().for_each(|it| self.machines.sim.end_process(it.machine()));
    }

    async fn restart(&self, nodes: &[ClusterNode]) {
        self.kill(nodes);
        nodes.iter().for_each(|it| self.machines.start(*it));
        self.world.sleep(10 * SECOND).await;
    }

    /// Runs `write` while a replica is down. That one is then elected, and gets `values`.
    async fn lose_in_election(&self, write: impl Future<Output = ()>, values: Range<u64>) {
        self.set("min.insync.replicas", "1").await;
        self.kill(&self.nodes[1..2]);
        self.world.sleep(8 * SECOND).await;
        write.await;
        self.set("unclean.leader.election.enable", "true").await;
        self.kill(&self.nodes[2..]);
        self.restart(&self.nodes[1..2]).await;
        self.write(values).await;
        self.restart(&self.nodes[2..]).await;
    }

    /// Checks that the mirror stops and keeps `values`, also through a restart. Then resyncs it
    /// while a replica is down.
    async fn check_stop(&self, state: PartitionState, values: Range<u64>, discard_from: i64) {
        self.until("a stop", |it| it.state == state).await;
        self.restart(&self.nodes).await;
        self.until("the same stop", |it| {
            (it.state, it.discard_from) == (state, Some(discard_from))
        })
        .await;
        assert_eq!(self.read("t").await, Vec::from_iter(values));
        let down = &self.nodes[1..if state == PartitionState::Replaced { 1 } else { 2 }];
        self.kill(down);
        self.world.sleep(8 * SECOND).await;
        self.alter(LinkAction::Resync(vec!["t".into()])).await;
        self.world.sleep(10 * SECOND).await;
        self.restart(down).await;
        self.until_caught_up().await;
    }
}

#[test]
fn an_unclean_election_stops_the_mirror_and_only_the_tail_is_discarded() {
    play(&[], async |old, new| {
        let write = async {
            old.write(10..20).await;
            new.until_caught_up().await;
        };
        old.lose_in_election(write, 30..50).await;
        new.check_stop(PartitionState::Diverged, 0..20, 10).await;
        new.check_equal(old).await;
    });
}

/// Restores `old` twice, so that it has other records than `new` from offset 10 on, in the same
/// leader epoch.
async fn diverge_in_same_epoch(old: &Site, new: &Site) {
    let (sim, leader) = (&old.machines.sim, old.leader().await);
    old.admin.reassign(&[(("t".into(), 0), Some(vec![leader]))]).await.unwrap();
    old.world.sleep(2 * SECOND).await;
    let backups = Vec::from_iter(old.nodes.iter().map(|it| sim.disk(it.machine()).crash(1)));
    for values in [10..20, 30..50] {
        new.until_caught_up().await;
        new.set_paused(true).await;
        old.kill(&old.nodes);
        old.nodes
            .iter()
            .zip(&backups)
            .for_each(|(node, disk)| sim.set_disk(node.machine(), disk.crash(1)));
        old.restart(&old.nodes).await;
        old.write(values).await;
        new.set_paused(false).await;
    }
}

#[test]
fn a_source_that_is_restored_with_the_same_epochs_is_copied_again_by_every_replica() {
    play(&[], async |old, new| {
        diverge_in_same_epoch(old, new).await;
        new.check_stop(PartitionState::Diverged, 0..20, 0).await;
        new.check_equal(old).await;
    });
}

#[test]
fn a_recreated_topic_replaces_its_mirror_only_after_a_resync() {
    play(&[], async |old, new| {
        old.admin.delete_topic("t").await.unwrap();
        create_topic(&old.cluster, "t", 1, &[]).await;
        old.write(30..50).await;
        new.check_stop(PartitionState::Replaced, 0..10, 0).await;
        new.check_equal(old).await;
        assert_eq!(new.admin.deleted_topics().await.unwrap().len(), 1);
    });
}

#[test]
fn an_overtaken_mirror_restarts_unless_it_has_its_own_retention() {
    play(&[], async |old, new| {
        for first in [10, 20] {
            new.set_paused(true).await;
            old.write(first..first + 10).await;
            old.admin.delete_records("t", 0, Some(first as i64 + 5)).await.unwrap();
            new.set_paused(false).await;
            if first == 20 {
                new.check_stop(PartitionState::Overtaken, 15..20, 15).await;
            }
            new.check_equal(old).await;
            new.until("a count", |it| it.skipped_records >= 5).await;
            new.set("retention.ms", "-1").await;
        }
    });
}

#[test]
fn a_pause_beyond_the_retention_of_tombstones_stops_the_mirror() {
    play(COMPACTED, async |old, new| {
        new.set_paused(true).await;
        old.put(0, None).await;
        for _ in 0..15 {
            old.write(19..20).await;
            old.world.sleep(SECOND).await;
        }
        new.set_paused(false).await;
        new.check_stop(PartitionState::Stale, 0..10, 0).await;
        assert_eq!(new.read("t").await[0], 1);
    });
}

#[test]
fn a_planned_promotion_waits_for_transactions_and_deduplicates_a_retry() {
    play(&[], async |old, new| {
        assert_eq!(old.send_sequence(0).await, Ok(10));
        assert_eq!(new.send_sequence(0).await, Err(ErrorCode::PolicyViolation));
        assert!(
            new.admin.delete_records("t", 0, None).await.is_err()
                && new.admin.create_partitions("t", 2).await.is_err()
        );
        assert!(new.admin.alter_link(NAME, LinkAction::Delete).await.is_err());
        let producer = open_transaction(old).await;
        let options = PromotionOptions {
            topics: Vec::new(),
            force: false,
            quiet_period: SECOND,
            timeout: 5 * SECOND,
        };
        let error = new.admin.promote(NAME, &options, |_| {}).await.unwrap_err().to_string();
        assert!(error.contains("t:0: a transaction is open"), "{error}");
        assert_eq!(new.send_sequence(0).await, Err(ErrorCode::NotEnoughReplicas));
        producer.commit().await.unwrap();
        new.promote(false).await;
        assert_eq!((new.send_sequence(0).await, new.send_sequence(1).await), (Ok(10), Ok(13)));
        assert_eq!(new.read("t").await, Vec::from_iter(0..11));
        old.write(0..3).await;
        new.until("a forgotten producer", |it| it.lag.lag_records == Some(3)).await;
    });
}

async fn open_transaction(site: &Site) -> Producer {
    let producer = Producer::new(
        &site.cluster,
        ProducerConfig { transactional_id: Some("open".into()), ..Default::default() },
    )
    .unwrap();
    producer.begin().await.unwrap();
    producer
        .send(Record::to("t").partition(0).value(&10_u64.to_be_bytes()))
        .await
        .unwrap()
        .await
        .unwrap();
    producer
}

#[test]
fn after_a_forced_promotion_producers_continue_and_the_loss_is_reported() {
    play(&[], async |old, new| {
        assert_eq!(old.send_sequence(0).await, Ok(10));
        let _open = open_transaction(old).await;
        new.until_caught_up().await;
        new.set_cut(old, true);
        assert_eq!(old.send_sequence(1).await, Ok(12));
        let report = new.promote(true).await.topics.remove(0).partitions.remove(0);
        assert_eq!((report.end_offset, report.aborted_transactions[0].1), (12, 11));
        new.restart(&new.nodes).await;
        assert_eq!((new.send_sequence(0).await, new.send_sequence(2).await), (Ok(10), Ok(13)));
        assert_eq!(new.read("t").await, Vec::from_iter(0..10));
        new.set_cut(old, false);
        new.until("the whole loss", |it| it.lag.lag_records >= Some(1)).await;
    });
}

#[test]
fn group_offsets_are_capped_and_never_replace_local_commits() {
    play(&[], async |old, new| {
        old.commit("ahead", 50).await;
        old.commit("moved", 3).await;
        old.world.sleep(15 * SECOND).await;
        assert_eq!((new.committed("ahead").await, new.committed("moved").await), (10, 3));
        new.commit("moved", 4).await;
        new.restart(&new.nodes).await;
        old.commit("moved", 9).await;
        old.write(10..12).await;
        new.promote(false).await;
        assert_eq!((new.committed("ahead").await, new.committed("moved").await), (12, 4));
    });
}

#[test]
fn a_thousand_producers_write_through_a_chain_of_three_clusters_and_a_failback() {
    play(&[], async |first, second| {
        let third = &Site::start(&first.machines.sim, &first.world, 3).await;
        third.link_to(second).await;
        // This raises the source's epoch above that of the third cluster.
        second.promote(false).await;
        second.write(10..1_010).await;
        third.check_equal(second).await;
        let epoch = async |it: &Site| {
            it.admin.describe_topic("t").await.unwrap().partitions[0].leader_epoch
        };
        assert!(epoch(third).await > epoch(second).await);
        third.promote(false).await;
        third.write(1_010..1_100).await;
        first.link_to(third).await;
        first.check_equal(third).await;
        first.promote(false).await;
        first.write(1_100..1_200).await;
        assert_eq!(first.read("t").await, Vec::from_iter(0..1_200));
    });
}

/// Fails over, and leaves the values 10 to 14 only on `old` and 20 to 29 only on `new`.
async fn lose_tail(old: &Site, new: &Site) {
    new.promote(true).await;
    zip(old.write(10..15), new.write(20..30)).await;
}

#[test]
fn after_a_failback_no_group_skips_the_records_that_replace_the_lost_ones() {
    for (is_emptied, rewound) in [(false, 10), (true, 0)] {
        play(&[], async move |old, new| {
            lose_tail(old, new).await;
            old.commit("idle", 15).await;
            old.commit("moved", 15).await;
            new.commit("moved", 15).await;
            if is_emptied {
                old.admin.delete_records("t", 0, None).await.unwrap();
            }
            old.link_to(new).await;
            let kept = if is_emptied { 0..0 } else { 0..15 };
            old.check_stop(PartitionState::Diverged, kept, if is_emptied { 15 } else { 10 }).await;
            old.check_equal(new).await;
            old.promote(false).await;
            assert_eq!((old.committed("idle").await, old.committed("moved").await), (rewound, 15));
        });
    }
}

#[test]
fn an_adopted_topic_keeps_records_that_its_new_source_can_no_longer_compare() {
    play(&[], async |old, new| {
        lose_tail(old, new).await;
        new.admin.delete_records("t", 0, None).await.unwrap();
        old.link_to(new).await;
        old.check_stop(PartitionState::Overtaken, 0..15, 0).await;
    });
}

#[test]
fn an_adopted_topic_keeps_its_longer_retention() {
    play(&[], async |old, new| {
        new.promote(false).await;
        new.set("retention.ms", "3600000").await;
        new.write(10..12).await;
        new.admin.delete_records("t", 0, Some(10)).await.unwrap();
        old.link_to(new).await;
        assert_eq!(old.until_caught_up().await.topics[0].overrides, ["retention.ms"]);
        assert_eq!(old.read("t").await, Vec::from_iter(0..12));
    });
}

#[test]
fn neither_records_nor_group_offsets_expire_while_the_source_is_unreachable() {
    play(&[("retention.ms", "120000")], async |old, new| {
        old.commit("group", 3).await;
        old.world.sleep(15 * SECOND).await;
        old.kill(&old.nodes);
        old.world.sleep(320 * SECOND).await;
        assert_eq!(new.read("t").await, Vec::from_iter(0..10));
        assert_eq!(new.committed("group").await, 3);
        new.promote(true).await;
        old.world.sleep(15 * SECOND).await;
        assert!(new.read("t").await.is_empty());
        // The group moves to the log start offset if retention runs before the promotion ends.
        assert!([3, 10].contains(&new.committed("group").await));
    });
}

#[test]
fn a_planned_promotion_does_not_take_a_throttled_link_for_a_quiet_source() {
    play(&[], async |old, new| {
        let settings = LinkSettings { bytes_per_second: Some(1024), ..Default::default() };
        new.alter(LinkAction::Alter(Box::new(settings))).await;
        new.alter(LinkAction::BeginPromotion(Vec::new())).await;
        new.until_caught_up().await;
        let large = [10].into_iter().chain((0..2_000).map(|_| old.world.random()));
        old.put(0, Some(&Vec::from_iter(large.flat_map(u64::to_be_bytes)))).await;
        old.world.sleep(SECOND / 4).await;
        old.write(11..12).await;
        new.promote(false).await;
        assert_eq!(new.read("t").await, Vec::from_iter(0..12));
    });
}

#[test]
fn a_forced_promotion_moves_every_group_into_the_log() {
    play(&[], async |old, new| {
        old.commit("behind", 2).await;
        old.admin.delete_records("t", 0, Some(5)).await.unwrap();
        new.commit("ahead", 15).await;
        old.world.sleep(15 * SECOND).await;
        lose_tail(old, new).await;
        assert_eq!((new.committed("behind").await, new.committed("ahead").await), (5, 10));
    });
}

#[test]
fn a_running_consumer_reads_the_records_that_replace_the_lost_ones() {
    let idle = [Some(Seek::Latest), Some(Seek::Offset(15))].map(|seek| (false, seek));
    for (is_native, seek) in [(false, None), (true, None)].into_iter().chain(idle) {
        play(&[], async move |old, new| {
            let cluster = old.connect(is_native).await;
            let consumer = Consumer::new(&cluster, ConsumerConfig::default());
            consumer.assign("t", 0, Seek::Earliest).await.unwrap();
            let read = async || {
                let mut values = Vec::new();
                while let Some(fetched) = consumer.poll(3 * SECOND).await.unwrap() {
                    values.extend(fetched.records().map(|it| it.value.unwrap()[7]));
                }
                values
            };
            lose_tail(old, new).await;
            assert_eq!(read().await, Vec::from_iter(0..15));
            old.link_to(new).await;
            if let Some(seek) = seek {
                old.until("a stop", |it| it.state == PartitionState::Diverged).await;
                consumer.assign("t", 0, seek).await.unwrap();
                assert!(read().await.is_empty());
            }
            old.check_stop(PartitionState::Diverged, 0..15, 10).await;
            assert_eq!(read().await, Vec::from_iter(20..30));
        });
    }
}

#[test]
fn a_failback_copies_again_what_a_shorter_retention_has_deleted() {
    play(&[], async |old, new| {
        new.promote(true).await;
        new.set("retention.ms", "-1").await;
        old.admin.delete_records("t", 0, Some(5)).await.unwrap();
        old.link_to(new).await;
        old.check_stop(PartitionState::Incomplete, 5..10, 5).await;
        old.check_equal(new).await;
    });
}

#[test]
fn a_failback_copies_again_what_was_deleted_before_it_expired() {
    for configs in [&[("retention.ms", "-1")], &[("retention.ms", "3600000")]] {
        play(configs, async |old, new| {
            new.promote(true).await;
            old.admin.delete_records("t", 0, Some(5)).await.unwrap();
            old.link_to(new).await;
            old.check_stop(PartitionState::Incomplete, 5..10, 5).await;
            old.check_equal(new).await;
        });
    }
}

#[test]
fn a_compacted_mirror_has_no_end_offset_during_its_promotion() {
    play(&[("cleanup.policy", "compact")], async |_, new| {
        new.alter(LinkAction::BeginPromotion(Vec::new())).await;
        new.until_caught_up().await;
        let end = async || new.admin.list_offset("t", 0, OffsetQuery::Latest).await.ok()?.offset;
        assert_eq!(end().await, None);
        new.promote(false).await;
        assert_eq!(end().await, Some(10));
    });
}

#[test]
fn records_without_acknowledgements_wait_for_a_promotion() {
    for is_native in [false, true] {
        play(&[], async move |_, new| {
            new.alter(LinkAction::BeginPromotion(Vec::new())).await;
            new.until_caught_up().await;
            let config =
                ProducerConfig { acks: Acks::None, idempotent: false, ..Default::default() };
            let producer = Producer::new(&new.connect(is_native).await, config).unwrap();
            let written = async {
                for value in 10..500_u64 {
                    producer
                        .send(Record::to("t").partition(0).value(&value.to_be_bytes()))
                        .await
                        .unwrap()
                        .await
                        .unwrap();
                    new.world.sleep(SECOND / 100).await;
                }
            };
            zip(written, new.promote(false)).await;
            new.world.sleep(SECOND).await;
            assert_eq!(new.read("t").await, Vec::from_iter(0..500));
        });
    }
}

#[test]
fn a_mirror_with_outdated_configs_compacts_nothing_that_the_source_keeps() {
    for (key, value) in [("cleanup.policy", "delete"), ("min.compaction.lag.ms", "3600000")] {
        play(COMPACTED, async move |old, new| {
            new.kill(&new.nodes[..1]);
            old.set(key, value).await;
            old.write(10..30).await;
            old.world.sleep(90 * SECOND).await;
            new.restart(&new.nodes[..1]).await;
            new.until_caught_up().await;
            assert_eq!(new.read("t").await, Vec::from_iter(0..30));
        });
    }
}

#[test]
fn a_source_whose_last_record_is_compacted_away_can_be_promoted() {
    play(COMPACTED, async |old, new| {
        old.put(0, None).await;
        old.world.sleep(30 * SECOND).await;
        let late = &Site::start(&old.machines.sim, &old.world, 3).await;
        late.link_to(old).await;
        new.restart(&new.nodes).await;
        for it in [new, late] {
            assert_eq!(it.promote(false).await.topics[0].partitions[0].end_offset, 11);
        }
    });
}

#[test]
fn a_mirror_copies_nothing_while_it_would_expire_what_the_source_keeps() {
    play(&[("cleanup.policy", "compact,delete")], async |old, new| {
        new.kill(&new.nodes[..1]);
        old.set("cleanup.policy", "compact").await;
        old.write(10..11).await;
        new.until("an error", |it| {
            it.end_offset == 10
                && it.reason.as_ref().is_some_and(|it| it.contains("cleanup.policy"))
        })
        .await;
    });
}
