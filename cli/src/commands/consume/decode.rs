//! Converts keys and values in Confluent's wire format to JSON. Data that cannot be decoded is
//! printed unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use client::{Cluster, RecordView};
use protocol::schema_id::{RecordPart, SchemaId};
use runtime::{Nanos, World};
use service_schemas::Schema;

use super::ConsumeArgs;
use crate::support::connect::cluster_config;
use crate::support::error::CliError;
use crate::support::output::{Decoded, Format, TemplatePart};
use crate::support::registry_client::{
    RegistryClient, RegistryClientArgs, RegistryError, is_loopback,
};

/// How long a failed lookup is remembered, and the minimum time between warnings.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum failed lookups per interval, for keys and for values. Arbitrary binary data can look
/// like a new schema id in every record.
const FAILURES_MAX: usize = 100;
const CACHED_SCHEMAS_MAX: usize = 1000;

/// The schema flags of `corelog consume`.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Schema registry")]
pub(super) struct DecodeArgs {
    /// Print keys and values that have a schema id as JSON, and fail if the registry is
    /// unavailable; see below.
    #[arg(long)]
    decode: bool,
    /// Never decode keys and values.
    #[arg(long, conflicts_with = "decode")]
    no_decode: bool,
    #[command(flatten)]
    registry: RegistryClientArgs,
}

pub(super) struct Decoder {
    world: World,
    client: RegistryClient,
    /// Whether an unavailable registry ends the command.
    is_required: bool,
    prints_keys: bool,
    schemas: BTreeMap<SchemaId, Schema>,
    failures: Failures,
}

/// The failures of the current [`RETRY_INTERVAL`].
#[derive(Default)]
struct Failures {
    until: Nanos,
    /// The ids whose lookup failed, for keys and for values.
    ids: [BTreeSet<SchemaId>; 2],
    is_unavailable: bool,
    has_warned: bool,
}

impl Decoder {
    /// Returns a decoder if records are to be decoded. It connects when it first needs a schema.
    pub(super) fn new(args: &ConsumeArgs, cluster: &Cluster) -> Result<Option<Self>, CliError> {
        let DecodeArgs { decode, no_decode, registry } = &args.decoding;
        // The default registry has the right schemas only for a cluster on this machine. A pipe
        // gets the original bytes unless the user has named a registry.
        let is_local_terminal = || {
            let is_local = |it: &String| it.rsplit_once(':').is_some_and(|it| is_loopback(it.0));
            std::io::stdout().is_terminal()
                && cluster_config(&args.cluster).is_ok_and(|it| it.bootstrap.iter().all(is_local))
        };
        let by_default =
            || args.format != Format::Raw && (registry.registry.is_some() || is_local_terminal());
        if *no_decode || !(*decode || by_default()) {
            return Ok(None);
        }
        Ok(Some(Self {
            world: cluster.world().clone(),
            client: RegistryClient::new(registry, &args.cluster)?,
            is_required: *decode,
            prints_keys: match &args.format {
                Format::Value => args.key_separator.is_some(),
                Format::Raw => false,
                Format::Json => true,
                Format::Template(parts) => parts.contains(&TemplatePart::Key),
            },
            schemas: BTreeMap::new(),
            failures: Failures::default(),
        }))
    }

    /// # Errors
    /// With `--decode`, fails if the registry is unavailable or denies access.
    pub(super) async fn decode(&mut self, record: &RecordView<'_>) -> Result<Decoded, CliError> {
        let key = record.key.filter(|_| self.prints_keys);
        Ok(Decoded {
            key: self.decode_part(record, RecordPart::Key, key).await?,
            value: self.decode_part(record, RecordPart::Value, record.value).await?,
        })
    }

    async fn decode_part(
        &mut self,
        record: &RecordView<'_>,
        part: RecordPart,
        data: Option<&[u8]>,
    ) -> Result<Option<String>, CliError> {
        let Some(data) = data else { return Ok(None) };
        let header = part.id_header(&record.headers);
        let Some((id, rest)) = SchemaId::split(header.unwrap_or(data)) else { return Ok(None) };
        if !self.schemas.contains_key(&id) {
            self.look_up(record, part, id).await?;
        }
        let Some(schema) = self.schemas.get(&id) else { return Ok(None) };
        // A header also has the message indexes of Protobuf.
        let decoded = match header {
            Some(_) => schema.decode(&[rest, data].concat()),
            None => schema.decode(rest),
        };
        Ok(decoded.map_err(|error| self.warn(record, part, &format!("{id}: {error}"))).ok())
    }

    /// Adds the schema to the cache, unless this or a recent lookup fails.
    async fn look_up(
        &mut self,
        record: &RecordView<'_>,
        part: RecordPart,
        id: SchemaId,
    ) -> Result<(), CliError> {
        let failures = self.failures();
        let failed = &failures.ids[part as usize];
        if failures.is_unavailable || failed.len() >= FAILURES_MAX || failed.contains(&id) {
            return Ok(());
        }
        // Use another thread, so that a group member keeps sending heartbeats.
        let (client, subject) = (self.client.clone(), format!("{}-{part}", record.topic));
        let found = self.world.blocking(move || client.schema(id, &subject)).await;
        match found.map_err(|panic| CliError::Runtime(panic.into()))? {
            Ok(schema) => {
                if self.schemas.len() >= CACHED_SCHEMAS_MAX {
                    self.schemas.pop_first();
                }
                self.schemas.insert(id, schema);
            }
            Err(error) => {
                let is_unknown = matches!(error.code(), Some(40400..=40499))
                    || matches!(error, RegistryError::Schema(_));
                if self.is_required && !is_unknown {
                    return Err(error.into());
                }
                self.warn(record, part, &format!("{id}: {error}"));
                self.failures.is_unavailable |= matches!(error, RegistryError::Unreachable { .. });
                self.failures.ids[part as usize].insert(id);
            }
        }
        Ok(())
    }

    fn failures(&mut self) -> &mut Failures {
        let now = self.world.now();
        if now >= self.failures.until {
            self.failures = Failures { until: now + RETRY_INTERVAL, ..Failures::default() };
        }
        &mut self.failures
    }

    fn warn(&mut self, record: &RecordView<'_>, part: RecordPart, reason: &str) {
        if !std::mem::replace(&mut self.failures().has_warned, true) {
            let RecordView { partition, offset, .. } = *record;
            tracing::warn!(partition, offset, reason, "a {part} is printed without decoding");
        }
    }
}
