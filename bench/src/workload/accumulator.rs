//! A producer's schedule, partitioner and batches, which follow the rules of Kafka's Java
//! producer. It does no I/O.
//!
//! No timer fires for a single record. The producer wakes when a request is due, appends the
//! records that became due in the meantime, and encodes them only when their batch is sent.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use protocol::batch::builder::BatchBuilder;
use protocol::batch::{Compression, HEADER_BYTES};
use protocol::epoch::ProducerEpoch;
use protocol::ids::ProducerId;

use super::file::KeyDistributor;
use super::{MILLISECOND, Micros, Plan, SECOND};
use crate::payload::Random;

/// The first bytes of a value hold the record's scheduled time, if the value is long enough.
pub(super) const STAMP_BYTES: usize = size_of::<Micros>();

/// The maximum total capacity, in bytes, of the batch buffers that a producer keeps for reuse.
const SPARE_BYTES_MAX: usize = 2 << 20;

/// Evenly spaced send times.
#[derive(Debug, Clone, Copy)]
pub(super) struct Schedule {
    origin: Micros,
    /// The time between two records, in microseconds.
    spacing: f64,
    /// The fraction of `spacing` by which this producer is offset from the first one.
    phase: f64,
    /// The index of the first record that is not appended.
    next: u64,
}

impl Schedule {
    /// The schedule of producer `index` of `count`, which together send `rate` records a second.
    pub(super) fn new(origin: Micros, rate: f64, index: usize, count: usize) -> Self {
        let spacing = SECOND as f64 * count as f64 / rate;
        Self { origin, spacing, phase: index as f64 / count as f64, next: 0 }
    }

    /// The scheduled time of the record that follows the next one by `skipped` records.
    pub(super) fn due(&self, skipped: u64) -> Micros {
        let index = self.next.saturating_add(skipped) as f64 + self.phase;
        self.origin.saturating_add((index * self.spacing) as Micros)
    }

    /// The number of records that are scheduled before `time` and not appended.
    pub(super) fn overdue(&self, time: Micros) -> u64 {
        let scheduled = time.saturating_sub(self.origin) as f64 / self.spacing - self.phase;
        (scheduled.ceil() as u64).saturating_sub(self.next)
    }
}

/// A record in the producer's buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) due: Micros,
    /// When the record entered the buffer; the call of `send` in the Java producer.
    pub(super) sent: Micros,
    key: u32,
}

/// An encoded batch that is in flight or waits for a retry.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) partition: usize,
    pub(super) records: Vec<Record>,
    pub(super) bytes: Bytes,
    pub(super) attempts: u64,
    /// Whether no earlier batch of the partition was in flight when this one was last sent.
    pub(super) was_first: bool,
    /// The number of the partition's records before this batch.
    position: u64,
}

#[derive(Debug, Default)]
struct Partition {
    leader: Option<i32>,
    queue: VecDeque<Record>,
    /// Failed batches in their original order.
    retries: VecDeque<Batch>,
    retry_at: Micros,
    in_flight: usize,
    next_position: u64,
    has_acknowledgement: bool,
    /// Whether the partition is in `Accumulator::active`.
    is_active: bool,
}

impl Partition {
    fn has_records(&self) -> bool {
        !self.queue.is_empty() || !self.retries.is_empty()
    }

    /// Whether the partition must wait for its in-flight batches, to keep its records in order.
    /// That includes its first batch, because a broker accepts any first sequence number.
    fn is_muted(&self) -> bool {
        self.in_flight > 0 && (!self.retries.is_empty() || !self.has_acknowledgement)
    }
}

/// Which brokers have a request due, and what to wait for otherwise.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Readiness {
    pub(super) brokers: Vec<i32>,
    /// When a linger time or a retry backoff ends.
    pub(super) wake_at: Option<Micros>,
    /// No batch becomes full before this many more records are appended.
    pub(super) records_until_full: u64,
    /// When the oldest record that is not in flight was sent.
    pub(super) oldest: Option<Micros>,
}

pub(super) struct Accumulator {
    plan: Arc<Plan>,
    partitions: Vec<Partition>,
    /// The partitions with records to send, in the order in which they are served.
    active: Vec<usize>,
    batch_records: usize,
    buffer_records: u64,
    /// The number of records that are appended and not acknowledged.
    buffered: u64,
    /// The current partition for records without a key, and how many it has received.
    sticky: (usize, usize),
    next_key: usize,
    random: Random,
    pub(super) identity: Option<(ProducerId, ProducerEpoch)>,
    builder: BatchBuilder,
    value: Vec<u8>,
    /// The buffers of acknowledged batches, kept for reuse. The newest is reused first, because it
    /// is the most likely to be in a CPU cache.
    spares: Vec<Vec<u8>>,
    /// The total capacity of `spares`.
    spare_bytes: usize,
}

impl Accumulator {
    pub(super) fn new(plan: Arc<Plan>, seed: u64) -> Self {
        let settings = &plan.driver.producer;
        let batch_bytes = settings.batch_bytes.min(settings.request_bytes);
        let count = plan.workload.partitions_per_topic as usize;
        let mut random = Random(seed);
        Self {
            partitions: (0..count).map(|_| Partition::default()).collect(),
            active: Vec::new(),
            batch_records: (batch_bytes.saturating_sub(HEADER_BYTES) / plan.record_bytes()).max(1),
            buffer_records: (settings.buffer_bytes / plan.record_bytes()) as u64,
            buffered: 0,
            sticky: (random.below(count), 0),
            next_key: 0,
            random,
            identity: None,
            builder: BatchBuilder::new(settings.compression),
            value: Vec::new(),
            spares: Vec::new(),
            spare_bytes: 0,
            plan,
        }
    }

    pub(super) fn set_leaders(&mut self, leader_of: impl Fn(i32) -> Option<i32>) {
        for (partition, index) in self.partitions.iter_mut().zip(0..) {
            partition.leader = leader_of(index);
        }
    }

    pub(super) fn buffered(&self) -> u64 {
        self.buffered
    }

    pub(super) fn is_full(&self) -> bool {
        self.buffered >= self.buffer_records
    }

    /// Appends the records that are due before `until`, as far as the buffer has space. A record
    /// that was due by `punctual_until` counts as sent on time, and a later one as sent at `now`.
    pub(super) fn append(
        &mut self,
        schedule: &mut Schedule,
        until: Micros,
        punctual_until: Micros,
        now: Micros,
    ) {
        while !self.is_full() {
            let due = schedule.due(0);
            if due >= until {
                break;
            }
            let (key, index) = self.choose_key_and_partition();
            let sent = if due <= punctual_until { due } else { now };
            self.partitions[index].queue.push_back(Record { due, sent, key: key as u32 });
            self.activate(index);
            self.buffered += 1;
            schedule.next += 1;
        }
    }

    fn choose_key_and_partition(&mut self) -> (usize, usize) {
        let keys = &self.plan.keys;
        let key = match self.plan.workload.key_distributor {
            KeyDistributor::NoKey => return (0, self.choose_sticky_partition()),
            KeyDistributor::RandomNano => self.random.below(keys.len()),
            KeyDistributor::KeyRoundRobin => self.next_key,
        };
        self.next_key = (key + 1) % keys.len();
        (key, keys[key].1 as usize)
    }

    /// Moves to a random partition after `batch.size` bytes (KIP-794). Like the Java producer, it
    /// first completes the open batch, for up to as many bytes again.
    fn choose_sticky_partition(&mut self) -> usize {
        let (current, appended) = self.sticky;
        if appended >= self.batch_records {
            let is_open = !self.partitions[current].queue.len().is_multiple_of(self.batch_records);
            if !is_open || appended >= 2 * self.batch_records {
                self.sticky = (self.random.below(self.partitions.len()), 0);
            }
        }
        self.sticky.1 += 1;
        self.sticky.0
    }

    fn activate(&mut self, index: usize) {
        if !std::mem::replace(&mut self.partitions[index].is_active, true) {
            self.active.push(index);
        }
    }

    /// Finds the brokers that `can_send` and lead a partition with a full or expired batch. With
    /// `is_flushing` or a full buffer, batches do not linger.
    pub(super) fn readiness(
        &self,
        now: Micros,
        is_flushing: bool,
        can_send: impl Fn(i32) -> bool,
    ) -> Readiness {
        let linger =
            if is_flushing || self.is_full() { 0 } else { self.plan.driver.producer.linger };
        let earliest = |known: Option<Micros>, time: Micros| Some(known.unwrap_or(time).min(time));
        let (mut readiness, mut longest) = (Readiness::default(), 0);
        for partition in self.active.iter().map(|index| &self.partitions[*index]) {
            let retry = partition.retries.front();
            let Some(first) = retry.map(|it| &it.records[0]).or(partition.queue.front()) else {
                continue;
            };
            readiness.oldest = earliest(readiness.oldest, first.sent);
            let Some(leader) = partition.leader else { continue };
            if partition.is_muted() || readiness.brokers.contains(&leader) || !can_send(leader) {
                continue;
            }
            let (is_ready, wake_at) = if retry.is_some() {
                (now >= partition.retry_at, partition.retry_at)
            } else {
                // Whenever the Java producer's sender thread wakes, it recomputes the remaining
                // linger time in whole milliseconds. A response can therefore make a batch up to
                // 1 ms early or late. Keyed records start new batches often, and each new batch
                // wakes that thread, so their batches are not late.
                let expiry = first.sent + linger;
                let remaining_ms = (expiry / MILLISECOND).saturating_sub(now / MILLISECOND);
                let has_keys = !self.plan.keys.is_empty();
                let wake_at = if has_keys { expiry } else { now + remaining_ms * MILLISECOND };
                longest = longest.max(partition.queue.len());
                (remaining_ms == 0 || partition.queue.len() >= self.batch_records, wake_at)
            };
            if is_ready {
                readiness.brokers.push(leader);
            } else {
                readiness.wake_at = earliest(readiness.wake_at, wake_at);
            }
        }
        readiness.records_until_full = self.batch_records.saturating_sub(longest) as u64;
        readiness
    }

    /// Takes the batches of one request, sorted by partition: the first batch of every partition
    /// that `broker` leads, whether or not it has lingered, up to `max.request.size`.
    pub(super) fn drain(&mut self, broker: i32, now: Micros) -> Vec<Batch> {
        let (mut batches, mut bytes) = (Vec::new(), 0);
        let mut active = std::mem::take(&mut self.active);
        let mut served = 0;
        for &index in &active {
            let partition = &self.partitions[index];
            let retry = partition.retries.front();
            let is_backing_off = retry.is_some() && now < partition.retry_at;
            if partition.leader == Some(broker) && !partition.is_muted() && !is_backing_off {
                let records = partition.queue.len().min(self.batch_records);
                let size = HEADER_BYTES + records * self.plan.record_bytes();
                let size = retry.map_or(size, |batch| batch.bytes.len());
                if bytes + size > self.plan.driver.producer.request_bytes && bytes > 0 {
                    break;
                }
                let retry = self.partitions[index].retries.pop_front();
                let mut batch = retry.unwrap_or_else(|| self.encode(index, records));
                let partition = &mut self.partitions[index];
                batch.was_first = partition.in_flight == 0;
                batch.attempts += 1;
                partition.in_flight += 1;
                bytes += batch.bytes.len();
                batches.push(batch);
            }
            served += 1;
        }
        active.rotate_left(served);
        active.retain(|index| {
            let partition = &mut self.partitions[*index];
            partition.is_active = partition.has_records();
            partition.is_active
        });
        self.active = active;
        batches.sort_unstable_by_key(|batch| batch.partition);
        batches
    }

    fn encode(&mut self, index: usize, count: usize) -> Batch {
        let partition = &mut self.partitions[index];
        let records: Vec<Record> = partition.queue.drain(..count).collect();
        let position = partition.next_position;
        partition.next_position += count as u64;
        if let Some((id, epoch)) = self.identity {
            // Sequence numbers wrap from `i32::MAX` to 0.
            self.builder.set_producer(id, epoch, (position % (1 << 31)) as i32);
        }
        self.builder.reserve(count * self.plan.record_bytes());
        // OMB picks each payload from the pool at random. Reading the pool in order has fewer cache
        // misses, but changes the compression ratio, so only uncompressed batches do that.
        let is_consecutive = self.plan.driver.producer.compression == Compression::None;
        let values = self.plan.value_count();
        let mut next = self.random.below(values);
        for record in &records {
            self.value.clear();
            self.value.extend_from_slice(self.plan.value(next));
            next = if is_consecutive { (next + 1) % values } else { self.random.below(values) };
            if let Some(stamp) = self.value.first_chunk_mut::<STAMP_BYTES>() {
                *stamp = record.due.to_be_bytes();
            }
            let key = self.plan.keys.get(record.key as usize).map(|(key, _)| &key[..]);
            let timestamp = (record.sent / MILLISECOND).cast_signed();
            let appended = self.builder.append(key, Some(&self.value), &[], timestamp);
            appended.expect("a batch is at most 1 GiB");
        }
        let spare = self.spares.pop().unwrap_or_default();
        self.spare_bytes -= spare.capacity();
        let bytes = self.builder.take(spare);
        let bytes = bytes.expect("the batch has records, and encoders do not fail").into();
        Batch { partition: index, records, bytes, attempts: 0, was_first: true, position }
    }

    /// Releases the buffer space of an acknowledged batch.
    pub(super) fn acknowledge(&mut self, batch: Batch) {
        let partition = &mut self.partitions[batch.partition];
        partition.in_flight -= 1;
        partition.has_acknowledgement = true;
        self.buffered -= batch.records.len() as u64;
        if batch.bytes.is_unique() {
            let spare = Vec::from(batch.bytes);
            if self.spare_bytes + spare.capacity() <= SPARE_BYTES_MAX {
                self.spare_bytes += spare.capacity();
                self.spares.push(spare);
            }
        }
    }

    /// Queues a failed batch to be sent again at `retry_at`, before the partition's later batches.
    pub(super) fn retry(&mut self, batch: Batch, retry_at: Micros) {
        let index = batch.partition;
        let partition = &mut self.partitions[index];
        partition.in_flight -= 1;
        partition.retry_at = retry_at;
        let at = partition.retries.partition_point(|other| other.position < batch.position);
        partition.retries.insert(at, batch);
        self.activate(index);
    }
}
