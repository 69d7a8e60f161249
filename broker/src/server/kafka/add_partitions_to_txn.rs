//! AddPartitionsToTxn (key 24), versions 0 to 5: adds partitions to a transaction before it writes
//! to them.
//!
//! Version 2 adds `PRODUCER_FENCED`; version 4 is for brokers and adds batching and verify-only
//! requests (KIP-890); version 5 adds abortable errors. KIP-890 clients leave this to the partition
//! leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use metadata::acl::{Operation, ResourceType};
use metadata::topic_name;
use protocol::ErrorCode;
use protocol::kafka::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult, AddPartitionsToTxnTopic, AddPartitionsToTxnTopicResult,
    AddPartitionsToTxnTransaction,
};
use runtime::Nanos;

use super::{Request, RequestError};
use crate::coordinators::transactions::{
    self, AddPartitionsParams, ProducerIdAndEpoch, TRANSACTION_V2, verification_result,
};
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::Authorizer;
use crate::shard::Shard;

/// Adds the partitions, or verifies that they are in the transaction.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<AddPartitionsToTxnRequest<'_>>()?;
    let version = request.version.number;
    if version >= 4 {
        // Only brokers send these versions.
        if !authorizer.authorize_cluster(Operation::ClusterAction) {
            return request.encode_response(&AddPartitionsToTxnResponse {
                error_code: ErrorCode::ClusterAuthorizationFailed,
                ..AddPartitionsToTxnResponse::default()
            });
        }
        return request
            .encode_response(&respond(&request.shard, &body, version, Nanos::ZERO).await);
    }
    let topics = &body.v3_and_below_topics;
    let id = body.v3_and_below_transactional_id;
    let rejected = if authorizer.authorize(Operation::Write, ResourceType::TransactionalId, id) {
        let image = request.shard.view.image();
        let names = topics.iter().map(|topic| topic.name);
        let rejected = authorizer.unauthorized_topics(Operation::Write, &image, names).await;
        // Either all partitions are added or none.
        let code = |topic: &AddPartitionsToTxnTopic<'_>| match rejected.contains(topic.name) {
            true => ErrorCode::TopicAuthorizationFailed,
            false => ErrorCode::OperationNotAttempted,
        };
        let each = topics
            .iter()
            .flat_map(|topic| std::iter::repeat_n(code(topic), topic.partitions.len()));
        (!rejected.is_empty()).then(|| each.collect())
    } else {
        Some(vec![ErrorCode::TransactionalIdAuthorizationFailed; partition_count(topics)])
    };
    match rejected {
        Some(codes) => request.encode_response(&AddPartitionsToTxnResponse {
            results_by_topic_v3_and_below: results(topics, codes),
            ..AddPartitionsToTxnResponse::default()
        }),
        None => {
            let connected = request.caller.connected;
            request.encode_response(&respond(&request.shard, &body, version, connected).await)
        }
    }
}

/// Builds the response. `connected` is when the client's connection was opened; zero for
/// inter-broker requests.
pub(in crate::server) async fn respond<'a>(
    shard: &Rc<Shard>,
    body: &AddPartitionsToTxnRequest<'a>,
    version: i16,
    connected: Nanos,
) -> AddPartitionsToTxnResponse<'a> {
    if version >= 4 {
        let mut results = Vec::with_capacity(body.transactions.len());
        for transaction in &body.transactions {
            shard.world.yield_after(results.len()).await;
            results.push(AddPartitionsToTxnResult {
                transactional_id: transaction.transactional_id,
                topic_results: handle_from_broker(shard, transaction).await,
            });
        }
        return AddPartitionsToTxnResponse {
            results_by_transaction: results,
            ..AddPartitionsToTxnResponse::default()
        };
    }
    let producer = ProducerIdAndEpoch {
        id: body.v3_and_below_producer_id,
        epoch: body.v3_and_below_producer_epoch,
    };
    let (id, topics) = (body.v3_and_below_transactional_id, &body.v3_and_below_topics);
    let codes = match check(shard, topics, true) {
        Some(codes) => codes,
        None => {
            let joining = AddPartitionsParams { producer, version: 0, connected };
            let added =
                transactions::add(shard, id, joining, distinct(shard, topics).await, true).await;
            let code = match added {
                Err(ErrorCode::ProducerFenced) if version < 2 => ErrorCode::InvalidProducerEpoch,
                added => added.err().unwrap_or(ErrorCode::None),
            };
            vec![code; partition_count(topics)]
        }
    };
    AddPartitionsToTxnResponse {
        results_by_topic_v3_and_below: results(topics, codes),
        ..AddPartitionsToTxnResponse::default()
    }
}

/// Handles one transaction of a request that a partition leader sent on behalf of a producer.
async fn handle_from_broker<'a>(
    shard: &Rc<Shard>,
    transaction: &AddPartitionsToTxnTransaction<'a>,
) -> Vec<AddPartitionsToTxnTopicResult<'a>> {
    let by_name = |topic: &AddPartitionsToTxnTopic<'a>| AddPartitionsToTxnTopic {
        name: transactions::topic_name_of(topic.name),
        partitions: topic.partitions.clone(),
    };
    let topics = &transaction.topics.iter().map(by_name).collect::<Vec<_>>();
    let producer =
        ProducerIdAndEpoch { id: transaction.producer_id, epoch: transaction.producer_epoch };
    let (id, count) = (transaction.transactional_id, partition_count(topics));
    let code = |outcome: Result<(), ErrorCode>| outcome.err().unwrap_or(ErrorCode::None);
    let codes = if transaction.verify_only {
        match transactions::verify(shard, id, producer, shard.world.collect(named(topics)).await)
            .await
        {
            Ok(found) => {
                found.into_iter().map(|is_there| code(verification_result(is_there))).collect()
            }
            Err(error_code) => vec![error_code; count],
        }
    } else if let Some(codes) = check(shard, topics, false) {
        codes
    } else {
        let joining =
            AddPartitionsParams { producer, version: TRANSACTION_V2, connected: Nanos::ZERO };
        let added =
            transactions::add(shard, id, joining, distinct(shard, topics).await, false).await;
        vec![code(added.map(drop)); count]
    };
    // Checked last, because the previous transaction's marker may have been deferred meanwhile.
    let image = shard.view.image();
    let leaders = transaction.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|index| transactions::check_leader(&image, topic.name, *index))
    });
    let codes = codes.into_iter().zip(leaders).map(|(code, leader)| leader.err().unwrap_or(code));
    results(&transaction.topics, codes.collect())
}

fn partition_count(topics: &[AddPartitionsToTxnTopic<'_>]) -> usize {
    topics.iter().map(|topic| topic.partitions.len()).sum()
}

fn named(topics: &[AddPartitionsToTxnTopic<'_>]) -> impl Iterator<Item = (String, i32)> {
    topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|index| (topic.name.to_owned(), *index)))
}

/// Lists each partition once, because the transaction coordinator adds them all in one step.
async fn distinct(shard: &Shard, topics: &[AddPartitionsToTxnTopic<'_>]) -> Vec<(String, i32)> {
    let mut seen: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
    let mut partitions = Vec::new();
    for (count, topic) in topics.iter().enumerate() {
        shard.world.yield_after(count).await;
        let seen = seen.entry(topic.name).or_default();
        for (count, index) in topic.partitions.iter().enumerate() {
            if seen.insert(*index) {
                partitions.push((topic.name.to_owned(), *index));
            }
            shard.world.yield_after(count).await;
        }
    }
    partitions
}

/// Returns an error code per partition if any partition is invalid, in which case none is added.
/// Because of this check, a partition that is unknown when the transaction ends must have been
/// deleted.
fn check(
    shard: &Shard,
    topics: &[AddPartitionsToTxnTopic<'_>],
    is_client: bool,
) -> Option<Vec<ErrorCode>> {
    let image = shard.view.image();
    let each = topics.iter().flat_map(|topic| {
        let is_denied = is_client && topic_name::is_internal(topic.name);
        let known = image.topic_by_name(topic.name);
        topic.partitions.iter().map(move |index| {
            if is_denied {
                ErrorCode::TopicAuthorizationFailed
            } else if scatter::find_in(known, *index).is_none() {
                ErrorCode::UnknownTopicOrPartition
            } else {
                ErrorCode::None
            }
        })
    });
    let mut codes: Vec<ErrorCode> = each.collect();
    if codes.iter().all(|code| !code.is_error()) {
        return None;
    }
    for code in codes.iter_mut().filter(|code| !code.is_error()) {
        *code = ErrorCode::OperationNotAttempted;
    }
    Some(codes)
}

fn results<'a>(
    topics: &[AddPartitionsToTxnTopic<'a>],
    codes: Vec<ErrorCode>,
) -> Vec<AddPartitionsToTxnTopicResult<'a>> {
    let mut codes = codes.into_iter();
    let one = |topic: &AddPartitionsToTxnTopic<'a>| AddPartitionsToTxnTopicResult {
        name: topic.name,
        results_by_partition: topic
            .partitions
            .iter()
            .zip(codes.by_ref())
            .map(|(index, partition_error_code)| AddPartitionsToTxnPartitionResult {
                partition_index: *index,
                partition_error_code,
            })
            .collect(),
    };
    topics.iter().map(one).collect()
}
