//! Named connection settings: one file for each in `$XDG_CONFIG_HOME/corelog/profiles`.

use std::io::ErrorKind;
use std::path::PathBuf;

use crate::support::args::ClusterArgs;
use crate::support::error::CliError;

/// The file with the name of the default profile.
pub(crate) const DEFAULT_FILE: &str = "default";

pub(crate) fn directory() -> Result<PathBuf, CliError> {
    let base = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from).filter(|it| it.is_absolute());
    let base = base.or_else(|| Some(std::env::home_dir()?.join(".config")));
    let base =
        base.ok_or_else(|| CliError::Usage("profiles need HOME or XDG_CONFIG_HOME".to_owned()))?;
    Ok(base.join("corelog/profiles"))
}

/// The file of a profile, which need not exist.
pub(crate) fn path(name: &str) -> Result<PathBuf, CliError> {
    if name.is_empty() || !name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    {
        return Err(CliError::Usage(format!(
            "{name:?} is not a profile name; use letters and digits, '-' and '_'"
        )));
    }
    Ok(directory()?.join(format!("{name}.toml")))
}

/// Like [`path`], but fails unless the profile exists.
pub(crate) fn existing(name: &str) -> Result<PathBuf, CliError> {
    let missing =
        || CliError::Usage(format!("profile {name} does not exist; see 'corelog profile list'"));
    Some(path(name)?).filter(|it| it.exists()).ok_or_else(missing)
}

/// The names of all profiles, sorted.
pub(crate) fn names() -> Result<Vec<String>, CliError> {
    let path = directory()?;
    let entries = match path.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|error| CliError::File { path, error })?,
    };
    let mut names =
        Vec::from_iter(entries.filter_map(|it| {
            Some(it.ok()?.file_name().to_str()?.strip_suffix(".toml")?.to_owned())
        }));
    names.sort();
    Ok(names)
}

pub(crate) fn default() -> Result<Option<String>, CliError> {
    let Some(path) = directory().ok().map(|it| it.join(DEFAULT_FILE)).filter(|it| it.exists())
    else {
        return Ok(None);
    };
    let name = std::fs::read_to_string(&path).map_err(|error| CliError::File { path, error })?;
    Ok(Some(name.trim().to_owned()).filter(|it| !it.is_empty()))
}

/// The profile that applies. It never combines with another address, which would send a command,
/// or the profile's password, to a cluster that the user did not mean.
pub(crate) fn selected(args: &ClusterArgs) -> Result<Option<String>, CliError> {
    match (&args.profile, args.bootstrap.is_some() || args.config.is_some()) {
        (Some(name), true) => Err(CliError::Usage(format!(
            "profile {name} cannot be combined with --bootstrap, --config, CORELOG_BOOTSTRAP or \
             CORELOG_CLIENT_CONFIG"
        ))),
        (Some(name), false) => Ok(Some(name.clone())),
        (None, true) => Ok(None),
        (None, false) => default(),
    }
}
