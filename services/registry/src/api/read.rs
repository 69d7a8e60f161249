//! The handlers of GET requests. Listings omit what the caller may not see.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use client::acl::Operation;
use serde_json::{Value, json};
use service_http::ApiError;
use uuid::Uuid;

use super::not_found;
use super::request::{Request, parse_version};
use crate::error::{Result, error, schema_not_found};
use crate::references::formatted;
use crate::response::{ALL_FIELDS, Field, SchemaResponse};
use crate::state::{State, Stored, VersionSelector};
use crate::store::Store;
use crate::subject::{self, ANY_CONTEXT, DEFAULT_CONTEXT};

/// Schemas in one response of `GET /schemas`, as in Confluent.
const MAX_LISTED_SCHEMAS: usize = 1000;
/// Bytes of schemas, metadata and rules in one response of `GET /schemas`.
const MAX_LISTED_BYTES: usize = 16 << 20;

/// The names of aliases by their target.
type Aliases = BTreeMap<String, Vec<String>>;

/// Whether a response is a JSON object, or only the text of the schema as for `.../schema`.
#[derive(Clone, Copy)]
pub(super) enum Form {
    Object,
    Text,
}

/// Identifies a schema independently of its subjects.
#[derive(Clone, Copy)]
pub(super) enum SchemaKey {
    Id(i32),
    Guid(Uuid),
}

impl SchemaKey {
    pub(super) fn id(text: &str) -> Result<Self> {
        text.parse().ok().map(Self::Id).ok_or_else(not_found)
    }

    pub(super) fn guid(text: &str) -> Result<Self> {
        text.parse().ok().map(Self::Guid).ok_or_else(schema_not_found)
    }

    /// The versions with this key. `subject` selects the context of an id.
    fn versions<'a>(
        self,
        state: &'a State,
        subject: &str,
    ) -> Box<dyn Iterator<Item = &'a Stored> + 'a> {
        let id = match self {
            Self::Id(id) => id,
            Self::Guid(guid) => return Box::new(state.with_guid(guid)),
        };
        let (mut context, name) = subject::split(subject);
        if context == DEFAULT_CONTEXT && !name.is_empty() {
            // As in Confluent, an unqualified subject also finds its namesake in another context.
            let has_id = |context: &&str| {
                state.latest_with_id(&subject::qualify(context, name), id).is_some()
            };
            context = state.contexts().into_iter().find(has_id).unwrap_or(context);
        }
        Box::new(state.with_id(context, id))
    }
}

impl Request {
    /// The store, after it has caught up with all acknowledged writes.
    pub(super) async fn synced(&self) -> Result<&Store> {
        self.registry.store.sync().await?;
        Ok(&self.registry.store)
    }

    pub(super) async fn cluster_id(&self) -> Result<Value> {
        let bridge = &self.registry.store.bridge;
        let id = bridge.run(async |session| session.cluster().await.map(|it| it.view().cluster_id));
        let id = id.await?.map_err(ApiError::unavailable)?;
        let clusters = json!({ "kafka-cluster": id, "schema-registry-cluster": "schema-registry" });
        Ok(json!({ "scope": { "path": [], "clusters": clusters } }))
    }

    pub(super) async fn list_contexts(&self) -> Result<Value> {
        let state = self.synced().await?.state();
        let is_selected =
            |it: &&str| it.starts_with(self.parameter("contextPrefix").unwrap_or_default());
        if self.allows(Operation::Describe, "") {
            return self.list(state.contexts().into_iter().filter(is_selected));
        }
        let subjects =
            state.subjects(ANY_CONTEXT).filter(|it| self.allows(Operation::Describe, it));
        let contexts = subjects.map(|it| subject::split(it).0).chain([DEFAULT_CONTEXT]);
        self.list(contexts.filter(is_selected).collect::<BTreeSet<_>>().into_iter())
    }

    pub(super) async fn list_subjects(&self) -> Result<Value> {
        let prefix = self.subject_prefix()?;
        let state = self.synced().await?.state();
        let subjects = state.subjects(&prefix).filter(|subject| {
            let is_deleted = state.versions(subject, false).next().is_none();
            self.is_listed(is_deleted) && self.allows(Operation::Describe, subject)
        });
        self.list(subjects)
    }

    pub(super) async fn list_versions(&self, subject: &str) -> Result<Value> {
        let subject = self.resolve(Operation::Describe, subject).await?;
        let state = self.registry.store.state();
        state.version(&subject, VersionSelector::Latest, self.is_listed(true))?;
        if self.flag("deletedAsNegative") {
            let signed = |it: &Stored| i64::from(it.version) * if it.deleted { -1 } else { 1 };
            return self.list(state.versions(&subject, true).map(signed));
        }
        let versions = state.versions(&subject, true).filter(|it| self.is_listed(it.deleted));
        self.list(versions.map(|it| it.version))
    }

    /// Applies the parameters `deleted` and `deletedOnly`.
    fn is_listed(&self, is_deleted: bool) -> bool {
        if self.flag("deletedOnly") { is_deleted } else { !is_deleted || self.flag("deleted") }
    }

    pub(super) async fn list_schemas(&self) -> Result<String> {
        let prefix = self.subject_prefix()?;
        let aliases = self.listed_aliases(&self.synced().await?.state(), &prefix);
        let schemas = self.listed_schemas(&self.registry.store.state(), &prefix, &aliases)?;
        let serialize = move |_: &Store| {
            let list = Vec::from_iter(schemas.iter().map(|it| {
                let mut response = SchemaResponse::new(it, ALL_FIELDS);
                response.aliases = aliases.get(&*it.subject);
                response
            }));
            serde_json::to_string(&list).map_err(crate::internal)
        };
        self.registry.compute(&self.permissions, serialize).await
    }

    /// With `aliases=true`, the visible aliases that match `prefix`.
    fn listed_aliases(&self, state: &State, prefix: &str) -> Aliases {
        let mut aliases = Aliases::new();
        if !self.flag("aliases") {
            return aliases;
        }
        for name in state.configs.keys().filter(|it| subject::has_prefix(it, prefix)) {
            if let Some(target) = state.alias_target(name)
                && self.allows(Operation::Describe, name)
            {
                aliases.entry(target).or_default().push(name.clone());
            }
        }
        aliases
    }

    fn listed_schemas(
        &self,
        state: &State,
        prefix: &str,
        aliases: &Aliases,
    ) -> Result<Vec<Stored>> {
        let (deleted, latest_only) = (self.flag("deleted"), self.flag("latestOnly"));
        let is_selected = |it: &&str| subject::has_prefix(it, prefix) || aliases.contains_key(*it);
        // The default context comes first.
        let subjects =
            state.subjects("").chain(state.subjects(ANY_CONTEXT).filter(|it| it.starts_with(":.")));
        let subjects = subjects.filter(is_selected).filter(|it| self.allows(Operation::Read, it));
        let schemas = subjects.flat_map(|subject| {
            let older = if latest_only { state.versions(subject, deleted).count() } else { 0 };
            state.versions(subject, deleted).skip(older.saturating_sub(1))
        });
        let schemas: Vec<_> = self.page(schemas, MAX_LISTED_SCHEMAS)?.cloned().collect();
        let names = schemas.iter().filter_map(|it| aliases.get(&*it.subject)).flatten();
        let sizes = schemas.iter().map(|it| it.definition.size()).chain(names.map(String::len));
        if sizes.sum::<usize>() > MAX_LISTED_BYTES {
            return Err(error!(
                TOO_LARGE,
                "The schemas exceed {MAX_LISTED_BYTES} bytes; set a limit."
            ));
        }
        Ok(schemas)
    }

    pub(super) async fn get_version(
        &self,
        subject: &str,
        version: &str,
        form: Form,
    ) -> Result<String> {
        let subject = self.resolve(Operation::Read, subject).await?;
        let selector = parse_version(version)?;
        let schema = {
            let state = self.registry.store.state();
            let find =
                |subject: &str| state.version(subject, selector, self.flag("deleted")).cloned();
            find(&subject).or_else(|error| {
                let others = state.in_other_contexts(&subject);
                let mut readable = others.iter().filter(|it| self.allows(Operation::Read, it));
                readable.find_map(|it| find(it).ok()).ok_or(error)
            })?
        };
        self.format(&schema, ALL_FIELDS, form).await
    }

    /// The latest version whose metadata properties include every `key` with its `value`.
    pub(super) async fn get_by_metadata(&self, subject: &str) -> Result<String> {
        let subject = self.resolve(Operation::Read, subject).await?;
        if self.parameters("key").count() != self.parameters("value").count() {
            return Err(ApiError::new(400, "Each parameter key needs one parameter value."));
        }
        let wanted = self.parameters("key").zip(self.parameters("value"));
        let wanted: Vec<_> =
            wanted.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let versions: Vec<Stored> = {
            let (state, deleted) = (self.registry.store.state(), self.flag("deleted"));
            state.version(&subject, VersionSelector::Latest, deleted)?;
            state.versions(&subject, deleted).cloned().collect()
        };
        let matches = move |schema: &Stored| {
            let properties = schema.definition.metadata().properties;
            schema.definition.metadata.is_some()
                && wanted.iter().all(|(key, value)| properties.get(key) == Some(value))
        };
        let find = move |_: &Store| Ok(versions.into_iter().rfind(matches));
        let schema = self.registry.compute(&self.permissions, find).await?;
        self.format(&schema.ok_or_else(schema_not_found)?, ALL_FIELDS, Form::Object).await
    }

    pub(super) async fn referenced_by(&self, subject: &str, version: &str) -> Result<Value> {
        let subject = self.resolve(Operation::Read, subject).await?;
        let selector = parse_version(version)?;
        let state = self.registry.store.state();
        let referrers =
            state.referrers(state.version(&subject, selector, true)?, self.flag("deleted"));
        let visible = referrers.filter(|it| self.allows(Operation::Describe, &it.subject));
        self.list(visible.map(|it| it.id).collect::<BTreeSet<_>>().into_iter())
    }

    /// Requires `read` on at least one subject that has the schema.
    pub(super) async fn get_schema(&self, key: SchemaKey, form: Form) -> Result<String> {
        let hint = self.subject(self.parameter("subject").unwrap_or_default())?;
        let store = &self.registry.store;
        let find = || {
            let state = store.state();
            let hint = state.alias_target(&hint).unwrap_or_else(|| hint.clone());
            let readable = |it: &&Stored| self.allows(Operation::Read, &it.subject);
            let preferred = match key {
                SchemaKey::Id(id) if !hint.is_empty() => state.latest_with_id(&hint, id),
                // The same references can lead to different schemas in two contexts.
                SchemaKey::Guid(guid) if !hint.is_empty() => {
                    state.with_guid(guid).find(|it| *it.subject == *hint)
                }
                _ => None,
            };
            preferred
                .filter(readable)
                .or_else(|| key.versions(&state, &hint).find(readable))
                .cloned()
        };
        // An id never changes its schema, so a local hit needs no request to the leader. A hit in
        // another subject is rechecked, because a newer write could select another context.
        let is_final = |it: &Stored| subject::split(&hint).1.is_empty() || *it.subject == *hint;
        let with_max_id = self.flag("fetchMaxId");
        let is_cached = store.is_loaded() && !with_max_id;
        let mut schema = if is_cached { find().filter(is_final) } else { None };
        if schema.is_none() {
            store.sync().await?;
            schema = find();
        }
        let Some(schema) = schema else { return Err(self.inaccessible(key, &hint)) };
        let fields = [Field::Subject, Field::Version, Field::Status, Field::MaxId];
        match key {
            SchemaKey::Id(_) if with_max_id => self.format(&schema, &fields, form).await,
            SchemaKey::Id(_) => self.format(&schema, &fields[..3], form).await,
            SchemaKey::Guid(_) => self.format(&schema, &[Field::Status], form).await,
        }
    }

    /// The error for a schema without a readable version. It does not reveal the subjects.
    fn inaccessible(&self, key: SchemaKey, hint: &str) -> ApiError {
        if key.versions(&self.registry.store.state(), hint).next().is_none() {
            return schema_not_found();
        }
        let resource = match key {
            SchemaKey::Id(id) => format!("/schemas/ids/{id}"),
            SchemaKey::Guid(guid) => format!("/schemas/guids/{guid}"),
        };
        self.permissions.deny(Operation::Read, &resource)
    }

    pub(super) async fn subjects_of(&self, key: SchemaKey) -> Result<Value> {
        let versions = self.visible_versions(key).await?;
        self.list(versions.iter().map(|it| &*it.subject).collect::<BTreeSet<_>>().into_iter())
    }

    pub(super) async fn versions_of(&self, key: SchemaKey) -> Result<Value> {
        let versions = self.visible_versions(key).await?;
        self.list(
            versions.iter().map(|it| json!({ "subject": &*it.subject, "version": it.version })),
        )
    }

    pub(super) async fn ids_of(&self, key: SchemaKey) -> Result<Value> {
        let versions = self.visible_versions(key).await?;
        let ids: BTreeSet<_> =
            versions.iter().map(|it| (subject::split(&it.subject).0, it.id)).collect();
        self.list(ids.into_iter().map(|(context, id)| json!({ "context": context, "id": id })))
    }

    async fn visible_versions(&self, key: SchemaKey) -> Result<Vec<Stored>> {
        let hint = self.subject(self.parameter("subject").unwrap_or_default())?;
        let store = self.synced().await?;
        let hint = store.state().alias_target(&hint).unwrap_or(hint);
        let is_visible = |it: &&Stored| self.allows(Operation::Describe, &it.subject);
        let mut versions: Vec<_> =
            key.versions(&store.state(), &hint).filter(is_visible).cloned().collect();
        if versions.is_empty() {
            return Err(self.inaccessible(key, &hint));
        }
        versions.retain(|it| self.is_listed(it.deleted));
        Ok(versions)
    }

    /// Builds the response body for `schema` and applies `format` and `referenceFormat`.
    async fn format(&self, schema: &Stored, fields: &[Field], form: Form) -> Result<String> {
        let mut response = SchemaResponse::new(schema, fields);
        if fields.contains(&Field::MaxId) {
            let context = subject::split(&schema.subject).0;
            response.max_id = Some(self.registry.store.state().max_id(context));
        }
        let (text, mut references);
        if let Some(format) = self.schema_format()?.filter(|it| it.applies_to(schema)) {
            let (schema, permissions) = (Arc::clone(schema), self.permissions.clone());
            let work = move |store: &Store| formatted(store, &schema, format, &permissions);
            text = self.registry.compute(&self.permissions, work).await?;
            response.schema = &text;
        }
        let reference_format = self.parameter("referenceFormat").unwrap_or_default();
        if !["", "default", "qualified"].contains(&reference_format) {
            return Err(ApiError::new(400, "The referenceFormat must be default or qualified."));
        }
        if reference_format == "qualified" {
            references = schema.definition.references.clone();
            for reference in references.iter_mut().filter(|it| !it.subject.starts_with(":.")) {
                reference.subject =
                    subject::qualify(subject::split(&schema.subject).0, &reference.subject);
            }
            response.references = &references;
        }
        match form {
            Form::Object => serde_json::to_string(&response).map_err(crate::internal),
            Form::Text => Ok(response.schema.to_owned()),
        }
    }

    pub(super) async fn get_config(&self, scope: &str) -> Result<Value> {
        let scope = self.authorize(Operation::Describe, scope)?;
        let state = self.synced().await?.state();
        if !scope.is_empty() && !state.configs.contains_key(&scope) && !self.flag("defaultToGlobal")
        {
            return Err(error!(CONFIG_NOT_FOUND, "Subject '{scope}' has no config of its own."));
        }
        Ok(state.effective_config(&scope).into())
    }

    pub(super) async fn get_mode(&self, scope: &str) -> Result<Value> {
        let scope = self.authorize(Operation::Describe, scope)?;
        let state = self.synced().await?.state();
        if !scope.is_empty() && !state.modes.contains_key(&scope) && !self.flag("defaultToGlobal") {
            return Err(error!(MODE_NOT_FOUND, "Subject '{scope}' has no mode of its own."));
        }
        Ok(json!({ "mode": state.effective_mode(&scope) }))
    }
}
