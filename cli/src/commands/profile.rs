//! `corelog profile`: saves connection settings under a name.

use std::fs;
use std::io::Write;

use clap::{Args, Subcommand};
use serde_json::json;

use crate::support::args::ClusterArgs;
use crate::support::connect::client_config;
use crate::support::error::CliError;
use crate::support::members::write_secret;
use crate::support::print::{new_table, note, print_json, print_line, print_result};
use crate::support::profiles;
use crate::support::registry_client::RegistryClientArgs;
use crate::support::settings::Settings;

/// Subcommands of `corelog profile`.
#[derive(Debug, Subcommand)]
pub(crate) enum ProfileCommand {
    /// Save the given connection flags as a profile.
    #[command(after_help = "\
Profiles are files in ~/.config/corelog/profiles. They hold the paths of password files, not passwords.

Examples:
  corelog profile create production --config cluster/admin/client.toml
  corelog profile create hosted -b kafka.example.com:9093 --tls --mechanism plain --user KEY --user-password-file secret
  corelog topic list --profile hosted")]
    Create(SaveArgs),
    /// Change the settings of a profile for which a flag is given. --config replaces all of them.
    /// To remove one, edit the file that 'describe' names.
    Alter(SaveArgs),
    /// List the profiles.
    List {
        /// Print one JSON object per line.
        #[arg(long)]
        json: bool,
    },
    /// Show the settings of a profile.
    Describe(NameArgs),
    /// Make a profile the default of all commands.
    Use {
        /// Profile name.
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Use no profile by default.
        #[arg(long, conflicts_with = "name")]
        none: bool,
        /// Print one JSON object.
        #[arg(long)]
        json: bool,
    },
    /// Delete a profile.
    Delete(NameArgs),
}

/// The arguments of a subcommand for one profile.
#[derive(Debug, Args)]
pub(crate) struct NameArgs {
    /// Profile name.
    name: String,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

/// Arguments of `corelog profile create` and `alter`.
#[derive(Debug, Args)]
// Environment variables are ignored, because they may belong to another cluster.
#[command(mut_args(|it| it.env(None)))]
pub(crate) struct SaveArgs {
    #[command(flatten)]
    target: NameArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    registry: RegistryClientArgs,
}

/// Runs the subcommand and writes its output to `out`.
pub(crate) fn run(command: &ProfileCommand, out: &mut dyn Write) -> Result<(), CliError> {
    match command {
        ProfileCommand::Create(args) => save(args, true, out),
        ProfileCommand::Alter(args) => save(args, false, out),
        ProfileCommand::List { json } => list(*json, out),
        ProfileCommand::Describe(NameArgs { name, json }) => {
            let path = profiles::existing(name)?;
            let settings = Settings::read(Some(&path))?;
            let text = format!("# {}\n{}", path.display(), to_toml(&settings)?.trim_end());
            print_result(out, *json, &json!(settings), &text)
        }
        ProfileCommand::Use { name, json, .. } => {
            name.as_deref().map(profiles::existing).transpose()?;
            write(profiles::DEFAULT_FILE, name.as_deref().unwrap_or_default())?;
            let mut text = name.as_ref().map_or("no profile is the default".to_owned(), |it| {
                format!("profile {it} is the default")
            });
            let variables = ["CORELOG_PROFILE", "CORELOG_BOOTSTRAP", "CORELOG_CLIENT_CONFIG"];
            text.extend(
                variables
                    .iter()
                    .find(|it| std::env::var_os(it).is_some())
                    .map(|it| format!(", but {it} is set and overrides it")),
            );
            print_result(out, *json, &json!({ "default": name }), &text)
        }
        ProfileCommand::Delete(NameArgs { name, json }) => {
            let path = profiles::existing(name)?;
            fs::remove_file(&path).map_err(|error| CliError::File { path, error })?;
            if profiles::default()?.as_ref() == Some(name) {
                write(profiles::DEFAULT_FILE, "")?;
            }
            print_result(
                out,
                *json,
                &json!({ "name": name, "deleted": true }),
                &format!("deleted profile {name}"),
            )
        }
    }
}

fn save(args: &SaveArgs, is_new: bool, out: &mut dyn Write) -> Result<(), CliError> {
    let SaveArgs { target: NameArgs { name, json }, cluster, registry } = args;
    if is_new && profiles::path(name)?.exists() {
        return Err(CliError::Usage(format!(
            "profile {name} exists; change it with 'corelog profile alter'"
        )));
    }
    let own = (!is_new).then(|| profiles::existing(name)).transpose()?;
    let base = cluster
        .profile
        .as_deref()
        .map(profiles::existing)
        .transpose()?
        .or(cluster.config.clone())
        .or(own);
    let mut settings = registry.apply(Settings::read(base.as_deref())?.with_flags(cluster.clone()));
    if settings.bootstrap.is_none() {
        return Err(CliError::Usage("a profile needs --bootstrap or --config".to_owned()));
    }
    for file in settings.files() {
        *file = std::path::absolute(&file)
            .map_err(|error| CliError::File { path: file.clone(), error })?;
    }
    client_config(&settings)?;
    write(&format!("{name}.toml"), &to_toml(&settings)?)?;
    let text =
        format!("saved profile {name}; pass --profile {name}, or run 'corelog profile use {name}'");
    print_result(out, *json, &json!({ "name": name, "created": is_new }), &text)
}

fn list(is_json: bool, out: &mut dyn Write) -> Result<(), CliError> {
    let (default, mut table) =
        (profiles::default()?, new_table(&["PROFILE", "BOOTSTRAP", "USER", "DEFAULT"]));
    for name in profiles::names()? {
        let Settings { bootstrap, user, .. } = Settings::read(Some(&profiles::path(&name)?))
            .inspect_err(|error| note!("corelog: {error}"))
            .unwrap_or_default();
        let is_default = default.as_ref() == Some(&name);
        if is_json {
            print_json(
                out,
                &json!({ "name": name, "bootstrap": bootstrap, "user": user, "default": is_default }),
            )?;
        }
        table.add_row([
            name.as_str(),
            bootstrap.as_deref().unwrap_or("-"),
            user.as_deref().unwrap_or("-"),
            if is_default { "yes" } else { "" },
        ]);
    }
    if is_json { Ok(()) } else { print_line(out, &table.trim_fmt()) }
}

fn to_toml(settings: &Settings) -> Result<String, CliError> {
    toml::to_string(settings).map_err(|error| CliError::Usage(error.to_string()))
}

fn write(file: &str, text: &str) -> Result<(), CliError> {
    let path = profiles::directory()?;
    fs::create_dir_all(&path).map_err(|error| CliError::File { path: path.clone(), error })?;
    write_secret(&path.join(file), text.as_bytes())
}
