//! Helpers shared by native messages: ids, partitions and payload slicing.

use super::frame::{Frame, FrameError};
use super::generated::corelog::native as generated;
use crate::ids::{PartitionIndex, TopicId, TopicPartition};

pub(super) fn uuid(id: TopicId) -> generated::Uuid {
    generated::Uuid::new(&id.get())
}

pub(super) fn topic_id(id: &generated::Uuid) -> TopicId {
    TopicId::new(id.bytes().into())
}

/// Converts a topic id and an index that [`check_index`] has validated.
pub(super) fn partition(topic: &generated::Uuid, index: i32) -> TopicPartition {
    let index = PartitionIndex::new(index).expect("decoding rejects negative indexes");
    TopicPartition { topic: topic_id(topic), index }
}

pub(super) fn check_index(frame: &Frame<'_>, index: i32) -> Result<(), FrameError> {
    if index >= 0 { Ok(()) } else { Err(frame.invalid_field("a negative partition index")) }
}

/// Checks that the entries' sizes add up to the payload length.
pub(super) fn check_payload(
    frame: &Frame<'_>,
    sizes: impl Iterator<Item = u32>,
) -> Result<(), FrameError> {
    let total: u64 = sizes.map(u64::from).sum();
    if usize::try_from(total) == Ok(frame.payload().len()) {
        Ok(())
    } else {
        Err(frame.invalid_field("batch sizes that do not add up to the payload length"))
    }
}

/// Sums the entries' sizes, for encoding a frame.
pub(super) fn payload_bytes(sizes: impl Iterator<Item = u32>) -> usize {
    sizes.map(|bytes| bytes as usize).fold(0, usize::saturating_add)
}

/// Splits the next `bytes` bytes off the payload.
pub(super) fn take_payload<'a>(rest: &mut &'a [u8], bytes: u32) -> &'a [u8] {
    let (taken, after) =
        rest.split_at_checked(bytes as usize).expect("decoding checked that the sizes add up");
    *rest = after;
    taken
}

/// Rejects a payload on a message that must not have one.
pub(super) fn no_payload(frame: &Frame<'_>) -> Result<(), FrameError> {
    if frame.payload().is_empty() {
        Ok(())
    } else {
        Err(frame.invalid_field("an unexpected payload"))
    }
}
