//! A name that is repeated in a request gets only one entry in the response.

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::consumer_group_describe::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
};
use protocol::kafka::describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
use protocol::kafka::describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse,
};
use protocol::kafka::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchResponse,
};

use crate::consumer_groups::find;
use crate::fixture::is_apache_kafka;
use crate::wire::Server;

#[test]
fn repeated_names_do_not_enlarge_the_response() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&[]);
    let mut client = server.connect();
    find(&mut client, "a");
    let names = || vec!["a", "b", "a"];

    let request = DescribeGroupsRequest { groups: names(), ..Default::default() };
    let response = client.call(Api::DescribeGroups, 5, &request);
    assert_eq!(response.read::<DescribeGroupsResponse<'_>>().groups.len(), 2);

    let request = ConsumerGroupDescribeRequest { group_ids: names(), ..Default::default() };
    let response = client.call(Api::ConsumerGroupDescribe, 0, &request);
    assert_eq!(response.read::<ConsumerGroupDescribeResponse<'_>>().groups.len(), 2);

    let request = DescribeTransactionsRequest { transactional_ids: names() };
    let response = client.call(Api::DescribeTransactions, 0, &request);
    assert_eq!(response.read::<DescribeTransactionsResponse<'_>>().transaction_states.len(), 2);

    let topics =
        Some(vec![OffsetFetchRequestTopic { name: "t", partition_indexes: vec![0, 1, 0] }; 2]);
    let request = OffsetFetchRequest { group_id: "a", topics, ..Default::default() };
    let response = client.call(Api::OffsetFetch, 7, &request);
    let topics = response.read::<OffsetFetchResponse<'_>>().topics;
    assert_eq!(topics.iter().flat_map(|it| &it.partitions).count(), 2);

    let groups = vec![OffsetFetchRequestGroup { group_id: "a", ..Default::default() }; 2];
    let response =
        client.call(Api::OffsetFetch, 8, &OffsetFetchRequest { groups, ..Default::default() });
    let groups = response.read::<OffsetFetchResponse<'_>>().groups;
    assert_eq!(
        [groups[0].error_code, groups[1].error_code],
        [ErrorCode::None, ErrorCode::InvalidRequest]
    );
}
