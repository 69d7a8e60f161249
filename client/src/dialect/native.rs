//! The native protocol: a handshake, then frames with FlatBuffers headers followed by batches,
//! which are sent without copying.

mod admin;
mod data;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use protocol::epoch::ProducerEpoch;
use protocol::error_code::ErrorCode;
use protocol::formats;
use protocol::ids::{PartitionIndex, ProducerId, TopicId, TopicPartition};
use protocol::kafka::Request;
use protocol::native::kafka_call::Call;
use protocol::native::refusal::Refusal;
use protocol::native::topics::TopicRef as WireTopic;
use protocol::native::{Encoder, Frame, FrameError, VERSION, hello, metadata, producer};
use protocol::wire::{Version, Wire};

pub(super) use self::data::PendingProduce;
use super::login::{Carrier, log_in};
use super::{
    Bytes, Channel, ClientError, ClusterConfig, Expect, Framing, Identity, Metadata, Pending,
    Rules, Which, World,
};
use crate::channel::Admission;
use crate::error::ChannelError;
use crate::view::{Broker, ClusterView, Described, PartitionView, TopicRef, TopicView};

/// Upper bound on the pages of a topic listing; far more than any cluster needs.
const PAGES_MAX: usize = 10_000;

/// A native protocol connection to a broker or coordinator.
#[derive(Clone)]
pub(crate) struct Speaker {
    shared: Rc<Shared>,
}

/// What a peer reports about itself in the handshake.
#[derive(Clone)]
pub(crate) struct Greeted {
    /// The peer's cluster id; empty if it has not joined a cluster yet.
    pub(crate) cluster_id: Rc<str>,
    /// The highest format level that the peer supports.
    pub(crate) formats_known: i16,
    /// The finalized format level of the peer's cluster.
    pub(crate) formats: i16,
}

struct Shared {
    world: World,
    channel: Channel,
    encoder: RefCell<Encoder>,
    timeout: Duration,
}

impl Speaker {
    pub(super) async fn connect(
        world: &World,
        address: &str,
        config: &ClusterConfig,
    ) -> Result<Self, ChannelError> {
        let speaker = Self::open(world, address, config).await?;
        let greeted = speaker.greet(config, None, 0).await.map(drop);
        greeted.map_err(|error| match error {
            ClientError::Channel(error) => error,
            other => speaker.channel().malformed(format!("the handshake was rejected: {other}")),
        })?;
        if let Some(login) = &config.login {
            log_in(world, &speaker, login).await?;
        }
        Ok(speaker)
    }

    /// Opens the connection without performing the handshake.
    pub(crate) async fn open(
        world: &World,
        address: &str,
        config: &ClusterConfig,
    ) -> Result<Self, ChannelError> {
        let framing = Framing::Native { bytes_max: config.response_bytes_max };
        let channel = Channel::connect(world, address, framing, config).await?;
        let shared = Shared {
            world: world.clone(),
            channel,
            encoder: RefCell::default(),
            timeout: config.request_timeout,
        };
        Ok(Self { shared: Rc::new(shared) })
    }

    pub(crate) fn channel(&self) -> &Channel {
        &self.shared.channel
    }

    /// Only Corelog serves the native protocol, and it always supports transaction version 2.
    pub(super) fn rules(&self) -> Rules {
        Rules::EpochEach
    }

    /// Performs the handshake. If `cluster_id` is given, the peer must belong to that cluster.
    /// Nodes pass their highest format level as `formats_known`.
    pub(crate) async fn greet(
        &self,
        config: &ClusterConfig,
        cluster_id: Option<&str>,
        formats_known: u16,
    ) -> Result<Greeted, ClientError> {
        let request = hello::Request {
            version_min: VERSION,
            version_max: VERSION,
            client_id: &config.client_id,
            software_name: "corelog",
            software_version: env!("CARGO_PKG_VERSION"),
            cluster_id,
            formats_known,
        };
        let answer = self.ask(|correlation, encoder| request.encode(correlation, encoder)).await?;
        let frame = self.frame(&answer)?;
        let hello = self.read(hello::Answer::read(&frame))?;
        if hello.version == VERSION {
            return Ok(Greeted {
                cluster_id: hello.cluster_id.into(),
                formats_known: formats::known_by(hello.formats_known),
                formats: formats::known_by(hello.formats),
            });
        }
        let what = format!("the peer chose unsupported protocol version {}", hello.version);
        Err(self.channel().malformed(what).into())
    }

    pub(super) async fn metadata(&self, which: Which<'_>) -> Result<Metadata, ClientError> {
        let Which::Named { names, auto_create } = which else { return self.all_topics().await };
        let topics: Vec<WireTopic<'_>> = names.iter().copied().map(WireTopic::Name).collect();
        let mut request = metadata::Request::describe(&topics);
        request.create = auto_create;
        let answer = self.ask(|correlation, encoder| request.encode(correlation, encoder)).await?;
        let frame = self.frame(&answer)?;
        let view = self.read(metadata::AnswerView::read(&frame))?;
        Ok(Metadata { cluster: cluster(&view), topics: view.topics().map(described).collect() })
    }

    /// Fetches the metadata of all topics, page by page.
    async fn all_topics(&self) -> Result<Metadata, ClientError> {
        let mut topics = Vec::new();
        let mut after = String::new();
        for _ in 0..PAGES_MAX {
            let request = metadata::Request { partitions: true, ..metadata::Request::list(&after) };
            let answer =
                self.ask(|correlation, encoder| request.encode(correlation, encoder)).await?;
            let frame = self.frame(&answer)?;
            let view = self.read(metadata::AnswerView::read(&frame))?;
            topics.extend(view.topics().map(described));
            match view.next_after() {
                Some(next) if next > after.as_str() => after = next.to_owned(),
                Some(_) => return Err(self.channel().malformed("pages out of order").into()),
                None => return Ok(Metadata { cluster: cluster(&view), topics }),
            }
        }
        Err(self.channel().malformed("the topic listing has too many pages").into())
    }

    pub(super) async fn init_producer(&self) -> Result<Identity, ClientError> {
        let request = producer::Request {
            transactional_id: None,
            transaction_timeout_ms: 60_000,
            producer_id: -1,
            producer_epoch: -1,
        };
        let answer = self.ask(|correlation, encoder| request.encode(correlation, encoder)).await?;
        let frame = self.frame(&answer)?;
        let told = self.read(producer::Answer::read(&frame))?;
        match (ProducerId::new(told.producer_id), ProducerEpoch::new(told.producer_epoch)) {
            (Some(id), Some(epoch)) => Ok(Identity { id, epoch }),
            _ => Err(self.channel().malformed("negative producer id or epoch").into()),
        }
    }

    /// Sends a request and returns its response frame. An error frame becomes
    /// [`ClientError::Rejected`].
    async fn ask(
        &self,
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> Result<Bytes, ClientError> {
        let admission = self.channel().admit().await;
        let pending = self.submit(admission, Expect::Answer, Vec::new(), encode)?;
        self.answer(pending, self.shared.timeout).await
    }

    /// Queues a request: the encoded header, then `payload`.
    pub(crate) fn submit(
        &self,
        admission: Admission,
        expect: Expect,
        payload: Vec<Bytes>,
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> Result<Pending, ChannelError> {
        let channel = self.channel();
        channel.submit(admission, expect, |correlation| {
            let mut encoder = self.shared.encoder.borrow_mut();
            let correlation = u64::from(correlation.unsigned_abs());
            let head = encode(correlation, &mut encoder).map_err(|error| {
                // Nothing was sent, so the connection is still usable.
                tracing::debug!(%error, "a request does not fit a frame");
                let address = channel.address().to_owned();
                ChannelError::Unsupported { address, api: "a request of this size" }
            })?;
            let mut segments = Vec::with_capacity(1 + payload.len());
            segments.push(Bytes::copy_from_slice(head));
            segments.extend(payload);
            Ok(segments)
        })
    }

    pub(crate) async fn answer(
        &self,
        pending: Pending,
        timeout: Duration,
    ) -> Result<Bytes, ClientError> {
        let answer = self.channel().answer(&self.shared.world, pending, timeout).await?;
        if answer.is_empty() {
            return Ok(answer);
        }
        let refusal = Refusal::read(&self.frame(&answer)?);
        match self.read(refusal)? {
            None => Ok(answer),
            Some(refusal) => Err(ClientError::Refused {
                code: refusal.code,
                message: Some(refusal.message).filter(|it| !it.is_empty()).map(str::to_owned),
            }),
        }
    }

    fn frame<'a>(&self, answer: &'a Bytes) -> Result<Frame<'a>, ChannelError> {
        self.read(Frame::parse(answer))
    }

    /// Maps a decoding error to a channel error and closes the connection.
    fn read<T>(&self, outcome: Result<T, FrameError>) -> Result<T, ChannelError> {
        outcome.map_err(|error| self.channel().malformed(error.to_string()))
    }
}

impl Carrier for Speaker {
    async fn carry<'q, Q: Request + Wire<'q>>(
        &self,
        request: &Q,
        newest: i16,
    ) -> Result<(Bytes, Version), ClientError> {
        let version = Q::API.version(newest).unwrap_or_else(|| Q::API.newest());
        let mut body = Vec::new();
        request.encode(&mut body, version).map_err(|error| {
            tracing::debug!(api = Q::API.name(), %error, "a request cannot be encoded");
            let address = self.channel().address().to_owned();
            ChannelError::Unsupported { address, api: Q::API.name() }
        })?;
        let call = Call { api: Q::API.key(), version: version.number };
        let admission = self.channel().admit().await;
        let payload = vec![Bytes::from(body)];
        let bytes = payload[0].len();
        let pending = self.submit(admission, Expect::Answer, payload, |correlation, encoder| {
            call.encode(bytes, correlation, encoder)
        })?;
        let answer = self.answer(pending, self.shared.timeout).await?;
        let body = self.frame(&answer)?.payload();
        Ok((answer.slice_ref(body), version))
    }

    fn channel(&self) -> &Channel {
        Self::channel(self)
    }

    fn again(&self) -> impl Fn() -> Option<Self> + 'static {
        let weak = Rc::downgrade(&self.shared);
        move || weak.upgrade().map(|shared| Self { shared })
    }
}

/// Converts a partition to its wire form, which uses the topic id.
fn wire_partition(topic: &TopicRef, partition: i32) -> TopicPartition {
    let index = PartitionIndex::new(partition).unwrap_or_default();
    TopicPartition { topic: topic.id, index }
}

fn positive(number: i32) -> Option<i32> {
    Some(number).filter(|number| *number >= 0)
}

fn text(text: &str) -> Option<String> {
    Some(text).filter(|text| !text.is_empty()).map(str::to_owned)
}

fn cluster(view: &metadata::AnswerView<'_>) -> ClusterView {
    let broker = |broker: metadata::BrokerView<'_>| Broker {
        id: broker.id(),
        host: broker.host().to_owned(),
        port: broker.port(),
        rack: text(broker.rack()),
    };
    ClusterView {
        cluster_id: text(view.cluster_id()),
        controller: positive(view.controller()),
        brokers: view.brokers().map(broker).collect(),
    }
}

fn described(topic: metadata::TopicView<'_>) -> Described {
    let name: Rc<str> = topic.name().into();
    let error = topic.error();
    if error.is_error() {
        return Described { name, outcome: Err(error) };
    }
    // Produce and fetch need the topic id, and an existing topic always has one.
    if topic.id() == TopicId::ZERO {
        return Described { name, outcome: Err(ErrorCode::UnknownTopicId) };
    }
    let mut partitions: Vec<PartitionView> = topic
        .partitions()
        .map(|partition| PartitionView {
            index: partition.index(),
            leader: positive(partition.leader()),
            leader_epoch: partition.leader_epoch(),
            replicas: partition.replicas().collect(),
            in_sync: partition.in_sync().collect(),
            error: None,
        })
        .collect();
    partitions.sort_by_key(|partition| partition.index);
    let view = TopicView {
        topic: Rc::new(TopicRef { name: Rc::clone(&name), id: topic.id() }),
        is_internal: topic.internal(),
        partitions,
    };
    Described { name, outcome: Ok(view) }
}
