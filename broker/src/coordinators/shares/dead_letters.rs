//! Records that a share group has given up go to a topic of their own, if the group names one.
//!
//! That they are given up is written first, then they are copied, then that is written, too: a crash in between copies again.
//! The queue must exist, allow it, and begin with the broker's prefix, as in Kafka; if the broker may, it makes one that does not
//! exist. Unlike there,
//!
//! * a queue that cannot be written to holds up nobody else of the group, however long that takes;
//! * a record that is too large for the queue takes no other along, and arrives without its value;
//! * a record's own headers are kept, and with them where it came from first if it is given up again.

use std::borrow::Cow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use protocol::batch::records::{Header, Record};
use protocol::metadata::config::{broker_key, topic_key};
use protocol::metadata::control::{Mode, NewTopic, Refusal};
use protocol::metadata::{Image, topic_name};
use protocol::{BrokerId, ErrorCode, PartitionIndex, TopicPartition};

use super::partition::SharePartition;
use super::records::{Unpacked, joined};
use super::window::{Dead, Reason, Window};
use crate::controller::topics;
use crate::partitions::append::append_own;
use crate::shard::Shard;
use crate::shard::metrics::Count;
use crate::shard::settings;

/// The first pause before a queue that cannot be written to is tried again; each is twice as long as the one before.
const AGAIN: Duration = Duration::from_millis(100);
const AGAIN_MAX: Duration = Duration::from_secs(5);
/// So often it is tried: for about half a minute, as in Kafka.
const TRIES_MAX: u32 = 10;
/// Letters of one batch, and the bytes of records after which no more are added.
const LETTERS_MAX: usize = 500;
const BATCH_BYTES: usize = 256 * 1024;

/// What a group wants done with records that it gives up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DeadLetters {
    /// The topic they go to.
    pub(crate) topic: Arc<str>,
    /// With key and value; else only what became of them is written.
    pub(crate) copies: bool,
}

/// Whether queues are made by those who need them.
const MAKES_QUEUES: &str = "errors.deadletterqueue.auto.create.topics.enable";

/// Why there is no queue.
#[derive(Debug, Clone, PartialEq, Eq)]
enum NoQueue {
    /// There is no such topic, and one may be made.
    Missing,
    /// As a human is told.
    Unfit(String),
}

impl From<&str> for NoQueue {
    fn from(why: &str) -> Self {
        Self::Unfit(why.to_owned())
    }
}

/// The partition of the queue for what comes from `source`, and who leads it; or why there is none.
fn queue(
    shard: &Shard,
    image: &Image,
    name: &str,
    source: TopicPartition,
) -> Result<(TopicPartition, Option<BrokerId>), NoQueue> {
    let layers = settings::layers(shard, image);
    let prefix = broker_key("errors.deadletterqueue.topic.name.prefix");
    let prefix = prefix.and_then(|key| layers.broker_value(key).0).unwrap_or_default().trim();
    if !name.starts_with(prefix) || name.starts_with("__") || topic_name::check(name).is_err() {
        return Err(NoQueue::Unfit(format!("its name must begin with {prefix:?}")));
    }
    let Some(topic) = image.topic_by_name(name) else {
        let why = format!("it does not exist, and {MAKES_QUEUES} is not true");
        return Err(if layers.flag(MAKES_QUEUES) { NoQueue::Missing } else { NoQueue::Unfit(why) });
    };
    let key = topic_key("errors.deadletterqueue.group.enable").ok_or("it cannot allow it")?;
    if !layers.topic_value(Some(&topic.configs), key).0.trim().eq_ignore_ascii_case("true") {
        return Err(NoQueue::Unfit(format!("its {} is not true", key.name)));
    }
    // So the order of each source partition is kept.
    let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX).max(1);
    let index = PartitionIndex::new(source.index.get() % count).ok_or("it has no partitions")?;
    let leader = topic.partition(index).and_then(|placed| placed.leader);
    Ok((TopicPartition { topic: topic.id, index }, leader))
}

/// Makes a queue, with as many partitions and replicas as any new topic.
async fn make_queue(shard: &Rc<Shard>, name: &str) -> Result<(), Refusal> {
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
            tracing::info!(queue = name, "a topic for dead letters is made");
            Ok(())
        }
        // Somebody else was faster.
        Some(Err(refusal)) if refusal.code == ErrorCode::TopicAlreadyExists => Ok(()),
        Some(Err(refusal)) => Err(refusal),
        None => Err(Refusal { code: ErrorCode::UnknownServerError, message: String::new() }),
    }
}

/// Copies what the group has given up, until nothing of that is left.
pub(super) async fn bury(shard: &Rc<Shard>, share: &Rc<SharePartition>) {
    // It must be known for sure that they are given up.
    while share.until_written().await.is_ok() && !shard.is_stopping() {
        let dead = share.look(Window::dead).unwrap_or_default();
        if dead.is_empty() {
            return;
        }
        for one in dead {
            copy(shard, share, one).await;
            // Else whoever leads the partition next copies it.
            if shard.is_stopping()
                || share.with(shard, |window| window.buried(one.first, one.last)).is_err()
            {
                return;
            }
        }
    }
}

/// Copies records that were given up together, or says why that cannot be.
async fn copy(shard: &Rc<Shard>, share: &Rc<SharePartition>, dead: Dead) {
    let mut offset = dead.first;
    while offset <= dead.last && !shard.is_stopping() {
        let Some(wanted) = share.settings(shard).dead_letters.clone() else { return };
        let source = if wanted.copies { source(shard, share, offset).await } else { None };
        let mut letters = Letters::new(shard, share, &dead);
        let next = letters.fill(source.as_ref(), offset);
        for (batch, count) in letters.batches() {
            if !deliver(shard, share, &wanted.topic, &batch).await {
                return;
            }
            shard.metrics.add(Count::ShareDeadLetters, count);
        }
        offset = next;
    }
}

/// Writes a batch to the queue, patiently. False if there is no queue, so that nothing else needs to be tried.
async fn deliver(
    shard: &Rc<Shard>,
    share: &SharePartition,
    name: &Arc<str>,
    batch: &Letter,
) -> bool {
    let (mut tries, mut pause) = (0, AGAIN);
    let mut bytes = batch.whole.clone();
    loop {
        let image = shard.view.image();
        let written = match queue(shard, &image, name, share.key.partition) {
            Ok((queue, leader)) => append_own(shard, queue, leader, bytes.clone()).await,
            Err(NoQueue::Missing) => match make_queue(shard, name).await {
                // It is known here at once, or in a moment.
                Ok(()) => Err(ErrorCode::LeaderNotAvailable),
                Err(refusal) => {
                    tracing::error!(queue = %name, %refusal, "no topic can be made for dead letters");
                    Err(refusal.code)
                }
            },
            Err(NoQueue::Unfit(why)) => {
                tracing::error!(group = %share.key.group, queue = %name, why,
                    "records are given up without a copy: there is no such dead-letter queue");
                return false;
            }
        };
        match written {
            Ok(()) => return true,
            Err(ErrorCode::MessageTooLarge) if bytes.len() > batch.without_values.len() => {
                bytes = batch.without_values.clone();
            }
            Err(code) if code.retriable() && tries < TRIES_MAX && !shard.is_stopping() => {
                tries += 1;
                let _either_way = shard.world.timeout(pause, shard.until_stopping()).await;
                pause = (pause * 2).min(AGAIN_MAX);
            }
            Err(code) => {
                tracing::error!(group = %share.key.group, queue = %name, %code,
                    "records are given up without a copy: the dead-letter queue does not take them");
                return true;
            }
        }
    }
}

/// The batch that has an offset; `None` if it is gone or cannot be read.
async fn source(shard: &Shard, share: &SharePartition, offset: i64) -> Option<Unpacked<'static>> {
    let found = share.partition.visible(false).read(shard, offset, 1, true).await;
    Unpacked::of(Cow::Owned(joined(&found.pieces).into_owned()))
}

/// Letters of one batch, as they are wanted, and as they are sent if they are too large like that.
struct Letter {
    whole: Bytes,
    without_values: Bytes,
}

/// Letters that are being written.
struct Letters<'a> {
    dead: &'a Dead,
    topic: String,
    partition: String,
    group: &'a str,
    now_ms: i64,
    /// Each with and without the values, and how many records are in it.
    built: Vec<(BatchBuilder, BatchBuilder)>,
}

impl<'a> Letters<'a> {
    fn new(shard: &Shard, share: &'a SharePartition, dead: &'a Dead) -> Self {
        let id = share.key.partition;
        let image = shard.view.image();
        Self {
            dead,
            topic: image.topic(id.topic).map_or_else(String::new, |it| it.name.as_ref().to_owned()),
            partition: id.index.to_string(),
            group: &share.key.group,
            now_ms: shard.world.wall_ms(),
            built: Vec::new(),
        }
    }

    /// Adds letters from `offset` on, for all that the source has or as many as fit; gives the offset behind them.
    fn fill(&mut self, source: Option<&Unpacked<'_>>, offset: i64) -> i64 {
        let most = offset + i64::try_from(LETTERS_MAX).unwrap_or(i64::MAX) - 1;
        let last = self.dead.last.min(source.map_or(most, |source| source.last));
        let last = last.max(offset);
        match source {
            // What compaction has taken meanwhile is gone.
            Some(source) => {
                let wanted = source.records().filter(|it| (offset..=last).contains(&it.offset));
                wanted.for_each(|record| self.add(record.offset, Some(&record)));
            }
            None => (offset..=last).for_each(|offset| self.add(offset, None)),
        }
        last + 1
    }

    fn add(&mut self, offset: i64, record: Option<&Record<'_>>) {
        let reason = match self.dead.reason {
            Reason::Rejected => "Offset rejected by client.",
            Reason::Exceeded => "Offset delivery count exceeded the threshold.",
        };
        let (offset, count) = (offset.to_string(), self.dead.count.to_string());
        let facts: [(&str, &str); 6] = [
            ("__dlq.errors.topic", &self.topic),
            ("__dlq.errors.partition", &self.partition),
            ("__dlq.errors.offset", &offset),
            ("__dlq.errors.group", self.group),
            ("__dlq.errors.delivery.count", &count),
            ("__dlq.errors.message", reason),
        ];
        let mut headers: Vec<Header<'_>> =
            record.into_iter().flat_map(|record| record.headers.iter()).collect();
        headers.extend(
            facts.map(|(key, value)| Header { key: key.as_bytes(), value: Some(value.as_bytes()) }),
        );
        let (key, value) = record.map_or((None, None), |record| (record.key, record.value));
        let is_full = |built: &(BatchBuilder, BatchBuilder)| {
            let bytes = value.map_or(0, <[u8]>::len) + built.0.uncompressed_bytes();
            bytes > BATCH_BYTES && !built.0.is_empty()
        };
        if self.built.last().is_none_or(is_full) {
            let empty = || BatchBuilder::new(Compression::None);
            self.built.push((empty(), empty()));
        }
        let Some((whole, without)) = self.built.last_mut() else { return };
        let added = whole
            .append(key, value, &headers, self.now_ms)
            .and_then(|_place| without.append(key, None, &headers, self.now_ms));
        if let Err(error) = added {
            tracing::error!(%error, offset, "a dead letter cannot be written");
        }
    }

    /// The batches, and how many letters are in each.
    fn batches(self) -> Vec<(Letter, u64)> {
        let build = |builder: &BatchBuilder| {
            let mut bytes = Vec::new();
            builder.build(&mut bytes).ok().map(|_size| Bytes::from(bytes))
        };
        let one = |(whole, without): (BatchBuilder, BatchBuilder)| {
            let letter = Letter { whole: build(&whole)?, without_values: build(&without)? };
            Some((letter, u64::from(whole.record_count())))
        };
        self.built.into_iter().filter_map(one).collect()
    }
}
