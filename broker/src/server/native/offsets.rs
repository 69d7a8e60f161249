//! Native ListOffsets and DeleteRecords.

use metadata::acl::Operation;
use protocol::ErrorCode;
use protocol::native::offsets::{
    Answer as Body, DeleteRecordsView, EARLIEST, LATEST, MAX_TIMESTAMP, Outcome, RequestView,
};
use protocol::native::{Kind, outcomes};

use super::{Fault, Request, not_found};
use crate::partitions::answer::Answer;
use crate::partitions::list_offsets::{Place, Question, Sought, look_up, trim};
use crate::partitions::scatter;

/// Looks up the requested offset of each partition.
pub(super) async fn list(request: &Request<'_>) -> Result<Answer, Fault> {
    let body = RequestView::read(&request.frame)?;
    let committed = body.read_committed();
    let image = request.shard.view.image();
    let may = |topic| request.rights.id(Operation::Describe, &image, topic);
    let allowed: Vec<bool> = body.entries().map(|entry| may(entry.partition.topic)).collect();
    let questions = body.entries().zip(&allowed).map(|(entry, may)| {
        let (epoch, sought) = (entry.leader_epoch, sought(entry.timestamp));
        (may.then_some(entry.partition), Question { epoch, sought, committed })
    });
    let answers = scatter::each(request.shard, questions.collect(), look_up).await;
    let outcomes: Vec<Outcome> = body
        .entries()
        .zip(answers.into_iter().zip(allowed))
        .map(|(entry, (answer, may))| {
            let refused = Err(ErrorCode::TopicAuthorizationFailed);
            let answer = if may { answer } else { refused };
            let error = answer.err().map(|code| not_found(&image, entry.partition, code));
            let place = answer.unwrap_or(Place::NONE);
            Outcome {
                partition: entry.partition,
                error: error.unwrap_or(ErrorCode::None),
                offset: place.offset,
                timestamp: place.timestamp,
                leader_epoch: place.epoch,
            }
        })
        .collect();
    let body = Body { outcomes: &outcomes };
    request.answer(|correlation, encoder| body.encode(correlation, encoder))
}

/// Converts a timestamp or sentinel value to an offset spec.
pub(super) fn sought(timestamp: i64) -> Result<Sought, ErrorCode> {
    match timestamp {
        LATEST => Ok(Sought::Latest),
        EARLIEST => Ok(Sought::Earliest),
        MAX_TIMESTAMP => Ok(Sought::LargestTimestamp),
        timestamp if timestamp >= 0 => Ok(Sought::From(timestamp)),
        _ => Err(ErrorCode::UnsupportedVersion),
    }
}

/// Advances the partitions' log start offsets. Responds once they are durable.
pub(super) async fn delete_records(request: &Request<'_>) -> Result<Answer, Fault> {
    let body = DeleteRecordsView::read(&request.frame)?;
    let before = request.shard.view.image();
    let may = |topic| request.rights.id(Operation::Delete, &before, topic);
    let refused: Vec<bool> = body.entries().map(|entry| !may(entry.partition.topic)).collect();
    let questions = body.entries().zip(&refused);
    let questions =
        questions.map(|(entry, refused)| ((!refused).then_some(entry.partition), entry.before));
    let answers = scatter::each(request.shard, questions.collect(), trim).await;
    let image = request.shard.view.image();
    let outcomes: Vec<outcomes::Outcome<'_>> = body
        .entries()
        .zip(answers)
        .zip(refused)
        .map(|((entry, answer), refused)| match answer {
            _ if refused => outcomes::Outcome {
                error: ErrorCode::TopicAuthorizationFailed,
                ..outcomes::Outcome::DONE
            },
            Ok(log_start_offset) => {
                outcomes::Outcome { log_start_offset, ..outcomes::Outcome::DONE }
            }
            Err(code) => outcomes::Outcome {
                error: not_found(&image, entry.partition, code),
                ..outcomes::Outcome::DONE
            },
        })
        .collect();
    let named = |topic| image.topic(topic).map_or("an unknown topic", |it| &it.name);
    request.note(body.entries().map(|entry| named(entry.partition.topic)), &outcomes);
    let body = outcomes::Answer { kind: Kind::DeleteRecords, outcomes: &outcomes };
    request.answer(|correlation, encoder| body.encode(correlation, encoder))
}
