//! The console's use of the schema registry, with the credentials of the signed-in user.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use client::Credentials;
use protocol::schema_id::SchemaId;
use runtime::Nanos;
use serde_json::Value;
use service_http::ApiError;
use service_schemas::Schema;

use crate::error::{Error, Result};
use crate::request::Request;

/// A revoked ACL and a new schema take effect within this time.
const CACHE_LIFETIME: Duration = Duration::from_secs(60);
const MAX_CACHED: usize = 256;

/// A request to the REST API of the schema registry.
#[derive(Debug)]
pub enum RegistryRequest {
    /// GET, with a path and query that are already escaped.
    Get(String),
    /// POST, with a path and a schema definition as the body.
    Post(String, Value),
    /// DELETE, with a path.
    Delete(String),
}

/// A blocking client of a schema registry. Errors have the status and message of the registry's
/// response, or status 503 if the registry is unreachable.
pub trait SchemaRegistry: Send + Sync {
    /// Sends `request` as `user` and returns the body of the response.
    ///
    /// # Errors
    /// The registry is unreachable or rejects the request.
    fn call(&self, user: Option<&Credentials>, request: RegistryRequest)
    -> Result<Value, ApiError>;

    /// Fetches and parses the schema `id` with its references. `subject` selects the context.
    ///
    /// # Errors
    /// As [`SchemaRegistry::call`], or the schema cannot be parsed.
    fn schema(
        &self,
        user: Option<&Credentials>,
        id: SchemaId,
        subject: &str,
    ) -> Result<Schema, ApiError>;
}

pub(crate) type SchemaLookup = Result<Rc<Schema>>;

/// One user's lookups by subject and id, including the failed ones.
#[derive(Default)]
pub(crate) struct SchemaCache(RefCell<BTreeMap<(String, SchemaId), (SchemaLookup, Nanos)>>);

impl Request {
    fn registry_client(&self) -> Result<Arc<dyn SchemaRegistry>> {
        let message = "no schema registry is configured; start one with --registry, or set \
                       [console] registry";
        self.console.config.registry.clone().ok_or_else(|| Error::new(404, message))
    }

    pub(crate) async fn registry(&self, request: RegistryRequest) -> Result<Value> {
        let (client, user) = (self.registry_client()?, self.identity.credentials.clone());
        let response = self.console.world.blocking(move || client.call(user.as_ref(), request));
        response.await.map_err(|error| Error::new(500, error))?.map_err(registry_error)
    }

    pub(crate) fn cached_schema(&self, subject: &str, id: SchemaId) -> Option<SchemaLookup> {
        let cache = self.identity.schemas.0.borrow();
        let (lookup, at) = cache.get(&(subject.to_owned(), id))?;
        (self.console.world.now().since(*at) < CACHE_LIFETIME).then(|| lookup.clone())
    }

    pub(crate) async fn schema(&self, subject: &str, id: SchemaId) -> SchemaLookup {
        if let Some(Ok(schema)) = self.cached_schema(subject, id) {
            return Ok(schema);
        }
        let (client, user) = (self.registry_client()?, self.identity.credentials.clone());
        let (world, name) = (&self.console.world, subject.to_owned());
        let found = world.blocking(move || client.schema(user.as_ref(), id, &name)).await;
        let lookup = found.map_err(|it| Error::new(500, it))?.map(Rc::new).map_err(registry_error);
        let mut cache = self.identity.schemas.0.borrow_mut();
        if cache.len() >= MAX_CACHED {
            cache.clear();
        }
        cache.insert((subject.to_owned(), id), (lookup.clone(), world.now()));
        lookup
    }
}

/// The registry's 401 must not end the console's session.
fn registry_error(error: ApiError) -> Error {
    if error.status() == 401 { Error::new(403, error) } else { Error(error) }
}
