//! The listener, its connections, and the steps that precede a service's handler.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody, to_bytes};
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
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;

use crate::authentication::{AuthenticationConfig, Authenticator};
use crate::authorization::{AuthorizationConfig, Authorizer};
use crate::bridge::Bridge;
use crate::error::{ApiError, StartError};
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
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

type BuildRouter = Box<dyn FnOnce(Context) -> Router + Send>;

/// The settings of a listener.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The name of the service in metrics, log lines and its thread name.
    pub name: &'static str,
    /// The address to listen on.
    pub address: SocketAddr,
    /// The certificate for HTTPS; `None` serves plain HTTP.
    pub tls: Option<TlsFiles>,
    /// How callers authenticate.
    pub authentication: AuthenticationConfig,
    /// `None` if the cluster is known to have no authorizer.
    pub authorization: Option<AuthorizationConfig>,
    /// Open connections. Further ones are closed at once.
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

/// A bound listener and its thread, which runs until the process exits.
pub struct Server {
    url: String,
    start: mpsc::SyncSender<ClusterConfig>,
}

struct Shared {
    config: ServerConfig,
    router: TowerToHyperService<Router>,
    authenticator: Authenticator,
    metrics: Metrics,
    body_memory: Semaphore,
}

impl Server {
    /// Binds the address and starts the thread. Connections queue until [`Server::serve`].
    ///
    /// Call it from an unpinned thread, because the new thread inherits the CPU affinity.
    ///
    /// # Errors
    /// The address cannot be bound, the certificate cannot be loaded, or no thread can be started.
    pub fn bind(
        config: ServerConfig,
        service: impl FnOnce(Context) -> Router + Send + 'static,
    ) -> Result<Self, StartError> {
        Self::bind_boxed(config, Box::new(service))
    }

    fn bind_boxed(config: ServerConfig, service: BuildRouter) -> Result<Self, StartError> {
        let address = config.address;
        let listener = std::net::TcpListener::bind(address)
            .map_err(|error| StartError::Bind { address, error })?;
        listener.set_nonblocking(true)?;
        let engine = ShardsConfig { io: config.io, ..ShardsConfig::default() };
        let certificate = match &config.tls {
            Some(files) => Some(runtime::block_on_with(&engine, |world| async move {
                tls::load(&world, files).await
            })??),
            None => None,
        };
        let scheme = if certificate.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr()?);
        let executor = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = executor.block_on(async { TcpListener::from_std(listener) })?;

        let (start, cluster) = mpsc::sync_channel(1);
        let (masked, is_masked) = mpsc::sync_channel(1);
        std::thread::Builder::new().name(config.name.to_owned()).spawn(move || {
            if masked.send(runtime::block_stop_signals()).is_ok()
                && let Ok(cluster) = cluster.recv()
            {
                executor.block_on(run(listener, certificate, config, cluster, service));
            }
        })?;
        is_masked.recv().map_err(io::Error::other)??;
        Ok(Self { url, start })
    }

    /// The base URL, such as `http://127.0.0.1:8081`.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Starts to accept requests, as a client of `cluster`. Only the first call has an effect.
    pub fn serve(&self, cluster: ClusterConfig) {
        drop(self.start.try_send(cluster));
    }
}

async fn run(
    listener: TcpListener,
    certificate: Option<(TlsAcceptor, FilesDigest)>,
    config: ServerConfig,
    cluster: ClusterConfig,
    service: BuildRouter,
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
    let connections = Arc::new(Semaphore::new(config.max_connections.min(Semaphore::MAX_PERMITS)));
    let shared = Arc::new(Shared {
        router: TowerToHyperService::new(router),
        authenticator: Authenticator::new(config.authentication.clone(), bridge, metrics.clone()),
        body_memory: Semaphore::new(BODY_MEMORY_BYTES),
        metrics,
        config,
    });
    let (service, metrics) = (shared.config.name, &shared.metrics);
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                metrics.count("connection_errors");
                tracing::warn!(service, %error, "failed to accept an HTTP connection");
                sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let Ok(permit) = Arc::clone(&connections).try_acquire_owned() else {
            if metrics.count("connections_rejected") {
                tracing::warn!(service, %peer, "connection closed: connections-max is reached");
            }
            continue;
        };
        let (shared, tls) = (Arc::clone(&shared), acceptor.as_ref().map(|it| it.borrow().clone()));
        tokio::spawn(async move {
            if let Err(error) = shared.serve_connection(stream, peer.ip(), tls).await
                && shared.metrics.count("connection_errors")
            {
                tracing::info!(service, %peer, %error, "HTTP connection failed");
            }
            drop(permit);
        });
    }
}

impl Shared {
    async fn serve_connection(
        self: &Arc<Self>,
        stream: TcpStream,
        host: IpAddr,
        tls: Option<TlsAcceptor>,
    ) -> io::Result<()> {
        stream.set_nodelay(true)?;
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
        let _memory = match length.ok_or_else(too_large)? {
            0..=SMALL_BODY_BYTES => None,
            length => self.body_memory.acquire_many(length).await.ok(),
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
        let Ok(response) = self.router.call(Request::from_parts(head, Body::from(body))).await;
        Ok(response)
    }
}
