//! Tests leader and ISR changes as brokers register, fail, shut down and are replaced.

use metadata::config::topic_key;
use metadata::remote::TieringCommand;
use metadata::remote::ownership::StoreClaim;
use protocol::{LeaderEpoch, PartitionIndex, formats};

use super::*;

impl Cluster {
    pub(super) fn register(
        &mut self,
        record: BrokerRecord,
        lost: Lost,
    ) -> Result<i64, CommandError> {
        match self.run(Command::RegisterBroker(Registration { broker: record, lost })) {
            Reply::Registered(result) => result,
            other => panic!("{other:?}"),
        }
    }

    /// Registers a broker with no lost data and unfences it.
    pub(super) fn join(&mut self, id: i32) {
        self.register(registration(id), Lost::Nothing).unwrap();
        self.set(id, BrokerState::Serving);
    }

    pub(super) fn set(&mut self, id: i32, state: BrokerState) {
        let epoch = self.image.broker(broker(id)).map_or(0, |it| it.epoch);
        let request = Command::SetBrokerState { broker: broker(id), epoch, state };
        assert_eq!(self.run(request), Reply::Noted);
    }

    pub(super) fn first(&self) -> (TopicPartition, &Partition) {
        let topic = self.image.topics().next().expect("a topic");
        let index = PartitionIndex::ZERO;
        (TopicPartition { topic: topic.id, index }, &topic.partitions[0])
    }

    /// Creates a cluster with one single-partition topic on `replicas`.
    pub(super) fn with(brokers: i32, replicas: &[i32], min: &str) -> Self {
        let mut cluster = Self::of(brokers);
        let mut topic = manually_assigned("t", &[(0, replicas)]);
        topic.configs = vec![("min.insync.replicas".into(), Some(min.into()))];
        cluster.create(topic).unwrap();
        cluster
    }

    /// Builds the leader's request to set the ISR to `members`, with the current epochs.
    pub(super) fn request(&self, members: &[i32]) -> AlterInSync {
        let (id, partition) = self.first();
        let leader = partition.leader.unwrap_or(broker(1));
        let epoch = |id: BrokerId| self.image.broker(id).map_or(-1, |it| it.epoch);
        let change = InSyncChange {
            partition: id,
            leader_epoch: partition.leader_epoch,
            partition_epoch: partition.partition_epoch,
            in_sync: members.iter().map(|id| (broker(*id), epoch(broker(*id)))).collect(),
        };
        AlterInSync { broker: leader, broker_epoch: epoch(leader), changes: vec![change] }
    }

    pub(super) fn alter_isr(&mut self, request: AlterInSync) -> Result<InSyncState, CommandError> {
        match self.run(Command::AlterInSync(request)) {
            Reply::InSync(mut results) => results.remove(0),
            other => panic!("{other:?}"),
        }
    }

    fn reassign(&mut self, target: Option<&[i32]>) -> Result<(), CommandError> {
        let target = target.map(|ids| ids.iter().copied().map(broker).collect());
        let request = Reassignment { partition: self.first().0, target };
        match self.run(Command::Reassign(vec![request])) {
            Reply::Reassigned(mut results) => results.remove(0),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn elect(&mut self, kind: Election) -> Result<(), CommandError> {
        let partitions = Some(vec![self.first().0]);
        match self.run(Command::Elect { partitions, kind }) {
            Reply::Elected(mut results) => results.remove(0).1,
            other => panic!("{other:?}"),
        }
    }

    /// Formats the first partition as `leader@epoch [ISR] (eligible)`.
    pub(super) fn summary(&self) -> String {
        let (_, partition) = self.first();
        let list =
            |ids: &[BrokerId]| ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        let leader = partition.leader.map_or("-".to_owned(), |id| id.to_string());
        let (epoch, in_sync) = (partition.leader_epoch, list(&partition.in_sync));
        format!("{leader}@{epoch} [{in_sync}] ({})", list(&partition.eligible))
    }
}

#[test]
fn failed_leader_is_replaced_and_returns_as_a_follower() {
    use BrokerState::{Fenced, Leaving, Serving};
    let mut cluster = Cluster::with(3, &[1, 2, 3], "2");
    let steps: [(i32, BrokerState, &str); 13] = [
        (1, Fenced, "2@1 [2 3] ()"),
        (1, Serving, "2@1 [2 3] ()"),
        // The ISR drops below the minimum, so a replica that leaves now has all committed records.
        (2, Fenced, "3@2 [3] (2)"),
        (3, Fenced, "-@3 [3] (2)"),
        // Broker 1 is alive but neither in sync nor eligible.
        (1, Fenced, "-@3 [3] (2)"),
        (1, Serving, "-@3 [3] (2)"),
        (2, Serving, "2@4 [2] (3)"),
        (3, Serving, "2@4 [2] (3)"),
        // No replica can take over, so the leader stays until it is fenced.
        (3, Leaving, "2@4 [2] (3)"),
        (2, Leaving, "2@4 [2] (3)"),
        (2, Fenced, "-@5 [2] (3)"),
        (3, Fenced, "-@5 [2] (3)"),
        (3, Serving, "3@6 [3] (2)"),
    ];
    assert_eq!(cluster.summary(), "1@0 [1 2 3] ()");
    for (step, (id, state, expected)) in steps.into_iter().enumerate() {
        cluster.set(id, state);
        assert_eq!(cluster.summary(), expected, "step {step}: {id} {state:?}");
    }
}

#[test]
fn replica_that_lost_records_leaves_the_isr_unless_it_is_the_last() {
    let mut cluster = Cluster::with(3, &[1, 2, 3], "2");
    let report = |cluster: &mut Cluster, id, epoch: i64| {
        let epoch = cluster.image.broker(broker(id)).unwrap().epoch + epoch;
        let logs = vec![cluster.first().0];
        let reply = cluster.run(Command::ReportLoss { broker: broker(id), epoch, logs });
        assert_eq!(reply, Reply::Noted);
        cluster.summary()
    };
    assert_eq!(report(&mut cluster, 1, -1), "1@0 [1 2 3] ()", "a stale broker epoch is ignored");
    assert_eq!(report(&mut cluster, 1, 0), "2@1 [2 3] ()");
    // The follower's progress reports are void, so the leader epoch is bumped although the leader
    // stays.
    assert_eq!(
        report(&mut cluster, 1, 0),
        "2@2 [2 3] ()",
        "the replica might have been about to join the ISR"
    );
    assert_eq!(report(&mut cluster, 3, 0), "2@3 [2] ()");
    assert_eq!(report(&mut cluster, 2, 0), "2@3 [2] ()", "the last in-sync replica stays");
}

#[test]
fn controlled_shutdown_moves_leadership_first() {
    let mut cluster = Cluster::with(3, &[1, 2, 3], "1");
    cluster.set(1, BrokerState::Leaving);
    assert_eq!(cluster.summary(), "2@1 [2 3] ()");
    cluster.set(2, BrokerState::Leaving);
    cluster.set(3, BrokerState::Leaving);
    assert_eq!(cluster.summary(), "3@2 [3] ()", "the last replica leads until it is fenced");
    // A follower returns, catches up and takes over at once.
    cluster.set(1, BrokerState::Fenced);
    cluster.join(1);
    assert_eq!(cluster.summary(), "3@2 [3] ()");
    let state = cluster.alter_isr(cluster.request(&[3, 1])).unwrap();
    assert_eq!(state.leader, Some(broker(1)));
    assert_eq!(cluster.summary(), "1@3 [1] ()");
}

#[test]
fn registration_is_fenced_and_supersedes_the_previous_epoch() {
    let mut cluster = Cluster::with(2, &[1, 2], "1");
    let before = cluster.image.broker(broker(1)).unwrap().epoch;
    let epoch = cluster.register(registration(1), Lost::Nothing).unwrap();
    assert!(epoch > before);
    let known = cluster.image.broker(broker(1)).unwrap();
    assert_eq!((known.epoch, known.state), (epoch, BrokerState::Fenced));
    assert_eq!(cluster.summary(), "2@1 [2] ()");

    let version = cluster.image.version();
    let stale =
        Command::SetBrokerState { broker: broker(1), epoch: before, state: BrokerState::Serving };
    assert_eq!(cluster.run(stale), Reply::Noted);
    assert_eq!(cluster.image.version(), version, "the stale broker epoch is ignored");
}

#[test]
fn new_disk_or_lost_log_removes_the_replica_from_the_isr() {
    let other = |id: i32| BrokerRecord { directory: [99; 16], ..registration(id) };
    // Cases: (reported loss, whether the disk is new, expected state). Broker 1 is the last ISR
    // member.
    let here = |cluster: &Cluster| Lost::Logs(vec![cluster.first().0]);
    type Case = (fn(&Cluster) -> Lost, bool, &'static str);
    let elsewhere = |_: &Cluster| {
        Lost::Logs(vec![TopicPartition {
            topic: TopicId::new([5; 16]),
            index: PartitionIndex::ZERO,
        }])
    };
    let cases: [Case; 5] = [
        (|_| Lost::Nothing, false, "-@2 [1] ()"),
        (elsewhere, false, "-@2 [1] ()"),
        (here, false, "-@2 [] ()"),
        (|_| Lost::Everything, false, "-@2 [] ()"),
        (|_| Lost::Nothing, true, "-@2 [] ()"),
    ];
    for (lost, new_disk, expected) in cases {
        let mut cluster = Cluster::with(2, &[1, 2], "1");
        cluster.set(2, BrokerState::Fenced);
        cluster.set(1, BrokerState::Fenced);
        assert_eq!(cluster.summary(), "-@1 [1] ()");
        let record = if new_disk { other(1) } else { registration(1) };
        let lost = lost(&cluster);
        cluster.register(record, lost.clone()).unwrap();
        let actual = cluster.summary();
        assert_eq!(
            actual.split_once(' ').unwrap().1,
            expected.split_once(' ').unwrap().1,
            "{lost:?}"
        );
        cluster.set(1, BrokerState::Serving);
        cluster.set(2, BrokerState::Serving);
        let led = cluster.first().1.leader;
        assert_eq!(led.is_some(), expected.contains("[1]"), "{lost:?}: {}", cluster.summary());
    }
}

/// A directory stores its last broker epoch, so an outdated copy is detected by its older epoch.
#[test]
fn outdated_directory_copy_leaves_the_isr_of_replicated_partitions() {
    // (format level, age of the copy in registrations, replicas, expected leader and ISR)
    let cases: [(i16, usize, &[i32], &str); 6] = [
        (2, 0, &[1, 2], "1 [1]"),
        (2, 1, &[1, 2], "- []"),
        (2, 2, &[1, 2], "- []"),
        // No other replica has the missing records.
        (2, 2, &[1], "1 [1]"),
        // Format level 1 does not record registrations, so outdated copies are not detected.
        (1, 1, &[1, 2], "1 [1]"),
        (1, 2, &[1, 2], "1 [1]"),
    ];
    for (level, age, replicas, expected) in cases {
        let mut cluster = Cluster::with(2, replicas, "1");
        cluster.run(Command::SetFeature(FORMATS.into(), level));
        let mut epochs = vec![0];
        for _ in 0..3 {
            let last_epoch = epochs.last().copied().unwrap();
            let known = BrokerRecord { epoch: last_epoch, ..registration(1) };
            epochs.push(cluster.register(known, Lost::Nothing).unwrap());
            cluster.set(1, BrokerState::Serving);
            if replicas.len() > 1 {
                cluster.alter_isr(cluster.request(&[1, 2])).unwrap();
            }
        }
        cluster.set(2, BrokerState::Fenced);
        cluster.set(1, BrokerState::Fenced);
        let remembered = if level == 1 { 0 } else { epochs[epochs.len() - 1 - age] };
        let copy = BrokerRecord { epoch: remembered, ..registration(1) };
        cluster.register(copy, Lost::Nothing).unwrap();
        cluster.set(1, BrokerState::Serving);
        let partition = cluster.first().1;
        let leader = partition.leader.map_or("-".to_owned(), |id| id.to_string());
        let actual = format!(
            "{leader} {:?}",
            partition.in_sync.iter().map(|it| it.get()).collect::<Vec<_>>()
        );
        assert_eq!(actual, expected, "{level} {age} {replicas:?}");
        let image = Image::restore(cluster.image.version(), &cluster.image.snapshot()).unwrap();
        assert_eq!(image, cluster.image);
        let needed = cluster.image.snapshot().iter().map(Record::formats).max();
        assert_eq!(needed, Some(level), "no record belongs to a later level");
    }
}

#[test]
fn duplicate_broker_id_or_directory_is_rejected() {
    let mut cluster = Cluster::with(2, &[1, 2], "1");
    let other_disk = || BrokerRecord { directory: [99; 16], ..registration(1) };
    let (code, message) = expect_error(cluster.register(other_disk(), Lost::Everything));
    assert_eq!(code, ErrorCode::DuplicateBrokerRegistration);
    assert!(message.contains("still alive"), "{message}");
    assert_eq!(cluster.summary(), "1@0 [1 2] ()", "nothing has changed");
    cluster.set(1, BrokerState::Fenced);
    cluster.register(other_disk(), Lost::Everything).unwrap();

    let copy = BrokerRecord { directory: [99; 16], ..registration(3) };
    let (code, message) = expect_error(cluster.register(copy, Lost::Nothing));
    assert_eq!(code, ErrorCode::DuplicateBrokerRegistration);
    assert!(message.contains("is that of broker 1"), "{message}");
}

#[test]
fn directory_is_rejected_once_its_replacement_has_served() {
    // A sole broker serves without being unfenced.
    for (brokers, is_unfenced, is_accepted) in
        [(2, true, false), (2, false, true), (1, false, false)]
    {
        let mut cluster = Cluster::of(brokers);
        cluster.run(Command::SetFeature(FORMATS.into(), formats::NEWEST));
        let old = cluster.image.broker(broker(1)).unwrap().clone();
        cluster.set(1, BrokerState::Fenced);
        let new = BrokerRecord { directory: [99; 16], ..registration(1) };
        cluster.register(new, Lost::Nothing).unwrap();
        if is_unfenced {
            cluster.set(1, BrokerState::Serving);
        }
        cluster.set(1, BrokerState::Fenced);
        let error = cluster.register(old.clone(), Lost::Nothing).err();
        assert_eq!(error.map(|it| it.code), (!is_accepted).then_some(ErrorCode::StaleBrokerEpoch));
        cluster.register(old, Lost::Everything).unwrap();
    }
}

#[test]
fn only_valid_retention_defaults_of_registered_brokers_are_stored() {
    let mut cluster = Cluster::of(1);
    let is_stored = |cluster: &mut Cluster, id, name: &str, value: &str| {
        let before = cluster.image.version();
        cluster.run(Command::ReportRetention(broker(id), [(name.into(), value.into())].into()));
        cluster.image.version() > before
    };
    assert!(!is_stored(&mut cluster, 1, "retention.ms", "5"), "older releases could not read it");
    cluster.run(Command::SetFeature(FORMATS.into(), formats::RETENTION_DEFAULTS));
    assert!(is_stored(&mut cluster, 1, "retention.ms", "5"));
    assert!(!is_stored(&mut cluster, 1, "retention.ms", "5"));
    assert!(!is_stored(&mut cluster, 2, "retention.ms", "5"));
    assert!(!is_stored(&mut cluster, 1, "segment.ms", "5"));
    assert!(!is_stored(&mut cluster, 1, "retention.ms", &"5".repeat(65)));
    assert_eq!(
        Image::restore(cluster.image.version(), &cluster.image.snapshot()).unwrap(),
        cluster.image
    );
    for (lost, kept) in [(&[][..], 1), (&[broker(1)], 0)] {
        let (version, records) = metadata::recovery::first_image(&cluster.image, 1, lost).unwrap();
        assert_eq!(Image::restore(version, &records).unwrap().retention_defaults().len(), kept);
    }
}

#[test]
fn isr_change_requires_current_epochs_and_valid_members() {
    use ErrorCode as E;
    let mut cluster = Cluster::with(4, &[1, 2, 3], "2");
    let shrunk = cluster.alter_isr(cluster.request(&[1])).unwrap();
    assert_eq!((shrunk.in_sync, shrunk.partition_epoch), (vec![broker(1)], 1));
    assert_eq!(cluster.summary(), "1@0 [1] (2 3)");
    cluster.alter_isr(cluster.request(&[1, 2])).unwrap();
    assert_eq!(cluster.summary(), "1@0 [1 2] ()");

    cluster.set(3, BrokerState::Fenced);
    let stale = cluster.image.broker(broker(2)).unwrap().epoch;
    cluster.join(2);
    assert_eq!(cluster.summary(), "1@0 [1] (2)");
    type Change = fn(&mut AlterInSync);
    let cases: [(&[i32], Change, ErrorCode); 12] = [
        (&[1, 2], |it| it.broker_epoch -= 1, E::StaleBrokerEpoch),
        (&[1, 2], |it| it.broker = broker(4), E::StaleBrokerEpoch),
        (&[1, 2], |it| it.changes[0].partition.topic = TopicId::ZERO, E::UnknownTopicOrPartition),
        (&[1, 2], |it| it.changes[0].partition_epoch -= 1, E::InvalidUpdateVersion),
        (&[1, 2], |it| it.changes[0].partition_epoch += 1, E::NotController),
        (&[1, 2], |it| it.changes[0].leader_epoch = LeaderEpoch::new(9).unwrap(), E::NotController),
        (&[2], |_| {}, E::InvalidRequest),
        (&[], |_| {}, E::InvalidRequest),
        (&[1, 2, 2], |_| {}, E::InvalidRequest),
        (&[1, 4], |_| {}, E::InvalidRequest),
        (&[1, 3], |_| {}, E::IneligibleReplica),
        (&[1, 2], |it| it.changes[0].in_sync[1].1 -= 1, E::IneligibleReplica),
    ];
    let version = cluster.image.version();
    for (members, change, code) in cases {
        let mut request = cluster.request(members);
        change(&mut request);
        assert_eq!(expect_error(cluster.alter_isr(request.clone())).0, code, "{request:?}");
    }
    let mut request = cluster.request(&[1, 2]);
    request.changes[0].in_sync[1].1 = stale;
    assert_eq!(
        expect_error(cluster.alter_isr(request)).0,
        E::IneligibleReplica,
        "the broker has restarted since"
    );
    assert_eq!(cluster.image.version(), version);

    let mut request = cluster.request(&[1, 2]);
    request.changes[0].in_sync[1].1 = -1;
    cluster.alter_isr(request).unwrap();
    assert_eq!(cluster.summary(), "1@0 [1 2] ()");
    // A request from the previous leader is fenced.
    let late = cluster.request(&[1]);
    cluster.set(1, BrokerState::Fenced);
    cluster.set(1, BrokerState::Serving);
    assert_eq!(expect_error(cluster.alter_isr(late)).0, E::FencedLeaderEpoch);
}

#[test]
fn preferred_and_unclean_elections_run_on_request() {
    use ErrorCode as E;
    let mut cluster = Cluster::with(3, &[1, 2], "1");
    assert_eq!(expect_error(cluster.elect(Election::Preferred)).0, E::ElectionNotNeeded);
    cluster.set(1, BrokerState::Fenced);
    assert_eq!(expect_error(cluster.elect(Election::Preferred)).0, E::PreferredLeaderNotAvailable);
    cluster.set(1, BrokerState::Serving);
    assert_eq!(expect_error(cluster.elect(Election::Preferred)).0, E::PreferredLeaderNotAvailable);
    cluster.alter_isr(cluster.request(&[2, 1])).unwrap();
    let all = Command::Elect { partitions: None, kind: Election::Preferred };
    assert_eq!(cluster.run(all.clone()), Reply::Elected(vec![(cluster.first().0, Ok(()))]));
    assert_eq!(cluster.summary(), "1@2 [2 1] ()");
    assert_eq!(cluster.run(all), Reply::Elected(vec![]));

    assert_eq!(expect_error(cluster.elect(Election::Unclean)).0, E::ElectionNotNeeded);
    cluster.set(2, BrokerState::Fenced);
    cluster.set(1, BrokerState::Fenced);
    assert_eq!(expect_error(cluster.elect(Election::Unclean)).0, E::EligibleLeadersNotAvailable);
    cluster.set(2, BrokerState::Serving);
    assert_eq!(cluster.summary(), "-@3 [1] ()", "no unclean election happens automatically");
    cluster.elect(Election::Unclean).unwrap();
    assert_eq!(cluster.summary(), "2@4 [2] ()");
    cluster.set(1, BrokerState::Serving);
    assert_eq!(cluster.summary(), "2@4 [2] ()", "the old leader's log is no longer authoritative");
}

#[test]
fn unclean_election_is_automatic_when_enabled() {
    use OperationKind::{Delete, Set};
    let unclean = "unclean.leader.election.enable";
    let mut cluster = Cluster::with(3, &[1, 2, 3], "1");
    cluster.alter_isr(cluster.request(&[1])).unwrap();
    cluster.set(1, BrokerState::Fenced);
    assert_eq!(cluster.summary(), "-@1 [1] ()");
    // A partition without a leader gets one as soon as that is allowed: for a topic, or for all.
    cluster.alter(topic("t"), &[(Set, unclean, Some("true"))]).unwrap();
    assert_eq!(cluster.summary(), "2@2 [2] ()");
    cluster.set(1, BrokerState::Serving);
    assert_eq!(cluster.summary(), "2@2 [2] ()", "the old leader's log is no longer authoritative");
    cluster.set(2, BrokerState::Fenced);
    assert_eq!(cluster.summary(), "1@3 [1] ()", "the election is automatic");

    cluster.alter(topic("t"), &[(Delete, unclean, None)]).unwrap();
    cluster.set(1, BrokerState::Fenced);
    assert_eq!(cluster.summary(), "-@4 [1] ()");
    let all = ConfigTarget::Broker(String::new());
    cluster.alter(all, &[(Set, unclean, Some("true"))]).unwrap();
    assert_eq!(cluster.summary(), "3@5 [3] ()");
}

#[test]
fn a_partition_moves_once_its_new_replicas_are_in_sync() {
    use ErrorCode as E;
    let mut cluster = Cluster::with(5, &[1, 2], "2");
    assert_eq!(expect_error(cluster.reassign(None)).0, E::NoReassignmentInProgress);
    for target in [&[][..], &[9], &[3, 3]] {
        assert_eq!(expect_error(cluster.reassign(Some(target))).0, E::InvalidReplicaAssignment);
    }
    let lists = |cluster: &Cluster| {
        let (_, it) = cluster.first();
        let numbers = |ids: &[BrokerId]| ids.iter().map(|id| id.get()).collect::<Vec<_>>();
        (numbers(&it.replicas), numbers(&it.target), numbers(&it.adding))
    };
    // A request with an unknown outcome may be retried.
    for _ in 0..2 {
        cluster.reassign(Some(&[3, 4, 2])).unwrap();
        assert_eq!(lists(&cluster), (vec![1, 2, 3, 4], vec![3, 4, 2], vec![3, 4]));
    }
    assert_eq!(cluster.first().1.in_sync_min(3), 2, "new replicas do not count yet");
    cluster.alter_isr(cluster.request(&[1, 2, 3])).unwrap();
    // Changing the target immediately removes added replicas that are no longer in it.
    cluster.reassign(Some(&[4, 5])).unwrap();
    assert_eq!(lists(&cluster), (vec![1, 2, 4, 5], vec![4, 5], vec![4, 5]));
    assert_eq!(cluster.summary(), "1@1 [1 2] ()");
    cluster.reassign(None).unwrap();
    assert_eq!(lists(&cluster), (vec![1, 2], vec![], vec![]));

    cluster.reassign(Some(&[4, 5])).unwrap();
    cluster.alter_isr(cluster.request(&[1, 2, 4])).unwrap();
    assert_eq!(cluster.first().1.leader, Some(broker(1)));
    let state = cluster.alter_isr(cluster.request(&[1, 2, 4, 5])).unwrap();
    assert_eq!(state.in_sync, [broker(4), broker(5)]);
    assert_eq!(lists(&cluster), (vec![4, 5], vec![], vec![]));
    assert_eq!(cluster.first().1.leader, Some(broker(4)));

    // Only new replicas are in sync, so cancelling would lose the records.
    cluster.reassign(Some(&[1, 2])).unwrap();
    cluster.alter_isr(cluster.request(&[4, 5, 1])).unwrap();
    cluster.set(4, BrokerState::Fenced);
    cluster.set(5, BrokerState::Fenced);
    assert_eq!(expect_error(cluster.reassign(None)).0, E::InvalidReplicaAssignment);

    // Reordering the replicas moves no data.
    let mut cluster = Cluster::with(2, &[1, 2], "1");
    cluster.reassign(Some(&[2, 1])).unwrap();
    assert_eq!(
        (lists(&cluster), cluster.summary()),
        ((vec![2, 1], vec![], vec![]), "1@0 [1 2] ()".into())
    );
}

#[test]
fn lower_replication_factor_keeps_a_live_replica_until_the_others_are_in_sync() {
    let mut cluster = Cluster::with(3, &[1, 2, 3], "1");
    cluster.alter_isr(cluster.request(&[1, 2])).unwrap();
    cluster.reassign(Some(&[1, 3])).unwrap();
    assert_eq!(cluster.first().1.replicas.len(), 3);
    cluster.alter_isr(cluster.request(&[1, 2, 3])).unwrap();
    assert_eq!(cluster.summary(), "1@1 [1 3] ()");
}

#[test]
fn broker_is_unregistered_only_if_fenced_and_not_the_last_isr_member() {
    let mut cluster = Cluster::with(3, &[1, 2], "2");
    let remove = |cluster: &mut Cluster, id| match cluster.run(Command::RemoveBroker(broker(id))) {
        Reply::Removed(result) => result,
        other => panic!("{other:?}"),
    };
    assert_eq!(expect_error(remove(&mut cluster, 9)).0, ErrorCode::BrokerIdNotRegistered);
    assert!(expect_error(remove(&mut cluster, 3)).1.contains("stop it first"));
    cluster
        .alter(
            ConfigTarget::Broker("2".into()),
            &[(OperationKind::Set, "log.retention.ms", Some("2"))],
        )
        .unwrap();
    cluster.set(2, BrokerState::Fenced);
    assert_eq!(cluster.summary(), "1@0 [1] (2)");
    remove(&mut cluster, 2).unwrap();
    assert_eq!(cluster.summary(), "1@0 [1] ()");
    assert!(cluster.image.broker(broker(2)).is_none());
    assert_eq!(cluster.image.configs(&Resource::Broker(broker(2))), None);
    cluster.set(1, BrokerState::Fenced);
    let (code, message) = expect_error(remove(&mut cluster, 1));
    assert_eq!(code, ErrorCode::InvalidRequest);
    assert!(
        message.contains("last that has every committed record of 1 partition(s)"),
        "{message}"
    );
    // The broker returns as a new broker.
    cluster.join(2);
    assert_eq!(cluster.summary(), "-@1 [1] ()");
}

#[test]
fn min_isr_default_is_cluster_wide() {
    let mut cluster = Cluster::with(3, &[1, 2, 3], "3");
    let default = cluster.image.configs(&Resource::BrokerDefault).unwrap();
    assert_eq!(default["min.insync.replicas"], "1", "per-broker files do not set the default");
    let set = |value| [(OperationKind::Set, "min.insync.replicas", Some(value))];
    let one = expect_error(cluster.alter(ConfigTarget::Broker("1".into()), &set("2")));
    assert_eq!(one.0, ErrorCode::InvalidConfig);
    let gone = [(OperationKind::Delete, "min.insync.replicas", None)];
    let all = ConfigTarget::Broker(String::new());
    assert_eq!(expect_error(cluster.alter(all.clone(), &gone)).0, ErrorCode::InvalidConfig);

    cluster.set(3, BrokerState::Fenced);
    assert_eq!(cluster.summary(), "1@0 [1 2] (3)");
    cluster.alter(topic("t"), &set("2")).unwrap();
    assert_eq!(cluster.summary(), "1@0 [1 2] ()", "records now commit without broker 3");
    cluster.alter(topic("t"), &set("3")).unwrap();
    cluster.set(2, BrokerState::Fenced);
    assert_eq!(cluster.summary(), "1@0 [1] (2)");
    cluster.alter(topic("t"), &gone).unwrap();
    assert_eq!(cluster.summary(), "1@0 [1] ()");
    cluster.alter(all, &set("2")).unwrap();
    assert_eq!(cluster.first().1.in_sync_min(2), 2);
    assert!(topic_key("min.insync.replicas").is_some());
}

#[test]
fn replicas_are_spread_over_racks_and_active_brokers() {
    // (rack of each broker, replication factor, expected (leaders, replicas) per broker for 60
    // partitions)
    let cases: [(&[&str], i16, (usize, usize)); 5] = [
        (&["a", "b", "c"], 3, (20, 60)),
        (&["a", "a", "b", "b", "c", "c"], 3, (10, 30)),
        (&["a", "a", "a", "b", "b", "b"], 2, (10, 20)),
        (&["a", "b", "a", "b"], 4, (15, 60)),
        (&["a", "a", "b", "b", "c", "c"], 2, (10, 20)),
    ];
    for (racks, factor, expected) in cases {
        let mut cluster = Cluster::of(0);
        for (id, rack) in (1..).zip(racks) {
            let record = BrokerRecord { rack: Some((*rack).to_owned()), ..registration(id) };
            cluster.register(record, Lost::Nothing).unwrap();
            cluster.set(id, BrokerState::Serving);
        }
        cluster.register(registration(50), Lost::Nothing).unwrap();
        cluster.create(named("t", 60, factor)).unwrap();
        let topic = cluster.image.topic_by_name("t").unwrap();
        let factor = usize::try_from(factor).unwrap();
        let rack = |id: &BrokerId| racks[usize::try_from(id.get()).unwrap() - 1];
        for partition in &topic.partitions {
            let seen: std::collections::BTreeSet<_> = partition.replicas.iter().map(rack).collect();
            let there: std::collections::BTreeSet<_> = racks.iter().collect();
            assert_eq!(seen.len(), factor.min(there.len()), "{racks:?} {:?}", partition.replicas);
        }
        for id in (1..).take(racks.len()).map(broker) {
            let leads = topic.partitions.iter().filter(|it| it.leader == Some(id)).count();
            let holds = topic.partitions.iter().filter(|it| it.replicas.contains(&id)).count();
            assert_eq!((leads, holds), expected, "{racks:?} {factor}: broker {id}");
        }
        let (code, message) = expect_error(cluster.create(named("u", 1, 8)));
        assert_eq!(code, ErrorCode::InvalidReplicationFactor);
        let registered = format!("only {} of {} registered", racks.len(), racks.len() + 1);
        assert!(message.contains(&registered), "{message}");
    }
}

#[test]
fn a_broker_that_is_down_gets_replicas_only_if_the_others_are_too_few() {
    let mut cluster = Cluster::of(3);
    cluster.set(3, BrokerState::Fenced);
    for (name, factor) in [("two", 2), ("three", 3)] {
        cluster.create(named(name, 6, factor)).unwrap();
        for partition in &cluster.image.topic_by_name(name).unwrap().partitions {
            assert_eq!(partition.replicas.contains(&broker(3)), factor == 3);
            assert!(partition.in_sync.len() == 2 && !partition.in_sync.contains(&broker(3)));
            assert_eq!(partition.leader, Some(partition.in_sync[0]));
        }
    }
    [1, 2].into_iter().for_each(|id| cluster.set(id, BrokerState::Fenced));
    let (code, _) = expect_error(cluster.create(named("none", 1, 1)));
    assert_eq!(code, ErrorCode::InvalidReplicationFactor);
}

#[test]
fn small_topics_go_to_the_broker_with_fewest_leaders() {
    let mut cluster = Cluster::of(2);
    cluster.create(named("old", 30, 1)).unwrap();
    cluster.join(3);
    for n in 0..30 {
        cluster.create(named(&format!("new-{n}"), 1, 1)).unwrap();
    }
    let leaders = cluster.image.topics().flat_map(|topic| &topic.partitions).map(|it| it.leader);
    let counts = count_occurrences(leaders);
    assert_eq!(counts.into_values().collect::<Vec<_>>(), [20, 20, 20]);
}

#[test]
fn cordoned_broker_gets_no_new_replicas() {
    let mut cluster = Cluster::of(3);
    let cordon = [(OperationKind::Set, "cordoned.log.dirs", Some("*"))];
    cluster.alter(ConfigTarget::Broker("2".into()), &cordon).unwrap();
    cluster.create(named("t", 30, 2)).unwrap();
    let partitions = &cluster.image.topic_by_name("t").unwrap().partitions;
    assert!(partitions.iter().all(|it| !it.replicas.contains(&broker(2))));
    assert!(expect_error(cluster.create(named("u", 1, 3))).1.contains("only 2 of 3 registered"));
    let lift = [(OperationKind::Delete, "cordoned.log.dirs", None)];
    cluster.alter(ConfigTarget::Broker("2".into()), &lift).unwrap();
    cluster.create(named("u", 1, 3)).unwrap();
}

#[test]
fn manual_assignment_adds_no_replica_to_a_cordoned_broker() {
    let mut cluster = Cluster::with(4, &[1, 2], "1");
    cluster.reassign(Some(&[1, 3])).unwrap();
    for id in ["2", "3", "4"] {
        let cordon = [(OperationKind::Set, "cordoned.log.dirs", Some("*"))];
        cluster.alter(ConfigTarget::Broker(id.into()), &cordon).unwrap();
    }
    for (code, message) in [
        expect_error(cluster.create(manually_assigned("u", &[(0, &[1, 4])]))),
        expect_error(cluster.grow("t", 2, Some(vec![vec![1, 4]]))),
        expect_error(cluster.reassign(Some(&[1, 4]))),
    ] {
        assert_eq!(code, ErrorCode::InvalidReplicaAssignment);
        assert!(message.contains("broker 4") && message.contains("cordoned"), "{message}");
    }
    // Existing replicas may stay, including one that is still being copied.
    cluster.reassign(Some(&[3, 2, 1])).unwrap();
    cluster.reassign(None).unwrap();
    cluster.reassign(Some(&[2, 1])).unwrap();
}

#[test]
fn manual_assignment_needs_one_active_broker() {
    let mut cluster = Cluster::of(2);
    cluster.set(1, BrokerState::Fenced);
    cluster.create(manually_assigned("t", &[(0, &[1, 2])])).unwrap();
    assert_eq!(cluster.summary(), "2@0 [2] ()");
    let (code, message) = expect_error(cluster.create(manually_assigned("u", &[(0, &[1])])));
    assert_eq!(code, ErrorCode::InvalidReplicaAssignment);
    assert!(message.contains("fenced or in controlled shutdown"), "{message}");
}

/// Losing a broker moves all its leaderships in one decision, small enough that clients barely
/// notice.
#[test]
fn failover_of_ten_thousand_partitions_is_one_decision() {
    let mut cluster = Cluster::of(3);
    cluster.create(named("t", 5_000, 3)).unwrap();
    for n in 0..500 {
        cluster.create(named(&format!("t{n}"), 10, 3)).unwrap();
    }
    let led = |cluster: &Cluster, id| {
        let all = cluster.image.topics().flat_map(|topic| &topic.partitions);
        all.filter(|it| it.leader == Some(broker(id))).count()
    };
    assert!((3_200..3_500).contains(&led(&cluster, 1)));
    let epoch = cluster.image.broker(broker(1)).unwrap().epoch;
    let request = Command::SetBrokerState { broker: broker(1), epoch, state: BrokerState::Fenced };
    let decision = cluster.controller.step(request, &cluster.image, 1);
    assert_eq!(decision.records.len(), 10_001);
    cluster.image.apply_all(&decision.records).unwrap();
    assert_eq!((led(&cluster, 1), led(&cluster, 2) + led(&cluster, 3)), (0, 10_000));
    let bytes: usize = decision.records.iter().map(|record| record.to_bytes().len()).sum();
    assert!(bytes < 1 << 20, "{bytes} bytes in one batch");
}

#[test]
fn cancelling_a_reassignment_keeps_the_last_eligible_replica() {
    let mut cluster = Cluster::with(4, &[1, 2], "2");
    cluster.reassign(Some(&[3, 4])).unwrap();
    cluster.alter_isr(cluster.request(&[1, 2, 3])).unwrap();
    for id in [2, 3, 1] {
        cluster.set(id, BrokerState::Fenced);
    }
    cluster.register(registration(1), Lost::Everything).unwrap();
    assert_eq!(cluster.summary(), "-@1 [] (3)");
    for target in [None, Some(&[1, 4][..])] {
        assert_eq!(expect_error(cluster.reassign(target)).0, ErrorCode::InvalidReplicaAssignment);
    }
}

#[test]
fn only_an_unclean_leader_of_a_compacted_partition_waits_for_the_object_store() {
    let mut cluster = Cluster::with(3, &[1, 2], "1");
    cluster.alter(topic("t"), &[(OperationKind::Set, "cleanup.policy", Some("compact"))]).unwrap();
    let claim = StoreClaim {
        sequence: 1,
        nonce: 1,
        claimed_ms: 0,
        interval_ms: 1,
        generation: 0,
        is_detached: false,
    };
    cluster.run(Command::Tiering(TieringCommand::Claim(None, claim)));
    cluster.reassign(Some(&[3, 2])).unwrap();
    cluster.alter_isr(cluster.request(&[1, 2, 3])).unwrap();
    assert_eq!(cluster.summary(), "3@1 [2 3] ()");
    assert_eq!(cluster.image.pending_recoveries().count(), 0);

    cluster.alter_isr(cluster.request(&[3])).unwrap();
    cluster.set(3, BrokerState::Fenced);
    cluster.elect(Election::Unclean).unwrap();
    assert_eq!(cluster.image.pending_recoveries().count(), 1);
}

#[test]
fn election_of_an_eligible_replica_completes_a_reassignment() {
    let mut cluster = Cluster::with(2, &[1, 2], "2");
    cluster.alter_isr(cluster.request(&[1])).unwrap();
    cluster.reassign(Some(&[2])).unwrap();
    assert_eq!(cluster.summary(), "1@0 [1] (2)");
    cluster.set(1, BrokerState::Fenced);
    assert_eq!(*cluster.first().1.replicas, [broker(2)]);
}

#[test]
fn reassignment_without_a_leader_keeps_its_eligible_new_replica() {
    let mut cluster = Cluster::with(4, &[1, 3], "2");
    cluster.reassign(Some(&[2, 4])).unwrap();
    cluster.alter_isr(cluster.request(&[1, 2])).unwrap();
    cluster.set(2, BrokerState::Fenced);
    cluster.set(1, BrokerState::Fenced);
    assert_eq!(expect_error(cluster.reassign(None)).0, ErrorCode::InvalidReplicaAssignment);
}

#[test]
fn cancelling_a_reassignment_does_not_stop_writes() {
    let mut cluster = Cluster::with(4, &[1, 2], "2");
    cluster.reassign(Some(&[3, 4])).unwrap();
    cluster.alter_isr(cluster.request(&[1, 3])).unwrap();
    assert_eq!(expect_error(cluster.reassign(None)).0, ErrorCode::InvalidReplicaAssignment);
    cluster.reassign(Some(&[1, 3])).unwrap();
    assert_eq!(*cluster.first().1.replicas, [broker(1), broker(3)]);
}
