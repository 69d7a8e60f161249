//! Native Produce: appends each batch to the partition that its entry names.
//!
//! Partitions are added to the producer's transaction implicitly, as in the newest versions of
//! Kafka's Produce (KIP-890).

use std::rc::Rc;

use metadata::acl::{Operation, ResourceType};
use protocol::native::produce::{Answer as Body, Outcome, Problem, RequestView};
use protocol::{ErrorCode, TopicPartition};

use super::{Fault, Request, brief, encode_answer, not_found, refusal};
use crate::partitions::answer::Answer;
use crate::partitions::append::Appending;
use crate::partitions::partition::{Acks, Author};
use crate::server::connection::Handled;
use crate::server::kafka::produce::{explained, join_all};
use crate::server::pending::{AppendReply, Pending};
use crate::shard::Shard;
use crate::shard::metrics::{Count, Stage};

/// Maximum number of error messages in a response; further errors carry only their code.
const PROBLEMS_MAX: usize = 1_000;

/// The Kafka Produce version whose transaction rules apply.
const JOINS_AS: i16 = 13;

/// Assigns offsets to the request's batches. The response is sent once they are durable.
pub(super) async fn handle(request: &Request<'_>) -> Result<Handled, Fault> {
    let shard = request.shard;
    shard.metrics.add(Count::ProduceRequests, 1);
    let body = RequestView::read(&request.frame)?;
    let unjoined = match body.transactional_id() {
        Some(id) => Box::pin(join(request, &body, id)).await,
        None => Vec::new(),
    };
    let acks = Acks::from_wire(body.acks());
    let refused = acks.is_none().then_some(ErrorCode::InvalidRequiredAcks);
    let author = match body.transactional_id() {
        Some(_) => Author::Transaction,
        None if request.connection.is_broker.get() => Author::Broker,
        None => Author::Client,
    };
    let mut appending = Appending::new(acks.unwrap_or(Acks::Leader), author);
    appending.wait_at_most(body.timeout_ms());
    let mut partitions = Vec::with_capacity(body.len());
    let image = shard.view.image();
    for (partition, batch) in body.batches() {
        partitions.push(partition);
        let may = request.rights.id(Operation::Write, &image, partition.topic);
        let refused = refused.or((!may).then_some(ErrorCode::TopicAuthorizationFailed));
        match refused.or(unjoined.get(partitions.len() - 1).copied().flatten()) {
            Some(code) => appending.refuse(explained(code)),
            None => appending.append(shard, partition, request.bytes, batch),
        }
    }
    appending.dispatch(shard);
    shard.metrics.time(Stage::ProduceOrdered, appending.ordered_at().since(request.arrived));

    if let Some(account) = &request.account {
        account.produced(shard.world.now(), request.bytes.len());
    }
    if acks == Some(Acks::None) {
        return Ok(Handled::Unacknowledged(Box::new(appending)));
    }
    let correlation = request.frame.correlation();
    let reply = Reply { shard: Rc::clone(shard), correlation, partitions };
    Ok(Handled::Owe(
        Pending::Append { appending: Box::new(appending), reply: Box::new(reply) },
        Stage::ProduceTotal,
    ))
}

/// Verifies each entry against the transaction of `id` and returns its error, if any.
async fn join(request: &Request<'_>, body: &RequestView<'_>, id: &str) -> Vec<Option<ErrorCode>> {
    if !request.rights.may(Operation::Write, ResourceType::TransactionalId, id) {
        return vec![Some(ErrorCode::TransactionalIdAuthorizationFailed); body.len()];
    }
    let image = request.shard.view.image();
    let partitions = body.batches().map(|(partition, batch)| {
        let topic = image.topic(partition.topic);
        let topic = topic.filter(|topic| request.rights.topic(Operation::Write, topic));
        (Some(batch), topic.map(|topic| (topic, partition.index)))
    });
    join_all(request.shard, (id, JOINS_AS), partitions).await
}

/// The data needed to build the response once the results are final.
struct Reply {
    shard: Rc<Shard>,
    correlation: u64,
    /// The partition of each batch, in the same order as the results.
    partitions: Vec<TopicPartition>,
}

impl AppendReply for Reply {
    fn answer(&self, appending: &Appending) -> Answer {
        let image = self.shard.view.image();
        let mut outcomes = Vec::with_capacity(self.partitions.len());
        let mut problems = Vec::new();
        for (partition, outcome) in self.partitions.iter().zip(appending.outcomes()) {
            outcomes.push(match outcome {
                Ok(landed) => Outcome {
                    partition: *partition,
                    error: ErrorCode::None,
                    base_offset: landed.base_offset,
                    log_append_time_ms: landed.log_append_time_ms,
                    log_start_offset: landed.log_start_offset,
                },
                Err(refusal) => {
                    if let Some(message) = &refusal.message
                        && problems.len() < PROBLEMS_MAX
                    {
                        let entry = u32::try_from(outcomes.len()).unwrap_or(u32::MAX);
                        problems.push(Problem { entry, record: None, message: brief(message) });
                        let room = PROBLEMS_MAX - problems.len();
                        problems.extend(refusal.records.iter().take(room).map(|(at, message)| {
                            Problem { entry, record: Some(*at), message: brief(message) }
                        }));
                    }
                    Outcome {
                        partition: *partition,
                        error: not_found(&image, *partition, refusal.code),
                        base_offset: -1,
                        log_append_time_ms: -1,
                        log_start_offset: -1,
                    }
                }
            });
        }
        let body = Body { outcomes: &outcomes, problems: &problems };
        let head = encode_answer(&self.shard, self.correlation, |correlation, encoder| {
            body.encode(correlation, encoder)
        });
        match head {
            Ok(head) => Answer::new(head),
            Err(error) => refusal(&self.shard, self.correlation, &Fault::Frame(error)),
        }
    }
}
