//! The HTTP/1.1 server of the admin ports of brokers and coordinators: one `GET` request per
//! connection, without a request body.
//!
//! It runs on the node's own event loop, so that a health probe fails if that loop is stuck.

use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use runtime::sync::Semaphore;
use runtime::{Listener, TaskClass, World};
use security::preauth::PreAuthLimiter;
use security::stream::{Receiver, Sender};

use crate::Format;

/// Time allowed for receiving a request and sending its response.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_BYTES_MAX: usize = 8 * 1024;
const HEADERS_MAX: usize = 64;
const CONNECTIONS_MAX: usize = 64;
/// Backoff after an accept error, such as running out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The requests to this process that were rejected for their `Host` header.
pub(crate) static FOREIGN_REQUESTS: AtomicU64 = AtomicU64::new(0);

/// A `GET` request.
pub struct AdminRequest {
    /// The path, without the query.
    pub path: String,
    /// The metrics format that the `Accept` header selects.
    pub format: Format,
    /// The value of the `Authorization` header.
    pub authorization: Option<Vec<u8>>,
    /// The value of the `Host` header.
    pub host: Option<String>,
}

impl AdminRequest {
    /// Returns status 403 if a web page could have sent the request by DNS rebinding. Call it on a
    /// loopback listener without authentication.
    pub fn reject_foreign_host(&self) -> Option<AdminResponse> {
        let host = self.host.as_deref().filter(|it| !security::host::is_allowed(it, &[]))?;
        FOREIGN_REQUESTS.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(host, "admin request rejected: Host is neither localhost nor an IP address");
        Some(AdminResponse::text("403 Forbidden", "use localhost or an IP address as the host"))
    }
}

/// A response, after which the connection is closed.
pub struct AdminResponse {
    /// The status code and its reason phrase, optionally followed by header lines.
    pub status: &'static str,
    /// The media type of the body.
    pub content_type: &'static str,
    /// The body in chunks, between which other tasks can run.
    pub body: Vec<String>,
    /// Released when the body is sent, so that a handler can limit the bodies in memory.
    pub permit: Option<runtime::sync::Permit>,
}

impl AdminResponse {
    /// A response with one line of plain text.
    pub fn text(status: &'static str, line: &str) -> Self {
        Self { status, content_type: "text/plain", body: vec![format!("{line}\n")], permit: None }
    }

    /// A response with a JSON document.
    pub fn json(status: &'static str, document: &str) -> Self {
        Self { content_type: "application/json", ..Self::text(status, document) }
    }

    /// A response with an encoded page of metrics.
    pub fn metrics(format: Format, body: Vec<String>) -> Self {
        Self { status: "200 OK", content_type: format.content_type(), body, permit: None }
    }

    /// The response for an unknown path.
    pub fn not_found() -> Self {
        Self::text("404 Not Found", "try /metrics or /health")
    }
}

/// Serves plaintext connections with `respond` until `listener` is closed.
pub async fn serve(
    world: &World,
    listener: &Listener,
    respond: impl AsyncFnOnce(AdminRequest) -> AdminResponse + Clone + 'static,
) {
    let is_loopback = listener.local_addr().ip().to_canonical().is_loopback();
    let respond = async move |request: AdminRequest| match is_loopback
        .then(|| request.reject_foreign_host())
        .flatten()
    {
        Some(rejection) => rejection,
        None => respond(request).await,
    };
    let limiter = PreAuthLimiter::new(CONNECTIONS_MAX);
    // A task finishes its page even if the limiter has closed its connection, so bound the tasks
    // separately.
    let tasks = Semaphore::new(2 * CONNECTIONS_MAX as u64);
    loop {
        let permit = tasks.acquire(1).await;
        let stream = match listener.accept().await {
            Ok(stream) => stream,
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => return,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection on the admin port");
                world.sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let (closer, respond, task_world) =
            (limiter.register(&stream), respond.clone(), world.clone());
        world.spawn(TaskClass::Serve, async move {
            let (receiver, sender) = stream.split();
            let (receiver, sender) = (Receiver::Plain(receiver), Sender::Plain(sender));
            let served = serve_request(&task_world, receiver, sender, respond);
            if task_world.timeout(REQUEST_TIMEOUT, served).await.is_err() {
                closer.shutdown(Shutdown::Both);
            }
            drop(permit);
        });
    }
}

/// Serves the request of one connection. The caller must apply [`REQUEST_TIMEOUT`].
pub async fn serve_request(
    world: &World,
    mut receiver: Receiver,
    mut sender: Sender,
    respond: impl AsyncFnOnce(AdminRequest) -> AdminResponse,
) {
    let mut buffer = BytesMut::new();
    let AdminResponse { status, content_type, body, permit: _permit } = loop {
        buffer.reserve(1024);
        let Ok(1..) = receiver.read_buf(&mut buffer).await else { return };
        match parse(&buffer) {
            Ok(Some(request)) => break respond(request).await,
            Ok(None) => {}
            Err(rejection) => break rejection,
        }
    };
    let bytes: usize = body.iter().map(String::len).sum();
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {bytes}\r\nConnection: close\r\n\r\n"
    );
    // A short response is sent with one write.
    let mut body = body.into_iter();
    for chunk in std::iter::once(head + &body.next().unwrap_or_default()).chain(body) {
        if let Err(error) = sender.send(&mut [IoSlice::new(chunk.as_bytes())]).await {
            tracing::debug!(%error, "an admin client disconnected before the response was sent");
            return;
        }
        world.yield_if_needed().await;
    }
    sender.end().await;
}

/// Returns `None` while the request is incomplete, and the response to an invalid one as an error.
fn parse(bytes: &[u8]) -> Result<Option<AdminRequest>, AdminResponse> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    let reject = |status, line| Err(AdminResponse::text(status, line));
    match request.parse(bytes) {
        Ok(httparse::Status::Partial) if bytes.len() < REQUEST_BYTES_MAX => Ok(None),
        Ok(httparse::Status::Partial) => reject("431 Request Header Fields Too Large", "too large"),
        Err(_) => reject("400 Bad Request", "not an HTTP request"),
        Ok(_) if request.method != Some("GET") => {
            reject("405 Method Not Allowed", "only GET is served")
        }
        Ok(_) => {
            let header = |name| {
                request
                    .headers
                    .iter()
                    .find(|it| it.name.eq_ignore_ascii_case(name))
                    .map(|it| it.value)
            };
            let path = request.path.and_then(|it| it.split('?').next()).unwrap_or_default();
            Ok(Some(AdminRequest {
                path: path.to_owned(),
                format: Format::accepted(header("accept")),
                authorization: header("authorization").map(<[u8]>::to_vec),
                host: header("host").map(|it| String::from_utf8_lossy(it).into_owned()),
            }))
        }
    }
}

#[test]
fn only_complete_get_requests_are_accepted() {
    let long = format!("GET /{}", "a".repeat(REQUEST_BYTES_MAX));
    for (request, expected) in [
        ("GET /metrics?x=1 HTTP/1.1\r\n\r\n", Ok(Some("/metrics"))),
        ("GET /health/ready HTTP/1.1\r\nHost: h\r\n\r\n", Ok(Some("/health/ready"))),
        ("GET /metrics HT", Ok(None)),
        ("POST /metrics HTTP/1.1\r\n\r\n", Err("405")),
        ("\u{0}\u{1}\r\n\r\n", Err("400")),
        (&long, Err("431")),
    ] {
        let parsed = parse(request.as_bytes());
        let path = parsed.as_ref().map(|it| it.as_ref().map(|it| it.path.as_str()));
        assert_eq!(path.map_err(|it| &it.status[..3]), expected, "{request:?}");
    }
}
