//! Records that a share group has given up go to a topic of their own, if the group names one.
//!
//! That they are given up is written first, then they are copied, then that is written, too: a crash in between copies again.
//! The queue must exist, allow it, and begin with the broker's prefix, as in Kafka; if the broker may, it makes one that does not
//! exist. Unlike there,
//!
//! * a queue that cannot be written to holds up nobody else of the group, unless thousands of letters wait in its first half minute;
//! * a queue has room for the headers that are added; a record that is too large all the same is compressed, or at last arrives
//!   without its value, and takes no other along;
//! * a record's own headers are kept, and with them where it came from first if it is given up again.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use metadata::config::{broker_key, topic_key};
use metadata::control::{Mode, NewTopic, Refusal};
use metadata::{Image, topic_name};
use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use protocol::batch::records::{Header, Record};
use protocol::{BrokerId, ErrorCode, PartitionIndex, TopicPartition};

use super::partition::SharePartition;
use super::records::{Unpacked, joined};
use super::window::{Dead, Window};
use crate::controller::topics;
use crate::partitions::append::append_own;
use crate::shard::Shard;
use crate::shard::metrics::Count;
use crate::shard::settings;

/// The first pause before a queue that cannot be written to is tried again; each is twice as long as the one before.
const AGAIN: Duration = Duration::from_millis(100);
const AGAIN_MAX: Duration = Duration::from_secs(5);
/// The longest pause after a batch that the queue has taken but not confirmed: each try leaves another copy there.
const AGAIN_IN_DOUBT_MAX: Duration = Duration::from_secs(60);
/// So often it is tried before any letter is given up: for about half a minute, as in Kafka.
const TRIES_MAX: u32 = 10;
/// Letters of one batch, and the bytes of records after which no more are added.
const LETTERS_MAX: i64 = 500;
const BATCH_BYTES: usize = 256 * 1024;

const REJECTED: &str = "Offset rejected by client.";
const EXCEEDED: &str = "Offset delivery count exceeded the threshold.";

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
        if share.partition.has_resigned() {
            return;
        }
        if !share.goes_on() {
            // The broker is cut off. When that is over, nothing else would have it begin anew.
            let _either_way = shard.world.timeout(AGAIN, shard.until_stopping()).await;
            continue;
        }
        let mut dead = VecDeque::from(share.look(Window::dead).unwrap_or_default());
        if dead.is_empty() {
            return;
        }
        while let Some(first) = dead.front().map(|it| it.first) {
            let Ok(done) = copy(shard, share, first, &mut dead).await else { break };
            if share.with(shard, |window| window.archived(&done)).is_err() {
                return;
            }
        }
    }
}

/// Letters were neither sent nor given up: they are for whoever leads the partition next, or for the queue that the group names now.
struct LeftOver;

fn is_in_charge(shard: &Shard, share: &SharePartition) -> bool {
    share.goes_on() && !shard.is_stopping()
}

/// Copies some of the records that were given up, from `first` on, or says why that cannot be. Takes them from `dead` and gives them.
async fn copy(
    shard: &Rc<Shard>,
    share: &SharePartition,
    first: i64,
    dead: &mut VecDeque<Dead>,
) -> Result<Vec<Dead>, LeftOver> {
    let Some(wanted) = share.settings(shard).dead_letters.clone() else {
        return Ok(dead.drain(..).collect());
    };
    let source = if wanted.copies { source(shard, share, first).await } else { None };
    // What cannot be read here any more is not gone.
    if !is_in_charge(shard, share) {
        return Err(LeftOver);
    }
    let log_start = share.partition.log.log_start_offset().get();
    let last = match &source {
        Some(source) => source.last.max(first),
        None if !wanted.copies => i64::MAX,
        // Behind what retention has taken, or what cannot be read, there may be records again.
        None if first < log_start => log_start - 1,
        None => dead.front().map_or(first, |it| it.last),
    };
    let (taken, limit) = (take(dead, last), share.settings(shard).rules.deliveries_max);
    let mut records = source.iter().flat_map(Unpacked::records).peekable();
    let mut letters = Vec::new();
    for dead in &taken {
        for offset in dead.first..=dead.last {
            while records.next_if(|it| it.offset < offset).is_some() {}
            let record = records.next_if(|it| it.offset == offset);
            // Compaction leaves gaps among what nobody came to. What a member has rejected was a record.
            if record.is_some() || source.is_none() || dead.is_rejected(limit) {
                letters.push(Letter { offset, dead, record });
            }
        }
    }
    let post = Post { shard, share, queue: &wanted.topic };
    for alike in letters.chunk_by(|one, next| one.record.is_some() == next.record.is_some()) {
        let is_gone = wanted.copies && alike[0].record.is_none();
        post.send_all(alike, if is_gone { &Form::ALL[2..] } else { &Form::ALL }).await?;
    }
    Ok(taken)
}

/// Takes what lies at the front, up to the offset `last`, and no more than go into one batch of letters.
fn take(dead: &mut VecDeque<Dead>, last: i64) -> Vec<Dead> {
    let (mut taken, mut room) = (Vec::new(), LETTERS_MAX);
    while let Some(front) = dead.front_mut().filter(|it| it.first <= last && room > 0) {
        let part = Dead { last: front.last.min(last).min(front.first + room - 1), ..*front };
        room -= part.last - part.first + 1;
        front.first = part.last + 1;
        dead.pop_front_if(|it| it.first > it.last);
        taken.push(part);
    }
    taken
}

/// Writes a batch to the queue, patiently. With an error code it is given up.
async fn deliver(
    shard: &Rc<Shard>,
    share: &SharePartition,
    name: &str,
    batch: Bytes,
) -> Result<Result<(), ErrorCode>, LeftOver> {
    let (mut tries, mut pause) = (0, AGAIN);
    let find = || queue(shard, &shard.view.image(), name, share.key.partition);
    let is_for_others = || {
        let settings = share.settings(shard);
        let is_wanted = settings.dead_letters.as_ref().is_some_and(|it| *it.topic == *name);
        !is_wanted || !is_in_charge(shard, share)
    };
    while !is_for_others() {
        let asked = find();
        let written = match asked.clone() {
            Ok((queue, leader)) => append_own(shard, queue, leader, batch.clone()).await,
            Err(NoQueue::Missing) => match make_queue(shard, name).await {
                // It is known here at once, or in a moment.
                Ok(()) => Err(ErrorCode::LeaderNotAvailable),
                Err(refusal) => {
                    tracing::error!(queue = ?name, refusal = refusal.to_string(), "no topic can be made for dead letters");
                    Err(refusal.code)
                }
            },
            Err(NoQueue::Unfit(why)) => {
                tracing::error!(group = ?share.key.group, queue = ?name, why, "there is no such dead-letter queue");
                return Ok(Err(ErrorCode::InvalidTopicException));
            }
        };
        let is_away = written.is_err_and(ErrorCode::retriable);
        let is_overdue = is_away && (tries >= TRIES_MAX || share.queue_is_away.get());
        if !share.queue_is_away.replace(is_overdue) && is_overdue {
            tracing::warn!(group = ?share.key.group, queue = ?name, "the dead-letter queue cannot be written to; letters wait while there is room");
        }
        // Letters wait as long as there is room for them. When there is none, and patience has not helped, the group comes first.
        let is_urgent = |window: &Window| is_overdue && window.is_crowded();
        if written.is_err() && is_for_others() {
            break;
        }
        if !is_away || share.look(is_urgent) == Some(true) {
            return Ok(written);
        }
        let is_in_doubt = matches!(
            written,
            Err(ErrorCode::RequestTimedOut | ErrorCode::NotEnoughReplicasAfterAppend)
        );
        pause = pause.min(if is_in_doubt { AGAIN_IN_DOUBT_MAX } else { AGAIN_MAX });
        let has_moved = async {
            while find() == asked && !is_for_others() {
                shard.view.until_advanced().await;
            }
        };
        let cut_short = or(or(shard.until_stopping(), has_moved), share.until(is_urgent));
        let _either_way = shard.world.timeout(pause, cut_short).await;
        (tries, pause) = (TRIES_MAX.min(tries + 1), pause * 2);
    }
    Err(LeftOver)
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

/// An offset that was given up.
struct Letter<'a> {
    offset: i64,
    /// Why, and after how many deliveries.
    dead: &'a Dead,
    /// If it is to be copied, and still there.
    record: Option<Record<'a>>,
}

/// How letters are written; each way is for those that are too large for the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Plain,
    Compressed,
    WithoutValue,
}

impl Form {
    const ALL: [Self; 3] = [Self::Plain, Self::Compressed, Self::WithoutValue];
}

/// Sends letters.
struct Post<'a> {
    shard: &'a Rc<Shard>,
    share: &'a SharePartition,
    queue: &'a str,
}

impl Post<'_> {
    /// Sends each in the first of `forms` in which it is small enough.
    async fn send_all(&self, mut letters: &[Letter<'_>], forms: &[Form]) -> Result<(), LeftOver> {
        while !letters.is_empty() {
            let mut bytes = 0;
            let is_full = |letter: &Letter<'_>| {
                bytes += letter.record.as_ref().and_then(|it| it.value).map_or(0, <[u8]>::len);
                bytes >= BATCH_BYTES
            };
            let count = letters.iter().position(is_full).map_or(letters.len(), |at| at + 1);
            let batch;
            (batch, letters) = letters.split_at(count);
            if batch.len() > 1 && self.send(batch, forms[0]).await? {
                continue;
            }
            for alone in batch.chunks(1) {
                for form in forms {
                    if self.send(alone, *form).await? {
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    /// False if they are too large, and can be sent one by one or in a smaller form.
    async fn send(&self, letters: &[Letter<'_>], form: Form) -> Result<bool, LeftOver> {
        let Self { shard, share, queue, .. } = *self;
        let sent = match self.batch(letters, form) {
            Some(batch) => deliver(shard, share, queue, batch).await?,
            None => Err(ErrorCode::MessageTooLarge),
        };
        let (group, partition) = (&share.key.group, share.key.partition);
        let (offset, count) = (letters[0].offset, letters.len() as u64);
        match sent {
            Err(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge)
                if form != Form::WithoutValue || count > 1 =>
            {
                return Ok(false);
            }
            Ok(()) if form == Form::WithoutValue => {
                tracing::warn!(?group, %partition, offset, queue, "a dead letter lacks its value: it is beyond the queue's max.message.bytes, or cannot be read any more");
                shard.metrics.add(Count::ShareDeadLettersFailed, count);
            }
            Ok(()) => shard.metrics.add(Count::ShareDeadLetters, count),
            Err(code) => {
                tracing::error!(?group, %partition, offset, count, queue, %code, "records are given up without a copy");
                shard.metrics.add(Count::ShareDeadLettersFailed, count);
            }
        }
        Ok(true)
    }

    /// `None` if no batch can be so large.
    fn batch(&self, letters: &[Letter<'_>], form: Form) -> Option<Bytes> {
        let (image, key) = (self.shard.view.image(), &self.share.key);
        let topic = image.topic(key.partition.topic).map_or("", |it| &it.name);
        let partition = key.partition.index.to_string();
        let limit = self.share.settings(self.shard).rules.deliveries_max;
        let codec = if form == Form::Compressed { Compression::Zstd } else { Compression::None };
        let mut builder = BatchBuilder::new(codec);
        for Letter { offset, dead, record } in letters {
            let (offset, count) = (offset.to_string(), dead.count.to_string());
            let reason = if dead.is_rejected(limit) { REJECTED } else { EXCEEDED };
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
