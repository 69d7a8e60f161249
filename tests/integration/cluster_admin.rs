//! Administrative requests that need more than one node.

use protocol::kafka::Api;
use protocol::kafka::create_topics::{CreatableTopic, CreateTopicsRequest, CreateTopicsResponse};
use protocol::kafka::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, TopicRequest,
};
use protocol::kafka::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, QuorumPartition, QuorumTopic,
};
use protocol::kafka::unregister_controller::{
    UnregisterControllerRequest, UnregisterControllerResponse,
};
use protocol::{ErrorCode, ProducerEpoch, ProducerId};
use tests::wire::Wire;

use crate::fixture::{end_cluster, now_ms, start_cluster};
use crate::wait::until;
use crate::wire::{Client, idempotent};

#[test]
fn followers_describe_their_producers() {
    let Some(cluster) = start_cluster("describe-producers", 2, "") else { return };
    let ports: Vec<u16> = cluster.brokers.iter().map(|broker| broker.plan.kafka).collect();
    let topic = CreatableTopic {
        name: "t",
        num_partitions: 1,
        replication_factor: 2,
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    until("both brokers are registered and the topic is created", || {
        let response = Client::connect(ports[0]).call(Api::CreateTopics, 7, &request);
        response.read::<CreateTopicsResponse<'_>>().topics[0].error_code == ErrorCode::None
    });
    let producer = (ProducerId::new(7).unwrap(), ProducerEpoch::new(0).unwrap());
    let records = idempotent(producer, 0, &[now_ms(); 3]);
    let accepts =
        |port: &u16| Wire::connect(*port).unwrap().produce("t", 0, &records).unwrap().0 == 0;
    until("the leader accepts the batch", || ports.iter().any(accepts));

    let topics = vec![TopicRequest { name: "t", partition_indexes: vec![0] }];
    let request = DescribeProducersRequest { topics };
    for port in ports {
        until("the replica describes the producer", || {
            let response = Client::connect(port).call(Api::DescribeProducers, 0, &request);
            let body = response.read::<DescribeProducersResponse<'_>>();
            let producers = body.topics[0].partitions[0].active_producers.iter();
            producers.map(|it| (it.producer_id, it.last_sequence)).eq([(7, 2)])
        });
    }
    end_cluster(cluster);
}

#[test]
fn unregister_controller_does_not_remove_a_voter() {
    let Some(cluster) = start_cluster("unregister-controller", 1, "") else { return };
    let mut client = Client::connect(cluster.brokers[0].plan.kafka);
    let partitions = vec![QuorumPartition::default()];
    let topics = vec![QuorumTopic { topic_name: "__cluster_metadata", partitions }];
    let response = client.call(Api::DescribeQuorum, 2, &DescribeQuorumRequest { topics });
    let voter = response.read::<DescribeQuorumResponse<'_>>().topics[0].partitions[0].leader_id;
    let unknown = ErrorCode::ControllerIdNotRegistered;
    for (controller_id, expected) in
        [(voter, ErrorCode::InvalidRequest), (77, unknown), (-1, unknown)]
    {
        let request = UnregisterControllerRequest { controller_id };
        let response = client.call(Api::UnregisterController, 0, &request);
        assert_eq!(response.read::<UnregisterControllerResponse<'_>>().error_code, expected);
    }
    end_cluster(cluster);
}
