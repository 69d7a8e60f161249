//! `corelog acl explain`: shows whether a principal may perform an operation, and why.

use std::io::Write;

use clap::Args;
use client::Admin;
use client::acl::{
    ANY, Acl, AclDecision, AclEntry, AclFilter, Acls, CLUSTER, Operation, Pattern, Permission,
    ResourceType, Subject,
};

use super::{is_valid_operation, parse_operation, principal};
use crate::support::args::ClusterArgs;
use crate::support::error::CliError;
use crate::support::print::print_line;

/// Arguments of `corelog acl explain`.
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// User name, or a full principal such as User:alice.
    #[arg(value_name = "USER")]
    principal: String,
    /// Operation: read, write, create, ...
    #[arg(value_name = "OPERATION", value_parser = parse_operation)]
    operation: Operation,
    /// Resource: topic:NAME, group:NAME, transactional-id:ID or cluster.
    #[arg(value_name = "RESOURCE", value_parser = resource)]
    resource: (ResourceType, String),
    /// Client IP address [default: an address that no ACL names].
    #[arg(long, value_name = "ADDRESS")]
    host: Option<String>,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

fn resource(text: &str) -> Result<(ResourceType, String), String> {
    if text == ResourceType::Cluster.word() {
        return Ok((ResourceType::Cluster, CLUSTER.to_owned()));
    }
    let found = text.split_once(':').and_then(|(kind, name)| {
        let kind = ResourceType::ALL.iter().find(|one| one.word() == kind)?;
        (!name.is_empty() && *kind != ResourceType::Cluster).then(|| (*kind, name.to_owned()))
    });
    found
        .ok_or_else(|| "expected topic:NAME, group:NAME, transactional-id:ID or cluster".to_owned())
}

/// Fetches all ACLs and evaluates them with the same logic as the broker.
pub(super) async fn run(
    admin: &Admin,
    args: &ExplainArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let mut acls = Acls::default();
    admin.list_acls(&AclFilter::default()).await?.iter().for_each(|acl| acls.insert(acl));
    for line in explain(&acls, args)? {
        print_line(out, &line)?;
    }
    Ok(())
}

/// Returns three lines: the decision, the reason, and the command that would change the decision.
fn explain(acls: &Acls, args: &ExplainArgs) -> Result<Vec<String>, CliError> {
    let principal = principal(&args.principal);
    let host = args.host.as_deref().unwrap_or("");
    let (operation, (resource, name)) = (args.operation, &args.resource);
    let rule = Acl {
        resource: *resource,
        pattern: Pattern::Literal,
        name: name.clone(),
        entry: AclEntry {
            principal: principal.clone(),
            host: ANY.to_owned(),
            operation,
            permission: Permission::Allow,
        },
    };
    if !is_valid_operation(&rule) {
        return Err(CliError::Usage(format!(
            "{operation} is not a valid operation on a {resource}"
        )));
    }
    let subject = Subject { principal: &principal, host };
    let target = if *resource == ResourceType::Cluster {
        "the cluster".to_owned()
    } else {
        format!("{resource} {name}")
    };
    // CREATE or DELETE on the cluster grants that operation on every topic.
    let cluster_acl_applies = *resource == ResourceType::Topic
        && matches!(operation, Operation::Create | Operation::Delete);
    let (decision, resource) = match acls.decide(subject, operation, ResourceType::Cluster, CLUSTER)
    {
        allowed @ AclDecision::Allowed(_) if cluster_acl_applies => {
            (allowed, &ResourceType::Cluster)
        }
        _ => (acls.decide(subject, operation, *resource, name), resource),
    };
    let may = |may: &str| format!("{principal} {may} {operation} on {target}");
    let add = || format!("to allow it: {}", command("add", &rule));
    let super_users = "unless listed in super-users in the broker configuration";
    let mut lines = match decision {
        AclDecision::Allowed(found) => {
            let rule = found.to_acl(*resource);
            let undo = format!("to revoke it: {}", command("remove", &rule));
            vec![may("may"), format!("because: {rule}"), undo]
        }
        AclDecision::Denied(found) => {
            let rule = found.to_acl(*resource);
            let undo = format!("to remove the deny ACL: {}", command("remove", &rule));
            vec![may("may not"), format!("because: {rule}"), undo]
        }
        AclDecision::NoMatch => {
            let why = format!("because: no ACL on {target} allows it");
            vec![may("may not"), why, add()]
        }
        AclDecision::NoRule => {
            let why = format!(
                "because: no ACL exists for {target}, so access is denied unless allow-everyone-if-no-acl-found is set"
            );
            vec![may("may not"), why, add()]
        }
    };
    if !matches!(decision, AclDecision::Allowed(_)) {
        lines[0].push_str(", ");
        lines[0].push_str(super_users);
    }
    Ok(lines)
}

/// Returns the shell command that adds or removes exactly `acl`.
fn command(subcommand: &str, acl: &Acl) -> String {
    let Acl { resource, pattern, name, entry } = acl;
    let quoted = |text: &str| {
        let is_plain =
            |character: char| character.is_ascii_alphanumeric() || "._-:/@".contains(character);
        if text.chars().all(is_plain) {
            text.to_owned()
        } else {
            format!("'{}'", text.replace('\'', "'\\''"))
        }
    };
    let target = match resource {
        ResourceType::Cluster => "--cluster".to_owned(),
        resource => format!("--{resource} {}", quoted(name)),
    };
    let mut command = format!(
        "corelog acl {subcommand} --{} {} --operation {} {target}",
        entry.permission,
        quoted(&entry.principal),
        entry.operation
    );
    if *pattern == Pattern::Prefixed {
        command.push_str(" --prefixed");
    }
    if entry.host != ANY {
        command.push_str(&format!(" --host {}", quoted(&entry.host)));
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explanation(rules: &[(&str, Permission, &str, Pattern)], user: &str) -> String {
        let mut acls = Acls::default();
        for (principal, permission, name, pattern) in rules {
            acls.insert(&Acl {
                resource: ResourceType::Topic,
                pattern: *pattern,
                name: (*name).to_owned(),
                entry: AclEntry {
                    principal: (*principal).to_owned(),
                    host: ANY.to_owned(),
                    operation: Operation::Write,
                    permission: *permission,
                },
            });
        }
        let args = ExplainArgs {
            principal: user.to_owned(),
            operation: Operation::Write,
            resource: resource("topic:orders").expect("a resource"),
            host: None,
            cluster: ClusterArgs::default(),
        };
        explain(&acls, &args).expect("valid operation").join("\n")
    }

    #[test]
    fn explanation_names_deciding_acl_and_command_to_change_it() {
        let alice = ("User:alice", Permission::Allow, "orders", Pattern::Literal);
        let deny_all = ("User:*", Permission::Deny, "ord", Pattern::Prefixed);
        assert_eq!(
            explanation(&[alice], "alice"),
            "User:alice may write on topic orders\n\
             because: allow User:alice write on topic orders\n\
             to revoke it: corelog acl remove --allow User:alice --operation write --topic orders"
        );
        assert_eq!(
            explanation(&[alice, deny_all], "alice"),
            "User:alice may not write on topic orders, unless listed in super-users in the broker configuration\n\
             because: deny User:* write on topics that begin with ord\n\
             to remove the deny ACL: corelog acl remove --deny 'User:*' --operation write --topic ord --prefixed"
        );
        let bob = explanation(&[alice], "bob");
        assert!(bob.contains("no ACL on topic orders allows it"), "{bob}");
        assert!(bob.ends_with("corelog acl add --allow User:bob --operation write --topic orders"));
        assert!(explanation(&[], "bob").contains("no ACL exists for topic orders"));
    }

    #[test]
    fn cluster_acl_grants_topic_create_and_delete() {
        let mut acls = Acls::default();
        for (resource, name, permission) in [
            (ResourceType::Cluster, CLUSTER, Permission::Allow),
            (ResourceType::Topic, "orders", Permission::Deny),
        ] {
            let (principal, host) = ("User:alice".to_owned(), ANY.to_owned());
            let entry = AclEntry { principal, host, operation: Operation::All, permission };
            acls.insert(&Acl { resource, pattern: Pattern::Literal, name: name.to_owned(), entry });
        }
        for (operation, may) in
            [(Operation::Create, true), (Operation::Delete, true), (Operation::Alter, false)]
        {
            let args = ExplainArgs {
                principal: "alice".to_owned(),
                operation,
                resource: resource("topic:orders").expect("a resource"),
                host: None,
                cluster: ClusterArgs::default(),
            };
            let lines = explain(&acls, &args).expect("valid operation");
            assert_eq!(
                lines[0] == format!("User:alice may {operation} on topic orders"),
                may,
                "{lines:?}"
            );
            assert_eq!(lines[2].ends_with("--cluster"), may, "{lines:?}");
        }
    }

    #[test]
    fn resource_argument_requires_type_prefix() {
        assert_eq!(resource("cluster"), Ok((ResourceType::Cluster, CLUSTER.to_owned())));
        assert_eq!(resource("group:a:b"), Ok((ResourceType::Group, "a:b".to_owned())));
        for wrong in ["orders", "topic:", "cluster:x", "nope:x"] {
            assert!(resource(wrong).is_err(), "{wrong}");
        }
    }
}
