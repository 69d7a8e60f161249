//! `corelog produce --schema`: converts JSON input to Confluent's wire format.

use std::borrow::Cow;

use clap::Args;
use protocol::schema_id::RecordPart;
use service_schemas::Schema;

use crate::support::args::ClusterArgs;
use crate::support::error::CliError;
use crate::support::registry_client::{RegistryClient, RegistryClientArgs, split_version};

/// The schema flags of `corelog produce`.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Schema registry")]
pub(super) struct EncodeArgs {
    /// Read each value as JSON and encode it with a registered schema: SUBJECT[:VERSION], or a
    /// version of TOPIC-value [default: its latest].
    #[expect(rustdoc::broken_intra_doc_links, reason = "the brackets are help text")]
    #[arg(long, value_name = "SCHEMA", num_args = 0..=1, default_missing_value = "latest")]
    #[arg(conflicts_with_all = ["format", "chunk"])]
    schema: Option<String>,
    /// Like --schema, for keys and TOPIC-key.
    #[arg(long, value_name = "SCHEMA", num_args = 0..=1, default_missing_value = "latest")]
    #[arg(conflicts_with_all = ["format", "chunk"])]
    key_schema: Option<String>,
    /// The Protobuf message type of values [default: the first in the schema].
    #[arg(long, value_name = "NAME", requires = "schema")]
    message: Option<String>,
    /// The Protobuf message type of keys [default: the first in the schema].
    #[arg(long, value_name = "NAME", requires = "key_schema")]
    key_message: Option<String>,
    #[command(flatten)]
    registry: RegistryClientArgs,
}

/// The schemas for keys and values, where requested.
#[derive(Debug, Default)]
pub(super) struct Encoder {
    key: Option<PartSchema>,
    value: Option<PartSchema>,
}

#[derive(Debug)]
struct PartSchema {
    id: i32,
    schema: Schema,
    message: Option<String>,
}

impl Encoder {
    /// Fetches the schemas that `args` name. Without any, the registry is not contacted.
    pub(super) fn new(
        args: &EncodeArgs,
        topic: &str,
        cluster: &ClusterArgs,
    ) -> Result<Self, CliError> {
        if args.schema.is_none() && args.key_schema.is_none() {
            return Ok(Self::default());
        }
        let client = RegistryClient::new(&args.registry, cluster)?;
        let fetch = |part: RecordPart, name: Option<&str>, message: Option<String>| {
            let Some(name) = name else { return Ok(None) };
            let own = format!("{topic}-{part}");
            let (subject, version) = name
                .parse()
                .map_or_else(|_| split_version(name), |version| (own.as_str(), version));
            let found = client.version(subject, version)?;
            let schema = client.parse(&found.definition)?;
            Ok::<_, CliError>(Some(PartSchema { id: found.id, schema, message }))
        };
        Ok(Self {
            key: fetch(RecordPart::Key, args.key_schema.as_deref(), args.key_message.clone())?,
            value: fetch(RecordPart::Value, args.schema.as_deref(), args.message.clone())?,
        })
    }

    /// Encodes a key or value. Null, and a part without a schema, are unchanged.
    ///
    /// # Errors
    /// Returns a message with the path of the field that does not match the schema.
    pub(super) fn encode<'a>(
        &self,
        part: RecordPart,
        input: Option<&'a [u8]>,
    ) -> Result<Option<Cow<'a, [u8]>>, String> {
        let schema = if part == RecordPart::Key { &self.key } else { &self.value };
        let (Some(PartSchema { id, schema, message }), Some(input)) = (schema, input) else {
            return Ok(input.map(Cow::Borrowed));
        };
        let json = str::from_utf8(input).map_err(|error| format!("{part}: {error}"))?;
        let encoded = schema.encode(*id, json, message.as_deref());
        encoded.map(|bytes| Some(bytes.into())).map_err(|error| format!("{part}: {error}"))
    }
}
