//! Copies rejected and undeliverable records to the share group's dead-letter queue (DLQ), if the
//! group has one.
//!
//! The `Archiving` state is persisted first, then the records are copied, then the `Archived` state
//! is persisted. A crash in between causes a duplicate copy. As in Kafka, the DLQ topic must exist,
//! have DLQ use enabled, and start with the broker's prefix; the broker creates a missing topic if
//! configured to. Unlike in Kafka:
//!
//! * an unavailable DLQ does not block the group, unless thousands of records accumulate in the
//!   first 30 seconds of the outage;
//! * a DLQ allows extra space for the added headers. A record that is still too large is compressed
//!   or, as a last resort, written without its value, and does not affect other records;
//! * a record's own headers are kept, including those that name its origin if it is dead-lettered
//!   again.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use metadata::config::{broker_key, topic_key};
use metadata::control::{CommandError, Mode, NewTopic};
use metadata::{Image, topic_name};
use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use protocol::batch::records::{Header, Record};
use protocol::{BrokerId, ErrorCode, PartitionIndex, TopicPartition};

use super::partition::SharePartition;
use super::records::{DecodeError, DecodedBatch, joined};
use super::window::{ArchivingRange, Window};
use crate::controller_client::topics;
use crate::partitions::append::append_internal;
use crate::partitions::read::Tier;
use crate::partitions::tiered;
use crate::shard::Shard;
use crate::shard::metrics::Count;
use crate::shard::settings;

/// The initial backoff before retrying a failed DLQ write. It doubles with each retry.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The maximum backoff after a write whose outcome is unknown, because each retry may add another
/// duplicate.
const IN_DOUBT_BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Attempts before any DLQ record may be dropped. They take about 30 seconds, as in Kafka.
const TRIES_MAX: u32 = 10;
/// The maximum number of records in one DLQ batch, and the size at which a batch is full.
const BATCH_RECORDS_MAX: i64 = 500;
const BATCH_BYTES: usize = 256 * 1024;

const REJECTED: &str = "Offset rejected by client.";
const EXCEEDED: &str = "Offset delivery count exceeded the threshold.";

/// A share group's dead-letter queue configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DeadLetterConfig {
    /// The name of the DLQ topic.
    pub(crate) topic: Arc<str>,
    /// Whether to copy each record's key and value. Otherwise only the error headers are written.
    pub(crate) copy_record: bool,
}

/// The broker setting that enables automatic creation of DLQ topics.
const AUTO_CREATE_SETTING: &str = "errors.deadletterqueue.auto.create.topics.enable";

/// Why a DLQ topic cannot be used.
#[derive(Debug, Clone, PartialEq, Eq)]
enum DlqError {
    /// The topic does not exist, and the broker may create it.
    Missing,
    /// The topic is not a valid DLQ, with a human-readable reason.
    Invalid(String),
}

impl From<&str> for DlqError {
    fn from(reason: &str) -> Self {
        Self::Invalid(reason.to_owned())
    }
}

/// Returns the DLQ partition for records from `source`, and its leader.
fn resolve_dlq_partition(
    shard: &Shard,
    image: &Image,
    name: &str,
    source: TopicPartition,
) -> Result<(TopicPartition, Option<BrokerId>), DlqError> {
    let layers = settings::layers(shard, image);
    let prefix = broker_key("errors.deadletterqueue.topic.name.prefix");
    let prefix = prefix.and_then(|key| layers.broker_value(key).0).unwrap_or_default().trim();
    if !name.starts_with(prefix) || name.starts_with("__") || topic_name::check(name).is_err() {
        return Err(DlqError::Invalid(format!("the topic name must begin with {prefix:?}")));
    }
    let Some(topic) = image.topic_by_name(name) else {
        let reason = format!("the topic does not exist, and {AUTO_CREATE_SETTING} is not true");
        return Err(if layers.flag(AUTO_CREATE_SETTING) {
            DlqError::Missing
        } else {
            DlqError::Invalid(reason)
        });
    };
    let key = topic_key("errors.deadletterqueue.group.enable")
        .ok_or("the DLQ topic setting is unknown")?;
    if !layers.topic_value(Some(&topic.configs), key).0.trim().eq_ignore_ascii_case("true") {
        return Err(DlqError::Invalid(format!("the topic's {} is not true", key.name)));
    }
    // A fixed mapping preserves the order of each source partition.
    let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX).max(1);
    let index =
        PartitionIndex::new(source.index.get() % count).ok_or("the topic has no partitions")?;
    let leader = topic.partition(index).and_then(|assignment| assignment.leader);
    Ok((TopicPartition { topic: topic.id, index }, leader))
}

/// Creates a DLQ topic with the default partition count and replication factor.
async fn create_dlq_topic(shard: &Rc<Shard>, name: &str) -> Result<(), CommandError> {
    let configs =
        [("errors.deadletterqueue.group.enable", "true"), ("message.timestamp.type", "CreateTime")];
    let configs = configs.map(|(key, value)| (key.to_owned(), Some(value.to_owned())));
    let new = NewTopic {
        name: name.to_owned(),
        partitions: -1,
        replication_factor: -1,
        configs: configs.into(),
        ..NewTopic::default()
    };
    match topics::create(shard, vec![new], Mode::Apply).await.pop() {
        Some(Ok(_)) => {
            tracing::info!(queue = name, "created dead-letter queue topic");
            Ok(())
        }
        // The topic was created concurrently.
        Some(Err(error)) if error.code == ErrorCode::TopicAlreadyExists => Ok(()),
        Some(Err(error)) => Err(error),
        None => Err(CommandError { code: ErrorCode::UnknownServerError, message: String::new() }),
    }
}

/// Copies records in the `Archiving` state to the DLQ until none are left.
pub(super) async fn archive(shard: &Rc<Shard>, share: &Rc<SharePartition>) {
    // The `Archiving` state must be persisted before the records are copied.
    while share.until_written().await.is_ok() && !shard.is_stopping() {
        if share.partition.has_resigned() {
            return;
        }
        if !share.is_active() {
            // The broker is isolated. Keep polling, because nothing else restarts archiving when it
            // recovers.
            let _outcome = shard.world.timeout(RETRY_BACKOFF, shard.until_stopping()).await;
            continue;
        }
        let mut dead = VecDeque::from(share.inspect(Window::archiving_ranges).unwrap_or_default());
        if dead.is_empty() {
            return;
        }
        while let Some(first) = dead.front().map(|it| it.first) {
            shard.world.yield_if_needed().await;
            let Ok(done) = copy(shard, share, first, &mut dead).await else { break };
            if share.update(shard, |window| window.mark_archived(&done)).is_err() {
                return;
            }
        }
    }
}

/// The records were neither written nor dropped. They are left for the next partition leader, or
/// for the group's new DLQ topic.
struct Interrupted;

fn is_active_leader(shard: &Shard, share: &SharePartition) -> bool {
    share.is_active() && !shard.is_stopping()
}

/// Copies the next records of `dead`, starting at offset `first`, to the DLQ. Removes them from
/// `dead` and returns them.
async fn copy(
    shard: &Rc<Shard>,
    share: &SharePartition,
    first: i64,
    dead: &mut VecDeque<ArchivingRange>,
) -> Result<Vec<ArchivingRange>, Interrupted> {
    let Some(dlq_config) = share.settings(shard).dead_letters.clone() else {
        return Ok(dead.drain(..).collect());
    };
    let source = if dlq_config.copy_record {
        read_source_batch(shard, share, first, dead).await
    } else {
        None
    };
    // A read that failed because leadership was lost does not mean that the records were deleted.
    if !is_active_leader(shard, share) {
        return Err(Interrupted);
    }
    let log_start = tiered::log_start(shard, &share.partition.log);
    let last = match &source {
        Some(source) => source.last.max(first),
        None if !dlq_config.copy_record => i64::MAX,
        // Limit the range: readable records may follow those that were deleted by retention or
        // cannot be read.
        None if first < log_start => log_start - 1,
        None => dead.front().map_or(first, |it| it.last),
    };
    let (taken, limit) =
        (take(dead, last), share.settings(shard).window_config.delivery_count_limit);
    let mut records = source.iter().flat_map(DecodedBatch::records).peekable();
    let mut entries = Vec::new();
    for dead in &taken {
        for offset in dead.first..=dead.last {
            while records.next_if(|it| it.offset < offset).is_some() {}
            let record = records.next_if(|it| it.offset == offset);
            // Skip compaction gaps among undelivered offsets. An offset that a member rejected did
            // hold a record.
            if record.is_some() || source.is_none() || dead.is_rejected(limit) {
                entries.push(DlqRecord { offset, dead, record });
            }
        }
    }
    let writer = DlqWriter { shard, share, queue: &dlq_config.topic };
    for run in entries.chunk_by(|one, next| one.record.is_some() == next.record.is_some()) {
        let is_gone = dlq_config.copy_record && run[0].record.is_none();
        writer.send_all(run, if is_gone { &Encoding::ALL[2..] } else { &Encoding::ALL }).await?;
    }
    Ok(taken)
}

/// Removes offsets up to `last` from the front of `dead`, at most as many as fit in one DLQ batch.
fn take(dead: &mut VecDeque<ArchivingRange>, last: i64) -> Vec<ArchivingRange> {
    let (mut taken, mut remaining) = (Vec::new(), BATCH_RECORDS_MAX);
    while let Some(front) = dead.front_mut().filter(|it| it.first <= last && remaining > 0) {
        let part = ArchivingRange {
            last: front.last.min(last).min(front.first + remaining - 1),
            ..*front
        };
        remaining -= part.last - part.first + 1;
        front.first = part.last + 1;
        dead.pop_front_if(|it| it.first > it.last);
        taken.push(part);
    }
    taken
}

/// Writes a batch to the DLQ, retrying with backoff. An inner error means that the write was
/// abandoned.
async fn deliver(
    shard: &Rc<Shard>,
    share: &SharePartition,
    name: &str,
    batch: Bytes,
) -> Result<Result<(), ErrorCode>, Interrupted> {
    let (mut tries, mut backoff) = (0, RETRY_BACKOFF);
    let find = || resolve_dlq_partition(shard, &shard.view.image(), name, share.key.partition);
    let is_superseded = || {
        let settings = share.settings(shard);
        let is_wanted = settings.dead_letters.as_ref().is_some_and(|it| *it.topic == *name);
        !is_wanted || !is_active_leader(shard, share)
    };
    while !is_superseded() {
        let target = find();
        let written = match target.clone() {
            Ok((queue, leader)) => append_internal(shard, queue, leader, batch.clone()).await,
            Err(DlqError::Missing) => match create_dlq_topic(shard, name).await {
                // The new topic appears in the local metadata shortly, so retry.
                Ok(()) => Err(ErrorCode::LeaderNotAvailable),
                Err(error) => {
                    tracing::error!(
                        queue = name.to_string(),
                        error = error.to_string(),
                        "failed to create dead-letter queue topic"
                    );
                    Err(error.code)
                }
            },
            Err(DlqError::Invalid(reason)) => {
                tracing::error!(
                    group = share.key.group.to_string(),
                    queue = name.to_string(),
                    reason,
                    "dead-letter queue topic is missing or invalid"
                );
                return Ok(Err(ErrorCode::InvalidTopicException));
            }
        };
        let is_unavailable = written.is_err_and(ErrorCode::retriable);
        let is_overdue = is_unavailable && (tries >= TRIES_MAX || share.dlq_unavailable.get());
        if !share.dlq_unavailable.replace(is_overdue) && is_overdue {
            tracing::warn!(
                group = share.key.group.to_string(),
                queue = name.to_string(),
                "dead-letter queue is unavailable; records stay pending up to the backlog limit"
            );
        }
        // Records stay pending while the backlog has capacity. Once it is full and the retries are
        // exhausted, drop them so that the group can make progress.
        let is_urgent = |window: &Window| is_overdue && window.is_dlq_backlog_full();
        if written.is_err() && is_superseded() {
            break;
        }
        if !is_unavailable || share.inspect(is_urgent) == Some(true) {
            return Ok(written);
        }
        let is_in_doubt = matches!(
            written,
            Err(ErrorCode::RequestTimedOut | ErrorCode::NotEnoughReplicasAfterAppend)
        );
        backoff = backoff.min(if is_in_doubt { IN_DOUBT_BACKOFF_MAX } else { RETRY_BACKOFF_MAX });
        let has_moved = async {
            while find() == target && !is_superseded() {
                shard.view.until_advanced().await;
            }
        };
        let cut_short = or(or(shard.until_stopping(), has_moved), share.until(is_urgent));
        let _outcome = shard.world.timeout(backoff, cut_short).await;
        (tries, backoff) = (TRIES_MAX.min(tries + 1), backoff * 2);
    }
    Err(Interrupted)
}

/// Reads the batch that contains `offset`, with at least the records that the next DLQ batch takes
/// from `dead`. Returns `None` if it was deleted or cannot be read.
async fn read_source_batch(
    shard: &Shard,
    share: &SharePartition,
    offset: i64,
    dead: &VecDeque<ArchivingRange>,
) -> Option<DecodedBatch<'static>> {
    for _ in 0..TRIES_MAX {
        let read = || share.partition.visible(false).read(shard, offset, 1, true);
        let mut found = read().await;
        while found.tier == Tier::Loading && is_active_leader(shard, share) {
            shard.world.sleep(super::fetch::REMOTE_POLL_INTERVAL).await;
            found = read().await;
        }
        if found.error != ErrorCode::KafkaStorageError {
            let bytes = || Cow::Owned(joined(&found.pieces).into_owned());
            let decoded = DecodedBatch::of(bytes(), shard.config.tuning.inline_cost_max);
            if !matches!(decoded, Err(DecodeError::OverCost)) {
                return decoded.ok();
            }
            let next = take(&mut dead.clone(), i64::MAX).into_iter().map(|it| (it.first, it.last));
            let (bytes, next) = (bytes(), next.collect::<Vec<_>>());
            let decode = move || Some(DecodedBatch::of(bytes, usize::MAX).ok()?.retain(&next));
            return shard.world.compute(decode).await.ok()?;
        }
        let _outcome = shard.world.timeout(RETRY_BACKOFF, shard.until_stopping()).await;
    }
    None
}

/// A record to be written to the DLQ.
struct DlqRecord<'a> {
    offset: i64,
    /// The reason and the delivery count.
    dead: &'a ArchivingRange,
    /// The source record, if it is to be copied and still exists.
    record: Option<Record<'a>>,
}

/// How DLQ records are encoded. Each variant is the fallback for records that are too large for the
/// previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encoding {
    Plain,
    Compressed,
    WithoutValue,
}

impl Encoding {
    const ALL: [Self; 3] = [Self::Plain, Self::Compressed, Self::WithoutValue];
}

/// Writes the records of one share-partition to its DLQ.
struct DlqWriter<'a> {
    shard: &'a Rc<Shard>,
    share: &'a SharePartition,
    queue: &'a str,
}

impl DlqWriter<'_> {
    /// Writes each record in the first of `encodings` in which it fits.
    async fn send_all(
        &self,
        mut entries: &[DlqRecord<'_>],
        encodings: &[Encoding],
    ) -> Result<(), Interrupted> {
        while !entries.is_empty() {
            let mut bytes = 0;
            let is_full = |entry: &DlqRecord<'_>| {
                bytes += entry.record.as_ref().and_then(|it| it.value).map_or(0, <[u8]>::len);
                bytes >= BATCH_BYTES
            };
            let count = entries.iter().position(is_full).map_or(entries.len(), |at| at + 1);
            let batch;
            (batch, entries) = entries.split_at(count);
            if batch.len() > 1 && self.send(batch, encodings[0]).await? {
                continue;
            }
            for single in batch.chunks(1) {
                for encoding in encodings {
                    if self.send(single, *encoding).await? {
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    /// Writes `entries` as one batch. Returns `false` if the batch is too large and can be split or
    /// encoded smaller.
    async fn send(
        &self,
        entries: &[DlqRecord<'_>],
        encoding: Encoding,
    ) -> Result<bool, Interrupted> {
        let Self { shard, share, queue, .. } = *self;
        let sent = match self.batch(entries, encoding).await {
            Some(batch) => deliver(shard, share, queue, batch).await?,
            None => Err(ErrorCode::MessageTooLarge),
        };
        let (group, partition) = (&share.key.group, share.key.partition);
        let (offset, count) = (entries[0].offset, entries.len() as u64);
        match sent {
            Err(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge)
                if encoding != Encoding::WithoutValue || count > 1 =>
            {
                return Ok(false);
            }
            Ok(()) if encoding == Encoding::WithoutValue => {
                tracing::warn!(group = group.to_string(), %partition, offset, queue, "dead-letter record written without its value: it exceeds the queue's max.message.bytes or is no longer readable");
                shard.metrics.add(Count::ShareDeadLettersFailed, count);
            }
            Ok(()) => shard.metrics.add(Count::ShareDeadLetters, count),
            Err(code) => {
                tracing::error!(group = group.to_string(), %partition, offset, count, queue, %code, "dead-letter write failed; records archived without a DLQ copy");
                shard.metrics.add(Count::ShareDeadLettersFailed, count);
            }
        }
        Ok(true)
    }

    /// Builds the DLQ batch. Returns `None` if it exceeds the maximum batch size.
    async fn batch(&self, entries: &[DlqRecord<'_>], encoding: Encoding) -> Option<Bytes> {
        let (image, key) = (self.shard.view.image(), &self.share.key);
        let topic = image.topic(key.partition.topic).map_or("", |it| &it.name);
        let partition = key.partition.index.to_string();
        let limit = self.share.settings(self.shard).window_config.delivery_count_limit;
        let codec =
            if encoding == Encoding::Compressed { Compression::Zstd } else { Compression::None };
        let mut builder = BatchBuilder::new(codec);
        for DlqRecord { offset, dead, record } in entries {
            let (offset, count) = (offset.to_string(), dead.count.to_string());
            let reason = if dead.is_rejected(limit) { REJECTED } else { EXCEEDED };
            let error_headers: [(&str, &str); 6] = [
                ("__dlq.errors.topic", topic),
                ("__dlq.errors.partition", &partition),
                ("__dlq.errors.offset", &offset),
                ("__dlq.errors.group", &key.group),
                ("__dlq.errors.delivery.count", &count),
                ("__dlq.errors.message", reason),
            ];
            let omitted = (encoding == Encoding::WithoutValue)
                .then_some(("__dlq.errors.value.omitted", "true"));
            let error_headers = error_headers.into_iter().chain(omitted);
            let error_headers = error_headers
                .map(|(key, value)| Header { key: key.as_bytes(), value: Some(value.as_bytes()) });
            let headers: Vec<_> =
                record.iter().flat_map(|it| it.headers.iter()).chain(error_headers).collect();
            let (key, value) = record.as_ref().map_or((None, None), |it| (it.key, it.value));
            let value = value.filter(|_| omitted.is_none());
            builder.append(key, value, &headers, self.shard.world.wall_ms()).ok()?;
        }
        let mut build = move || builder.take(Vec::new()).ok().map(Bytes::from);
        match encoding {
            // Only a record that exceeds the queue's limit is compressed, so it may be very large.
            Encoding::Compressed => self.shard.world.compute(build).await.ok()?,
            Encoding::Plain | Encoding::WithoutValue => build(),
        }
    }
}
