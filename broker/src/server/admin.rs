//! The admin port: `GET /metrics` for Prometheus and `GET /health` for probes.
//!
//! Serves HTTP/1.1 with one request per connection and no request body, parsed by `httparse`.
//!
//! The default admin port requires no authentication. An additional `admin` listener can use TLS
//! and serves metrics only to principals that may describe the cluster; its health endpoints are
//! open to every client that can connect.

use std::io::IoSlice;
use std::net::{Shutdown, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use exposition::Format;
use metadata::acl::Operation;
use runtime::sync::Semaphore;
use runtime::{Listener, Stream, TaskClass};
use security::base64;
use security::preauth::PreAuthLimiter;

use crate::server::authorizer::Authorizer;
use crate::server::caller::{Caller, Principal};
use crate::server::client_quotas::may_connect;
use crate::server::connection::handshake::{self, OpenConnection};
use crate::server::connection::stats::ConnectionStats;
use crate::server::sasl_session;
use crate::server::stats::timed;
use crate::shard::Shard;
use crate::shard::listener::ListenerState as ListenerSettings;
use crate::shard::metrics::Count;
use health::Probe;

mod cluster;
mod device;
mod gauges;
mod health;
pub(crate) mod otlp;
pub(super) mod scrape;

/// Maximum size of a request.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
const HEADERS_MAX: usize = 64;
/// Time allowed for receiving a request and sending its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The 401 status line, followed by the header that names the authentication scheme.
const UNAUTHORIZED: &str = "401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"corelog\"";
/// Maximum number of concurrent requests.
const CONCURRENT_MAX: usize = 64;
/// Backoff after an accept error, such as running out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Serves the admin port until the listener is closed.
pub(crate) async fn serve(shard: Rc<Shard>, listener: Rc<Listener>) {
    let limiter = PreAuthLimiter::new(CONCURRENT_MAX);
    // A task finishes its page even if the limiter has closed its connection, so bound the tasks
    // separately.
    let tasks = Semaphore::new(2 * CONCURRENT_MAX as u64);
    loop {
        let permit = tasks.acquire(1).await;
        let stream = match listener.accept().await {
            Ok(stream) => stream,
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionAborted => return,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection on the admin port");
                shard.world.sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let closer = limiter.register(&stream);
        let shard_here = Rc::clone(&shard);
        shard.world.spawn(TaskClass::Serve, async move {
            let (world, _permit) = (shard_here.world.clone(), permit);
            let exchange =
                async { handle_request(&shard_here, handshake::plain(stream), None).await };
            if world.timeout(REQUEST_TIMEOUT, exchange).await.is_err() {
                closer.shutdown(Shutdown::Both);
            }
        });
    }
}

/// Serves one connection of a configured admin listener.
pub(crate) async fn serve_connection(
    shard: Rc<Shard>,
    stream: Stream,
    listener_state: Rc<ListenerSettings>,
) {
    let (peer, closer) = (stream.peer_addr(), stream.closer());
    let is_allowed = may_connect(&shard, peer.ip());
    let Some(_handle) =
        is_allowed.then(|| shard.network.connections.enter(&shard, &stream, true)).flatten()
    else {
        shard.metrics.add(Count::ConnectionsRejected, 1);
        stream.shutdown(Shutdown::Both);
        return;
    };
    let exchange = async {
        match handshake::secured(&shard, stream, &listener_state).await {
            Ok(open) => handle_request(&shard, open, Some((peer, &listener_state))).await,
            Err(reason) => {
                shard.metrics.add(Count::AuthenticationFailed, 1);
                tracing::info!(%peer, listener = listener_state.name, %reason, "connection closed");
            }
        }
    };
    if shard.world.timeout(REQUEST_TIMEOUT, exchange).await.is_err() {
        closer.shutdown(Shutdown::Both);
    }
}

async fn handle_request(
    shard: &Rc<Shard>,
    OpenConnection { mut receiver, mut sender, principal, .. }: OpenConnection,
    via: Option<(SocketAddr, &Rc<ListenerSettings>)>,
) {
    let mut buffer = BytesMut::with_capacity(1024);
    let response = loop {
        match receiver.read_buf(&mut buffer).await {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
        match route(&buffer) {
            Some(Route::Metrics(credentials, format)) => {
                let rejection = match via {
                    Some(via) => check_metrics_access(shard, via, principal, credentials).await,
                    None => None,
                };
                if let Some((status, text)) = rejection {
                    break response(status, "text/plain", text);
                }
                let _permit = shard.metrics.scrapes.acquire(1).await;
                let body = timed(shard, scrape::run(shard, format)).await;
                let head =
                    head("200 OK", format.content_type(), body.iter().map(String::len).sum());
                for part in std::iter::once(head).chain(body) {
                    if sender.send(&mut [IoSlice::new(part.as_bytes())]).await.is_err() {
                        return;
                    }
                    shard.world.yield_if_needed().await;
                }
                return sender.end().await;
            }
            Some(Route::Health(probe)) => break health::respond(shard, probe).await,
            Some(Route::Error(status, text)) => break response(status, "text/plain", text),
            None if buffer.len() >= REQUEST_BYTES_MAX => {
                break response("431 Request Header Fields Too Large", "text/plain", "too large\n");
            }
            None => buffer.reserve(1024),
        }
    };
    if let Err(error) = sender.send(&mut [IoSlice::new(&response)]).await {
        tracing::debug!(%error, "an admin client disconnected before the response was sent");
    }
    sender.end().await;
}

/// Authenticates and authorizes a metrics request. Returns the HTTP status and body if it is
/// denied. `credentials` is the user name and password in SASL PLAIN format.
async fn check_metrics_access(
    shard: &Rc<Shard>,
    (peer, listener_state): (SocketAddr, &Rc<ListenerSettings>),
    principal: Principal,
    credentials: Option<Vec<u8>>,
) -> Option<(&'static str, &'static str)> {
    let principal = if listener_state.mechanisms.is_empty() {
        principal
    } else {
        let user = match credentials {
            Some(credentials) => sasl_session::authenticate_basic(shard, peer, &credentials).await,
            None => None,
        };
        let Some(user) = user else { return Some((UNAUTHORIZED, "authentication required\n")) };
        Principal::user(&user)
    };
    let now = shard.world.now();
    let stats = Rc::new(ConnectionStats::new(0, peer, now));
    let caller = Rc::new(Caller::new(principal, (peer, now), Rc::clone(listener_state), stats));
    let is_allowed = Authorizer::of(shard, &caller).authorize_cluster(Operation::Describe);
    (!is_allowed)
        .then_some(("403 Forbidden", "this requires the Describe permission on the cluster\n"))
}

enum Route {
    /// `/metrics`, with the Basic credentials if the request has any.
    Metrics(Option<Vec<u8>>, Format),
    Health(Probe),
    Error(&'static str, &'static str),
}

/// Parses and routes a request. Returns `None` while the request is incomplete.
fn route(bytes: &[u8]) -> Option<Route> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    match request.parse(bytes) {
        Ok(httparse::Status::Partial) => None,
        Err(_) => Some(Route::Error("400 Bad Request", "not an HTTP request\n")),
        Ok(httparse::Status::Complete(_)) => {
            let path = request.path.unwrap_or_default();
            let path = path.split_once('?').map_or(path, |(path, _query)| path);
            Some(match (request.method.unwrap_or_default(), path) {
                ("GET", "/metrics") => {
                    let mut headers = request.headers.iter();
                    let accept = headers.find(|it| it.name.eq_ignore_ascii_case("accept"));
                    let format = Format::accepted(accept.map(|it| it.value));
                    Route::Metrics(basic(request.headers), format)
                }
                ("GET", path) => match Probe::of(path) {
                    Some(probe) => Route::Health(probe),
                    None => Route::Error("404 Not Found", "try /metrics or /health\n"),
                },
                _ => Route::Error("405 Method Not Allowed", "only GET is served\n"),
            })
        }
    }
}

/// Extracts HTTP Basic credentials (RFC 7617) and converts them to SASL PLAIN format.
fn basic(headers: &[httparse::Header<'_>]) -> Option<Vec<u8>> {
    let header = headers.iter().find(|it| it.name.eq_ignore_ascii_case("authorization"))?;
    let (scheme, encoded) = std::str::from_utf8(header.value).ok()?.split_once(' ')?;
    let pair = base64::decode(encoded.trim()).filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = pair.iter().position(|byte| *byte == b':')?;
    Some([b"\0", &pair[..colon], b"\0", &pair[colon + 1..]].concat())
}

fn head(status: &str, kind: &str, body_bytes: usize) -> String {
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {body_bytes}\r\nConnection: close\r\n\r\n"
    )
}

fn response(status: &str, kind: &str, body: &str) -> Vec<u8> {
    (head(status, kind, body.len()) + body).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn basic_credentials_are_converted_to_plain_format() {
        let credentials = |value: &str| {
            basic(&[httparse::Header { name: "authorization", value: value.as_bytes() }])
        };
        let header = format!("Basic {}", base64::encode(b"alice:open:sesame"));
        assert_eq!(credentials(&header).as_deref(), Some(&b"\0alice\0open:sesame"[..]));
        for invalid in ["Basic", "Basic !", "Bearer YTpi", "Basic YQ=="] {
            assert_eq!(credentials(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn requests_are_routed_by_method_and_path() {
        let cases = [
            ("GET /metrics HTTP/1.1\r\n\r\n", Some("metrics")),
            ("GET /metrics?x=1 HTTP/1.1\r\n\r\n", Some("metrics")),
            ("GET /health/ready HTTP/1.1\r\nHost: h\r\n\r\n", Some("health")),
            ("GET / HTTP/1.1\r\n\r\n", Some("404 Not Found")),
            ("POST /metrics HTTP/1.1\r\n\r\n", Some("405 Method Not Allowed")),
            ("\u{0}\u{1}\r\n\r\n", Some("400 Bad Request")),
            ("GET /metrics HT", None),
        ];
        for (request, expected) in cases {
            let routed = route(request.as_bytes()).map(|route| match route {
                Route::Metrics(..) => "metrics",
                Route::Health(_) => "health",
                Route::Error(status, _) => status,
            });
            assert_eq!(routed, expected, "{request:?}");
        }
    }
}
