//! Writes a transaction's markers to its partitions, retrying until all in-sync replicas of each
//! have the marker.

mod targets;

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

use metadata::Image;
use metadata::control::Command;
use metadata::record::DeferredMarker;
use protocol::kafka::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use protocol::{BrokerId, ErrorCode, ProducerEpoch, ProducerId, TopicId, TopicPartition, formats};
use runtime::ShardId;
use storage::TransactionEnd;

use super::marker_file;
use super::state::TransactionPartition;
use super::transaction::{TRANSACTION_V2, TxnMarkers};
use crate::coordinators::groups;
use crate::partitions::append::until_committed;
use crate::partitions::replicate::METADATA_LAG_MAX;
use crate::shard::{LocalFuture, Shard};

pub(crate) use targets::find_marker_partition;

/// The initial and the maximum backoff between attempts to write markers.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Markers that are still pending after this long are logged.
const REPORT_AFTER: Duration = Duration::from_secs(30);
/// Timeout for replicating a marker in one attempt.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The most partitions in one WriteTxnMarkers request. Each may belong to a different topic, so
/// this is the limit on the topics of a request.
const MARKERS_PER_REQUEST: usize = protocol::reader::Limits::REQUEST.topics as usize;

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
    let (mut backoff, began, mut is_reported) = (RETRY_BACKOFF, shard.world.now(), false);
    loop {
        let targets =
            targets::of_transaction(&shard.view.image(), &remaining, txn_markers.started_ms);
        let failed = write_once(shard, end, targets).await;
        if context.is_closed() {
            // The new transaction coordinator replays the decision and writes the remaining
            // markers.
            return;
        }
        let (mut done, mut to_retry) = (Vec::new(), Vec::new());
        for (slot, partition) in remaining.into_iter().enumerate() {
            if failed.contains(&slot) { &mut to_retry } else { &mut done }.push(partition);
        }
        // An ID is never deleted while it has pending markers.
        let _found =
            context.with(shard, id, |it, out| it.on_markers_written(shard.now(), &done, out));
        if to_retry.is_empty() {
            return;
        }
        let (topic, partitions) = (&*to_retry[0].0, to_retry.len());
        if !is_reported && shard.world.now().since(began) > REPORT_AFTER {
            is_reported = true;
            tracing::warn!(
                id = id.to_string(),
                topic,
                partitions,
                "a transaction's markers cannot be written, so read_committed consumers wait; check the partitions' leaders, or if the topic is deleted restore or purge it"
            );
        }
        remaining = to_retry;
        shard.world.sleep(backoff).await;
        backoff = (backoff * 2).min(RETRY_BACKOFF_MAX);
    }
}

/// Sends the markers to all partition leaders concurrently, once. Returns the slots of the
/// `targets` that must be retried.
async fn write_once(
    shard: &Rc<Shard>,
    end: TransactionEnd,
    targets: Vec<(usize, TopicPartition)>,
) -> BTreeSet<usize> {
    let image = shard.view.image();
    let (mut failed, mut deleted) = (BTreeSet::new(), Vec::new());
    let mut by_leader: BTreeMap<BrokerId, Vec<(usize, TopicPartition)>> = BTreeMap::new();
    for (slot, id) in targets {
        match image.partition(id.topic, id.index).map(|assignment| assignment.leader) {
            // A leader that missed the deletion would write this marker before the deferred ones.
            Some(_) if image.deferred_markers(id).next().is_some() => drop(failed.insert(slot)),
            Some(Some(leader)) => by_leader.entry(leader).or_default().push((slot, id)),
            Some(None) => drop(failed.insert(slot)),
            None => deleted.push((slot, id)),
        }
    }
    let groups = by_leader.iter().flat_map(|(leader, parts)| {
        parts.chunks(MARKERS_PER_REQUEST).map(|chunk| (Some(*leader), chunk.to_vec()))
    });
    let groups = groups.chain((!deleted.is_empty()).then_some((None, deleted)));
    let send = |(leader, parts): (Option<BrokerId>, Vec<(usize, TopicPartition)>)| {
        let (slots, ids): (Vec<_>, Vec<_>) = parts.into_iter().unzip();
        let (shard, image) = (Rc::clone(shard), Rc::clone(&image));
        let pending: LocalFuture<Vec<Outcome>> =
            match leader {
                Some(leader) if leader == shard.node.broker_id => {
                    Box::pin(async move { write_local_markers(&shard, end, ids).await })
                }
                Some(leader) => Box::pin(async move {
                    write_remote_markers(&shard, &image, leader, end, &ids).await
                }),
                None => Box::pin(async move { defer_markers(&shard, &image, end, &ids).await }),
            };
        (slots, pending)
    };
    let (slots, pending): (Vec<_>, Vec<_>) = groups.map(send).unzip();
    let outcomes = join_all(pending).await.into_iter().flatten();
    for (slot, outcome) in slots.into_iter().flatten().zip(outcomes) {
        match outcome {
            // The partition has seen a newer producer or coordinator epoch, so this marker is
            // obsolete.
            Ok(())
            | Err(ErrorCode::InvalidProducerEpoch | ErrorCode::TransactionCoordinatorFenced) => {}
            Err(_) => drop(failed.insert(slot)),
        }
    }
    failed
}

/// Has the controller store the markers of partitions that are deleted but restorable in `image`.
async fn defer_markers(
    shard: &Rc<Shard>,
    image: &Image,
    end: TransactionEnd,
    ids: &[TopicPartition],
) -> Vec<Outcome> {
    if image.formats() < formats::DEFERRED_MARKERS {
        // The transaction waits until the topic is restored or purged, or the level is raised.
        return vec![Err(ErrorCode::LeaderNotAvailable); ids.len()];
    }
    let marker_for = |id: &TopicPartition| {
        let partition = image.deleted_topic(id.topic)?.topic.partition(id.index)?;
        Some(DeferredMarker {
            partition: *id,
            leader_epoch: partition.leader_epoch,
            producer_id: end.producer.get(),
            producer_epoch: end.epoch.get(),
            coordinator_epoch: end.coordinator_epoch,
            committed: end.committed,
            bumps_epoch: end.bumps_epoch,
        })
    };
    let markers: Vec<Option<DeferredMarker>> = ids.iter().map(marker_for).collect();
    let missing: Vec<_> =
        markers.iter().flatten().filter(|it| !image.has_deferred(it)).copied().collect();
    let is_elsewhere = |marker: &DeferredMarker| {
        let TopicPartition { topic, index } = marker.partition;
        let partition = image.deleted_topic(topic).and_then(|it| it.topic.partition(index));
        partition.is_some_and(|it| it.replicas.iter().any(|it| *it != shard.node.broker_id))
    };
    if !end.bumps_epoch && missing.iter().any(is_elsewhere) {
        // Until then, the last leader may add the producer's next transaction to this one.
        shard.world.sleep_until(shard.view.last_topic_deletion() + METADATA_LAG_MAX).await;
    }
    for chunk in missing.chunks(marker_file::MARKERS_PER_COMMAND) {
        if let Err(error) = shard.decide(Command::DeferMarkers(chunk.to_vec())).await {
            tracing::warn!(%error, "failed to store the transaction markers of a deleted topic; retrying");
            break;
        }
    }
    // The topic may have been restored meanwhile. The retry then writes to its leaders.
    let image = shard.view.image();
    if !marker_file::save(shard).await {
        return vec![Err(ErrorCode::KafkaStorageError); ids.len()];
    }
    let outcome = |marker: Option<DeferredMarker>| match marker {
        Some(it) if !image.has_deferred(&it) && image.keeps_logs_of(it.partition.topic) => {
            Err(ErrorCode::LeaderNotAvailable)
        }
        Some(_) | None => Ok(()),
    };
    markers.into_iter().map(outcome).collect()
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
    image: &Image,
    leader: BrokerId,
    end: TransactionEnd,
    partitions: &[TopicPartition],
) -> Vec<Outcome> {
    // In the leader's metadata, the name may belong to another topic.
    let address = |id: TopicId| match image.topic(id) {
        Some(topic) if image.formats() < formats::DEFERRED_MARKERS => topic.name.to_string(),
        Some(_) | None => format!("{}{id}", targets::ID_PREFIX),
    };
    let by_topic = || partitions.chunk_by(|one, next| one.topic == next.topic);
    let names: Vec<String> = by_topic().map(|it| address(it[0].topic)).collect();
    let topics = names.iter().zip(by_topic()).map(|(name, ids)| WritableTxnMarkerTopic {
        name,
        partition_indexes: ids.iter().map(|it| it.index.get()).collect(),
    });
    let topics = topics.collect();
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
        shard.world.yield_after(slot).await;
    }
    let pending = by_shard.into_iter().map(|(shard_id, parts)| {
        let owner_shard = Rc::clone(shard);
        let pending: LocalFuture<_> = Box::pin(async move {
            let (slots, ids): (Vec<_>, Vec<_>) = parts.into_iter().unzip();
            let results = owner_shard.on(shard_id, move |owner_shard: Rc<Shard>| async move {
                // Append all markers before awaiting any, so that they share one journal write.
                let begun = ids.into_iter().map(|id| append_marker(&owner_shard, id, end));
                let begun = owner_shard.world.collect(begun).await;
                let mut results = Vec::with_capacity(begun.len());
                for one in begun {
                    results.push(one.await);
                    owner_shard.world.yield_after(results.len()).await;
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
    let append = move |shard: &Rc<Shard>| -> LocalFuture<Outcome> {
        match partition.end_transaction(shard, &end) {
            Ok(appended) => {
                let shard = Rc::clone(shard);
                Box::pin(async move {
                    until_committed(&shard, partition, &appended, COMMIT_TIMEOUT).await
                })
            }
            Err(error) => Box::pin(ready(Err(error.code))),
        }
    };
    // If the marker overtook a batch of its transaction, the next transaction could commit it.
    match shard.after_deferred(id, append) {
        Ok(committed) => committed,
        Err(appended) => {
            Box::pin(async move { appended.await.or(Err(ErrorCode::NotLeaderOrFollower))?.await })
        }
    }
}
