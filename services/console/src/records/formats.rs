//! The formats that a user chooses for keys and values without a schema id.

use std::sync::Arc;

use protocol::schema_id::{RecordPart, SchemaId};
use ring::digest::{SHA256, digest};
use service_schemas::{Deserializer, Schema, SchemaType};
use utoipa::IntoParams;

use crate::error::{Error, Result};
use crate::registry::{MAX_CACHED_BYTES, MIN_ENTRY_BYTES, SchemaLookup};
use crate::request::Request;

/// An uploaded schema is cached under its digest and this id, which no record's schema has.
const UPLOADED: SchemaId = SchemaId::Number(0);

/// The query parameters that choose the formats. The default is the registered schema, if any.
#[derive(Default, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Formats {
    /// `text`, `hex`, `int16`, `int32`, `int64`, `float`, `double`, `uuid`, or the result of `POST
    /// /formats`.
    #[param(value_type = Option<String>)]
    key_format: Option<Deserializer>,
    /// Like `key_format`.
    #[param(value_type = Option<String>)]
    value_format: Option<Deserializer>,
}

impl Formats {
    /// Fails with 410 if an uploaded schema has expired.
    pub(crate) fn parse(request: &Request) -> Result<Self> {
        let parse = |name: &str| {
            let Some(text) = request.text(name) else { return Ok(None) };
            let Some((id, message)) = text.split_once(':') else {
                let invalid = || {
                    Error::invalid(format_args!("{name} must be one of {}", Deserializer::NAMES))
                };
                return Deserializer::named(text).map(Some).ok_or_else(invalid);
            };
            let found = request.cached_schema(id, UPLOADED);
            let found =
                found.ok_or_else(|| Error::new(410, "the schema has expired; upload it again"))?;
            Deserializer::with_schema(found.schema?, Some(message).filter(|it| !it.is_empty()))
                .map(Some)
                .map_err(Error::invalid)
        };
        Ok(Self { key_format: parse("key_format")?, value_format: parse("value_format")? })
    }

    pub(crate) fn of(&self, part: RecordPart) -> Option<&Deserializer> {
        if part == RecordPart::Key { &self.key_format } else { &self.value_format }.as_ref()
    }
}

/// Parses and caches a schema, and returns the name of its format.
pub(crate) async fn upload(
    request: &Request,
    kind: SchemaType,
    text: String,
    message: Option<String>,
) -> Result<String> {
    request.acquire_reader_permit().await?;
    let id: String = digest(&SHA256, format!("{kind}{text}").as_bytes())
        .as_ref()
        .iter()
        .map(|it| format!("{it:02x}"))
        .collect();
    let format = format!("{id}:{}", message.as_deref().unwrap_or_default());
    let parse = move || {
        let schema = Arc::new(Schema::parse_stored(kind, &text, &[])?);
        Deserializer::with_schema(Arc::clone(&schema), message.as_deref())?;
        Ok::<_, service_schemas::Error>(SchemaLookup {
            bytes: schema.prepare().max(MIN_ENTRY_BYTES),
            schema: Ok(schema),
        })
    };
    let lookup = request.blocking(parse).await?.map_err(Error::invalid)?;
    if lookup.bytes > MAX_CACHED_BYTES / 4 {
        return Err(Error::new(413, "the schema is too large; use it with corelog consume"));
    }
    request.console.schemas.insert(
        (request.identity.key.clone(), id, UPLOADED),
        lookup,
        request.console.world.now(),
    );
    Ok(format)
}
