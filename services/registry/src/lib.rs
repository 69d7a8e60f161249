//! A schema registry with the REST API and the `_schemas` topic of Confluent Schema Registry 8.3.
//!
//! The registry is a client of the cluster. Any number of instances can serve reads and writes at
//! the same time; `docs/user/schema-registry.md` is the user's reference.
//!
//! ```text
//! api          routes, parameters, authorization
//! submission   registration, lookup, compatibility       changes   new versions, deletions, modes
//! contract     inherits and matches metadata and rules   config    settings
//! store        reads `_schemas` into `state`             writer    conditional appends
//! ```

mod api;
mod changes;
mod config;
mod contract;
mod error;
mod reader;
mod record;
mod references;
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
use service_schemas::limits::cancellable;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

pub use crate::api::validate_body_size;
use crate::changes::Change;
use crate::error::{Result, error};
pub use crate::reader::{FoundSchema, SchemaReader, Subject};
use crate::record::Record;
use crate::store::Store;
pub use crate::writer::MAX_RECORD_BYTES;
use crate::writer::{AppendError, Writer};

/// Threads that parse and compare schemas at the same time. A caller gets one of them.
const MAX_PARSERS: usize = 4;
/// No new attempt starts after this time. It is shorter than the HTTP request timeout, so that the
/// response can name the cause.
const WRITE_TIMEOUT: Duration = Duration::from_secs(25);

/// Builds the registry's handler. Pass it to [`service_http::Server::start`]. Once the schemas and
/// configs take about `max_bytes` of memory, writes that add to them fail with 42209.
pub fn service(max_bytes: usize, context: Context) -> Router {
    let registry = Registry {
        store: Arc::new(Store::new(context.bridge, context.metrics)),
        authorizer: context.authorizer,
        parsers: KeyedSemaphore::new(MAX_PARSERS, 1),
        resources: KeyedSemaphore::new(Semaphore::MAX_PERMITS, 1),
        callers: KeyedSemaphore::new(Semaphore::MAX_PERMITS, 1),
        writer: Arc::default(),
        max_bytes,
    };
    Router::new().fallback(api::handle).with_state(Arc::new(registry))
}

/// Checks the body of `PUT /config` without a registry.
///
/// # Errors
/// A setting is malformed or not supported.
pub fn validate_config(body: serde_json::Map<String, Value>) -> Result<()> {
    config::parse(body).map(drop)
}

struct Registry {
    store: Arc<Store>,
    authorizer: Authorizer,
    parsers: KeyedSemaphore<String>,
    /// Serializes the writes to one subject, which may invalidate each other's plans.
    resources: KeyedSemaphore<String>,
    /// A caller has one write in the queue of `writer`, so that callers take turns.
    callers: KeyedSemaphore<String>,
    /// The lock serializes the writes of this instance.
    writer: Arc<Mutex<Option<Writer>>>,
    max_bytes: usize,
}

/// The audit entry of a change.
struct Audit {
    permissions: Permissions,
    action: &'static str,
    resource: String,
}

impl Audit {
    /// Names the id and version of a schema, but never its text or a contract, whose properties
    /// may be sensitive.
    fn log(&self, response: &Value) {
        let result = match response.get("guid") {
            Some(_) => format!("id {}, version {}", response["id"], response["version"]),
            None => {
                let mut response = response.clone();
                let values = response.as_object_mut().into_iter().flat_map(|it| it.values_mut());
                values.filter(|it| it.is_object()).for_each(|it| *it = "omitted".into());
                response.to_string()
            }
        };
        self.permissions.audit_change(self.action, &self.resource, &result);
    }
}

impl Registry {
    /// Runs CPU-intensive `work` on the blocking pool, after the earlier work of `caller`. Dropping
    /// the future cancels the parsing and comparing of schemas.
    async fn compute<T: Send + 'static>(
        &self,
        caller: &Permissions,
        work: impl FnOnce(&Store) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let permit = self.parsers.acquire(caller.limit_key().to_owned(), 1).await;
        let (store, waiter) = (Arc::clone(&self.store), Arc::new(()));
        let weak_waiter = Arc::downgrade(&waiter);
        let task = spawn_blocking(move || {
            let _permit = permit;
            cancellable(weak_waiter, || work(&store))
        });
        task.await.map_err(internal)?
    }

    /// Validates a change with `plan`, commits its records and returns its response. If another
    /// write comes first, `plan` runs again on the new state.
    async fn write(
        self: &Arc<Self>,
        audit: Audit,
        plan: impl Fn(&Store, Parsing) -> Result<Option<Change>> + Send + Sync + 'static,
    ) -> Result<Value> {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        let (audit, plan): (_, Plan) = (Arc::new(audit), Arc::new(plan));
        let mut turn = None;
        while Instant::now() < deadline {
            self.store.sync().await?;
            let work = planning(&plan, Parsing::Allowed);
            let Some((base, change)) = self.compute(&audit.permissions, work).await? else {
                continue;
            };
            // Most registrations find an existing schema, and need not wait for other writes.
            if change.records.is_empty() {
                return Ok(change.response);
            }
            if turn.is_none() {
                turn = Some(self.resources.acquire(audit.resource.clone(), 1).await);
            }
            let permit = self.callers.acquire(audit.permissions.limit_key().to_owned(), 1).await;
            let mut writer = Arc::clone(&self.writer).lock_owned().await;
            if change.records.iter().any(Record::adds_data) {
                self.check_capacity()?;
            }
            let (registry, audit, plan) = (Arc::clone(self), Arc::clone(&audit), Arc::clone(&plan));
            // A separate task, so that a commit is audited even if the client disconnects.
            let task = tokio::spawn(async move {
                let _permit = permit;
                let writer = match &mut *writer {
                    Some(writer) => writer,
                    empty => empty.insert(Writer::start(&registry.store).await?),
                };
                registry.commit(writer, &audit, &plan, (base, change), deadline).await
            });
            if let Some(response) = task.await.map_err(internal)?? {
                return Ok(response);
            }
        }
        Err(error!(TIMEOUT, "The write timed out, because the subject kept changing."))
    }

    /// A state that does not fit into memory would end the process at every start.
    fn check_capacity(&self) -> Result<()> {
        if self.store.state().bytes < self.max_bytes {
            return Ok(());
        }
        let mebibytes = self.max_bytes >> 20;
        if self.store.metrics.count("writes_over_capacity") {
            tracing::warn!(mebibytes, "the schema registry is full; raise services-memory");
        }
        Err(error!(
            TOO_LARGE,
            "The registry holds its limit of {mebibytes} MiB. Delete schemas permanently, or raise \
             services-memory."
        ))
    }

    /// Appends a change, with retries. Returns `None` if its schemas must be parsed again, which
    /// the caller does after releasing the writer.
    async fn commit(
        &self,
        writer: &mut Writer,
        audit: &Audit,
        plan: &Plan,
        planned: Planned,
        deadline: Instant,
    ) -> Result<Option<Value>> {
        let mut planned = Some(planned).filter(|(base, _)| *base == self.store.state().last_offset);
        loop {
            if planned.is_none() {
                let synced = timeout_at(deadline, self.store.sync()).await;
                synced.map_err(|elapsed| error!(TIMEOUT, "The write timed out: {elapsed}"))??;
                let (store, work) = (Arc::clone(&self.store), planning(plan, Parsing::Forbidden));
                planned = spawn_blocking(move || work(&store)).await.map_err(internal)??;
            }
            let Some((base, change)) = planned.take() else { return Ok(None) };
            if change.records.is_empty() {
                return Ok(Some(change.response));
            }
            let cause = match writer.append(base, &change.records, deadline).await {
                Ok(()) => {
                    audit.log(&change.response);
                    return Ok(Some(change.response));
                }
                Err(AppendError::Fatal(error)) => return Err(error),
                Err(AppendError::Retry(cause)) => cause,
            };
            self.store.metrics.count("write_retries");
            tracing::debug!(cause, "retrying a write to the schema registry");
            if Instant::now() >= deadline {
                return Err(error!(TIMEOUT, "The write timed out: {cause}"));
            }
        }
    }
}

/// Whether a plan may parse schemas. It may not while all other writes wait for it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Parsing {
    Allowed,
    Forbidden,
}

/// Validates a change. Returns `None` if that would need parsing that is forbidden.
type Plan = Arc<dyn Fn(&Store, Parsing) -> Result<Option<Change>> + Send + Sync>;

/// A validated change, with the last offset of `_schemas` that had been read before its validation.
type Planned = (Option<i64>, Change);

fn planning(
    plan: &Plan,
    parsing: Parsing,
) -> impl FnOnce(&Store) -> Result<Option<Planned>> + Send + use<> {
    let plan = Arc::clone(plan);
    move |store| {
        let base = store.state().last_offset;
        Ok(plan(store, parsing)?.map(|change| (base, change)))
    }
}

fn internal(cause: impl std::fmt::Display) -> ApiError {
    ApiError::new(500, cause)
}
