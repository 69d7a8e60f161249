//! Produce (key 0), versions 0 to 13: appends one record batch per partition.
//!
//! Version 9 is flexible; version 12 adds partitions to the producer's transaction implicitly
//! (KIP-890); version 13 identifies topics by id. Versions 0 to 2 may carry message sets of formats
//! 0 and 1, which are converted to a batch.

use std::collections::BTreeSet;
use std::rc::Rc;

use metadata::acl::{Operation, ResourceType};
use metadata::{Image, Topic};
use protocol::batch::{Attributes, BatchHeader};
use protocol::kafka::produce::walk::{ProduceWalk, TopicWalk};
use protocol::kafka::produce::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
    ProduceResponse, TopicProduceResponse,
};
use protocol::wire::Wire;
use protocol::{ErrorCode, PartitionIndex, ProducerEpoch, ProducerId, TopicId, TopicPartition};
use runtime::Nanos;

use super::{Request, with_length};
use crate::coordinators::transactions::{self, TRANSACTION_V2, TransactionalBatch};
use crate::partitions::append::PendingProduce;
use crate::partitions::partition::{Acks, BatchOrigin, LogAppendInfo, ProduceError};
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::Authorizer;
use crate::server::connection::RequestOutcome;
use crate::server::endpoints::{BrokerEndpoint, LeaderHints};
use crate::server::pending::{AppendReply, PendingResponse};
use crate::server::promotion;
use crate::server::renamed_topics;
use crate::server::schema_validation::{self, ProducedBatch};
use crate::shard::Shard;
use crate::shard::metrics::Count;

mod conversion;

/// The first version with a transactional id and without message sets (KIP-98).
const RECORD_BATCH_VERSION: i16 = 3;
/// A request with thousands of topics is appended in steps of about this many partitions.
const PARTITIONS_PER_STEP: usize = 4096;
const UNDECODABLE: &str = "the produce request cannot be decoded";

/// Assigns offsets to the request's batches. The response is sent once they are durable.
#[expect(
    clippy::needless_pass_by_value,
    reason = "queued handlers all take their arguments by value"
)]
pub(super) fn handle(request: Request, authorizer: Authorizer) -> RequestOutcome {
    let Ok(body) = ProduceWalk::new(&mut request.body(), request.version) else {
        return RequestOutcome::reject(UNDECODABLE);
    };
    let mut append = Append::begin(&request, &body, BatchOrigin::Client);
    for topic in body.topics() {
        append.add_topic(&request, &authorizer, &topic, &[]);
    }
    append.finish(request)
}

/// Returns true if the request has a transactional id, that is, its first field is not null.
pub(super) fn is_transactional(request: &Request) -> bool {
    let has_field = request.version.number >= RECORD_BATCH_VERSION;
    let first = request.frame.get(request.body_at).filter(|_| has_field);
    first.is_some_and(|first| if request.version.flexible { *first != 0 } else { *first < 0x80 })
}

/// Like [`handle`], for a transactional producer: partitions that the transaction has not written
/// to yet are first verified or added.
pub(super) async fn handle_transactional(
    request: Request,
    authorizer: Authorizer,
    arrived: Nanos,
) -> RequestOutcome {
    let txn_errors = verify_transaction(&request, &authorizer).await;
    let mut errors = txn_errors.into_iter().map(|code| code.map(with_message)).collect();
    if request.shard.view.schema_ids.is_used() {
        validate_schemas(&request, &authorizer, &mut errors).await;
    }
    append_in_steps(request, &authorizer, BatchOrigin::Transaction { arrived }, &errors).await
}

/// Returns true if the request may have message sets, has thousands of topics, or writes to a topic
/// with schema validation. One with `acks=0` may also have to wait for a promotion.
pub(super) fn needs_preparation(request: &Request) -> bool {
    request.version.number < RECORD_BATCH_VERSION
        || request.is_large() && has_many_topics(request)
        || needs_validation(request)
        || request.shard.view.image().links().has_mirrors() && !held_partitions(request).is_empty()
}

/// The partitions for whose promotion a request must wait.
#[cold]
fn held_partitions(request: &Request) -> Vec<TopicPartition> {
    let image = request.shard.view.image();
    let body =
        ProduceWalk::new(&mut request.body(), request.version).ok().filter(|it| it.acks == 0);
    let partitions = body.into_iter().flat_map(|it| it.topics()).flat_map(|topic| {
        let id = find_topic(request, &image, &topic).map(|it| it.id);
        topic.partitions().filter_map(move |it| {
            Some(TopicPartition { topic: id?, index: PartitionIndex::new(it.index)? })
        })
    });
    partitions.filter(|id| promotion::is_pending(&image, *id)).collect()
}

fn has_many_topics(request: &Request) -> bool {
    let body = ProduceWalk::new(&mut request.body(), request.version);
    body.is_ok_and(|body| body.topic_count > PARTITIONS_PER_STEP / 2)
}

fn needs_validation(request: &Request) -> bool {
    let view = &request.shard.view;
    view.schema_ids.is_used()
        && ProduceWalk::new(&mut request.body(), request.version).is_ok_and(|body| {
            let image = view.image();
            let mut topics = body.topics().filter_map(|it| find_topic(request, &image, &it));
            topics.any(|topic| view.schema_ids.validates(topic.id))
        })
}

/// Like [`handle`], for a request that [`needs_preparation`].
pub(super) async fn prepare_and_handle(
    mut request: Request,
    authorizer: Authorizer,
) -> RequestOutcome {
    if request.shard.view.image().links().has_mirrors()
        && let held = held_partitions(&request)
        && !held.is_empty()
    {
        promotion::wait(&request.shard, &authorizer, &request.caller, request.frame.len(), held)
            .await;
        if request.caller.stats.is_revoked.get() {
            return RequestOutcome::NoResponse;
        }
    }
    let mut errors = Vec::new();
    if request.version.number < RECORD_BATCH_VERSION {
        let received_bytes = request.frame.len();
        errors = conversion::convert_request(&mut request, &authorizer).await;
        // The append charges the quota only for the converted frame, which can be much smaller.
        let saved_bytes = received_bytes.saturating_sub(request.frame.len());
        if let Some(client_quotas) = &request.client_quotas {
            client_quotas.produced(request.shard.world.now(), saved_bytes);
        }
    }
    if request.shard.view.schema_ids.is_used() {
        validate_schemas(&request, &authorizer, &mut errors).await;
    }
    append_in_steps(request, &authorizer, BatchOrigin::Client, &errors).await
}

async fn validate_schemas(
    request: &Request,
    authorizer: &Authorizer,
    errors: &mut Vec<Option<ProduceError>>,
) {
    let Ok(body) = ProduceWalk::new(&mut request.body(), request.version) else { return };
    let shard = &request.shard;
    let batches = || {
        let image = shard.view.image();
        let (mut batches, mut first_slot) = (Vec::new(), 0);
        for topic in body.topics() {
            if let Some(known) = find_topic(request, &image, &topic)
                && shard.view.schema_ids.validates(known.id)
                && authorizer.authorize_topic(Operation::Write, known)
            {
                batches.extend((first_slot..).zip(topic.partitions()).filter_map(|(slot, it)| {
                    let index = PartitionIndex::new(it.index)?;
                    let partition = TopicPartition { topic: known.id, index };
                    Some(ProducedBatch { slot, partition, records: it.records? })
                }));
            }
            first_slot += topic.partition_count;
        }
        batches
    };
    schema_validation::validate(shard, &request.caller, &request.frame, batches, errors).await;
}

fn find_topic<'i>(
    request: &Request,
    image: &'i Image,
    topic: &TopicWalk<'_>,
) -> Option<&'i Rc<Topic>> {
    let by_id = request.version.number >= 13;
    if by_id { image.topic(topic.topic_id) } else { image.topic_by_name(topic.name) }
}

/// Verifies the request's partitions against the producer's transaction and returns each
/// partition's error, if any.
async fn verify_transaction(request: &Request, authorizer: &Authorizer) -> Vec<Option<ErrorCode>> {
    let version = request.version.number;
    let mut txn_errors = Vec::new();
    let Ok(body) = ProduceWalk::new(&mut request.body(), request.version) else {
        return txn_errors;
    };
    let id = body.transactional_id.unwrap_or_default();
    if !authorizer.authorize(Operation::Write, ResourceType::TransactionalId, id) {
        let partitions = body.topics().flat_map(|topic| topic.partitions());
        let code = Some(ErrorCode::TransactionalIdAuthorizationFailed);
        txn_errors.extend(partitions.map(|_| code));
        return txn_errors;
    }
    let image = request.shard.view.image();
    let partitions = body.topics().flat_map(|topic| {
        let known = find_topic(request, &image, &topic);
        // Unauthorized partitions must not be added to the transaction.
        let known = known.filter(|known| authorizer.authorize_topic(Operation::Write, known));
        topic.partitions().map(move |partition| {
            let target = known.zip(PartitionIndex::new(partition.index));
            (partition.records, target)
        })
    });
    verify_partitions(&request.shard, (id, version), partitions).await
}

/// Adds the partitions to the transaction of `id`, or verifies them, as this Produce version
/// requires. Each item holds a batch and, if authorized, its topic and partition. Returns each
/// partition's error, if any.
pub(in crate::server) async fn verify_partitions<'a>(
    shard: &Rc<Shard>,
    (id, version): (&str, i16),
    partitions: impl Iterator<Item = (Option<&'a [u8]>, Option<(&'a Rc<Topic>, PartitionIndex)>)>,
) -> Vec<Option<ErrorCode>> {
    let (mut slots, mut batches, mut producers) = (Vec::new(), Vec::new(), BTreeSet::new());
    let mut txn_errors = Vec::new();
    for (records, target) in partitions {
        shard.world.yield_after(txn_errors.len()).await;
        txn_errors.push(None);
        let header = records.and_then(BatchHeader::peek);
        let header = header.filter(|it| it.attributes().has(Attributes::TRANSACTIONAL));
        // Skip the other batches; the append reports their errors.
        let target = target.filter(|(topic, _)| !metadata::topic_name::is_internal(&topic.name));
        let Some((header, (topic, index))) = header.zip(target) else { continue };
        let producer = ProducerId::new(header.producer_id());
        producers.extend(producer.zip(ProducerEpoch::new(header.producer_epoch())));
        slots.push(txn_errors.len() - 1);
        batches.push(TransactionalBatch {
            partition: TopicPartition { topic: topic.id, index },
            topic: Rc::clone(&topic.name),
            sequence: header.base_sequence(),
        });
    }
    let outcomes = match (producers.pop_first(), producers.is_empty()) {
        (Some(producer), true) => {
            // From version 12 the broker adds partitions on the client's behalf.
            let rules = if version >= 12 { TRANSACTION_V2 } else { 0 };
            transactions::verify_or_add_partitions(shard, id, producer, rules, &batches).await
        }
        (None, _) => Vec::new(),
        // All batches of a request must come from one producer.
        (Some(_), false) => vec![Err(ErrorCode::InvalidProducerIdMapping); batches.len()],
    };
    for (slot, outcome) in slots.into_iter().zip(outcomes) {
        txn_errors[slot] = outcome.err().map(|code| error_for_version(code, version));
    }
    txn_errors
}

/// Maps a transaction coordinator error to a code that producers of this version handle correctly.
fn error_for_version(code: ErrorCode, version: i16) -> ErrorCode {
    match code {
        ErrorCode::TransactionAbortable if version < 11 => ErrorCode::InvalidTxnState,
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        // Make the producer retry on this broker.
        ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator
        | ErrorCode::OperationNotAttempted
        | ErrorCode::NetworkException => ErrorCode::NotEnoughReplicas,
        ErrorCode::ConcurrentTransactions if version < 12 => ErrorCode::NotEnoughReplicas,
        code => code,
    }
}

/// Adds a message to the codes whose default client messages mislead. Produce is the only
/// transactional response with a field for one.
pub(in crate::server) fn with_message(code: ErrorCode) -> ProduceError {
    let why = match code {
        ErrorCode::InvalidProducerEpoch => {
            "the transaction was aborted: it was open for longer than transaction.timeout.ms, unless another producer has \
             begun with its transactional.id"
        }
        ErrorCode::ThrottlingQuotaExceeded => "too many transactions are open",
        _ => return code.into(),
    };
    ProduceError::new(code, why)
}

/// Appends the request's batches. `errors` holds each partition's error from transaction
/// verification, conversion or schema validation, if any.
async fn append_in_steps(
    request: Request,
    authorizer: &Authorizer,
    origin: BatchOrigin,
    errors: &[Option<ProduceError>],
) -> RequestOutcome {
    let Ok(body) = ProduceWalk::new(&mut request.body(), request.version) else {
        return RequestOutcome::reject(UNDECODABLE);
    };
    let (mut append, mut step) = (Append::begin(&request, &body, origin), 0);
    request.yield_if_large().await;
    for topic in body.topics() {
        if step >= PARTITIONS_PER_STEP {
            // Other requests must not overtake the batches that are queued so far.
            append.produce.dispatch(&request.shard);
            request.shard.world.yield_if_needed().await;
            step = 0;
        }
        append.add_topic(&request, authorizer, &topic, errors);
        step += topic.partition_count.max(1);
    }
    append.finish(request)
}

/// A request whose topics are being appended.
struct Append {
    /// `None` if the request has an invalid `acks`.
    acks: Option<Acks>,
    /// The metadata for the whole request. A topic that is recreated during a yield must not get
    /// batches whose schemas were validated for the old topic.
    image: Rc<Image>,
    produce: Box<PendingProduce>,
    topics: Vec<TopicReply>,
}

impl Append {
    #[inline(always)]
    fn begin(request: &Request, body: &ProduceWalk<'_>, origin: BatchOrigin) -> Self {
        let (shard, acks) = (&request.shard, Acks::from_wire(body.acks));
        shard.metrics.add(Count::ProduceRequests, 1);
        let mut produce =
            Box::new(PendingProduce::new(shard, acks.unwrap_or(Acks::Leader), origin));
        produce.set_timeout(body.timeout_ms);
        let topics = Vec::with_capacity(body.topic_count);
        Self { acks, image: shard.view.image(), produce, topics }
    }

    #[inline(always)]
    fn add_topic(
        &mut self,
        request: &Request,
        authorizer: &Authorizer,
        topic: &TopicWalk<'_>,
        errors: &[Option<ProduceError>],
    ) {
        let errors = (self.acks.is_none().then_some(ErrorCode::InvalidRequiredAcks), errors);
        let reply =
            append_topic(request, &self.image, authorizer, topic, errors, &mut self.produce);
        self.topics.push(reply);
    }

    #[inline(always)]
    fn finish(self, request: Request) -> RequestOutcome {
        let Self { acks, mut produce, topics, .. } = self;
        produce.dispatch(&request.shard);
        let frame_bytes = request.frame.len();
        let throttle_time_ms =
            request.throttle_time_ms(|client_quotas, now| client_quotas.produced(now, frame_bytes));
        if acks == Some(Acks::None) {
            return RequestOutcome::Unacknowledged(produce);
        }
        let reply = Reply { topics, throttle_time_ms, request: request.without_body() };
        RequestOutcome::Respond(PendingResponse::Append { produce, reply: Box::new(reply) })
    }
}

#[inline(always)]
fn append_topic(
    request: &Request,
    image: &Image,
    authorizer: &Authorizer,
    topic: &TopicWalk<'_>,
    (request_error, errors): (Option<ErrorCode>, &[Option<ProduceError>]),
    produce: &mut PendingProduce,
) -> TopicReply {
    let shard = &request.shard;
    let by_id = request.version.number >= 13;
    let known = find_topic(request, image, topic);
    let unknown =
        if by_id { ErrorCode::UnknownTopicId } else { ErrorCode::UnknownTopicOrPartition };

    let request_error = match authorizer.authorize_topic_name(Operation::Write, topic.name, known) {
        false => request_error.or(Some(ErrorCode::TopicAuthorizationFailed)),
        true => request_error,
    };

    produce.reserve(topic.partition_count);
    let mut indexes = Vec::with_capacity(topic.partition_count);
    for partition in topic.partitions() {
        indexes.push(partition.index);
        let slot = produce.outcomes().len();
        if let Some(code) = request_error {
            produce.reject(with_message(code));
            continue;
        }
        if let Some(Some(error)) = errors.get(slot) {
            produce.reject(error.clone());
            continue;
        }
        let id = known.zip(PartitionIndex::new(partition.index));
        match (id, partition.records) {
            (None, _) => produce.reject(unknown.into()),
            (Some(_), None) => {
                produce.reject(ProduceError::new(
                    ErrorCode::InvalidRecord,
                    "there is no record batch",
                ));
            }
            (Some((topic, index)), Some(records)) => {
                let id = TopicPartition { topic: topic.id, index };
                if by_id && request.may_use_former_name(image, id.topic) && produce.has_response() {
                    produce.reject(renamed_topics::reject(shard, id, records));
                    continue;
                }
                request.caller.stats.on_produced(topic.id, records.len());
                produce.append(shard, id, &request.frame, records);
            }
        }
    }
    let name = known.map_or_else(|| Rc::from(topic.name), |known| Rc::clone(&known.name));
    TopicReply { name, id: topic.topic_id, indexes }
}

/// A topic of the response and its requested partitions, in the same order as the results.
struct TopicReply {
    name: Rc<str>,
    id: TopicId,
    indexes: Vec<i32>,
}

/// The data needed to build the response once the results are final.
struct Reply {
    request: Request,
    /// The client's quota throttle time.
    throttle_time_ms: i32,
    topics: Vec<TopicReply>,
}

impl AppendReply for Reply {
    fn encode_response(&self, produce: &PendingProduce) -> EncodedResponse {
        let mut outcomes = produce.outcomes().iter();
        let shard = &self.request.shard;
        let image = shard.view.image();
        let mut hints = LeaderHints::new(&image, &self.request.caller.listener.name);
        let mut responses = Vec::with_capacity(self.topics.len());
        for topic in &self.topics {
            let mut partition_responses = Vec::with_capacity(topic.indexes.len());
            let mut known = None;
            for (index, outcome) in topic.indexes.iter().zip(outcomes.by_ref()) {
                let mut response = partition_response(*index, outcome);
                if let Err(api_error) = outcome {
                    self.request.caller.stats.on_result(api_error.code);
                    // Clients of these versions would not retry a code that is newer than they are.
                    if api_error.code == ErrorCode::KafkaStorageError
                        && self.request.version.number < RECORD_BATCH_VERSION
                    {
                        response.error_code = ErrorCode::NotLeaderOrFollower;
                    }
                    self.request.count_outcome(response.error_code);
                    let known = *known.get_or_insert_with(|| image.topic_by_name(&topic.name));
                    let partition = scatter::find_in(known, *index);
                    if let Some(hint) = hints.leader(shard, partition, api_error.code) {
                        let (leader_id, leader_epoch) = hint;
                        response.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
                    }
                }
                partition_responses.push(response);
            }
            let (name, topic_id) = (&*topic.name, topic.id);
            responses.push(TopicProduceResponse { name, topic_id, partition_responses });
        }
        let node_endpoints = hints.endpoints().map(endpoint).collect();
        let throttle_time_ms = self.throttle_time_ms;
        let body = ProduceResponse { responses, throttle_time_ms, node_endpoints };
        let mut bytes = self.request.response_header();
        match body.encode(&mut bytes, self.request.version) {
            Ok(()) => EncodedResponse::new(with_length(bytes, 0)),
            // Not expected: every field was set for the request's version.
            Err(error) => {
                tracing::error!(%error, "failed to encode a produce response");
                EncodedResponse::default()
            }
        }
    }
}

fn record_errors(api_error: &ProduceError) -> Vec<BatchIndexAndErrorMessage<'_>> {
    let errors = api_error.records.iter().map(|(index, message)| BatchIndexAndErrorMessage {
        batch_index: index.cast_signed(),
        batch_index_error_message: Some(message),
    });
    errors.collect()
}

fn partition_response<'a>(
    index: i32,
    outcome: &'a Result<LogAppendInfo, ProduceError>,
) -> PartitionProduceResponse<'a> {
    match outcome {
        Ok(info) => PartitionProduceResponse {
            index,
            base_offset: info.base_offset,
            log_append_time_ms: info.log_append_time_ms,
            log_start_offset: info.log_start_offset,
            ..PartitionProduceResponse::default()
        },
        Err(api_error) => PartitionProduceResponse {
            index,
            error_code: api_error.code,
            base_offset: -1,
            record_errors: record_errors(api_error),
            error_message: api_error.message.as_deref(),
            ..PartitionProduceResponse::default()
        },
    }
}

fn endpoint<'a>(broker: &BrokerEndpoint<'a>) -> NodeEndpoint<'a> {
    NodeEndpoint {
        node_id: broker.id.get(),
        host: broker.host,
        port: broker.port.into(),
        rack: broker.rack,
    }
}
