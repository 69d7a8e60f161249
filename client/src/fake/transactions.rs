//! The fake cluster's transaction coordinator. Supports transaction versions 1 and 2, and writes
//! markers synchronously.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use protocol::batch::BatchHeader;
use protocol::batch::builder::{BatchBuilder, ControlMarker};
use protocol::kafka::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopicResult,
};
use protocol::kafka::end_txn::{EndTxnRequest, EndTxnResponse};
use protocol::kafka::find_coordinator::FindCoordinatorResponse;
use protocol::kafka::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use protocol::kafka::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};
use protocol::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicId};

use super::serve::injected_error;
use super::{FakeCluster, FakePartition, Fault, StoredBatch};

/// Committed offsets by group, topic and partition.
type Offsets = BTreeMap<(String, String, i32), i64>;

#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    /// Whether to use transaction version 1, in which producers add partitions explicitly.
    pub(crate) is_v1: Cell<bool>,
    /// Id of the broker that acts as coordinator.
    pub(crate) broker_id: Cell<i32>,
    pub(crate) offsets: RefCell<Offsets>,
    ids: RefCell<BTreeMap<String, TransactionState>>,
}

/// The state of a transactional id.
#[derive(Debug, Default)]
struct TransactionState {
    producer: i64,
    epoch: i16,
    partitions: BTreeSet<(TopicId, i32)>,
    /// Offsets that take effect if the open transaction commits.
    pending: Offsets,
    /// Whether the previous transaction committed.
    last: Option<bool>,
    /// The epoch sent in the last InitProducerId, so that a retry after a lost response is
    /// recognized.
    bumped_from: Option<i16>,
}

impl Coordinator {
    pub(super) fn find(&self, injected: Option<ErrorCode>) -> FindCoordinatorResponse<'static> {
        FindCoordinatorResponse {
            error_code: injected.unwrap_or(ErrorCode::None),
            node_id: self.broker_id.get(),
            ..Default::default()
        }
    }

    /// Checks that the transaction of `id` may write `batch` to the given partition.
    pub(super) fn check(
        &self,
        id: &str,
        key: (TopicId, i32),
        batch: &[u8],
    ) -> Result<(), ErrorCode> {
        let header = BatchHeader::peek(batch).expect("a whole batch");
        let ids = self.ids.borrow();
        let state = ids.get(id).ok_or(ErrorCode::InvalidProducerIdMapping)?;
        if (header.producer_id(), header.producer_epoch()) != (state.producer, state.epoch) {
            return Err(ErrorCode::InvalidProducerEpoch);
        }
        if self.is_v1.get() && !state.partitions.contains(&key) {
            return Err(ErrorCode::InvalidTxnState);
        }
        Ok(())
    }

    /// Fails the request if a fault is injected or this broker is not the coordinator.
    fn check_request(&self, (broker, fault): (i32, Fault)) -> Result<(), ErrorCode> {
        match injected_error(fault) {
            Some(code) => Err(code),
            None if broker != self.broker_id.get() => Err(ErrorCode::NotCoordinator),
            None => Ok(()),
        }
    }
}

impl FakeCluster {
    pub(super) fn init_producer_id(
        &self,
        request: &InitProducerIdRequest<'_>,
        context: (i32, Fault),
    ) -> InitProducerIdResponse {
        let id = request.transactional_id.expect("it has one");
        let outcome = self.0.transactions.check_request(context).and_then(|()| {
            let mut ids = self.0.transactions.ids.borrow_mut();
            let known = ids.contains_key(id);
            let state = ids.entry(id.to_owned()).or_default();
            if !known {
                state.producer = self.0.next_producer.get();
                self.0.next_producer.set(state.producer + 1);
                return Ok((state.producer, 0));
            }
            let claimed_epoch = Some(request.producer_epoch).filter(|epoch| *epoch >= 0);
            if claimed_epoch.is_some() && claimed_epoch == state.bumped_from {
                return Ok((state.producer, state.epoch));
            }
            if claimed_epoch.is_some_and(|epoch| epoch != state.epoch) {
                return Err(ErrorCode::ProducerFenced);
            }
            self.write_markers(state.producer, state.epoch, false);
            *state = TransactionState {
                producer: state.producer,
                epoch: state.epoch + 1,
                bumped_from: claimed_epoch,
                ..TransactionState::default()
            };
            Ok((state.producer, state.epoch))
        });
        let (producer_id, producer_epoch) = outcome.unwrap_or((-1, -1));
        let error_code = outcome.err().unwrap_or(ErrorCode::None);
        InitProducerIdResponse { producer_id, producer_epoch, error_code, ..Default::default() }
    }

    pub(super) fn add_partitions<'a>(
        &self,
        request: &AddPartitionsToTxnRequest<'a>,
        context: (i32, Fault),
    ) -> AddPartitionsToTxnResponse<'a> {
        let outcome = self.0.transactions.check_request(context);
        let mut ids = self.0.transactions.ids.borrow_mut();
        let state =
            ids.get_mut(request.v3_and_below_transactional_id).expect("the id is initialized");
        let topics = request.v3_and_below_topics.iter().map(|topic| {
            let id = self.0.topics.borrow()[topic.name].id;
            if outcome.is_ok() {
                state.partitions.extend(topic.partitions.iter().map(|index| (id, *index)));
            }
            let result = |index: &i32| AddPartitionsToTxnPartitionResult {
                partition_index: *index,
                partition_error_code: outcome.err().unwrap_or(ErrorCode::None),
            };
            let results_by_partition = topic.partitions.iter().map(result).collect();
            AddPartitionsToTxnTopicResult { name: topic.name, results_by_partition }
        });
        AddPartitionsToTxnResponse {
            results_by_topic_v3_and_below: topics.collect(),
            ..Default::default()
        }
    }

    pub(super) fn commit_offsets<'a>(
        &self,
        request: &TxnOffsetCommitRequest<'a>,
        context: (i32, Fault),
    ) -> TxnOffsetCommitResponse<'a> {
        let outcome = self.0.transactions.check_request(context);
        let mut ids = self.0.transactions.ids.borrow_mut();
        let state = ids.get_mut(request.transactional_id).expect("the id is initialized");
        let topics = request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|one| {
                let group = request.group_id.to_owned();
                let key = (group, topic.name.to_owned(), one.partition_index);
                if outcome.is_ok() {
                    state.pending.insert(key, one.committed_offset);
                }
                TxnOffsetCommitResponsePartition {
                    partition_index: one.partition_index,
                    error_code: outcome.err().unwrap_or(ErrorCode::None),
                }
            });
            let partitions = partitions.collect();
            TxnOffsetCommitResponseTopic { name: topic.name, partitions, ..Default::default() }
        });
        TxnOffsetCommitResponse { topics: topics.collect(), ..Default::default() }
    }

    pub(super) fn end(
        &self,
        request: &EndTxnRequest<'_>,
        version: i16,
        context: (i32, Fault),
    ) -> EndTxnResponse {
        assert_eq!(
            version >= 5,
            !self.0.transactions.is_v1.get(),
            "the EndTxn version must match the transaction version"
        );
        let outcome = self.0.transactions.check_request(context).and_then(|()| {
            let mut ids = self.0.transactions.ids.borrow_mut();
            let state = ids.get_mut(request.transactional_id).expect("the id is initialized");
            let is_repeated = state.last == Some(request.committed);
            let raise = i16::from(version >= 5);
            match request.producer_epoch {
                epoch if epoch == state.epoch - 1 && raise == 1 && is_repeated => {}
                epoch if epoch != state.epoch => return Err(ErrorCode::ProducerFenced),
                _ => {
                    self.write_markers(state.producer, state.epoch, request.committed);
                    state.epoch += raise;
                    state.partitions.clear();
                    let pending = std::mem::take(&mut state.pending);
                    if request.committed {
                        self.0.transactions.offsets.borrow_mut().extend(pending);
                    }
                    state.last = Some(request.committed);
                }
            }
            Ok((state.producer, state.epoch))
        });
        let outcome = match context.1 {
            Fault::ServeAndReject(code) => Err(code),
            _ => outcome,
        };
        let (producer_id, producer_epoch) = outcome.unwrap_or((-1, -1));
        let error_code = outcome.err().unwrap_or(ErrorCode::None);
        EndTxnResponse { producer_id, producer_epoch, error_code, ..Default::default() }
    }

    /// Aborts the open transaction as if it had timed out.
    pub(crate) fn time_out(&self, id: &str) {
        let mut ids = self.0.transactions.ids.borrow_mut();
        let state = ids.get_mut(id).expect("the id is initialized");
        self.write_markers(state.producer, state.epoch, false);
        state.epoch += 1;
        state.pending.clear();
        state.last = Some(false);
    }

    fn write_markers(&self, producer: i64, epoch: i16, committed: bool) {
        let topics = self.0.topics.borrow();
        for partition in topics.values().flat_map(|topic| &topic.partitions) {
            let Some(first) = partition.open.borrow_mut().remove(&producer) else { continue };
            if !committed {
                partition.aborted.borrow_mut().push((producer, first));
            }
            let marker = if committed { ControlMarker::Commit } else { ControlMarker::Abort };
            let id = ProducerId::new(producer).expect("it is one");
            let epoch = ProducerEpoch::new(epoch).expect("it is one");
            let base = partition.end();
            let mut batch = BatchBuilder::marker(marker, (id, epoch), 0, 0);
            batch.set_offset_and_epoch(Offset::new(base).expect("positive"), LeaderEpoch::ZERO);
            let mut bytes = Vec::new();
            batch.build(&mut bytes).expect("it is small");
            partition.batches.borrow_mut().push(StoredBatch { base, next: base + 1, bytes });
        }
        drop(topics);
        self.0.appended.notify_all();
    }
}

impl FakePartition {
    /// Returns the last stable offset.
    pub(super) fn stable(&self) -> i64 {
        self.open.borrow().values().copied().min().unwrap_or_else(|| self.end())
    }
}
