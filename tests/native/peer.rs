//! A native-protocol connection that sends and receives single frames.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use protocol::crc::{crc32c, crc32c_append};
use protocol::kafka::Request;
use protocol::kafka::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use protocol::native::error_response::ErrorResponse;
use protocol::native::kafka_call::KafkaCallRequest;
use protocol::native::{Encoder, Frame, FrameError, Kind, handshake};
use protocol::reader::Reader;
use protocol::wire::Wire;
use protocol::{ErrorCode, PartitionIndex, ProducerEpoch, ProducerId, TopicId, TopicPartition};

/// Generous for a busy machine; only a broken broker reaches it.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns whether the broker has closed any connection because a frame stayed incomplete.
fn has_frame_timed_out() -> bool {
    let mut admin = TcpStream::connect(super::serving().admin).unwrap();
    admin.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let page = std::io::read_to_string(admin).unwrap();
    let name = "corelog_frames_slow_total";
    assert!(page.contains(name), "{page}");
    let mut samples = page.lines().filter(|line| line.starts_with(name));
    samples.any(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() > 0.0)
}

/// A connection to the shared test broker.
pub(crate) struct Peer {
    stream: TcpStream,
    encoder: Encoder,
    correlation: u64,
}

impl Peer {
    /// Connects without performing the handshake.
    pub(crate) fn without_handshake() -> Self {
        let stream = TcpStream::connect(super::serving().native).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TIMEOUT)).unwrap();
        Self { stream, encoder: Encoder::new(), correlation: 0 }
    }

    /// Connects and performs the handshake.
    pub(crate) fn with_handshake() -> Self {
        let mut peer = Self::without_handshake();
        let response =
            peer.round_trip(&[], |id, encoder| handshake_request(None).encode(id, encoder));
        assert_eq!(frame(&response).kind(), Kind::Hello);
        peer
    }

    /// Encodes a request under the next correlation id.
    pub(crate) fn encode(
        &mut self,
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> Vec<u8> {
        self.correlation += 1;
        encode(self.correlation, &mut self.encoder).unwrap().to_vec()
    }

    /// Sends a request and its payload, without waiting.
    pub(crate) fn send(
        &mut self,
        payload: &[u8],
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> u64 {
        let head = self.encode(encode);
        self.send_raw(&[&head[..], payload].concat());
        self.correlation
    }

    /// Sends bytes as they are.
    pub(crate) fn send_raw(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).unwrap();
    }

    /// Reads the next response frame.
    pub(crate) fn receive(&mut self) -> Vec<u8> {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length).unwrap();
        let mut bytes = length.to_vec();
        bytes.resize(u32::from_le_bytes(length) as usize, 0);
        self.stream.read_exact(&mut bytes[4..]).unwrap();
        assert!(frame(&bytes).is_response());
        bytes
    }

    /// Sends a request and returns the response frame.
    pub(crate) fn round_trip(
        &mut self,
        payload: &[u8],
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> Vec<u8> {
        let correlation = self.send(payload, encode);
        let response = self.receive();
        assert_eq!(frame(&response).correlation(), correlation);
        response
    }

    /// Returns whether the broker closes the connection without sending anything, and not because
    /// of its incomplete-frame timeout.
    pub(crate) fn is_closed(&mut self) -> bool {
        let is_closed = match self.stream.read(&mut [0; 1]) {
            Ok(count) => count == 0,
            Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
        };
        is_closed && !has_frame_timed_out()
    }

    /// Tunnels a Kafka request in its newest version, and returns the response.
    pub(crate) fn call<'q, Q: Request + Wire<'q>>(&mut self, request: &Q) -> Q::Response<'static> {
        let (version, mut body) = (Q::API.newest(), Vec::new());
        request.encode(&mut body, version).unwrap();
        let call = KafkaCallRequest { api: Q::API.key(), version: version.number };
        let response = self.round_trip(&body, |id, out| call.encode(body.len(), id, out)).leak();
        assert_eq!(ErrorResponse::read(&frame(response)), Ok(None));
        Wire::decode(&mut Reader::response(frame(response).payload()), version).unwrap()
    }

    /// Creates a topic and returns its id.
    pub(crate) fn create(&mut self, name: &str, partitions: i32) -> TopicId {
        self.create_with(name, partitions, &[])
    }

    pub(crate) fn create_with(
        &mut self,
        name: &str,
        num_partitions: i32,
        configs: &[(&str, &str)],
    ) -> TopicId {
        let configs =
            configs.iter().map(|(name, value)| CreatableTopicConfig { name, value: Some(value) });
        let (configs, assignments) = (configs.collect(), Vec::new());
        let topics = vec![CreatableTopic {
            name,
            num_partitions,
            replication_factor: 1,
            assignments,
            configs,
        }];
        let response =
            self.call(&CreateTopicsRequest { topics, timeout_ms: 30_000, validate_only: false });
        assert_eq!(response.topics[0].error_code, ErrorCode::None, "{response:?}");
        response.topics[0].topic_id
    }
}

/// Builds the handshake request.
pub(crate) fn handshake_request(cluster_id: Option<&str>) -> handshake::HandshakeRequest<'_> {
    handshake::HandshakeRequest {
        version_min: 1,
        version_max: 3,
        client_id: "test",
        software_name: "tests",
        software_version: "1",
        cluster_id,
        formats_known: 0,
    }
}

/// Parses a frame.
pub(crate) fn frame(bytes: &[u8]) -> Frame<'_> {
    Frame::parse(bytes).unwrap()
}

/// Returns the error code of a response that rejects the whole request.
pub(crate) fn error_code_of(response: &[u8]) -> ErrorCode {
    let rejection = ErrorResponse::read(&frame(response)).unwrap().expect("an error response");
    assert!(!rejection.message.is_empty(), "an error response must have a message");
    rejection.code
}

/// A topic's partition.
pub(crate) fn part(topic: TopicId, index: i32) -> TopicPartition {
    TopicPartition { topic, index: PartitionIndex::new(index).unwrap() }
}

/// A batch of records with these values, the first at `timestamp` and each a millisecond later.
pub(crate) fn batch(values: &[&str], timestamp: i64) -> Vec<u8> {
    built(values, timestamp, None)
}

/// Builds a batch from an idempotent producer.
pub(crate) fn stamped(values: &[&str], producer: ProducerId, sequence: i32) -> Vec<u8> {
    built(values, 1_000, Some((producer, sequence)))
}

fn built(values: &[&str], timestamp: i64, producer: Option<(ProducerId, i32)>) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None);
    if let Some((id, sequence)) = producer {
        builder.set_producer(id, ProducerEpoch::new(0).unwrap(), sequence);
    }
    for (value, timestamp) in values.iter().zip(timestamp..) {
        builder.append(None, Some(value.as_bytes()), &[], timestamp).unwrap();
    }
    let mut bytes = Vec::new();
    builder.build(&mut bytes).unwrap();
    bytes
}

/// Recomputes the checksum over a frame's prefix and header.
pub(crate) fn seal(bytes: &mut [u8]) {
    let header_bytes = u32::from_le_bytes(bytes[16..20].try_into().unwrap()) as usize;
    let sum = crc32c_append(crc32c(&bytes[..20]), &bytes[24..24 + header_bytes]);
    bytes[20..24].copy_from_slice(&sum.to_le_bytes());
}
