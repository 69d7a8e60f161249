//! The append path. When an append returns, its order is fixed and its bytes are in memory and
//! queued for the journal.

use bytes::Bytes;
use protocol::batch::BatchHeader;
use protocol::batch::{
    Attributes, BASE_OFFSET_AT, CRC_AT, CRC_COVERS_FROM, CheckedBatch, HEADER_BYTES,
    LEADER_EPOCH_AT, LENGTH_AT, MAGIC_AT,
};
use protocol::crc::{crc32c, crc32c_append};
use protocol::epoch::LeaderEpoch;
use protocol::offset::Offset;
use runtime::{BLOCK_BYTES, Chunk};

use crate::config::{LogConfig, TimestampType};
use crate::error::AppendError;
use crate::journal::entry::{Entry, Run};
use crate::limits::SEGMENT_BYTES_MAX;
use crate::log::producers::{ProducerStamp, SequenceCheck, SequenceError};
use crate::log::state::{BatchPlacement, SegmentState, crc_over_pieces};
use crate::log::tail::SegmentTail;
use crate::log::transactions::Marker;
use crate::log::{Log, offset};
use crate::store::flush::EVICT_TRIES;
use crate::store::gather::PendingRun;
use crate::store::{StoreInner, Ticket, count};

/// Value of `open_run` that makes the next append start a new run of batches in the pending journal
/// group.
const NO_RUN: (u64, usize) = (0, 0);

/// The source of an appended batch, like Kafka's `AppendOrigin`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppendOrigin {
    /// A producer. The log assigns the offsets.
    Client,
    /// A transaction coordinator that writes a marker; see [`Log::end_transaction`].
    Coordinator,
    /// The partition leader, on a follower. The batch keeps its offsets and leader epoch. It may
    /// skip offsets, as in a compacted log, but must not start below the log end or have an older
    /// epoch than the last record.
    Replica,
}

/// The parameters of an append.
#[derive(Debug, Clone, Copy)]
pub struct AppendContext {
    /// The leader epoch to stamp on the batch. Ignored for [`AppendOrigin::Replica`].
    pub epoch: LeaderEpoch,
    /// The current time in milliseconds since the Unix epoch.
    pub now_ms: i64,
    /// Where the batch comes from.
    pub origin: AppendOrigin,
    /// The largest record timestamp, if the caller parsed the records and found that it differs
    /// from the batch header.
    pub max_timestamp: Option<i64>,
}

/// The result of an append, like Kafka's `LogAppendInfo`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendInfo {
    /// The first record's offset.
    pub base_offset: Offset,
    /// The offset after the last record.
    pub next_offset: Offset,
    /// The append time in milliseconds, if the topic uses `LogAppendTime`.
    pub log_append_time_ms: Option<i64>,
    /// Whether the batch is a duplicate. If so, the offsets and time are those of the original
    /// append.
    pub duplicate: bool,
    /// The batch is durable once the journal group with this ticket is durable.
    pub ticket: Ticket,
}

/// A batch header with the offset, epoch and timestamps that the log stores.
struct StampedHeader {
    bytes: [u8; HEADER_BYTES],
}

impl StampedHeader {
    fn header(&self) -> &BatchHeader {
        BatchHeader::peek(&self.bytes).expect("it is exactly a header")
    }
}

impl Log {
    /// Appends a batch. Its order is fixed when this returns, and it is durable once its journal
    /// ticket is.
    ///
    /// # Errors
    /// Fails if the batch violates producer sequencing or a topic limit, or if the log cannot
    /// accept writes; see [`AppendError`]. The log is then unchanged.
    pub fn append(
        &self,
        batch: &CheckedBatch<'_>,
        context: AppendContext,
    ) -> Result<AppendInfo, AppendError> {
        self.append_received(batch, context, None)
    }

    /// Like [`Log::append`], for a batch inside `memory`. A large, block-aligned batch is not
    /// copied. The log then keeps `memory` alive while the batch is cached, so it should contain
    /// little else.
    ///
    /// # Errors
    /// The same as for [`Log::append`].
    pub fn append_received(
        &self,
        batch: &CheckedBatch<'_>,
        context: AppendContext,
        memory: Option<&Bytes>,
    ) -> Result<AppendInfo, AppendError> {
        let store = self.0.store.upgrade().ok_or(AppendError::Deleted)?;
        if store.rejects_writes() {
            let fenced = store.health.fence.borrow().is_some();
            return Err(if fenced { AppendError::Fenced } else { AppendError::Deleted });
        }
        let config = &*self.0.config.borrow();
        self.validate_append(batch, &context, config)?;
        if let Some(known) = self.check_producer(batch, &context)? {
            return Ok(known);
        }
        let bytes = batch.bytes().len();
        if store.is_full() {
            store.memory.wake_flusher.notify_one();
            return Err(AppendError::Full);
        }
        let end = self.0.state.borrow().end;
        let base = match context.origin {
            AppendOrigin::Client | AppendOrigin::Coordinator => end,
            AppendOrigin::Replica => batch.base_offset().get(),
        };
        let next =
            base.checked_add(i64::from(batch.offset_count())).ok_or(AppendError::InvalidRecord)?;
        self.roll_if_needed(&store, config, base, bytes, context.now_ms);
        let stamped = stamp(batch, &context, config, base);
        let zero_copy = memory
            .and_then(|it| ZeroCopyBlocks::of(it, batch, store.config.tuning.zero_copy_min_bytes));
        let (segment, from, to) = self.put(&store, batch, &stamped, &context, zero_copy);
        // A transaction marker gets its own journal entry, because for a large run of batches the
        // journal may store only the batch headers.
        let is_marker = batch.is_control();
        let mut open_run = if is_marker { NO_RUN } else { self.0.open_run.get() };
        // Start the journal entry's offset range at the log end offset, so that recovery does not
        // treat skipped offsets as lost.
        let run = Run { log: self.0.id, segment, first: end, next };
        let pending = PendingRun { log: self.clone(), run, from, to };
        let group_bytes = store.config.tuning.group_bytes;
        let sequence =
            store.journal.pending_groups.borrow_mut().add_run(group_bytes, &mut open_run, pending);
        self.0.open_run.set(if is_marker { NO_RUN } else { open_run });
        self.0.last_ticket.set(sequence);
        store.appended(bytes);
        if self.0.on_append.waiting() > 0 {
            self.0.on_append.notify_all();
        }
        self.notify_appended();
        let append_time = config.timestamp_type == TimestampType::LogAppend;
        Ok(AppendInfo {
            base_offset: offset(base),
            next_offset: offset(next),
            log_append_time_ms: append_time.then_some(context.now_ms),
            duplicate: false,
            ticket: Ticket(sequence),
        })
    }

    /// Checks the log's state and the batch's size, timestamps and offsets.
    fn validate_append(
        &self,
        batch: &CheckedBatch<'_>,
        context: &AppendContext,
        config: &LogConfig,
    ) -> Result<(), AppendError> {
        if self.is_being_deleted() {
            return Err(AppendError::Deleted);
        }
        if self.is_offline() {
            return Err(AppendError::Offline);
        }
        if self.0.truncating.get() {
            return Err(AppendError::Busy);
        }
        let bytes = batch.bytes().len();
        if context.origin == AppendOrigin::Replica {
            let state = self.0.state.borrow();
            let last_epoch = state.epochs.last_written(state.end).unwrap_or(0);
            let continues = batch.base_offset().get() >= state.end
                && batch.header().leader_epoch() >= last_epoch;
            return if continues { Ok(()) } else { Err(AppendError::InvalidRecord) };
        }
        if context.origin == AppendOrigin::Coordinator {
            return Ok(());
        }
        if bytes > config.max_message_bytes {
            let bytes_max = config.max_message_bytes;
            return Err(AppendError::TooLarge { bytes, bytes_max });
        }
        if config.timestamp_type == TimestampType::LogAppend {
            return Ok(());
        }
        let latest = context.max_timestamp.unwrap_or(batch.max_timestamp());
        let earliest = batch.header().base_timestamp();
        let ahead = latest.saturating_sub(context.now_ms) > config.timestamp_after_max_ms;
        let behind = context.now_ms.saturating_sub(earliest) > config.timestamp_before_max_ms;
        if latest >= 0 && ahead {
            return Err(AppendError::InvalidTimestamp { timestamp: latest });
        }
        if earliest != -1 && behind {
            return Err(AppendError::InvalidTimestamp { timestamp: earliest });
        }
        Ok(())
    }

    /// Validates the producer's epoch and sequence. Returns the original result if the batch is a
    /// duplicate.
    fn check_producer(
        &self,
        batch: &CheckedBatch<'_>,
        context: &AppendContext,
    ) -> Result<Option<AppendInfo>, AppendError> {
        if context.origin != AppendOrigin::Client {
            return Ok(None);
        }
        let Some(producer) = batch.producer() else { return Ok(None) };
        let (id, epoch) = (producer.id.get(), producer.epoch.get());
        let state = self.0.state.borrow();
        let (Some(first_sequence), Some(last_sequence)) =
            (producer.base_sequence, producer.last_sequence)
        else {
            // The batch was written on behalf of the producer and has no sequence number.
            return match state.producers.epoch(id) {
                Some(current) if epoch < current => Err(AppendError::ProducerFenced { current }),
                _ => Ok(None),
            };
        };
        let stamp = ProducerStamp { id, epoch, first_sequence, last_sequence };
        match state.producers.check_sequence(&stamp, self.0.sequences_from.get()) {
            Ok(SequenceCheck::Append) => match state.transactions.open(id) {
                Some(open) if open.epoch != epoch || !batch.is_transactional() => {
                    Err(AppendError::InTransaction)
                }
                _ => Ok(None),
            },
            Ok(SequenceCheck::Duplicate(known)) => {
                // librdkafka reuses the sequence numbers of batches that awaited a retry when it
                // aborted. Acknowledging the new batch as a duplicate would lose its records.
                let open = state.transactions.open(id);
                if batch.is_transactional() && open.is_none_or(|it| known.base < it.first) {
                    return Err(AppendError::SequenceReused);
                }
                let append_time = self.0.config.borrow().timestamp_type == TimestampType::LogAppend;
                Ok(Some(AppendInfo {
                    base_offset: offset(known.base),
                    next_offset: offset(known.last + 1),
                    log_append_time_ms: append_time.then_some(known.timestamp),
                    duplicate: true,
                    // The original batch may not be durable yet.
                    ticket: self.last_ticket(),
                }))
            }
            Err(SequenceError::Fenced { current }) => Err(AppendError::ProducerFenced { current }),
            Err(SequenceError::OutOfOrder { expected })
                if crate::sequence_precedes(expected, first_sequence)
                    && state.transactions.open(id).is_none()
                    && self.may_skip_sequences(id) =>
            {
                Ok(None)
            }
            // A batch that reuses an ended transaction's sequence numbers matches no stored batch
            // if its record count differs, so it appears to be out of order.
            Err(SequenceError::OutOfOrder { expected })
                if crate::sequence_precedes(first_sequence, expected)
                    && batch.is_transactional()
                    && state.transactions.open(id).is_none() =>
            {
                Err(AppendError::SequenceReused)
            }
            Err(SequenceError::OutOfOrder { expected }) => {
                Err(AppendError::OutOfOrderSequence { expected, got: first_sequence })
            }
        }
    }

    /// Rolls a new segment if the active one is full or too old, or if the relative offset would
    /// overflow.
    fn roll_if_needed(
        &self,
        store: &StoreInner,
        config: &LogConfig,
        base: i64,
        bytes: usize,
        now_ms: i64,
    ) {
        let tail = self.0.tails.borrow().back().map(|tail| (tail.base, tail.append_at));
        let append_at = tail.map(|it| it.1);
        // A checkpoint counts bytes that were only in the journal, which recovery may have lost.
        let lacks_last_bytes = |active: &SegmentState| {
            tail.filter(|it| it.0 == active.base).map_or(active.flushed, |it| it.1) < active.length
        };
        let roll = {
            let state = self.0.state.borrow();
            match state.active() {
                None => true,
                Some(active) if lacks_last_bytes(active) => true,
                Some(active)
                    if active.length == 0
                        && (0..=i64::from(i32::MAX)).contains(&(base - active.base)) =>
                {
                    false
                }
                Some(active) => {
                    let mut end = u64::from(append_at.unwrap_or(active.append_position()));
                    if bytes >= store.config.tuning.zero_copy_min_bytes {
                        // A zero-copy batch may be padded to the next block.
                        end = end.next_multiple_of(BLOCK_BYTES as u64);
                    }
                    end += bytes as u64;
                    let limit = config.segment_bytes.min(SEGMENT_BYTES_MAX);
                    end > u64::from(limit)
                        || base - active.base > i64::from(i32::MAX)
                        || now_ms - active.created_ms > self.segment_age_max(config)
                }
            }
        };
        if roll {
            // The new segment starts at the log end, unless the offset gap would overflow a
            // relative offset.
            let end = self.0.state.borrow().end;
            let start = if base - end > i64::from(i32::MAX) { base } else { end };
            self.roll(store, start, now_ms);
        }
    }

    /// `segment.ms` minus the active segment's jitter.
    pub(crate) fn segment_age_max(&self, config: &LogConfig) -> i64 {
        // A compacted log must roll within `max.compaction.lag.ms`, since only sealed segments are
        // compacted.
        let lag_max_ms = config.compaction.map_or(i64::MAX, |it| it.lag_max_ms);
        let age_max_ms = config.segment_ms.min(lag_max_ms);
        let spread = config.segment_jitter_ms.clamp(0, age_max_ms.max(0));
        // Derive the jitter from the segment, so that every call returns the same value.
        let seed = self.0.state.borrow().active().map_or(0, |it| it.base) ^ i64::from(self.0.id);
        let mixed = (seed as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33;
        let jitter = if spread > 0 { mixed as i64 % spread } else { 0 };
        age_max_ms.saturating_sub(jitter)
    }

    /// Seals the active segment, if there is one, and starts another at `base`.
    pub(crate) fn roll(&self, store: &StoreInner, base: i64, now_ms: i64) {
        let sealed = {
            let mut state = self.0.state.borrow_mut();
            let sealed = state.active().map(|it| (it.base, it.length));
            state.roll(base, now_ms);
            sealed
        };
        {
            let mut tails = self.0.tails.borrow_mut();
            if let Some(tail) = tails.back_mut() {
                let padding = tail.pad();
                tail.sealed = true;
                store.memory.unflushed.set(store.memory.unflushed.get() + u64::from(padding));
            }
            tails.push_back(SegmentTail::new(base, 0));
        }
        let (sealed_base, sealed_bytes) = sealed.unwrap_or((base, 0));
        // A chunk belongs to one segment. Without this, each small segment would hold a large one.
        self.0.chunk_bytes.update(|bytes| bytes.min(sealed_bytes as usize));
        store.queue_entry(self, &Entry::Roll { log: self.0.id, sealed_base, sealed_bytes, base });
    }

    /// Adds the batch to the active segment's in-memory write state (`SegmentTail`), without
    /// copying `zero_copy`, and updates the log state. Returns the segment's base offset and the
    /// batch's start and end positions.
    fn put(
        &self,
        store: &StoreInner,
        batch: &CheckedBatch<'_>,
        stamped: &StampedHeader,
        context: &AppendContext,
        zero_copy: Option<ZeroCopyBlocks>,
    ) -> (i64, u32, u32) {
        let records = batch.record_bytes();
        let bytes = (HEADER_BYTES + records.len()) as u32;
        let mut state = self.0.state.borrow_mut();
        let segment = state.active().map_or(0, |it| it.base);
        let mut tails = self.0.tails.borrow_mut();
        if tails.back().is_none_or(|tail| tail.base != segment) {
            let flushed = state.active().map_or(0, SegmentState::append_position);
            tails.push_back(SegmentTail::new(segment, flushed));
        }
        let tail = tails.back_mut().expect("one was just added");
        let before = tail.append_at;
        let from = match zero_copy.filter(|zero_copy| zero_copy.fits(tail.append_at)) {
            Some(zero_copy) => {
                self.put_zero_copy(store, tail, [&stamped.bytes, records], zero_copy)
            }
            None => self.put_copied(store, tail, [&stamped.bytes, records]),
        };
        let grown = tail.append_at - before;
        let header = stamped.header();
        let index_interval = self.0.config.borrow().index_interval_bytes;
        let now_ms = context.now_ms;
        let marker = Marker::of(header, records);
        let settled = if marker.is_some() { self.settled_offset() } else { 0 };
        let placed = BatchPlacement {
            header,
            position: from,
            bytes,
            now_ms,
            index_interval,
            marker,
            settled,
        };
        let batch_crc = header.crc();
        let new_producer = state
            .apply_batch(&placed, |crc| crc_over_pieces(crc, &stamped.bytes, records, batch_crc));
        store.memory.unflushed.set(store.memory.unflushed.get() + u64::from(grown));
        if new_producer {
            let is_unverified =
                context.origin == AppendOrigin::Client && header.base_sequence() > 0;
            count(&store.counters.unknown_producer_batches, u64::from(is_unverified));
            drop((state, tails));
            store.add_producers(1);
        }
        (segment, from, from + bytes)
    }

    /// Copies a batch (header and records) to the end of the segment's in-memory data. Returns the
    /// batch's start position.
    fn put_copied(&self, store: &StoreInner, tail: &mut SegmentTail, batch: [&[u8]; 2]) -> u32 {
        let (base, from) = (tail.base, tail.append_at);
        let bytes = (batch[0].len() + batch[1].len()) as u32;
        let mut chunk_bytes = self.next_chunk_bytes(store, bytes);
        if let Some(own) = own_chunk_bytes(store, bytes, chunk_bytes) {
            tail.close_chunk();
            chunk_bytes = own;
        }
        let mut on_new_chunk = |start: u32, capacity: usize| {
            store.register_chunk((self.0.id, base, start), capacity);
            self.0.chunk_bytes.set((capacity * 2).min(store.config.tuning.chunk_bytes));
        };
        for bytes in batch {
            tail.push(&store.world, bytes, chunk_bytes, &mut on_new_chunk);
        }
        from
    }

    /// Appends a batch without copying its middle blocks, padding first if its alignment requires
    /// it (see [`ZeroCopyBlocks`]). Returns its start position.
    fn put_zero_copy(
        &self,
        store: &StoreInner,
        tail: &mut SegmentTail,
        batch: [&[u8]; 2],
        zero_copy: ZeroCopyBlocks,
    ) -> u32 {
        if !zero_copy.is_aligned_at(tail.append_at) {
            tail.pad();
        }
        let (base, from) = (tail.base, tail.append_at);
        let [header, records] = batch;
        let (first, rest) = records.split_at(zero_copy.before - header.len());
        let last = &rest[zero_copy.blocks.len()..];
        let mut on_new_chunk =
            |start, capacity| store.register_chunk((self.0.id, base, start), capacity);
        // Two blocks hold this batch's last block and the next batch's first.
        for bytes in [header, first] {
            tail.push(&store.world, bytes, 2 * BLOCK_BYTES, &mut on_new_chunk);
        }
        tail.push_zero_copy(zero_copy.blocks, on_new_chunk);
        tail.push(&store.world, last, 2 * BLOCK_BYTES, &mut on_new_chunk);
        from
    }

    /// The size of the next memory chunk. The size doubles with the log's traffic, and is smaller
    /// when many logs have unflushed data.
    fn next_chunk_bytes(&self, store: &StoreInner, batch_bytes: u32) -> usize {
        let busy = store.memory.dirty.borrow().len().max(1) as u64;
        let share = (store.config.unflushed_bytes / 2 / busy) as usize;
        let most = share.clamp(BLOCK_BYTES, store.config.tuning.chunk_bytes);
        let wanted = self.0.chunk_bytes.get().max(batch_bytes as usize);
        // Round down to a power of two, to match the pool's sizes.
        let wanted = wanted.min(most);
        1 << wanted.max(BLOCK_BYTES).ilog2()
    }
}

impl StoreInner {
    fn appended(&self, bytes: usize) {
        let counters = &self.counters;
        count(&counters.appended_bytes, bytes as u64);
        count(&counters.batches, 1);
        self.journal.wake_writer.notify_one();
        if self.memory.cached.get() > self.config.cache_bytes {
            self.evict(EVICT_TRIES);
        }
    }

    /// Adds a log's new chunk to the cache accounting and eviction order.
    pub(crate) fn register_chunk(&self, key: crate::store::CachedChunk, capacity: usize) {
        self.memory.cached.set(self.memory.cached.get() + capacity as u64);
        self.memory.cache_order.borrow_mut().push_back(key);
    }
}

/// The whole blocks of a batch that stay in its receive buffer. Excludes the first block, whose
/// header is stamped, and the last partial block, which the next batch may share.
struct ZeroCopyBlocks {
    blocks: Chunk,
    /// Number of batch bytes before `blocks`.
    before: usize,
}

impl ZeroCopyBlocks {
    /// The blocks of `batch` that can stay in `memory`, if the batch has at least `bytes_min`
    /// bytes.
    fn of(memory: &Bytes, batch: &CheckedBatch<'_>, bytes_min: usize) -> Option<Self> {
        let bytes = batch.bytes();
        if bytes.len() < bytes_min {
            return None;
        }
        let start = bytes.as_ptr().addr() % BLOCK_BYTES;
        let before = (start + HEADER_BYTES).next_multiple_of(BLOCK_BYTES) - start;
        let end = ((start + bytes.len()) / BLOCK_BYTES * BLOCK_BYTES).checked_sub(start)?;
        let blocks = Chunk::shared(memory.slice_ref(bytes.get(before..end)?))?;
        Some(Self { blocks, before })
    }

    /// Whether `blocks` is block-aligned in the segment if the batch starts at `position`. This
    /// holds for consecutive batches of one frame.
    const fn is_aligned_at(&self, position: u32) -> bool {
        (position as usize + self.before).is_multiple_of(BLOCK_BYTES)
    }

    /// Whether `blocks` is block-aligned at `position`, or after padding to the next block.
    const fn fits(&self, position: u32) -> bool {
        self.is_aligned_at(position) || self.before.is_multiple_of(BLOCK_BYTES)
    }
}

/// The size of a dedicated memory chunk for a batch that is written directly to its segment. `None`
/// if the batch would fill too little of the chunk, or the log may not use chunks that large.
fn own_chunk_bytes(store: &StoreInner, batch_bytes: u32, chunk_bytes_max: usize) -> Option<usize> {
    let bytes = batch_bytes as usize;
    let own = bytes.next_power_of_two().min(store.config.tuning.chunk_bytes);
    let fits = batch_bytes >= store.config.tuning.direct_bytes && own <= 2 * chunk_bytes_max;
    (fits && 4 * bytes >= 3 * own).then_some(own)
}

/// Builds the batch header with the offset, leader epoch and timestamps that this log stores.
fn stamp(
    batch: &CheckedBatch<'_>,
    context: &AppendContext,
    config: &LogConfig,
    base: i64,
) -> StampedHeader {
    let mut bytes = *batch.bytes().first_chunk::<HEADER_BYTES>().expect("a checked batch has one");
    if context.origin == AppendOrigin::Replica {
        return StampedHeader { bytes };
    }
    bytes[BASE_OFFSET_AT..LENGTH_AT].copy_from_slice(&base.to_be_bytes());
    bytes[LEADER_EPOCH_AT..MAGIC_AT].copy_from_slice(&context.epoch.get().to_be_bytes());
    let header = batch.header();
    let largest = if config.timestamp_type == TimestampType::LogAppend {
        let attributes = header.attributes().0 | Attributes::LOG_APPEND_TIME;
        bytes[ATTRIBUTES_AT..ATTRIBUTES_AT + 2].copy_from_slice(&attributes.to_be_bytes());
        context.now_ms
    } else {
        context.max_timestamp.unwrap_or(header.max_timestamp())
    };
    let append_time = config.timestamp_type == TimestampType::LogAppend;
    if largest != header.max_timestamp() || append_time {
        bytes[MAX_TIMESTAMP_AT..MAX_TIMESTAMP_AT + 8].copy_from_slice(&largest.to_be_bytes());
        let crc = crc32c_append(crc32c(&bytes[CRC_COVERS_FROM..]), batch.record_bytes());
        bytes[CRC_AT..CRC_COVERS_FROM].copy_from_slice(&crc.to_be_bytes());
    }
    StampedHeader { bytes }
}

/// Offset of the attributes in a batch header.
const ATTRIBUTES_AT: usize = CRC_COVERS_FROM;
/// Offset of the max timestamp in a batch header.
const MAX_TIMESTAMP_AT: usize = 35;
