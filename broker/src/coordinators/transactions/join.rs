//! Transaction verification on the partition leader (KIP-890). Before a transaction's first batch
//! is appended to a partition, the leader has the transaction coordinator verify that the partition
//! is in the transaction or, with transaction version 2, add it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use protocol::kafka::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use protocol::{ErrorCode, ProducerEpoch, ProducerId, TopicPartition};
use runtime::Nanos;

use super::{EPOCH_EACH, Joining, Producer, add, partition_of, verify};
use crate::partitions::partition::{Joiner, Partition};
use crate::partitions::scatter;
use crate::shard::{Shard, settings};

/// The initial backoff after `ConcurrentTransactions`, about the time that markers take to write.
/// It doubles with each retry.
const SOON: Duration = Duration::from_millis(1);

/// A batch that a producer is about to append to one partition.
#[derive(Debug, Clone)]
pub(crate) struct Batch {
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
pub(crate) async fn join(
    shard: &Rc<Shard>,
    id: &str,
    producer: (ProducerId, ProducerEpoch),
    version: i16,
    batches: &[Batch],
) -> Vec<Result<(), ErrorCode>> {
    let settings = &shard.transactions.settings;
    let deadline = shard.world.now() + settings.join_patience;
    let mut pause = SOON.min(settings.join_again);
    loop {
        let is_last = shard.world.now() >= deadline;
        let outcomes = try_to_join(shard, id, producer, version, (batches, is_last)).await;
        if is_last || !outcomes.contains(&Err(ErrorCode::ConcurrentTransactions)) {
            return outcomes;
        }
        shard.world.sleep(pause).await;
        pause = (2 * pause).min(settings.join_again);
    }
}

async fn try_to_join(
    shard: &Rc<Shard>,
    id: &str,
    (producer, epoch): (ProducerId, ProducerEpoch),
    version: i16,
    (batches, is_last): (&[Batch], bool),
) -> Vec<Result<(), ErrorCode>> {
    let begins_anew = version >= EPOCH_EACH;
    let joiner =
        |batch: &Batch| Joiner { id: producer, epoch, begins_anew, sequence: batch.sequence };
    let questions = batches.iter().map(|batch| (Some(batch.partition), joiner(batch)));
    let guards = scatter::each(shard, questions.collect(), begin).await;

    let asks = |guard: &Result<Option<u64>, ErrorCode>| matches!(guard, Ok(Some(_)));
    let asked: Vec<&Batch> =
        batches.iter().zip(&guards).filter(|(_, guard)| asks(guard)).map(|(it, _)| it).collect();
    let mut outcomes: Vec<_> = guards.iter().map(|guard| guard.map(drop)).collect();
    if asked.is_empty() {
        return outcomes;
    }
    let who = Producer { id: producer.get(), epoch: epoch.get() };
    let told = if begins_anew || verifies(shard) {
        ask(shard, id, who, version, &asked).await
    } else {
        vec![Ok(()); asked.len()]
    };
    let comes_again = !is_last && told.contains(&Err(ErrorCode::ConcurrentTransactions));
    let guards = guards.into_iter().filter_map(|guard| guard.ok().flatten());
    let news = asked.iter().zip(guards).zip(&told).map(|((batch, guard), outcome)| {
        let heard = Heard { joiner: joiner(batch), guard, outcome: *outcome, comes_again };
        (Some(batch.partition), heard)
    });
    let heard = scatter::each(shard, news.collect(), hear).await;
    let mut told = told.into_iter().zip(heard);
    for (outcome, batch) in outcomes.iter_mut().zip(batches) {
        if asked.iter().any(|it| std::ptr::eq(*it, batch)) {
            let (told, heard) = told.next().unwrap_or((Err(ErrorCode::UnknownServerError), Ok(())));
            *outcome = told.and(heard);
        }
    }
    outcomes
}

/// The transaction coordinator's result for one partition, with the verification guard it applies
/// to.
struct Heard {
    joiner: Joiner,
    guard: u64,
    outcome: Result<(), ErrorCode>,
    comes_again: bool,
}

async fn begin(
    shard: Rc<Shard>,
    partition: Rc<Partition>,
    joiner: Joiner,
) -> Result<Option<u64>, ErrorCode> {
    Ok(partition.begin_joining(shard.world.now(), joiner))
}

async fn hear(shard: Rc<Shard>, partition: Rc<Partition>, heard: Heard) -> Result<(), ErrorCode> {
    let Heard { joiner, guard, outcome, comes_again } = heard;
    partition.joined(shard.world.now(), joiner, guard, outcome, comes_again)
}

fn verifies(shard: &Shard) -> bool {
    let image = shard.view.image();
    settings::layers(shard, &image).flag("transaction.partition.verification.enable")
}

/// Sends one request to the transaction coordinator, on this broker or another.
async fn ask(
    shard: &Rc<Shard>,
    id: &str,
    producer: Producer,
    version: i16,
    batches: &[&Batch],
) -> Vec<Result<(), ErrorCode>> {
    let refused = |code| vec![Err(code); batches.len()];
    let image = shard.view.image();
    let home = partition_of(shard, id);
    let leader = home.and_then(|home| image.partition(home.topic, home.index)?.leader);
    let Some(leader) = leader else { return refused(ErrorCode::CoordinatorNotAvailable) };
    if leader != shard.node.broker_id {
        return ask_broker(shard, leader, id, producer, version, batches).await;
    }
    let partitions: Vec<(String, i32)> = batches
        .iter()
        .map(|batch| (batch.topic.as_ref().to_owned(), batch.partition.index.get()))
        .collect();
    if version >= EPOCH_EACH {
        let joining = Joining { producer, version, connected: Nanos::ZERO };
        let added = add(shard, id, joining, partitions, true).await;
        return vec![added.map(drop); batches.len()];
    }
    match verify(shard, id, producer, partitions).await {
        Ok(found) => found.into_iter().map(belongs).collect(),
        Err(code) => refused(code),
    }
}

/// Converts the result of a partition's verification to its error code.
pub(crate) fn belongs(is_there: bool) -> Result<(), ErrorCode> {
    if is_there { Ok(()) } else { Err(ErrorCode::TransactionAbortable) }
}

async fn ask_broker(
    shard: &Rc<Shard>,
    leader: protocol::BrokerId,
    id: &str,
    producer: Producer,
    version: i16,
    batches: &[&Batch],
) -> Vec<Result<(), ErrorCode>> {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for batch in batches {
        topics.entry(&batch.topic).or_default().push(batch.partition.index.get());
    }
    let topics = topics.into_iter();
    let transaction = AddPartitionsToTxnTransaction {
        transactional_id: id,
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        verify_only: version < EPOCH_EACH,
        topics: topics
            .map(|(name, partitions)| AddPartitionsToTxnTopic { name, partitions })
            .collect(),
    };
    let request = AddPartitionsToTxnRequest {
        transactions: vec![transaction],
        ..AddPartitionsToTxnRequest::default()
    };
    let asked = shard.network.peers.ask(shard, leader, &request, |response| {
        let mut told = BTreeMap::new();
        for topic in response.results_by_transaction.iter().flat_map(|it| &it.topic_results) {
            for one in &topic.results_by_partition {
                told.insert((topic.name.to_owned(), one.partition_index), one.partition_error_code);
            }
        }
        (response.error_code, told)
    });
    let (whole, told) = match asked.await {
        Ok(told) => told,
        Err(code) => return vec![Err(code); batches.len()],
    };
    let one = |batch: &&Batch| {
        let place = (batch.topic.as_ref().to_owned(), batch.partition.index.get());
        match told.get(&place) {
            Some(ErrorCode::None) => Ok(()),
            Some(code) => Err(*code),
            None if whole.is_error() => Err(whole),
            None => Err(ErrorCode::UnknownServerError),
        }
    };
    batches.iter().map(one).collect()
}
