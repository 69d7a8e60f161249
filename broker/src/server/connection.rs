//! One client connection: reads request frames and writes responses in request order.
//!
//! Two tasks serve a connection. The *reader* handles frames one at a time. A produce or offset
//! commit is only assigned its offsets there and is then queued while it waits for the disk, so
//! that the next request can start. While a fetch waits for records, the reader watches for a
//! disconnect. The *writer* sends the responses in order, as many per system call as are ready.
//!
//! A connection with too many pending responses is no longer read, so TCP flow control slows the
//! client down.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::hash::Hash;
use std::io;
use std::net::{Shutdown, SocketAddr};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_lite::future::or;
use metadata::record::MemberKey;
use protocol::frame::{self, FrameError};
use runtime::recorder::Span;
use runtime::sync::Notify;
use runtime::{Nanos, Stream, TaskClass};
use security::nodes::AllowedNodes;
use security::stream::Receiver;

use crate::partitions::append::PendingProduce;
use crate::partitions::read::cancellation::CancellationToken;
use crate::partitions::replicate::session::Session;
use crate::server::caller::Caller;
use crate::server::client_quotas::{ClientQuotas, may_connect};
use crate::server::pending::PendingResponse;
use crate::server::sasl_session::{SaslSession, UNAUTHENTICATED_BYTES_MAX};
use crate::server::{kafka, native};
use crate::shard::Shard;
use crate::shard::latency::trace::{ConnectionWait, WaitReason};
use crate::shard::listener::{ListenerState, WireProtocol};
use crate::shard::membership::Challenge;
use crate::shard::metrics::Count;
use receive_buffer::{NextFrame, ReceiveBuffer};
use tracer::{Position, Tracer};

pub(crate) mod counts;
pub(crate) mod handshake;
mod log_limiter;
mod receive_buffer;
pub(crate) mod registry;
mod request_memory;
pub(crate) mod stats;
pub(crate) mod tracer;
mod unacknowledged;
mod writer;

/// How long a connection handles requests that have already arrived before it yields.
const PIPELINE_TIME_MAX: Duration = Duration::from_millis(2);
/// Smaller responses do not count against `response-memory-bytes`. `connection-in-flight-max` and
/// `connections-max` bound their memory.
const UNCOUNTED_RESPONSE_BYTES: usize = 4_096;

/// State shared by a connection's reader and writer tasks.
pub(crate) struct Connection {
    pub(crate) shard: Rc<Shard>,
    pub(crate) peer: SocketAddr,
    /// The client's current identity.
    caller: RefCell<Rc<Caller>>,
    /// Whether the connection uses the native protocol instead of Kafka's.
    is_native: bool,
    /// The client's quota state, if any quotas are configured.
    client_quotas: RefCell<Option<Rc<ClientQuotas>>>,
    /// The SASL state, if the listener requires SASL.
    pub(crate) sasl_session: Option<Rc<SaslSession>>,
    queued: RefCell<VecDeque<QueuedResponse>>,
    queued_bytes: Cell<usize>,
    /// Number of pending responses that are offset commits.
    commits: Cell<usize>,
    /// Number of produce requests with acks=0 that other shards have not appended yet.
    unacknowledged: Cell<usize>,
    /// Notified when a response is queued or sent, or the connection closes.
    changed: Notify,
    /// When the first byte of the oldest unhandled frame was read, or an earlier time.
    pub(super) read_at: Cell<Nanos>,
    reading: Cell<bool>,
    sending: Cell<bool>,
    /// Whether no request other than ApiVersions has been handled yet.
    is_unused: Cell<bool>,
    registration: registry::ConnectionHandle,
    pub(crate) tracer: Tracer,
    /// Cancelled when the client disconnects.
    pub(crate) client: Rc<CancellationToken>,
    /// Whether a native peer has completed the handshake.
    pub(crate) has_handshake: Cell<bool>,
    /// The client id from a native client's hello, which selects its quotas.
    pub(crate) native_client_id: OnceCell<Box<str>>,
    /// The challenge that a peer claiming to be a broker must sign.
    pub(crate) challenge: Cell<Option<Challenge>>,
    /// The cluster key with which the peer has authenticated as a broker, if it has.
    pub(crate) broker_key: Cell<Option<MemberKey>>,
    /// The broker ids that the peer's certificate permits it to claim.
    pub(crate) nodes: AllowedNodes,
    /// When the peer last sent a Kafka request over the native protocol, or else when it connected.
    pub(crate) last_call: Cell<Nanos>,
    /// The replication session, if a follower fetches over this connection.
    session: OnceCell<Rc<Session>>,
}

/// A response that has not been sent, and may not be complete yet.
struct QueuedResponse {
    pending: PendingResponse,
    bytes: usize,
    /// The bytes that count against `response-memory-bytes`.
    counted_bytes: usize,
}

/// The result of handling one request frame.
pub(crate) enum RequestOutcome {
    /// Queue this response.
    Respond(PendingResponse),
    /// The request has no response.
    NoResponse,
    /// A produce with acks=0: it has no response, and a failure closes the connection.
    Unacknowledged(Box<PendingProduce>),
    /// Like [`RequestOutcome::Respond`], then close the connection.
    RespondAndClose(PendingResponse),
    /// Close the connection without a response.
    Close(CloseReason),
}

impl RequestOutcome {
    /// Closes the connection because of a request that cannot be served.
    pub(crate) const fn reject(reason: &'static str) -> Self {
        Self::Close(CloseReason::Request(reason))
    }
}

/// Why the broker stops reading from a connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseReason {
    #[error("the peer has disconnected, or the broker is stopping")]
    Ended,
    #[error("the cause is already logged and counted")]
    Reported,
    #[error(transparent)]
    KafkaFrame(#[from] FrameError),
    #[error(transparent)]
    NativeFrame(#[from] protocol::native::FrameError),
    #[error("{0}")]
    Request(&'static str),
}

/// Serves a connection until the peer disconnects or violates the protocol, or the broker stops.
pub(crate) async fn serve(shard: Rc<Shard>, stream: Stream, listener: Rc<ListenerState>) {
    let requires_authentication = listener.requires_authentication();
    let is_allowed = may_connect(&shard, stream.peer_addr().ip());
    let entered = is_allowed
        .then(|| {
            shard.network.connections.enter(
                &shard,
                &stream,
                &listener.name,
                requires_authentication,
            )
        })
        .flatten();
    let Some(registration) = entered else {
        shard.metrics.add(Count::ConnectionsRejected, 1);
        stream.shutdown(Shutdown::Both);
        return;
    };
    shard.metrics.add(Count::Accepted, 1);
    let stats = Rc::clone(registration.stats());
    stats.listener.get_or_init(|| Rc::clone(&listener));
    let peer = stream.peer_addr();
    let ip = peer.ip().to_canonical();
    let is_own = || stream.local_addr().is_ok_and(|own| own.ip().to_canonical() == ip);
    stats.is_local.set(ip.is_loopback() || is_own());
    let tracer = Tracer::new(stats.id, stream.probe());
    let opened = match requires_authentication {
        false => Ok(handshake::plain(stream)),
        true => Box::pin(handshake::secured(&shard, stream, &listener)).await,
    };
    let handshake::OpenConnection { receiver, sender, principal, nodes } = match opened {
        Ok(open) => open,
        Err(reason) => {
            shard.metrics.add(Count::AuthenticationFailed, 1);
            stats.set_close_reason(&reason.to_string());
            tracing::info!(%peer, listener = listener.name, %reason, "connection closed");
            return;
        }
    };
    let sasl_session = (!listener.mechanisms.is_empty()).then(|| Rc::new(SaslSession::new()));
    match &sasl_session {
        Some(sasl_session) => registration.set_sasl_session(Rc::clone(sasl_session)),
        None => registration.admit_as(&principal),
    }
    let connection = Rc::new(Connection {
        peer,
        sasl_session,
        is_native: listener.wire_protocol == WireProtocol::Native,
        caller: RefCell::new(Rc::new(Caller::new(
            principal,
            (peer, shard.world.now()),
            listener,
            stats,
        ))),
        client_quotas: RefCell::default(),
        queued: RefCell::new(VecDeque::new()),
        queued_bytes: Cell::new(0),
        commits: Cell::new(0),
        unacknowledged: Cell::new(0),
        changed: Notify::new(),
        read_at: Cell::new(Nanos::ZERO),
        reading: Cell::new(true),
        sending: Cell::new(true),
        is_unused: Cell::new(true),
        registration,
        tracer,
        client: Rc::default(),
        has_handshake: Cell::new(false),
        native_client_id: OnceCell::new(),
        challenge: Cell::new(None),
        broker_key: Cell::new(None),
        nodes,
        last_call: Cell::new(shard.world.now()),
        session: OnceCell::new(),
        shard: Rc::clone(&shard),
    });

    shard.world.spawn(TaskClass::Serve, Rc::clone(&connection).write_all(sender));
    connection.read_all(receiver).await;
}

impl Connection {
    async fn read_all(self: Rc<Self>, mut receiver: Receiver) {
        let mut receive_buffer = ReceiveBuffer::new();
        let mut read_at = None;
        let reason = loop {
            let taken = self.take_frames(&mut receive_buffer, &mut receiver, read_at).await;
            if let Err(reason) = taken {
                break reason;
            }
            if !self.sending.get() || self.shard.is_stopping() || self.client.is_cancelled() {
                break CloseReason::Ended;
            }
            let starts_frame = !receive_buffer.has_more();
            let read = receive_buffer.read(&self.shard.world, &mut receiver).await;
            read_at = self.on_read(read);
            let Some(now) = read_at else { break CloseReason::Ended };
            if starts_frame {
                self.read_at.set(now);
            }
        };
        if !matches!(reason, CloseReason::Ended | CloseReason::Reported) {
            let reason = reason.to_string();
            self.shard.metrics.add(Count::BadFrame, 1);
            self.stats().set_close_reason(&reason);
            tracing::info!(peer = %self.peer, reason, "connection closed");
        }
        self.client.cancel();
        self.reading.set(false);
        self.changed.notify_all();
    }

    /// Records the result of a read. Returns the time, or `None` if the connection has ended.
    fn on_read(&self, read: io::Result<usize>) -> Option<Nanos> {
        match read {
            Ok(0) => return None,
            Ok(count) => self.registration.on_received(count),
            Err(error) => {
                self.registration.on_lost(self.peer, &error);
                return None;
            }
        }
        let now = self.shard.world.now();
        self.registration.touch(now);
        self.tracer.on_read(now);
        Some(now)
    }

    /// Handles every complete frame, then reserves buffer space for the rest of the next one.
    /// `read_at` is the time of a read that has just ended, which saves reading the clock again.
    async fn take_frames(
        self: &Rc<Self>,
        receive_buffer: &mut ReceiveBuffer,
        receiver: &mut Receiver,
        mut read_at: Option<Nanos>,
    ) -> Result<(), CloseReason> {
        loop {
            match receive_buffer.take(|bytes| self.frame_bytes(bytes))? {
                NextFrame::Frame(_) if self.stats().is_revoked.get() => {
                    return Err(CloseReason::Reported);
                }
                NextFrame::Frame(frame) => {
                    self.registration.frame_ended();
                    let arrived = read_at.unwrap_or_else(|| self.shard.world.now());
                    self.handle_and_watch(frame, arrived, receive_buffer, receiver).await?;
                    if read_at.take().is_some() {
                        // No byte of the next frame was read before the last byte of this one.
                        self.read_at.update(|earlier| earlier.max(arrived));
                    }
                    self.wait_for_capacity().await;
                    self.throttle().await;
                    if arrived.since(self.shard.world.polled_at()) > PIPELINE_TIME_MAX {
                        self.shard.world.yield_now().await;
                    }
                }
                NextFrame::Part { have, total } => {
                    self.registration.frame_grew(self.shard.world.now(), have, total);
                    self.reserve(receive_buffer, total).await;
                    return Ok(());
                }
                NextFrame::Empty => {
                    self.registration.frame_ended();
                    self.reserve(receive_buffer, 0).await;
                    return Ok(());
                }
            }
        }
    }

    async fn reserve(&self, receive_buffer: &mut ReceiveBuffer, frame_bytes: usize) {
        let memory = (&self.shard.world, request_memory::select(self, frame_bytes));
        let records_at: fn(&[u8]) -> Option<usize> = match self.is_native {
            false => kafka::records_at,
            true => protocol::native::payload_at,
        };
        let waited =
            |span| self.tracer.add_wait(ConnectionWait { span, reason: WaitReason::RequestMemory });
        receive_buffer.reserve(frame_bytes, memory, records_at, waited).await;
    }

    /// Returns the length, including the prefix, of the frame at the start of the buffer.
    fn frame_bytes(&self, buffer: &[u8]) -> Result<Option<usize>, CloseReason> {
        let max_bytes = match &self.sasl_session {
            Some(sasl_session) if sasl_session.is_unauthenticated() => UNAUTHENTICATED_BYTES_MAX,
            _ => self.shard.config.limits.request_max_bytes,
        };
        match self.is_native {
            false => {
                let Some((prefix, _)) = buffer.split_first_chunk() else { return Ok(None) };
                // A raw SASL token has no request header, and GSSAPI also sends an empty one.
                let is_bare =
                    || self.sasl_session.as_ref().is_some_and(|sasl_session| sasl_session.is_raw());
                frame::request_bytes(*prefix, max_bytes as usize)
                    .or_else(|error| match error {
                        FrameError::TooSmall(bytes @ 0..) if is_bare() => {
                            Ok(bytes.unsigned_abs() as usize)
                        }
                        error => Err(error),
                    })
                    .map(|bytes| Some(frame::PREFIX_BYTES + bytes))
                    .map_err(CloseReason::from)
            }
            true => Ok(native::frame_bytes(self, buffer)?),
        }
    }

    /// Handles a frame. While the request waits for records, keeps reading to detect a disconnect.
    async fn handle_and_watch(
        self: &Rc<Self>,
        frame: Bytes,
        arrived: Nanos,
        receive_buffer: &mut ReceiveBuffer,
        receiver: &mut Receiver,
    ) -> Result<(), CloseReason> {
        let shard = &self.shard;
        self.tracer.begin(shard, frame.len(), receive_buffer.has_more(), arrived);
        let mut handling = pin!(self.handle(frame, arrived));
        let mut poll_handling = |context: &mut Context<'_>| {
            self.tracer.poll(shard, Position::Newest, || handling.as_mut().poll(context))
        };
        // Most requests complete on the first poll.
        let handled = poll_fn(|context| Poll::Ready(poll_handling(context))).await;
        self.charge_request_time(shard.view.has_quotas().then_some(arrived));
        if let Poll::Ready(outcome) = handled {
            return self.on_handled(outcome);
        }
        let next_read_at = Cell::new(receive_buffer.has_more().then_some(self.read_at.get()));
        let mut listening = pin!(async {
            while let Some(now) = self.on_read(receive_buffer.read_ahead(receiver).await) {
                next_read_at.update(|earlier| earlier.or(Some(now)));
            }
            self.client.cancel();
            pending::<()>().await;
        });
        // Skip the first poll: the future was just polled, and polling again would make a handler
        // that yielded resume immediately.
        let mut is_woken = false;
        let outcome = poll_fn(|context| {
            let handled = match std::mem::replace(&mut is_woken, true) {
                true if shard.view.has_quotas() => self.charge_poll(|| poll_handling(context)),
                true => poll_handling(context),
                false => Poll::Pending,
            };
            if handled.is_pending() && self.client.has_waiter() {
                let _never_ends = listening.as_mut().poll(context);
            }
            handled
        })
        .await;
        self.read_at.update(|earlier| next_read_at.get().unwrap_or(earlier));
        self.tracer.on_reader_blocked(shard.world.now());
        self.on_handled(outcome)
    }

    /// Charges the request-time quota for the time until the request completed or started waiting.
    fn charge_request_time(&self, began: Option<Nanos>) {
        let Some(began) = began else { return };
        let client_quotas = self.client_quotas.borrow();
        if let Some(client_quotas) =
            client_quotas.as_ref().filter(|client_quotas| client_quotas.is_timed())
        {
            client_quotas.end(began, self.shard.world.now());
        }
    }

    /// Charges the request-time quota for a later poll of a request, and for the work on another
    /// thread whose result that poll takes.
    fn charge_poll<T>(&self, poll: impl FnOnce() -> T) -> T {
        let client_quotas = self.client_quotas.borrow().clone().filter(|it| it.is_timed());
        let Some(client_quotas) = client_quotas else { return poll() };
        let world = &self.shard.world;
        let (began, computed) = (world.now(), world.compute_time());
        client_quotas.begin(began);
        let output = poll();
        client_quotas.end(began, world.now());
        client_quotas.charge_time(world.now(), world.compute_time() - computed);
        output
    }

    /// Charges the request-time quota for work that ran outside this connection's tasks.
    #[inline]
    pub(crate) fn charge_deferred_time(&self, produce: &PendingProduce) {
        if !produce.deferred_time().is_zero()
            && let Some(client_quotas) = &*self.client_quotas.borrow()
        {
            client_quotas.charge_time(self.shard.world.now(), produce.deferred_time());
        }
    }

    async fn handle(self: &Rc<Self>, mut frame: Bytes, arrived: Nanos) -> RequestOutcome {
        let is_first_use =
            self.is_unused.get() && (self.is_native || !kafka::is_api_versions(&frame));
        let handled = match self.is_native {
            false => {
                frame.advance(frame::PREFIX_BYTES);
                kafka::handle(self, frame, arrived).await
            }
            true => native::handle(self, frame, arrived).await,
        };
        self.shard.metrics.add(Count::Requests, 1);
        self.stats().on_request();
        if is_first_use && !matches!(handled, RequestOutcome::Close(_)) {
            self.is_unused.set(false);
        }
        handled
    }

    fn on_handled(self: &Rc<Self>, outcome: RequestOutcome) -> Result<(), CloseReason> {
        match outcome {
            RequestOutcome::Respond(pending) => self.queue_response(pending),
            RequestOutcome::NoResponse => _ = self.tracer.take_newest(),
            RequestOutcome::Unacknowledged(produce) => {
                return self.track_unacknowledged(produce, self.tracer.take_newest());
            }
            RequestOutcome::RespondAndClose(pending) => {
                self.queue_response(pending);
                return Err(CloseReason::Reported);
            }
            RequestOutcome::Close(reason) => return Err(reason),
        }
        Ok(())
    }

    /// Whether to log a line about `key`: true once per `interval` in the whole broker.
    pub(crate) fn may_log(&self, key: impl Hash, interval: Duration) -> bool {
        self.shard.network.connections.may_log(key, self.shard.world.now(), interval)
    }

    /// Whether the peer has authenticated as a broker.
    pub(crate) fn is_broker(&self) -> bool {
        self.broker_key.get().is_some()
    }

    pub(crate) fn stats(&self) -> &Rc<stats::ConnectionStats> {
        self.registration.stats()
    }

    fn queue_response(&self, pending: PendingResponse) {
        let (bytes, mut counted_bytes) = (pending.bytes(), 0);
        match &pending {
            PendingResponse::Ready(response) => {
                if response.head_bytes() > UNCOUNTED_RESPONSE_BYTES && !self.is_broker() {
                    counted_bytes = response.head_bytes();
                    self.registration.add_unsent(counted_bytes);
                }
                self.tracer.on_complete(&self.shard, Position::Newest);
            }
            PendingResponse::Deferred(_) => self.commits.set(self.commits.get() + 1),
            PendingResponse::Append { .. } => {}
        }
        self.queued_bytes.set(self.queued_bytes.get() + bytes);
        self.queued.borrow_mut().push_back(QueuedResponse { pending, bytes, counted_bytes });
        self.changed.notify_all();
    }

    /// Waits while the connection has too many pending responses.
    async fn wait_for_capacity(&self) {
        let limits = &self.shard.config.limits;
        while self.sending.get()
            && (self.queued.borrow().len() + self.unacknowledged.get()
                >= limits.connection_in_flight_max
                || self.queued_bytes.get() >= limits.connection_pending_bytes)
        {
            self.wait(WaitReason::PendingResponses, self.changed.notified()).await;
        }
    }

    /// Awaits `event`, and records that the reader did not read meanwhile.
    async fn wait(&self, reason: WaitReason, event: impl Future<Output = ()>) {
        let since = self.shard.world.now();
        event.await;
        self.tracer
            .add_wait(ConnectionWait { span: Span::new(since, self.shard.world.now()), reason });
    }

    /// Returns the quota state for `client_id` on this connection, or `None` if no quotas are
    /// configured.
    pub(crate) fn client_quotas(&self, client_id: &str) -> Option<Rc<ClientQuotas>> {
        if !self.shard.view.has_quotas() {
            return None;
        }
        let caller = self.caller();
        let principal = &caller.principal;
        let known = self.client_quotas.borrow().clone();
        let known = known.filter(|known| known.is_current_for(&self.shard, principal, client_id));
        let client_quotas =
            known.unwrap_or_else(|| Rc::new(ClientQuotas::open(&self.shard, principal, client_id)));
        self.client_quotas.replace(Some(Rc::clone(&client_quotas)));
        Some(client_quotas)
    }

    /// [`Self::client_quotas`] for a native client.
    pub(crate) fn native_client_quotas(&self) -> Option<Rc<ClientQuotas>> {
        self.client_quotas(self.native_client_id.get().map_or("", |id| id))
    }

    /// Mutes the connection for the client's throttle time (KIP-219).
    async fn throttle(&self) {
        if !self.shard.view.has_quotas() {
            return;
        }
        let client_quotas = self.client_quotas.borrow().clone();
        let Some((wait, reason)) = client_quotas.and_then(|it| it.take_throttle()) else { return };
        self.shard.metrics.add(Count::Throttled, 1);
        let gone = async {
            while self.sending.get() && !self.shard.is_stopping() {
                self.changed.notified().await;
            }
        };
        // Cap the wait at the idle timeout, after which the connection would be closed anyway.
        let wait = wait.min(self.shard.config.limits.idle());
        self.stats().on_throttled(self.shard.world.now(), wait);
        let muted = or(self.shard.world.sleep(wait), or(gone, self.shard.until_stopping()));
        self.wait(reason, muted).await;
    }

    /// The identity under which the next request runs.
    pub(crate) fn caller(&self) -> Rc<Caller> {
        Rc::clone(&self.caller.borrow())
    }

    /// Sets the authenticated identity for all further requests.
    pub(crate) fn admit(&self, caller: Caller) {
        self.registration.admit_as(&caller.principal);
        self.caller.replace(Rc::new(caller));
    }

    /// Returns the replication session of this connection, creating it on first use.
    pub(crate) fn session(&self) -> Rc<Session> {
        Rc::clone(self.session.get_or_init(|| Session::new(&self.shard)))
    }

    /// Waits until every offset commit on this connection has been responded to.
    pub(crate) async fn wait_for_commits(&self) {
        while self.sending.get() && self.commits.get() > 0 {
            let _timer = self.shard.time_wait(WaitReason::PendingResponses);
            self.changed.notified().await;
        }
    }
}
