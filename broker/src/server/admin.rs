//! The admin port: `GET /metrics` for Prometheus and `GET /health` for probes.
//!
//! The default admin port requires no authentication. An additional `admin` listener can use TLS
//! and serves metrics only to principals that may describe the cluster; its health endpoints are
//! open to every client that can connect.

use std::net::{Shutdown, SocketAddr};
use std::rc::Rc;

use metadata::acl::Operation;
use openmetrics::http::{self, AdminRequest, AdminResponse, REQUEST_TIMEOUT};
use runtime::{Listener, Stream};
use security::base64;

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
pub(crate) mod services;

const METRICS: &str = "/metrics";
/// The 401 status line, followed by the header that names the authentication scheme.
const UNAUTHORIZED: &str = "401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"corelog\"";

/// Serves the admin port until the listener is closed.
pub(crate) async fn serve(shard: Rc<Shard>, listener: Rc<Listener>) {
    let world = shard.world.clone();
    let respond = async move |request| respond(&shard, request, &Authorizer::allow_all()).await;
    http::serve(&world, &listener, respond).await;
}

/// Serves one connection of a configured admin listener.
pub(crate) async fn serve_connection(
    shard: Rc<Shard>,
    stream: Stream,
    listener_state: Rc<ListenerSettings>,
) {
    let (peer, closer) = (stream.peer_addr(), stream.closer());
    let is_allowed = may_connect(&shard, peer.ip());
    let Some(_handle) = is_allowed
        .then(|| shard.network.connections.enter(&shard, &stream, &listener_state.name, true))
        .flatten()
    else {
        shard.metrics.add(Count::ConnectionsRejected, 1);
        stream.shutdown(Shutdown::Both);
        return;
    };
    let is_open_on_loopback = listener_state.mechanisms.is_empty()
        && listener_state.identity.borrow().is_none()
        && stream.local_addr().is_ok_and(|it| it.ip().to_canonical().is_loopback());
    let exchange = async {
        match handshake::secured(&shard, stream, &listener_state).await {
            Ok(OpenConnection { receiver, sender, principal, .. }) => {
                let respond = async |request: AdminRequest| {
                    if is_open_on_loopback && let Some(rejection) = request.reject_foreign_host() {
                        return rejection;
                    }
                    let mut authorizer = Ok(Authorizer::allow_all());
                    if request.path == METRICS {
                        let credentials = request.authorization.as_deref().and_then(basic);
                        let via = (peer, &listener_state);
                        authorizer =
                            check_metrics_access(&shard, via, principal, credentials).await;
                    }
                    match authorizer {
                        Ok(authorizer) => respond(&shard, request, &authorizer).await,
                        Err((status, line)) => AdminResponse::text(status, line),
                    }
                };
                http::serve_request(&shard.world, receiver, sender, respond).await;
            }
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

async fn respond(
    shard: &Rc<Shard>,
    request: AdminRequest,
    authorizer: &Authorizer,
) -> AdminResponse {
    if request.path == METRICS {
        let Some(_admitted) = shard.metrics.admitted_scrapes.try_acquire(1) else {
            shard.metrics.add(Count::ConnectionsRejected, 1);
            tracing::info!("rejected a scrape: too many are waiting");
            return AdminResponse::text("503 Service Unavailable", "too many scrapes are waiting");
        };
        let permit = Some(shard.metrics.scrapes.acquire(1).await);
        let body = timed(shard, scrape::run(shard, request.format, authorizer)).await;
        return AdminResponse { permit, ..AdminResponse::metrics(request.format, body) };
    }
    match Probe::of(&request.path) {
        Some(probe) => health::respond(shard, probe).await,
        None => AdminResponse::not_found(),
    }
}

/// Authenticates and authorizes a metrics request. Returns the HTTP status and body if it is
/// denied. `credentials` is the user name and password in SASL PLAIN format.
async fn check_metrics_access(
    shard: &Rc<Shard>,
    (peer, listener_state): (SocketAddr, &Rc<ListenerSettings>),
    principal: Principal,
    credentials: Option<Vec<u8>>,
) -> Result<Authorizer, (&'static str, &'static str)> {
    let principal = if listener_state.mechanisms.is_empty() {
        principal
    } else {
        let user = match credentials {
            Some(credentials) => sasl_session::authenticate_basic(shard, peer, &credentials).await,
            None => None,
        };
        let Some(user) = user else { return Err((UNAUTHORIZED, "authentication required")) };
        Principal::user(&user)
    };
    let now = shard.world.now();
    let stats = Rc::new(ConnectionStats::new(0, peer, now));
    let caller = Rc::new(Caller::new(principal, (peer, now), Rc::clone(listener_state), stats));
    Some(Authorizer::of(shard, &caller))
        .filter(|it| it.authorize_cluster(Operation::Describe))
        .ok_or(("403 Forbidden", "this requires the Describe permission on the cluster"))
}

/// Extracts HTTP Basic credentials (RFC 7617) and converts them to SASL PLAIN format.
fn basic(authorization: &[u8]) -> Option<Vec<u8>> {
    let (scheme, encoded) = std::str::from_utf8(authorization).ok()?.split_once(' ')?;
    let pair = base64::decode(encoded.trim()).filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = pair.iter().position(|byte| *byte == b':')?;
    Some([b"\0", &pair[..colon], b"\0", &pair[colon + 1..]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn basic_credentials_are_converted_to_plain_format() {
        let credentials = |value: &str| basic(value.as_bytes());
        let header = format!("Basic {}", base64::encode(b"alice:open:sesame"));
        assert_eq!(credentials(&header).as_deref(), Some(&b"\0alice\0open:sesame"[..]));
        for invalid in ["Basic", "Basic !", "Bearer YTpi", "Basic YQ=="] {
            assert_eq!(credentials(invalid), None, "{invalid}");
        }
    }
}
