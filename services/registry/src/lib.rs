//! A schema registry with the REST API and the `_schemas` topic of Confluent Schema Registry 8.3.
//!
//! The registry is a client of the cluster. Any number of instances can serve reads and writes at
//! the same time; `docs/user/schema-registry.md` is the user's reference.
//!
//! ```text
//! api          routes, parameters, authorization
//! submission   registration, lookup, compatibility       changes   deletions, configs, modes
//! store        reads `_schemas` into `state`             writer    conditional appends
//! ```

mod api;
mod changes;
mod error;
mod record;
mod response;
mod state;
mod store;
mod subject;
mod submission;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use serde_json::Value;
use service_http::{ApiError, Authorizer, Context, KeyedSemaphore, Permissions};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use crate::changes::Change;
use crate::error::{Result, error};
use crate::store::Store;
use crate::writer::{AppendError, Writer};

/// Threads that parse and compare schemas at the same time. A caller gets one of them.
const MAX_PARSERS: usize = 4;
/// No new attempt starts after this time. It is shorter than the HTTP request timeout, so that the
/// response can name the cause.
const WRITE_TIMEOUT: Duration = Duration::from_secs(25);
const MAX_RETRY_BACKOFF_MS: u32 = 500;

/// Builds the registry's handler. Pass it to [`service_http::Server::start`].
pub fn service(context: Context) -> Router {
    let registry = Registry {
        store: Arc::new(Store::new(context.bridge, context.metrics)),
        authorizer: context.authorizer,
        parsers: KeyedSemaphore::new(MAX_PARSERS, 1),
        writer: Arc::default(),
    };
    Router::new().fallback(api::handle).with_state(Arc::new(registry))
}

struct Registry {
    store: Arc<Store>,
    authorizer: Authorizer,
    parsers: KeyedSemaphore<Option<String>>,
    /// The lock serializes the writes of this instance.
    writer: Arc<Mutex<Option<Writer>>>,
}

/// The audit entry of a change.
struct Audit {
    permissions: Permissions,
    action: &'static str,
    resource: String,
}

impl Audit {
    /// Names the id and version of a schema, but never its text.
    fn log(&self, response: &Value) {
        let result = match response.get("guid") {
            Some(_) => format!("id {}, version {}", response["id"], response["version"]),
            None => response.to_string(),
        };
        self.permissions.audit_change(self.action, &self.resource, &result);
    }
}

impl Registry {
    /// Runs CPU-intensive `work` on the blocking pool, after the earlier work of `caller`. The
    /// holder of the writer's lock passes `None`, because all other writers wait for it.
    async fn compute<T: Send + 'static>(
        &self,
        caller: Option<&Permissions>,
        work: impl FnOnce(&Store) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let permit = self.parsers.acquire(caller.map(|it| it.limit_key().to_owned()), 1).await;
        let store = Arc::clone(&self.store);
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work(&store)
        });
        task.await.map_err(internal)?
    }

    /// Validates a change with `plan`, commits its records and returns its response. If another
    /// write comes first, `plan` runs again on the new state.
    async fn write(
        self: &Arc<Self>,
        audit: Audit,
        plan: impl Fn(&Store) -> Result<Change> + Send + Sync + 'static,
    ) -> Result<Value> {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        let plan: Plan = Arc::new(plan);
        // Most registrations find an existing schema, and need not wait for other writes.
        let (base, change) = self.plan(Some(&audit.permissions), &plan).await?;
        if change.records.is_empty() {
            return Ok(change.response);
        }
        let mut writer = Arc::clone(&self.writer).lock_owned().await;
        let registry = Arc::clone(self);
        // A separate task, so that a commit is audited even if the client disconnects.
        let task = tokio::spawn(async move {
            let writer = match &mut *writer {
                Some(writer) => writer,
                empty => empty.insert(Writer::start(&registry.store).await?),
            };
            let is_current = registry.store.state().last_offset == base;
            let mut planned = is_current.then_some((base, change));
            let mut backoff_ms = 10;
            loop {
                let (base, change) = match planned.take() {
                    Some(planned) => planned,
                    None => timeout_at(deadline, registry.plan(None, &plan)).await.unwrap_or_else(
                        |elapsed| Err(error!(TIMEOUT, "The write timed out: {elapsed}")),
                    )?,
                };
                if change.records.is_empty() {
                    return Ok(change.response);
                }
                let cause = match writer.append(base, &change.records).await {
                    Ok(()) => {
                        audit.log(&change.response);
                        return Ok(change.response);
                    }
                    Err(AppendError::Fatal(error)) => return Err(error),
                    Err(AppendError::Retry(cause)) => cause,
                };
                registry.store.metrics.count("write_retries");
                tracing::debug!(cause, "retrying a write to the schema registry");
                // Jitter keeps two instances from fencing each other repeatedly.
                let random =
                    registry.store.bridge.run(async |session| session.world.random()).await?;
                sleep(Duration::from_millis(random % u64::from(backoff_ms))).await;
                backoff_ms = MAX_RETRY_BACKOFF_MS.min(2 * backoff_ms);
                if Instant::now() >= deadline {
                    return Err(error!(TIMEOUT, "The write timed out: {cause}"));
                }
            }
        });
        task.await.map_err(internal)?
    }

    /// Runs `plan` on a current state. Also returns the last offset that the state had before.
    async fn plan(
        &self,
        caller: Option<&Permissions>,
        plan: &Plan,
    ) -> Result<(Option<i64>, Change)> {
        self.store.sync().await?;
        let plan = Arc::clone(plan);
        self.compute(caller, move |store| {
            let base = store.state().last_offset;
            Ok((base, plan(store)?))
        })
        .await
    }
}

type Plan = Arc<dyn Fn(&Store) -> Result<Change> + Send + Sync>;

fn internal(cause: impl std::fmt::Display) -> ApiError {
    ApiError::new(500, cause)
}
