//! Case S25: replication keeps working when ACLs are enabled, and clients cannot impersonate a
//! broker.
//!
//! The case ids (S1, S2, ...) are defined in `docs/user/limits.md`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use metadata::Image;
use metadata::backup::Backup;
use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, CreateTopicsResponse,
};
use protocol::kafka::produce::{ProduceRequest, ProduceResponse};
use protocol::native::error_response::ErrorResponse;
use protocol::native::kafka_call::KafkaCallRequest;
use protocol::native::{Encoder, Frame, FrameError, handshake, replica};
use ring::hmac;
use tests::cluster::{Cluster, ClusterSpec};
use tests::paths;
use tests::seeded::SeededRng;

use super::TOPIC;
use crate::fixture::{Fixture, is_apache_kafka};
use crate::requests::produce_request;
use crate::wait::until;
use crate::wire::{Client, batch};

/// A native-protocol connection that can send arbitrary frames.
pub(crate) struct Peer<S = TcpStream>(S);

impl Peer {
    pub(crate) fn connect(port: u16) -> Self {
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        Self::over(stream)
    }

    pub(crate) fn connect_with(port: u16, hello: &handshake::HandshakeRequest<'_>) -> Self {
        let mut peer = Self(TcpStream::connect(("127.0.0.1", port)).unwrap());
        peer.0.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        peer.request(&[], |encoder| hello.encode(1, encoder).map(<[u8]>::to_vec));
        peer
    }
}

impl<S: Read + Write> Peer<S> {
    pub(crate) fn over(stream: S) -> Self {
        let mut peer = Self(stream);
        let hello = handshake::HandshakeRequest {
            version_min: 0,
            version_max: u16::MAX,
            formats_known: protocol::formats::NEWEST.unsigned_abs(),
            ..Default::default()
        };
        let response = peer.request(&[], |encoder| hello.encode(1, encoder).map(<[u8]>::to_vec));
        assert!(handshake::HandshakeResponse::read(&Frame::parse(&response).unwrap()).is_ok());
        peer
    }

    pub(crate) fn request(
        &mut self,
        payload: &[u8],
        encode: impl FnOnce(&mut Encoder) -> Result<Vec<u8>, FrameError>,
    ) -> Vec<u8> {
        let head = encode(&mut Encoder::new()).unwrap();
        self.0.write_all(&[&head, payload].concat()).unwrap();
        let mut length = [0; 4];
        self.0.read_exact(&mut length).unwrap();
        let mut response = vec![0; u32::from_le_bytes(length) as usize];
        response[..4].copy_from_slice(&length);
        self.0.read_exact(&mut response[4..]).unwrap();
        response
    }

    pub(crate) fn call(&mut self, api: i16, version: i16, payload: &[u8]) -> Vec<u8> {
        let call = KafkaCallRequest { api, version };
        let bytes = payload.len();
        self.request(payload, |encoder| call.encode(bytes, 2, encoder).map(<[u8]>::to_vec))
    }

    /// Returns whether the broker has closed the connection.
    pub(crate) fn is_closed(&mut self) -> bool {
        // A read timeout means that the connection is still open.
        let read = self.0.read(&mut [0]);
        read.map_or_else(|error| error.kind() != std::io::ErrorKind::WouldBlock, |count| count == 0)
    }
}

pub(crate) fn error_code_of(response: &[u8]) -> ErrorCode {
    ErrorResponse::read(&Frame::parse(response).unwrap()).unwrap().unwrap().code
}

/// Authenticates to broker 1 with `key`. Returns the connection, and whether the key was accepted.
fn prove(port: u16, key: &[u8]) -> (Peer, bool) {
    let mut peer = Peer::connect(port);
    let response = peer.call(-1, 0, &[]);
    let challenge = Frame::parse(&response).unwrap().payload();
    let statement = [&b"corelog broker"[..], &1_i32.to_be_bytes(), challenge].concat();
    let proof = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &statement);
    let response = peer.call(-1, 1, proof.as_ref());
    (peer, ErrorResponse::read(&Frame::parse(&response).unwrap()).unwrap().is_none())
}

#[test]
fn s25_only_brokers_may_use_inter_broker_apis() {
    if is_apache_kafka() {
        return;
    }
    let dir = paths::scratch("s25-members").unwrap();
    let config = dir.join("brokers.toml");
    let settings = "authorization = \"acl\"\nsuper-users = [\"User:ANONYMOUS\"]\n";
    std::fs::write(&config, settings).unwrap();
    let arguments = ["--shards", "1", "--memory", "64MiB", "--config"];
    let mut arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
    arguments.push(config.to_string_lossy().into_owned());
    let shape = ClusterSpec { coordinators: 1, brokers: 2, arguments, ..ClusterSpec::default() };
    let mut seeded = SeededRng::new(u64::from(std::process::id()) << 8 | 25);
    let cluster = Cluster::start(&dir, shape, &mut seeded).unwrap();

    // An acknowledged record is on both brokers, which proves that replication works.
    let mut clients: Vec<Client> =
        cluster.brokers.iter().map(|broker| Client::connect(broker.plan.kafka)).collect();
    let config = CreatableTopicConfig { name: "min.insync.replicas", value: Some("2") };
    let topic = CreatableTopic {
        name: TOPIC,
        num_partitions: 2,
        replication_factor: 2,
        configs: vec![config],
        ..CreatableTopic::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], ..CreateTopicsRequest::default() };
    let response = clients[0].call(Api::CreateTopics, 7, &request);
    assert_eq!(response.read::<CreateTopicsResponse<'_>>().topics[0].error_code, ErrorCode::None);
    let mut replicate = |index| {
        let write = |client: &mut Client| {
            let records = batch(&[0]);
            let request =
                ProduceRequest { timeout_ms: 20_000, ..produce_request(TOPIC, index, &records) };
            let response = client.call(Api::Produce, 12, &request);
            let responses = response.read::<ProduceResponse<'_>>().responses;
            responses[0].partition_responses[0].error_code == ErrorCode::None
        };
        // The other broker receives the topic's metadata slightly later.
        until("a partition is replicated", || clients.iter_mut().any(write));
    };
    (0..2).for_each(&mut replicate);

    // A peer that claims to be a broker must prove it, regardless of its ACLs.
    let port = cluster.brokers[0].plan.native;
    let fetch = replica::ReplicaFetchRequest {
        broker: 2,
        broker_epoch: 1,
        wait_ms: Some(0),
        bytes_max: 1_000,
        entries: &[],
        forgotten: &[],
        catch_up_pause_us: 0,
    };
    let mut peer = Peer::connect(port);
    let response = peer.request(&[], |encoder| fetch.encode(2, encoder).map(<[u8]>::to_vec));
    assert_eq!(error_code_of(&response), ErrorCode::ClusterAuthorizationFailed);
    assert!(peer.is_closed());
    let mut peer = Peer::connect(port);
    let markers = Api::WriteTxnMarkers.key();
    assert_eq!(error_code_of(&peer.call(markers, 1, &[])), ErrorCode::ClusterAuthorizationFailed);
    // Any peer can obtain a challenge, but a valid response requires the key.
    for proof in [&[7; 32][..], &[]] {
        let mut peer = Peer::connect(port);
        assert_eq!(Frame::parse(&peer.call(-1, 0, &[])).unwrap().payload().len(), 32);
        assert_eq!(error_code_of(&peer.call(-1, 1, proof)), ErrorCode::ClusterAuthorizationFailed);
        assert!(peer.is_closed());
    }

    // A backup has the key. After a rotation, that key neither opens a connection nor keeps one.
    let file = dir.join("backup");
    cluster.command(&["backup", file.to_str().unwrap()]).unwrap();
    let backup = Backup::decode(&std::fs::read(file).unwrap()).unwrap();
    let key = Image::restore(backup.version, &backup.records).unwrap().member_key().unwrap();
    let (mut intruder, is_accepted) = prove(port, &key.0);
    assert!(is_accepted);
    cluster.command(&["rotate-key"]).unwrap();
    until("the old key is rejected", || !prove(port, &key.0).1);
    let call = KafkaCallRequest { api: markers, version: 1 };
    intruder.0.write_all(call.encode(0, 3, &mut Encoder::new()).unwrap()).unwrap();
    assert!(intruder.is_closed());
    (0..2).for_each(&mut replicate);
    drop(cluster);
    std::fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn s25_client_listener_rejects_inter_broker_apis_without_acls() {
    if is_apache_kafka() {
        return;
    }
    let port = paths::free_port(&mut SeededRng::new(std::process::id().into())).unwrap();
    let config = format!(
        "[[listeners]]\nname = \"APPS\"\naddress = \"127.0.0.1:{port}\"\nprotocol = \"PLAINTEXT\"\nwire-protocol = \"native\"\n"
    );
    let fixture = Fixture::start_with("s25-no-rules", &config);
    for key in [27, 56, 62, 63, 83, 84, 85, 86, 87] {
        let response = Peer::connect(port).call(key, 0, &[]);
        assert_eq!(error_code_of(&response), ErrorCode::ClusterAuthorizationFailed, "key {key}");
    }
    fixture.finish();
}

#[test]
fn repeated_topic_names_cannot_inflate_native_metadata_response() {
    use protocol::native::metadata;
    use protocol::native::metadata::TopicRef;
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start("native-names");
    assert_eq!(fixture.connect().create_topic("wide", 50, &[]).unwrap(), 0);
    let describe = |times: usize| {
        let names = vec![TopicRef::Name("wide"); times];
        let request = metadata::MetadataRequest::describe(&names);
        let mut peer = Peer::connect(fixture.plan.native);
        peer.request(&[], |encoder| request.encode(2, encoder).map(<[u8]>::to_vec))
    };
    assert!(metadata::MetadataResponseView::read(&Frame::parse(&describe(2)).unwrap()).is_ok());
    let response = describe(1_000);
    let frame = Frame::parse(&response).unwrap();
    let error = ErrorResponse::read(&frame).unwrap().unwrap();
    assert_eq!((error.code, error.message), (ErrorCode::InvalidRequest, "name each topic once"));
    fixture.finish();
}
