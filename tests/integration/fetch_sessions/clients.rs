//! Real consumers through leader changes, eviction, restarts and the recreation of their topic.
//!
//! After each event, one partition at a time gets a record while the others stay idle, and every
//! consumer must report that record. With `CORELOG_QUICK` set, only Java and franz-go take part.

use std::collections::BTreeSet;

use tests::batch::{batch, record};
use tests::cluster::Cluster;
use tests::layout::Partition;
use tests::members::Members;
use tests::programs::Program;
use tests::wire::Wire;

use super::replicas::{TIMEOUT, create_topic, move_leaders, start_cluster};
use super::{BY_NAME, Session, from_start};
use crate::fixture::{end_cluster, is_apache_kafka, now_ms};
use crate::wait::until;
use crate::wire::Client;

const PARTITIONS: i32 = 6;
/// One session of `LARGE_SESSION` partitions fills a shard's cache.
const CONFIG: &str = "[defaults]\n\"auto.create.topics.enable\" = false\n\
                      [limits]\nfetch-session-memory-bytes = 51713\nfetch-session-eviction-ms = 0\n";
const LARGE_SESSION: i32 = 200;

/// The consumers that do not recover from an event by themselves, and are restarted after it.
const RESTARTED: &[(&str, &str)] = &[
    // See `findings/franz-go-topic-recreated.sh`.
    ("franz-go", "recreation"),
    // `corelog consume` exits when its topic does not exist.
    ("corelog", "recreation"),
    // After two rebalances in quick succession, it can keep an empty assignment and send no fetch.
    ("kafka-python", "recreation"),
    // These use no sessions, and do not always find the new topic in time.
    ("aiokafka", "recreation"),
    ("confluent-kafka", "recreation"),
    // It uses no sessions, and can stop fetching some partitions after a broker has restarted.
    ("kafkajs", "restart"),
];

/// The consumers, each with whether it uses fetch sessions.
fn programs() -> Vec<(Program, bool)> {
    let mut programs = vec![
        (Program::java("java", "GroupMember", &["classic"]), true),
        (Program::go("franz-go", "member"), true),
        (Program::java("java-848", "GroupMember", &["consumer"]), true),
        (Program::python("kafka-python", "members.py"), true),
        (Program::corelog("corelog", "corelog_member.py"), true),
        (Program::python("confluent-kafka", "members.py"), false),
        (Program::python("aiokafka", "members.py"), false),
        (Program::go("sarama", "member"), false),
        (Program::node("kafkajs", "kafkajs_member.js"), false),
    ];
    if std::env::var_os("CORELOG_QUICK").is_some() {
        programs.truncate(2);
    }
    programs.retain(|(program, _)| {
        let Some(missing) = program.missing else { return true };
        assert_ne!(std::env::var("CI").as_deref(), Ok("true"), "{missing}");
        println!("{} not run: {missing}", program.name);
        false
    });
    programs
}

struct Run {
    cluster: Cluster,
    /// Each consumer is alone in its group. An event is the key of a record.
    members: Members<String>,
    /// The program of each member.
    programs: Vec<Program>,
}

impl Run {
    fn produce(&self, index: i32, key: &str) {
        let records = batch(&[record(0, key.as_bytes(), b"value")], now_ms());
        let running = || self.cluster.brokers.iter().filter(|it| it.process.is_some());
        until("a leader accepts the record", || {
            running().any(|broker| {
                let produced = Wire::connect(broker.plan.kafka)
                    .and_then(|mut wire| wire.produce("t", index, &records));
                std::thread::sleep(std::time::Duration::from_millis(5));
                produced.is_ok_and(|(code, _)| code == 0)
            })
        });
    }

    fn join(&mut self, program: &Program) {
        let group = format!("{}.{}", program.name, self.programs.len());
        // Some programs take only one address, and this broker is never stopped.
        let command = program.command(&[&self.cluster.brokers[2].plan.bootstrap(), &group, "t"]);
        self.members.join(command, &self.cluster.dir.join(format!("{group}.log"))).unwrap();
        self.programs.push(program.clone());
    }

    fn await_record(&mut self, key: &str) {
        let mut missing = BTreeSet::from_iter(self.members.running());
        let seen = self.members.wait(key, |members| {
            for (member, _) in members.events.iter().filter(|(_, seen)| seen == key) {
                missing.remove(member);
            }
            missing.is_empty()
        });
        let missing: Vec<_> = missing.iter().map(|member| self.programs[*member].name).collect();
        assert_eq!(seen, Ok(()), "not read by {missing:?}");
    }

    fn check(&mut self, event: &str) {
        for member in self.members.running() {
            let program = self.programs[member].clone();
            if RESTARTED.contains(&(program.name, event)) {
                self.members.kill(member).unwrap();
                self.join(&program);
            }
        }
        for index in 0..PARTITIONS {
            let key = format!("{event}-{index}");
            self.produce(index, &key);
            self.await_record(&key);
        }
        println!("{event}: {} sessions", self.metric("sessions"));
    }

    fn metric(&self, name: &str) -> u64 {
        let running = self.cluster.brokers.iter().filter(|it| it.process.is_some());
        running.map(|it| it.plan.metric(&format!("corelog_fetch_{name}")).unwrap() as u64).sum()
    }

    /// Fills the cache of every shard once, which evicts all sessions.
    fn evict(&self) {
        for broker in &self.cluster.brokers {
            let sizes = || broker.plan.metric_by_shard("corelog_fetch_session_partitions");
            let mut filled = BTreeSet::new();
            until("both shards have been filled", || {
                let mut large = Session::new(Client::connect(broker.plan.kafka), BY_NAME);
                large.fetch(&from_start(LARGE_SESSION), &[]);
                let full = sizes().unwrap().into_iter().enumerate();
                filled.extend(full.filter(|it| it.1 as i32 == LARGE_SESSION).map(|it| it.0));
                filled.len() == 2
            });
        }
    }
}

#[test]
fn real_consumers_miss_no_record() {
    if is_apache_kafka() {
        return;
    }
    let cluster = start_cluster("session-clients", 3, CONFIG);
    create_topic(&cluster, PARTITIONS);
    let key = |line: &str| Some(line.strip_prefix("R ")?.rsplit(' ').next()?.to_owned());
    let mut run = Run { cluster, members: Members::new(TIMEOUT, key), programs: Vec::new() };
    run.produce(0, "first");
    let mut sessions = 0;
    for (program, uses_sessions) in programs() {
        run.join(&program);
        run.await_record("first");
        // Each broker leads two of the partitions.
        sessions += 3 * u64::from(uses_sessions);
        until(&format!("{} has its sessions", program.name), || run.metric("sessions") >= sessions);
        println!("{}: {} sessions", program.name, run.metric("sessions"));
    }
    run.check("start");
    run.check("more");

    // The new partitions stay shorter than the old ones, so all positions are out of range.
    super::model::delete_topic(&mut Client::connect(run.cluster.brokers[0].plan.kafka), "t");
    create_topic(&run.cluster, PARTITIONS);
    run.check("recreation");

    move_leaders(&run.cluster);
    run.check("new-leaders");

    until("all have their sessions", || run.metric("sessions") >= sessions);
    run.evict();
    assert!(run.metric("session_evictions_total") >= sessions);
    run.check("eviction");
    until("all have new sessions", || run.metric("sessions") >= sessions);

    run.cluster.brokers[0].stop().unwrap();
    run.check("stop");
    run.cluster.brokers[0].start().unwrap();
    run.cluster.await_layout(TIMEOUT, Partition::is_healthy).unwrap();
    run.cluster.brokers[1].kill().unwrap();
    run.cluster.brokers[1].start().unwrap();
    run.cluster.await_layout(TIMEOUT, Partition::is_healthy).unwrap();
    move_leaders(&run.cluster);
    run.check("restart");

    assert!(run.metric("incremental_total") > 0 || sessions == 0);
    drop(run.members);
    end_cluster(run.cluster);
}
