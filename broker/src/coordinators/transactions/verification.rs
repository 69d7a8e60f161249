//! Transaction verification on the partition leader (KIP-890). Before a transaction's first batch
//! is appended to a partition, the leader has the transaction coordinator verify that the partition
//! is in the transaction or, with transaction version 2, add it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use metadata::Image;
use protocol::kafka::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use protocol::{ErrorCode, ProducerEpoch, ProducerId, TopicPartition, formats};
use runtime::Nanos;

use super::{AddPartitionsParams, ProducerIdAndEpoch, TRANSACTION_V2, add, partition_of, verify};
use crate::partitions::partition::{Partition, TransactionalProducer};
use crate::partitions::scatter;
use crate::shard::latency::trace::WaitReason;
use crate::shard::{Shard, settings};

/// The initial backoff after `ConcurrentTransactions`, about the time that markers take to write.
/// It doubles with each retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(1);
/// Separates a topic's name from its id in a request between brokers. No topic name contains it.
const ID_SEPARATOR: char = ':';

/// A batch that a producer is about to append to one partition.
#[derive(Debug, Clone)]
pub(crate) struct TransactionalBatch {
    pub(crate) partition: TopicPartition,
    /// The topic's name.
    pub(crate) topic: Rc<str>,
    /// The sequence number of the batch's first record, or -1.
    pub(crate) sequence: i32,
}

/// Adds the batches' partitions to the producer's transaction if `version` is 2 or higher;
/// otherwise verifies that the client has added them. Returns, for each batch, whether it may be
/// appended.
///
/// While the markers of the producer's previous transaction are being written, this retries on the
/// broker rather than making the client back off (KIP-890).
pub(crate) async fn verify_or_add_partitions(
    shard: &Rc<Shard>,
    id: &str,
    producer: (ProducerId, ProducerEpoch),
    version: i16,
    batches: &[TransactionalBatch],
) -> Vec<Result<(), ErrorCode>> {
    let settings = &shard.transactions.settings;
    let deadline = shard.world.now() + settings.add_partitions_timeout;
    let mut backoff = INITIAL_BACKOFF.min(settings.add_partitions_backoff);
    loop {
        let is_last = shard.world.now() >= deadline;
        let outcomes = try_verify_or_add(shard, id, producer, version, (batches, is_last)).await;
        if is_last || !outcomes.contains(&Err(ErrorCode::ConcurrentTransactions)) {
            return outcomes;
        }
        let _timer = shard.time_wait(WaitReason::Transaction(coordinator_of(shard, id)));
        shard.world.sleep(backoff).await;
        backoff = (2 * backoff).min(settings.add_partitions_backoff);
    }
}

async fn try_verify_or_add(
    shard: &Rc<Shard>,
    id: &str,
    (producer, epoch): (ProducerId, ProducerEpoch),
    version: i16,
    (batches, is_last): (&[TransactionalBatch], bool),
) -> Vec<Result<(), ErrorCode>> {
    let is_v2 = version >= TRANSACTION_V2;
    let joiner = |batch: &TransactionalBatch| TransactionalProducer {
        id: producer,
        epoch,
        bumps_epoch: is_v2,
        sequence: batch.sequence,
    };
    let requests = batches.iter().map(|batch| (Some(batch.partition), joiner(batch)));
    let guards = scatter::each(shard, requests.collect(), begin).await;

    let needs_check = |guard: &Result<Option<u64>, ErrorCode>| matches!(guard, Ok(Some(_)));
    let pending: Vec<&TransactionalBatch> = batches
        .iter()
        .zip(&guards)
        .filter(|(_, guard)| needs_check(guard))
        .map(|(it, _)| it)
        .collect();
    let mut outcomes: Vec<_> = guards.iter().map(|guard| guard.map(drop)).collect();
    if pending.is_empty() {
        return outcomes;
    }
    let identity = ProducerIdAndEpoch { id: producer.get(), epoch: epoch.get() };
    let is_stale = shard.replication.followers.may_have_stale_metadata(shard.world.now());
    let results = if is_v2 || is_stale || is_verification_enabled(shard) {
        call_coordinator(shard, id, identity, version, &pending).await
    } else {
        vec![Ok(()); pending.len()]
    };
    let will_retry = !is_last && results.contains(&Err(ErrorCode::ConcurrentTransactions));
    let started = guards.iter().filter_map(|guard| guard.ok().flatten());
    let updates = pending.iter().zip(started).zip(&results).map(|((batch, guard), outcome)| {
        let verification =
            Verification { joiner: joiner(batch), guard, outcome: *outcome, will_retry };
        (Some(batch.partition), verification)
    });
    let finished = scatter::each(shard, updates.collect(), finish).await;
    let mut results = results.into_iter().zip(finished);
    for (outcome, guard) in outcomes.iter_mut().zip(&guards) {
        if needs_check(guard) {
            let (result, finished) =
                results.next().unwrap_or((Err(ErrorCode::UnknownServerError), Ok(())));
            *outcome = result.and(finished);
        }
    }
    outcomes
}

/// The transaction coordinator's result for one partition, with the verification guard it applies
/// to.
struct Verification {
    joiner: TransactionalProducer,
    guard: u64,
    outcome: Result<(), ErrorCode>,
    will_retry: bool,
}

async fn begin(
    shard: Rc<Shard>,
    partition: Rc<Partition>,
    joiner: TransactionalProducer,
) -> Result<Option<u64>, ErrorCode> {
    Ok(partition.begin_verification(&shard, joiner))
}

async fn finish(
    shard: Rc<Shard>,
    partition: Rc<Partition>,
    verification: Verification,
) -> Result<(), ErrorCode> {
    let Verification { joiner, guard, outcome, will_retry } = verification;
    partition.finish_verification(shard.world.now(), joiner, guard, outcome, will_retry)
}

fn is_verification_enabled(shard: &Shard) -> bool {
    let image = shard.view.image();
    settings::layers(shard, &image).flag("transaction.partition.verification.enable")
}

/// Sends one request to the transaction coordinator, on this broker or another.
async fn call_coordinator(
    shard: &Rc<Shard>,
    id: &str,
    producer: ProducerIdAndEpoch,
    version: i16,
    batches: &[&TransactionalBatch],
) -> Vec<Result<(), ErrorCode>> {
    let fail_all = |code| vec![Err(code); batches.len()];
    let leader = coordinator_of(shard, id);
    let _timer = shard.time_wait(WaitReason::Transaction(leader));
    let Some(leader) = leader else { return fail_all(ErrorCode::CoordinatorNotAvailable) };
    if leader != shard.node.broker_id {
        return call_remote_coordinator(shard, leader, id, producer, version, batches).await;
    }
    let partitions: Vec<(String, i32)> = batches
        .iter()
        .map(|batch| (batch.topic.as_ref().to_owned(), batch.partition.index.get()))
        .collect();
    if version >= TRANSACTION_V2 {
        let joining = AddPartitionsParams { producer, version, connected: Nanos::ZERO };
        let added = add(shard, id, joining, partitions, true).await;
        return vec![added.map(drop); batches.len()];
    }
    match verify(shard, id, producer, partitions).await {
        Ok(found) => found.into_iter().map(verification_result).collect(),
        Err(code) => fail_all(code),
    }
}

/// The broker of the transaction coordinator for `id`.
fn coordinator_of(shard: &Shard, id: &str) -> Option<protocol::BrokerId> {
    let partition = partition_of(shard, id)?;
    shard.view.image().partition(partition.topic, partition.index)?.leader
}

/// The topic name in `address`, which a partition leader may have followed with the topic id.
pub(crate) fn topic_name_of(address: &str) -> &str {
    address.split_once(ID_SEPARATOR).map_or(address, |(name, _)| name)
}

/// Checks that the transaction's marker will reach the log of the leader that sent `address`, as
/// its next marker for the producer.
///
/// # Errors
/// `NotLeaderOrFollower` if the name now belongs to another topic or to none, and
/// `NotEnoughReplicas` while the partition has deferred markers. The producer retries after both.
pub(crate) fn check_leader(image: &Image, address: &str, index: i32) -> Result<(), ErrorCode> {
    let Some((name, id)) = address.split_once(ID_SEPARATOR) else { return Ok(()) };
    let current = scatter::find(image, name, index).filter(|it| id.parse().ok() == Some(it.topic));
    match image.deferred_markers(current.ok_or(ErrorCode::NotLeaderOrFollower)?).next() {
        Some(_) => Err(ErrorCode::NotEnoughReplicas),
        None => Ok(()),
    }
}

/// Converts the result of a partition's verification to its error code.
pub(crate) fn verification_result(is_in_transaction: bool) -> Result<(), ErrorCode> {
    if is_in_transaction { Ok(()) } else { Err(ErrorCode::TransactionAbortable) }
}

async fn call_remote_coordinator(
    shard: &Rc<Shard>,
    leader: protocol::BrokerId,
    id: &str,
    producer: ProducerIdAndEpoch,
    version: i16,
    batches: &[&TransactionalBatch],
) -> Vec<Result<(), ErrorCode>> {
    let has_ids = shard.view.image().formats() >= formats::DEFERRED_MARKERS;
    let address = |batch: &TransactionalBatch| match has_ids {
        true => format!("{}{ID_SEPARATOR}{}", batch.topic, batch.partition.topic),
        false => batch.topic.to_string(),
    };
    let mut topics: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    for batch in batches {
        topics.entry(address(batch)).or_default().push(batch.partition.index.get());
    }
    let topics = topics.iter_mut().map(|(name, indexes)| (name, std::mem::take(indexes)));
    let transaction = AddPartitionsToTxnTransaction {
        transactional_id: id,
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        verify_only: version < TRANSACTION_V2,
        topics: topics
            .map(|(name, partitions)| AddPartitionsToTxnTopic { name, partitions })
            .collect(),
    };
    let request = AddPartitionsToTxnRequest {
        transactions: vec![transaction],
        ..AddPartitionsToTxnRequest::default()
    };
    let pending = shard.network.peers.send_request(shard, leader, &request, |response| {
        let mut results = BTreeMap::new();
        for topic in response.results_by_transaction.iter().flat_map(|it| &it.topic_results) {
            for one in &topic.results_by_partition {
                results
                    .insert((topic.name.to_owned(), one.partition_index), one.partition_error_code);
            }
        }
        (response.error_code, results)
    });
    let (top_level, results) = match pending.await {
        Ok(results) => results,
        Err(code) => return vec![Err(code); batches.len()],
    };
    let one = |batch: &&TransactionalBatch| {
        let key = (address(batch), batch.partition.index.get());
        match results.get(&key) {
            Some(ErrorCode::None) => Ok(()),
            Some(code) => Err(*code),
            None if top_level.is_error() => Err(top_level),
            None => Err(ErrorCode::UnknownServerError),
        }
    };
    batches.iter().map(one).collect()
}
