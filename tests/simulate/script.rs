//! Sends a fixed sequence of requests to one broker, so that `ci/instructions` can count its
//! instructions.

use std::time::Duration;

use client::{
    Admin, Cluster, ClusterConfig, Consumer, ConsumerConfig, NewTopic, Producer, ProducerConfig,
    Record, Seek,
};
use metadata::acl::{Acl, AclEntry, Operation, Pattern, Permission, ResourceType};
use metadata::config::VALUE_SCHEMA_VALIDATION;
use runtime::sim::{NodeId, Sim};
use runtime::{TaskClass, World};

use crate::load::connect_to;
use crate::machines::{ClusterNode, only_broker, only_coordinator};

const BROKER: u8 = 1;
const CLIENT: NodeId = NodeId(30);
const TOPIC: &str = "script";
/// Number of records written for the fetch script.
const FETCHED_MAX: u64 = 400;
const LARGE_BYTES: usize = 64 << 10;
const MEDIUM_BYTES: usize = 16 << 10;

/// The kind of request to send repeatedly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Script {
    /// Produces a record of 100 bytes with acks=all.
    Produce,
    /// Produces a record of 16 KiB.
    ProduceMedium,
    /// Produces a record of 64 KiB.
    ProduceLarge,
    /// Produces an uncompressed batch of 16 records of 1 KiB, each with a schema id.
    ProduceBatch,
    /// Like `produce-batch`, to a topic with schema validation.
    ProduceValidated,
    /// Fetches a record of 64 KiB.
    Fetch,
}

/// Runs the script with `requests` measured requests and `rules` ACLs.
pub(crate) fn play(script: Script, requests: u64, rules: usize, has_recorder: bool) {
    let sim = Sim::new(1);
    let machine = ClusterNode::Broker(BROKER).machine();
    let (served, mut config) = (sim.shards(machine, 1), only_broker(BROKER));
    // The fetch script measures cached reads, and its consumer starts after the producer.
    config.tuning.cache_reserve_bytes = u64::from(u32::MAX);
    // Allow access to resources without ACLs, since all ACLs here are for topics.
    config.authorization = (rules > 0).then(crate::machines::open_authorization);
    config.recorder.is_enabled = has_recorder;
    let address = config.kafka.to_string();
    // The coordinator runs on its own machine, so its instructions are not counted.
    let coordinators = sim.world(ClusterNode::Coordinator(1).machine());
    coordinators.clone().spawn(TaskClass::Serve, async move {
        let served = coordinator::serve(coordinators, only_coordinator(), |_| {}).await;
        panic!("the coordinator has ended: {served:?}");
    });
    sim.world(machine).spawn(TaskClass::Serve, async move {
        let served = broker::serve(served, config, |_| {}).await;
        panic!("the broker has ended: {served:?}");
    });
    let played = sim
        .run(|_| send_requests(sim.clone(), sim.world(CLIENT), address, (script, requests, rules)));
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}

async fn send_requests(
    sim: Sim,
    world: World,
    address: String,
    (script, requests, rules): (Script, u64, usize),
) {
    let cluster = connect_to(&world, ClusterConfig::kafka(&address)).await;
    let mut topic = NewTopic::named(TOPIC).partitions(1);
    if script == Script::ProduceValidated {
        topic = topic.config(VALUE_SCHEMA_VALIDATION, "true");
    }
    Admin::new(&cluster).create_topic(&topic).await.expect("a single broker can create topics");
    if rules > 0 {
        Admin::new(&cluster)
            .create_acls(&generate_acls(rules))
            .await
            .expect("no ACL denies this yet");
    }
    match script {
        Script::ProduceMedium => produce(&sim, &cluster, requests, MEDIUM_BYTES).await,
        Script::Produce => produce(&sim, &cluster, requests, 100).await,
        Script::ProduceLarge => produce(&sim, &cluster, requests, LARGE_BYTES).await,
        Script::ProduceBatch | Script::ProduceValidated => {
            produce_batches(&sim, &cluster, requests).await;
        }
        Script::Fetch => {
            produce(&sim, &cluster, FETCHED_MAX, LARGE_BYTES).await;
            fetch(&sim, &cluster, requests).await;
        }
    }
}

/// Generates `count` ACLs like those of a multi-team cluster. Half match the script's topic, a
/// tenth of those by prefix. The last one allows the client.
fn generate_acls(count: usize) -> Vec<Acl> {
    let rule = |number: usize| {
        let (pattern, name) = match number % 20 {
            0 => (Pattern::Prefixed, TOPIC[..1 + number / 20 % TOPIC.len()].to_owned()),
            1..10 => (Pattern::Literal, TOPIC.to_owned()),
            10..15 => (Pattern::Prefixed, format!("team-{number}-")),
            _ => (Pattern::Literal, format!("topic-{number}")),
        };
        let principal = format!("User:user-{number}");
        rule_for(principal, pattern, name)
    };
    let own = rule_for("User:ANONYMOUS".to_owned(), Pattern::Literal, TOPIC.to_owned());
    (1..count).map(rule).chain([own]).collect()
}

fn rule_for(principal: String, pattern: Pattern, name: String) -> Acl {
    let (host, operation, permission) = ("*".to_owned(), Operation::All, Permission::Allow);
    let entry = AclEntry { principal, host, operation, permission };
    Acl { resource: ResourceType::Topic, pattern, name, entry }
}

async fn produce(sim: &Sim, cluster: &Cluster, requests: u64, bytes: usize) {
    let config = ProducerConfig { linger: Duration::ZERO, ..ProducerConfig::default() };
    let producer = Producer::new(cluster, config).expect("the configuration is valid");
    let value = vec![b'.'; bytes];
    let one = async || {
        let sent = producer.send(Record::to(TOPIC).partition(0).value(&value)).await;
        sent.expect("the buffer has capacity").await.expect("a healthy broker acknowledges");
    };
    one().await;
    sim.measure(Some(ClusterNode::Broker(BROKER).machine()));
    for _ in 0..requests {
        one().await;
    }
    sim.measure(None);
}

async fn produce_batches(sim: &Sim, cluster: &Cluster, requests: u64) {
    let schemas = NewTopic::named("_schemas").partitions(1);
    Admin::new(cluster).create_topic(&schemas).await.expect("a single broker can create topics");
    // Only `flush` sends a batch.
    let linger = Duration::from_secs(1);
    let config = ProducerConfig { linger, batch_bytes: LARGE_BYTES, ..ProducerConfig::default() };
    let producer = Producer::new(cluster, config).expect("the configuration is valid");
    let send = async |record: Record<'_>, count: usize| {
        let mut receipts = Vec::new();
        for _ in 0..count {
            receipts.push(producer.send(record).await.expect("the buffer has capacity"));
        }
        producer.flush().await;
        for receipt in receipts {
            receipt.await.expect("a healthy broker acknowledges");
        }
    };
    let key = br#"{"keytype":"SCHEMA","subject":"script-value","version":1,"magic":1}"#;
    let schema = br#"{"subject":"script-value","version":1,"id":1,"schema":"\"bytes\""}"#;
    send(Record::to("_schemas").key(key).value(schema), 1).await;
    let mut value = vec![0, 0, 0, 0, 1];
    value.resize(1 << 10, b'.');
    let record = Record::to(TOPIC).partition(0).value(&value);
    send(record, 16).await;
    sim.measure(Some(ClusterNode::Broker(BROKER).machine()));
    for _ in 0..requests {
        send(record, 16).await;
    }
    sim.measure(None);
}

async fn fetch(sim: &Sim, cluster: &Cluster, requests: u64) {
    // Limit each response to one batch, so that nothing is prefetched.
    let config = ConsumerConfig { partition_bytes_max: 1, ..ConsumerConfig::default() };
    let consumer = Consumer::new(cluster, config);
    consumer.assign_topic(TOPIC, Seek::Offset(0)).await.expect("the topic exists");
    sim.measure(Some(ClusterNode::Broker(BROKER).machine()));
    for offset in 0..requests {
        let fetched = consumer.poll(Duration::from_secs(1)).await.expect("a healthy broker");
        let fetched = fetched.expect("more records are available");
        assert_eq!(fetched.records().map(|it| it.offset).collect::<Vec<_>>(), [offset as i64]);
    }
    sim.measure(None);
}
