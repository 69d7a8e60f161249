//! A minimal connection for the Kafka and native protocols. Requests are sent without copying
//! record bytes.

mod sasl;

use std::io::{self, IoSlice};
use std::net::SocketAddr;

use bytes::{Buf, Bytes, BytesMut};
use client::WireProtocol;
use protocol::kafka::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use protocol::kafka::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use protocol::kafka::produce::ProduceResponse;
use protocol::kafka::{Api, RequestHeader};
use protocol::native::{self, Encoder, FRAME_BYTES_MAX, Frame, FrameError, error_response};
use protocol::reader::Reader;
use protocol::wire::{Version, Wire};
use protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition};
use runtime::{Closer, World};
use security::stream::{Receiver, Sender};
use security::tls;

use crate::template::Batch;
use crate::{BenchError, ConsumePlan, Plan};

/// The API versions used, all supported by Kafka 2.4 and later.
const PRODUCE: Version = Version { number: 8, flexible: false };
const FETCH: Version = Version { number: 11, flexible: false };
const INIT_PRODUCER: Version = Version { number: 1, flexible: false };

const CLIENT_ID: &str = "corelog-bench";
const TIMEOUT_MS: i32 = 30_000;
/// Size of a socket read.
const READ_BYTES: usize = 256 * 1024;
/// Maximum accepted response size.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// A topic's name (Kafka protocol) and ID (native protocol).
#[derive(Debug, Clone)]
pub(crate) struct Topic {
    pub(crate) name: String,
    pub(crate) id: TopicId,
}

impl Topic {
    fn partition(&self, index: u32) -> TopicPartition {
        let index = i32::try_from(index).ok().and_then(PartitionIndex::new).unwrap_or_default();
        TopicPartition { topic: self.id, index }
    }
}

/// A broker's resolved address, and the host name that its certificate must match.
pub(crate) struct BrokerAddress {
    pub(crate) addr: SocketAddr,
    pub(crate) host: String,
}

/// A connection that has completed its handshake.
pub(crate) struct Connection {
    pub(crate) sender: Sender,
    pub(crate) frames: Frames,
    pub(crate) writer: Writer,
}

/// Reads response frames from a socket.
pub(crate) struct Frames {
    receiver: Receiver,
    buffer: BytesMut,
    wire_protocol: WireProtocol,
}

/// A response's correlation ID and bytes: the body for Kafka, the whole frame for the native
/// protocol.
pub(crate) struct ResponseFrame {
    pub(crate) correlation: u64,
    pub(crate) bytes: Bytes,
}

impl Frames {
    /// Reads the next response.
    pub(crate) async fn next(&mut self) -> io::Result<ResponseFrame> {
        loop {
            if let Some(response) = self.take()? {
                return Ok(response);
            }
            self.buffer.reserve(READ_BYTES);
            if self.receiver.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    fn take(&mut self) -> io::Result<Option<ResponseFrame>> {
        let wrong = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
        let frame_bytes = match self.wire_protocol {
            WireProtocol::Native => native::frame_size(&self.buffer, FRAME_BYTES_MAX)
                .map_err(|error| wrong(error.to_string()))?,
            WireProtocol::Kafka => match self.buffer.split_first_chunk::<4>() {
                Some((length, _)) => {
                    let length = usize::try_from(i32::from_be_bytes(*length)).unwrap_or(usize::MAX);
                    if !(4..=RESPONSE_BYTES_MAX).contains(&length) {
                        return Err(wrong("invalid response length".to_owned()));
                    }
                    Some(4 + length)
                }
                None => None,
            },
        };
        let Some(frame_bytes) = frame_bytes else { return Ok(None) };
        if self.buffer.len() < frame_bytes {
            self.buffer.reserve(frame_bytes - self.buffer.len());
            return Ok(None);
        }
        let mut bytes = self.buffer.split_to(frame_bytes).freeze();
        let correlation = match self.wire_protocol {
            WireProtocol::Native => {
                let frame = Frame::parse(&bytes).map_err(|error| wrong(error.to_string()))?;
                frame.correlation()
            }
            WireProtocol::Kafka => {
                bytes.advance(4);
                u64::from(bytes.get_u32())
            }
        };
        Ok(Some(ResponseFrame { correlation, bytes }))
    }
}

/// Connects to a broker and performs the TLS, native and SASL handshakes that `plan` requires.
pub(crate) async fn connect(
    world: &World,
    broker: &BrokerAddress,
    (plan, topic): (&Plan, &Topic),
) -> Result<(Connection, Closer), BenchError> {
    let wire_protocol = plan.protocol;
    let failed = |error| BenchError::Connection { addr: broker.addr, error };
    let stream = world.connect(broker.addr).await.map_err(failed)?;
    let closer = stream.closer();
    let (receiver, sender) = if let Some(trust) = &plan.trust {
        let opened = Box::pin(tls::connect(world, stream, trust, &broker.host)).await;
        let opened = opened.map_err(|error| failed(io::Error::other(error.to_string())))?;
        (Receiver::Tls(Box::new(opened.receiver)), Sender::Tls(Box::new(opened.sender)))
    } else {
        let (receiver, sender) = stream.split();
        (Receiver::Plain(receiver), Sender::Plain(sender))
    };
    let frames = Frames { receiver, buffer: BytesMut::with_capacity(READ_BYTES), wire_protocol };
    let writer =
        Writer { wire_protocol, topic: topic.clone(), encoder: Encoder::new(), correlation: 0 };
    let mut connection = Connection { sender, frames, writer };
    if wire_protocol == WireProtocol::Native {
        let handshake = native::handshake::HandshakeRequest {
            version_min: native::VERSION,
            version_max: native::VERSION,
            client_id: CLIENT_ID,
            software_name: CLIENT_ID,
            software_version: env!("CARGO_PKG_VERSION"),
            ..native::handshake::HandshakeRequest::default()
        };
        let response = connection
            .round_trip(|writer| writer.native(|it, encoder| handshake.encode(it, encoder)))
            .await?;
        native::handshake::HandshakeResponse::read(&native_frame(&response)?)
            .map_err(unreadable)?;
    }
    if let Some(credentials) = &plan.credentials {
        connection.authenticate(credentials, plan.warm_up + plan.duration).await?;
    }
    Ok((connection, closer))
}

impl Connection {
    async fn round_trip(
        &mut self,
        encode: impl FnOnce(&mut Writer) -> Result<Vec<u8>, BenchError>,
    ) -> Result<Bytes, BenchError> {
        let request = encode(&mut self.writer)?;
        self.sender.send(&mut [IoSlice::new(&request)]).await?;
        Ok(self.frames.next().await?.bytes)
    }

    /// Requests a producer ID and epoch.
    pub(crate) async fn init_producer(&mut self) -> Result<(i64, i16), BenchError> {
        let rejected = |code| BenchError::Rejected { what: "init producer", code };
        match self.writer.wire_protocol {
            WireProtocol::Kafka => {
                let body = InitProducerIdRequest {
                    transaction_timeout_ms: TIMEOUT_MS,
                    ..InitProducerIdRequest::default()
                };
                let encode =
                    |writer: &mut Writer| writer.kafka(Api::InitProducerId, INIT_PRODUCER, &body);
                let response = self.round_trip(encode).await?;
                let decoded: InitProducerIdResponse = decode(&response, INIT_PRODUCER)?;
                match decoded.error_code {
                    ErrorCode::None => Ok((decoded.producer_id, decoded.producer_epoch)),
                    code => Err(rejected(code)),
                }
            }
            WireProtocol::Native => {
                let body = native::producer::InitProducerRequest {
                    transactional_id: None,
                    transaction_timeout_ms: TIMEOUT_MS,
                    producer_id: -1,
                    producer_epoch: -1,
                };
                let response = self
                    .round_trip(|writer| writer.native(|it, encoder| body.encode(it, encoder)))
                    .await?;
                let decoded =
                    native::producer::InitProducerResponse::read(&native_frame(&response)?);
                let decoded = decoded.map_err(unreadable)?;
                Ok((decoded.producer_id, decoded.producer_epoch))
            }
        }
    }
}

/// Encodes the requests of one connection.
pub(crate) struct Writer {
    wire_protocol: WireProtocol,
    topic: Topic,
    encoder: Encoder,
    correlation: u64,
}

/// Encoded requests ready to send: header bytes interleaved with shared batch bodies.
#[derive(Default)]
pub(crate) struct Outgoing {
    heads: Vec<u8>,
    /// Each body, with the position in `heads` at which it is inserted.
    cuts: Vec<(usize, Bytes)>,
}

impl Outgoing {
    /// The slices to send, in order.
    pub(crate) fn slices(&self) -> Vec<IoSlice<'_>> {
        let mut at = 0;
        let mut slices = Vec::with_capacity(2 * self.cuts.len());
        for (end, body) in &self.cuts {
            slices.extend([IoSlice::new(&self.heads[at..*end]), IoSlice::new(body)]);
            at = *end;
        }
        slices
    }

    pub(crate) fn clear(&mut self) {
        self.heads.clear();
        self.cuts.clear();
    }

    fn push_batch(&mut self, batch: &Batch) {
        self.heads.extend_from_slice(&batch.head);
        self.cuts.push((self.heads.len(), batch.body.clone()));
    }
}

impl Writer {
    /// Appends a Produce request to `out` and returns its correlation ID.
    pub(crate) fn produce(
        &mut self,
        acks: i16,
        batches: &[Batch],
        out: &mut Outgoing,
    ) -> Result<u64, BenchError> {
        self.correlation = (self.correlation + 1) & 0x7fff_ffff;
        let bytes = |batch: &Batch| batch.head.len() + batch.body.len();
        match self.wire_protocol {
            WireProtocol::Kafka => {
                let at = out.heads.len();
                let head = &mut out.heads;
                put_i32(head, 0);
                put_i16(head, Api::Produce.key());
                put_i16(head, PRODUCE.number);
                put_i32(head, self.correlation as i32);
                put_text(head, CLIENT_ID);
                put_i16(head, -1);
                put_i16(head, acks);
                put_i32(head, TIMEOUT_MS);
                put_i32(head, 1);
                put_text(head, &self.topic.name);
                put_count(head, batches.len());
                let own = out.heads.len() - at - 4;
                let frame = own + batches.iter().map(|batch| 8 + bytes(batch)).sum::<usize>();
                let frame = i32::try_from(frame).unwrap_or(i32::MAX);
                out.heads[at..at + 4].copy_from_slice(&frame.to_be_bytes());
                for batch in batches {
                    put_i32(&mut out.heads, batch.partition as i32);
                    put_count(&mut out.heads, bytes(batch));
                    out.push_batch(batch);
                }
            }
            WireProtocol::Native => {
                let entry = |batch: &Batch| native::produce::ProduceEntry {
                    partition: self.topic.partition(batch.partition),
                    batch_bytes: u32::try_from(bytes(batch)).unwrap_or(u32::MAX),
                };
                let entries: Vec<_> = batches.iter().map(entry).collect();
                let request = native::produce::ProduceRequest {
                    acks,
                    timeout_ms: TIMEOUT_MS,
                    transactional_id: None,
                    entries: &entries,
                };
                let head =
                    request.encode(self.correlation, &mut self.encoder).map_err(impossible)?;
                out.heads.extend_from_slice(head);
                for batch in batches {
                    out.push_batch(batch);
                }
            }
        }
        Ok(self.correlation)
    }

    /// Encodes a Fetch request for all `positions`.
    pub(crate) fn fetch(
        &mut self,
        plan: &ConsumePlan,
        positions: &[(u32, i64)],
    ) -> Result<Vec<u8>, BenchError> {
        let wait_ms = i32::try_from(plan.fetch_wait.as_millis()).unwrap_or(i32::MAX);
        let wire = |bytes: u32| i32::try_from(bytes).unwrap_or(i32::MAX);
        match self.wire_protocol {
            WireProtocol::Kafka => {
                let partitions = positions.iter().map(|&(partition, offset)| FetchPartition {
                    partition: partition as i32,
                    fetch_offset: offset,
                    partition_max_bytes: wire(plan.partition_bytes),
                    ..FetchPartition::default()
                });
                let partitions = partitions.collect();
                let name = self.topic.name.clone();
                let body = FetchRequest {
                    replica_id: -1,
                    max_wait_ms: wait_ms,
                    min_bytes: wire(plan.fetch_bytes_min),
                    max_bytes: wire(plan.fetch_bytes),
                    topics: vec![FetchTopic { topic: &name, partitions, ..FetchTopic::default() }],
                    ..FetchRequest::default()
                };
                self.kafka(Api::Fetch, FETCH, &body)
            }
            WireProtocol::Native => {
                let entry = |&(partition, offset): &(u32, i64)| native::fetch::FetchEntry {
                    partition: self.topic.partition(partition),
                    leader_epoch: -1,
                    offset,
                    bytes_max: plan.partition_bytes,
                };
                let entries: Vec<_> = positions.iter().map(entry).collect();
                let request = native::fetch::FetchRequest {
                    wait_ms_max: wait_ms,
                    bytes_min: plan.fetch_bytes_min,
                    bytes_max: plan.fetch_bytes.min(native::PAYLOAD_BYTES_MAX as u32),
                    read_committed: false,
                    rack: "",
                    entries: &entries,
                };
                self.native(|correlation, encoder| request.encode(correlation, encoder))
            }
        }
    }

    fn kafka<'a>(
        &mut self,
        api: Api,
        version: Version,
        body: &impl Wire<'a>,
    ) -> Result<Vec<u8>, BenchError> {
        self.correlation = (self.correlation + 1) & 0x7fff_ffff;
        let correlation_id = self.correlation as i32;
        let header = RequestHeader { api, version, correlation_id, client_id: Some(CLIENT_ID) };
        let mut bytes = Vec::new();
        header
            .encode_frame(&mut bytes, body)
            .map_err(|error| BenchError::Plan(error.to_string()))?;
        Ok(bytes)
    }

    fn native(
        &mut self,
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> Result<Vec<u8>, BenchError> {
        self.correlation += 1;
        encode(self.correlation, &mut self.encoder).map(<[u8]>::to_vec).map_err(impossible)
    }
}

/// Checks a Produce response and fails if any batch was rejected.
pub(crate) fn check_produced(
    wire_protocol: WireProtocol,
    response: &[u8],
) -> Result<(), BenchError> {
    let check = |code| match code {
        ErrorCode::None => Ok(()),
        code => Err(BenchError::Rejected { what: "produce", code }),
    };
    match wire_protocol {
        WireProtocol::Kafka => {
            let response: ProduceResponse<'_> = decode(response, PRODUCE)?;
            let partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
            partitions.map(|partition| partition.error_code).try_for_each(check)
        }
        WireProtocol::Native => {
            let frame = native_frame(response)?;
            let response =
                native::produce::ProduceResponseView::read(&frame).map_err(unreadable)?;
            response.outcomes().map(|outcome| outcome.error).try_for_each(check)
        }
    }
}

/// Calls `each` with the batches of every partition in a Fetch response.
pub(crate) fn read_fetched(
    wire_protocol: WireProtocol,
    response: &[u8],
    mut each: impl FnMut(u32, &[u8]) -> Result<(), BenchError>,
) -> Result<(), BenchError> {
    let mut one = |index: i32, code: ErrorCode, batches: &[u8]| match code {
        ErrorCode::None => each(u32::try_from(index).unwrap_or(u32::MAX), batches),
        code => Err(BenchError::Rejected { what: "fetch", code }),
    };
    match wire_protocol {
        WireProtocol::Kafka => {
            let response: FetchResponse<'_> = decode(response, FETCH)?;
            for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
                let batches = partition.records.unwrap_or_default();
                one(partition.partition_index, partition.error_code, batches)?;
            }
        }
        WireProtocol::Native => {
            let frame = native_frame(response)?;
            let response = native::fetch::FetchResponseView::read(&frame).map_err(unreadable)?;
            for (outcome, batches) in response.outcomes() {
                one(outcome.partition.index.get(), outcome.error, batches)?;
            }
        }
    }
    Ok(())
}

/// Parses a native response frame and fails if it is an error response.
fn native_frame(bytes: &[u8]) -> Result<Frame<'_>, BenchError> {
    let frame = Frame::parse(bytes).map_err(unreadable)?;
    match error_response::ErrorResponse::read(&frame).map_err(unreadable)? {
        None => Ok(frame),
        Some(error) => Err(BenchError::Rejected { what: "a request", code: error.code }),
    }
}

fn decode<'a, T: Wire<'a>>(bytes: &'a [u8], version: Version) -> Result<T, BenchError> {
    let mut reader = Reader::response(bytes);
    T::decode(&mut reader, version).map_err(|error| BenchError::InvalidResponse(error.to_string()))
}

fn unreadable(error: FrameError) -> BenchError {
    BenchError::InvalidResponse(error.to_string())
}

fn impossible(error: FrameError) -> BenchError {
    BenchError::Plan(error.to_string())
}

fn put_i16(out: &mut Vec<u8>, number: i16) {
    out.extend_from_slice(&number.to_be_bytes());
}

fn put_i32(out: &mut Vec<u8>, number: i32) {
    out.extend_from_slice(&number.to_be_bytes());
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    put_i32(out, i32::try_from(count).unwrap_or(i32::MAX));
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    put_i16(out, i16::try_from(text.len()).unwrap_or(i16::MAX));
    out.extend_from_slice(text.as_bytes());
}
