//! One request for each API of the non-classic group types (KIP-848, KIP-932, KIP-1071).

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse,
};
use protocol::kafka::consumer_group_describe::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
};
use protocol::kafka::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use protocol::kafka::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
};
use protocol::kafka::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, ShareOffsetsGroup,
};
use protocol::kafka::share_acknowledge::{ShareAcknowledgeRequest, ShareAcknowledgeResponse};
use protocol::kafka::share_fetch::{ShareFetchRequest, ShareFetchResponse};
use protocol::kafka::share_group_describe::{
    ShareGroupDescribeRequest, ShareGroupDescribeResponse,
};
use protocol::kafka::share_group_heartbeat::{
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};
use protocol::kafka::streams_group_describe::{
    StreamsGroupDescribeRequest, StreamsGroupDescribeResponse,
};
use protocol::kafka::streams_group_heartbeat::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, StreamsTopology, Subtopology,
};

use super::super::{GROUP, TOPIC};
use super::call;
use crate::wire::Client;

/// Sends a typical request for `api` and returns its error code.
pub(super) fn code(client: &mut Client, api: Api) -> ErrorCode {
    match api {
        Api::ConsumerGroupHeartbeat => {
            let request = ConsumerGroupHeartbeatRequest {
                group_id: "group-of-none",
                member_id: "m",
                member_epoch: 5,
                subscribed_topic_names: Some(vec![TOPIC]),
                ..ConsumerGroupHeartbeatRequest::default()
            };
            call(client, 1, &request).read::<ConsumerGroupHeartbeatResponse<'_>>().error_code
        }
        Api::ConsumerGroupDescribe => {
            let request = ConsumerGroupDescribeRequest {
                group_ids: vec!["group-of-none"],
                ..ConsumerGroupDescribeRequest::default()
            };
            let response = call(client, 1, &request);
            response.read::<ConsumerGroupDescribeResponse<'_>>().groups[0].error_code
        }
        Api::ShareGroupHeartbeat => {
            let request = ShareGroupHeartbeatRequest {
                group_id: "group-of-none",
                member_id: "m",
                member_epoch: 5,
                subscribed_topic_names: Some(vec![TOPIC]),
                ..ShareGroupHeartbeatRequest::default()
            };
            call(client, 1, &request).read::<ShareGroupHeartbeatResponse<'_>>().error_code
        }
        Api::ShareGroupDescribe => {
            let group_ids = vec!["group-of-none"];
            let request = ShareGroupDescribeRequest { group_ids, ..Default::default() };
            call(client, 1, &request).read::<ShareGroupDescribeResponse<'_>>().groups[0].error_code
        }
        Api::StreamsGroupHeartbeat => {
            let part = Subtopology { source_topics: vec![TOPIC], ..Subtopology::default() };
            let request = StreamsGroupHeartbeatRequest {
                group_id: "group-of-none",
                member_id: "m",
                topology: Some(StreamsTopology { epoch: 0, subtopologies: vec![part] }),
                ..StreamsGroupHeartbeatRequest::default()
            };
            call(client, 1, &request).read::<StreamsGroupHeartbeatResponse<'_>>().error_code
        }
        Api::StreamsGroupDescribe => {
            let group_ids = vec!["group-of-none"];
            let request = StreamsGroupDescribeRequest { group_ids, ..Default::default() };
            call(client, 1, &request).read::<StreamsGroupDescribeResponse<'_>>().groups[0]
                .error_code
        }
        Api::ShareFetch => {
            let request = ShareFetchRequest {
                group_id: Some(GROUP),
                member_id: Some("m"),
                share_session_epoch: 7,
                ..ShareFetchRequest::default()
            };
            call(client, 2, &request).read::<ShareFetchResponse<'_>>().error_code
        }
        Api::ShareAcknowledge => {
            let request = ShareAcknowledgeRequest {
                group_id: Some(GROUP),
                member_id: Some("m"),
                share_session_epoch: 7,
                ..ShareAcknowledgeRequest::default()
            };
            call(client, 2, &request).read::<ShareAcknowledgeResponse<'_>>().error_code
        }
        Api::DescribeShareGroupOffsets => {
            let groups = vec![ShareOffsetsGroup { group_id: "group-of-none", topics: None }];
            let response =
                call(client, 1, &DescribeShareGroupOffsetsRequest { groups, ..Default::default() });
            response.read::<DescribeShareGroupOffsetsResponse<'_>>().groups[0].error_code
        }
        Api::AlterShareGroupOffsets => {
            let request =
                AlterShareGroupOffsetsRequest { group_id: "group-of-none", topics: vec![] };
            call(client, 0, &request).read::<AlterShareGroupOffsetsResponse<'_>>().error_code
        }
        Api::DeleteShareGroupOffsets => {
            let request =
                DeleteShareGroupOffsetsRequest { group_id: "group-of-none", topics: vec![] };
            call(client, 0, &request).read::<DeleteShareGroupOffsetsResponse<'_>>().error_code
        }
        _ => unreachable!("{api:?} is not about these groups"),
    }
}
