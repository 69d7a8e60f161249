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

use super::home::Home;
use super::transaction::{EPOCH_EACH, Marks, Place};
use crate::coordinators::groups;
use crate::partitions::append::until_committed;
use crate::partitions::scatter;
use crate::shard::{LocalFuture, Shard};

/// The initial and the maximum backoff between attempts to write markers.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Timeout for replicating a marker in one attempt.
const COMMIT_MAX: Duration = Duration::from_secs(10);

/// The result of writing one marker.
type Outcome = Result<(), ErrorCode>;

/// Writes all markers of a transaction, retrying indefinitely, and reports progress to its state
/// machine.
pub(super) async fn write_all(home: &Home, shard: &Rc<Shard>, id: &Rc<str>, marks: Marks) {
    let producer = ProducerId::new(marks.producer.id).zip(ProducerEpoch::new(marks.producer.epoch));
    let Some((producer, epoch)) = producer else {
        return tracing::error!(?id, "transaction has no valid producer ID or epoch; markers not written");
    };
    let end = TransactionEnd {
        producer,
        epoch,
        committed: marks.committed,
        coordinator_epoch: home.partition.epoch().get(),
        raises_epoch: marks.version >= EPOCH_EACH,
    };
    let mut left = marks.places;
    let mut pause = PAUSE_MIN;
    loop {
        let outcomes = write_once(shard, end, &left).await;
        if home.is_closed() {
            // The new transaction coordinator replays the decision and writes the remaining
            // markers.
            return;
        }
        let mut done = Vec::new();
        let mut again = Vec::new();
        for (place, outcome) in left.into_iter().zip(outcomes) {
            match outcome {
                // The partition has seen a newer producer or coordinator epoch, so this marker is
                // obsolete.
                Ok(())
                | Err(ErrorCode::InvalidProducerEpoch | ErrorCode::TransactionCoordinatorFenced) => {
                    done.push(place);
                }
                Err(_) => again.push(place),
            }
        }
        // An ID is never deleted while it has pending markers.
        let _there = home.with(shard, id, |it, out| it.marked(shard.now(), &done, out));
        if again.is_empty() {
            return;
        }
        tracing::debug!(?id, partitions = again.len(), "markers cannot be written yet; retrying");
        left = again;
        shard.world.sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Sends the markers to all partition leaders concurrently, once.
async fn write_once(shard: &Rc<Shard>, end: TransactionEnd, places: &[Place]) -> Vec<Outcome> {
    let image = shard.view.image();
    // A topic that is missing has been deleted, since it existed when it was added. It needs no
    // marker.
    let mut outcomes: Vec<Outcome> = vec![Ok(()); places.len()];
    let mut by_leader: BTreeMap<BrokerId, Vec<(usize, TopicPartition)>> = BTreeMap::new();
    for (slot, (topic, index)) in places.iter().enumerate() {
        let Some(id) = scatter::find(&image, topic, *index) else { continue };
        match image.partition(id.topic, id.index).and_then(|placed| placed.leader) {
            Some(leader) => by_leader.entry(leader).or_default().push((slot, id)),
            None => outcomes[slot] = Err(ErrorCode::LeaderNotAvailable),
        }
    }
    let here = by_leader.remove(&shard.node.broker_id).unwrap_or_default();
    let mut asked: Vec<(Vec<usize>, LocalFuture<Vec<Outcome>>)> = Vec::new();
    for (leader, parts) in by_leader {
        let slots: Vec<usize> = parts.iter().map(|(slot, _)| *slot).collect();
        let places: Vec<Place> = slots.iter().map(|slot| places[*slot].clone()).collect();
        let there = Rc::clone(shard);
        asked.push((
            slots,
            Box::pin(async move { write_there(&there, leader, end, &places).await }),
        ));
    }
    let slots = here.iter().map(|(slot, _)| *slot).collect();
    let ids: Vec<TopicPartition> = here.iter().map(|(_, id)| *id).collect();
    let there = Rc::clone(shard);
    asked.push((slots, Box::pin(async move { write_here(&there, end, ids).await })));
    let (slots, asked): (Vec<_>, Vec<_>) = asked.into_iter().unzip();
    for (slots, told) in slots.into_iter().zip(all(asked).await) {
        for (slot, outcome) in slots.into_iter().zip(told) {
            outcomes[slot] = outcome;
        }
    }
    outcomes
}

/// Runs futures concurrently and returns their outputs in order.
async fn all<T>(mut running: Vec<LocalFuture<T>>) -> Vec<T> {
    let mut given: Vec<Option<T>> = running.iter().map(|_| None).collect();
    std::future::poll_fn(|context| {
        for (future, given) in running.iter_mut().zip(&mut given) {
            if given.is_none()
                && let std::task::Poll::Ready(value) = future.as_mut().poll(context)
            {
                *given = Some(value);
            }
        }
        let is_over = given.iter().all(Option::is_some);
        if is_over { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
    })
    .await;
    given.into_iter().flatten().collect()
}

/// Sends a WriteTxnMarkers request to another broker.
async fn write_there(
    shard: &Rc<Shard>,
    leader: BrokerId,
    end: TransactionEnd,
    places: &[Place],
) -> Vec<Outcome> {
    let mut topics: Vec<WritableTxnMarkerTopic<'_>> = Vec::new();
    for (name, index) in places {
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
        transaction_version: if end.raises_epoch { 2 } else { 0 },
    };
    let request = WriteTxnMarkersRequest { markers: vec![marker] };
    let asked = shard.network.peers.ask(shard, leader, &request, |response| {
        let topics = response.markers.into_iter().flat_map(|marker| marker.topics);
        let codes = topics.flat_map(|topic| topic.partitions).map(|one| match one.error_code {
            ErrorCode::None => Ok(()),
            code => Err(code),
        });
        codes.collect::<Vec<Outcome>>()
    });
    match asked.await {
        // The results are in request order.
        Ok(told) if told.len() == places.len() => told,
        Ok(_) => vec![Err(ErrorCode::UnknownServerError); places.len()],
        Err(code) => vec![Err(code); places.len()],
    }
}

/// Writes markers to partitions that this broker leads. A successful outcome means that all in-sync
/// replicas have the marker.
pub(crate) async fn write_here(
    shard: &Rc<Shard>,
    end: TransactionEnd,
    ids: Vec<TopicPartition>,
) -> Vec<Outcome> {
    let mut outcomes: Vec<Outcome> = Vec::with_capacity(ids.len());
    let mut by_home: BTreeMap<ShardId, Vec<(usize, TopicPartition)>> = BTreeMap::new();
    for (slot, id) in ids.into_iter().enumerate() {
        outcomes.push(Err(shard.view.absent(id)));
        if let Some(home) = shard.view.home(id) {
            by_home.entry(home).or_default().push((slot, id));
        }
    }
    let asked = by_home.into_iter().map(|(home, parts)| {
        let there = Rc::clone(shard);
        let asked: LocalFuture<_> = Box::pin(async move {
            let (slots, ids): (Vec<_>, Vec<_>) = parts.into_iter().unzip();
            let told = there.on(home, move |there: Rc<Shard>| async move {
                // Append all markers before awaiting any, so that they share one journal write.
                let begun: Vec<_> = ids.into_iter().map(|id| begin(&there, id, end)).collect();
                let mut told = Vec::with_capacity(begun.len());
                for one in begun {
                    told.push(one.await);
                }
                told
            });
            (slots, told.await)
        });
        asked
    });
    for (slots, told) in all(asked.collect()).await {
        for (slot, outcome) in slots.into_iter().zip(told.unwrap_or_default()) {
            outcomes[slot] = outcome;
        }
    }
    outcomes
}

/// Appends a marker on the shard that owns the partition. The returned future completes when the
/// marker is committed.
fn begin(shard: &Rc<Shard>, id: TopicPartition, end: TransactionEnd) -> LocalFuture<Outcome> {
    let Some(partition) = shard.partition(id) else {
        return Box::pin(ready(Err(shard.view.absent(id))));
    };
    let image = shard.view.image();
    if image.topic(id.topic).is_some_and(|topic| *topic.name == *groups::TOPIC) {
        // The group coordinator must apply the marker in order with its other records.
        return match shard.groups.end_transaction(shard, id.index, end) {
            Ok(answer) => {
                Box::pin(async move { answer.await.map_err(|_closed| ErrorCode::NotCoordinator)? })
            }
            Err(code) => Box::pin(ready(Err(code))),
        };
    }
    match partition.end_transaction(shard, &end) {
        Ok(placed) => {
            let shard = Rc::clone(shard);
            Box::pin(async move { until_committed(&shard, partition, &placed, COMMIT_MAX).await })
        }
        Err(refusal) => Box::pin(ready(Err(refusal.code))),
    }
}
