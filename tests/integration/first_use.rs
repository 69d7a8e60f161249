//! An auto-created topic is included in the very Metadata response that triggers its creation, on
//! any broker of the cluster (`docs/decisions/0004-topics-on-first-use.md`).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use protocol::kafka::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use tempfile::TempDir;
use tests::cluster::{Cluster, Shape};
use tests::place;
use tests::seeded::Seeded;

use crate::fixture::{is_foreign, now_ms};
use crate::wire::{Client, batch};

const TOPICS: usize = 9;
const HEARD_WITHIN: Duration = Duration::from_secs(5);

#[test]
fn the_first_answer_names_the_leaders_and_they_take_records() {
    // Apache Kafka first responds that the topic does not exist.
    if is_foreign() {
        return;
    }
    let dir = TempDir::new_in(place::target()).unwrap();
    let shape = Shape {
        coordinators: 1,
        brokers: 3,
        arguments: ["--shards", "1", "--memory", "64MiB"].map(str::to_owned).into(),
        defaults: vec![("num.partitions", 3), ("default.replication.factor", 2)],
        ..Shape::default()
    };
    let mut seeded = Seeded::new(u64::from(std::process::id()));
    let cluster = Cluster::start(dir.path(), shape, &mut seeded).unwrap();
    let connect = |broker: &tests::cluster::Member| Client::connect(broker.plan.kafka);
    let mut clients: BTreeMap<i32, Client> =
        cluster.brokers.iter().map(|broker| (i32::from(broker.id), connect(broker))).collect();
    let records = batch(&[now_ms()]);
    for number in 0..TOPICS {
        let name = format!("new-{number}");
        let asked = clients.values_mut().nth(number % 3).unwrap();
        let topic = MetadataRequestTopic { name: Some(&name), ..MetadataRequestTopic::default() };
        let request = MetadataRequest { topics: Some(vec![topic]), ..MetadataRequest::default() };
        let answer = asked.ask(Api::Metadata, 12, &request);
        let told = &answer.read::<MetadataResponse<'_>>().topics[0];
        assert_eq!((told.error_code, told.partitions.len()), (ErrorCode::None, 3), "{name}");
        for partition in &told.partitions {
            assert_eq!(partition.error_code, ErrorCode::None, "{name}");
            let index = partition.partition_index;
            let request = ProduceRequest {
                acks: -1,
                timeout_ms: 30_000,
                topic_data: vec![TopicProduceData {
                    name: &name,
                    partition_data: vec![PartitionProduceData { index, records: Some(&records) }],
                    ..TopicProduceData::default()
                }],
                ..ProduceRequest::default()
            };
            let leader = clients.get_mut(&partition.leader_id).unwrap();
            let begun = Instant::now();
            loop {
                let answer = leader.ask(Api::Produce, 11, &request);
                let told = answer.read::<ProduceResponse<'_>>();
                match told.responses[0].partition_responses[0].error_code {
                    ErrorCode::None => break,
                    // The leader receives the topic's metadata a few milliseconds after the queried
                    // broker.
                    ErrorCode::UnknownTopicOrPartition if begun.elapsed() < HEARD_WITHIN => {}
                    code => panic!("{name}-{index} at {}: {code}", partition.leader_id),
                }
            }
        }
    }
}
