//! The coordinator's server: accepts connections and handles requests, whose responses may be sent
//! in any order.

mod brokers;
mod members;

use std::cell::{Cell, RefCell};
use std::io::{self, IoSlice};
use std::rc::Rc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_lite::future::or;
use protocol::native::refusal::Refusal;
use protocol::native::{
    Encoder, FRAME_BYTES_MAX, Frame, FrameError, Kind, VERSION, frame_size, hello,
};
use protocol::{ErrorCode, Offset, formats};
use runtime::sync::{Gate, Queue, Semaphore};
use runtime::{Listener, Stream, TaskClass, World};
use security::lobby::Lobby;
use security::nodes::{Node, Nodes};
use security::stream::{Receiver, Sender};
use security::tls;

use crate::consensus::Message;
use crate::controller::{Controller, NoAnswer};
use crate::links::Me;

/// Maximum number of concurrent requests per connection.
const IN_FLIGHT_MAX: u64 = 64;
/// Maximum number of queued responses per connection.
const ANSWERS_MAX: usize = 128;
/// Maximum frame size before the handshake.
const GREETING_BYTES_MAX: usize = 64 << 10;
const CONNECTIONS_MAX: usize = 4_096;
/// Memory budget, shared by all connections, for requests larger than `HANDSHAKE_BYTES_MAX`.
const LARGE_BYTES_MAX: u64 = 256 << 20;
/// Timeout for receiving the rest of a frame once it has started.
const ARRIVAL_MAX: Duration = Duration::from_secs(30);
/// Timeout for the mutual TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
const READ_BYTES: usize = 64 << 10;

/// State shared by all connections.
pub(crate) struct Server {
    pub(crate) world: World,
    pub(crate) me: Rc<Me>,
    /// Closing this gate ends all connections.
    gate: Gate,
    /// `None` until the coordinator has joined a cluster.
    pub(crate) controller: RefCell<Option<Rc<Controller>>>,
    connections: Cell<usize>,
    large: Semaphore,
    /// Serializes the CPU-heavy steps of TLS handshakes.
    handshakes: Semaphore,
    /// Limits the connections that have not completed the TLS handshake.
    strangers: Lobby,
    next_connection: Cell<u64>,
    /// The most recent metadata snapshot encoded for brokers.
    snapshot: RefCell<Option<Cut>>,
    /// The most recent snapshot file read for another coordinator, with its index.
    file: RefCell<Option<(u64, Bytes)>>,
}

/// A metadata snapshot encoded as batches for brokers.
#[derive(Clone)]
struct Cut {
    version: Offset,
    batches: Rc<Vec<Bytes>>,
}

/// A response frame: its head and its payload.
struct Answer {
    head: Bytes,
    payload: Vec<Bytes>,
}

/// An error that is sent instead of a response.
enum Fault {
    /// The request is malformed.
    Frame(FrameError),
    /// The request is rejected with an error code and a message.
    Refused(ErrorCode, String),
}

impl From<FrameError> for Fault {
    fn from(error: FrameError) -> Self {
        Self::Frame(error)
    }
}

impl Server {
    pub(crate) fn new(world: &World, me: &Rc<Me>, gate: &Gate) -> Rc<Self> {
        Rc::new(Self {
            world: world.clone(),
            me: Rc::clone(me),
            gate: gate.clone(),
            controller: RefCell::default(),
            connections: Cell::new(0),
            large: Semaphore::new(LARGE_BYTES_MAX),
            handshakes: Semaphore::new(1),
            strangers: Lobby::new(CONNECTIONS_MAX / 4),
            next_connection: Cell::new(1),
            snapshot: RefCell::default(),
            file: RefCell::default(),
        })
    }

    /// Accepts connections until the listener is closed.
    pub(crate) async fn accept_all(self: Rc<Self>, listener: Rc<Listener>) {
        loop {
            match listener.accept().await {
                Ok(stream) if self.connections.get() < CONNECTIONS_MAX => {
                    let server = Rc::clone(&self);
                    self.connections.set(self.connections.get() + 1);
                    self.world.spawn(TaskClass::Serve, async move {
                        if let Ok(_pass) = server.gate.enter() {
                            server.serve(stream).await;
                        }
                        server.connections.set(server.connections.get() - 1);
                    });
                }
                Ok(_) => tracing::warn!("connection limit reached; closed"),
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => return,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    self.world.sleep(Duration::from_millis(10)).await;
                }
            }
        }
    }

    /// Performs the TLS handshake, if configured. Returns the connection's halves and the node
    /// identities that the peer may claim, or `None` if the peer fails to authenticate as a cluster
    /// node.
    async fn open(&self, stream: Stream) -> Option<(Receiver, Sender, Nodes)> {
        let Some(members) = &self.me.members else {
            let (receiver, sender) = stream.split();
            return Some((Receiver::Plain(receiver), Sender::Plain(sender), Nodes::default()));
        };
        let peer = stream.peer_addr();
        let _stranger = self.strangers.enter(&stream);
        let opening = tls::accept(&self.world, stream, &members.identity, &self.handshakes);
        let reason = match self.world.timeout(HANDSHAKE_MAX, Box::pin(opening)).await {
            Ok(Ok(open)) => {
                let nodes = Nodes::of(open.certificate.as_ref());
                let (receiver, sender) = (Box::new(open.receiver), Box::new(open.sender));
                return Some((Receiver::Tls(receiver), Sender::Tls(sender), nodes));
            }
            Ok(Err(error)) => error.to_string(),
            Err(_elapsed) => "the TLS handshake timed out".to_owned(),
        };
        tracing::info!(%peer, reason, "connection closed: not a member of the cluster");
        None
    }

    async fn serve(self: &Rc<Self>, stream: Stream) {
        let Some((receiver, mut sender, nodes)) = self.open(stream).await else { return };
        let number = self.next_connection.replace(self.next_connection.get() + 1);
        let answers = Rc::new(Queue::new(ANSWERS_MAX));
        let queue = Rc::clone(&answers);
        self.world.spawn(TaskClass::Serve, async move {
            while let Some(Answer { head, payload }) = queue.pop().await {
                let mut slices = vec![IoSlice::new(&head)];
                slices.extend(payload.iter().map(|part| IoSlice::new(part)));
                if sender.send(&mut slices).await.is_err() {
                    break;
                }
            }
            queue.close();
            sender.end().await;
        });
        let connection =
            Connection { server: Rc::clone(self), number, answers, nodes: Rc::new(nodes) };
        or(self.gate.closing(), connection.read_all(receiver)).await;
        connection.answers.close();
        if let Some(controller) = &*self.controller.borrow() {
            controller.disconnected(number);
        }
    }

    fn controller(&self) -> Result<Rc<Controller>, Fault> {
        self.controller
            .borrow()
            .clone()
            .ok_or_else(|| Fault::Refused(ErrorCode::NotController, String::new()))
    }

    /// The cluster's format level according to this coordinator's metadata.
    fn formats(&self) -> i16 {
        let controller = self.controller.borrow();
        controller.as_ref().map_or(formats::FIRST, |it| it.node.state.borrow().image.formats())
    }

    /// A `NOT_CONTROLLER` error that carries the controller's address, if known.
    fn elsewhere(&self) -> Fault {
        let controller = self.controller.borrow();
        let address = controller.as_ref().and_then(|it| it.node.controller_address());
        let address = address.filter(|address| *address != self.me.address);
        Fault::Refused(ErrorCode::NotController, address.unwrap_or_default())
    }

    fn refusal(&self, why: NoAnswer) -> Fault {
        match why {
            NoAnswer::NotController => self.elsewhere(),
            NoAnswer::StaleEpoch => Fault::Refused(
                ErrorCode::StaleBrokerEpoch,
                "the registration is no longer valid: register again".to_owned(),
            ),
            NoAnswer::NeedsFormats(level) => Fault::Refused(
                ErrorCode::UnsupportedVersion,
                format!(
                    "this requires format level {level}: enable it with 'corelog cluster finalize'"
                ),
            ),
        }
    }
}

/// An inbound connection.
#[derive(Clone)]
struct Connection {
    server: Rc<Server>,
    number: u64,
    answers: Rc<Queue<Answer>>,
    /// The node identities that the peer's certificate allows it to claim.
    nodes: Rc<Nodes>,
}

impl Connection {
    async fn read_all(&self, mut receiver: Receiver) {
        let (mut buffer, mut greeted) = (BytesMut::with_capacity(READ_BYTES), None);
        let in_flight = Semaphore::new(IN_FLIGHT_MAX);
        loop {
            let most = if greeted.is_some() { FRAME_BYTES_MAX } else { GREETING_BYTES_MAX };
            let taken = match self.next_frame(&mut receiver, &mut buffer, most).await {
                Ok(Some(bytes)) => self.take(&bytes, &mut greeted, &in_flight).await,
                Ok(None) => return,
                Err(error) => Err(error),
            };
            if let Err(error) = taken {
                return tracing::info!(%error, "connection closed: malformed frame");
            }
        }
    }

    /// Reads the next complete frame. Returns `None` if the connection closes or the frame times
    /// out.
    async fn next_frame(
        &self,
        receiver: &mut Receiver,
        buffer: &mut BytesMut,
        most: usize,
    ) -> Result<Option<Bytes>, FrameError> {
        // An idle connection has no timeout.
        while buffer.is_empty() {
            buffer.reserve(READ_BYTES);
            if !matches!(receiver.read_buf(buffer).await, Ok(1..)) {
                return Ok(None);
            }
        }
        let arriving = async {
            let mut room = None;
            loop {
                let size = frame_size(buffer, most)?;
                if let Some(size) = size.filter(|size| buffer.len() >= *size) {
                    return Ok(Some(buffer.split_to(size).freeze()));
                }
                let missing = size.map_or(READ_BYTES, |size| size - buffer.len());
                if missing > GREETING_BYTES_MAX && room.is_none() {
                    room = Some(self.server.large.acquire(missing as u64).await);
                }
                buffer.reserve(missing.max(READ_BYTES));
                if !matches!(receiver.read_buf(buffer).await, Ok(1..)) {
                    return Ok(None);
                }
            }
        };
        self.server.world.timeout(ARRIVAL_MAX, arriving).await.unwrap_or(Ok(None))
    }

    /// Handles one frame: Raft messages and the handshake inline, other requests concurrently.
    /// After the handshake, `greeted` holds the highest format level that the peer supports.
    async fn take(
        &self,
        bytes: &Bytes,
        greeted: &mut Option<i16>,
        in_flight: &Semaphore,
    ) -> Result<(), FrameError> {
        let frame = match Frame::parse(bytes) {
            Ok(frame) => frame,
            Err(error @ FrameError::UnknownKind { correlation, .. }) => {
                self.answer(correlation, Err(error.into())).await;
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        if frame.kind() == Kind::Raft && greeted.is_some() {
            let message = Message::read(&frame)?;
            if let (Some(message), Some(controller)) = (message, &*self.server.controller.borrow())
            {
                let state = controller.node.state.borrow();
                let checked = match state.members.known.get(&message.from()) {
                    Some(member) => self.nodes.check(Node::Coordinator(member.id)),
                    None => self.nodes.check_coordinator(),
                };
                drop(state);
                match checked.map_err(impostor) {
                    Ok(()) => controller.node.receive(message),
                    // Raft messages get no response, so close the connection instead.
                    Err(_told) => self.answers.close(),
                }
            }
            return Ok(());
        }
        let correlation = frame.correlation();
        if frame.kind() == Kind::Hello && greeted.is_none() {
            let outcome = self.hello(&frame).map(|(answer, known)| {
                *greeted = Some(known);
                answer
            });
            self.answer(correlation, outcome).await;
            return Ok(());
        }
        let Some(formats_known) = *greeted else {
            let message = "the first frame must be a handshake".to_owned();
            let refused = Fault::Refused(ErrorCode::InvalidRequest, message);
            self.answer(correlation, Err(refused)).await;
            return Ok(());
        };
        let permit = in_flight.acquire(1).await;
        let connection = self.clone();
        let bytes = bytes.clone();
        self.server.world.spawn(TaskClass::Serve, async move {
            let outcome = match Frame::parse(&bytes) {
                Ok(frame) => connection.serve(&frame, formats_known).await,
                Err(error) => Err(error.into()),
            };
            connection.answer(correlation, outcome).await;
            drop(permit);
        });
        Ok(())
    }

    async fn answer(&self, correlation: u64, outcome: Result<Answer, Fault>) {
        let answer = outcome.unwrap_or_else(|fault| {
            let (code, message) = match fault {
                Fault::Frame(error) => (error.code(), error.to_string()),
                Fault::Refused(code, message) => (code, message),
            };
            let refusal = Refusal { code, message: &message };
            let mut encoder = Encoder::new();
            let head = refusal.encode(correlation, &mut encoder);
            let head = Bytes::copy_from_slice(head.expect("an error response fits in a frame"));
            Answer { head, payload: Vec::new() }
        });
        // The connection may already be closed.
        drop(self.answers.push(answer).await);
    }

    /// Handles the handshake. Also returns the highest format level that the peer supports.
    fn hello(&self, frame: &Frame<'_>) -> Result<(Answer, i16), Fault> {
        let hello = hello::Request::read(frame)?;
        let Some(version) = hello.common_version(VERSION, VERSION) else {
            let message = format!("this coordinator supports only protocol version {VERSION}");
            return Err(Fault::Refused(ErrorCode::UnsupportedVersion, message));
        };
        let cluster_id = self.server.me.cluster_id.borrow();
        if hello.cluster_id.is_some_and(|id| !cluster_id.is_empty() && id != *cluster_id) {
            let message = format!("this is cluster {cluster_id}");
            return Err(Fault::Refused(ErrorCode::InconsistentClusterId, message));
        }
        let answer = hello::Answer {
            version,
            cluster_id: &cluster_id,
            broker_id: -1,
            lane: 0,
            lanes: 1,
            frame_bytes_max: FRAME_BYTES_MAX as u32,
            software_name: "corelog",
            software_version: env!("CARGO_PKG_VERSION"),
            formats_known: formats::NEWEST.unsigned_abs(),
            formats: self.server.formats().unsigned_abs(),
        };
        let answer = plain(|encoder| answer.encode(frame.correlation(), encoder))?;
        Ok((answer, formats::known_by(hello.formats_known)))
    }

    async fn serve(&self, frame: &Frame<'_>, formats_known: i16) -> Result<Answer, Fault> {
        if let Some(why) = formats::too_new(self.server.formats(), formats_known) {
            let message = format!("the cluster's {why}");
            return Err(Fault::Refused(ErrorCode::UnsupportedVersion, message));
        }
        match frame.kind() {
            Kind::Heartbeat => self.heartbeat(frame, formats_known),
            Kind::Follow => self.follow(frame).await,
            Kind::Decide => self.decide(frame).await,
            Kind::SnapshotPiece => self.snapshot_piece(frame).await,
            Kind::Greet => self.greet(frame),
            Kind::Quorum => self.quorum(frame),
            Kind::Hello | Kind::Raft | Kind::Error => {
                Err(Fault::Refused(ErrorCode::InvalidRequest, "unexpected frame".to_owned()))
            }
            Kind::Metadata
            | Kind::Produce
            | Kind::Fetch
            | Kind::ListOffsets
            | Kind::InitProducer
            | Kind::DeleteRecords
            | Kind::CreateTopics
            | Kind::DeleteTopics
            | Kind::CreatePartitions
            | Kind::DescribeConfigs
            | Kind::AlterConfigs
            | Kind::ReplicaFetch
            | Kind::KafkaCall => Err(Fault::Refused(
                ErrorCode::MismatchedEndpointType,
                "this is a coordinator: send this request to a broker".to_owned(),
            )),
        }
    }
}

/// The error for a peer that claims a node identity not covered by its certificate.
fn impostor(reason: String) -> Fault {
    tracing::warn!(reason, "request rejected: the claimed node ID does not match the peer's certificate");
    Fault::Refused(ErrorCode::ClusterAuthorizationFailed, reason)
}

/// The error for a request with invalid field values.
fn wrong(what: &str) -> Fault {
    Fault::Refused(ErrorCode::InvalidRequest, what.to_owned())
}

fn head(
    encode: impl for<'e> FnOnce(&'e mut Encoder) -> Result<&'e [u8], FrameError>,
) -> Result<Bytes, Fault> {
    Ok(Bytes::copy_from_slice(encode(&mut Encoder::new())?))
}

/// Encodes a response without a payload.
fn plain(
    encode: impl for<'e> FnOnce(&'e mut Encoder) -> Result<&'e [u8], FrameError>,
) -> Result<Answer, Fault> {
    Ok(Answer { head: head(encode)?, payload: Vec::new() })
}
