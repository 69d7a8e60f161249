//! A profile or `--config` file of client commands. Flags take precedence; unknown keys are errors.
//! For the broker's file, see `broker::config::FileConfig`.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::support::args::{ClusterArgs, Mechanism, Protocol};
use crate::support::error::CliError;
use crate::support::profiles;

#[cfg(test)]
mod tests;

/// Connection settings of the command-line tools.
///
/// ```toml
/// bootstrap = "broker-1:9092,broker-2:9092"
/// protocol = "kafka"
/// ```
#[derive(Debug, Default, Deserialize, Serialize)]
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
    /// Same as `--mechanism`.
    pub(crate) mechanism: Option<Mechanism>,
    /// Same as `--token-file`, relative to the file.
    pub(crate) token_file: Option<PathBuf>,
    /// Same as `--token-command`.
    pub(crate) token_command: Option<String>,
    /// Same as `--oauth-token-url`.
    pub(crate) oauth_token_url: Option<String>,
    /// Same as `--oauth-client-id`.
    pub(crate) oauth_client_id: Option<String>,
    /// Same as `--oauth-client-secret-file`, relative to the file.
    pub(crate) oauth_client_secret_file: Option<PathBuf>,
    /// Same as `--oauth-scope`.
    pub(crate) oauth_scope: Option<String>,
    /// Same as `--oauth-parameter`.
    pub(crate) oauth_parameters: Option<Vec<String>>,
    /// Same as `--oauth-ca`, relative to the file.
    pub(crate) oauth_ca: Option<PathBuf>,
    /// Same as `--tls`.
    pub(crate) tls: Option<bool>,
    /// Same as `--certificate`, relative to the file.
    pub(crate) certificate: Option<PathBuf>,
    /// Same as `--certificate-key`, relative to the file.
    pub(crate) certificate_key: Option<PathBuf>,
    /// Same as `--registry`.
    pub(crate) registry: Option<String>,
    /// Same as `--registry-ca`, relative to the file.
    pub(crate) registry_ca: Option<PathBuf>,
    /// Same as `--registry-user`.
    pub(crate) registry_user: Option<String>,
    /// Same as `--registry-password-file`, relative to the file.
    pub(crate) registry_password_file: Option<PathBuf>,
    /// Same as `--registry-token-file`, relative to the file.
    pub(crate) registry_token_file: Option<PathBuf>,
}

impl Settings {
    /// Returns the flags, completed from the profile or the file that they select.
    pub(crate) fn of(args: &ClusterArgs) -> Result<Self, CliError> {
        let is_setting = |path: &&Path| !path.exists() && path.to_string_lossy().contains('=');
        if let Some(setting) = args.config.as_deref().filter(is_setting) {
            return Err(CliError::Usage(format!(
                "--config names a file with connection settings; did you mean --set {}?",
                setting.display()
            )));
        }
        let profile =
            profiles::selected(args)?.map(|name| profiles::existing(&name)).transpose()?;
        Ok(Self::read(profile.as_deref().or(args.config.as_deref()))?.with_flags(args.clone()))
    }

    /// Replaces the settings for which `args` has a flag.
    pub(crate) fn with_flags(mut self, args: ClusterArgs) -> Self {
        let has_token = args.token_file.is_some()
            || args.token_command.is_some()
            || args.oauth_token_url.is_some();
        if args.user.is_some() || has_token {
            (self.token_command, self.oauth_token_url) = (args.token_command, args.oauth_token_url);
            (self.oauth_client_id, self.oauth_scope) = (args.oauth_client_id, args.oauth_scope);
            self.oauth_client_secret_file = args.oauth_client_secret_file;
            self.oauth_ca = args.oauth_ca;
            self.oauth_parameters = Some(args.oauth_parameter).filter(|it| !it.is_empty());
            self.user_password_file = args.user_password_file.filter(|_| args.user.is_some());
            (self.user, self.token_file) = (args.user, args.token_file);
        } else if self.user.is_some() {
            self.user_password_file = args.user_password_file.or(self.user_password_file);
        }
        if args.certificate.is_some() {
            (self.certificate, self.certificate_key) = (args.certificate, args.key);
        }
        Self {
            bootstrap: args.bootstrap.or(self.bootstrap),
            protocol: args.protocol.or(self.protocol),
            tls: args.tls.then_some(true).or(self.tls),
            ca: args.ca.or(self.ca),
            mechanism: args.mechanism.or(self.mechanism),
            ..self
        }
    }

    /// The settings that name a file.
    pub(crate) fn files(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let cluster = [
            &mut self.ca,
            &mut self.user_password_file,
            &mut self.token_file,
            &mut self.oauth_client_secret_file,
            &mut self.oauth_ca,
            &mut self.certificate,
            &mut self.certificate_key,
        ];
        cluster
            .into_iter()
            .chain([
                &mut self.registry_ca,
                &mut self.registry_password_file,
                &mut self.registry_token_file,
            ])
            .flatten()
    }

    /// Reads the file at `path`, or returns the defaults if `path` is `None`.
    pub(crate) fn read(path: Option<&Path>) -> Result<Self, CliError> {
        let Some(path) = path else { return Ok(Self::default()) };
        let named = |what: String| CliError::Config { path: path.to_owned(), what };
        let text = std::fs::read_to_string(path).map_err(|error| named(error.to_string()))?;
        let mut settings = Self::parse(&text).map_err(named)?;
        for (names, first, second) in [
            (
                "'user' and 'user-password-file'",
                settings.user.is_some(),
                &settings.user_password_file,
            ),
            (
                "'certificate' and 'certificate-key'",
                settings.certificate.is_some(),
                &settings.certificate_key,
            ),
            (
                "'oauth-token-url' and 'oauth-client-secret-file'",
                settings.oauth_token_url.is_some(),
                &settings.oauth_client_secret_file,
            ),
            (
                "'registry-user' and 'registry-password-file'",
                settings.registry_user.is_some(),
                &settings.registry_password_file,
            ),
        ] {
            if first != second.is_some() {
                return Err(named(format!("{names} must be set together")));
            }
        }
        for file in settings.files() {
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
