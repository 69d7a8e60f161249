//! Mirrors whose cluster recovers its quorum from an older backup.

use super::*;

#[test]
fn a_quorum_recovery_keeps_a_resync_that_a_replica_and_a_group_have_missed() {
    for loses_adoption in [false, true] {
        play(&[], async move |old, new| {
            new.commit("g", 0).await;
            let backup = match loses_adoption {
                true => new.back_up_without_links().await,
                false => new.back_up().await,
            };
            diverge_in_same_epoch(old, new).await;
            new.until("a stop", |it| it.state == PartitionState::Diverged).await;
            new.commit("g", 20).await;
            new.kill(&new.nodes[1..2]);
            new.world.sleep(8 * SECOND).await;
            new.alter(LinkAction::Resync(vec!["t".into()])).await;
            new.until_caught_up().await;
            old.kill(&old.nodes);
            new.recover(2, backup, false).await;
            assert_eq!(new.committed("g").await, 0);
            assert_eq!(new.read("t").await, Vec::from_iter((0..10).chain(30..50)));
            let replicas = new.replicas(&new.topic_ids().await).await;
            assert_eq!(replicas.len(), 3);
            assert!(replicas.iter().all(|it| *it == replicas[0]));
        });
    }
}

#[test]
fn an_empty_replica_does_not_win_the_election_after_a_lost_failback() {
    play(&[], async |old, new| {
        new.promote(true).await;
        new.write(10..15).await;
        new.alter(LinkAction::Delete).await;
        let backup = new.back_up().await;
        old.write(30..50).await;
        new.link_to(old).await;
        new.until("a stop", |it| it.state == PartitionState::Diverged).await;
        new.alter(LinkAction::Resync(vec!["t".into()])).await;
        new.check_equal(old).await;
        new.machines.sim.kill(new.nodes[2].machine());
        new.machines.sim.replace_disk(new.nodes[2].machine(), 1);
        new.recover(2, backup, false).await;
        assert_eq!(new.read("t").await, Vec::from_iter((0..10).chain(30..50)));
    });
}

#[test]
fn a_former_leader_that_copied_nothing_does_not_win_the_election_after_a_lost_adoption() {
    for loses_last_leader in [false, true] {
        play(&[], async move |old, new| {
            let backup = new.back_up_without_links().await;
            new.stop_idle_leader("t").await;
            old.write(10..30).await;
            new.world.sleep(10 * SECOND).await;
            assert_eq!(new.read("t").await, Vec::from_iter(0..30));
            if loses_last_leader {
                new.lose_disk_of_leader("t").await;
            }
            new.recover(2, backup, false).await;
            assert_eq!(new.read("t").await, Vec::from_iter(0..30));
        });
    }
}

#[test]
fn a_mirror_whose_records_were_all_deleted_wins_the_election_against_an_outdated_replica() {
    for loses_adoption in [false, true] {
        play(&[], async move |old, new| {
            // Batches of epoch 0 would hide the difference from a log without batches.
            old.restart(&old.nodes[1..]).await;
            old.write(10..15).await;
            new.check_equal(old).await;
            let backup = match loses_adoption {
                true => new.back_up_without_links().await,
                false => new.back_up().await,
            };
            new.stop_idle_leader("t").await;
            old.write(15..30).await;
            new.world.sleep(10 * SECOND).await;
            old.admin.delete_records("t", 0, None).await.unwrap();
            new.world.sleep(35 * SECOND).await;
            assert_eq!(new.offsets().await, 30..30);
            new.recover(2, backup, false).await;
            assert_eq!(new.offsets().await, 30..30);
        });
    }
}

#[test]
fn an_emptied_follower_of_a_promoted_mirror_wins_the_election_against_an_outdated_one() {
    play(&[], async |_, new| {
        new.promote(true).await;
        new.set("min.insync.replicas", "1").await;
        new.write(10..15).await;
        let (backup, leader) = (new.back_up().await, new.leader_of("t").await);
        let followers = Vec::from_iter(new.nodes[1..].iter().copied().filter(|it| *it != leader));
        new.kill(&followers);
        new.world.sleep(10 * SECOND).await;
        new.write(15..30).await;
        new.restart(&[leader]).await;
        new.restart(&followers[..1]).await;
        new.admin.delete_records("t", 0, None).await.unwrap();
        new.lose_disk_of_leader("t").await;
        new.recover(2, backup, false).await;
        assert_eq!(new.offsets().await, 30..30);
    });
}

#[test]
fn records_that_were_committed_in_an_epoch_without_records_survive_a_recovery() {
    for loses_promotion in [false, true] {
        play(&[], async move |_, new| {
            let mut backup = new.back_up().await;
            new.promote(true).await;
            new.set("min.insync.replicas", "2").await;
            if !loses_promotion {
                backup = new.back_up().await;
            }
            let a = new.leader_of("t").await;
            let others = Vec::from_iter(new.nodes[1..].iter().copied().filter(|it| *it != a));
            let (b, c) = (others[0], others[1]);
            for follower in [c, b] {
                new.kill(&[follower]);
                new.world.sleep(10 * SECOND).await;
            }
            new.write_to_leader(10..30).await;
            new.kill(&[a]);
            new.restart(&[b]).await;
            assert_eq!(new.leader_of("t").await, b);
            new.write_to_leader(90..92).await;
            new.kill(&[b]);
            new.restart(&[a, c]).await;
            assert_eq!(new.read("t").await, Vec::from_iter(0..30));
            new.lose_disk_of_leader("t").await;
            new.recover(2, backup, false).await;
            assert_eq!(new.read("t").await, Vec::from_iter(0..30));
        });
    }
}

#[test]
fn a_deletion_from_before_a_recovery_does_not_apply_to_the_records_of_a_later_resync() {
    play(&[], async |old, new| {
        new.promote(true).await;
        new.set("retention.ms", "-1").await;
        old.kill(&old.nodes[3..]);
        old.world.sleep(10 * SECOND).await;
        old.admin.delete_records("t", 0, Some(8)).await.unwrap();
        old.recover(1, old.back_up().await, false).await;
        new.write(10..15).await;
        old.link_to(new).await;
        old.until("a stop", |it| it.state == PartitionState::Incomplete).await;
        old.alter(LinkAction::Resync(vec!["t".into()])).await;
        old.check_equal(new).await;
        old.promote(true).await;
        assert_eq!(old.read("t").await, Vec::from_iter(0..15));
    });
}

#[test]
fn a_tiered_mirror_that_lost_its_disks_continues_above_the_epochs_of_a_recovered_source() {
    let sim = Sim::new(1);
    let played = sim.clone().run(|world| async move {
        let new = Site::with_store(&sim, &world, 2, Some(SimObjects::default()));
        let (old, new) = zip(Site::start(&sim, &world, 1), new).await;
        create_topic(&old.cluster, "t", 1, &[("segment.ms", "500")]).await;
        old.write(0..5).await;
        new.link_to(&old).await;
        new.until_caught_up().await;
        new.set("remote.storage.enable", "true").await;
        world.sleep(15 * SECOND).await;
        let backup = new.back_up().await;
        for values in [5..10, 10..15] {
            old.recover(1, old.back_up().await, false).await;
            old.write(values).await;
            world.sleep(15 * SECOND).await;
        }
        let used = new.admin.link(NAME, &[]).await.unwrap().topics[0].partitions[0].leader_epoch;
        new.recover(2, backup, true).await;
        new.until("a higher epoch", |it| it.end_offset == 15 && it.leader_epoch > used).await;
        new.promote(true).await;
        new.write(15..20).await;
        assert_eq!(new.read("t").await, Vec::from_iter(0..20));
    });
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}

impl Site {
    /// Writes with `acks=1`, which also works below the minimum ISR.
    async fn write_to_leader(&self, values: Range<u64>) {
        let config = ProducerConfig { acks: Acks::Leader, idempotent: false, ..Default::default() };
        let producer = Producer::new(&self.cluster, config).unwrap();
        for value in values.map(u64::to_be_bytes) {
            let record = Record { value: Some(&value), ..Record::to("t").partition(0) };
            producer.send(record).await.unwrap().await.unwrap();
        }
        self.world.sleep(SECOND).await;
    }

    async fn offsets(&self) -> Range<i64> {
        let offset = async |query| {
            let list = async || self.admin.list_offset("t", 0, query).await;
            eventually(&self.world, "an offset", list).await.offset.unwrap()
        };
        offset(OffsetQuery::Earliest).await..offset(OffsetQuery::Latest).await
    }
}

#[test]
fn copied_offsets_expire_a_whole_retention_time_after_a_recovery_that_lost_their_mirror() {
    play(&[], async |old, new| {
        old.commit("group", 3).await;
        old.world.sleep(15 * SECOND).await;
        let backup = new.back_up_without_links().await;
        old.kill(&old.nodes);
        old.world.sleep(320 * SECOND).await;
        new.recover(2, backup, false).await;
        new.world.sleep(240 * SECOND).await;
        assert_eq!(new.committed("group").await, 3);
        new.world.sleep(130 * SECOND).await;
        let groups = new.admin.list_groups().await.unwrap();
        assert!(groups.is_empty(), "{groups:?}");
    });
}

#[test]
fn after_a_quorum_recovery_no_mirror_is_compacted_with_configs_that_its_source_cannot_confirm() {
    for is_recreated in [false, true] {
        play(&COMPACTED[..2], async move |old, new| {
            let backup = new.back_up().await;
            old.set("cleanup.policy", "delete").await;
            old.write(10..30).await;
            old.world.sleep(35 * SECOND).await;
            old.admin.delete_topic("t").await.unwrap();
            if is_recreated {
                create_topic(&old.cluster, "t", 1, &[]).await;
            }
            new.recover(2, backup, false).await;
            let resume = LinkSettings { paused: Some(false), ..Default::default() };
            let error = new.admin.alter_link(NAME, LinkAction::Alter(Box::new(resume))).await;
            assert!(error.unwrap_err().to_string().contains("such as 't'"));
            new.set("cleanup.policy", "delete").await;
            new.set_paused(false).await;
            new.world.sleep(90 * SECOND).await;
            assert_eq!(new.read("t").await, Vec::from_iter(0..30));
        });
    }
}

#[test]
fn applying_a_missed_resync_does_not_make_a_replica_with_an_uncommitted_record_win_the_election() {
    play(&[], async |old, new| {
        let promote = async || {
            new.promote(true).await;
            new.alter(LinkAction::Delete).await;
        };
        promote().await;
        let outdated = new.leader_of("t").await;
        let others = Vec::from_iter(new.nodes[1..].iter().copied().filter(|it| *it != outdated));
        new.kill(&others);
        new.write_to_leader(90..91).await;
        new.kill(&[outdated]);
        new.restart(&others).await;
        new.link_to(old).await;
        old.write(10..15).await;
        new.until_caught_up().await;
        promote().await;
        new.write(91..92).await;
        old.write(15..20).await;
        new.link_to(old).await;
        new.until("a stop", |it| it.state == PartitionState::Diverged).await;
        new.alter(LinkAction::Resync(vec!["t".into()])).await;
        new.until_caught_up().await;
        new.recover(2, new.back_up_from(others[0]).await, false).await;
        assert_eq!(new.read("t").await, Vec::from_iter(0..20));
    });
}
