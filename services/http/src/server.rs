//! A service's connections, and the steps that precede a service's handler.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes, HttpBody, to_bytes};
use axum::http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, Method, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use client::ClusterConfig;
use futures_lite::future::or;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use runtime::{IoBackend, ShardsConfig};
use security::tls::{FilesDigest, TlsFiles};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;

use crate::authentication::{AuthenticationConfig, Authenticator};
use crate::authorization::{AuthorizationConfig, Authorizer};
use crate::bridge::Bridge;
use crate::error::{ApiError, StartError};
use crate::limits::{Admission, Connections, KeyedPermit, KeyedSemaphore};
use crate::metrics::Metrics;
use crate::tls;

/// Bytes in a request body. A larger one gets status 413.
pub const MAX_BODY_BYTES: usize = 2 << 20;
/// Time from the end of a request's headers to its response. A slower request gets code 50002.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes in the request line and the headers. More get status 431.
const MAX_HEADER_BYTES: usize = 32 << 10;
/// Bytes in the large bodies of all requests in progress. Further requests with one wait.
const BODY_MEMORY_BYTES: usize = 64 << 20;
/// A body up to this size never waits for memory, so stalled uploads cannot block it. The
/// connection limit bounds the total.
const SMALL_BODY_BYTES: u32 = 64 << 10;
/// Bytes in the large responses that clients have yet to read. An address may hold a third.
const RESPONSE_MEMORY_BYTES: usize = 384 << 20;
const MAX_QUEUED_CONNECTIONS: usize = 64;

/// The settings of a listener.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The name of the service in metrics, log lines and its thread name.
    pub name: &'static str,
    /// The names that `Host` may have besides `localhost` and IP addresses; `None` allows any.
    pub hosts: Option<Vec<String>>,
    /// The certificate for HTTPS; `None` serves plain HTTP.
    pub tls: Option<TlsFiles>,
    /// How callers authenticate.
    pub authentication: AuthenticationConfig,
    /// `None` if the cluster is known to have no authorizer.
    pub authorization: Option<AuthorizationConfig>,
    /// Open connections. At the limit, addresses with few displace the one with the most.
    pub max_connections: usize,
    /// Time that a client has to read a response and to send the headers of its next request.
    pub idle_timeout: Duration,
    /// The I/O backend of the cluster client; `None` selects it automatically.
    pub io: Option<IoBackend>,
}

/// What the server provides to a service.
pub struct Context {
    /// Runs requests to the cluster.
    pub bridge: Bridge,
    /// Resolves a [`Caller`](crate::Caller) to its permissions.
    pub authorizer: Authorizer,
    /// The counters at `/metrics`.
    pub metrics: Metrics,
}

/// Builds the handler of a service, on the thread of that service.
pub type ServiceBuilder = Box<dyn FnOnce(Context) -> Router + Send>;

/// The thread of a service, which runs until this handle is dropped.
pub struct Server {
    connections: mpsc::Sender<std::net::TcpStream>,
    executor: tokio::runtime::Handle,
}

struct Shared {
    config: ServerConfig,
    router: TowerToHyperService<Router>,
    authenticator: Authenticator,
    metrics: Metrics,
    body_memory: KeyedSemaphore<IpAddr>,
    response_memory: KeyedSemaphore<IpAddr>,
}

/// The body of a response, which counts against its client's limit until it has been written.
struct CountedBody {
    bytes: Bytes,
    _permit: KeyedPermit,
}

impl AsRef<[u8]> for CountedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl ServerConfig {
    /// Checks that the certificate, if any, can be loaded.
    ///
    /// # Errors
    /// The certificate or its key is missing or invalid.
    pub fn check_certificate(&self) -> Result<(), StartError> {
        self.load_certificate().map(drop)
    }

    fn load_certificate(&self) -> Result<Option<(TlsAcceptor, FilesDigest)>, StartError> {
        let Some(files) = &self.tls else { return Ok(None) };
        let engine = ShardsConfig { io: self.io, ..ShardsConfig::default() };
        let load = |world| async move { tls::load(&world, files).await };
        Ok(Some(runtime::block_on_with(&engine, load)??))
    }
}

impl Server {
    /// Starts the thread of a service that is a client of `cluster`. The thread inherits the
    /// caller's CPU affinity and signal mask.
    ///
    /// # Errors
    /// The certificate cannot be loaded, or no thread can be started.
    pub fn start(
        config: ServerConfig,
        cluster: ClusterConfig,
        service: ServiceBuilder,
    ) -> Result<Self, StartError> {
        let certificate = config.load_certificate()?;
        let executor = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (connections, accepted) = mpsc::channel(MAX_QUEUED_CONNECTIONS);
        let server = Self { connections, executor: executor.handle().clone() };
        std::thread::Builder::new().name(config.name.to_owned()).spawn(move || {
            executor.block_on(run(accepted, certificate, config, cluster, service));
        })?;
        Ok(server)
    }

    /// Passes an accepted connection to the service's thread. Blocks while that thread is behind.
    pub fn serve(&self, stream: std::net::TcpStream) {
        drop(self.connections.blocking_send(stream));
    }

    /// Calls `heartbeat` on the service's thread after each `interval`, unless that thread hangs.
    pub fn on_interval(&self, interval: Duration, heartbeat: impl Fn() + Send + 'static) {
        self.executor.spawn(async move {
            loop {
                tokio::time::sleep(interval).await;
                heartbeat();
            }
        });
    }
}

async fn run(
    mut accepted: mpsc::Receiver<std::net::TcpStream>,
    certificate: Option<(TlsAcceptor, FilesDigest)>,
    config: ServerConfig,
    cluster: ClusterConfig,
    service: ServiceBuilder,
) {
    let (bridge, metrics) = (Bridge::new(cluster, config.io), Metrics::default());
    let mut acceptor = None;
    if let Some(((initial, digest), files)) = certificate.zip(config.tls.clone()) {
        let (sender, receiver) = watch::channel(initial);
        acceptor = Some(receiver);
        let metrics = metrics.clone();
        let reloading = bridge.spawn(async move |session| {
            tls::reload(&session.world, &files, digest, &sender, &metrics).await;
        });
        if let Err(error) = reloading.await {
            tracing::error!(%error, "the HTTP certificate will not be reloaded");
        }
    }
    let authorizer = Authorizer::new(config.authorization.clone(), bridge.clone(), metrics.clone());
    let router = service(Context { bridge: bridge.clone(), authorizer, metrics: metrics.clone() });
    let shared = Arc::new(Shared {
        router: TowerToHyperService::new(router),
        authenticator: Authenticator::new(config.authentication.clone(), bridge, metrics.clone()),
        body_memory: KeyedSemaphore::new(BODY_MEMORY_BYTES, BODY_MEMORY_BYTES / 4),
        response_memory: KeyedSemaphore::new(RESPONSE_MEMORY_BYTES, RESPONSE_MEMORY_BYTES / 3),
        metrics,
        config,
    });
    let (service, metrics) = (shared.config.name, &shared.metrics);
    let mut connections = Connections::default();
    while let Some(stream) = accepted.recv().await {
        // This fails only if the client has already reset the connection.
        let Ok(peer) = stream.peer_addr() else { continue };
        let admission = connections.admit(peer.ip(), shared.config.max_connections);
        let closed = match admission {
            Admission::Accepted => None,
            Admission::Replaces(host) => Some(host),
            Admission::Rejected => Some(peer.ip()),
        };
        if let Some(host) = closed.filter(|_| metrics.count("connections_rejected")) {
            tracing::warn!(service, %host, "connection closed: connections-max is reached");
        }
        if matches!(admission, Admission::Rejected) {
            continue;
        }
        let (shared, tls) = (Arc::clone(&shared), acceptor.as_ref().map(|it| it.borrow().clone()));
        // Boxed, because the handle of an ended task keeps the memory of an unboxed future.
        let task = tokio::spawn(Box::pin(async move {
            if let Err(error) = shared.serve_connection(stream, peer.ip(), tls).await
                && shared.metrics.count("connection_errors")
            {
                tracing::info!(service, %peer, %error, "HTTP connection failed");
            }
        }));
        connections.insert(peer.ip(), task.abort_handle());
    }
}

impl Shared {
    async fn serve_connection(
        self: &Arc<Self>,
        stream: std::net::TcpStream,
        host: IpAddr,
        tls: Option<TlsAcceptor>,
    ) -> io::Result<()> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        let stream = TcpStream::from_std(stream)?;
        // One deadline covers the handshake, the headers and writing the response.
        let (deadline, mut current) = watch::channel(Instant::now() + self.config.idle_timeout);
        let expired = async move {
            loop {
                let at = *current.borrow_and_update();
                if !matches!(timeout_at(at, current.changed()).await, Ok(Ok(()))) {
                    return Ok(());
                }
            }
        };
        let served = async {
            match tls {
                Some(tls) => self.serve_http(tls.accept(stream).await?, host, &deadline).await,
                None => self.serve_http(stream, host, &deadline).await,
            }
        };
        or(served, expired).await
    }

    async fn serve_http(
        self: &Arc<Self>,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        host: IpAddr,
        deadline: &watch::Sender<Instant>,
    ) -> io::Result<()> {
        let service = service_fn(|request| {
            let (shared, deadline) = (Arc::clone(self), deadline.clone());
            async move {
                deadline.send_replace(Instant::now() + 2 * REQUEST_TIMEOUT);
                let response = shared.respond(request, host).await;
                deadline.send_replace(Instant::now() + shared.config.idle_timeout);
                Ok::<_, Infallible>(response)
            }
        });
        let connection = http1::Builder::new()
            .max_buf_size(MAX_HEADER_BYTES)
            .serve_connection(TokioIo::new(stream), service);
        connection.await.map_err(io::Error::other)
    }

    async fn respond(&self, request: Request<Incoming>, host: IpAddr) -> Response {
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let mut response = match timeout(REQUEST_TIMEOUT, self.handle(request, host)).await {
            Ok(result) => result.into_response(),
            Err(_) => ApiError::new(50002, "the request timed out").into_response(),
        };
        if response.status() == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static(self.authenticator.challenge());
            response.headers_mut().entry(WWW_AUTHENTICATE).or_insert(challenge);
        }
        self.metrics.count("requests");
        if let Some(ApiError { code, message }) = response.extensions().get() {
            let (service, path) = (self.config.name, uri.path());
            if !response.status().is_server_error() {
                self.metrics.count("client_errors");
                tracing::debug!(service, %host, %method, path, code, error = message, "request rejected");
            } else if self.metrics.count("server_errors") {
                tracing::warn!(service, %host, %method, path, code, error = message, "request failed");
            }
        }
        response
    }

    async fn handle(&self, request: Request<Incoming>, host: IpAddr) -> Result<Response, ApiError> {
        let (mut head, body) = request.into_parts();
        if let Some((hosts, name)) = self.config.hosts.as_ref().zip(head.headers.get("host"))
            && !security::host::is_allowed(name.to_str().unwrap_or_default(), hosts)
        {
            let service = self.config.name;
            let message = format!("the host {name:?} is not allowed; add it to [{service}] hosts");
            if self.metrics.count("foreign_requests") {
                tracing::warn!(target: "audit", error = message, "{service} request rejected");
            }
            return Err(ApiError::new(403, message));
        }
        let caller = self.authenticator.authenticate(&head.headers, host).await?;
        if head.method == Method::GET && head.uri.path() == "/metrics" {
            let accept = head.headers.get("accept").map(HeaderValue::as_bytes);
            let format = openmetrics::Format::accepted(accept);
            let text = self.metrics.render(self.config.name, format);
            return Ok(([(CONTENT_TYPE, format.content_type())], text).into_response());
        }
        let too_large =
            || ApiError::new(413, format_args!("the body exceeds {MAX_BODY_BYTES} bytes"));
        // A chunked body has no declared length and reserves the maximum.
        let length = body.size_hint().upper().unwrap_or(MAX_BODY_BYTES as u64);
        let length = u32::try_from(length).ok().filter(|it| *it as usize <= MAX_BODY_BYTES);
        let memory = match length.ok_or_else(too_large)? {
            0..=SMALL_BODY_BYTES => None,
            length => Some(Arc::new(self.body_memory.acquire(host, length).await)),
        };
        let body = to_bytes(Body::new(body), MAX_BODY_BYTES).await.map_err(|error| {
            let cause = error.into_inner();
            if cause.is::<axum::Error>() || cause.is::<hyper::Error>() {
                ApiError::new(400, format_args!("failed to read the body: {cause}"))
            } else {
                too_large()
            }
        })?;
        head.extensions.insert(caller);
        // A handler can keep the request after its client has disconnected.
        head.extensions.insert(memory.clone());
        let is_get = head.method == Method::GET;
        let Ok(response) = self.router.call(Request::from_parts(head, Body::from(body))).await;
        // The response to a change must not be replaced by an error.
        if is_get { self.count_response(response, host).await } else { Ok(response) }
    }

    /// Fails with 429 instead of waiting, because the response is in memory already.
    async fn count_response(&self, response: Response, host: IpAddr) -> Result<Response, ApiError> {
        let size = response.body().size_hint().lower().min(RESPONSE_MEMORY_BYTES as u64 / 3) as u32;
        if size <= SMALL_BODY_BYTES {
            return Ok(response);
        }
        let Some(permit) = self.response_memory.try_acquire(host, size) else {
            return Err(ApiError::new(429, "too many large responses are still unread; try again"));
        };
        let (head, body) = response.into_parts();
        let bytes = to_bytes(body, usize::MAX).await.map_err(|it| ApiError::new(500, it))?;
        let body = Bytes::from_owner(CountedBody { bytes, _permit: permit });
        Ok(Response::from_parts(head, body.into()))
    }
}
