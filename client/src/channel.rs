//! A pipelined connection to a broker: requests are sent in call order, and responses are matched
//! by correlation id.

mod framing;
mod receive_buffer;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::IoSlice;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use protocol::kafka::Api;
use runtime::sync::{Notify, OneshotReceiver, OneshotSender, Permit, Semaphore, oneshot};
use runtime::{Nanos, Stream, TaskClass, World};
use security::stream::{Receiver, Sender};
use security::tls::{self, Certificate};

pub(crate) use self::framing::Framing;
use self::receive_buffer::ReceiveBuffer;
use crate::config::ClusterConfig;
use crate::error::ChannelError;

/// Maximum number of slices in one vectored write; the kernel's limit is 1024.
const SLICES_MAX: usize = 256;
/// How many bytes of responses wake the reader after [`Channel::read_in_batches`].
const READ_BATCH_BYTES: usize = 1024;

/// A handle to a connection, which is closed when the last handle is dropped.
#[derive(Clone)]
pub(crate) struct Channel(Rc<Handle>);

struct Handle {
    shared: Rc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.end("closed by this client");
    }
}

struct Shared {
    address: String,
    framing: Framing,
    next_correlation: Cell<i32>,
    queues: RefCell<Queues>,
    in_flight: Semaphore,
    in_flight_max: u64,
    /// Admits the requests of a SASL exchange, while [`Channel::hold_requests`] holds the others.
    sasl_in_flight: Semaphore,
    /// Wakes the send task when a request is queued or the connection closes.
    wake: Notify,
    ended: Notify,
    reads_in_batches: Cell<bool>,
    allows_slow_responses: Cell<bool>,
    /// When bytes last arrived, which restarts the response timeout. Set only while a native frame
    /// is incomplete, or after a call of `allow_slow_responses`.
    receiving_at: Cell<Option<Nanos>>,
    /// Wakes the receive task of a channel that reads in batches when a response is awaited.
    awaited: Rc<Notify>,
    /// The peer's verified certificate, if the connection uses TLS.
    certificate: Option<Certificate>,
}

#[derive(Default)]
struct Queues {
    outgoing: VecDeque<Outgoing>,
    waiting: VecDeque<Waiting>,
    /// Why the connection was closed, if it was.
    close_reason: Option<String>,
}

struct Outgoing {
    segments: Vec<Bytes>,
    /// For requests without a response: completed once the bytes are written to the socket.
    sent: Option<Waiting>,
}

struct Waiting {
    correlation: i32,
    reply: OneshotSender<Bytes>,
    _permit: Permit,
}

/// A permit for one in-flight request.
pub(crate) struct Admission(Permit);

/// A response that has not arrived yet.
pub(crate) struct Pending {
    reply: OneshotReceiver<Bytes>,
}

impl Pending {
    /// Polls for the response frame, which is `None` if the connection closed first.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        Pin::new(&mut self.reply).poll(context).map(Result::ok)
    }
}

/// Whether a request has a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expect {
    Response,
    /// The request has no response (acks=0) and completes once it is written to the socket.
    Nothing,
}

impl Channel {
    /// Connects to `address`, `host:port`.
    pub(crate) async fn connect(
        world: &World,
        address: &str,
        framing: Framing,
        config: &ClusterConfig,
    ) -> Result<Self, ChannelError> {
        let failed = |reason: String| ChannelError::Connect { address: address.to_owned(), reason };
        let addresses =
            resolve(world, address, config.wire_protocol.default_port()).await.map_err(failed)?;
        let mut reason = "the host name did not resolve".to_owned();
        for candidate in addresses {
            let opened = async {
                let stream = world.connect(candidate).await.map_err(|error| error.to_string())?;
                open(world, stream, address, config).await
            };
            match world.timeout(config.connect_timeout, opened).await {
                Ok(Ok(halves)) => {
                    return Ok(Self::start(world, address, halves, (framing, config)));
                }
                Ok(Err(error)) => reason = error,
                Err(_elapsed) => {
                    reason =
                        format!("no response within {} ms", config.connect_timeout.as_millis());
                }
            }
        }
        Err(failed(reason))
    }

    pub(crate) fn certificate(&self) -> Option<&Certificate> {
        self.0.shared.certificate.as_ref()
    }

    fn start(
        world: &World,
        address: &str,
        (receiver, sender, certificate): (Receiver, Sender, Option<Certificate>),
        (framing, config): (Framing, &ClusterConfig),
    ) -> Self {
        let shared = Rc::new(Shared {
            address: address.to_owned(),
            framing,
            next_correlation: Cell::new(1),
            queues: RefCell::default(),
            in_flight: Semaphore::new(config.in_flight_max.max(1) as u64),
            in_flight_max: config.in_flight_max.max(1) as u64,
            sasl_in_flight: Semaphore::new(1),
            wake: Notify::new(),
            ended: Notify::new(),
            reads_in_batches: Cell::new(false),
            allows_slow_responses: Cell::new(false),
            receiving_at: Cell::new(None),
            awaited: Rc::new(Notify::new()),
            certificate,
        });
        world.spawn(TaskClass::Serve, send_all(Rc::clone(&shared), sender));
        world.spawn(TaskClass::Serve, receive_all(Rc::clone(&shared), world.clone(), receiver));
        Self(Rc::new(Handle { shared }))
    }

    /// Leaves responses in the socket until [`READ_BATCH_BYTES`] have arrived or a caller waits in
    /// [`Self::response`], which saves a wake-up for each. Has no effect with TLS.
    pub(crate) fn read_in_batches(&self) {
        self.0.shared.reads_in_batches.set(true);
    }

    /// Extends the timeout of every response for as long as bytes arrive, also those of earlier
    /// responses.
    pub(crate) fn allow_slow_responses(&self) {
        self.0.shared.allows_slow_responses.set(true);
    }

    /// Waits until the number of in-flight requests is below the limit.
    pub(crate) async fn admit(&self) -> Admission {
        Admission(self.0.shared.in_flight.acquire(1).await)
    }

    /// Like [`Self::admit`], for a request that may be part of a SASL exchange.
    pub(crate) async fn admit_api(&self, api: Api) -> Admission {
        match api {
            Api::SaslHandshake | Api::SaslAuthenticate => {
                Admission(self.0.shared.sasl_in_flight.acquire(1).await)
            }
            _ => self.admit().await,
        }
    }

    /// Waits for the requests in flight, and admits only those of SASL until the permit is dropped.
    pub(crate) async fn hold_requests(&self) -> Permit {
        self.0.shared.in_flight.acquire(self.0.shared.in_flight_max).await
    }

    /// Like [`Self::admit`], but returns `None` instead of waiting.
    pub(crate) fn try_admit(&self) -> Option<Admission> {
        self.0.shared.in_flight.try_acquire(1).map(Admission)
    }

    /// Queues a request; requests are sent in call order. `encode` receives the correlation id and
    /// returns the frame as segments, which are written without being concatenated.
    pub(crate) fn submit(
        &self,
        admission: Admission,
        expect: Expect,
        encode: impl FnOnce(i32) -> Result<Vec<Bytes>, ChannelError>,
    ) -> Result<Pending, ChannelError> {
        let shared = &self.0.shared;
        let correlation = shared.next_correlation.get();
        shared.next_correlation.set(correlation.checked_add(1).unwrap_or(1));
        let segments = encode(correlation)?;
        let (sender, reply) = oneshot();
        let waiting = Waiting { correlation, reply: sender, _permit: admission.0 };
        let mut queues = shared.queues.borrow_mut();
        if let Some(reason) = &queues.close_reason {
            return Err(shared.lost(reason));
        }
        let sent = match expect {
            Expect::Response => {
                queues.waiting.push_back(waiting);
                None
            }
            Expect::Nothing => Some(waiting),
        };
        queues.outgoing.push_back(Outgoing { segments, sent });
        drop(queues);
        shared.wake.notify_one();
        Ok(Pending { reply })
    }

    /// Waits up to `timeout` for a response. A timeout closes the connection, because responses
    /// arrive in order and all later ones would be late too.
    pub(crate) async fn response(
        &self,
        world: &World,
        pending: Pending,
        timeout: Duration,
    ) -> Result<Bytes, ChannelError> {
        let shared = &self.0.shared;
        // The receive task counts these references to learn whether a response is awaited.
        let awaited = Rc::clone(&shared.awaited);
        if shared.reads_in_batches.get() {
            awaited.notify_all();
        }
        let mut reply = pending.reply;
        let outcome = loop {
            let outcome = world.timeout(timeout, &mut reply).await;
            // On a slow link, a node would otherwise request the same large response for ever.
            let is_recent = |at| world.now().since(at) < timeout / 2;
            if outcome.is_ok() || !shared.receiving_at.get().is_some_and(is_recent) {
                break outcome;
            }
        };
        match outcome {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(_dropped)) => Err(shared.lost_now()),
            Err(_elapsed) => {
                let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
                shared.end(&format!("a response took longer than {timeout_ms} ms"));
                Err(ChannelError::TimedOut { address: shared.address.clone(), timeout_ms })
            }
        }
    }

    /// Closes the connection and fails all pending requests.
    pub(crate) fn close(&self) {
        self.0.shared.end("closed by this client");
    }

    /// Closes the connection because the peer sent invalid data, and returns the matching error.
    pub(crate) fn malformed(&self, what: impl Into<String>) -> ChannelError {
        let what = what.into();
        self.0.shared.end(&what);
        ChannelError::Malformed { address: self.0.shared.address.clone(), what }
    }

    /// Returns the error for a request whose response will not arrive.
    pub(crate) fn lost(&self) -> ChannelError {
        self.0.shared.lost_now()
    }

    /// Returns whether the connection is still open.
    pub(crate) fn is_alive(&self) -> bool {
        self.0.shared.queues.borrow().close_reason.is_none()
    }

    /// Waits until the connection is closed.
    pub(crate) async fn ended(&self) {
        self.0.shared.until_end().await;
    }

    /// Like [`Self::ended`], but the future does not keep the connection open.
    pub(crate) fn until_end(&self) -> impl Future<Output = ()> + 'static {
        let shared = Rc::clone(&self.0.shared);
        async move { shared.until_end().await }
    }

    /// The peer's `host:port`.
    pub(crate) fn address(&self) -> &str {
        &self.0.shared.address
    }
}

impl Shared {
    /// Closes the connection and fails all pending requests.
    fn end(&self, reason: &str) {
        let mut queues = self.queues.borrow_mut();
        if queues.close_reason.is_none() {
            queues.close_reason = Some(reason.to_owned());
        }
        // Drop these outside the borrow: dropping a reply or a permit wakes another task.
        let dropped = (std::mem::take(&mut queues.waiting), std::mem::take(&mut queues.outgoing));
        drop(queues);
        drop(dropped);
        self.wake.notify_one();
        self.ended.notify_all();
    }

    fn has_ended(&self) -> bool {
        self.queues.borrow().close_reason.is_some()
    }

    fn lost(&self, reason: &str) -> ChannelError {
        ChannelError::Lost { address: self.address.clone(), reason: reason.to_owned() }
    }

    fn lost_now(&self) -> ChannelError {
        let queues = self.queues.borrow();
        self.lost(queues.close_reason.as_deref().unwrap_or("the request was dropped"))
    }

    /// Waits until the connection is closed.
    async fn until_end(&self) {
        loop {
            let ended = self.ended.notified();
            if self.has_ended() {
                return;
            }
            ended.await;
        }
    }

    /// Delivers a complete response frame to the request with the same correlation id.
    fn accept(&self, frame: Bytes) -> Result<(), String> {
        let correlation = self.framing.correlation(&frame)?;
        let mut queues = self.queues.borrow_mut();
        // Kafka responses must arrive in request order; native responses may arrive in any order.
        let index = queues.waiting.iter().position(|waiting| waiting.correlation == correlation);
        match index {
            Some(index) if index == 0 || self.framing.is_unordered() => {
                let waiting = queues.waiting.remove(index).expect("the index was just found");
                drop(queues);
                // The caller may have timed out, in which case the response is discarded.
                let _unwanted = waiting.reply.send(frame).err();
                Ok(())
            }
            Some(_) => {
                Err(format!("a response arrived out of order (correlation id {correlation})"))
            }
            None => Err(format!("a response matches no request (correlation id {correlation})")),
        }
    }
}

/// Splits a stream into its two halves, after a TLS handshake if TLS is configured.
async fn open(
    world: &World,
    stream: Stream,
    address: &str,
    config: &ClusterConfig,
) -> Result<(Receiver, Sender, Option<Certificate>), String> {
    let Some(trust) = &config.trust else {
        let (receiver, sender) = stream.split();
        return Ok((Receiver::Plain(receiver), Sender::Plain(sender), None));
    };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let opened = Box::pin(tls::connect(world, stream, trust, host)).await;
    let tls::TlsConnection { receiver, sender, certificate } =
        opened.map_err(|error| error.to_string())?;
    Ok((Receiver::Tls(Box::new(receiver)), Sender::Tls(Box::new(sender)), certificate))
}

async fn send_all(shared: Rc<Shared>, mut sender: Sender) {
    let mut batch: Vec<Outgoing> = Vec::new();
    loop {
        {
            let mut queues = shared.queues.borrow_mut();
            let mut slices = 0;
            while let Some(next) = queues.outgoing.front() {
                slices += next.segments.len();
                if slices > SLICES_MAX && !batch.is_empty() {
                    break;
                }
                batch.extend(queues.outgoing.pop_front());
            }
        }
        if shared.has_ended() {
            break;
        }
        if batch.is_empty() {
            shared.wake.notified().await;
            continue;
        }
        let mut slices: Vec<IoSlice<'_>> = batch
            .iter()
            .flat_map(|outgoing| &outgoing.segments)
            .map(|segment| IoSlice::new(segment))
            .collect();
        let interrupted = async {
            shared.until_end().await;
            Ok(())
        };
        if let Err(error) = or(sender.send(&mut slices), interrupted).await {
            shared.end(&format!("sending failed: {error}"));
            break;
        }
        for sent in batch.drain(..).filter_map(|outgoing| outgoing.sent) {
            let _unwanted = sent.reply.send(Bytes::new()).err();
        }
    }
    // Closing the socket also wakes the receive task.
    sender.end().await;
}

async fn receive_all(shared: Rc<Shared>, world: World, mut receiver: Receiver) {
    let mut receive_buffer = ReceiveBuffer::new();
    let reason = loop {
        match receive_buffer.take(&world, shared.framing) {
            Ok(None) => {}
            Ok(Some(frame)) => match shared.accept(frame) {
                Ok(()) => continue,
                Err(reason) => break reason,
            },
            Err(reason) => break reason,
        }
        let is_receiving = shared.allows_slow_responses.get()
            || !matches!(shared.framing, Framing::Kafka { .. }) && !receive_buffer.is_empty();
        shared.receiving_at.set(is_receiving.then(|| world.now()));
        let is_batched = shared.reads_in_batches.get() && matches!(receiver, Receiver::Plain(_));
        if is_batched {
            let is_awaited = Rc::strong_count(&shared.awaited) > 1;
            receiver.expect(if is_awaited { 1 } else { READ_BATCH_BYTES });
        }
        let interrupted = async {
            shared.until_end().await;
            Some(Ok(0))
        };
        let awaited = async {
            if !is_batched {
                std::future::pending::<()>().await;
            }
            shared.awaited.notified().await;
            None
        };
        let read = async { Some(receive_buffer.read(&mut receiver).await) };
        let Some(read) = or(read, or(interrupted, awaited)).await else { continue };
        match read {
            Ok(0) if receive_buffer.is_empty() => break "the peer closed it".to_owned(),
            Ok(0) => break "the peer closed it in the middle of a response".to_owned(),
            Ok(_) => {}
            Err(error) => break format!("receiving failed: {error}"),
        }
    };
    shared.end(&reason);
}

/// Resolves `host:port`, or `host` with the default port.
async fn resolve(
    world: &World,
    address: &str,
    default_port: u16,
) -> Result<Vec<SocketAddr>, String> {
    if let Ok(literal) = address.parse::<SocketAddr>() {
        return Ok(vec![literal]);
    }
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !host.ends_with(':') => {
            let port = port.parse::<u16>().map_err(|_invalid| format!("{port:?} is not a port"))?;
            (host.to_owned(), port)
        }
        Some(_) | None => (address.to_owned(), default_port),
    };
    // The system's resolver blocks.
    let addresses = world
        .blocking(move || (host.as_str(), port).to_socket_addrs().map(Iterator::collect))
        .await
        .map_err(|panic| panic.to_string())?;
    addresses.map_err(|error: std::io::Error| error.to_string())
}
