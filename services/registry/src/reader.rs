//! Looks up schemas in `_schemas` for another service, without HTTP.

use std::sync::Arc;

use protocol::schema_id::SchemaId;
use service_http::Context;
use service_schemas::Schema;
use uuid::Uuid;

use crate::error::{Result, error};
use crate::references::parse_stored;
use crate::store::{Store, TOPIC};

/// The id of a schema, and the schema or the reason why it cannot be parsed.
pub type FoundSchema = (i32, std::result::Result<Schema, String>);

/// The versions of a subject among which [`SchemaReader::find`] searches.
pub struct Subject {
    /// The name of the subject.
    pub name: String,
    /// Versions that were written after this Unix time in milliseconds do not count.
    pub until_ms: i64,
}

/// A copy of `_schemas`, which is loaded at the first use. Any thread may use it.
pub struct SchemaReader(Arc<Store>);

impl SchemaReader {
    /// Reads with the credentials of the service that has `context`.
    pub fn new(context: &Context) -> Self {
        Self(Arc::new(Store::new(context.bridge.clone(), context.metrics.clone())))
    }

    /// Waits, without a time limit, until the copy has every schema that is registered now. Returns
    /// the end offset of the topic.
    ///
    /// # Errors
    /// The topic is offline, or may not be described.
    pub async fn sync(&self) -> Result<i64> {
        self.0.sync_offset().await
    }

    /// Finds a version of `subject`, even a soft-deleted one. `synced` is from [`Self::sync`].
    ///
    /// # Errors
    /// The copy is being loaded again, so that the result could be wrong.
    pub fn find(
        &self,
        subject: &Subject,
        id: SchemaId,
        synced: i64,
    ) -> Result<Option<FoundSchema>> {
        let was_loaded = self.0.includes(synced);
        let stored = {
            let state = self.0.state();
            match id {
                SchemaId::Number(id) => state.latest_with_id(&subject.name, id).cloned(),
                SchemaId::Guid(guid) => state
                    .with_guid(Uuid::from_bytes(guid))
                    .find(|it| *it.subject == *subject.name)
                    .cloned(),
            }
        };
        let stored = stored.filter(|it| it.timestamp_ms <= subject.until_ms);
        let found = stored.map(|it| (it.id, parse_stored(&self.0, &it).map_err(|it| it.message)));
        if was_loaded && self.0.includes(synced) {
            Ok(found)
        } else {
            Err(error!(STORE_ERROR, "{TOPIC} is being loaded again"))
        }
    }
}
