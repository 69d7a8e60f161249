//! Tests how disk states move leadership, and how deleted topics are restored and purged.

use metadata::Changes;
use metadata::record::DiskState::{self, Failed, Full, Healthy, Low, Stalled};
use protocol::formats::DISK_STATES;

use super::*;

const RETENTION_MS: i64 = 6 * 3_600_000;

impl Cluster {
    /// Three brokers, and the topic `t` with one partition on all of them.
    fn with_disk_states() -> Self {
        let mut cluster = Self::with(3, &[1, 2, 3], "2");
        cluster.run(Command::SetFeature(FORMATS.into(), DISK_STATES));
        cluster
    }

    fn report(&mut self, id: i32, state: DiskState) {
        let epoch = self.image.broker(broker(id)).unwrap().epoch;
        self.run(Command::ReportDiskState { broker: broker(id), epoch, state });
    }

    fn delete_at(&mut self, name: &str, now_ms: i64) -> TopicId {
        let id = self.image.topic_id(name).unwrap();
        let command = Command::DeleteTopics(vec![DeleteTopic { name: None, id }]);
        let decision = self.controller.step_at(now_ms, command, &self.image, 0);
        self.image.apply_all(&decision.records).unwrap();
        id
    }

    fn restore(&mut self, id: TopicId, name: &str) -> Result<(), ErrorCode> {
        match self.run(Command::RestoreTopic(id, name.into())) {
            Reply::RestoredTopic(result) => result.map_err(|it| it.code),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn broker_resigns_only_where_a_writable_replica_can_take_over() {
    let mut cluster = Cluster::with_disk_states();
    let steps = [
        (1, Low, "1@0 [1 2 3] ()"),
        (1, Full, "2@1 [2 3] ()"),
        (2, Failed, "3@2 [3] (2)"),
        (3, Full, "3@2 [3] (2)"),
    ];
    for (id, state, expected) in steps {
        cluster.report(id, state);
        assert_eq!(cluster.summary(), expected, "{id} is {state}");
    }
    cluster.report(1, Healthy);
    cluster.alter_isr(cluster.request(&[3, 1])).unwrap();
    assert_eq!(cluster.summary(), "1@3 [1] (2 3)");

    let join = cluster.request(&[1, 3]);
    cluster.alter_isr(join.clone()).unwrap();
    assert_eq!(cluster.summary(), "1@3 [1] (2 3)", "a replica with a full disk does not join");
    cluster.report(3, Healthy);
    assert_eq!(expect_error(cluster.alter_isr(join)).0, ErrorCode::InvalidUpdateVersion);
}

#[test]
fn stalled_replicas_do_not_shrink_the_isr_below_its_minimum() {
    let mut cluster = Cluster::with_disk_states();
    for (id, expected) in [(1, "2@1 [2 3] ()"), (2, "3@2 [2 3] ()"), (3, "3@2 [2 3] ()")] {
        cluster.report(id, Stalled);
        assert_eq!(cluster.summary(), expected);
    }
}

#[test]
fn new_replicas_avoid_troubled_disks_where_there_is_a_choice() {
    let mut cluster = Cluster::with_disk_states();
    cluster.report(2, Low);
    cluster.report(3, Full);
    for (factor, allowed) in [(1, 1), (2, 2), (3, 3)] {
        let id = cluster.create(named(&format!("r{factor}"), 6, factor)).unwrap().id;
        for partition in &cluster.image.topic(id).unwrap().partitions {
            assert!(partition.replicas.iter().all(|it| it.get() <= allowed), "{partition:?}");
            assert!(!partition.in_sync.contains(&broker(3)), "{partition:?}");
        }
    }
}

#[test]
fn older_format_level_gets_no_new_records() {
    let mut cluster = Cluster::with(3, &[1, 2, 3], "2");
    cluster.report(1, Full);
    assert_eq!(cluster.image.disk_state(broker(1)), Healthy);
    let id = cluster.delete_at("t", 0);
    assert_eq!(cluster.restore(id, "t"), Err(ErrorCode::UnknownTopicId));
}

#[test]
fn replica_that_lost_its_log_is_not_elected_after_a_restore() {
    let mut cluster = Cluster::with_disk_states();
    let id = cluster.delete_at("t", 0);
    cluster.register(registration(1), Lost::Everything).unwrap();
    cluster.set(1, BrokerState::Serving);
    cluster.restore(id, "t").unwrap();
    assert_eq!(cluster.summary(), "2@2 [2 3] ()");
}

#[test]
fn deleted_topic_and_its_successor_survive_a_snapshot() {
    let mut cluster = Cluster::with_disk_states();
    let id = cluster.delete_at("t", 7);
    cluster.create(named("t", 2, 1)).unwrap();
    cluster.report(1, Stalled);
    let records = cluster.image.snapshot();
    let records: Vec<_> =
        records.iter().map(|it| Record::decode(&it.to_bytes()).unwrap()).collect();
    assert_eq!(Image::restore(cluster.image.version(), &records).unwrap(), cluster.image);
    assert_eq!(cluster.restore(id, "t"), Err(ErrorCode::TopicAlreadyExists));

    let before = cluster.image.clone();
    cluster.run(Command::PurgeTopics(vec![id, before.topic_id("t").unwrap()]));
    let changes = Changes::between(&before, &cluster.image);
    assert_eq!(changes.purged.iter().map(|it| it.id).collect::<Vec<_>>(), [id]);
    assert!(changes.deleted.is_empty(), "an existing topic is never purged");
}

#[test]
fn restored_topic_keeps_its_eligible_replicas_although_the_minimum_was_lowered() {
    let mut cluster = Cluster::of(3);
    cluster.run(Command::SetFeature(FORMATS.into(), DISK_STATES));
    let set_min = |cluster: &mut Cluster, min| {
        let operation = (OperationKind::Set, "min.insync.replicas", Some(min));
        cluster.alter(ConfigTarget::Broker(String::new()), &[operation]).unwrap();
    };
    set_min(&mut cluster, "2");
    cluster.create(manually_assigned("t", &[(0, &[1, 3, 2])])).unwrap();
    for id in [3, 2] {
        cluster.set(id, BrokerState::Fenced);
        cluster.set(id, BrokerState::Serving);
    }
    assert_eq!(cluster.summary(), "1@0 [1] (2)");
    let id = cluster.delete_at("t", 10);
    set_min(&mut cluster, "1");
    cluster.set(1, BrokerState::Fenced);
    cluster.restore(id, "t").unwrap();
    assert_eq!(cluster.summary(), "2@1 [2] ()");
}

#[test]
fn a_full_disk_purges_no_topic_that_lost_metadata_may_have_restored() {
    let mut cluster = Cluster::with_disk_states();
    let id = cluster.delete_at("t", 10);
    let (version, records) = metadata::recovery::first_image(&cluster.image, 1, &[]).unwrap();
    cluster.image = Image::restore(version, &records).unwrap();
    cluster.join(1);
    for state in [Low, Full] {
        cluster.report(1, state);
        assert_eq!(cluster.image.disk_state(broker(1)), state);
        assert_eq!(topics_to_purge(&cluster.image, 40), []);
    }
    assert_eq!(topics_to_purge(&cluster.image, i64::MAX), [id]);
}

#[test]
fn topics_are_purged_when_they_expire_or_their_space_is_needed() {
    let mut cluster = Cluster::with_disk_states();
    for (name, replica) in [("u", 1), ("elsewhere", 2), ("late", 1)] {
        cluster.create(manually_assigned(name, &[(0, &[replica])])).unwrap();
    }
    let (oldest, newer) = (cluster.delete_at("t", 10), cluster.delete_at("u", 20));
    cluster.delete_at("elsewhere", 30);
    assert_eq!(topics_to_purge(&cluster.image, RETENTION_MS + 9), []);
    assert_eq!(topics_to_purge(&cluster.image, RETENTION_MS + 10), [oldest]);
    cluster.report(1, Low);
    assert_eq!(topics_to_purge(&cluster.image, 40), [oldest]);
    cluster.report(1, Full);
    assert_eq!(topics_to_purge(&cluster.image, 40), [oldest.min(newer), oldest.max(newer)]);
    let late = cluster.delete_at("late", 50);
    assert!(!cluster.image.keeps_logs_of(late));
}

#[test]
fn oldest_deleted_topic_is_purged_at_the_partition_limit() {
    let mut cluster = Cluster::with_disk_states();
    let oldest = cluster.delete_at("t", 1);
    cluster.create(named("wide", 10_000, 1)).unwrap();
    let wide = cluster.delete_at("wide", 2);
    assert!(cluster.image.keeps_logs_of(wide) && !cluster.image.keeps_logs_of(oldest));
}

impl Cluster {
    /// Reports the offsets that a replica of the first partition has, as its broker would.
    fn report_log(&mut self, broker: BrokerId, epoch: i32, offsets: std::ops::Range<i64>) {
        let leader_epoch = protocol::LeaderEpoch::new(epoch).unwrap();
        let report = LogEnd {
            partition: self.first().0,
            broker,
            broker_epoch: self.image.broker(broker).unwrap().epoch,
            leader_epoch,
            begun_epoch: leader_epoch,
            last_epoch: leader_epoch,
            tail_start: 0,
            start: offsets.start,
            end: offsets.end,
            is_intact: true,
        };
        self.controller.leaderless_logs.merge(&self.image, broker, &[report]);
        self.run(Command::ReportLogEnds { broker, logs: Vec::new() });
    }
}

#[test]
fn unclean_election_waits_for_all_running_replicas() {
    // Broker 1 is empty, or has missed a DeleteRecords.
    for (first, is_manual) in [(0..0, true), (0..0, false), (0..100, true), (0..100, false)] {
        let mut cluster = Cluster::with(3, &[1, 2, 3], "1");
        cluster.run(Command::SetFeature(FORMATS.into(), protocol::formats::AWAITED_LOG_ENDS));
        let enabled = (!is_manual).to_string();
        let set = [(OperationKind::Set, "unclean.leader.election.enable", Some(&*enabled))];
        cluster.alter(topic("t"), &set).unwrap();
        (1..=2).for_each(|id| cluster.set(id, BrokerState::Fenced));
        (1..=2).for_each(|id| cluster.set(id, BrokerState::Serving));
        cluster.set(3, BrokerState::Fenced);
        cluster.report_log(broker(1), 0, first);
        let (code, message) = expect_error(cluster.elect(Election::Unclean));
        assert!(
            code == ErrorCode::ReplicaNotAvailable && message.starts_with("Broker 2"),
            "{message}"
        );
        cluster.report_log(broker(2), 0, 50..100);
        assert_eq!(cluster.elect(Election::Unclean).is_ok(), is_manual);
        assert_eq!(cluster.first().1.leader, Some(broker(2)));
    }
}

#[test]
fn unclean_election_takes_the_most_complete_log() {
    // The epoch and end that brokers 1 and 2 report, whether 2 has restarted since, and the winner.
    let cases = [
        ([None, None], false, 1),
        ([Some((0, 0)), Some((0, 10))], false, 2),
        ([Some((0, 100)), Some((0, 10))], false, 1),
        ([Some((0, 100)), Some((1, 10))], false, 2),
        ([Some((0, 10)), Some((0, 10))], false, 1),
        ([Some((0, 0)), None], false, 2),
        ([None, Some((0, 10))], false, 1),
        ([Some((0, 5)), Some((0, 10))], true, 1),
    ];
    for ((logs, has_restarted, winner), is_manual) in
        cases.into_iter().flat_map(|it| [(it, true), (it, false)])
    {
        let mut cluster = Cluster::with(3, &[1, 2, 3], "1");
        (1..=3).for_each(|id| cluster.set(id, BrokerState::Fenced));
        (1..=2).for_each(|id| cluster.set(id, BrokerState::Serving));
        for (id, log) in (1..).map(broker).zip(logs) {
            let Some((epoch, end)) = log else { continue };
            cluster.report_log(id, epoch, 0..end);
        }
        if has_restarted {
            cluster.join(2);
        }
        if is_manual {
            cluster.elect(Election::Unclean).unwrap();
        } else {
            let set = [(OperationKind::Set, "unclean.leader.election.enable", Some("true"))];
            cluster.alter(topic("t"), &set).unwrap();
        }
        assert_eq!(cluster.first().1.leader, Some(broker(winner)), "{logs:?} {is_manual}");
    }
}
