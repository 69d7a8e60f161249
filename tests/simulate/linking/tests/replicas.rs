//! Mirrors whose leader changes.

use client::{CommittedRead, LogPosition};
use runtime::sim::{Latency, LinkFaults};

use super::*;
use crate::absence::epoch_ends::epoch_errors;

#[test]
fn an_empty_replica_that_is_elected_uncleanly_does_not_copy_past_a_removed_tombstone() {
    for is_overtaken in [false, true] {
        play(COMPACTED, async move |old, new| {
            new.set("min.insync.replicas", "1").await;
            new.set("unclean.leader.election.enable", "true").await;
            new.kill(&new.nodes[1..]);
            new.machines.sim.replace_disk(new.nodes[1].machine(), 1);
            old.put(3, None).await;
            for value in 0..70 {
                old.write(value * 10..value * 10 + 1).await;
                old.world.sleep(SECOND).await;
            }
            if is_overtaken {
                old.set("cleanup.policy", "compact,delete").await;
                old.admin.delete_records("t", 0, Some(1)).await.unwrap();
            }
            new.restart(&new.nodes[1..2]).await;
            new.until("a stop", |it| it.state == PartitionState::Stale).await;
        });
    }
}

#[test]
fn an_empty_leader_of_an_adopted_topic_copies_only_after_a_resync_also_if_replicas_were_moved() {
    for is_overtaken in [false, true] {
        play(COMPACTED, async move |old, new| {
            new.promote(true).await;
            new.alter(LinkAction::Delete).await;
            zip(
                old.set("cleanup.policy", "compact,delete"),
                new.set("cleanup.policy", "compact,delete"),
            )
            .await;
            new.set("unclean.leader.election.enable", "true").await;
            new.kill(&new.nodes[1..]);
            new.machines.sim.replace_disk(new.nodes[1].machine(), 1);
            old.put(3, None).await;
            for value in 0..70 {
                old.write(value * 10..value * 10 + 1).await;
                old.world.sleep(SECOND).await;
            }
            if is_overtaken {
                old.admin.delete_records("t", 0, Some(1)).await.unwrap();
            }
            new.restart(&new.nodes[1..2]).await;
            new.link_to(old).await;
            new.until("a stop", |it| it.state == PartitionState::Stale).await;
            let replicas =
                new.admin.describe_topic("t").await.unwrap().partitions[0].replicas.clone();
            for replicas in [vec![new.leader().await], replicas] {
                new.admin.reassign(&[(("t".into(), 0), Some(replicas))]).await.unwrap();
                new.world.sleep(40 * SECOND).await;
            }
            new.restart(&new.nodes[2..]).await;
            new.until("the same stop", |it| it.state == PartitionState::Stale).await;
            new.alter(LinkAction::Resync(vec!["t".into()])).await;
            if !is_overtaken {
                new.check_equal(old).await;
            }
        });
    }
}

#[test]
fn an_epoch_that_a_tiered_mirror_continues_does_not_keep_its_earlier_end_offset() {
    let sim = Sim::new(1);
    let played = sim.clone().run(|world| async move {
        let new = Site::with_store(&sim, &world, 2, Some(SimObjects::default()));
        let (old, new) = zip(Site::start(&sim, &world, 1), new).await;
        create_topic(&old.cluster, "t", 1, &[("segment.ms", "500")]).await;
        old.write(0..5).await;
        new.link_to(&old).await;
        new.until_caught_up().await;
        new.set("remote.storage.enable", "true").await;
        new.set("local.retention.ms", "500").await;
        world.sleep(15 * SECOND).await;
        new.restart(&new.nodes[1..]).await;
        let diverges = async |offset| {
            let topic = new.admin.describe_topic("t").await.unwrap();
            let position = [(0, LogPosition { offset, epoch: 0 })];
            let read = new.admin.read_committed(&topic, &position, 2_000).await.unwrap();
            matches!(read[0], CommittedRead::Diverged(_))
        };
        assert!(!diverges(5).await);
        old.write(5..10).await;
        old.restart(&old.nodes[1..]).await;
        old.write(10..12).await;
        world.sleep(15 * SECOND).await;
        assert!(!diverges(8).await);
        assert!(diverges(11).await);
    });
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}

#[test]
fn a_tiered_mirror_expires_nothing_once_its_source_is_compacted() {
    for has_uploads in [true, false] {
        let sim = Sim::new(1);
        let played = sim.clone().run(|world| async move {
            let new = Site::with_store(&sim, &world, 2, Some(SimObjects::default()));
            let (old, new) = zip(Site::start(&sim, &world, 1), new).await;
            create_topic(&old.cluster, "t", 1, &[("segment.ms", "500"), ("retention.ms", "60000")])
                .await;
            new.link_to(&old).await;
            new.until_caught_up().await;
            new.set("remote.storage.enable", "true").await;
            if !has_uploads {
                new.set("local.retention.ms", "60000").await;
                new.set("remote.log.copy.disable", "true").await;
            }
            old.set("cleanup.policy", "compact").await;
            old.write(0..5).await;
            world.sleep(90 * SECOND).await;
            new.promote(true).await;
            world.sleep(30 * SECOND).await;
            assert_eq!(new.read("t").await, Vec::from_iter(0..5));
        });
        played.unwrap_or_else(|stuck| panic!("{stuck}"));
    }
}

#[test]
fn a_mirror_that_cannot_create_a_partition_still_copies_its_retention() {
    play(&[("retention.ms", "3600000")], async |old, new| {
        new.kill(&new.nodes[2..]);
        old.world.sleep(8 * SECOND).await;
        old.admin.create_partitions("t", 2).await.unwrap();
        old.set("retention.ms", "-1").await;
        old.world.sleep(20 * SECOND).await;
        assert_eq!(new.admin.describe_topic("t").await.unwrap().partitions.len(), 1);
        let configs = new.admin.describe_configs("t").await.unwrap();
        let retention = configs.iter().find(|it| it.name == "retention.ms").unwrap();
        assert_eq!(retention.value.as_deref(), Some("-1"));
    });
}

#[test]
fn a_leader_that_may_have_been_replaced_does_not_report_where_the_copied_epoch_ends() {
    play(&[], async |_, new| {
        let leader = new.leader().await;
        let connection = RawConnection::open(&new.cluster, leader).await.unwrap();
        assert_eq!(epoch_errors(&connection, "t", &[0]).await, [ErrorCode::None]);
        let own = new.admin.describe_topic("t").await.unwrap().partitions[0].leader_epoch;
        // A newly elected leader would keep copying from the source and extend the same epoch.
        let (net, leader) = (new.machines.sim.net(), ClusterNode::broker(leader).machine());
        for other in new.nodes.iter().map(|it| it.machine()).filter(|it| *it != leader) {
            net.set_cut(leader, other, true);
            net.set_cut(other, leader, true);
        }
        let errors = epoch_errors(&connection, "t", &[0, own]).await;
        assert_eq!(errors, [ErrorCode::NotLeaderOrFollower; 2]);
    });
}

#[test]
fn a_replaced_leader_that_reaches_its_former_followers_does_not_report_the_copied_epoch_end() {
    play(&[], async |_, new| {
        let leader = new.leader().await;
        let connection = RawConnection::open(&new.cluster, leader).await.unwrap();
        let (net, machine) = (new.machines.sim.net(), ClusterNode::broker(leader).machine());
        net.set_cut(machine, new.nodes[0].machine(), true);
        net.set_cut(new.nodes[0].machine(), machine, true);
        eventually(&new.world, "another leader", async || {
            let topic = new.admin.describe_topic("t").await.ok();
            topic.and_then(|it| it.partitions[0].leader).filter(|it| *it != leader).ok_or("none")
        })
        .await;
        assert_eq!(epoch_errors(&connection, "t", &[0]).await, [ErrorCode::NotLeaderOrFollower]);
    });
}

#[test]
fn a_leader_reports_where_the_copied_epoch_ends_while_the_coordinators_are_down() {
    play(&[], async |_, new| {
        let connection = RawConnection::open(&new.cluster, new.leader().await).await.unwrap();
        new.machines.sim.end_process(new.nodes[0].machine());
        for _ in 0..3 {
            assert_eq!(epoch_errors(&connection, "t", &[0; 20]).await, [ErrorCode::None; 20]);
            new.world.sleep(5 * SECOND).await;
        }
    });
}

#[test]
fn followers_cannot_confirm_where_the_copied_epoch_ends_if_elections_may_be_unclean() {
    play(&[], async |_, new| {
        new.set("unclean.leader.election.enable", "true").await;
        let connection = RawConnection::open(&new.cluster, new.leader().await).await.unwrap();
        assert_eq!(epoch_errors(&connection, "t", &[0]).await, [ErrorCode::None]);
        new.machines.sim.end_process(new.nodes[0].machine());
        assert_eq!(epoch_errors(&connection, "t", &[0]).await, [ErrorCode::NotLeaderOrFollower]);
    });
}

#[test]
fn a_mirror_that_seems_complete_reports_no_epoch_end_during_its_promotion() {
    play(&[], async |_, new| {
        let connection = RawConnection::open(&new.cluster, new.leader().await).await.unwrap();
        for (action, expected) in [
            (LinkAction::BeginPromotion(Vec::new()), ErrorCode::LeaderNotAvailable),
            (LinkAction::CancelPromotion(Vec::new()), ErrorCode::None),
        ] {
            new.admin.alter_link(NAME, action).await.unwrap();
            new.world.sleep(SECOND).await;
            assert_eq!(epoch_errors(&connection, "t", &[0]).await, [expected]);
        }
    });
}

#[test]
fn clients_may_not_move_while_a_listed_broker_lacks_the_promotion() {
    play(&[], async |_, new| {
        let options = PromotionOptions {
            topics: Vec::new(),
            force: false,
            quiet_period: 60 * SECOND,
            timeout: 5 * SECOND,
        };
        let (net, mut delayed_announcements) = (new.machines.sim.net(), 0);
        // The broker that forwards the command always has the new metadata, and the client chooses
        // that broker. Delay each broker's metadata in turn, so that some round delays another.
        for slow in &new.nodes[1..] {
            let delay = Latency { min: SECOND / 2, jitter: Duration::ZERO };
            let faults = LinkFaults { delay, ..LinkFaults::default() };
            net.set_link(new.nodes[0].machine(), slow.machine(), faults);
            let mut events = Vec::new();
            let promotion = new.admin.promote(NAME, &options, |it| events.push(format!("{it:?}")));
            promotion.await.unwrap_err();
            events.dedup();
            let (before, after) = events.split_at(usize::from(events[0].contains("not received")));
            assert_eq!(after[0], "ClientsMayMove", "{events:?}");
            assert!(after[1..].iter().all(|it| it.starts_with("Waiting")), "{events:?}");
            delayed_announcements += before.len();
            net.heal();
            new.alter(LinkAction::CancelPromotion(Vec::new())).await;
            new.world.sleep(SECOND).await;
        }
        assert!(delayed_announcements > 0);
    });
}

#[test]
fn clients_may_not_move_while_a_fenced_broker_has_the_only_replica() {
    play(&[], async |_, new| {
        new.admin.reassign(&[(("t".to_owned(), 0), Some(vec![4]))]).await.unwrap();
        new.world.sleep(5 * SECOND).await;
        let (net, fenced) = (new.machines.sim.net(), ClusterNode::broker(4).machine());
        net.set_cut(new.nodes[0].machine(), fenced, true);
        net.set_cut(fenced, new.nodes[0].machine(), true);
        new.world.sleep(15 * SECOND).await;
        let bootstrap = ClusterNode::broker(5).address(KAFKA).to_string();
        let admin = Admin::new(&connect_to(&new.world, ClusterConfig::kafka(&bootstrap)).await);
        admin.alter_link(NAME, LinkAction::BeginPromotion(Vec::new())).await.unwrap();
        new.world.sleep(SECOND).await;
        let options = PromotionOptions {
            topics: Vec::new(),
            force: false,
            quiet_period: SECOND,
            timeout: 5 * SECOND,
        };
        let on_progress = |progress: PromotionProgress<'_>| {
            assert_eq!(progress, PromotionProgress::Waiting("t:0: it is offline"));
        };
        let error = admin.promote(NAME, &options, on_progress).await.unwrap_err().to_string();
        assert!(error.contains("t:0: it is offline"), "{error}");
    });
}
