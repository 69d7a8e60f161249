//! `corelog quota`: lists, sets and removes client quotas (KIP-546).

use std::io::Write;

use clap::{Args, Subcommand};
use client::quota::{CLIENT_ID, EntityName, QuotaEntity, QuotaKey};
use client::{Admin, Cluster};

use crate::support::args::ClusterArgs;
use crate::support::configs::key_value;
use crate::support::connect::{cluster_config, with_cluster};
use crate::support::error::CliError;
use crate::support::print::{counted, new_table, print_json, print_line};
use crate::support::size::{Size, human_bytes};

/// The name that selects the default of an entity type.
const DEFAULT: &str = "*";

/// Subcommands of `corelog quota`.
#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// List quotas.
    #[command(after_help = "\
Examples:
  corelog quota list
  corelog quota list --json")]
    List(CommonArgs),
    /// Set quotas. They apply per broker and take effect immediately.
    #[command(after_help = "\
Quotas:
  producer_byte_rate, consumer_byte_rate    bytes per second, such as 10MiB
  request_percentage                        processing time, in percent of one core
  controller_mutation_rate                  partitions created or deleted per second
  connection_creation_rate                  new connections per second; only for ip:

Examples:
  corelog quota set user:alice producer_byte_rate=10MiB consumer_byte_rate=50MiB
  corelog quota set 'user:*' request_percentage=50      each user without a quota of its own
  corelog quota set user:alice,client-id:backfill consumer_byte_rate=5MiB
  corelog quota set ip:10.0.0.7 connection_creation_rate=20")]
    #[command(visible_alias = "alter")]
    Set(SetArgs),
    /// Delete quotas.
    #[command(after_help = "\
Examples:
  corelog quota delete user:alice producer_byte_rate
  corelog quota delete user:alice                       all quotas of this user")]
    #[command(visible_alias = "remove")]
    Delete(DeleteArgs),
}

/// Flags of all subcommands of `corelog quota`.
#[derive(Debug, Args)]
pub(crate) struct CommonArgs {
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog quota set`.
#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    /// user:NAME, client-id:ID, both with a comma between them, or ip:ADDRESS; '*' is the default.
    #[arg(value_name = "CLIENTS", value_parser = parse_entity)]
    entity: QuotaEntity,
    /// The quotas to set.
    #[arg(required = true, value_name = "QUOTA=VALUE", value_parser = parse_quota)]
    quotas: Vec<(QuotaKey, f64)>,
    #[command(flatten)]
    common: CommonArgs,
}

/// Arguments of `corelog quota delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// user:NAME, client-id:ID, both with a comma between them, or ip:ADDRESS; '*' is the default.
    #[arg(value_name = "CLIENTS", value_parser = parse_entity)]
    entity: QuotaEntity,
    /// The quotas to remove [default: all].
    #[arg(value_name = "QUOTA", value_parser = parse_key)]
    quotas: Vec<QuotaKey>,
    #[command(flatten)]
    common: CommonArgs,
}

fn parse_entity(text: &str) -> Result<QuotaEntity, String> {
    let wrong =
        || "expected user:NAME, client-id:ID, user:NAME,client-id:ID or ip:ADDRESS".to_owned();
    // A user name from a certificate can itself contain commas.
    let (first, second) = match text.find(&format!(",{CLIENT_ID}:")) {
        Some(comma) => (&text[..comma], Some(&text[comma + 1..])),
        None => (text, None),
    };
    let mut entity = QuotaEntity::default();
    for component in std::iter::once(first).chain(second) {
        let (kind, name) = component.split_once(':').ok_or_else(wrong)?;
        let slot = entity.component_mut(&kind.to_lowercase()).filter(|it| it.is_none());
        *slot.ok_or_else(wrong)? = Some(match name {
            "" => return Err(wrong()),
            DEFAULT => EntityName::Default,
            name => EntityName::Exactly(name.to_owned()),
        });
    }
    Ok(entity)
}

fn parse_key(text: &str) -> Result<QuotaKey, String> {
    QuotaKey::named(&text.replace('-', "_"))
        .ok_or_else(|| format!("valid quotas: {}", QuotaKey::ALL.map(QuotaKey::name).join(", ")))
}

fn parse_quota(text: &str) -> Result<(QuotaKey, f64), String> {
    let (key, value) = key_value(text)?;
    let key = parse_key(&key)?;
    if is_byte_rate(key.name()) {
        return Ok((key, value.parse::<Size>()?.0 as f64));
    }
    let number = value.parse().ok().filter(|it: &f64| it.is_finite());
    Ok((key, number.ok_or_else(|| format!("{value:?} is not a number"))?))
}

fn is_byte_rate(name: &str) -> bool {
    name.ends_with("_byte_rate")
}

fn entity_text(entity: &QuotaEntity) -> String {
    let names = entity.names().map(|(kind, it)| format!("{kind}:{}", it.name().unwrap_or(DEFAULT)));
    names.collect::<Vec<_>>().join(",")
}

/// Formats an entity as an object that maps each entity type to a name, or to null for the default.
fn entity_json(entity: &QuotaEntity) -> serde_json::Value {
    entity.names().map(|(kind, it)| (kind, it.name())).collect()
}

/// Runs the subcommand and writes its output to `out`.
pub(crate) fn run(command: &QuotaCommand, out: &mut dyn Write) -> Result<(), CliError> {
    let (QuotaCommand::List(common)
    | QuotaCommand::Set(SetArgs { common, .. })
    | QuotaCommand::Delete(DeleteArgs { common, .. })) = command;
    with_cluster(cluster_config(&common.cluster)?, async |cluster: Cluster| {
        let admin = Admin::new(&cluster);
        let (entity, verb, changes): (_, _, Vec<(String, Option<f64>)>) = match command {
            QuotaCommand::List(_) => return list(&admin, common.json, out).await,
            QuotaCommand::Set(args) => {
                let set = args.quotas.iter().map(|(key, it)| (key.name().to_owned(), Some(*it)));
                (&args.entity, "set", set.collect())
            }
            QuotaCommand::Delete(args) => (&args.entity, "removed", removals(&admin, args).await?),
        };
        admin.alter_quotas(entity, &changes).await?;
        if common.json {
            let quotas: serde_json::Value = changes.into_iter().collect();
            let line = serde_json::json!({ "entity": entity_json(entity), "quotas": quotas });
            return print_json(out, &line);
        }
        let count = counted(changes.len(), "quota");
        print_line(out, &format!("{verb} {count} of {}", entity_text(entity)))
    })
}

/// Returns the changes that remove the selected quotas. Fails if none of them is set.
async fn removals(
    admin: &Admin,
    args: &DeleteArgs,
) -> Result<Vec<(String, Option<f64>)>, CliError> {
    let found = admin.list_quotas().await?.into_iter().filter(|it| it.entity == args.entity);
    let is_selected =
        |name: &String| args.quotas.is_empty() || args.quotas.iter().any(|it| it.name() == name);
    let names = found.flat_map(|it| it.values.into_keys()).filter(is_selected);
    let changes: Vec<_> = names.map(|name| (name, None)).collect();
    if changes.is_empty() {
        let entity = entity_text(&args.entity);
        let what = format!("{entity} has no such quota; 'corelog quota list' shows all quotas");
        return Err(CliError::Unfinished(what));
    }
    Ok(changes)
}

async fn list(admin: &Admin, json: bool, out: &mut dyn Write) -> Result<(), CliError> {
    let quotas = admin.list_quotas().await?;
    if json {
        return quotas.iter().try_for_each(|it| {
            let line =
                serde_json::json!({ "entity": entity_json(&it.entity), "quotas": it.values });
            print_json(out, &line)
        });
    }
    let mut table = new_table(&["CLIENTS", "QUOTA", "VALUE"]);
    for quota in &quotas {
        for (name, value) in &quota.values {
            let value = if is_byte_rate(name) {
                format!("{}/s", human_bytes(*value as u64))
            } else {
                value.to_string()
            };
            table.add_row([entity_text(&quota.entity), name.clone(), value]);
        }
    }
    print_line(out, &table.trim_fmt())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entities_are_printed_as_they_are_parsed() {
        for text in ["user:*", "client-id:a", "user:CN=a,O=b,client-id:*", "ip:::1"] {
            assert_eq!(entity_text(&parse_entity(text).unwrap()), text);
        }
        for wrong in ["alice", "user:", "group:a", "client-id:a,client-id:b"] {
            assert!(parse_entity(wrong).is_err(), "{wrong}");
        }
    }
}
