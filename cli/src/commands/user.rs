//! `corelog user`: manages SCRAM credentials.

use std::io::Write;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use client::{Admin, Cluster};
use serde_json::json;

use crate::support::args::ClusterArgs;
use crate::support::connect::{cluster_config, with_cluster};
use crate::support::error::CliError;
use crate::support::password::password;
use crate::support::print::{new_table, print_line, print_result};

/// Subcommands of `corelog user`.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user, or change a password with --replace.
    #[command(after_help = "\
The password is hashed locally; the cluster stores only the credentials needed for SCRAM-SHA-256, SCRAM-SHA-512 and
PLAIN. A trailing newline in the file is ignored. Connections that used the old password are closed within
seconds.

Examples:
  corelog user create alice --password-file alice.password
  corelog user create alice --password-file new.password --replace
  head -c 24 /dev/urandom | base64 | corelog user create alice --password-file -")]
    #[command(visible_alias = "add")]
    Create(CreateArgs),
    /// List users and their SASL mechanisms.
    List(ListArgs),
    /// Delete a user's password and delegation tokens. The user's connections close within seconds.
    #[command(visible_alias = "remove")]
    Delete(DeleteArgs),
}

/// Arguments of `corelog user create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// User name.
    name: String,
    /// File that contains the password; `-` reads standard input.
    #[arg(long, value_name = "FILE")]
    password_file: PathBuf,
    /// Change the password if the user exists, which closes the user's connections.
    #[arg(long)]
    replace: bool,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog user list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog user delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// User name.
    name: String,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Runs the subcommand and writes its output to `out`.
pub(crate) fn run(command: UserCommand, out: &mut dyn Write) -> Result<(), CliError> {
    let args = match &command {
        UserCommand::Create(args) => &args.cluster,
        UserCommand::List(args) => &args.cluster,
        UserCommand::Delete(args) => &args.cluster,
    };
    let config = cluster_config(args)?;
    with_cluster(config, async |cluster: Cluster| {
        let admin = Admin::new(&cluster);
        match command {
            UserCommand::Create(args) => {
                let password = password(&args.password_file)?;
                let (name, users) = (&args.name, admin.list_users().await);
                let is_new = users.ok().map(|all| all.iter().all(|(it, _)| it != name));
                if is_new == Some(false) && !args.replace {
                    return Err(CliError::Usage(format!(
                        "user {name} exists; --replace changes the password and closes the user's connections"
                    )));
                }
                admin.set_password(name, &password).await?;
                let text = if is_new == Some(true) {
                    format!("created user {name}")
                } else {
                    format!("user {name} has a new password")
                };
                print_result(out, args.json, &json!({ "name": name, "created": is_new }), &text)
            }
            UserCommand::List(args) => list(&admin, args.json, out).await,
            UserCommand::Delete(args) => {
                admin.remove_user(&args.name).await?;
                print_result(
                    out,
                    args.json,
                    &json!({ "name": args.name, "deleted": true }),
                    &format!("removed user {}", args.name),
                )
            }
        }
    })
}

async fn list(admin: &Admin, json: bool, out: &mut dyn Write) -> Result<(), CliError> {
    let users = admin.list_users().await?;
    if json {
        for (name, mechanisms) in &users {
            let line = json!({ "name": name, "mechanisms": mechanisms });
            print_line(out, &line.to_string())?;
        }
        return Ok(());
    }
    let mut table = new_table(&["USER", "MECHANISMS"]);
    for (name, mechanisms) in &users {
        table.add_row([name.clone(), mechanisms.join(", ")]);
    }
    print_line(out, &table.trim_fmt())
}
