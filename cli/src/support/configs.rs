//! Parses and prints the configs of topics and groups.

use client::{Admin, ClientError, ConfigChange, ConfigEntry, ErrorCode};
use futures_util::stream::{self, StreamExt};
use metadata::config::ConfigKey;
use metadata::suggest::closest;

use crate::support::error::CliError;
use crate::support::print::{confirm, new_table, note};

/// Formats settings as a table. Returns an empty string if there are none.
pub(crate) fn settings_text(configs: &[ConfigEntry]) -> String {
    if configs.is_empty() {
        return String::new();
    }
    let mut table = new_table(&["SETTING", "VALUE", "SOURCE"]);
    for config in configs {
        let value = config.value.clone().unwrap_or_else(|| "-".to_owned());
        table.add_row([config.name.clone(), value, config.source.name().to_owned()]);
    }
    format!("\n{}", table.trim_fmt())
}

/// Formats settings as a JSON object that maps names to values.
pub(crate) fn settings_json(configs: &[ConfigEntry]) -> serde_json::Value {
    configs.iter().map(|config| (config.name.clone(), config.value.clone())).collect()
}

/// Converts `--set` and `--reset` arguments into configuration changes.
pub(crate) fn changes(set: Vec<(String, String)>, reset: Vec<String>) -> Vec<ConfigChange> {
    let set = set.into_iter().map(|(key, value)| ConfigChange::Set(key, value));
    set.chain(reset.into_iter().map(ConfigChange::Reset)).collect()
}

/// Parses `KEY=VALUE`. The value may be empty or contain `=`.
pub(crate) fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        Some(_) | None => Err("expected KEY=VALUE".to_owned()),
    }
}

/// Like [`key_value`], and converts a value with a unit, such as `7d` or `10GiB`.
pub(crate) fn setting(text: &str) -> Result<(String, String), String> {
    let (name, value) = key_value(text)?;
    client::config_value(&name, &value)
        .map(|value| (name, value))
        .map_err(|error| error.to_string())
}

/// Shows which records `changes` would delete from `topics`, and asks on a terminal.
pub(crate) async fn confirm_deletions(
    admin: &Admin,
    topics: &[String],
    changes: &[ConfigChange],
    broker: Option<i32>,
) -> Result<(), CliError> {
    const SHOWN_MAX: usize = 20;
    if topics.len() > 100 {
        note!("checking what this deletes in {} topics; --yes skips this", topics.len());
    }
    let all = stream::iter(topics).map(async |topic| {
        match admin.deletions_by(topic, changes, broker).await {
            Ok(sentences) => sentences,
            Err(ClientError::NoSuchTopic(_)) => Vec::new(),
            Err(error) => {
                vec![format!("cannot check whether records of {topic} will be deleted: {error}")]
            }
        }
    });
    let sentences = all.buffered(32).concat().await;
    sentences.iter().take(SHOWN_MAX).for_each(|it| note!("corelog: {it}"));
    if sentences.len() > SHOWN_MAX {
        note!("corelog: and {} more like these", sentences.len() - SHOWN_MAX);
    }
    if sentences.is_empty() {
        Ok(())
    } else {
        confirm("Change the settings?", "nothing was changed")
    }
}

/// Whether `changes` include a setting of a topic or broker that decides which records are kept.
pub(crate) fn may_delete(changes: &[ConfigChange]) -> bool {
    changed_names(changes).any(|name| {
        [
            "retention.",
            "cleanup.policy",
            "remote.storage.enable",
            "min.compaction.lag",
            "cleaner.min.compaction.lag",
        ]
        .iter()
        .any(|it| name.trim_start_matches("log.").starts_with(it))
    })
}

/// Converts the error of a request that changes the settings `names`. If the broker rejected the
/// settings and a name is similar to one in `known`, adds that name as a suggestion.
pub(crate) fn suggest_setting<'a>(
    error: ClientError,
    names: impl IntoIterator<Item = &'a str>,
    known: &[ConfigKey],
) -> CliError {
    let mut unknown = names.into_iter().filter(|name| known.iter().all(|key| key.name != *name));
    let similar = unknown.find_map(|name| closest(name, known.iter().map(|key| key.name)));
    match (&error, similar) {
        (
            ClientError::Rejected {
                code: ErrorCode::InvalidConfig | ErrorCode::InvalidRequest,
                ..
            },
            Some(similar),
        ) => CliError::Usage(format!("{error}; did you mean '{similar}'?")),
        _ => error.into(),
    }
}

/// Returns the names of the settings that `changes` sets or resets.
pub(crate) fn changed_names(changes: &[ConfigChange]) -> impl Iterator<Item = &str> {
    changes.iter().map(|(ConfigChange::Set(name, _) | ConfigChange::Reset(name))| name.as_str())
}
