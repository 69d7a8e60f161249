//! An auto-created topic is included in the very Metadata response that triggers its creation, on
//! any broker of the cluster (`docs/decisions/0004-topics-on-first-use.md`).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use protocol::kafka::produce::ProduceResponse;
use tempfile::TempDir;
use tests::cluster::{Cluster, ClusterSpec};
use tests::paths;
use tests::seeded::SeededRng;

use crate::fixture::{is_apache_kafka, now_ms};
use crate::requests::produce_request;
use crate::wire::{Client, batch};

const TOPICS: usize = 9;
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn first_metadata_response_names_leaders_that_accept_records() {
    // Apache Kafka first responds that the topic does not exist.
    if is_apache_kafka() {
        return;
    }
    let dir = TempDir::new_in(paths::target()).unwrap();
    let shape = ClusterSpec {
        coordinators: 1,
        brokers: 3,
        arguments: ["--shards", "1", "--memory", "64MiB"].map(str::to_owned).into(),
        defaults: vec![("num.partitions", 3), ("default.replication.factor", 2)],
        ..ClusterSpec::default()
    };
    let mut seeded = SeededRng::new(u64::from(std::process::id()));
    let cluster = Cluster::start(dir.path(), shape, &mut seeded).unwrap();
    let connect = |broker: &tests::cluster::ClusterNode| Client::connect(broker.plan.kafka);
    let mut clients: BTreeMap<i32, Client> =
        cluster.brokers.iter().map(|broker| (i32::from(broker.id), connect(broker))).collect();
    let records = batch(&[now_ms()]);
    for number in 0..TOPICS {
        let name = format!("new-{number}");
        let queried = clients.values_mut().nth(number % 3).unwrap();
        let topic = MetadataRequestTopic { name: Some(&name), ..MetadataRequestTopic::default() };
        let request = MetadataRequest { topics: Some(vec![topic]), ..MetadataRequest::default() };
        let response = queried.call(Api::Metadata, 12, &request);
        let decoded = &response.read::<MetadataResponse<'_>>().topics[0];
        assert_eq!((decoded.error_code, decoded.partitions.len()), (ErrorCode::None, 3), "{name}");
        for partition in &decoded.partitions {
            assert_eq!(partition.error_code, ErrorCode::None, "{name}");
            let index = partition.partition_index;
            let request = produce_request(&name, index, &records);
            let leader = clients.get_mut(&partition.leader_id).unwrap();
            let started_at = Instant::now();
            loop {
                let response = leader.call(Api::Produce, 11, &request);
                let decoded = response.read::<ProduceResponse<'_>>();
                match decoded.responses[0].partition_responses[0].error_code {
                    ErrorCode::None => break,
                    // The leader receives the topic's metadata a few milliseconds after the queried
                    // broker.
                    ErrorCode::UnknownTopicOrPartition
                        if started_at.elapsed() < PROPAGATION_TIMEOUT => {}
                    code => panic!("{name}-{index} at {}: {code}", partition.leader_id),
                }
            }
        }
    }
}
