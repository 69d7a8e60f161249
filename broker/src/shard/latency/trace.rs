//! The record of one request: when each of its stages ended, and what it waited for.

use std::sync::Arc;

use protocol::kafka::Api;
use protocol::native::Kind;
use protocol::{BrokerId, TopicPartition};
use runtime::recorder::Span;
use runtime::{Nanos, ShardId};

/// The stages of a request, in the order in which they occur.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// In the kernel's receive queue, until the read that returns the first byte.
    Socket,
    /// Until the read that completes the frame.
    Receive,
    /// In the connection's buffer, until handling begins.
    Queue,
    /// Waiting for store capacity, earlier offset commits or the transaction coordinator.
    Admission,
    /// Handling that no other stage describes.
    Handle,
    /// On the way to the shard that owns the partition, and waiting for capacity there.
    Mesh,
    /// Validating the batches and assigning their offsets.
    Append,
    /// Until the write of the journal group is submitted.
    JournalQueue,
    /// Until the journal group is durable.
    JournalWrite,
    /// Until the high watermark has passed the batch.
    Replication,
    /// On the way back from the shard that owns the partition.
    MeshReturn,
    /// A wait that the client asked for. It is not latency.
    Poll,
    /// From the end of that wait until the request runs again.
    Wake,
    /// Waiting for fetch memory.
    Memory,
    /// Reading records from the cache or the disk.
    Read,
    /// Waiting for earlier responses of the connection.
    ResponseQueue,
    /// Until the kernel has accepted the whole response.
    Send,
}

impl Stage {
    pub(crate) const ALL: [Self; 17] = [
        Self::Socket,
        Self::Receive,
        Self::Queue,
        Self::Admission,
        Self::Handle,
        Self::Mesh,
        Self::Append,
        Self::JournalQueue,
        Self::JournalWrite,
        Self::Replication,
        Self::MeshReturn,
        Self::Poll,
        Self::Wake,
        Self::Memory,
        Self::Read,
        Self::ResponseQueue,
        Self::Send,
    ];

    /// The name in reports and metrics. Both trips between shards are called `mesh`.
    pub(crate) const fn name(self) -> &'static str {
        match self as usize {
            index if index < Self::MeshReturn as usize => inspect::latency::STAGES[index],
            index if index > Self::MeshReturn as usize => inspect::latency::STAGES[index - 1],
            _ => Self::Mesh.name(),
        }
    }
}

/// A request type of either wire protocol. A native request counts as its Kafka equivalent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ApiId(pub(crate) u8);

impl ApiId {
    pub(crate) const PRODUCE: Self = Self(0);
    pub(crate) const FETCH: Self = Self(1);
    /// Corelog's own Kafka APIs are numbered from this key, and their ids from `OWN_FIRST`.
    const OWN_KEY_FIRST: i16 = 10_100;
    const OWN_FIRST: u8 = 128;
    const HELLO: Self = Self(124);
    const KAFKA_CALL: Self = Self(125);
    const REPLICA_FETCH: Self = Self(126);
    /// A frame without a valid header.
    pub(crate) const UNKNOWN: Self = Self(127);

    pub(crate) const fn of_kafka(api: Api) -> Self {
        match api.key() {
            key @ 0..124 => Self(key as u8),
            key @ Self::OWN_KEY_FIRST..10_228 => {
                Self((key - Self::OWN_KEY_FIRST) as u8 + Self::OWN_FIRST)
            }
            _ => Self::UNKNOWN,
        }
    }

    pub(crate) const fn of_native(kind: Kind) -> Self {
        Self::of_kafka(match kind {
            Kind::Produce => Api::Produce,
            Kind::Fetch => Api::Fetch,
            Kind::Metadata => Api::Metadata,
            Kind::ListOffsets => Api::ListOffsets,
            Kind::InitProducer => Api::InitProducerId,
            Kind::Hello => return Self::HELLO,
            Kind::KafkaCall => return Self::KAFKA_CALL,
            Kind::ReplicaFetch => return Self::REPLICA_FETCH,
            _ => return Self::UNKNOWN,
        })
    }

    /// The name in snake case.
    pub(crate) fn name(self) -> String {
        let kafka = Api::ALL.iter().find(|api| Self::of_kafka(**api) == self);
        openmetrics::snake_case(match self {
            Self::HELLO => "Hello",
            Self::KAFKA_CALL => "KafkaCall",
            Self::REPLICA_FETCH => "ReplicaFetch",
            _ => kafka.map_or("Unknown", |api| api.name()),
        })
    }

    /// Whether handling consists of a wait that the client asked for.
    pub(crate) fn is_long_poll(self) -> bool {
        self == Self::REPLICA_FETCH
            || [Api::JoinGroup, Api::SyncGroup, Api::ShareFetch].map(Self::of_kafka).contains(&self)
    }

    /// Whether the request is left out of incidents and of the heatmap. A follower's delay shows in
    /// the produce requests that wait for it, and monitoring must not report itself.
    pub(crate) fn is_internal(self) -> bool {
        self == Self::REPLICA_FETCH || self == Self::of_kafka(Api::Inspect)
    }
}

/// The follower that a batch waited for longest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LastFollower {
    pub(crate) broker: BrokerId,
    /// The follower's own report, as encoded by `FollowerDelay`.
    pub(crate) delay: u32,
}

/// Where a request wrote. Of several partitions, this describes the one that finished last.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WriteTarget {
    /// The shard that owns the partition.
    pub(crate) shard: ShardId,
    /// The sequence number of the journal group, or 0 if nothing was written.
    pub(crate) group: u64,
    /// The partition and the base offset of the batch.
    pub(crate) batch: Option<(TopicPartition, i64)>,
    pub(crate) follower: Option<LastFollower>,
    /// Whether the append waited for another thread to validate a batch of this request, or an
    /// earlier batch of its partition.
    pub(crate) waited_for_validation: bool,
}

/// When a write passed its steps. A step that it skipped has the time zero.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WriteTimes {
    pub(crate) target: WriteTarget,
    /// When the append began, unless it began with the request's handling.
    pub(crate) began: Nanos,
    pub(crate) appended: Nanos,
    pub(crate) submitted: Nanos,
    pub(crate) durable: Nanos,
    pub(crate) committed: Nanos,
    /// When the result was back from another shard.
    pub(crate) returned: Nanos,
}

impl WriteTimes {
    /// Takes the times of the journal group with this sequence number from the flight recorder.
    pub(crate) fn note_journal_group(&mut self, world: &runtime::World, sequence: u64) {
        let Some(group) = world.recorder().group(sequence) else { return };
        self.target.group = group.sequence;
        self.submitted = group.span.start;
        self.durable = if group.span.end == Nanos::MAX { world.now() } else { group.span.end };
    }

    /// When the owning shard had the result.
    pub(crate) fn finished(&self) -> Nanos {
        self.appended.max(self.durable).max(self.committed)
    }
}

/// The record of one request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Trace {
    /// When the kernel received the request.
    pub(crate) start: Nanos,
    /// The end of each stage. A stage that does not end after all earlier ones is empty.
    pub(crate) ends: [Nanos; Stage::ALL.len()],
    pub(crate) connection: u64,
    pub(crate) correlation_id: i32,
    pub(crate) bytes: u32,
    pub(crate) api: ApiId,
    /// Whether `start` may be the receive time of later bytes.
    pub(crate) is_lower_bound: bool,
    pub(crate) error_code: i16,
    pub(crate) write: WriteTarget,
}

impl Trace {
    /// Starts the record of a request on a connection of `shard`.
    #[inline]
    pub(crate) fn new(shard: ShardId, connection: u64, start: Nanos) -> Self {
        Self {
            start,
            ends: [Nanos::ZERO; Stage::ALL.len()],
            connection,
            correlation_id: 0,
            bytes: 0,
            api: ApiId::UNKNOWN,
            is_lower_bound: false,
            error_code: 0,
            write: WriteTarget { shard, ..WriteTarget::default() },
        }
    }

    #[inline]
    pub(crate) fn end(&mut self, stage: Stage, at: Nanos) {
        self.ends[stage as usize] = at;
    }

    /// Ends the stages of a write. `before` is the stage that ends when the append begins.
    #[inline]
    pub(crate) fn add_write(&mut self, times: &WriteTimes, before: Stage) {
        self.write = times.target;
        self.end(before, times.began);
        self.end(Stage::Append, times.appended);
        self.end(Stage::JournalQueue, times.submitted);
        self.end(Stage::JournalWrite, times.durable);
        self.end(Stage::Replication, times.committed);
        self.end(Stage::MeshReturn, times.returned);
    }

    /// The stages that are not empty. Each starts where the previous one ends.
    #[inline]
    pub(crate) fn stages(&self) -> impl Iterator<Item = (Stage, Span)> {
        let mut start = self.start;
        Stage::ALL.into_iter().zip(self.ends).filter_map(move |(stage, end)| {
            let span = Span::new(start, end);
            start = start.max(end);
            (span.nanos() > 0).then_some((stage, span))
        })
    }

    /// When `stage` and all earlier stages had ended.
    pub(crate) fn end_of(&self, stage: Stage) -> Nanos {
        self.ends[..=stage as usize].iter().copied().fold(self.start, Nanos::max)
    }

    /// The time of `stage`, which may be empty.
    pub(crate) fn stage(&self, stage: Stage) -> Span {
        self.stages().find(|(it, _)| *it == stage).map(|(_, span)| span).unwrap_or_default()
    }

    /// From the receive time to the end of the last stage.
    pub(crate) fn span(&self) -> Span {
        Span::new(self.start, self.end_of(Stage::Send))
    }

    /// The request's latency in nanoseconds: all stages except [`Stage::Poll`].
    pub(crate) fn total(&self) -> u64 {
        self.span().nanos() - self.stage(Stage::Poll).nanos()
    }
}

/// Why a connection did not read or handle its next request.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum WaitReason {
    /// The client was throttled by the quota with this name and limit.
    Quota(&'static str, f32),
    /// The store had too much unflushed data.
    StoreMemory,
    /// The memory for large requests was in use.
    RequestMemory,
    /// The transaction coordinator on this broker had not responded.
    Transaction(Option<BrokerId>),
    /// The blocking pool was converting the request's message sets or checking its schema ids.
    Validation,
    /// The request with this correlation id was being handled.
    EarlierRequest(i32),
    /// The connection had too many pending responses, or a pending offset commit.
    PendingResponses,
}

/// A time in which a connection's reader waited.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ConnectionWait {
    pub(crate) span: Span,
    pub(crate) reason: WaitReason,
}

/// An append that kept a shard busy for long. It identifies the client behind a long poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LongAppend {
    pub(crate) shard: ShardId,
    pub(crate) span: Span,
    pub(crate) client_id: Arc<str>,
    pub(crate) partition: Option<TopicPartition>,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn stages_and_apis_have_their_documented_names() {
        let others = Stage::ALL.into_iter().filter(|stage| *stage != Stage::MeshReturn);
        let names = Vec::from_iter(others.map(|it| openmetrics::snake_case(&format!("{it:?}"))));
        assert_eq!(names, inspect::latency::STAGES);
        assert_eq!([Stage::MeshReturn, Stage::Poll].map(Stage::name), ["mesh", "poll"]);
        let ids = BTreeSet::from_iter(Api::ALL.iter().map(|api| ApiId::of_kafka(*api)));
        assert!(ids.len() == Api::ALL.len() && !ids.contains(&ApiId::UNKNOWN));
        assert_eq!(ApiId::of_native(Kind::ListOffsets).name(), "list_offsets");
        assert_eq!(ApiId::of_kafka(Api::Inspect).name(), "inspect");
    }
}
