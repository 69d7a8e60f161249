//! The web console and its HTTP API under `/api/v1`.
//!
//! The console is a client of the cluster that authenticates as the signed-in user, so brokers
//! authorize, throttle and audit its requests. `docs/user/console.md` is the user's guide, and
//! `docs/internals/console.md` describes the design.
//!
//! ```text
//! HTTP thread     guard (Origin, headers) -> assets
//! bridge thread   routes -> sessions -> api/* -> records/*, the `client` crate
//! ```

mod api;
mod assets;
mod error;
mod guard;
mod records;
mod registry;
mod request;
mod routes;
mod sessions;

use std::cell::{Cell, OnceCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use axum::Router;
use axum::body::to_bytes;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use client::ClusterConfig;
use runtime::{Nanos, World};
use service_http::{
    ApiError, Bridge, Context, KeyedSemaphore, MAX_BODY_BYTES, Metrics, Session, SignInLimiter,
};

pub use crate::assets::ReadAsset;
use crate::registry::SchemaCache;
pub use crate::registry::{RegistryRequest, SchemaRegistry};
use crate::request::Waiting;
use crate::routes::Routes;
use crate::sessions::Sessions;

const API_PREFIX: &str = "/api/v1";
/// API requests in progress, including those whose client has disconnected.
const MAX_REQUESTS: usize = 512;
/// Requests that read or encode records at the same time. Each can hold a decompressed batch.
const MAX_READERS: usize = 4;
const MAX_READERS_PER_CALLER: usize = 2;

/// The settings of the console.
#[derive(Clone)]
pub struct ConsoleConfig {
    /// The id of the broker that serves the console. It is part of the cookie's name.
    pub broker_id: i32,
    /// Whether users sign in with SCRAM credentials. Otherwise they are `User:ANONYMOUS`.
    pub requires_authentication: bool,
    /// Whether the listener serves HTTPS.
    pub is_https: bool,
    /// Whether every change is rejected.
    pub is_read_only: bool,
    /// Host names, with an optional port, that are accepted in `Host` and `Origin`.
    pub hosts: Vec<String>,
    /// The bytes per second that all searches, counts and exports may read together. Not zero.
    pub scan_bytes_per_second: u64,
    /// The schema registry, if there is one.
    pub registry: Option<Arc<dyn SchemaRegistry>>,
    /// Replaces the embedded assets, for front-end development.
    pub read_asset: Option<ReadAsset>,
}

/// The state of the console. The first API request creates it on the bridge thread.
struct Console {
    config: Arc<ConsoleConfig>,
    world: World,
    /// The address of the cluster, without credentials.
    cluster: ClusterConfig,
    metrics: Metrics,
    routes: Routes,
    sessions: Sessions,
    sign_ins: Arc<SignInLimiter>,
    schemas: SchemaCache,
    readers: KeyedSemaphore<String>,
    /// Each call occupies one of the four blocking threads, so a caller makes one at a time.
    registry_calls: KeyedSemaphore<String>,
    /// When the scans have used up the bytes that they have read so far.
    scan_clock: Cell<Nanos>,
}

thread_local! {
    static CONSOLE: OnceCell<Rc<Console>> = const { OnceCell::new() };
}

#[derive(Clone)]
struct Frontend {
    config: Arc<ConsoleConfig>,
    bridge: Bridge,
    requests: Arc<KeyedSemaphore<IpAddr>>,
    metrics: Metrics,
}

/// Builds the console's handler for [`service_http::Server::start`]. The server must not
/// authenticate callers itself.
pub fn service(config: ConsoleConfig, context: Context) -> Router {
    let Context { bridge, metrics, .. } = context;
    let requests = Arc::new(KeyedSemaphore::new(MAX_REQUESTS, MAX_REQUESTS / 4));
    let frontend = Frontend { config: Arc::new(config), bridge, requests, metrics };
    Router::new().fallback(async move |request: axum::extract::Request| {
        let mut response = frontend.handle(request).await.into_response();
        guard::add_security_headers(response.headers_mut());
        response
    })
}

impl Frontend {
    async fn handle(self, request: axum::extract::Request) -> Result<Response, ApiError> {
        let (mut head, body) = request.into_parts();
        guard::check(&self.config, &head).inspect_err(|error| {
            if error.code == 403 && self.metrics.count("foreign_requests") {
                tracing::warn!(target: "audit", %error, "console request rejected");
            }
        })?;
        if !head.uri.path().starts_with(API_PREFIX) {
            return assets::serve(&self.config, &head);
        }
        let body = to_bytes(body, MAX_BODY_BYTES).await.map_err(|it| ApiError::new(400, it))?;
        let waiting = Arc::new(Waiting);
        head.extensions.insert(Arc::downgrade(&waiting));
        let permit = self.requests.acquire(request::host(&head), 1).await;
        let bridge = self.bridge.clone();
        let job = async move |session: Rc<Session>| {
            let _permit = permit;
            self.run(&session, head, body).await
        };
        bridge.run(job).await
    }

    async fn run(self, session: &Session, head: Parts, body: Bytes) -> Response {
        let create = || {
            Rc::new(Console {
                config: self.config,
                world: session.world.clone(),
                cluster: session.config.clone(),
                metrics: self.metrics,
                routes: Routes::new(),
                sessions: Sessions::default(),
                sign_ins: Arc::default(),
                schemas: SchemaCache::default(),
                readers: KeyedSemaphore::new(MAX_READERS, MAX_READERS_PER_CALLER),
                registry_calls: KeyedSemaphore::new(3, 1),
                scan_clock: Cell::new(Nanos::ZERO),
            })
        };
        let console = CONSOLE.with(|console| Rc::clone(console.get_or_init(create)));
        routes::respond(console, head, body).await
    }
}
