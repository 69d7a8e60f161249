//! A low-level Kafka client that sends exactly the request a test specifies and exposes the whole
//! response.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use protocol::kafka::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, CreateTopicsResponse,
};
use protocol::kafka::{Api, RequestHeader};
use protocol::reader::Reader;
use protocol::wire::{Version, Wire};
use protocol::{ErrorCode, ProducerEpoch, ProducerId};
use socket2::{Domain, Socket, Type};
use tempfile::TempDir;
use tests::broker::{Broker, BrokerKind, LaunchPlan};
use tests::seeded::SeededRng;

/// Number of servers started by this process; gives each a different seed for its port search.
static STARTED: AtomicU64 = AtomicU64::new(0);

/// Maximum time to wait for a response before the test fails.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A broker with its own temporary directory. Both are removed on drop.
pub(crate) struct Server {
    pub(crate) plan: LaunchPlan,
    /// `None` after the broker has been killed.
    broker: Option<Broker>,
    _dir: TempDir,
}

impl Server {
    /// Starts `corelog dev`, or Apache Kafka if `BROKER=kafka`. Kafka responds before a change has
    /// taken effect everywhere, so a test that checks immediately may fail against it.
    pub(crate) fn start(arguments: &[&str]) -> Self {
        Self::start_with(arguments, "")
    }

    /// Starts the broker with `settings` as its Corelog configuration file.
    pub(crate) fn start_with(arguments: &[&str], settings: &str) -> Self {
        Self::start_either(arguments, settings, "")
    }

    /// Starts the broker with `settings` if it is Corelog, or with the extra properties
    /// `kafka_settings` if it is Apache Kafka.
    pub(crate) fn start_either(arguments: &[&str], settings: &str, kafka_settings: &str) -> Self {
        let dir = TempDir::new_in(tests::paths::target()).unwrap();
        let kind = crate::fixture::kind();
        let started = STARTED.fetch_add(1, Ordering::Relaxed);
        let mut seeded = SeededRng::new(u64::from(std::process::id()) << 16 | started);
        let mut plan = LaunchPlan::new(kind, &dir.path().join("data"), &mut seeded).unwrap();
        plan.settings = kafka_settings.to_owned();
        plan.arguments = arguments.iter().map(|&argument| argument.to_owned()).collect();
        if !settings.is_empty() && kind == BrokerKind::Corelog {
            let file = dir.path().join("corelog.toml");
            std::fs::write(&file, settings).unwrap();
            plan.arguments.extend(["--config".to_owned(), file.display().to_string()]);
        }
        let broker = Some(Broker::start(&plan).unwrap());
        Self { plan, broker, _dir: dir }
    }

    /// Opens a connection.
    pub(crate) fn connect(&self) -> Client {
        Client::connect(self.plan.kafka)
    }

    /// Returns the broker's log so far.
    pub(crate) fn log(&self) -> String {
        self.broker.iter().for_each(Broker::await_log_writer);
        std::fs::read_to_string(&self.plan.log).unwrap()
    }

    /// Kills the broker with SIGKILL and restarts it on the same directory.
    pub(crate) fn kill_and_restart(&mut self) {
        self.kill();
        self.broker = Some(Broker::start(&self.plan).unwrap());
    }

    /// Kills the broker with SIGKILL without restarting it.
    pub(crate) fn kill(&mut self) {
        self.broker.take().unwrap().kill().unwrap();
    }

    /// The metric `corelog_limit_{metric}` of a setting.
    pub(crate) fn limit(&self, metric: &str, setting: &str) -> u64 {
        let start = format!("corelog_limit_{metric}{{setting=\"{setting}\"}} ");
        let page = self.plan.get("/metrics").unwrap();
        page.lines().find_map(|line| line.strip_prefix(&start)).expect(&start).parse().unwrap()
    }

    /// Returns whether the broker is Apache Kafka, for tests that expect different behavior from
    /// it.
    pub(crate) fn is_kafka(&self) -> bool {
        self.plan.kind != BrokerKind::Corelog
    }
}

/// A connection to a broker's Kafka listener.
pub(crate) struct Client {
    stream: TcpStream,
    correlation_id: i32,
    /// The client id.
    id: &'static str,
}

/// A request that has been sent but whose response has not been read.
#[derive(Clone, Copy)]
pub(crate) struct PendingRequest {
    api: Api,
    version: Version,
    correlation_id: i32,
}

/// The undecoded body of a response.
pub(crate) struct ResponseBody {
    bytes: Vec<u8>,
    version: Version,
}

impl ResponseBody {
    /// Decodes the body, and panics if any bytes are left over.
    pub(crate) fn read<'a, T: Wire<'a>>(&'a self) -> T {
        let mut reader = Reader::response(&self.bytes).with_relaxed_budget();
        let body = T::decode(&mut reader, self.version).unwrap();
        reader.finish().unwrap();
        body
    }
}

impl Client {
    /// Connects to a broker on this machine.
    pub(crate) fn connect(port: u16) -> Self {
        Self::connect_from(Ipv4Addr::LOCALHOST, port)
    }

    /// Connects from a specific loopback address in 127.0.0.0/8.
    pub(crate) fn connect_from(source: Ipv4Addr, port: u16) -> Self {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from((source, 0)).into()).unwrap();
        socket.connect(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()).unwrap();
        Self::over(socket.into())
    }

    pub(crate) fn connect_to(address: SocketAddr) -> Self {
        Self::over(TcpStream::connect(address).unwrap())
    }

    fn over(stream: TcpStream) -> Self {
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self { stream, correlation_id: 0, id: "test" }
    }

    /// Sets the client id.
    pub(crate) fn named(self, id: &'static str) -> Self {
        Self { id, ..self }
    }

    /// Waits longer for responses, for requests that need seconds of the broker's CPU time. On a
    /// busy machine they take many times as long.
    pub(crate) fn with_long_timeout(self) -> Self {
        self.stream.set_read_timeout(Some(RESPONSE_TIMEOUT * 8)).unwrap();
        self
    }

    /// Sends a request and waits for its response.
    pub(crate) fn call<'q, Q: Wire<'q>>(
        &mut self,
        api: Api,
        version: i16,
        request: &Q,
    ) -> ResponseBody {
        let pending = self.send(api, version, request);
        self.receive(pending)
    }

    /// Sends a request without waiting for its response.
    pub(crate) fn send<'q, Q: Wire<'q>>(
        &mut self,
        api: Api,
        version: i16,
        request: &Q,
    ) -> PendingRequest {
        let version = api.version(version).expect("a version that is served");
        self.correlation_id += 1;
        let header = RequestHeader {
            api,
            version,
            correlation_id: self.correlation_id,
            client_id: Some(self.id),
        };
        let mut frame = vec![0; 4];
        header.encode(&mut frame).unwrap();
        request.encode(&mut frame, version).unwrap();
        let length = u32::try_from(frame.len() - 4).unwrap();
        frame[..4].copy_from_slice(&length.to_be_bytes());
        self.stream.write_all(&frame).unwrap();
        PendingRequest { api, version, correlation_id: self.correlation_id }
    }

    /// Reads the response to a pending request. Responses arrive in request order.
    pub(crate) fn receive(&mut self, pending: PendingRequest) -> ResponseBody {
        let PendingRequest { api, version, correlation_id } = pending;
        let mut length = [0; 4];
        self.stream.read_exact(&mut length).unwrap();
        let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
        self.stream.read_exact(&mut bytes).unwrap();
        assert_eq!(bytes[..4], correlation_id.to_be_bytes(), "correlation id mismatch");
        let header_bytes = if version.flexible && api != Api::ApiVersions { 5 } else { 4 };
        ResponseBody { bytes: bytes.split_off(header_bytes), version }
    }

    /// Waits for the next byte and returns whether the broker closed the connection instead.
    pub(crate) fn is_closed(&mut self) -> bool {
        match self.stream.peek(&mut [0]) {
            Ok(bytes) => bytes == 0,
            Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
        }
    }

    /// Creates a topic and returns the error code.
    pub(crate) fn create(
        &mut self,
        name: &str,
        partitions: i32,
        configs: &[(&str, &str)],
    ) -> ErrorCode {
        let configs = configs
            .iter()
            .map(|&(name, value)| CreatableTopicConfig { name, value: Some(value) })
            .collect();
        let topic = CreatableTopic {
            name,
            num_partitions: partitions,
            replication_factor: -1,
            configs,
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..CreateTopicsRequest::default() };
        let response = self.call(Api::CreateTopics, 7, &request);
        response.read::<CreateTopicsResponse<'_>>().topics[0].error_code
    }
}

/// A batch with one record for each timestamp.
pub(crate) fn batch(timestamps: &[i64]) -> Vec<u8> {
    build(BatchBuilder::new(Compression::None), timestamps)
}

/// Builds a batch from an idempotent producer whose first record has sequence number `sequence`.
pub(crate) fn idempotent(
    (id, epoch): (ProducerId, ProducerEpoch),
    sequence: i32,
    timestamps: &[i64],
) -> Vec<u8> {
    let mut batch = BatchBuilder::new(Compression::None);
    batch.set_producer(id, epoch, sequence);
    build(batch, timestamps)
}

fn build(mut batch: BatchBuilder, timestamps: &[i64]) -> Vec<u8> {
    for timestamp in timestamps {
        batch.append(Some(b"key"), Some(b"value"), &[], *timestamp).unwrap();
    }
    let mut bytes = Vec::new();
    batch.build(&mut bytes).unwrap();
    bytes
}
