//! `corelog acl`: lists, adds, removes, explains and applies ACLs.

use std::io::Write;

use clap::{Args, Subcommand};
use client::acl::{
    ANY, Acl, AclEntry, AclFilter, CLUSTER, Operation, Pattern, PatternFilter, Permission,
    ResourceType,
};
use client::{Admin, Cluster};
use serde_json::json;

use crate::support::args::ClusterArgs;
use crate::support::connect::{cluster_config, with_cluster};
use crate::support::error::CliError;
use crate::support::print::{new_table, print_line, print_result};

mod apply;
mod explain;

/// Subcommands of `corelog acl`.
#[derive(Debug, Subcommand)]
pub(crate) enum AclCommand {
    /// List ACLs.
    #[command(after_help = "\
Examples:
  corelog acl list
  corelog acl list --topic orders          all ACLs that apply to this topic
  corelog acl list --principal User:alice
  corelog acl list --toml > rules.toml     edit it, then pass it to 'acl apply'")]
    List(ListArgs),
    /// Create ACLs. They take effect immediately, including on open connections.
    #[command(after_help = "\
Examples:
  corelog acl create --allow User:shop --producer --topic orders
  corelog acl create --allow User:billing --consumer --topic orders --group billing
  corelog acl create --allow User:alice --operation write --topic orders
  corelog acl create --allow User:alice --operation read --topic orders- --prefixed    all topics with this prefix
  corelog acl create --allow User:alice --operation read --group billing
  corelog acl create --allow 'User:*' --operation describe --topic '*'
  corelog acl create --deny User:bob --host 10.0.0.7 --operation all --topic orders")]
    #[command(visible_alias = "add")]
    Create(CreateArgs),
    /// Delete the matching ACLs and print them.
    #[command(after_help = "\
Examples:
  corelog acl delete --allow User:alice --operation write --topic orders
  corelog acl delete --principal User:alice      all ACLs of this principal")]
    #[command(visible_alias = "remove")]
    Delete(DeleteArgs),
    /// Show whether a principal may perform an operation, which ACL decides, and how to change the
    /// result.
    #[command(after_help = "\
Examples:
  corelog acl explain alice write topic:orders
  corelog acl explain alice read group:billing --host 10.0.0.7
  corelog acl explain alice create cluster")]
    Explain(explain::ExplainArgs),
    /// Make the cluster's ACLs match a file: print the additions and removals, then apply them.
    #[command(after_help = "\
File format:
  [[rule]]
  allow = [\"User:alice\", \"User:bob\"]     # or deny
  operations = [\"read\", \"describe\"]
  topic = \"orders\"                        # or group, transactional-id, token-owner, cluster = true
  # prefixed = true                       # match the name as a prefix
  # host = \"10.0.0.7\"                     # default: any host

Examples:
  corelog acl apply rules.toml --dry-run
  corelog acl apply rules.toml
  corelog acl apply more.toml --keep      removes nothing")]
    Apply(apply::ApplyArgs),
}

/// Flags that select resources by type and name.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ResourceArgs {
    /// Topic name; '*' matches all topics.
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// Group id; '*' matches all groups.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Transactional id; '*' matches all transactional ids.
    #[arg(long, value_name = "ID")]
    transactional_id: Option<String>,
    /// The owner of delegation tokens, for create-tokens and describe-tokens; '*' matches all.
    #[arg(long, value_name = "User:NAME", value_parser = token_owner)]
    token_owner: Option<String>,
    /// Delegation token id; '*' matches all tokens.
    #[arg(long, value_name = "ID")]
    delegation_token: Option<String>,
    /// The cluster resource.
    #[arg(long = "cluster")]
    cluster_wide: bool,
    /// Treat the name as a prefix.
    #[arg(long)]
    prefixed: bool,
}

/// Arguments of `corelog acl list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    resource: ResourceArgs,
    /// Only list ACLs of this principal.
    #[arg(long, value_name = "User:NAME")]
    principal: Option<String>,
    /// Print one JSON object per line.
    #[arg(long, conflicts_with = "toml")]
    json: bool,
    /// Print in the file format of 'acl apply'.
    #[arg(long)]
    toml: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Flags that give the principals, operations and host of ACLs.
#[derive(Debug, Clone, Args)]
pub(crate) struct RuleArgs {
    /// Principal to allow; may be given more than once. 'User:*' is all users.
    #[arg(long, value_name = "User:NAME")]
    allow: Vec<String>,
    /// Principal to deny; a deny ACL overrides any allow ACL.
    #[arg(long, value_name = "User:NAME")]
    deny: Vec<String>,
    /// Operations: read, write, create, delete, alter, describe, alter-configs, describe-configs,
    /// all, ...
    #[arg(long, value_name = "OPERATION,...", value_delimiter = ',', value_parser = parse_operation)]
    operation: Vec<Operation>,
    /// From which IP address, or range such as 10.0.0.0/8 [default: any].
    #[arg(long, value_name = "ADDRESS")]
    host: Option<String>,
}

/// Arguments of `corelog acl create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Allow what a producer needs: write on --topic and any --transactional-id, and read and write
    /// on the topic's subjects in the schema registry.
    #[arg(long, requires = "topic", conflicts_with_all = ["operation", "deny", "cluster_wide"])]
    producer: bool,
    /// Allow what a consumer needs: read on --topic, on its subjects and on --group.
    #[arg(long, requires_all = ["topic", "group"], conflicts_with_all = ["operation", "deny", "cluster_wide"])]
    consumer: bool,
    #[command(flatten)]
    rule: RuleArgs,
    #[command(flatten)]
    resource: ResourceArgs,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog acl delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    rule: RuleArgs,
    /// Match both allow and deny ACLs of this principal.
    #[arg(long, value_name = "User:NAME", conflicts_with_all = ["allow", "deny"])]
    principal: Option<String>,
    #[command(flatten)]
    resource: ResourceArgs,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl AclCommand {
    fn cluster(&self) -> &ClusterArgs {
        match self {
            Self::List(args) => &args.cluster,
            Self::Create(args) => &args.cluster,
            Self::Delete(args) => &args.cluster,
            Self::Explain(args) => &args.cluster,
            Self::Apply(args) => &args.cluster,
        }
    }
}

/// Runs the subcommand and writes its output to `out`.
pub(crate) fn run(command: AclCommand, out: &mut dyn Write) -> Result<(), CliError> {
    let config = cluster_config(command.cluster())?;
    with_cluster(config, async |cluster: Cluster| {
        let admin = Admin::new(&cluster);
        match command {
            AclCommand::List(args) => list(&admin, &args, out).await,
            AclCommand::Create(args) => add(&admin, &args, out).await,
            AclCommand::Delete(args) => remove(&admin, &args, out).await,
            AclCommand::Explain(args) => explain::run(&admin, &args, out).await,
            AclCommand::Apply(args) => apply::run(&admin, &args, out).await,
        }
    })
}

/// Parses an ACL operation, ignoring case, hyphens and underscores so that Kafka's spellings work
/// too.
fn parse_operation(text: &str) -> Result<Operation, String> {
    let plain = |text: &str| text.replace(['-', '_'], "").to_lowercase();
    let found = Operation::ALL.iter().find(|one| plain(one.word()) == plain(text));
    found.copied().ok_or_else(|| {
        let words: Vec<&str> = Operation::ALL.iter().map(|one| one.word()).collect();
        format!("valid operations: {}", words.join(", "))
    })
}

/// Adds the `User:` prefix to a name that has no principal type.
fn principal(text: &str) -> String {
    if text.contains(':') { text.to_owned() } else { format!("User:{text}") }
}

/// Brokers check the name with its type, so an ACL for `alice` would never match.
fn token_owner(text: &str) -> Result<String, &'static str> {
    match text {
        "User:*" => Err("write '*' to match all users"),
        _ if text == ANY || text.starts_with("User:") => Ok(text.to_owned()),
        _ => Err("expected User:NAME or '*'"),
    }
}

impl ResourceArgs {
    /// Returns the type and name of each selected resource.
    fn selected(&self) -> Vec<(ResourceType, &str)> {
        let cluster = self.cluster_wide.then_some(CLUSTER);
        let all = [
            (ResourceType::Topic, self.topic.as_deref()),
            (ResourceType::Group, self.group.as_deref()),
            (ResourceType::TransactionalId, self.transactional_id.as_deref()),
            (ResourceType::User, self.token_owner.as_deref()),
            (ResourceType::DelegationToken, self.delegation_token.as_deref()),
            (ResourceType::Cluster, cluster),
        ];
        all.into_iter().filter_map(|(kind, name)| Some((kind, name?))).collect()
    }

    /// Returns the pattern type, rejecting misleading uses of `--prefixed`.
    fn pattern(&self) -> Result<Pattern, CliError> {
        if !self.prefixed {
            return Ok(Pattern::Literal);
        }
        match self.selected().iter().find(|(_, name)| *name == ANY) {
            Some((kind, _)) => Err(CliError::Usage(format!(
                "'*' with --prefixed matches names that begin with an asterisk; omit --prefixed \
                 to match every {kind}"
            ))),
            None if self.cluster_wide => {
                Err(CliError::Usage("--prefixed cannot be used with --cluster".to_owned()))
            }
            None => Ok(Pattern::Prefixed),
        }
    }
}

async fn list(admin: &Admin, args: &ListArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let principal = args.principal.as_deref().map(principal);
    let mut acls = Vec::new();
    let named = args.resource.selected();
    let pattern = match args.resource.pattern()? {
        Pattern::Prefixed => PatternFilter::Only(Pattern::Prefixed),
        // List all ACLs that apply to the name, including wildcard and prefixed ACLs.
        Pattern::Literal => PatternFilter::Match,
    };
    for (kind, name) in &named {
        let (resource, name) = (Some(*kind), Some((*name).to_owned()));
        let filter = AclFilter {
            resource,
            pattern,
            name,
            principal: principal.clone(),
            ..AclFilter::default()
        };
        acls.extend(admin.list_acls(&filter).await?);
    }
    if named.is_empty() {
        acls = admin.list_acls(&AclFilter { principal, ..AclFilter::default() }).await?;
    }
    if args.toml {
        return print_line(out, apply::to_toml(&acls)?.trim_end());
    }
    print_acls(&acls, args.json, out)
}

fn acl_json(acl: &Acl) -> serde_json::Value {
    json!({
        "permission": acl.entry.permission.word(),
        "principal": acl.entry.principal,
        "host": acl.entry.host,
        "operation": acl.entry.operation.word(),
        "resource": acl.resource.word(),
        "name": acl.name,
        "pattern": acl.pattern.word(),
    })
}

/// Prints one ACL per line, as a table or as JSON.
fn print_acls(acls: &[Acl], as_json: bool, out: &mut dyn Write) -> Result<(), CliError> {
    if as_json {
        for acl in acls {
            print_line(out, &acl_json(acl).to_string())?;
        }
        return Ok(());
    }
    let mut table =
        new_table(&["PERMISSION", "PRINCIPAL", "HOST", "OPERATION", "RESOURCE", "NAME", "PATTERN"]);
    for Acl { resource, pattern, name, entry } in acls {
        table.add_row([
            entry.permission.word(),
            &entry.principal,
            &entry.host,
            entry.operation.word(),
            resource.word(),
            name,
            pattern.word(),
        ]);
    }
    print_line(out, &table.trim_fmt())
}

async fn add(admin: &Admin, args: &CreateArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let acls = if args.producer || args.consumer {
        preset_acls(args)?
    } else {
        build_acls(&args.rule, &args.resource)?
    };
    admin.create_acls(&acls).await?;
    for acl in &acls {
        print_result(out, args.json, &acl_json(acl), &format!("added: {acl}"))?;
    }
    Ok(())
}

/// Builds the ACLs of `--producer` and `--consumer`. Both read and write imply describe.
fn preset_acls(args: &CreateArgs) -> Result<Vec<Acl>, CliError> {
    let ResourceArgs { topic, group, transactional_id, prefixed, .. } = args.resource.clone();
    if group.is_some() && !args.consumer || transactional_id.is_some() && !args.producer {
        return Err(CliError::Usage(
            "--group needs --consumer, and --transactional-id needs --producer".to_owned(),
        ));
    }
    let on = |topic| ResourceArgs { topic, prefixed, ..ResourceArgs::default() };
    let mut grants = Vec::new();
    grants.extend(
        args.producer
            .then(|| (Operation::Write, ResourceArgs { transactional_id, ..on(topic.clone()) })),
    );
    grants.extend(
        args.consumer.then(|| (Operation::Read, ResourceArgs { group, ..on(topic.clone()) })),
    );
    let subjects = match topic.as_deref().unwrap_or(ANY) {
        ANY => vec![ResourceArgs { prefixed: true, ..on(Some("/subjects/".to_owned())) }],
        // A prefix such as `orders-` also matches `orders-value`, a subject of another topic.
        prefix
            if prefixed
                && prefix.rsplit_once('-').is_some_and(|(_, rest)| {
                    ["key", "value"].iter().any(|it| it.starts_with(rest))
                }) =>
        {
            crate::support::print::note!(
                "corelog: no subjects are included, because /subjects/{prefix} also matches those \
                 of a topic without this prefix"
            );
            Vec::new()
        }
        prefix if prefixed => vec![on(Some(format!("/subjects/{prefix}")))],
        topic => ["key", "value"].map(|part| on(Some(format!("/subjects/{topic}-{part}")))).into(),
    };
    for subject in subjects {
        grants.extend(args.producer.then(|| (Operation::Write, subject.clone())));
        grants.push((Operation::Read, subject));
    }
    let acls = grants.iter().map(|(operation, on)| {
        build_acls(&RuleArgs { operation: vec![*operation], ..args.rule.clone() }, on)
    });
    Ok(acls.collect::<Result<Vec<_>, _>>()?.concat())
}

/// Builds one ACL for each combination of principal, operation and resource.
fn build_acls(rule: &RuleArgs, resource: &ResourceArgs) -> Result<Vec<Acl>, CliError> {
    let missing = |what: &str| Err(CliError::Usage(what.to_owned()));
    let (pattern, named) = (resource.pattern()?, resource.selected());
    if rule.allow.is_empty() && rule.deny.is_empty() {
        return missing("specify a principal: --allow User:NAME or --deny User:NAME");
    }
    if rule.operation.is_empty() {
        return missing("specify an operation: --operation read, write, all ...");
    }
    if named.is_empty() {
        return missing("specify a resource: --topic, --group, --transactional-id or --cluster");
    }
    let allowed = rule.allow.iter().map(|user| (user, Permission::Allow));
    let denied = rule.deny.iter().map(|user| (user, Permission::Deny));
    let mut acls = Vec::new();
    for (user, permission) in allowed.chain(denied) {
        for &operation in &rule.operation {
            for &(resource, name) in &named {
                let entry = AclEntry {
                    principal: principal(user),
                    host: rule.host.clone().unwrap_or_else(|| ANY.to_owned()),
                    operation,
                    permission,
                };
                acls.push(Acl { resource, pattern, name: name.to_owned(), entry });
            }
        }
    }
    if let Some(acl) = acls.iter().find(|acl| !is_valid_operation(acl)) {
        let words: Vec<&str> = acl.resource.operations().iter().map(|one| one.word()).collect();
        return Err(CliError::Usage(format!(
            "{} is not a valid operation on a {}; valid operations: all, {}",
            acl.entry.operation,
            acl.resource,
            words.join(", ")
        )));
    }
    Ok(acls)
}

/// Returns whether the ACL's operation exists for its resource type.
fn is_valid_operation(acl: &Acl) -> bool {
    let operation = acl.entry.operation;
    operation == Operation::All || acl.resource.operations().contains(&operation)
}

async fn remove(admin: &Admin, args: &DeleteArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let filters = filters(args)?;
    let removed = admin.delete_acls(&filters).await?;
    for acl in &removed {
        print_result(out, args.json, &acl_json(acl), &format!("removed: {acl}"))?;
    }
    if removed.is_empty() {
        return Err(CliError::Unfinished(
            "no ACL matches; 'corelog acl list' shows all ACLs".to_owned(),
        ));
    }
    Ok(())
}

/// Builds the filters for `acl delete`. An omitted flag matches anything, but a principal or a
/// resource is required.
fn filters(args: &DeleteArgs) -> Result<Vec<AclFilter>, CliError> {
    let (rule, pattern, named) = (&args.rule, args.resource.pattern()?, args.resource.selected());
    let with_permission = |user: &Vec<String>, permission| {
        let one = move |user: &String| (Some(principal(user)), Some(permission));
        user.iter().map(one).collect::<Vec<_>>()
    };
    let mut principals = with_permission(&rule.allow, Permission::Allow);
    principals.extend(with_permission(&rule.deny, Permission::Deny));
    principals.extend(args.principal.iter().map(|user| (Some(principal(user)), None)));
    if principals.is_empty() && named.is_empty() {
        let what = "specify which ACLs to remove: pass --allow, --deny, --principal or a resource";
        return Err(CliError::Usage(what.to_owned()));
    }
    if principals.is_empty() {
        principals.push((None, None));
    }
    let or_any = |count: usize| count.max(1);
    let mut filters = Vec::new();
    for (user, permission) in &principals {
        for operation in 0..or_any(rule.operation.len()) {
            for resource in 0..or_any(named.len()) {
                let named = named.get(resource);
                filters.push(AclFilter {
                    resource: named.map(|(kind, _)| *kind),
                    pattern: match named.is_some() || args.resource.prefixed {
                        true => PatternFilter::Only(pattern),
                        false => PatternFilter::Any,
                    },
                    name: named.map(|(_, name)| (*name).to_owned()),
                    principal: user.clone(),
                    host: rule.host.clone(),
                    operation: rule.operation.get(operation).copied(),
                    permission: *permission,
                });
            }
        }
    }
    Ok(filters)
}
