//! ReadShareGroupState, WriteShareGroupState and DeleteShareGroupState (keys 84 to 86):
//! inter-broker requests from the leader of a share partition to the share coordinator on this
//! broker. Clients never send them.

use std::rc::Rc;

use protocol::ErrorCode;
use protocol::kafka::delete_share_group_state::{
    DeleteShareGroupStateRequest, DeleteShareGroupStateResponse, DeleteStatePartitionResult,
    DeleteStateResult,
};
use protocol::kafka::read_share_group_state::{
    ReadShareGroupStateRequest, ReadShareGroupStateResponse, ReadStatePartitionResult,
    ReadStateResult,
};
use protocol::kafka::write_share_group_state::{
    WriteShareGroupStateRequest, WriteShareGroupStateResponse, WriteStatePartitionResult,
    WriteStateResult,
};

use super::share_acknowledge::find;
use crate::coordinators::shares::{self, ShareSnapshot, StateWrite};
use crate::shard::Shard;

/// Returns the persisted state of share partitions.
pub(in crate::server) async fn read(
    shard: &Rc<Shard>,
    body: &ReadShareGroupStateRequest<'_>,
) -> ReadShareGroupStateResponse<'static> {
    let mut results = Vec::with_capacity(body.topics.len());
    for topic in &body.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for requested in &topic.partitions {
            let read = match find(&shard.view.image(), topic.topic_id, requested.partition) {
                Ok(id) => {
                    shares::read_local_state(shard, body.group_id, id, requested.leader_epoch).await
                }
                Err(code) => Err(code),
            };
            let partition = requested.partition;
            partitions.push(match read {
                Ok(state) => {
                    let ShareSnapshot { start, batches } =
                        state.snapshot.unwrap_or(ShareSnapshot { start: -1, batches: Vec::new() });
                    ReadStatePartitionResult {
                        partition,
                        state_epoch: state.epoch,
                        epoch_history: state.epoch_history,
                        start_offset: start,
                        state_batches: batches,
                        ..ReadStatePartitionResult::default()
                    }
                }
                Err(error_code) => ReadStatePartitionResult {
                    partition,
                    error_code,
                    ..ReadStatePartitionResult::default()
                },
            });
        }
        results.push(ReadStateResult { topic_id: topic.topic_id, partitions });
    }
    ReadShareGroupStateResponse { results }
}

/// Persists the state of share partitions.
pub(in crate::server) async fn write(
    shard: &Rc<Shard>,
    body: &WriteShareGroupStateRequest<'_>,
) -> WriteShareGroupStateResponse<'static> {
    let mut results = Vec::with_capacity(body.topics.len());
    for topic in &body.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for update in &topic.partitions {
            let snapshot =
                ShareSnapshot { start: update.start_offset, batches: update.state_batches.clone() };
            let write = StateWrite {
                leader_epoch: update.leader_epoch,
                state_epoch: update.state_epoch,
                snapshot,
                epoch_history: update.epoch_history.clone(),
            };
            let written = match find(&shard.view.image(), topic.topic_id, update.partition) {
                Ok(id) => shares::write_local_state(shard, body.group_id, id, write).await,
                Err(code) => Err(code),
            };
            partitions.push(WriteStatePartitionResult {
                partition: update.partition,
                error_code: written.err().unwrap_or(ErrorCode::None),
                ..WriteStatePartitionResult::default()
            });
        }
        results.push(WriteStateResult { topic_id: topic.topic_id, partitions });
    }
    WriteShareGroupStateResponse { results }
}

/// Deletes the state of share partitions.
pub(in crate::server) async fn delete(
    shard: &Rc<Shard>,
    body: &DeleteShareGroupStateRequest<'_>,
) -> DeleteShareGroupStateResponse<'static> {
    let mut results = Vec::with_capacity(body.topics.len());
    for topic in &body.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for named in &topic.partitions {
            let deleted = match find(&shard.view.image(), topic.topic_id, named.partition) {
                Ok(id) => {
                    shares::delete_local_state(shard, body.group_id, id, named.state_epoch).await
                }
                Err(code) => Err(code),
            };
            partitions.push(DeleteStatePartitionResult {
                partition: named.partition,
                error_code: deleted.err().unwrap_or(ErrorCode::None),
                ..DeleteStatePartitionResult::default()
            });
        }
        results.push(DeleteStateResult { topic_id: topic.topic_id, partitions });
    }
    DeleteShareGroupStateResponse { results }
}
