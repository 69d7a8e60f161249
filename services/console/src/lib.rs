//! The web console and its HTTP API under `/api/v1`.
//!
//! The console is a client of the cluster that authenticates as the signed-in user, so brokers
//! authorize, throttle and audit its requests. `docs/user/console.md` is the user's guide, and
//! `docs/internals/console.md` describes the design.
//!
//! ```text
//! HTTP thread     guard (Host, Origin, headers) -> assets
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
use std::rc::Rc;
use std::sync::Arc;

use axum::Router;
use axum::body::to_bytes;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use client::ClusterConfig;
use runtime::{Nanos, World};
use service_http::{ApiError, Bridge, Context, MAX_BODY_BYTES, Metrics, Session};
use tokio::sync::Semaphore;

pub use crate::assets::ReadAsset;
pub use crate::registry::{RegistryRequest, SchemaRegistry};
use crate::routes::Routes;
use crate::sessions::Sessions;

const API_PREFIX: &str = "/api/v1";
/// Requests that read records at the same time. Each holds one fetch response in memory.
const MAX_READERS: usize = 4;

/// The settings of the console.
#[derive(Clone)]
pub struct ConsoleConfig {
    /// The id of the broker in this process. It is part of the cookie's name.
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
    readers: Semaphore,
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
    metrics: Metrics,
}

/// Builds the console's handler for [`service_http::Server::bind`]. The server must not
/// authenticate callers itself.
pub fn service(config: ConsoleConfig, context: Context) -> Router {
    let Context { bridge, metrics, .. } = context;
    let frontend = Frontend { config: Arc::new(config), bridge, metrics };
    Router::new().fallback(async move |request: axum::extract::Request| {
        let mut response = frontend.handle(request).await.into_response();
        guard::add_security_headers(response.headers_mut());
        response
    })
}

impl Frontend {
    async fn handle(self, request: axum::extract::Request) -> Result<Response, ApiError> {
        let (head, body) = request.into_parts();
        guard::check(&self.config, &head).inspect_err(|error| {
            if error.code == 403 && self.metrics.count("foreign_requests") {
                tracing::warn!(target: "audit", %error, "console request rejected");
            }
        })?;
        if !head.uri.path().starts_with(API_PREFIX) {
            return assets::serve(&self.config, &head);
        }
        let body = to_bytes(body, MAX_BODY_BYTES).await.map_err(|it| ApiError::new(400, it))?;
        let bridge = self.bridge.clone();
        bridge.run(async move |session| self.run(&session, head, body).await).await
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
                readers: Semaphore::new(MAX_READERS),
                scan_clock: Cell::new(Nanos::ZERO),
            })
        };
        let console = CONSOLE.with(|console| Rc::clone(console.get_or_init(create)));
        routes::respond(console, head, body).await
    }
}
