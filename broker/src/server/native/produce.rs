//! Native Produce: appends each batch to the partition that its entry names.
//!
//! Partitions are added to the producer's transaction implicitly, as in the newest versions of
//! Kafka's Produce (KIP-890).

use std::rc::Rc;

use metadata::acl::{Operation, ResourceType};
use protocol::native::produce::{
    ProduceOutcome, ProduceRequestView, ProduceResponse as Body, RecordProblem,
};
use protocol::{ErrorCode, TopicPartition};

use super::{
    AnyApi, Kind, NativeError, Request, encode_head, error_response, not_found, truncate_message,
};
use crate::partitions::append::PendingProduce;
use crate::partitions::partition::{Acks, BatchOrigin, ProduceError};
use crate::partitions::response::EncodedResponse;
use crate::server::connection::RequestOutcome;
use crate::server::connection::stats::ConnectionStats;
use crate::server::kafka::produce::{verify_partitions, with_message};
use crate::server::pending::{AppendReply, PendingResponse};
use crate::server::promotion;
use crate::server::renamed_topics;
use crate::server::schema_validation::{self, ProducedBatch};
use crate::shard::Shard;
use crate::shard::metrics::Count;

/// Maximum number of error messages in a response; further errors carry only their code.
const PROBLEMS_MAX: usize = 1_000;

/// The Kafka Produce version whose transaction rules apply.
const KAFKA_PRODUCE_VERSION: i16 = 13;

/// Assigns offsets to the request's batches. The response is sent once they are durable.
pub(super) async fn handle(request: &Request<'_>) -> Result<RequestOutcome, NativeError> {
    let shard = request.shard;
    shard.metrics.add(Count::ProduceRequests, 1);
    let body = ProduceRequestView::read(&request.frame)?;
    let mut errors = match body.transactional_id() {
        Some(id) => {
            let codes = Box::pin(verify_transaction(request, &body, id)).await;
            codes.into_iter().map(|code| code.map(with_message)).collect()
        }
        None => Vec::new(),
    };
    let acks = Acks::from_wire(body.acks());
    let rejected = acks.is_none().then_some(ErrorCode::InvalidRequiredAcks);
    let author = match body.transactional_id() {
        Some(_) => BatchOrigin::Transaction { arrived: request.connection.read_at.get() },
        None if request.connection.is_broker() => BatchOrigin::Broker,
        None => BatchOrigin::Client,
    };
    if acks == Some(Acks::None) && shard.view.image().links().has_mirrors() {
        let held = Vec::from_iter(
            body.batches()
                .map(|it| it.0)
                .filter(|id| promotion::is_pending(&shard.view.image(), *id)),
        );
        let (caller, bytes) = (request.connection.caller(), request.bytes.len());
        if !held.is_empty() {
            Box::pin(promotion::wait(shard, &request.authorizer, &caller, bytes, held)).await;
        }
        if caller.stats.is_revoked.get() {
            return Ok(RequestOutcome::NoResponse);
        }
    }
    let schema_ids = &shard.view.schema_ids;
    if schema_ids.is_used()
        && author != BatchOrigin::Broker
        && body.batches().any(|(partition, _)| schema_ids.validates(partition.topic))
    {
        Box::pin(validate_schemas(request, &body, &mut errors)).await;
    }
    let mut produce = PendingProduce::new(shard, acks.unwrap_or(Acks::Leader), author);
    produce.set_timeout(body.timeout_ms());
    let mut partitions = Vec::with_capacity(body.len());
    let image = shard.view.image();
    let may_use_former_name = |topic| {
        image.former_name_ended_ms(topic).is_some_and(|ended_ms| {
            let caller = request.connection.caller();
            acks != Some(Acks::None)
                && author != BatchOrigin::Broker
                && caller.renamed_topics.must_reject(&shard.world, topic, ended_ms)
        })
    };
    for (partition, batch) in body.batches() {
        partitions.push(partition);
        let allowed = request.authorizer.check_topic_id(Operation::Write, &image, partition.topic);
        let rejected = rejected.or(allowed.err());
        match (rejected, errors.get(partitions.len() - 1)) {
            (Some(code), _) => produce.reject(with_message(code)),
            (None, Some(Some(error))) => produce.reject(error.clone()),
            (None, _) if may_use_former_name(partition.topic) => {
                produce.reject(renamed_topics::reject(shard, partition, batch));
            }
            (None, _) => {
                request.connection.stats().on_produced(partition.topic, batch.len());
                produce.append(shard, partition, request.bytes, batch);
            }
        }
    }
    produce.dispatch(shard);

    if let Some(client_quotas) = &request.client_quotas {
        client_quotas.produced(shard.world.now(), request.bytes.len());
    }
    if acks == Some(Acks::None) {
        return Ok(RequestOutcome::Unacknowledged(Box::new(produce)));
    }
    let correlation = request.frame.correlation();
    let stats = Rc::clone(request.connection.stats());
    let reply = Reply { shard: Rc::clone(shard), stats, correlation, partitions };
    Ok(RequestOutcome::Respond(PendingResponse::Append {
        produce: Box::new(produce),
        reply: Box::new(reply),
    }))
}

async fn validate_schemas(
    request: &Request<'_>,
    body: &ProduceRequestView<'_>,
    errors: &mut Vec<Option<ProduceError>>,
) {
    let shard = request.shard;
    let batches = || {
        let image = shard.view.image();
        let is_validated = |batch: &ProducedBatch<'_>| {
            let topic = batch.partition.topic;
            shard.view.schema_ids.validates(topic)
                && request.authorizer.authorize_topic_id(Operation::Write, &image, topic)
        };
        let all = body.batches().enumerate();
        all.map(|(slot, (partition, records))| ProducedBatch { slot, partition, records })
            .filter(is_validated)
            .collect()
    };
    let caller = request.connection.caller();
    schema_validation::validate(shard, &caller, request.bytes, batches, errors).await;
}

/// Verifies each entry against the transaction of `id` and returns its error, if any.
async fn verify_transaction(
    request: &Request<'_>,
    body: &ProduceRequestView<'_>,
    id: &str,
) -> Vec<Option<ErrorCode>> {
    if !request.authorizer.authorize(Operation::Write, ResourceType::TransactionalId, id) {
        return vec![Some(ErrorCode::TransactionalIdAuthorizationFailed); body.len()];
    }
    let image = request.shard.view.image();
    let partitions = body.batches().map(|(partition, batch)| {
        let topic = image.topic(partition.topic);
        let topic =
            topic.filter(|topic| request.authorizer.authorize_topic(Operation::Write, topic));
        (Some(batch), topic.map(|topic| (topic, partition.index)))
    });
    verify_partitions(request.shard, (id, KAFKA_PRODUCE_VERSION), partitions).await
}

/// The data needed to build the response once the results are final.
struct Reply {
    shard: Rc<Shard>,
    stats: Rc<ConnectionStats>,
    correlation: u64,
    /// The partition of each batch, in the same order as the results.
    partitions: Vec<TopicPartition>,
}

impl AppendReply for Reply {
    fn encode_response(&self, produce: &PendingProduce) -> EncodedResponse {
        let image = self.shard.view.image();
        let mut outcomes = Vec::with_capacity(self.partitions.len());
        let mut problems = Vec::new();
        for (partition, outcome) in self.partitions.iter().zip(produce.outcomes()) {
            outcomes.push(match outcome {
                Ok(info) => ProduceOutcome {
                    partition: *partition,
                    error: ErrorCode::None,
                    base_offset: info.base_offset,
                    log_append_time_ms: info.log_append_time_ms,
                    log_start_offset: info.log_start_offset,
                },
                Err(api_error) => {
                    self.stats.on_result(api_error.code);
                    if let Some(message) = &api_error.message
                        && problems.len() < PROBLEMS_MAX
                    {
                        let entry = u32::try_from(outcomes.len()).unwrap_or(u32::MAX);
                        problems.push(RecordProblem {
                            entry,
                            record: None,
                            message: truncate_message(message),
                        });
                        let remaining = PROBLEMS_MAX - problems.len();
                        problems.extend(api_error.records.iter().take(remaining).map(
                            |(at, message)| RecordProblem {
                                entry,
                                record: Some(*at),
                                message: truncate_message(message),
                            },
                        ));
                    }
                    let error = not_found(&image, *partition, api_error.code);
                    self.shard.metrics.apis.outcome(AnyApi::Native(Kind::Produce), error);
                    ProduceOutcome {
                        partition: *partition,
                        error,
                        base_offset: -1,
                        log_append_time_ms: -1,
                        log_start_offset: -1,
                    }
                }
            });
        }
        let body = Body { outcomes: &outcomes, problems: &problems };
        let head = encode_head(&self.shard, self.correlation, |correlation, encoder| {
            body.encode(correlation, encoder)
        });
        match head {
            Ok(head) => EncodedResponse::new(head),
            Err(error) => error_response(&self.shard, self.correlation, &NativeError::Frame(error)),
        }
    }
}
