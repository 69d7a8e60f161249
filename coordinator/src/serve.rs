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
use protocol::native::error_response::ErrorResponse;
use protocol::native::{
    Encoder, FRAME_BYTES_MAX, Frame, FrameError, Kind, VERSION, frame_size, handshake,
};
use protocol::{ErrorCode, Offset, formats};
use runtime::sync::{Gate, Queue, Semaphore};
use runtime::{Listener, Stream, TaskClass, World};
use security::nodes::{AllowedNodes, Node};
use security::preauth::PreAuthLimiter;
use security::stream::{Receiver, Sender};
use security::tls;

use crate::consensus::Message;
use crate::controller::{Controller, ControllerError};
use crate::links::LocalIdentity;

/// Maximum number of concurrent requests per connection.
const IN_FLIGHT_MAX: u64 = 64;
/// Maximum number of queued responses per connection.
const RESPONSES_MAX: usize = 128;
/// Maximum frame size before the handshake.
const HANDSHAKE_BYTES_MAX: usize = 64 << 10;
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
    pub(crate) me: Rc<LocalIdentity>,
    /// Closing this gate ends all connections.
    gate: Gate,
    /// `None` until the coordinator has joined a cluster.
    pub(crate) controller: RefCell<Option<Rc<Controller>>>,
    connections: Cell<usize>,
    connections_max: usize,
    large: Semaphore,
    /// Serializes the CPU-heavy steps of TLS handshakes.
    handshakes: Semaphore,
    /// Limits the connections that have not completed the TLS handshake.
    unauthenticated: PreAuthLimiter,
    next_connection: Cell<u64>,
    /// The most recent metadata snapshot encoded for brokers.
    snapshot: RefCell<Option<EncodedSnapshot>>,
    /// The most recent snapshot file read for another coordinator, with its index.
    file: RefCell<Option<(u64, Bytes)>>,
}

/// A metadata snapshot encoded as batches for brokers.
#[derive(Clone)]
struct EncodedSnapshot {
    version: Offset,
    batches: Rc<Vec<Bytes>>,
}

/// A response frame: its head and its payload.
struct Response {
    head: Bytes,
    payload: Vec<Bytes>,
}

/// An error that is sent instead of a response.
enum RequestError {
    /// The request is malformed.
    Frame(FrameError),
    /// The request is rejected with an error code and a message.
    Rejected(ErrorCode, String),
}

impl From<FrameError> for RequestError {
    fn from(error: FrameError) -> Self {
        Self::Frame(error)
    }
}

impl Server {
    pub(crate) fn new(
        world: &World,
        me: &Rc<LocalIdentity>,
        gate: &Gate,
        connections_max: usize,
    ) -> Rc<Self> {
        Rc::new(Self {
            world: world.clone(),
            me: Rc::clone(me),
            gate: gate.clone(),
            controller: RefCell::default(),
            connections: Cell::new(0),
            connections_max,
            large: Semaphore::new(LARGE_BYTES_MAX),
            handshakes: Semaphore::new(1),
            unauthenticated: PreAuthLimiter::new(connections_max.div_ceil(4)),
            next_connection: Cell::new(1),
            snapshot: RefCell::default(),
            file: RefCell::default(),
        })
    }

    /// Accepts connections until the listener is closed.
    pub(crate) async fn accept_all(self: Rc<Self>, listener: Rc<Listener>) {
        loop {
            match listener.accept().await {
                Ok(stream) if self.connections.get() < self.connections_max => {
                    let server = Rc::clone(&self);
                    self.connections.set(self.connections.get() + 1);
                    self.world.spawn(TaskClass::Serve, async move {
                        if let Ok(_pass) = server.gate.enter() {
                            server.serve(stream).await;
                        }
                        server.connections.set(server.connections.get() - 1);
                    });
                }
                Ok(_) => tracing::warn!("connection limit reached; closing the new connection"),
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
    async fn open(&self, stream: Stream) -> Option<(Receiver, Sender, AllowedNodes)> {
        let Some(members) = &self.me.members else {
            let (receiver, sender) = stream.split();
            return Some((
                Receiver::Plain(receiver),
                Sender::Plain(sender),
                AllowedNodes::default(),
            ));
        };
        let peer = stream.peer_addr();
        let _slot = self.unauthenticated.register(&stream);
        let turns = [&self.handshakes];
        let opening = tls::accept(&self.world, stream, &members.identity, &turns);
        let reason = match self.world.timeout(HANDSHAKE_MAX, Box::pin(opening)).await {
            Ok(Ok(open)) => {
                let nodes = AllowedNodes::of(open.certificate.as_ref());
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
        let responses = Rc::new(Queue::new(RESPONSES_MAX));
        let queue = Rc::clone(&responses);
        self.world.spawn(TaskClass::Serve, async move {
            while let Some(Response { head, payload }) = queue.pop().await {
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
            Connection { server: Rc::clone(self), number, responses, nodes: Rc::new(nodes) };
        or(self.gate.closing(), connection.read_all(receiver)).await;
        connection.responses.close();
        if let Some(controller) = &*self.controller.borrow() {
            controller.disconnected(number);
        }
    }

    fn controller(&self) -> Result<Rc<Controller>, RequestError> {
        self.controller
            .borrow()
            .clone()
            .ok_or_else(|| RequestError::Rejected(ErrorCode::NotController, String::new()))
    }

    /// The cluster's format level according to this coordinator's metadata.
    fn formats(&self) -> i16 {
        let controller = self.controller.borrow();
        controller.as_ref().map_or(formats::FIRST, |it| it.node.state.borrow().image.formats())
    }

    /// A `NOT_CONTROLLER` error that carries the controller's address, if known.
    fn not_controller(&self) -> RequestError {
        let controller = self.controller.borrow();
        let address = controller.as_ref().and_then(|it| it.node.controller_address());
        let address = address.filter(|address| *address != self.me.address);
        RequestError::Rejected(ErrorCode::NotController, address.unwrap_or_default())
    }

    fn to_request_error(&self, why: ControllerError) -> RequestError {
        match why {
            ControllerError::NotController => self.not_controller(),
            ControllerError::StaleEpoch => RequestError::Rejected(
                ErrorCode::StaleBrokerEpoch,
                "the registration is no longer valid: register again".to_owned(),
            ),
            ControllerError::TooLarge(why) => {
                RequestError::Rejected(ErrorCode::PolicyViolation, why.to_owned())
            }
            ControllerError::NeedsFormats(level) => RequestError::Rejected(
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
    responses: Rc<Queue<Response>>,
    /// The node identities that the peer's certificate allows it to claim.
    nodes: Rc<AllowedNodes>,
}

impl Connection {
    async fn read_all(&self, mut receiver: Receiver) {
        let (mut buffer, mut peer_formats) = (BytesMut::with_capacity(READ_BYTES), None);
        let in_flight = Semaphore::new(IN_FLIGHT_MAX);
        loop {
            let most = if peer_formats.is_some() { FRAME_BYTES_MAX } else { HANDSHAKE_BYTES_MAX };
            let taken = match self.next_frame(&mut receiver, &mut buffer, most).await {
                Ok(Some(bytes)) => self.handle_frame(&bytes, &mut peer_formats, &in_flight).await,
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
            let mut permit = None;
            loop {
                let size = frame_size(buffer, most)?;
                if let Some(size) = size.filter(|size| buffer.len() >= *size) {
                    return Ok(Some(buffer.split_to(size).freeze()));
                }
                let missing = size.map_or(READ_BYTES, |size| size - buffer.len());
                if missing > HANDSHAKE_BYTES_MAX && permit.is_none() {
                    permit = Some(self.server.large.acquire(missing as u64).await);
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
    /// After the handshake, `peer_formats` holds the highest format level that the peer supports.
    async fn handle_frame(
        &self,
        bytes: &Bytes,
        peer_formats: &mut Option<i16>,
        in_flight: &Semaphore,
    ) -> Result<(), FrameError> {
        let frame = match Frame::parse(bytes) {
            Ok(frame) => frame,
            Err(error @ FrameError::UnknownKind { correlation, .. }) => {
                self.respond(correlation, Err(error.into())).await;
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        if frame.kind() == Kind::Raft && peer_formats.is_some() {
            let message = Message::read(&frame)?;
            if let (Some(message), Some(controller)) = (message, &*self.server.controller.borrow())
            {
                let state = controller.node.state.borrow();
                let checked = match state.members.known.get(&message.from()) {
                    Some(member) => self.nodes.check(Node::Coordinator(member.id)),
                    None => self.nodes.check_coordinator(),
                };
                drop(state);
                match checked.map_err(identity_mismatch) {
                    Ok(()) => controller.node.receive(message),
                    // Raft messages get no response, so close the connection instead.
                    Err(_error) => self.responses.close(),
                }
            }
            return Ok(());
        }
        let correlation = frame.correlation();
        if frame.kind() == Kind::Hello && peer_formats.is_none() {
            let outcome = self.handshake(&frame).map(|(response, known)| {
                *peer_formats = Some(known);
                response
            });
            self.respond(correlation, outcome).await;
            return Ok(());
        }
        let Some(formats_known) = *peer_formats else {
            let message = "the first frame must be a handshake".to_owned();
            let error = RequestError::Rejected(ErrorCode::InvalidRequest, message);
            self.respond(correlation, Err(error)).await;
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
            connection.respond(correlation, outcome).await;
            drop(permit);
        });
        Ok(())
    }

    async fn respond(&self, correlation: u64, outcome: Result<Response, RequestError>) {
        let response = outcome.unwrap_or_else(|fault| {
            let (code, message) = match fault {
                RequestError::Frame(error) => (error.code(), error.to_string()),
                RequestError::Rejected(code, message) => (code, message),
            };
            let error = ErrorResponse { code, message: &message };
            let mut encoder = Encoder::new();
            let head = error.encode(correlation, &mut encoder);
            let head = Bytes::copy_from_slice(head.expect("an error response fits in a frame"));
            Response { head, payload: Vec::new() }
        });
        // The connection may already be closed.
        drop(self.responses.push(response).await);
    }

    /// Handles the handshake. Also returns the highest format level that the peer supports.
    fn handshake(&self, frame: &Frame<'_>) -> Result<(Response, i16), RequestError> {
        let request = handshake::HandshakeRequest::read(frame)?;
        let Some(version) = request.common_version(VERSION, VERSION) else {
            let message = format!("this coordinator supports only protocol version {VERSION}");
            return Err(RequestError::Rejected(ErrorCode::UnsupportedVersion, message));
        };
        let cluster_id = self.server.me.cluster_id.borrow();
        if request.cluster_id.is_some_and(|id| !cluster_id.is_empty() && id != *cluster_id) {
            let message = format!("this is cluster {cluster_id}");
            return Err(RequestError::Rejected(ErrorCode::InconsistentClusterId, message));
        }
        let response = handshake::HandshakeResponse {
            version,
            cluster_id: &cluster_id,
            broker_id: self.server.me.broker_id.unwrap_or(-1),
            lane: 0,
            lanes: 1,
            frame_bytes_max: FRAME_BYTES_MAX as u32,
            software_name: "corelog",
            software_version: env!("CARGO_PKG_VERSION"),
            formats_known: formats::NEWEST.unsigned_abs(),
            formats: self.server.formats().unsigned_abs(),
        };
        let response = plain(|encoder| response.encode(frame.correlation(), encoder))?;
        Ok((response, formats::peer_max_level(request.formats_known)))
    }

    async fn serve(&self, frame: &Frame<'_>, formats_known: i16) -> Result<Response, RequestError> {
        if let Some(why) = formats::too_new(self.server.formats(), formats_known) {
            let message = format!("the cluster's {why}");
            return Err(RequestError::Rejected(ErrorCode::UnsupportedVersion, message));
        }
        match frame.kind() {
            Kind::Heartbeat => self.heartbeat(frame, formats_known),
            Kind::Follow => self.follow(frame).await,
            Kind::Decide => self.decide(frame).await,
            Kind::SnapshotPiece => self.snapshot_piece(frame).await,
            Kind::Identify => self.identify(frame),
            Kind::Quorum => self.quorum(frame),
            Kind::Hello | Kind::Raft | Kind::Error => Err(RequestError::Rejected(
                ErrorCode::InvalidRequest,
                "unexpected frame".to_owned(),
            )),
            Kind::Metadata
            | Kind::Produce
            | Kind::Fetch
            | Kind::ListOffsets
            | Kind::InitProducer
            | Kind::ReplicaFetch
            | Kind::KafkaCall => Err(RequestError::Rejected(
                ErrorCode::MismatchedEndpointType,
                "this is a coordinator: send this request to a broker".to_owned(),
            )),
        }
    }
}

/// The error for a peer that claims a node identity not covered by its certificate.
fn identity_mismatch(reason: String) -> RequestError {
    tracing::warn!(
        reason,
        "request rejected: the claimed node ID does not match the peer's certificate"
    );
    RequestError::Rejected(ErrorCode::ClusterAuthorizationFailed, reason)
}

/// The error for a request with invalid field values.
fn invalid_request(what: &str) -> RequestError {
    RequestError::Rejected(ErrorCode::InvalidRequest, what.to_owned())
}

fn head(
    encode: impl for<'e> FnOnce(&'e mut Encoder) -> Result<&'e [u8], FrameError>,
) -> Result<Bytes, RequestError> {
    Ok(Bytes::copy_from_slice(encode(&mut Encoder::new())?))
}

/// Encodes a response without a payload.
fn plain(
    encode: impl for<'e> FnOnce(&'e mut Encoder) -> Result<&'e [u8], FrameError>,
) -> Result<Response, RequestError> {
    Ok(Response { head: head(encode)?, payload: Vec::new() })
}
