//! Converts the message sets (formats 0 and 1) of a Produce request to record batches. That can
//! take seconds, so all but small uncompressed ones are converted on the blocking pool.

use std::rc::Rc;

use bytes::Bytes;
use metadata::Topic;
use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::batch::compress::output_limit;
use protocol::batch::legacy::{self, MessageSetError};
use protocol::kafka::produce::walk::ProduceWalk;

use crate::partitions::partition::ProduceError;
use crate::server::authorizer::Authorizer;
use crate::server::kafka::Request;
use crate::shard::latency::trace::WaitReason;
use crate::shard::metrics::Count;
use crate::shard::{Shard, settings};

/// The largest uncompressed message set that is converted on the shard.
const INLINE_BYTES_MAX: usize = 256 << 10;
/// The size of the length that precedes a partition's records in versions 0 to 2.
const LENGTH_BYTES: usize = size_of::<i32>();

/// Replaces each message set in the request's frame by a record batch. Returns each partition's
/// error, if any; those partitions keep their message sets.
pub(super) async fn convert_request(
    request: &mut Request,
    authorizer: &Authorizer,
) -> Vec<Option<ProduceError>> {
    let (shard, frame, mut errors) = (&request.shard, &request.frame, Vec::new());
    let Ok(body) = ProduceWalk::new(&mut request.body(), request.version) else { return errors };
    let (mut converted, mut copied_until) = (Vec::new(), 0);
    let mut budget_bytes = output_limit(frame.len());
    for topic in body.topics() {
        shard.world.yield_if_needed().await;
        let found = find_topic(shard, authorizer, topic.name);
        for partition in topic.partitions() {
            shard.world.yield_if_needed().await;
            let Some(records) = partition.records.filter(|it| legacy::is_message_set(it)) else {
                errors.push(None);
                continue;
            };
            let led = found.clone().and_then(|(topic, max)| {
                check_leader(shard, &topic, partition.index).map(|()| max)
            });
            let batch = match led {
                Ok(max) => convert(shard, frame.slice_ref(records), max, &mut budget_bytes).await,
                Err(code) => Err(code.into()),
            };
            if let Ok(batch) = &batch {
                let start = records.as_ptr().addr() - frame.as_ptr().addr();
                let length = i32::try_from(batch.len()).expect("a batch is smaller than 2 GiB");
                converted.extend_from_slice(&frame[copied_until..start - LENGTH_BYTES]);
                converted.extend_from_slice(&length.to_be_bytes());
                converted.extend_from_slice(batch);
                copied_until = start + records.len();
            }
            errors.push(batch.err());
        }
    }
    if copied_until > 0 {
        converted.extend_from_slice(&frame[copied_until..]);
        if shard.delays_producers() {
            shard.wait_for_capacity().await;
        }
        // The log may keep this buffer, and would not account for spare capacity.
        request.frame = converted.into_boxed_slice().into();
    }
    errors
}

/// Returns the topic and its `max.message.bytes`, if the client may write to it.
fn find_topic(
    shard: &Shard,
    authorizer: &Authorizer,
    name: &str,
) -> Result<(Rc<Topic>, usize), ErrorCode> {
    // The append audits a denial.
    if !authorizer.is_allowed(Operation::Write, ResourceType::Topic, name) {
        return Err(ErrorCode::TopicAuthorizationFailed);
    }
    let image = shard.view.image();
    let topic = image.topic_by_name(name).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    Ok((Rc::clone(topic), settings::topic_batch_bytes_max(shard, &image, topic)))
}

fn check_leader(shard: &Shard, topic: &Topic, index: i32) -> Result<(), ErrorCode> {
    match usize::try_from(index).ok().and_then(|it| topic.partitions.get(it)) {
        Some(partition) if partition.leader == Some(shard.node.broker_id) => Ok(()),
        Some(_) => Err(ErrorCode::NotLeaderOrFollower),
        None => Err(ErrorCode::UnknownTopicOrPartition),
    }
}

async fn convert(
    shard: &Rc<Shard>,
    message_set: Bytes,
    bytes_max: usize,
    budget_bytes: &mut usize,
) -> Result<Vec<u8>, ProduceError> {
    let is_cheap = message_set.len() <= INLINE_BYTES_MAX && !legacy::is_compressed(&message_set);
    let mut budget = *budget_bytes;
    let mut work = move || (legacy::convert_within(&message_set, bytes_max, &mut budget), budget);
    let result: Result<_, MessageSetError>;
    (result, *budget_bytes) = if is_cheap {
        work()
    } else {
        let _timer = shard.time_wait(WaitReason::Validation);
        shard.world.compute(work).await?
    };
    shard.metrics.add(Count::ProduceConversions, result.is_ok().into());
    result.map_err(|error| ProduceError::new(error.code(), error.to_string()))
}
