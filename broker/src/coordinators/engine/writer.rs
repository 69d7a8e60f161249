//! Batches and writes records to one partition of an internal topic.
//!
//! Records that arrive while a batch is being written are collected into the next batch, so many
//! offset commits share one append and one journal entry. Batches are written one at a time, and
//! their completions run in order.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use protocol::batch::records::Header;
use protocol::{ErrorCode, ProducerEpoch, ProducerId, TopicId, TopicPartition};
use runtime::sync::Notify;
use storage::TransactionEnd;

use crate::partitions::append::{PendingProduce, until_committed};

use crate::shard::Shard;
use crate::shard::latency::trace::WriteTimes;

pub(crate) use state_machines::{Key, Records, TOPIC_ID_HEADER};

/// A batch that has reached this size accepts no more entries.
const BATCH_BYTES: usize = 256 * 1024;
/// An entry larger than this gets its own batch, so that it cannot make a shared batch too large.
const OWN_BATCH_BYTES: usize = 64 * 1024;
/// Maximum number of queued bytes. Further writes are rejected with a retriable error.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// Timeout for replicating a write, the default of Kafka's `offsets.commit.timeout.ms`.
const COMMIT_TIMEOUT_MS: i32 = 5_000;

/// Whether a write is the broker's own, part of a producer's transaction, or a transaction marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteKind {
    /// A non-transactional write by the broker.
    Plain,
    /// A write on behalf of a producer, as part of its transaction.
    InTransaction(ProducerId, ProducerEpoch),
    /// A transaction marker, which carries no data records.
    Marker(TransactionEnd),
}

struct Entry<T> {
    kind: WriteKind,
    records: Records,
    completion: T,
}

/// The queue of records to be written to one partition.
pub(crate) struct Writer<T> {
    waiting: RefCell<VecDeque<Entry<T>>>,
    waiting_bytes: Cell<usize>,
    changed: Notify,
    closed: Cell<bool>,
    /// The steps of the latest batch that has completed.
    pub(super) last_write: Cell<WriteTimes>,
}

impl<T> Default for Writer<T> {
    fn default() -> Self {
        Self {
            waiting: RefCell::default(),
            waiting_bytes: Cell::new(0),
            changed: Notify::new(),
            closed: Cell::new(false),
            last_write: Cell::default(),
        }
    }
}

impl<T> Writer<T> {
    /// Queues records, with the completion to run once they are committed.
    ///
    /// # Errors
    /// The queue is full or the writer is closed. `completion` is returned with the error code.
    pub(crate) fn enqueue(
        &self,
        kind: WriteKind,
        records: Records,
        completion: T,
    ) -> Result<(), (ErrorCode, T)> {
        if self.closed.get() {
            return Err((ErrorCode::NotCoordinator, completion));
        }
        if self.waiting_bytes.get() > WAITING_BYTES_MAX {
            return Err((ErrorCode::CoordinatorNotAvailable, completion));
        }
        self.waiting_bytes.set(self.waiting_bytes.get() + records.size());
        self.waiting.borrow_mut().push_back(Entry { kind, records, completion });
        self.changed.notify_all();
        Ok(())
    }

    /// Closes the writer. Queued and later writes fail with `NotCoordinator`.
    pub(crate) fn close(&self) {
        self.closed.set(true);
        self.changed.notify_all();
    }

    /// Writes queued entries until [`Self::close`] is called, and passes the outcome of each to
    /// `complete`.
    pub(crate) async fn run(
        &self,
        shard: &Rc<Shard>,
        partition: TopicPartition,
        complete: impl Fn(T, Result<(), ErrorCode>),
    ) {
        loop {
            let entries = self.next_batch();
            if entries.is_empty() {
                if self.closed.get() {
                    return;
                }
                self.changed.notified().await;
                continue;
            }
            if !matches!(entries[0].kind, WriteKind::Marker(_)) {
                shard.wait_for_capacity().await;
            }
            let outcome = match entries[0].kind {
                // This broker may also lead the next epoch, with a new state machine that would
                // never replay these records.
                _ if self.closed.get() => Err(ErrorCode::NotCoordinator),
                WriteKind::Marker(end) => end_transaction(shard, partition, &end).await,
                kind => append(shard, partition, kind, &entries, &self.last_write).await,
            };
            for entry in entries {
                complete(entry.completion, outcome);
            }
        }
    }

    /// Dequeues the entries that form the next batch.
    fn next_batch(&self) -> Vec<Entry<T>> {
        let mut waiting = self.waiting.borrow_mut();
        let mut batch: Vec<Entry<T>> = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(next) = waiting.front()
        {
            let size = next.records.size();
            let same_kind = batch.first().is_none_or(|first| first.kind == next.kind);
            if !same_kind || !batch.is_empty() && size > OWN_BATCH_BYTES {
                break;
            }
            let is_marker = matches!(next.kind, WriteKind::Marker(_));
            bytes += size;
            batch.extend(waiting.pop_front());
            if is_marker || size > OWN_BATCH_BYTES {
                break;
            }
        }
        debug_assert!(
            self.waiting_bytes.get() >= bytes,
            "more bytes were written than were queued"
        );
        self.waiting_bytes.set(self.waiting_bytes.get() - bytes);
        batch
    }
}

/// Appends the entries as one batch and waits until it is below the high watermark.
async fn append<T>(
    shard: &Rc<Shard>,
    partition: TopicPartition,
    kind: WriteKind,
    entries: &[Entry<T>],
    times: &Cell<WriteTimes>,
) -> Result<(), ErrorCode> {
    let began = shard.world.now();
    let mut builder = BatchBuilder::new(Compression::None);
    // The extra quarter covers each record's lengths and deltas, so the buffer rarely has to grow.
    let bytes: usize = entries.iter().map(|entry| entry.records.size()).sum();
    builder.reserve(bytes + bytes / 4);
    if let WriteKind::InTransaction(id, epoch) = kind {
        // The broker writes on behalf of the producer, outside the producer's sequence numbering.
        builder.set_producer(id, epoch, -1).set_transactional();
    }
    let now_ms = shard.world.wall_ms();
    let too_large = |_error| ErrorCode::UnknownServerError;
    for Entry { records, .. } in entries {
        for (index, (key, value)) in records.each().enumerate() {
            let id = records.topic_id(index).map(TopicId::get);
            let mirrored = Header { key: state_machines::MIRRORED_HEADER, value: None };
            let headers =
                id.as_ref().map(|id| [Header { key: TOPIC_ID_HEADER, value: Some(id) }, mirrored]);
            let headers =
                headers.as_ref().map_or(&[][..], |it| &it[..=usize::from(records.is_mirrored)]);
            builder.append(Some(key), value, headers, now_ms).map_err(too_large)?;
        }
    }
    let frame = Bytes::from(builder.take(Vec::new()).map_err(too_large)?);
    let mut appending = PendingProduce::of_coordinator(shard);
    appending.set_timeout(COMMIT_TIMEOUT_MS);
    appending.append(shard, partition, &frame, &frame);
    appending.dispatch(shard);
    appending.settle(shard).await;
    times.set(WriteTimes { began, ..appending.times() });
    match appending.outcomes().first() {
        Some(Ok(_appended)) => Ok(()),
        Some(Err(error)) => {
            tracing::warn!(%partition, code = %error.code, "failed to write records to internal topic");
            Err(map_append_error(error.code))
        }
        None => Err(ErrorCode::UnknownServerError),
    }
}

/// Appends a transaction marker and waits until it is below the high watermark.
async fn end_transaction(
    shard: &Rc<Shard>,
    id: TopicPartition,
    end: &TransactionEnd,
) -> Result<(), ErrorCode> {
    let partition = shard.partition(id).ok_or(ErrorCode::NotLeaderOrFollower)?;
    let appended = partition.end_transaction(shard, end).map_err(|error| error.code)?;
    let timeout = Duration::from_millis(u64::from(COMMIT_TIMEOUT_MS.unsigned_abs()));
    until_committed(shard, partition, &appended, timeout).await
}

/// Maps an append error to the error code that is returned to clients, as Kafka does.
const fn map_append_error(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::NotEnoughReplicas
        | ErrorCode::NotEnoughReplicasAfterAppend
        | ErrorCode::RequestTimedOut => ErrorCode::CoordinatorNotAvailable,
        ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError => ErrorCode::NotCoordinator,
        // Transactional writes can fail validation; the client needs the original code.
        ErrorCode::InvalidTxnState | ErrorCode::InvalidProducerEpoch => code,
        _ => ErrorCode::UnknownServerError,
    }
}

#[cfg(test)]
mod tests {
    use protocol::wire::EncodeError;

    use super::*;

    /// A key of this many zero bytes.
    struct ZeroKey(usize);

    impl Key for ZeroKey {
        fn encode(&self, into: &mut Vec<u8>) -> Result<(), EncodeError> {
            into.resize(into.len() + self.0, 0);
            Ok(())
        }
    }

    fn records(bytes: usize) -> Records {
        let mut records = Records::default();
        records.tombstone(&ZeroKey(bytes)).unwrap();
        records
    }

    fn sizes(writer: &Writer<()>) -> Vec<Vec<usize>> {
        let batch = || writer.next_batch().iter().map(|entry| entry.records.size()).collect();
        std::iter::repeat_with(batch).take_while(|batch: &Vec<usize>| !batch.is_empty()).collect()
    }

    #[test]
    fn transactions_and_markers_get_separate_batches() {
        let writer = Writer::default();
        let (one, two) = (ProducerId::new(1).expect("an id"), ProducerId::new(2).expect("an id"));
        let epoch = ProducerEpoch::new(0).expect("an epoch");
        let end = TransactionEnd {
            producer: one,
            epoch,
            committed: true,
            coordinator_epoch: 0,
            bumps_epoch: false,
        };
        let (first, second) =
            (WriteKind::InTransaction(one, epoch), WriteKind::InTransaction(two, epoch));
        let kinds = [
            WriteKind::Plain,
            first,
            first,
            second,
            WriteKind::Marker(end),
            WriteKind::Marker(end),
            WriteKind::Plain,
        ];
        for kind in kinds {
            assert!(writer.enqueue(kind, records(10), ()).is_ok());
        }
        let expected = [vec![10], vec![10, 10], vec![10], vec![10], vec![10], vec![10]];
        assert_eq!(sizes(&writer), expected);
    }

    #[test]
    fn small_entries_share_a_batch_and_large_entries_get_their_own() {
        let writer = Writer::default();
        for bytes in [10, 20, OWN_BATCH_BYTES + 1, 30, OWN_BATCH_BYTES, 40] {
            assert!(writer.enqueue(WriteKind::Plain, records(bytes), ()).is_ok());
        }
        let expected = [vec![10, 20], vec![OWN_BATCH_BYTES + 1], vec![30, OWN_BATCH_BYTES, 40]];
        assert_eq!(sizes(&writer), expected);
        assert_eq!(writer.waiting_bytes.get(), 0);
    }

    #[test]
    fn writes_are_rejected_when_queue_is_full_or_closed() {
        let writer = Writer::default();
        let put = |bytes| {
            writer.enqueue(WriteKind::Plain, records(bytes), ()).map_err(|(code, _completion)| code)
        };
        assert_eq!(put(WAITING_BYTES_MAX + 1), Ok(()));
        assert_eq!(put(1), Err(ErrorCode::CoordinatorNotAvailable));
        writer.close();
        assert_eq!(put(1), Err(ErrorCode::NotCoordinator));
    }
}
