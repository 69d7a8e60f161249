//! `corelog cluster config`: shows and changes dynamic broker settings (KIP-226).

use std::io::Write;

use clap::Args;
use client::{Admin, ClientError, Cluster, ConfigChange, ConfigSource, ErrorCode};
use metadata::config::{
    BROKER_CONFIGS, Change, Effect, Role, broker_key, topic_key, validate_startup_settings,
};

use crate::support::args::ClusterArgs;
use crate::support::configs::{
    changed_names, changes, confirm_deletions, may_delete, setting, settings_text, suggest_setting,
};
use crate::support::error::CliError;
use crate::support::print::{counted, note, print_json, print_line};

/// Arguments of `corelog cluster config`.
#[derive(Debug, Args)]
#[command(after_help = "\
A setting of one broker overrides a setting of the cluster, which overrides the brokers' files.

Examples:
  corelog cluster config                       the settings of the cluster
  corelog cluster config --broker 2 --all      every setting in effect on broker 2, and its source
  corelog cluster config --set log.retention.ms=3d --set min.insync.replicas=2
  corelog cluster config --reset log.retention.ms")]
pub(crate) struct ConfigArgs {
    /// Show or change the settings of this broker instead of the cluster's.
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// Set a broker setting, using Kafka's name for it; may be given more than once.
    #[arg(long = "set", short = 's', value_name = "KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, String)>,
    /// Remove a setting, so that the file or the default applies; may be given more than once.
    #[arg(long, value_name = "KEY")]
    reset: Vec<String>,
    /// Show all settings, including defaults. Without --broker, those of the first live broker.
    #[arg(long, conflicts_with_all = ["settings", "reset"])]
    all: bool,
    /// Do not ask before a change that deletes records.
    #[arg(long, short)]
    yes: bool,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

pub(super) async fn run(
    cluster: &Cluster,
    args: ConfigArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let scope = |broker| match broker {
        Some(id) => format!("broker {id}"),
        None => "the cluster".to_owned(),
    };
    if args.settings.is_empty() && args.reset.is_empty() {
        let first = cluster.view().brokers.iter().map(|it| it.id).min();
        let broker = args.broker.or(first.filter(|_| args.all));
        let mut configs = admin.describe_cluster_configs(broker).await?;
        configs.retain(|it| args.all || it.source != ConfigSource::Default);
        if args.json {
            let entries = configs.iter().map(|it| {
                (
                    it.name.clone(),
                    serde_json::json!({ "value": it.value, "source": it.source.name() }),
                )
            });
            let configs: serde_json::Value = entries.collect();
            return print_json(out, &serde_json::json!({ "broker": broker, "configs": configs }));
        }
        let count = counted(configs.len(), "setting");
        return print_line(
            out,
            &format!("{} has {count}{}", scope(broker), settings_text(&configs)),
        );
    }
    let changes = changes(args.settings, args.reset);
    if !args.yes && may_delete(&changes) {
        let topics = Vec::from_iter(admin.list_topics().await?.into_iter().map(|it| it.name));
        confirm_deletions(&admin, &topics, &changes, args.broker).await?;
    }
    let altered = admin.alter_cluster_configs(args.broker, &changes).await;
    altered.map_err(|error| explain(error, &changes))?;
    for name in changed_names(&changes) {
        if let Some(Effect::None(why)) = broker_key(name).map(|key| key.effect) {
            note!("corelog: setting '{name}' has no effect: {why}");
        }
    }
    if args.json {
        let changed: Vec<&str> = changed_names(&changes).collect();
        return print_json(out, &serde_json::json!({ "broker": args.broker, "changed": changed }));
    }
    let count = counted(changes.len(), "setting");
    print_line(out, &format!("changed {count} of {}", scope(args.broker)))
}

/// Adds to a rejection where the setting belongs instead.
fn explain(error: ClientError, changes: &[ConfigChange]) -> CliError {
    let hint = changes.iter().find_map(|change| {
        let ConfigChange::Set(name, value) = change else { return None };
        let Some(key) = broker_key(name) else {
            let synonym = topic_key(name)?.synonyms.first()?.name;
            return Some(format!("'{name}' belongs to a topic; for all topics it is '{synonym}'"));
        };
        if key.change != Change::Static {
            return None;
        }
        // A dynamic setting that takes precedence, such as log.retention.ms for .hours.
        let in_ms = name.rsplit_once('.').and_then(|(stem, _)| broker_key(&format!("{stem}.ms")));
        if let Some(other) = in_ms.filter(|it| it.change != Change::Static) {
            return Some(format!("set '{}' instead", other.name));
        }
        let setting = [(name.clone(), value.clone())].into();
        let is_read_by =
            |role| validate_startup_settings(&setting, role).is_ok_and(|it| it.notes.is_empty());
        let file = match (is_read_by(Role::Broker), is_read_by(Role::Coordinator)) {
            (true, _) => "broker",
            (false, true) => "coordinator",
            (false, false) => return None,
        };
        Some(format!("set '{name}' under [defaults] in each {file}'s file, and restart them"))
    });
    match (&error, hint) {
        (
            ClientError::Rejected {
                code: ErrorCode::InvalidConfig | ErrorCode::InvalidRequest,
                ..
            },
            Some(hint),
        ) => CliError::Usage(format!("{error}; {hint}")),
        _ => suggest_setting(error, changed_names(changes), BROKER_CONFIGS),
    }
}
