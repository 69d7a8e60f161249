//! Writes a transaction's markers to its partitions, retrying until all in-sync replicas of each
//! have the marker.

use std::collections::BTreeMap;
use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

use protocol::kafka::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use protocol::{BrokerId, ErrorCode, ProducerEpoch, ProducerId, TopicPartition};
use runtime::ShardId;
use storage::TransactionEnd;

use super::state::TransactionPartition;
use super::transaction::{NamedPartition, TRANSACTION_V2, TxnMarkers};
use crate::coordinators::groups;
use crate::partitions::append::until_committed;
use crate::partitions::scatter;
use crate::shard::{LocalFuture, Shard};

/// The initial and the maximum backoff between attempts to write markers.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Timeout for replicating a marker in one attempt.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of writing one marker.
type Outcome = Result<(), ErrorCode>;

/// Writes all markers of a transaction, retrying indefinitely, and reports progress to its state
/// machine.
pub(super) async fn write_all(
    context: &TransactionPartition,
    shard: &Rc<Shard>,
    id: &Rc<str>,
    txn_markers: TxnMarkers,
) {
    let producer = ProducerId::new(txn_markers.producer.id)
        .zip(ProducerEpoch::new(txn_markers.producer.epoch));
    let Some((producer, epoch)) = producer else {
        return tracing::error!(
            id = id.to_string(),
            "transaction has no valid producer ID or epoch; markers not written"
        );
    };
    let end = TransactionEnd {
        producer,
        epoch,
        committed: txn_markers.committed,
        coordinator_epoch: context.partition.epoch().get(),
        bumps_epoch: txn_markers.version >= TRANSACTION_V2,
    };
    let mut remaining = txn_markers.partitions;
    let mut backoff = RETRY_BACKOFF;
    loop {
        let outcomes = write_once(shard, end, &remaining).await;
        if context.is_closed() {
            // The new transaction coordinator replays the decision and writes the remaining
            // markers.
            return;
        }
        let mut done = Vec::new();
        let mut to_retry = Vec::new();
        for (partition, outcome) in remaining.into_iter().zip(outcomes) {
            match outcome {
                // The partition has seen a newer producer or coordinator epoch, so this marker is
                // obsolete.
                Ok(())
                | Err(ErrorCode::InvalidProducerEpoch | ErrorCode::TransactionCoordinatorFenced) => {
                    done.push(partition);
                }
                Err(_) => to_retry.push(partition),
            }
        }
        // An ID is never deleted while it has pending markers.
        let _found =
            context.with(shard, id, |it, out| it.on_markers_written(shard.now(), &done, out));
        if to_retry.is_empty() {
            return;
        }
        tracing::debug!(
            id = id.to_string(),
            partitions = to_retry.len(),
            "markers cannot be written yet; retrying"
        );
        remaining = to_retry;
        shard.world.sleep(backoff).await;
        backoff = (backoff * 2).min(RETRY_BACKOFF_MAX);
    }
}

/// Sends the markers to all partition leaders concurrently, once.
async fn write_once(
    shard: &Rc<Shard>,
    end: TransactionEnd,
    partitions: &[NamedPartition],
) -> Vec<Outcome> {
    let image = shard.view.image();
    // A topic that is missing has been deleted, since it existed when it was added. It needs no
    // marker.
    let mut outcomes: Vec<Outcome> = vec![Ok(()); partitions.len()];
    let mut by_leader: BTreeMap<BrokerId, Vec<(usize, TopicPartition)>> = BTreeMap::new();
    for (slot, (topic, index)) in partitions.iter().enumerate() {
        let Some(id) = scatter::find(&image, topic, *index) else { continue };
        match image.partition(id.topic, id.index).and_then(|assignment| assignment.leader) {
            Some(leader) => by_leader.entry(leader).or_default().push((slot, id)),
            None => outcomes[slot] = Err(ErrorCode::LeaderNotAvailable),
        }
    }
    let local = by_leader.remove(&shard.node.broker_id).unwrap_or_default();
    let mut pending: Vec<(Vec<usize>, LocalFuture<Vec<Outcome>>)> = Vec::new();
    for (leader, parts) in by_leader {
        let slots: Vec<usize> = parts.iter().map(|(slot, _)| *slot).collect();
        let subset: Vec<NamedPartition> =
            slots.iter().map(|slot| partitions[*slot].clone()).collect();
        let owner_shard = Rc::clone(shard);
        pending.push((
            slots,
            Box::pin(async move { write_remote_markers(&owner_shard, leader, end, &subset).await }),
        ));
    }
    let slots = local.iter().map(|(slot, _)| *slot).collect();
    let ids: Vec<TopicPartition> = local.iter().map(|(_, id)| *id).collect();
    let owner_shard = Rc::clone(shard);
    pending
        .push((slots, Box::pin(async move { write_local_markers(&owner_shard, end, ids).await })));
    let (slots, pending): (Vec<_>, Vec<_>) = pending.into_iter().unzip();
    for (slots, results) in slots.into_iter().zip(join_all(pending).await) {
        for (slot, outcome) in slots.into_iter().zip(results) {
            outcomes[slot] = outcome;
        }
    }
    outcomes
}

/// Runs futures concurrently and returns their outputs in order.
async fn join_all<T>(mut running: Vec<LocalFuture<T>>) -> Vec<T> {
    let mut outputs: Vec<Option<T>> = running.iter().map(|_| None).collect();
    std::future::poll_fn(|context| {
        for (future, outputs) in running.iter_mut().zip(&mut outputs) {
            if outputs.is_none()
                && let std::task::Poll::Ready(value) = future.as_mut().poll(context)
            {
                *outputs = Some(value);
            }
        }
        let is_over = outputs.iter().all(Option::is_some);
        if is_over { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
    })
    .await;
    outputs.into_iter().flatten().collect()
}

/// Sends a WriteTxnMarkers request to another broker.
async fn write_remote_markers(
    shard: &Rc<Shard>,
    leader: BrokerId,
    end: TransactionEnd,
    partitions: &[NamedPartition],
) -> Vec<Outcome> {
    let mut topics: Vec<WritableTxnMarkerTopic<'_>> = Vec::new();
    for (name, index) in partitions {
        match topics.last_mut() {
            Some(last) if *last.name == **name => last.partition_indexes.push(*index),
            _ => topics.push(WritableTxnMarkerTopic { name, partition_indexes: vec![*index] }),
        }
    }
    let marker = WritableTxnMarker {
        producer_id: end.producer.get(),
        producer_epoch: end.epoch.get(),
        transaction_result: end.committed,
        topics,
        coordinator_epoch: end.coordinator_epoch,
        transaction_version: if end.bumps_epoch { 2 } else { 0 },
    };
    let request = WriteTxnMarkersRequest { markers: vec![marker] };
    let pending = shard.network.peers.send_request(shard, leader, &request, |response| {
        let topics = response.markers.into_iter().flat_map(|marker| marker.topics);
        let codes = topics.flat_map(|topic| topic.partitions).map(|one| match one.error_code {
            ErrorCode::None => Ok(()),
            code => Err(code),
        });
        codes.collect::<Vec<Outcome>>()
    });
    match pending.await {
        // The results are in request order.
        Ok(results) if results.len() == partitions.len() => results,
        Ok(_) => vec![Err(ErrorCode::UnknownServerError); partitions.len()],
        Err(code) => vec![Err(code); partitions.len()],
    }
}

/// Writes markers to partitions that this broker leads. A successful outcome means that all in-sync
/// replicas have the marker.
pub(crate) async fn write_local_markers(
    shard: &Rc<Shard>,
    end: TransactionEnd,
    ids: Vec<TopicPartition>,
) -> Vec<Outcome> {
    let mut outcomes: Vec<Outcome> = Vec::with_capacity(ids.len());
    let mut by_shard: BTreeMap<ShardId, Vec<(usize, TopicPartition)>> = BTreeMap::new();
    for (slot, id) in ids.into_iter().enumerate() {
        outcomes.push(Err(shard.view.not_served_error(id)));
        if let Some(shard_id) = shard.view.owner(id) {
            by_shard.entry(shard_id).or_default().push((slot, id));
        }
    }
    let pending = by_shard.into_iter().map(|(shard_id, parts)| {
        let owner_shard = Rc::clone(shard);
        let pending: LocalFuture<_> = Box::pin(async move {
            let (slots, ids): (Vec<_>, Vec<_>) = parts.into_iter().unzip();
            let results = owner_shard.on(shard_id, move |owner_shard: Rc<Shard>| async move {
                // Append all markers before awaiting any, so that they share one journal write.
                let begun: Vec<_> =
                    ids.into_iter().map(|id| append_marker(&owner_shard, id, end)).collect();
                let mut results = Vec::with_capacity(begun.len());
                for one in begun {
                    results.push(one.await);
                }
                results
            });
            (slots, results.await)
        });
        pending
    });
    for (slots, results) in join_all(pending.collect()).await {
        for (slot, outcome) in slots.into_iter().zip(results.unwrap_or_default()) {
            outcomes[slot] = outcome;
        }
    }
    outcomes
}

/// Appends a marker on the shard that owns the partition. The returned future completes when the
/// marker is committed.
fn append_marker(
    shard: &Rc<Shard>,
    id: TopicPartition,
    end: TransactionEnd,
) -> LocalFuture<Outcome> {
    let Some(partition) = shard.partition(id) else {
        return Box::pin(ready(Err(shard.view.not_served_error(id))));
    };
    let image = shard.view.image();
    if image.topic(id.topic).is_some_and(|topic| *topic.name == *groups::TOPIC) {
        // The group coordinator must apply the marker in order with its other records.
        return match shard.groups.end_transaction(shard, id.index, end) {
            Ok(response) => {
                Box::pin(
                    async move { response.await.map_err(|_closed| ErrorCode::NotCoordinator)? },
                )
            }
            Err(code) => Box::pin(ready(Err(code))),
        };
    }
    match partition.end_transaction(shard, &end) {
        Ok(appended) => {
            let shard = Rc::clone(shard);
            Box::pin(
                async move { until_committed(&shard, partition, &appended, COMMIT_TIMEOUT).await },
            )
        }
        Err(error) => Box::pin(ready(Err(error.code))),
    }
}
