//! Metadata (kind 16): describes the cluster, its brokers and topics.
//!
//! One request type covers listing topics, describing topics and describing the cluster: see
//! [`MetadataRequest::list`], [`MetadataRequest::describe`] and [`MetadataRequest::cluster`].

use flatbuffers::WIPOffset;

use super::encoder::{Builder, Encoder};
use super::frame::{Frame, FrameError, Kind};
use super::generated::corelog::native as generated;
use super::parts::{check_index, no_payload, topic_id, uuid};
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

mod write;

/// A topic by its name or its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicRef<'a> {
    /// By name.
    Name(&'a str),
    /// By id.
    Id(TopicId),
}

/// A native Metadata request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetadataRequest<'a> {
    /// The topics to describe; at most [`super::ENTRIES_MAX`]. Ignored if `all` is set.
    pub topics: &'a [TopicRef<'a>],
    /// Whether to return all topics, in name order.
    pub all: bool,
    /// Pagination cursor for `all`: return only names that sort after this one.
    pub after: &'a str,
    /// Whether to include each topic's partitions.
    pub partitions: bool,
    /// Whether to create named topics that do not exist, if the broker allows it.
    pub create: bool,
}

/// A broker and its native protocol endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Broker<'a> {
    /// The broker id.
    pub id: i32,
    /// The broker's host name or address.
    pub host: &'a str,
    /// The broker's port.
    pub port: u16,
    /// The broker's rack; may be empty.
    pub rack: &'a str,
    /// The broker's shard count.
    pub lanes: u16,
    /// The port of each shard; empty if shards have no separate ports.
    pub lane_ports: &'a [u16],
}

/// One partition of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Partition<'a> {
    /// The partition index.
    pub index: i32,
    /// The leader's broker id; -1 if there is none.
    pub leader: i32,
    /// The leader's epoch.
    pub leader_epoch: i32,
    /// The shard that owns the partition on the leader.
    pub lane: u16,
    /// The replicas' broker ids, preferred leader first; at most 255.
    pub replicas: &'a [i32],
    /// The in-sync replicas.
    pub in_sync: &'a [i32],
}

/// One topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Topic<'a> {
    /// The error code, or [`ErrorCode::None`] on success.
    pub error: ErrorCode,
    /// The topic name; empty if the request had an unknown id.
    pub name: &'a str,
    /// The topic id; [`TopicId::ZERO`] if the request had an unknown name.
    pub id: TopicId,
    /// Whether the topic is internal.
    pub internal: bool,
    /// The partition count.
    pub partition_count: i32,
    /// The partitions, if requested.
    pub partitions: &'a [Partition<'a>],
}

/// A native Metadata response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetadataResponse<'a> {
    /// The cluster's id.
    pub cluster_id: &'a str,
    /// The broker id of the controller; -1 if there is none.
    pub controller: i32,
    /// All brokers.
    pub brokers: &'a [Broker<'a>],
    /// The requested topics in request order, or all topics in name order.
    pub topics: &'a [Topic<'a>],
    /// Set if more topics remain: pass it as `after` in the next request.
    pub next_after: Option<&'a str>,
}

/// A zero-copy view of a metadata request.
#[derive(Debug, Clone, Copy)]
pub struct MetadataRequestView<'a> {
    table: generated::MetadataRequest<'a>,
}

/// A zero-copy view of a metadata response.
#[derive(Debug, Clone, Copy)]
pub struct MetadataResponseView<'a> {
    table: generated::MetadataResponse<'a>,
}

/// A broker of a metadata response.
#[derive(Debug, Clone, Copy)]
pub struct BrokerView<'a> {
    table: generated::Broker<'a>,
}

/// A topic of a metadata response.
#[derive(Debug, Clone, Copy)]
pub struct TopicView<'a> {
    table: generated::Topic<'a>,
}

/// A partition of a topic of a metadata response.
#[derive(Debug, Clone, Copy)]
pub struct PartitionView<'a> {
    fixed: &'a generated::Partition,
    replicas: Ids<'a>,
    in_sync: Ids<'a>,
}

/// A range within a vector of broker ids.
#[derive(Debug, Clone, Copy)]
struct Ids<'a> {
    all: flatbuffers::Vector<'a, i32>,
    from: usize,
    count: usize,
}

impl<'a> MetadataRequest<'a> {
    /// Creates a request for the cluster and its brokers, without topics.
    pub const fn cluster() -> Self {
        Self { topics: &[], all: false, after: "", partitions: false, create: false }
    }

    /// Creates a request for the names and partition counts of all topics after `after`, in name
    /// order.
    pub const fn list(after: &'a str) -> Self {
        Self { topics: &[], all: true, after, partitions: false, create: false }
    }

    /// Creates a request for `topics` and their partitions.
    pub const fn describe(topics: &'a [TopicRef<'a>]) -> Self {
        Self { topics, all: false, after: "", partitions: true, create: false }
    }

    /// Encodes the request frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::Metadata, correlation, 0, |builder| {
            let topics: Vec<_> = self.topics.iter().map(|it| topic_ref(it, builder)).collect();
            let fields = generated::MetadataRequestArgs {
                topics: (!topics.is_empty()).then(|| builder.create_vector(&topics)),
                all: self.all,
                after: (!self.after.is_empty()).then(|| builder.create_string(self.after)),
                partitions: self.partitions,
                create_missing: self.create,
            };
            generated::MetadataRequest::create(builder, &fields)
        })
    }
}

impl<'a> MetadataRequestView<'a> {
    /// Decodes the request.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::MetadataRequest<'a>>(Kind::Metadata, false)?;
        no_payload(frame)?;
        check_topic_refs(frame, table.topics().unwrap_or_default())?;
        Ok(Self { table })
    }

    /// Returns [`MetadataRequest::topics`].
    pub fn topics(&self) -> impl ExactSizeIterator<Item = TopicRef<'a>> + use<'a> {
        self.table.topics().unwrap_or_default().iter().map(read_topic_ref)
    }

    /// Returns [`MetadataRequest::all`].
    pub fn all(&self) -> bool {
        self.table.all()
    }

    /// Returns [`MetadataRequest::after`].
    pub fn after(&self) -> &'a str {
        self.table.after().unwrap_or_default()
    }

    /// Returns [`MetadataRequest::partitions`].
    pub fn partitions(&self) -> bool {
        self.table.partitions()
    }

    /// Returns [`MetadataRequest::create`].
    pub fn create(&self) -> bool {
        self.table.create_missing()
    }
}

impl<'a> MetadataResponseView<'a> {
    /// Decodes the response.
    ///
    /// # Errors
    /// Fails if the frame is not a valid message of this type, or the partitions' replica counts do
    /// not match the replica lists.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::MetadataResponse<'a>>(Kind::Metadata, true)?;
        no_payload(frame)?;
        for topic in table.topics().unwrap_or_default() {
            let (mut replicas, mut in_sync) = (0, 0);
            for partition in topic.partitions().unwrap_or_default() {
                check_index(frame, partition.index())?;
                replicas += usize::from(partition.replicas());
                in_sync += usize::from(partition.in_sync());
            }
            let listed = topic.replicas().unwrap_or_default().len();
            let listed_in_sync = topic.in_sync().unwrap_or_default().len();
            if (listed, listed_in_sync) != (replicas, in_sync) {
                return Err(frame.invalid_field("partitions whose replicas do not add up"));
            }
        }
        Ok(Self { table })
    }

    /// Returns [`MetadataResponse::cluster_id`].
    pub fn cluster_id(&self) -> &'a str {
        self.table.cluster_id().unwrap_or_default()
    }

    /// Returns [`MetadataResponse::controller`].
    pub fn controller(&self) -> i32 {
        self.table.controller()
    }

    /// Returns [`MetadataResponse::brokers`].
    pub fn brokers(&self) -> impl ExactSizeIterator<Item = BrokerView<'a>> + use<'a> {
        self.table.brokers().unwrap_or_default().iter().map(|table| BrokerView { table })
    }

    /// Returns [`MetadataResponse::topics`].
    pub fn topics(&self) -> impl ExactSizeIterator<Item = TopicView<'a>> + use<'a> {
        self.table.topics().unwrap_or_default().iter().map(|table| TopicView { table })
    }

    /// Returns [`MetadataResponse::next_after`].
    pub fn next_after(&self) -> Option<&'a str> {
        self.table.next_after()
    }
}

impl<'a> BrokerView<'a> {
    /// Returns [`Broker::id`].
    pub fn id(&self) -> i32 {
        self.table.id()
    }

    /// Returns [`Broker::host`].
    pub fn host(&self) -> &'a str {
        self.table.host().unwrap_or_default()
    }

    /// Returns [`Broker::port`].
    pub fn port(&self) -> u16 {
        self.table.port()
    }

    /// Returns [`Broker::rack`].
    pub fn rack(&self) -> &'a str {
        self.table.rack().unwrap_or_default()
    }

    /// Returns [`Broker::lanes`].
    pub fn lanes(&self) -> u16 {
        self.table.lanes()
    }

    /// Returns [`Broker::lane_ports`].
    pub fn lane_ports(&self) -> impl ExactSizeIterator<Item = u16> + use<'a> {
        self.table.lane_ports().unwrap_or_default().iter()
    }
}

impl<'a> TopicView<'a> {
    /// Returns [`Topic::error`].
    pub fn error(&self) -> ErrorCode {
        ErrorCode::new(self.table.error()).unwrap_or(ErrorCode::UnknownServerError)
    }

    /// Returns [`Topic::name`].
    pub fn name(&self) -> &'a str {
        self.table.name().unwrap_or_default()
    }

    /// Returns [`Topic::id`].
    pub fn id(&self) -> TopicId {
        self.table.id().map_or(TopicId::ZERO, topic_id)
    }

    /// Returns [`Topic::internal`].
    pub fn internal(&self) -> bool {
        self.table.internal()
    }

    /// Returns [`Topic::partition_count`].
    pub fn partition_count(&self) -> i32 {
        self.table.partition_count()
    }

    /// Returns [`Topic::partitions`].
    pub fn partitions(&self) -> impl ExactSizeIterator<Item = PartitionView<'a>> + use<'a> {
        let replicas = self.table.replicas().unwrap_or_default();
        let in_sync = self.table.in_sync().unwrap_or_default();
        let (mut replicas_at, mut in_sync_at) = (0, 0);
        self.table.partitions().unwrap_or_default().iter().map(move |fixed| PartitionView {
            fixed,
            replicas: Ids::next(replicas, &mut replicas_at, fixed.replicas()),
            in_sync: Ids::next(in_sync, &mut in_sync_at, fixed.in_sync()),
        })
    }
}

impl<'a> PartitionView<'a> {
    /// Returns [`Partition::index`].
    pub fn index(&self) -> i32 {
        self.fixed.index()
    }

    /// Returns [`Partition::leader`].
    pub fn leader(&self) -> i32 {
        self.fixed.leader()
    }

    /// Returns [`Partition::leader_epoch`].
    pub fn leader_epoch(&self) -> i32 {
        self.fixed.leader_epoch()
    }

    /// Returns [`Partition::lane`].
    pub fn lane(&self) -> u16 {
        self.fixed.lane()
    }

    /// Returns [`Partition::replicas`].
    pub fn replicas(&self) -> impl ExactSizeIterator<Item = i32> + use<'a> {
        self.replicas.iter()
    }

    /// Returns [`Partition::in_sync`].
    pub fn in_sync(&self) -> impl ExactSizeIterator<Item = i32> + use<'a> {
        self.in_sync.iter()
    }
}

impl<'a> Ids<'a> {
    fn next(all: flatbuffers::Vector<'a, i32>, at: &mut usize, count: u8) -> Self {
        let ids = Self { all, from: *at, count: count.into() };
        *at += ids.count;
        ids
    }

    fn iter(self) -> impl ExactSizeIterator<Item = i32> + use<'a> {
        (self.from..self.from + self.count).map(move |at| self.all.get(at))
    }
}

fn topic_ref<'b>(
    topic: &TopicRef<'_>,
    builder: &mut Builder,
) -> WIPOffset<generated::TopicRef<'b>> {
    let (name, id) = match topic {
        TopicRef::Name(name) => (Some(builder.create_string(name)), None),
        TopicRef::Id(id) => (None, Some(uuid(*id))),
    };
    generated::TopicRef::create(builder, &generated::TopicRefArgs { name, id: id.as_ref() })
}

/// Checks that every reference has a name or an id, as [`read_topic_ref`] requires.
fn check_topic_refs<'a>(
    frame: &Frame<'_>,
    topics: flatbuffers::Vector<'a, flatbuffers::ForwardsUOffset<generated::TopicRef<'a>>>,
) -> Result<(), FrameError> {
    frame.check_entry_count(topics.len())?;
    let nameless = |it: generated::TopicRef<'_>| it.name().is_none() && it.id().is_none();
    if topics.iter().any(nameless) {
        Err(frame.invalid_field("a topic without name and id"))
    } else {
        Ok(())
    }
}

fn read_topic_ref(topic: generated::TopicRef<'_>) -> TopicRef<'_> {
    match (topic.name(), topic.id()) {
        (Some(name), _) => TopicRef::Name(name),
        (None, Some(id)) => TopicRef::Id(topic_id(id)),
        (None, None) => TopicRef::Name(""),
    }
}
