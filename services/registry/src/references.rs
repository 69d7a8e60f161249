//! Resolves the references of a schema, and parses stored schemas with them.

use std::collections::BTreeSet;

use client::acl::Operation;
use schema_records::SchemaReference;
use service_http::Permissions;
use service_schemas::limits::MAX_REFERENCES;
use service_schemas::{Reference, Schema, SchemaType};

use crate::error::{Result, error, invalid_schema};
use crate::record::SchemaVersion;
use crate::response::Format;
use crate::state::{State, Stored, VersionSelector};
use crate::store::Store;
use crate::subject;

/// The direct and indirect references of a schema, each after its own references.
#[derive(Default)]
pub(crate) struct Dependencies {
    names: BTreeSet<String>,
    pub(crate) resolved: Vec<(String, Stored)>,
}

impl Dependencies {
    pub(crate) fn of(state: &State, subject: &str, references: &[SchemaReference]) -> Result<Self> {
        let mut dependencies = Self::default();
        dependencies.add(state, subject, references)?;
        Ok(dependencies)
    }

    fn add(&mut self, state: &State, subject: &str, references: &[SchemaReference]) -> Result<()> {
        for reference in references {
            if !self.names.insert(reference.name.clone()) {
                continue;
            }
            // This also bounds the recursion.
            if self.names.len() > MAX_REFERENCES {
                return Err(error!(INVALID_SCHEMA, "More than {MAX_REFERENCES} references."));
            }
            let target = resolve(state, subject, reference, true)?;
            self.add(state, &target.subject, &target.definition.references)?;
            self.resolved.push((reference.name.clone(), target));
        }
        Ok(())
    }

    /// Requires `read` on every subject, because a response can quote any of their definitions.
    pub(crate) fn authorize(&self, permissions: &Permissions) -> Result<()> {
        let mut subjects = self.resolved.iter().map(|(_, target)| &target.subject);
        subjects.try_for_each(|it| permissions.require(Operation::Read, &subject::resource(it)))
    }

    pub(crate) fn references(&self) -> Vec<Reference<'_>> {
        let resolved = self.resolved.iter();
        resolved.map(|(name, target)| Reference { name, text: &target.definition.text }).collect()
    }
}

/// The version that `reference` in a schema of `subject` points to. Version -1 is the latest.
pub(crate) fn resolve(
    state: &State,
    subject: &str,
    reference: &SchemaReference,
    include_deleted: bool,
) -> Result<Stored> {
    let target = subject::qualify(subject::split(subject).0, &reference.subject);
    let selector = match reference.version {
        -1 => VersionSelector::Latest,
        number => VersionSelector::Number(number),
    };
    let found = state.version(&target, selector, include_deleted && reference.version != -1);
    found.cloned().map_err(|cause| {
        error!(INVALID_SCHEMA, "Cannot resolve the reference {:?}: {cause}", reference.name)
    })
}

/// Parses a stored schema with its references.
pub(crate) fn parse_stored(store: &Store, stored: &SchemaVersion) -> Result<Schema> {
    let SchemaVersion { subject, version, definition, .. } = stored;
    let dependencies = Dependencies::of(&store.state(), subject, &definition.references)?;
    let parsed = definition.schema_type.parse().and_then(|schema_type| {
        Schema::parse_stored(schema_type, &definition.text, &dependencies.references())
    });
    parsed.map_err(|cause| error!(INVALID_SCHEMA, "Stored version {version} is unusable: {cause}"))
}

/// The text of a stored schema in `format`. The resolved form needs `read` on all references.
pub(crate) fn formatted(
    store: &Store,
    stored: &SchemaVersion,
    format: Format,
    permissions: &Permissions,
) -> Result<String> {
    let text = match format {
        Format::Serialized => parse_stored(store, stored)?.serialized(),
        Format::Resolved => parse_readable_avro(store, stored, permissions)?.resolved(false),
    };
    text.map_err(invalid_schema)
}

/// Like [`parse_stored`], and requires `read` on all references.
pub(crate) fn parse_readable_avro(
    store: &Store,
    stored: &SchemaVersion,
    permissions: &Permissions,
) -> Result<Schema> {
    // The same versions must be authorized and parsed, because an import can replace one.
    let dependencies =
        Dependencies::of(&store.state(), &stored.subject, &stored.definition.references)?;
    dependencies.authorize(permissions)?;
    let parsed =
        Schema::parse_stored(SchemaType::Avro, &stored.definition.text, &dependencies.references());
    parsed.map_err(invalid_schema)
}
