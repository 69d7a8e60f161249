//! Tests that the controller handles commands as Kafka 4.3.1 does and emits matching records.

mod acls_and_quotas;
mod balancing;
mod cluster;
mod configs;
mod deleted_topics;
mod disks;
mod mirrors;
mod reachability;
mod recovery;
mod schedule;
mod scram;
mod tokens;
mod topics;

use metadata::control::*;
use metadata::record::{BrokerRecord, BrokerState, Endpoint, Resource};
use proptest::prelude::*;
use protocol::{ErrorCode, Offset, TopicId, TopicPartition};

use super::*;

fn broker(id: i32) -> BrokerId {
    BrokerId::new(id).unwrap()
}

fn registration(id: i32) -> BrokerRecord {
    let endpoint = Endpoint { listener: "PLAINTEXT".into(), host: "h".into(), port: 9092 };
    BrokerRecord {
        broker: broker(id),
        directory: [u8::try_from(id).unwrap(); 16],
        endpoints: vec![endpoint],
        rack: None,
        epoch: 0,
        state: BrokerState::Serving,
        served: 0,
    }
}

/// A controller and its current image.
struct Cluster {
    controller: Controller,
    image: Image,
    seed: u64,
}

impl Cluster {
    fn of(brokers: i32) -> Self {
        let controller = Controller {
            id: 1,
            at_start: ConfigMap::new(),
            partitions_max: 20_000,
            unreachable: Unreachable::new(),
            leaderless_logs: LeaderlessLogs::default(),
        };
        let mut cluster = Self { controller, image: Image::new(), seed: 0 };
        for id in 1..=brokers {
            cluster.join(id);
        }
        cluster
    }

    /// Processes a command, applies its records and returns the reply.
    fn run(&mut self, command: Command) -> Reply {
        self.seed += 1;
        let decision = self.controller.step(command, &self.image, self.seed);
        self.image.apply_all(&decision.records).unwrap();
        decision.reply
    }

    fn allocate(&mut self, id: i32) -> std::ops::Range<i64> {
        match self.run(Command::AllocateProducerIds(broker(id))) {
            Reply::ProducerIds(block) => block.unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn create(&mut self, topic: NewTopic) -> Result<CreatedTopic, CommandError> {
        match self.run(Command::CreateTopics(vec![topic], Mode::Apply)) {
            Reply::CreateTopics(mut results) => results.remove(0),
            other => panic!("{other:?}"),
        }
    }

    fn grow(
        &mut self,
        topic: &str,
        count: i32,
        assignments: Option<Vec<Vec<i32>>>,
    ) -> Result<(), CommandError> {
        let request = AddPartitions { topic: topic.into(), count, assignments };
        match self.run(Command::AddPartitions(vec![request], Mode::Apply)) {
            Reply::AddPartitions(mut results) => results.remove(0),
            other => panic!("{other:?}"),
        }
    }

    fn delete(&mut self, topics: Vec<DeleteTopic>) -> Vec<Result<(TopicId, String), CommandError>> {
        match self.run(Command::DeleteTopics(topics)) {
            Reply::DeleteTopics(results) => results,
            other => panic!("{other:?}"),
        }
    }

    fn alter(
        &mut self,
        target: ConfigTarget,
        operations: &[(OperationKind, &str, Option<&str>)],
    ) -> Result<(), CommandError> {
        self.alter_as(target, operations, false)
    }

    fn alter_as(
        &mut self,
        target: ConfigTarget,
        operations: &[(OperationKind, &str, Option<&str>)],
        replace: bool,
    ) -> Result<(), CommandError> {
        let operation = |&(kind, key, value): &(OperationKind, &str, Option<&str>)| {
            ConfigOperation { key: key.into(), kind, value: value.map(Into::into) }
        };
        let operations = operations.iter().map(operation).collect();
        let request = AlterConfigs { target, operations, replace };
        match self.run(Command::AlterConfigs(vec![request], Mode::Apply)) {
            Reply::AlterConfigs(mut results) => results.remove(0),
            other => panic!("{other:?}"),
        }
    }

    fn topic_override(&self, topic: &str, key: &str) -> Option<&str> {
        self.image.topic_by_name(topic)?.configs.get(key).map(String::as_str)
    }
}

fn named(name: &str, partitions: i32, replication_factor: i16) -> NewTopic {
    NewTopic { name: name.into(), partitions, replication_factor, ..NewTopic::default() }
}

fn manually_assigned(name: &str, assignments: &[(i32, &[i32])]) -> NewTopic {
    let assignments = assignments.iter().map(|(index, brokers)| (*index, brokers.to_vec()));
    NewTopic { assignments: assignments.collect(), ..named(name, -1, -1) }
}

fn configured(name: &str, key: &str, value: Option<&str>) -> NewTopic {
    let configs = vec![(key.to_owned(), value.map(str::to_owned))];
    NewTopic { configs, ..named(name, 1, 1) }
}

fn topic(name: &str) -> ConfigTarget {
    ConfigTarget::Topic(name.into())
}

fn expect_error<T: std::fmt::Debug>(result: Result<T, CommandError>) -> (ErrorCode, String) {
    let rejection = result.unwrap_err();
    (rejection.code, rejection.message)
}

#[test]
fn producer_ids_come_in_blocks_that_never_overlap() {
    let mut cluster = Cluster::of(2);
    let mut next = cluster.allocate(1).end;
    for turn in 0..10 {
        let block = cluster.allocate(1 + turn % 2);
        assert_eq!(block, next..next + 1_000);
        next = block.end;
    }
    let image = Image::restore(Offset::ZERO, &cluster.image.snapshot()).unwrap();
    assert_eq!(image.next_producer_id(), next, "a restart begins with the next block");

    let last = Record::ProducerIdsAllocated { broker: broker(1), next: i64::MAX - 5 };
    cluster.image.apply(&last).unwrap();
    let Reply::ProducerIds(block) = cluster.run(Command::AllocateProducerIds(broker(1))) else {
        panic!()
    };
    assert_eq!(expect_error(block).0, ErrorCode::UnknownServerError);
}

#[test]
fn new_and_upgraded_clusters_allocate_producer_ids_from_a_random_range() {
    let firsts = (0..20).map(|seed| {
        let mut cluster = Cluster { seed: seed * 100, ..Cluster::of(1) };
        let used =
            Record::ProducerIdsAllocated { broker: broker(1), next: seed as i64 % 2 * 5_000 };
        cluster.image.apply(&used).unwrap();
        let first = cluster.allocate(1).start;
        assert!((1 << 40..1 << 52).contains(&first) && first % (1 << 32) == 0, "{first}");
        first
    });
    assert_eq!(firsts.collect::<std::collections::BTreeSet<_>>().len(), 20);
}

#[test]
fn restored_sole_broker_repeats_no_leader_epoch_or_producer_id() {
    let mut backup = Cluster::with(1, &[1], "1");
    let allocated = backup.allocate(1).end;
    let start_from_backup = |now_ms: i64| {
        let register = Registration { broker: registration(1), lost: Lost::Nothing };
        let (command, seed) = (Command::RegisterBroker(register), now_ms.unsigned_abs());
        let mut image = backup.image.clone();
        image.apply_all(&backup.controller.step_at(now_ms, command, &image, seed).records).unwrap();
        let partition = &image.topics().next().unwrap().partitions[0];
        assert_eq!(partition.leader, Some(broker(1)));
        (partition.leader_epoch.get(), image.next_producer_id())
    };
    let (first, second) =
        (start_from_backup(1_800_000_000_000), start_from_backup(1_800_000_005_000));
    assert!(second.0 > first.0 && first.0 > 0, "{first:?} {second:?}");
    assert!(first.1 != second.1 && first.1.min(second.1) > allocated, "{first:?} {second:?}");
    assert_eq!(start_from_backup(0).0, 1, "a clock that was set back");
    assert_eq!(start_from_backup(i64::MAX).0, 1 << 30, "a clock far in the future");
}

#[test]
fn unchanged_state_produces_no_record() {
    let mut cluster = Cluster::of(1);
    cluster.run(Command::SetFeature("metadata.version".into(), 30));
    let before = cluster.image.version();
    cluster.run(Command::SetFeature("metadata.version".into(), 30));
    cluster.run(Command::SetFeature("other".into(), 0));
    assert_eq!(cluster.image.version(), before);
    // Every registration adds a record, but a sole broker is unfenced at once.
    let epoch = cluster.register(registration(1), Lost::Nothing).unwrap();
    assert_eq!(cluster.image.version(), before.plus(1));
    let state = BrokerState::Serving;
    let serving = Command::SetBrokerState { broker: broker(1), epoch, state };
    assert_eq!(cluster.run(serving), Reply::Noted);
    assert_eq!(cluster.image.version(), before.plus(1));
}

proptest! {
    #[test]
    fn decisions_are_deterministic_and_their_records_apply(
        names in prop::collection::vec("[a-c._]{0,3}", 0..6),
        counts in prop::collection::vec((-2..5i32, -2..4i16), 6),
        seed in any::<u64>(),
    ) {
        let cluster = Cluster::of(2);
        let topics: Vec<_> = names.iter().zip(&counts).map(|(name, (count, factor))| named(name, *count, *factor)).collect();
        let decide = || cluster.controller.step(Command::CreateTopics(topics.clone(), Mode::Apply), &cluster.image, seed);
        let decision = decide();
        prop_assert_eq!(&decide(), &decision);
        let mut image = cluster.image.clone();
        image.apply_all(&decision.records).unwrap();
        let Reply::CreateTopics(results) = decision.reply else { panic!() };
        let created = results.iter().filter(|result| result.is_ok()).count();
        prop_assert_eq!(image.topic_count(), created);
    }
}
