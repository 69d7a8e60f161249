//! `corelog schema`: manages the subjects of a Confluent-compatible schema registry.

mod import;
mod source;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::{Value, json};
use similar::TextDiff;

use self::source::{FileArgs, pretty};
use crate::support::args::ClusterArgs;
use crate::support::error::CliError;
use crate::support::print::{new_table, print_line};
use crate::support::registry_client::{
    Definition, Registered, RegistryClient, RegistryClientArgs, RegistryError, SUBJECT_NOT_FOUND,
    Version, escape,
};

/// The exit code of `check` for an incompatible schema. Errors exit with 1, usage errors with 2.
const INCOMPATIBLE: u8 = 3;

const SUBJECT_SOFT_DELETED: u64 = 40404;
const VERSION_SOFT_DELETED: u64 = 40406;

/// Arguments of `corelog schema`.
#[derive(Debug, Args)]
#[command(after_help = "\
A subject is a named sequence of schema versions. Serializers use the subjects TOPIC-value and
TOPIC-key. These commands work with any registry that has Confluent's REST API.

Examples:
  corelog schema register orders-value order.avsc
  corelog schema check orders-value order.avsc
  corelog schema list --registry https://registry.example.com")]
pub(crate) struct SchemaArgs {
    #[command(subcommand)]
    command: SchemaCommand,
}

#[derive(Debug, Subcommand)]
enum SchemaCommand {
    /// List the subjects, or the versions of one subject.
    #[command(after_help = "\
Examples:
  corelog schema list
  corelog schema list orders-value")]
    List {
        /// Subject whose versions to list.
        subject: Option<String>,
        /// Include soft-deleted subjects and versions.
        #[arg(long)]
        deleted: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Print a schema.
    #[command(after_help = "\
Examples:
  corelog schema get orders-value > order.avsc
  corelog schema get orders-value 2 --json     with its id, type and references
  corelog schema get --id 17")]
    #[command(visible_alias = "describe")]
    Get {
        /// Subject of the schema.
        #[arg(required_unless_present = "id")]
        subject: Option<String>,
        /// Version number, or latest.
        #[arg(value_name = "VERSION", default_value = "latest")]
        number: Version,
        /// Look the schema up by the id that records carry.
        #[arg(long, conflicts_with = "subject")]
        id: Option<i32>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Register a schema as the next version of a subject.
    #[command(after_help = "\
A schema that the subject already has keeps its id and version. An incompatible one is rejected.
A Protobuf import refers to the latest version of the subject that is named like the imported path,
unless --reference names another.

Examples:
  corelog schema register orders-value order.avsc
  corelog schema register shop/money.proto shop/money.proto
  corelog schema register orders-value order.proto
  corelog schema register orders-value order.avsc --reference shop.Money=money:2")]
    #[command(visible_alias = "create")]
    Register {
        /// Subject, such as TOPIC-value.
        subject: String,
        /// Schema file; `-` reads standard input.
        file: PathBuf,
        /// Normalize the schema, so that the order of its properties and options does not matter.
        #[arg(long)]
        normalize: bool,
        #[command(flatten)]
        format: FileArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Check a schema against a subject's compatibility level, without registering it.
    #[command(after_help = "\
Exit codes:
  0  the schema is compatible, or the subject has no versions
  1  the check failed: the schema is invalid, or the registry is unreachable
  2  the arguments are invalid
  3  the schema is incompatible

Examples:
  corelog schema check orders-value order.avsc")]
    Check {
        /// Subject, such as TOPIC-value.
        subject: String,
        /// Schema file; `-` reads standard input.
        file: PathBuf,
        #[command(flatten)]
        format: FileArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show the differences between two versions, or between a version and a file.
    #[command(after_help = "\
Both schemas are printed in the registry's form first, so layout and comments make no difference.

Examples:
  corelog schema diff orders-value              the last two versions
  corelog schema diff orders-value 1 3
  corelog schema diff orders-value order.avsc   the latest version and a file")]
    Diff {
        /// Subject, such as TOPIC-value.
        subject: String,
        /// Up to two versions or files. A single one is compared with the latest version.
        #[arg(value_name = "VERSION|FILE", num_args = 0..=2)]
        sides: Vec<String>,
        #[command(flatten)]
        format: FileArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show or set the compatibility level of a subject, or the registry's default.
    #[command(after_help = "\
Examples:
  corelog schema compatibility orders-value
  corelog schema compatibility orders-value --set full_transitive")]
    Compatibility {
        /// Subject, such as TOPIC-value [default: all subjects without a level of their own].
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        subject: Option<String>,
        /// The new level: none, or backward, forward or full, each optionally with _transitive.
        #[arg(long, value_name = "LEVEL")]
        set: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Print a record with placeholder values for the latest schema of a subject.
    #[command(after_help = "\
Examples:
  corelog schema sample orders-value | jq -c '.id = 7' | corelog produce orders --schema")]
    Sample {
        /// Subject, such as TOPIC-value.
        subject: String,
        /// The Protobuf message type [default: the first in the schema].
        #[arg(long, value_name = "NAME")]
        message: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Copy another registry with its ids, versions, references and settings.
    Import(Box<import::ImportArgs>),
    /// Delete a subject or one of its versions.
    #[command(after_help = "\
After the default soft deletion, consumers can still look the schema up by its id. After --permanent
they may no longer be able to decode the records that were written with it.

Examples:
  corelog schema delete orders-value 3
  corelog schema delete orders-value --permanent")]
    Delete {
        /// Subject, such as TOPIC-value.
        subject: String,
        /// Version number, or latest [default: all versions].
        #[arg(value_name = "VERSION")]
        number: Option<Version>,
        /// Delete permanently.
        #[arg(long)]
        permanent: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// The flags of every subcommand. The credentials have the same names as for the cluster.
#[derive(Debug, Args)]
struct CommonArgs {
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    registry: RegistryClientArgs,
}

/// Runs the subcommand and writes its output to `out`.
pub(crate) fn run(args: SchemaArgs, out: &mut dyn Write) -> Result<ExitCode, CliError> {
    match args.command {
        SchemaCommand::List { subject: None, deleted, common } => {
            Run::new(common, out)?.list_subjects(deleted)?;
        }
        SchemaCommand::List { subject: Some(subject), deleted, common } => {
            Run::new(common, out)?.list_versions(&subject, deleted)?;
        }
        SchemaCommand::Get { subject, number, id, common } => {
            let subject = subject.unwrap_or_default();
            let by_version = || format!("/subjects/{}/versions/{number}", escape(&subject));
            Run::new(common, out)?
                .get(&id.map_or_else(by_version, |id| format!("/schemas/ids/{id}")))?;
        }
        SchemaCommand::Register { subject, file, normalize, format, common } => {
            let mut run = Run::new(common, out)?;
            let schema = format.read(&file, &run.client)?;
            run.register(&subject, &schema, normalize)?;
        }
        SchemaCommand::Check { subject, file, format, common } => {
            let mut run = Run::new(common, out)?;
            let schema = format.read(&file, &run.client)?;
            return run.check(&subject, &schema);
        }
        SchemaCommand::Diff { subject, sides, format, common } => {
            Run::new(common, out)?.diff(&subject, &sides, &format)?;
        }
        SchemaCommand::Compatibility { subject, set, common } => {
            Run::new(common, out)?.compatibility(subject.as_deref(), set)?;
        }
        SchemaCommand::Sample { subject, message, common } => {
            let Run { client, out, .. } = Run::new(common, out)?;
            let schema = client.parse(&client.version(&subject, Version::Latest)?.definition)?;
            print_line(out, &schema.sample(message.as_deref()).map_err(RegistryError::from)?)?;
        }
        SchemaCommand::Import(args) => return import::run(*args, out),
        SchemaCommand::Delete { subject, number, permanent, common } => {
            Run::new(common, out)?.delete(&subject, number, permanent)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

struct Run<'a> {
    client: RegistryClient,
    json: bool,
    out: &'a mut dyn Write,
}

impl<'a> Run<'a> {
    fn new(args: CommonArgs, out: &'a mut dyn Write) -> Result<Self, CliError> {
        let CommonArgs { json, cluster, registry } = args;
        Ok(Self { client: RegistryClient::new(&registry, &cluster)?, json, out })
    }

    fn print(&mut self, json: &Value, text: &str) -> Result<(), CliError> {
        if self.json { print_line(self.out, &json.to_string()) } else { print_line(self.out, text) }
    }

    fn compatibility(
        &mut self,
        subject: Option<&str>,
        set: Option<String>,
    ) -> Result<(), CliError> {
        let path = subject.map_or("/config".to_owned(), |it| format!("/config/{}", escape(it)));
        let (config, key): (Value, _) = match set {
            Some(level) => (
                self.client.put(&path, &json!({ "compatibility": level.to_uppercase() }))?,
                "compatibility",
            ),
            None => {
                (self.client.get(&format!("{path}?defaultToGlobal=true"))?, "compatibilityLevel")
            }
        };
        let level =
            config[key].as_str().ok_or_else(|| RegistryError::Response(format!("no {key}")))?;
        self.print(&json!({ "subject": subject, "compatibility": level }), level)
    }

    fn list_subjects(&mut self, deleted: bool) -> Result<(), CliError> {
        let subjects: Vec<String> = self.client.get(&format!("/subjects?deleted={deleted}"))?;
        subjects.iter().try_for_each(|subject| self.print(&json!({ "subject": subject }), subject))
    }

    fn versions(&self, subject: &str, deleted: bool) -> Result<Vec<i32>, RegistryError> {
        let path = format!("/subjects/{}/versions?deleted={deleted}", escape(subject));
        let mut versions: Vec<i32> = self.client.get(&path)?;
        versions.sort_unstable();
        Ok(versions)
    }

    fn list_versions(&mut self, subject: &str, deleted: bool) -> Result<(), CliError> {
        let live = match self.versions(subject, false) {
            Err(error) if deleted && error.code() == Some(SUBJECT_NOT_FOUND) => Vec::new(),
            live => live?,
        };
        let all = if deleted { self.versions(subject, true)? } else { live.clone() };
        let mut table = new_table(&["VERSION", "ID", "TYPE", "STATE"]);
        for version in all {
            let path = format!("/subjects/{}/versions/{version}?deleted=true", escape(subject));
            let Registered { id, definition, .. } = self.client.get(&path)?;
            let (kind, is_deleted) = (definition.schema_type()?.as_str(), !live.contains(&version));
            if self.json {
                let line = json!({
                    "subject": subject, "version": version, "id": id, "schemaType": kind,
                    "deleted": is_deleted,
                });
                print_line(self.out, &line.to_string())?;
            }
            let state = if is_deleted { "deleted" } else { "active" };
            table.add_row([&version.to_string(), &id.to_string(), kind, state]);
        }
        if self.json { Ok(()) } else { print_line(self.out, &table.trim_fmt()) }
    }

    fn get(&mut self, path: &str) -> Result<(), CliError> {
        let response: Value = self.client.get(path)?;
        let definition = Definition::deserialize(&response)
            .map_err(|error| RegistryError::Response(error.to_string()))?;
        self.print(&response, pretty(definition.schema_type()?, &definition.schema).trim_end())
    }

    fn register(
        &mut self,
        subject: &str,
        schema: &Definition,
        normalize: bool,
    ) -> Result<(), CliError> {
        #[derive(Deserialize)]
        struct Response {
            id: i32,
            version: Option<i32>,
        }
        let path = |suffix| format!("/subjects/{}{suffix}?normalize={normalize}", escape(subject));
        let Response { id, version } = self.client.post(&path("/versions"), schema)?;
        let version = match version {
            Some(version) => version,
            // Older registries respond with only the id.
            None => self.client.post::<Registered>(&path(""), schema)?.version,
        };
        self.print(
            &json!({ "subject": subject, "version": version, "id": id }),
            &format!("registered {subject} version {version} with id {id}"),
        )
    }

    fn check(&mut self, subject: &str, schema: &Definition) -> Result<ExitCode, CliError> {
        #[derive(Deserialize)]
        struct Response {
            is_compatible: bool,
            messages: Option<Vec<String>>,
        }
        let path = format!("/compatibility/subjects/{}/versions?verbose=true", escape(subject));
        let (is_compatible, messages) = match self.client.post::<Response>(&path, schema) {
            Ok(response) => (response.is_compatible, response.messages.unwrap_or_default()),
            Err(error) if error.code() == Some(SUBJECT_NOT_FOUND) => (true, Vec::new()),
            Err(error) => return Err(error.into()),
        };
        // Only without `verbose` is an invalid schema an error.
        if messages.iter().any(|it| it.starts_with("Invalid schema")) {
            self.client.post::<Value>(path.trim_end_matches("?verbose=true"), schema)?;
        }
        let result = if is_compatible { "compatible" } else { "incompatible" };
        let mut lines = vec![format!("{result} with {subject}")];
        lines.extend(messages.iter().map(|message| format!("  {message}")));
        let json = json!({ "subject": subject, "compatible": is_compatible, "messages": messages });
        self.print(&json, &lines.join("\n"))?;
        Ok(if is_compatible { ExitCode::SUCCESS } else { INCOMPATIBLE.into() })
    }

    fn diff(&mut self, subject: &str, sides: &[String], format: &FileArgs) -> Result<(), CliError> {
        let latest = || Version::Latest.to_string();
        let sides = match sides {
            [old, new, ..] => [old.clone(), new.clone()],
            [old] if old.parse::<Version>().is_ok() => [old.clone(), latest()],
            [file] => [latest(), file.clone()],
            [] => match self.versions(subject, false)?[..] {
                [.., old, new] => [old.to_string(), new.to_string()],
                _ => return Err(CliError::Usage(format!("{subject} has only one version"))),
            },
        };
        let load = |side: &str| -> Result<(String, String), CliError> {
            let mut contract = Vec::new();
            let (label, definition) = match side.parse() {
                Ok(version) => {
                    let found = self.client.version(subject, version)?;
                    // A file has no contract, and would inherit that of the latest version.
                    if sides.iter().all(|it| it.parse::<Version>().is_ok()) {
                        contract = vec![("metadata", found.metadata), ("ruleSet", found.rule_set)];
                    }
                    (format!("{subject} version {}", found.version), found.definition)
                }
                Err(_) => (side.to_owned(), format.read(Path::new(side), &self.client)?),
            };
            let schema = self.client.parse(&definition).map_err(|error| match error {
                RegistryError::Schema(error) => CliError::Usage(format!("{label}: {error}")),
                error => error.into(),
            })?;
            let mut text = pretty(schema.schema_type(), schema.text());
            for it in definition.references.iter().flatten() {
                text += &format!("reference {}={}:{}\n", it.name, it.subject, it.version);
            }
            text.extend(
                contract.into_iter().filter_map(|(name, it)| Some(format!("{name} {:#}\n", it?))),
            );
            Ok((label, text))
        };
        let ((from, old), (to, new)) = (load(&sides[0])?, load(&sides[1])?);
        let diff = TextDiff::from_lines(old.as_str(), new.as_str());
        let diff = diff.unified_diff().header(&from, &to).to_string();
        let text = if old == new { "no differences" } else { diff.trim_end() };
        self.print(&json!({ "from": from, "to": to, "equal": old == new, "diff": diff }), text)
    }

    fn delete(
        &mut self,
        subject: &str,
        version: Option<Version>,
        permanent: bool,
    ) -> Result<(), CliError> {
        // Resolve `latest` once: it means another version after the soft deletion.
        let version = match version {
            Some(Version::Latest) => Some(self.client.version(subject, Version::Latest)?.version),
            Some(Version::Number(number)) => Some(number),
            None => None,
        };
        let delete = |permanent: bool| {
            let (subject, query) = (escape(subject), format!("?permanent={permanent}"));
            match version {
                Some(version) => {
                    let path = format!("/subjects/{subject}/versions/{version}{query}");
                    self.client.delete::<i32>(&path).map(|version| vec![version])
                }
                None => self.client.delete(&format!("/subjects/{subject}{query}")),
            }
        };
        let versions = match delete(false) {
            Ok(_)
            | Err(RegistryError::Rejected {
                code: SUBJECT_NOT_FOUND | SUBJECT_SOFT_DELETED | VERSION_SOFT_DELETED,
                ..
            }) if permanent => delete(true)?,
            versions => versions?,
        };
        let how = if permanent { "permanently deleted" } else { "soft-deleted" };
        let numbers: Vec<_> = versions.iter().map(i32::to_string).collect();
        let noun = if numbers.len() == 1 { "version" } else { "versions" };
        self.print(
            &json!({ "subject": subject, "versions": versions, "permanent": permanent }),
            &format!("{how} {subject} {noun} {}", numbers.join(", ")),
        )
    }
}
