//! Decodes every field of a frame of any kind, for tests and fuzzing.

use super::error_response::ErrorResponse;
use super::{
    Frame, FrameError, Kind, cluster, fetch, handshake, kafka_call, metadata, offsets, produce,
    producer, quorum, raft, replica,
};

/// Decodes a frame according to its kind, reads its contents, and returns a count of the bytes and
/// items visited.
///
/// # Errors
/// Fails if the frame or its message is malformed.
pub fn visit(bytes: &[u8]) -> Result<usize, FrameError> {
    let frame = Frame::parse(bytes)?;
    let mut seen = frame.payload().len();
    match (frame.kind(), frame.is_response()) {
        (Kind::Error, _) => seen += ErrorResponse::read(&frame)?.map_or(0, |it| it.message.len()),
        (Kind::Hello, false) => seen += handshake::HandshakeRequest::read(&frame)?.client_id.len(),
        (Kind::Hello, true) => seen += handshake::HandshakeResponse::read(&frame)?.cluster_id.len(),
        (Kind::Metadata, false) => {
            seen += metadata::MetadataRequestView::read(&frame)?.topics().count();
        }
        (Kind::Metadata, true) => {
            let response = metadata::MetadataResponseView::read(&frame)?;
            for broker in response.brokers() {
                seen += broker.host().len() + broker.rack().len() + broker.lane_ports().count();
            }
            for topic in response.topics() {
                seen += topic.name().len();
                for partition in topic.partitions() {
                    seen += partition.replicas().count() + partition.in_sync().count();
                }
            }
        }
        (Kind::Produce, false) => {
            let request = produce::ProduceRequestView::read(&frame)?;
            seen += request.batches().map(|(_, batch)| batch.len()).sum::<usize>();
        }
        (Kind::Produce, true) => {
            let response = produce::ProduceResponseView::read(&frame)?;
            seen += response.outcomes().count();
            seen += response.problems().map(|it| it.message.len()).sum::<usize>();
        }
        (Kind::Fetch, false) => seen += fetch::FetchRequestView::read(&frame)?.entries().count(),
        (Kind::Fetch, true) => {
            let response = fetch::FetchResponseView::read(&frame)?;
            seen += response.outcomes().map(|(_, batches)| batches.len()).sum::<usize>();
            seen += response.aborted().count();
        }
        (Kind::ListOffsets, false) => {
            seen += offsets::ListOffsetsRequestView::read(&frame)?.entries().count();
        }
        (Kind::ListOffsets, true) => {
            seen += offsets::ListOffsetsResponseView::read(&frame)?.outcomes().count();
        }
        (Kind::InitProducer, false) => {
            seen +=
                producer::InitProducerRequest::read(&frame)?.transactional_id.map_or(0, str::len);
        }
        (Kind::InitProducer, true) => {
            let _identity = producer::InitProducerResponse::read(&frame)?;
        }
        (Kind::Heartbeat, false) => {
            let _alive = cluster::Heartbeat::read(&frame)?;
        }
        (Kind::Heartbeat, true) => {
            let _state = cluster::HeartbeatResponse::read(&frame)?;
        }
        (Kind::Follow, false) => {
            let _version = cluster::FollowRequest::read(&frame)?;
        }
        (Kind::Follow, true) => {
            let _part = cluster::FollowResponse::read(&frame)?;
        }
        (Kind::Decide, false) => {
            let _wanted = cluster::DecideRequest::read(&frame)?;
        }
        (Kind::Decide, true) => {
            let _version = cluster::DecideResponse::read(&frame)?;
        }
        (Kind::KafkaCall, false) => {
            let _request = kafka_call::KafkaCallRequest::read(&frame)?;
        }
        (Kind::KafkaCall, true) => {
            let _response = kafka_call::KafkaCallResponse::read(&frame)?;
        }
        (Kind::Raft, _) => {
            let message = raft::MessageView::read(&frame)?;
            seen += message.fixed().context.len();
            seen += message.entries().map(|it| it.data.len() + it.context.len()).sum::<usize>();
            seen += message.snapshot().map_or(0, |it| it.2.len() + it.3.len());
        }
        (Kind::SnapshotPiece, false) => {
            let _piece = quorum::SnapshotPiece::read(&frame)?;
        }
        (Kind::SnapshotPiece, true) => {
            let _file = quorum::SnapshotPieceResponse::read(&frame)?;
        }
        (Kind::Identify, false) => seen += quorum::CoordinatorIdentity::read(&frame)?.quorum.len(),
        (Kind::Identify, true) => {
            seen += quorum::CoordinatorIdentity::read_response(&frame)?.quorum.len();
        }
        (Kind::Quorum, false) => {
            seen += quorum::QuorumRequest::read(&frame)?.add.map_or(0, str::len);
        }
        (Kind::Quorum, true) => {
            let response = quorum::QuorumResponseView::read(&frame)?;
            seen += response.members().map(|it| it.address.len()).sum::<usize>();
        }
        (Kind::ReplicaFetch, false) => {
            let request = replica::ReplicaFetchRequestView::read(&frame)?;
            seen += request.entries().count() + request.forgotten().count();
        }
        (Kind::ReplicaFetch, true) => {
            let response = replica::ReplicaFetchResponseView::read(&frame)?;
            seen += response.outcomes().map(|(_, batches)| batches.len()).sum::<usize>();
        }
    }
    Ok(seen)
}
