//! The first elections after a quorum recovery, and the log's description of leader changes.

use metadata::events::{administrative_events, partition_events};
use metadata::recovery::{first_image, generation, next_generation};
use metadata::remote::{RestoredPartition, RestoredTopic, TieringCommand};
use protocol::{LeaderEpoch, PartitionIndex};

use super::*;

/// Three brokers that have restarted after a recovery, and a partition that allows unclean
/// elections.
fn recovered(lost: &[BrokerId]) -> (Cluster, TopicPartition) {
    let mut cluster = Cluster::of(3);
    let configs = vec![("unclean.leader.election.enable".to_owned(), Some("true".to_owned()))];
    let created =
        cluster.create(NewTopic { configs, ..manually_assigned("t", &[(0, &[1, 2, 3])]) });
    let id = TopicPartition { topic: created.unwrap().id, index: PartitionIndex::new(0).unwrap() };
    let (version, records) = first_image(&cluster.image, 7, lost).unwrap();
    cluster.image = Image::restore(version, &records).unwrap();
    for id in (1..=3).filter(|id| !lost.contains(&broker(*id))) {
        cluster.join(id);
    }
    (cluster, id)
}

/// Reports (broker, leader epoch, log end offset), and returns the partition's leader and epoch.
fn report(
    cluster: &mut Cluster,
    id: TopicPartition,
    ends: &[(i32, i32, i64)],
) -> Option<(i32, i32)> {
    let ends = ends.iter().map(|&(number, epoch, end)| (number, [epoch; 3], end));
    report_begun(cluster, id, &Vec::from_iter(ends))
}

/// Like [`report`], but each replica has three epochs. In order, they are the fields
/// `leader_epoch`, `begun_epoch` and `last_epoch` of its [`LogEnd`].
fn report_begun(
    cluster: &mut Cluster,
    id: TopicPartition,
    ends: &[(i32, [i32; 3], i64)],
) -> Option<(i32, i32)> {
    let logs = ends.iter().map(|&(number, [epoch, begun, last], end)| LogEnd {
        partition: id,
        broker: broker(number.abs()),
        // A negative number stands for a report from before the broker's last restart.
        broker_epoch: cluster.image.broker(broker(number.abs())).unwrap().epoch
            + i64::from(number.min(0)),
        leader_epoch: LeaderEpoch::new(epoch).unwrap(),
        begun_epoch: LeaderEpoch::new(begun).unwrap(),
        last_epoch: LeaderEpoch::new(last).unwrap(),
        tail_start: end.min(10),
        end,
        is_intact: true,
        // Broker 3 has deleted its first record.
        start: i64::from(number == 3),
    });
    cluster.run(Command::ReportLogEnds { broker: broker(1), logs: logs.collect() });
    let partition = cluster.image.partition(id.topic, id.index).unwrap();
    partition.leader.map(|leader| (leader.get(), partition.leader_epoch.get()))
}

#[test]
fn a_partition_is_added_only_after_the_first_elections_and_repeats_no_leader_epoch() {
    let (mut cluster, id) = recovered(&[]);
    for assignments in [None, Some(vec![vec![1, 2, 3]])] {
        assert_eq!(
            expect_error(cluster.grow("t", 2, assignments)).0,
            ErrorCode::LeaderNotAvailable
        );
    }
    let (_, epoch) = report(&mut cluster, id, &[(1, 0, 5), (2, 0, 5), (3, 0, 5)]).unwrap();
    cluster.set(2, BrokerState::Fenced);
    cluster.grow("t", 2, Some(vec![vec![1, 2, 3]])).unwrap();
    assert!(cluster.image.topic(id.topic).unwrap().partitions[1].leader_epoch.get() >= epoch);
}

#[test]
fn a_broker_that_has_been_down_since_a_recovery_gets_no_replica() {
    let mut cluster = Cluster::of(2);
    let (version, records) = first_image(&cluster.image, 7, &[]).unwrap();
    cluster.image = Image::restore(version, &records).unwrap();
    cluster.join(1);
    cluster.create(manually_assigned("t", &[(0, &[1, 2])])).unwrap_err();
    cluster.join(2);
    cluster.set(2, BrokerState::Fenced);
    cluster.create(manually_assigned("t", &[(0, &[1, 2])])).unwrap();
}

#[test]
fn the_longest_log_of_the_newest_epoch_leads_once_all_replicas_have_reported() {
    let (mut cluster, id) = recovered(&[]);
    assert_eq!(report(&mut cluster, id, &[(1, 0, 900), (2, 4, 70)]), None);
    assert_eq!(report(&mut cluster, id, &[(1, 0, 900), (2, 4, 70), (-3, 4, 80)]), None);
    let elected = report(&mut cluster, id, &[(1, 0, 900), (2, 4, 70), (3, 4, 80)]);
    assert_eq!(elected, Some((3, 3_000_001)));
    // A late report changes nothing.
    assert_eq!(report(&mut cluster, id, &[(1, 9, 1), (2, 4, 70), (3, 4, 80)]), elected);
}

#[test]
fn a_later_leader_that_has_lost_its_epoch_wins_only_with_newer_records() {
    for (ends, leader) in [
        // Broker 1 led a mirror in epoch 4 and copied nothing. Broker 2 led it in epoch 5 and
        // copied 100 records, whose batches have the source cluster's epoch 0.
        ([(1, [4, 4, 0], 7), (2, [0, 5, 0], 107), (3, [0, 0, 0], 107)], 2),
        // Broker 1 lost the records that broker 3 had replicated from it in epoch 4.
        ([(1, [4, 4, 0], 7), (2, [0, 0, 0], 7), (3, [0, 4, 0], 107)], 3),
        // The source cluster lost those 100 records and wrote others in its epoch 1. The
        // longest log, on broker 2, is outdated and must lose to a log with the new records.
        ([(1, [4, 4, 0], 7), (2, [0, 5, 0], 107), (3, [1, 6, 1], 15)], 3),
        ([(1, [1, 6, 1], 15), (2, [0, 5, 0], 107), (3, [1, 1, 1], 15)], 3),
        // Broker 2 led last, but its log was emptied and has not caught up. Broker 3 has
        // uncommitted records of an older epoch.
        ([(1, [4, 4, 0], 70), (2, [0, 5, 0], 7), (3, [2, 2, 2], 900)], 1),
        // Broker 1 began epoch 6, after broker 2's epoch 5, so the longer log is not preferred.
        ([(1, [4, 6, 0], 70), (2, [0, 5, 0], 107), (3, [0, 0, 0], 7)], 1),
        // Broker 1 has uncommitted records from offset 10 on. Broker 2 has copied others to those
        // offsets, unless its log was emptied and has not got that far.
        ([(1, [4, 4, 4], 70), (2, [0, 5, 0], 11), (3, [0, 0, 0], 7)], 2),
        ([(1, [4, 4, 4], 70), (2, [0, 5, 0], 10), (3, [0, 0, 0], 7)], 1),
    ] {
        let (mut cluster, id) = recovered(&[]);
        assert_eq!(report_begun(&mut cluster, id, &ends), Some((leader, 3_000_001)), "{ends:?}");
    }
}

#[test]
fn a_log_whose_records_were_all_deleted_wins_by_its_end_offset() {
    // The logs of brokers 1 and 2 are outdated. Broker 3 knows its epoch unless it is a mirror.
    for epoch in [0, 4] {
        let (mut cluster, id) = recovered(&[]);
        let log = |number, [leader_epoch, last_epoch]: [i32; 2], start, end| LogEnd {
            partition: id,
            broker: broker(number),
            broker_epoch: cluster.image.broker(broker(number)).unwrap().epoch,
            leader_epoch: LeaderEpoch::new(leader_epoch).unwrap(),
            begun_epoch: LeaderEpoch::new(4).unwrap(),
            last_epoch: LeaderEpoch::new(last_epoch).unwrap(),
            tail_start: start,
            start,
            end,
            is_intact: true,
        };
        let logs = vec![log(1, [4, 4], 0, 50), log(2, [4, 4], 0, 99), log(3, [epoch, 0], 100, 100)];
        cluster.run(Command::ReportLogEnds { broker: broker(1), logs });
        assert_eq!(cluster.image.partition(id.topic, id.index).unwrap().leader, Some(broker(3)));
    }
}

#[test]
fn a_lost_broker_is_not_awaited_and_the_epoch_exceeds_that_of_every_log() {
    let (mut cluster, id) = recovered(&[broker(1)]);
    let elected = report(&mut cluster, id, &[(2, 6_000_000, 5), (3, 6_000_000, 5)]);
    assert_eq!(elected, Some((3, 7_000_001)), "deleted records must not return");
}

#[test]
fn two_recoveries_from_one_backup_share_no_version_or_producer_id() {
    let mut cluster = Cluster::of(1);
    cluster.allocate(1);
    let (image, now_ms) = (cluster.image, 1_800_000_000_000);
    let [first, second] = [now_ms, now_ms + 60_000].map(|at| {
        let (version, records) = first_image(&image, next_generation(0, at), &[]).unwrap();
        Image::restore(version, &records).unwrap()
    });
    let newest = generation(second.version().get());
    assert!(newest > generation(first.version().get() + 1_000_000_000));
    assert!(second.next_producer_id() > first.next_producer_id() + 100_000_000);
    assert!(next_generation(newest, 0) > newest, "a clock that was set back");
}

#[test]
fn events_group_partitions_and_hide_secrets() {
    let mut cluster = Cluster::of(2);
    let assignments: [(i32, &[i32]); 3] = [(0, &[1, 2]), (1, &[1, 2]), (2, &[2, 1])];
    cluster.create(manually_assigned("t", &assignments)).unwrap();
    cluster.create(manually_assigned("single", &[(0, &[2])])).unwrap();
    let epoch = cluster.image.broker(broker(2)).unwrap().epoch;
    let fence = Command::SetBrokerState { broker: broker(2), epoch, state: BrokerState::Fenced };
    let records = cluster.controller.step(fence, &cluster.image, 0).records;
    let events = partition_events(&cluster.image, &records, |_| true).into_iter();
    let lines =
        events.map(|it| format!("{} | {} | {}", it.message, it.partitions.unwrap(), it.change));
    let expected = [
        "ISR shrank | 0-1 | ISR 1,2 -> 1",
        "leader changed | 2 | leader 2 -> 1; ISR 2,1 -> 1",
        "partitions are offline: no replica can lead | 0 | leader 2 -> none",
    ];
    let mut lines: Vec<_> = lines.collect();
    lines.sort();
    assert_eq!(lines, expected);

    let (resource, key) = (Resource::BrokerDefault, "ssl.key.password".to_owned());
    let secret = [Record::ConfigSet { resource, key, value: "secret".to_owned() }];
    let events = administrative_events(&cluster.image, &cluster.image, &secret);
    assert_eq!(events[0].change, "all brokers: ssl.key.password (unset) -> (hidden)");
}

#[test]
fn recovered_markers_precede_a_new_leader_epoch() {
    let (mut cluster, id) = recovered(&[]);
    let marker = metadata::record::DeferredMarker {
        partition: id,
        leader_epoch: LeaderEpoch::new(1_000_000_000).unwrap(),
        producer_id: 0,
        producer_epoch: 0,
        coordinator_epoch: 1,
        committed: true,
        bumps_epoch: false,
    };
    cluster.run(Command::RecoverMarkers(vec![marker]));
    let (leader, epoch) = report(&mut cluster, id, &[(1, 0, 1), (2, 0, 1), (3, 0, 1)]).unwrap();
    assert!(epoch > marker.leader_epoch.get());
    let late = metadata::record::DeferredMarker { producer_id: 1, ..marker };
    for _broker in 0..2 {
        cluster.run(Command::RecoverMarkers(vec![marker, late]));
        assert_eq!(report(&mut cluster, id, &[]), Some((leader, epoch + 1)));
    }
    assert_eq!(cluster.image.deferred_marker_count(), 2);
}

#[test]
fn emptied_log_loses_to_a_shorter_log_of_a_later_epoch() {
    let (mut cluster, id) = recovered(&[]);
    assert_eq!(report(&mut cluster, id, &[(1, 4, 0), (2, 4, 0), (3, 0, 1)]).unwrap().0, 1);
}

#[test]
fn unclean_election_does_not_bypass_the_reports() {
    let (mut cluster, _) = recovered(&[]);
    let (code, _) = expect_error(cluster.elect(Election::Unclean));
    assert_eq!(code, ErrorCode::EligibleLeadersNotAvailable);
}

#[test]
fn rolling_forward_raises_the_format_level_for_the_lost_configs() {
    let (mut cluster, id) = recovered(&[]);
    let configs = [("iceberg.enable".to_owned(), "true".to_owned())].into();
    let (name, partitions) = ("t".to_owned(), vec![RestoredPartition::default()]);
    let topic = RestoredTopic { id: id.topic, name, replication_factor: 3, configs, partitions };
    assert!(cluster.image.formats() < protocol::formats::ICEBERG);
    cluster.run(Command::Tiering(TieringCommand::RollForward(topic)));
    assert_eq!(cluster.image.formats(), protocol::formats::ICEBERG);
    assert!(cluster.image.topic(id.topic).unwrap().configs.contains_key("iceberg.enable"));
}
