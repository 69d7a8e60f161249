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
use crate::coordinators::shares::{self, Kept};
use crate::shard::Shard;

/// Returns the persisted state of share partitions.
pub(in crate::server) async fn read(
    shard: &Rc<Shard>,
    body: &ReadShareGroupStateRequest<'_>,
) -> ReadShareGroupStateResponse<'static> {
    let mut results = Vec::with_capacity(body.topics.len());
    for topic in &body.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for asked in &topic.partitions {
            let read = match find(&shard.view.image(), topic.topic_id, asked.partition) {
                Ok(id) => shares::read_here(shard, body.group_id, id, asked.leader_epoch).await,
                Err(code) => Err(code),
            };
            let partition = asked.partition;
            partitions.push(match read {
                Ok((kept, state_epoch)) => {
                    let Kept { start, batches } =
                        kept.unwrap_or(Kept { start: -1, batches: Vec::new() });
                    ReadStatePartitionResult {
                        partition,
                        state_epoch,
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
        for told in &topic.partitions {
            let kept = Kept { start: told.start_offset, batches: told.state_batches.clone() };
            let epochs = (told.leader_epoch, told.state_epoch);
            let written = match find(&shard.view.image(), topic.topic_id, told.partition) {
                Ok(id) => shares::write_here(shard, body.group_id, id, epochs, kept).await,
                Err(code) => Err(code),
            };
            partitions.push(WriteStatePartitionResult {
                partition: told.partition,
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
            let forgotten = match find(&shard.view.image(), topic.topic_id, named.partition) {
                Ok(id) => shares::forget_here(shard, body.group_id, id).await,
                Err(code) => Err(code),
            };
            partitions.push(DeleteStatePartitionResult {
                partition: named.partition,
                error_code: forgotten.err().unwrap_or(ErrorCode::None),
                ..DeleteStatePartitionResult::default()
            });
        }
        results.push(DeleteStateResult { topic_id: topic.topic_id, partitions });
    }
    DeleteShareGroupStateResponse { results }
}
