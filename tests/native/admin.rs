//! Tests topic and config administration over the native protocol.

use protocol::kafka::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use protocol::kafka::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use protocol::kafka::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use protocol::kafka::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use protocol::native::metadata::{self, TopicRef};
use protocol::{ErrorCode, TopicId};

use super::peer::{Peer, frame};
use super::serving;

fn metadata(peer: &mut Peer, request: &metadata::MetadataRequest<'_>) -> Vec<u8> {
    peer.round_trip(&[], |id, encoder| request.encode(id, encoder))
}

#[test]
fn topics_are_created_described_grown_and_deleted() {
    let mut peer = Peer::with_handshake();
    let id = peer.create("admin-life", 3);
    let refs = [
        TopicRef::Name("admin-life"),
        TopicRef::Id(id),
        TopicRef::Name("admin-nowhere"),
        TopicRef::Id(TopicId::new([7; 16])),
        TopicRef::Name("admin/life"),
    ];
    let response = metadata(&mut peer, &metadata::MetadataRequest::describe(&refs));
    let response_frame = frame(&response);
    let view = metadata::MetadataResponseView::read(&response_frame).unwrap();
    assert_eq!((view.cluster_id(), view.controller()), (&*serving().cluster_id, 1));
    let brokers: Vec<_> = view.brokers().collect();
    assert_eq!(brokers.len(), 1);
    assert_eq!((brokers[0].id(), brokers[0].host(), brokers[0].rack()), (1, "127.0.0.1", "here"));
    assert_eq!((brokers[0].port(), brokers[0].lanes()), (serving().native.port(), 2));
    let errors: Vec<_> = view.topics().map(|topic| topic.error()).collect();
    let expected = [
        ErrorCode::None,
        ErrorCode::None,
        ErrorCode::UnknownTopicOrPartition,
        ErrorCode::UnknownTopicId,
        ErrorCode::InvalidTopicException,
    ];
    assert_eq!(errors, expected);
    for topic in view.topics().take(2) {
        assert_eq!((topic.name(), topic.id(), topic.partition_count()), ("admin-life", id, 3));
        let partitions: Vec<_> = topic.partitions().collect();
        let indexes: Vec<_> = partitions.iter().map(metadata::PartitionView::index).collect();
        assert_eq!(indexes, [0, 1, 2]);
        assert!(partitions.iter().all(|it| it.leader() == 1 && it.replicas().eq([1])));
        let mut lanes: Vec<_> = partitions.iter().map(metadata::PartitionView::lane).collect();
        lanes.sort_unstable();
        lanes.dedup();
        assert_eq!(lanes, [0, 1], "three partitions are on both shards");
    }

    let topics = vec![CreatePartitionsTopic { name: "admin-life", count: 5, assignments: None }];
    let request = CreatePartitionsRequest { topics, timeout_ms: 30_000, validate_only: false };
    assert_eq!(peer.call(&request).results[0].error_code, ErrorCode::None);
    let response = metadata(&mut peer, &metadata::MetadataRequest::describe(&refs[..1]));
    let response_frame = frame(&response);
    let view = metadata::MetadataResponseView::read(&response_frame).unwrap();
    assert_eq!(view.topics().next().unwrap().partitions().len(), 5);

    let topics = vec![DeleteTopicState { name: None, topic_id: id }];
    let request = DeleteTopicsRequest { topics, topic_names: Vec::new(), timeout_ms: 30_000 };
    assert_eq!(peer.call(&request).responses[0].error_code, ErrorCode::None);
    let response = metadata(&mut peer, &metadata::MetadataRequest::describe(&refs[1..2]));
    let response_frame = frame(&response);
    let view = metadata::MetadataResponseView::read(&response_frame).unwrap();
    assert_eq!(view.topics().next().unwrap().error(), ErrorCode::UnknownTopicId);
}

#[test]
fn metadata_creates_missing_topic_on_request() {
    let mut peer = Peer::with_handshake();
    let refs = [TopicRef::Name("admin-on-use"), TopicRef::Name("admin-on-use")];
    for create in [false, true] {
        let request =
            metadata::MetadataRequest { create, ..metadata::MetadataRequest::describe(&refs) };
        let response = metadata(&mut peer, &request);
        let response_frame = frame(&response);
        let view = metadata::MetadataResponseView::read(&response_frame).unwrap();
        assert_eq!(view.topics().len(), 2);
        for topic in view.topics() {
            let expected =
                if create { ErrorCode::None } else { ErrorCode::UnknownTopicOrPartition };
            assert_eq!(topic.error(), expected);
            assert_eq!(topic.partition_count() > 0, create);
        }
    }
}

#[test]
fn all_topics_are_listed_in_order_of_their_names() {
    let mut peer = Peer::with_handshake();
    for name in ["list-c", "list-a", "list-b"] {
        peer.create(name, 1);
    }
    let response = metadata(&mut peer, &metadata::MetadataRequest::list("list-a"));
    let response_frame = frame(&response);
    let view = metadata::MetadataResponseView::read(&response_frame).unwrap();
    let names: Vec<_> = view.topics().map(|topic| topic.name()).collect();
    assert_eq!(names[..2], ["list-b", "list-c"]);
    assert!(names.is_sorted());
    assert!(view.topics().all(|topic| topic.partitions().len() == 0));
    assert_eq!(view.next_after(), None);
    let response = metadata(&mut peer, &metadata::MetadataRequest::cluster());
    let response_frame = frame(&response);
    assert_eq!(metadata::MetadataResponseView::read(&response_frame).unwrap().topics().len(), 0);
}

#[test]
fn configs_are_described_and_changed() {
    let mut peer = Peer::with_handshake();
    peer.create("admin-configs", 1);
    let (resource_type, resource_name, name) = (2, "admin-configs", "retention.ms");
    for (validate_only, expected) in [(true, "604800000"), (false, "123456")] {
        let configs = vec![AlterableConfig { name, config_operation: 0, value: Some("123456") }];
        let resources = vec![AlterConfigsResource { resource_type, resource_name, configs }];
        let response = peer.call(&IncrementalAlterConfigsRequest { resources, validate_only });
        assert_eq!(response.responses[0].error_code, ErrorCode::None);
        let configuration_keys = Some(vec![name]);
        let resources =
            vec![DescribeConfigsResource { resource_type, resource_name, configuration_keys }];
        let response = peer.call(&DescribeConfigsRequest { resources, ..Default::default() });
        assert_eq!(response.results[0].configs[0].value, Some(expected));
    }
}
