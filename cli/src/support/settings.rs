//! The TOML `--config` file of client commands. Flags take precedence, and unknown keys are errors.
//! For the broker's file, see `broker::config::FileConfig`.

use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::support::args::Protocol;
use crate::support::error::CliError;

#[cfg(test)]
mod tests;

/// Connection settings of the command-line tools.
///
/// ```toml
/// bootstrap = "broker-1:9092,broker-2:9092"
/// protocol = "kafka"
/// ```
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(crate) struct Settings {
    /// Same as `--bootstrap`.
    pub(crate) bootstrap: Option<String>,
    /// Same as `--protocol`.
    pub(crate) protocol: Option<Protocol>,
    /// Same as `--ca`, relative to the file.
    pub(crate) ca: Option<PathBuf>,
    /// Same as `--user`.
    pub(crate) user: Option<String>,
    /// Same as `--user-password-file`, relative to the file.
    pub(crate) user_password_file: Option<PathBuf>,
}

impl Settings {
    /// Reads the file at `path`, or returns the defaults if `path` is `None`.
    pub(crate) fn read(path: Option<&Path>) -> Result<Self, CliError> {
        let Some(path) = path else { return Ok(Self::default()) };
        let named = |what: String| CliError::Config { path: path.to_owned(), what };
        let text = std::fs::read_to_string(path).map_err(|error| named(error.to_string()))?;
        let mut settings = Self::parse(&text).map_err(named)?;
        if settings.user.is_some() != settings.user_password_file.is_some() {
            return Err(named("'user' and 'user-password-file' must be set together".to_owned()));
        }
        for file in [&mut settings.ca, &mut settings.user_password_file].into_iter().flatten() {
            *file = path.parent().unwrap_or(Path::new("")).join(&file);
        }
        Ok(settings)
    }

    fn parse(text: &str) -> Result<Self, String> {
        toml::from_str(text).map_err(|error| format_toml_error(&error, text))
    }
}

/// Formats a TOML error as a line number and a message, instead of the `toml` crate's multi-line
/// diagram.
pub(crate) fn format_toml_error(error: &toml::de::Error, text: &str) -> String {
    let what = error.message().replace('\n', " ");
    match error.span().and_then(|span| text.get(..span.start)) {
        Some(before) => format!("line {}: {what}", before.matches('\n').count() + 1),
        None => what,
    }
}
