//! Records that a share group has given up go to a topic of their own, if the group names one.
//!
//! That they are given up is written first, then they are copied, then that is written, too: a crash in between copies again.
//! The queue must exist, allow it, and begin with the broker's prefix, as in Kafka; if the broker may, it makes one that does not
//! exist. Unlike there,
//!
//! * a queue that cannot be written to holds up nobody else of the group, however long that takes;
//! * a queue has room for the headers that are added; a record that is too large all the same is compressed, or at last arrives
//!   without its value, and takes no other along;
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
const LETTERS_MAX: i64 = 500;
const BATCH_BYTES: usize = 256 * 1024;

const REJECTED: &str = "Offset rejected by client.";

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
pub(super) async fn archive(shard: &Rc<Shard>, share: &Rc<SharePartition>) {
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
                || share.with(shard, |window| window.archived(one.first, one.last)).is_err()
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
        // Behind what retention has taken there may be records again.
        let gone = share.partition.log.log_start_offset().get() - offset;
        let most = offset + if gone > 0 { gone.min(LETTERS_MAX) } else { LETTERS_MAX } - 1;
        let last = dead.last.min(source.as_ref().map_or(most, |source| source.last)).max(offset);
        let post = Post { shard, share, dead: &dead, queue: &wanted.topic };
        match &source {
            // What compaction has taken meanwhile is gone.
            Some(source) => {
                let wanted = source.records().filter(|it| (offset..=last).contains(&it.offset));
                post.send_all(wanted.map(|record| (record.offset, Some(record)))).await;
            }
            None if shard.is_stopping() => {}
            None if wanted.copies => {
                let letters: Vec<_> = (offset..=last).map(|offset| (offset, None)).collect();
                if !post.send(&letters, Form::WithoutValue).await {
                    for alone in letters.chunks(1) {
                        post.send(alone, Form::WithoutValue).await;
                    }
                }
            }
            None => post.send_all((offset..=last).map(|offset| (offset, None))).await,
        }
        offset = last + 1;
    }
}

/// Writes a batch to the queue, patiently.
async fn deliver(
    shard: &Rc<Shard>,
    share: &SharePartition,
    name: &str,
    batch: Bytes,
) -> Result<(), ErrorCode> {
    let (mut tries, mut pause) = (0, AGAIN);
    loop {
        let image = shard.view.image();
        let written = match queue(shard, &image, name, share.key.partition) {
            Ok((queue, leader)) => append_own(shard, queue, leader, batch.clone()).await,
            Err(NoQueue::Missing) => match make_queue(shard, name).await {
                // It is known here at once, or in a moment.
                Ok(()) => Err(ErrorCode::LeaderNotAvailable),
                Err(refusal) => {
                    tracing::error!(queue = %name, %refusal, "no topic can be made for dead letters");
                    Err(refusal.code)
                }
            },
            Err(NoQueue::Unfit(why)) => {
                tracing::error!(group = %share.key.group, queue = %name, why, "there is no such dead-letter queue");
                return Err(ErrorCode::InvalidTopicException);
            }
        };
        match written {
            Err(code) if code.retriable() && tries < TRIES_MAX && !shard.is_stopping() => {
                tries += 1;
                let _either_way = shard.world.timeout(pause, shard.until_stopping()).await;
                pause = (pause * 2).min(AGAIN_MAX);
            }
            written => return written,
        }
    }
}

/// The batch that has an offset; `None` if it is gone or cannot be read.
async fn source(shard: &Shard, share: &SharePartition, offset: i64) -> Option<Unpacked<'static>> {
    for _ in 0..TRIES_MAX {
        let found = share.partition.visible(false).read(shard, offset, 1, true).await;
        if found.error != ErrorCode::KafkaStorageError {
            return Unpacked::of(Cow::Owned(joined(&found.pieces).into_owned()));
        }
        let _either_way = shard.world.timeout(AGAIN, shard.until_stopping()).await;
    }
    None
}

/// An offset that was given up, and its record if that is to be copied.
type Letter<'a> = (i64, Option<Record<'a>>);

/// How letters are written; each way is for those that are too large for the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Plain,
    Compressed,
    WithoutValue,
}

/// Sends the letters of records that were given up together.
struct Post<'a> {
    shard: &'a Rc<Shard>,
    share: &'a SharePartition,
    dead: &'a Dead,
    queue: &'a str,
}

impl Post<'_> {
    async fn send_all(&self, letters: impl Iterator<Item = Letter<'_>>) {
        let mut letters = letters.peekable();
        while letters.peek().is_some() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for (_, letter) in (0..LETTERS_MAX).zip(letters.by_ref()) {
                bytes += letter.1.as_ref().and_then(|it| it.value).map_or(0, <[u8]>::len);
                batch.push(letter);
                if bytes >= BATCH_BYTES {
                    break;
                }
            }
            if batch.len() > 1 && self.send(&batch, Form::Plain).await {
                continue;
            }
            for alone in batch.chunks(1) {
                for form in [Form::Plain, Form::Compressed, Form::WithoutValue] {
                    if self.send(alone, form).await {
                        break;
                    }
                }
            }
        }
    }

    /// False if they are too large, and can be sent one by one or in a smaller form.
    async fn send(&self, letters: &[Letter<'_>], form: Form) -> bool {
        let Self { shard, share, queue, .. } = *self;
        let sent = match self.batch(letters, form) {
            Some(batch) => deliver(shard, share, queue, batch).await,
            None => Err(ErrorCode::MessageTooLarge),
        };
        let (group, partition) = (&share.key.group, share.key.partition);
        let (offset, count) = (letters[0].0, letters.len() as u64);
        match sent {
            Err(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge)
                if form != Form::WithoutValue || count > 1 =>
            {
                return false;
            }
            Ok(()) if form == Form::WithoutValue => {
                tracing::warn!(%group, %partition, offset, queue, "a dead letter lacks its value: it is beyond the queue's max.message.bytes, or cannot be read any more");
                shard.metrics.add(Count::ShareDeadLettersFailed, count);
            }
            Ok(()) => shard.metrics.add(Count::ShareDeadLetters, count),
            // The next leader copies them.
            Err(_) if shard.is_stopping() => {}
            Err(code) => {
                tracing::error!(%group, %partition, offset, count, queue, %code, "records are given up without a copy");
                shard.metrics.add(Count::ShareDeadLettersFailed, count);
            }
        }
        true
    }

    /// `None` if no batch can be so large.
    fn batch(&self, letters: &[Letter<'_>], form: Form) -> Option<Bytes> {
        let (image, key) = (self.shard.view.image(), &self.share.key);
        let topic = image.topic(key.partition.topic).map_or("", |it| &it.name);
        let (partition, count) = (key.partition.index.to_string(), self.dead.count.to_string());
        let limit = self.share.settings(self.shard).rules.deliveries_max;
        let reason = match self.dead.reason {
            Reason::Rejected => REJECTED,
            Reason::Unknown if self.dead.count < limit => REJECTED,
            Reason::Exceeded | Reason::Unknown => "Offset delivery count exceeded the threshold.",
        };
        let codec = if form == Form::Compressed { Compression::Zstd } else { Compression::None };
        let mut builder = BatchBuilder::new(codec);
        for (offset, record) in letters {
            let offset = offset.to_string();
            let facts: [(&str, &str); 6] = [
                ("__dlq.errors.topic", topic),
                ("__dlq.errors.partition", &partition),
                ("__dlq.errors.offset", &offset),
                ("__dlq.errors.group", &key.group),
                ("__dlq.errors.delivery.count", &count),
                ("__dlq.errors.message", reason),
            ];
            let omitted =
                (form == Form::WithoutValue).then_some(("__dlq.errors.value.omitted", "true"));
            let facts = facts.into_iter().chain(omitted);
            let facts = facts
                .map(|(key, value)| Header { key: key.as_bytes(), value: Some(value.as_bytes()) });
            let headers: Vec<_> =
                record.iter().flat_map(|it| it.headers.iter()).chain(facts).collect();
            let (key, value) = record.as_ref().map_or((None, None), |it| (it.key, it.value));
            let value = value.filter(|_| omitted.is_none());
            builder.append(key, value, &headers, self.shard.world.wall_ms()).ok()?;
        }
        let mut bytes = Vec::new();
        builder.build(&mut bytes).ok()?;
        Some(Bytes::from(bytes))
    }
}
