//! Parses and prints the configs of topics and groups.

use client::{ConfigChange, ConfigEntry, ConfigSource};

use crate::support::print::new_table;

/// Formats settings as a table. Returns an empty string if there are none.
pub(crate) fn settings_text(configs: &[ConfigEntry]) -> String {
    if configs.is_empty() {
        return String::new();
    }
    let mut table = new_table(&["SETTING", "VALUE", "SOURCE"]);
    for config in configs {
        let source = match config.source {
            ConfigSource::Topic => "topic",
            ConfigSource::Group => "group",
            ConfigSource::Broker => "broker",
            ConfigSource::Default => "default",
            ConfigSource::Unknown => "?",
        };
        let value = config.value.clone().unwrap_or_else(|| "-".to_owned());
        table.add_row([config.name.clone(), value, source.to_owned()]);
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
