//! `corelog schema import`: copies another registry.
//!
//! Each step compares the source with the target, so a second run continues an interrupted one.

mod plan;
mod snapshot;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use schema_records::subject::{GLOBAL_SCOPE, context_scope, split};
use serde_json::{Map, Value, json};

use self::plan::{Obstacle, Step};
use self::snapshot::{Snapshot, VersionKey, optional};
use super::{CommonArgs, Run};
use crate::support::error::CliError;
use crate::support::registry_client::{RegistryClient, RegistryError, escape};
use crate::support::settings::Settings;

/// The exit code if something was not copied.
const INCOMPLETE: u8 = 3;
/// The subject that exists for a moment to raise the highest id of a context.
const PLACEHOLDER: &str = "corelog-import-placeholder";
const IMPORT: &str = "IMPORT";
/// What Corelog's registry does not have, with the requests that list it.
const UNSUPPORTED: [(&str, &str); 2] =
    [("encryption key", "/dek-registry/v1/keks"), ("exporter", "/exporters")];

/// Arguments of `corelog schema import`.
#[derive(Debug, Args)]
#[command(after_help = "\
Copies all contexts from --from to --registry, including soft-deleted versions. The source is only
read, and no schema of the target is replaced. Run it again to copy what has changed, or to
continue after an interruption.

Exit codes:
  0  everything was copied, or can be copied
  1  an address is wrong, or a registry is unreachable or denies access
  2  the arguments are invalid
  3  the lines that start with 'not copied' name what is missing

Examples:
  corelog schema import --from http://old-registry:8081 --dry-run
  corelog schema import --from https://old-registry --from-user KEY --from-password-file secret")]
pub(super) struct ImportArgs {
    /// Address of the registry to copy.
    #[arg(long, value_name = "URL")]
    from: String,
    /// CA certificates for an https source, a PEM file [default: the system's].
    #[arg(long, value_name = "FILE")]
    from_ca: Option<PathBuf>,
    /// User for basic authentication at the source.
    #[arg(long, value_name = "NAME", requires = "from_password_file")]
    from_user: Option<String>,
    /// File that contains the password of --from-user.
    #[arg(long, value_name = "FILE", requires = "from_user")]
    from_password_file: Option<PathBuf>,
    /// File that contains a bearer token for the source.
    #[arg(long, value_name = "FILE", conflicts_with = "from_user")]
    from_token_file: Option<PathBuf>,
    /// Show what would be copied and what cannot be, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) fn run(args: ImportArgs, out: &mut dyn Write) -> Result<ExitCode, CliError> {
    let run = Run::new(args.common, out)?;
    let settings = Settings {
        registry: Some(args.from),
        registry_ca: args.from_ca,
        registry_user: args.from_user,
        registry_password_file: args.from_password_file,
        registry_token_file: args.from_token_file,
        ..Settings::default()
    };
    let from = RegistryClient::with_flag(&settings, "--from")?;
    let urls = [from.url(), run.client.url()];
    if urls[0] == urls[1] || urls.iter().any(|it| it.contains("/contexts/")) {
        let usage = "--from and --registry must name two different registries, without a context";
        return Err(CliError::Usage(usage.to_owned()));
    }
    let source = snapshot::read(&from, BTreeSet::new())?;
    let mut target = snapshot::read(&run.client, source.scopes.clone())?;
    if let Some((scope, error)) = target.unreadable.first() {
        let message = format!("cannot read {} in the target: {error}", describe(scope));
        return Err(RegistryError::Response(message).into());
    }
    if let Some((scope, _)) =
        target.modes.iter().find(|it| split(it.0).1.is_empty() && it.1 == "READONLY_OVERRIDE")
    {
        return Err(CliError::Unfinished(format!(
            "{} of the target is in mode READONLY_OVERRIDE",
            describe(scope)
        )));
    }
    target.versions.retain(|key, _| split(&key.0).1 != PLACEHOLDER);
    let mut import =
        Import { run, source: &source, target, dry_run: args.dry_run, changes: 0, problems: 0 };
    for (scope, error) in &source.unreadable {
        import.problem(&describe(scope), format_args!("cannot read the source: {error}"))?;
    }
    for (kind, path) in UNSUPPORTED {
        match optional(from.get::<Vec<String>>(path)) {
            Ok(names) => names.iter().flatten().try_for_each(|name| {
                import.problem(&format!("{kind} {name:?}"), "Corelog does not have this feature")
            })?,
            Err(error) => {
                import.report("skipped", &format!("the check for {kind}s"), Some(&error))?;
            }
        }
    }
    import.copy().inspect_err(|_| {
        if !args.dry_run {
            _ = writeln!(
                std::io::stderr(),
                "The import stopped, and subjects may be in IMPORT mode. Run it again."
            );
        }
    })?;
    Ok(if import.problems == 0 { ExitCode::SUCCESS } else { INCOMPLETE.into() })
}

struct Import<'a> {
    run: Run<'a>,
    source: &'a Snapshot,
    /// Only its modes and its highest ids are updated during the import.
    target: Snapshot,
    dry_run: bool,
    changes: usize,
    problems: usize,
}

impl<'a> Import<'a> {
    fn copy(&mut self) -> Result<(), CliError> {
        let (source, modes) = (self.source, self.target.modes.clone());
        let steps = plan::plan(source, &self.target);
        self.remove_placeholders()?;
        let copied = self.copy_versions(&steps)?;
        // In reverse, because a version can be deleted only after those that reference it.
        for Step { key, version, .. } in steps.iter().rev().filter(|it| copied.contains(it.key)) {
            if version.value.deleted
                && !self.target.versions.get(key).is_some_and(|it| it.value.deleted)
            {
                self.change(&format!("the deletion of {:?} version {}", key.0, key.1), |it| {
                    it.set_mode(&key.0, Some(IMPORT))?;
                    it.run
                        .client
                        .delete::<Value>(&format!("{}/versions/{}", subject_path(&key.0), key.1))
                        .map(drop)
                })?;
            }
        }
        self.reserve_ids()?;
        self.report_extras()?;

        // Settings must not change for the subjects that the target has independently.
        let imported: BTreeSet<_> = copied.iter().map(|it| &it.0).collect();
        let own = self.target.versions.keys().map(|it| &it.0).filter(|it| !imported.contains(it));
        let shared: BTreeSet<_> =
            own.flat_map(|it| [it.clone(), context_scope(it), GLOBAL_SCOPE.to_owned()]).collect();
        for scope in &source.scopes {
            self.copy_config(scope, shared.contains(scope))?;
        }
        for scope in &source.scopes {
            self.copy_mode(scope, modes.get(scope).map(String::as_str), shared.contains(scope))?;
        }

        let Self { changes, problems, dry_run, .. } = *self;
        let (count, total) = (copied.len(), steps.len());
        let verb = if dry_run { "would have" } else { "has" };
        self.run.print(
            &json!({ "status": "summary", "dry_run": dry_run, "source_versions": total,
                "target_versions": count, "changes": changes, "not_copied": problems }),
            &format!("The target {verb} {count} of the {total} versions that were read. Changes: {changes}. Not copied: {problems}."),
        )
    }

    /// Names what only the target has. The source may have removed it since an earlier run.
    fn report_extras(&mut self) -> Result<(), CliError> {
        let versions = self
            .target
            .versions
            .iter()
            .filter(|(key, it)| !it.value.deleted && !self.source.versions.contains_key(key));
        let aliases =
            self.target.configs.iter().filter(|(scope, it)| {
                it.contains_key("alias") && !self.source.scopes.contains(*scope)
            });
        let items = versions
            .map(|(key, _)| format!("{:?} version {}", key.0, key.1))
            .chain(aliases.map(|it| format!("alias {:?}", it.0)));
        Vec::from_iter(items).iter().try_for_each(|it| self.report("only in the target", it, None))
    }

    /// Returns the versions that the target has afterwards.
    fn copy_versions(&mut self, steps: &[Step<'a>]) -> Result<BTreeSet<&'a VersionKey>, CliError> {
        let mut copied = BTreeSet::new();
        for Step { key, version, outcome } in steps {
            let (subject, id) = (&key.0, version.value.id);
            let item = format!("{subject:?} version {} (id {id})", key.1);
            let missing = plan::references(&version.value).find(|it| !copied.contains(it));
            let definition = match (outcome, &missing.map(|it| Obstacle::Reference(it.0, it.1))) {
                (Ok(definition), None) => definition,
                (Err(obstacle), _) | (_, Some(obstacle)) => {
                    self.problem(&item, obstacle)?;
                    continue;
                }
            };
            let mut body = json!(version.value.definition);
            (body["id"], body["version"]) = (id.into(), key.1.into());
            if !self.target.versions.contains_key(key)
                && !self.change(&item, |it| it.register(subject, &body))?
            {
                continue;
            }
            copied.insert(*key);
            let max = self.target.max_ids.entry(context_scope(subject)).or_default();
            *max = id.max(*max);
            let guids = definition.guids().map(|it| it.to_string());
            if version.guid.as_ref().is_some_and(|it| !guids.contains(it)) {
                let reason = "the target prints the schema or its contract differently, so records \
                              that carry this GUID in a header cannot be decoded";
                self.problem(&format!("the GUID of {item}"), reason)?;
            }
        }
        Ok(copied)
    }

    fn register(&mut self, subject: &str, body: &Value) -> Result<(), RegistryError> {
        self.set_mode(subject, Some(IMPORT))?;
        let response: Value =
            self.run.client.post(&format!("{}/versions", subject_path(subject)), body)?;
        if response["id"] != body["id"] {
            let message = format!("schema {} was stored with id {}", body["id"], response["id"]);
            return Err(RegistryError::Response(message));
        }
        Ok(())
    }

    /// Existing records may carry the ids of schemas that were removed or not copied. If the target
    /// assigned them again, consumers would decode those records with the wrong schema.
    fn reserve_ids(&mut self) -> Result<(), CliError> {
        let source = self.source;
        let contexts = source
            .scopes
            .iter()
            .filter(|it| split(it).1.is_empty() && !["", GLOBAL_SCOPE].contains(&it.as_str()));
        for scope in contexts.filter(|it| !source.max_ids.contains_key(*it)) {
            let reason = "it has no schemas, so the source cannot report it; its ids may be reused";
            self.report(
                "skipped",
                &format!("the highest id of {}", describe(scope)),
                Some(&reason),
            )?;
        }
        for (scope, id) in &source.max_ids {
            let item = format!("the highest id of {} ({id})", describe(scope));
            if *id > plan::ID_MAX {
                self.problem(&item, Obstacle::IdTooHigh)?;
            } else if self.target.max_ids.get(scope) < Some(id) {
                let subject = format!("{scope}{PLACEHOLDER}");
                self.change(&item, |it| {
                    // No record can be decoded with an empty union.
                    let result = it.register(&subject, &json!({ "schema": "[]", "id": id }));
                    result.and(it.remove(&subject))
                })?;
            }
        }
        Ok(())
    }

    /// Removes the placeholders of an interrupted run.
    fn remove_placeholders(&mut self) -> Result<(), RegistryError> {
        let found =
            self.target.scopes.iter().filter(|it| !self.dry_run && split(it).1 == PLACEHOLDER);
        Vec::from_iter(found.cloned()).iter().try_for_each(|it| self.remove(it))
    }

    fn remove(&mut self, subject: &str) -> Result<(), RegistryError> {
        for permanent in [false, true] {
            let path = format!("{}?permanent={permanent}", subject_path(subject));
            optional(self.run.client.delete::<Value>(&path))?;
        }
        self.set_mode(subject, None)
    }

    /// Whether a setting that is missing for `scope` is known not to exist in the source.
    fn is_complete(&self, scope: &str) -> bool {
        self.source.unreadable.iter().all(|it| it.0 != scope)
    }

    fn copy_config(&mut self, scope: &str, is_shared: bool) -> Result<(), CliError> {
        let configs = &self.source.configs;
        let mut config = configs.get(scope).cloned().unwrap_or_default();
        // Corelog would inherit this setting, but Confluent's registry does not.
        let normalizes =
            |it: &str| configs.get(it).and_then(|it| it.get("normalize")) == Some(&json!(true));
        if !config.is_empty() && (normalizes(&context_scope(scope)) || normalizes(GLOBAL_SCOPE)) {
            config.entry("normalize").or_insert(false.into());
        }
        // The target reports inherited values too, which this import may be about to change.
        let current = self.target.configs.get(scope).cloned().unwrap_or_default();
        if !is_shared && self.is_complete(scope) {
            // `null` removes what the source no longer has.
            current.keys().for_each(|name| _ = config.entry(name).or_insert(Value::Null));
        }
        let inherits = |name: &String| {
            let of = |it: &Snapshot, parent: &str| it.configs.get(parent)?.get(name).cloned();
            [&context_scope(scope), GLOBAL_SCOPE].iter().any(|it| {
                of(self.source, it)
                    .is_some_and(|new| new != config[name] && of(&self.target, it) != Some(new))
            })
        };
        let changed = config.iter().filter(|(name, value)| {
            current.get(*name) != Some(value) || !is_shared && inherits(name)
        });
        for (name, value) in Vec::from_iter(changed) {
            let name = if name == "compatibilityLevel" { "compatibility" } else { name };
            let shown = if value.is_object() { String::new() } else { format!("={value}") };
            let item = format!("{name}{shown} of {}", describe(scope));
            let body = Map::from_iter([(name.to_owned(), value.clone())]);
            if let Err(error) = service_registry::validate_config(body.clone()) {
                self.problem(&item, error)?;
            } else if is_shared {
                self.problem(&item, "it would apply to schemas that only the target has")?;
            } else {
                self.change(&item, |it| {
                    // A read-only subject rejects changes of its config.
                    if !split(scope).1.is_empty() {
                        it.set_mode(scope, Some(IMPORT))?;
                    }
                    it.run.client.put(&setting_path("config", scope), &body.into()).map(drop)
                })?;
            }
        }
        Ok(())
    }

    /// Also ends the IMPORT mode of a subject. `before` is its mode at the start of this run.
    fn copy_mode(
        &mut self,
        scope: &str,
        before: Option<&str>,
        is_shared: bool,
    ) -> Result<(), CliError> {
        let is_subject = !split(scope).1.is_empty();
        if let Some(mode) = self.source.modes.get(scope).filter(|it| Some(it.as_str()) != before) {
            let item = format!("mode {mode} of {}", describe(scope));
            if mode == "READWRITE" && !is_subject {
                // The default, which some registries report for every context.
            } else if !is_subject || !mode.starts_with("READ") {
                // Such a mode stops registrations during a migration, and is not meant to last.
                self.report("skipped", &item, Some(&"it would block registrations in the target"))?;
            } else if is_shared {
                self.problem(&item, "it would apply to schemas that only the target has")?;
            } else if self.change(&item, |it| it.set_mode(scope, Some(mode)))? {
                return Ok(());
            }
        }
        let before = before.filter(|it| *it != IMPORT);
        if !is_subject || is_shared {
            return Ok(());
        }
        if before.is_some() && !self.source.modes.contains_key(scope) && self.is_complete(scope) {
            self.change(&format!("the removal of the mode of {scope:?}"), |it| {
                it.set_mode(scope, None)
            })?;
        } else if !self.dry_run {
            self.set_mode(scope, before)?;
        }
        Ok(())
    }

    fn set_mode(&mut self, scope: &str, mode: Option<&str>) -> Result<(), RegistryError> {
        let path = setting_path("mode", scope);
        match mode {
            _ if self.target.modes.get(scope).map(String::as_str) == mode => {}
            Some(mode) => {
                // Without `force`, IMPORT would remove the soft-deleted versions.
                self.run.client.put(&format!("{path}?force=true"), &json!({ "mode": mode }))?;
                self.target.modes.insert(scope.to_owned(), mode.to_owned());
            }
            None => {
                optional(self.run.client.delete::<Value>(&path))?;
                self.target.modes.remove(scope);
            }
        }
        Ok(())
    }

    /// Makes a change, unless this is a dry run, and reports it. Returns false if the target
    /// rejects it as invalid. Any other error ends the import.
    fn change(
        &mut self,
        item: &str,
        apply: impl FnOnce(&mut Self) -> Result<(), RegistryError>,
    ) -> Result<bool, CliError> {
        match if self.dry_run { Ok(()) } else { apply(self) } {
            Err(error) if matches!(error.code(), Some(400 | 409 | 413 | 422 | 40900..=42299)) => {
                return self.problem(item, error).map(|()| false);
            }
            result => result?,
        }
        self.changes += 1;
        self.report(if self.dry_run { "would copy" } else { "copied" }, item, None).map(|()| true)
    }

    fn problem(&mut self, item: &str, reason: impl Display) -> Result<(), CliError> {
        self.problems += 1;
        self.report("not copied", item, Some(&reason))
    }

    fn report(
        &mut self,
        status: &str,
        item: &str,
        reason: Option<&dyn Display>,
    ) -> Result<(), CliError> {
        let text =
            format!("{status}: {item}{}", reason.map(|it| format!(": {it}")).unwrap_or_default());
        let json =
            json!({ "status": status, "item": item, "reason": reason.map(ToString::to_string) });
        self.run.print(&json, &text.replace(char::is_control, " "))
    }
}

fn describe(scope: &str) -> String {
    match split(scope) {
        _ if scope.is_empty() => "the default context".to_owned(),
        (context, "") => format!("context {context:?}"),
        _ => format!("{scope:?}"),
    }
}

fn subject_path(subject: &str) -> String {
    format!("/subjects/{}", escape(subject))
}

fn setting_path(setting: &str, scope: &str) -> String {
    if scope.is_empty() { format!("/{setting}") } else { format!("/{setting}/{}", escape(scope)) }
}
