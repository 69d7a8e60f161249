//! Scenarios in which a link copies the start offsets of share groups.

use client::{AcknowledgeType, ShareConfig, ShareConsumer};

use super::*;

impl Site {
    /// Accepts all records that the share group delivers, and returns their values.
    async fn drain(&self, group: &str) -> Vec<u8> {
        let join = async || {
            ShareConsumer::join(&self.cluster, group, &["t"], ShareConfig::default()).await
        };
        let (consumer, mut values) = (eventually(&self.world, "a join", join).await, Vec::new());
        while let Some(batch) = consumer.poll(15 * SECOND).await.unwrap() {
            values.extend(batch.records().map(|it| it.0.value.unwrap()[7]));
            consumer.acknowledge(&batch, AcknowledgeType::Accept).await.unwrap();
        }
        consumer.leave().await.unwrap();
        values
    }
}

#[test]
fn a_share_group_continues_after_a_promotion_and_a_failback() {
    for is_forced in [false, true] {
        play(&[], async move |old, new| {
            assert!(old.drain("queue").await.is_empty());
            old.write(10..15).await;
            assert_eq!(old.drain("queue").await, Vec::from_iter(10..15));
            old.write(15..20).await;
            new.until_caught_up().await;
            new.promote(is_forced).await;
            new.write(20..22).await;
            assert_eq!(new.drain("queue").await, Vec::from_iter(15..22));
            new.write(22..25).await;
            old.link_to(new).await;
            old.until_caught_up().await;
            old.alter(LinkAction::BeginPromotion(Vec::new())).await;
            assert_eq!(zip(old.drain("queue"), old.promote(false)).await.0, Vec::from_iter(22..25));
        });
    }
}

#[test]
fn a_share_group_that_reads_the_mirror_keeps_its_own_offsets() {
    play(&[], async |old, new| {
        old.drain("queue").await;
        old.world.sleep(15 * SECOND).await;
        old.write(10..15).await;
        assert_eq!(new.drain("queue").await, Vec::from_iter(10..15));
        old.write(15..20).await;
        assert_eq!(old.drain("queue").await, Vec::from_iter(10..20));
        new.promote(false).await;
        assert_eq!(new.drain("queue").await, Vec::from_iter(15..20));
    });
}

#[test]
fn a_share_group_is_copied_while_it_consumes_another_topic_here() {
    play(&[], async |old, new| {
        create_topic(&new.cluster, "other", 1, &[]).await;
        let join = async || {
            ShareConsumer::join(&new.cluster, "queue", &["other"], ShareConfig::default()).await
        };
        let _member = eventually(&new.world, "a join", join).await;
        old.drain("queue").await;
        old.write(10..15).await;
        new.promote(false).await;
        assert_eq!(new.drain("queue").await, Vec::from_iter(10..15));
    });
}

#[test]
fn a_copied_share_group_expires_after_its_source_has_deleted_it() {
    play(&[("delete.retention.ms", "40000")], async |old, new| {
        zip(old.drain("kept"), old.drain("deleted")).await;
        let listed = async || {
            Vec::from_iter(new.admin.list_groups().await.unwrap().into_iter().map(|it| it.id))
        };
        old.admin.delete_group("deleted").await.unwrap();
        assert_eq!(listed().await.len(), 2);
        old.world.sleep(330 * SECOND).await;
        assert_eq!(listed().await, ["kept"]);
    });
}

#[test]
fn a_share_group_is_described_at_the_offset_to_which_a_resync_rewinds_it() {
    play(&[], async |old, new| {
        lose_tail(old, new).await;
        old.drain("queue").await;
        old.link_to(new).await;
        old.check_stop(PartitionState::Diverged, 0..15, 10).await;
        assert_eq!(old.admin.share_offsets("queue").await.unwrap()[0].start, Some(10));
        new.reset_share_group("t", 12).await;
        old.promote(false).await;
        assert_eq!(old.drain("queue").await, Vec::from_iter(22..30));
    });
}

#[test]
fn a_share_group_that_was_not_copied_yet_skips_nothing() {
    for is_promoted in [false, true] {
        play(&[], async move |old, new| {
            new.set_paused(true).await;
            old.reset_share_group("t", 5).await;
            old.world.sleep(15 * SECOND).await;
            if is_promoted {
                new.promote(true).await;
            }
            assert_eq!(new.drain("queue").await, Vec::from_iter(0..10));
        });
    }
}

#[test]
fn an_idle_share_group_gets_the_records_that_replace_those_of_an_unclean_election() {
    play(&[], async |old, new| {
        old.drain("queue").await;
        new.set_paused(true).await;
        let write = async {
            old.write(10..20).await;
            assert_eq!(old.drain("queue").await, Vec::from_iter(10..20));
        };
        old.lose_in_election(write, 30..50).await;
        new.set_paused(false).await;
        new.promote(false).await;
        assert_eq!(new.drain("queue").await, Vec::from_iter(30..50));
    });
}
