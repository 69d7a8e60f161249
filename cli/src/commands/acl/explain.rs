//! `corelog acl explain`: shows whether a principal may perform an operation, and why.

use std::io::Write;

use clap::Args;
use client::Admin;
use client::acl::{
    ANY, Acl, AclFilter, Acls, CLUSTER, Entry, Operation, Pattern, Permission, ResourceType,
    Subject, Verdict,
};

use super::{makes_sense, operation, principal};
use crate::support::args::ClusterArgs;
use crate::support::error::CliError;
use crate::support::print::say;

/// Arguments of `corelog acl explain`.
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// User name, or a full principal such as User:alice.
    #[arg(value_name = "USER")]
    who: String,
    /// Operation: read, write, create, ...
    #[arg(value_name = "OPERATION", value_parser = operation)]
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
    found.ok_or_else(|| "expected topic:NAME, group:NAME, transactional-id:ID or cluster".to_owned())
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
        say(out, &line)?;
    }
    Ok(())
}

/// Returns three lines: the decision, the reason, and the command that would change the decision.
fn explain(acls: &Acls, args: &ExplainArgs) -> Result<Vec<String>, CliError> {
    let principal = principal(&args.who);
    let host = args.host.as_deref().unwrap_or("");
    let (operation, (resource, name)) = (args.operation, &args.resource);
    let rule = Acl {
        resource: *resource,
        pattern: Pattern::Literal,
        name: name.clone(),
        entry: Entry {
            principal: principal.clone(),
            host: ANY.to_owned(),
            operation,
            permission: Permission::Allow,
        },
    };
    if !makes_sense(&rule) {
        return Err(CliError::Usage(format!(
            "{operation} is not a valid operation on a {resource}"
        )));
    }
    let subject = Subject { principal: &principal, host };
    let place = if *resource == ResourceType::Cluster {
        "the cluster".to_owned()
    } else {
        format!("{resource} {name}")
    };
    // CREATE or DELETE on the cluster grants that operation on every topic.
    let is_of_all = *resource == ResourceType::Topic
        && matches!(operation, Operation::Create | Operation::Delete);
    let (verdict, resource) = match acls.decide(subject, operation, ResourceType::Cluster, CLUSTER)
    {
        allowed @ Verdict::Allowed(_) if is_of_all => (allowed, &ResourceType::Cluster),
        _ => (acls.decide(subject, operation, *resource, name), resource),
    };
    let may = |may: &str| format!("{principal} {may} {operation} on {place}");
    let add = || format!("to allow it: {}", command("add", &rule));
    let super_users = "unless listed in super-users in the broker configuration";
    let mut lines = match verdict {
        Verdict::Allowed(found) => {
            let rule = found.to_acl(*resource);
            let undo = format!("to revoke it: {}", command("remove", &rule));
            vec![may("may"), format!("because: {rule}"), undo]
        }
        Verdict::Denied(found) => {
            let rule = found.to_acl(*resource);
            let undo = format!("to remove the deny ACL: {}", command("remove", &rule));
            vec![may("may not"), format!("because: {rule}"), undo]
        }
        Verdict::NoneFits => {
            let why = format!("because: no ACL on {place} allows it");
            vec![may("may not"), why, add()]
        }
        Verdict::NoRule => {
            let why = format!(
                "because: no ACL exists for {place}, so access is denied unless allow-everyone-if-no-acl-found is set"
            );
            vec![may("may not"), why, add()]
        }
    };
    if !matches!(verdict, Verdict::Allowed(_)) {
        lines[0].push_str(", ");
        lines[0].push_str(super_users);
    }
    Ok(lines)
}

/// Returns the shell command that adds or removes exactly `acl`.
fn command(what: &str, acl: &Acl) -> String {
    let Acl { resource, pattern, name, entry } = acl;
    let quoted = |text: &str| {
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._-:/@".contains(letter);
        if text.chars().all(is_plain) {
            text.to_owned()
        } else {
            format!("'{}'", text.replace('\'', "'\\''"))
        }
    };
    let place = match resource {
        ResourceType::Cluster => "--cluster".to_owned(),
        resource => format!("--{resource} {}", quoted(name)),
    };
    let mut command = format!(
        "corelog acl {what} --{} {} --operation {} {place}",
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

    fn told(rules: &[(&str, Permission, &str, Pattern)], user: &str) -> String {
        let mut acls = Acls::default();
        for (principal, permission, name, pattern) in rules {
            acls.insert(&Acl {
                resource: ResourceType::Topic,
                pattern: *pattern,
                name: (*name).to_owned(),
                entry: Entry {
                    principal: (*principal).to_owned(),
                    host: ANY.to_owned(),
                    operation: Operation::Write,
                    permission: *permission,
                },
            });
        }
        let args = ExplainArgs {
            who: user.to_owned(),
            operation: Operation::Write,
            resource: resource("topic:orders").expect("a resource"),
            host: None,
            cluster: ClusterArgs::default(),
        };
        explain(&acls, &args).expect("valid operation").join("\n")
    }

    #[test]
    fn the_rule_that_decides_is_named_and_what_would_change_it() {
        let alice = ("User:alice", Permission::Allow, "orders", Pattern::Literal);
        let nobody = ("User:*", Permission::Deny, "ord", Pattern::Prefixed);
        assert_eq!(
            told(&[alice], "alice"),
            "User:alice may write on topic orders\n\
             because: allow User:alice write on topic orders\n\
             to revoke it: corelog acl remove --allow User:alice --operation write --topic orders"
        );
        assert_eq!(
            told(&[alice, nobody], "alice"),
            "User:alice may not write on topic orders, unless listed in super-users in the broker configuration\n\
             because: deny User:* write on topics that begin with ord\n\
             to remove the deny ACL: corelog acl remove --deny 'User:*' --operation write --topic ord --prefixed"
        );
        let bob = told(&[alice], "bob");
        assert!(bob.contains("no ACL on topic orders allows it"), "{bob}");
        assert!(bob.ends_with("corelog acl add --allow User:bob --operation write --topic orders"));
        assert!(told(&[], "bob").contains("no ACL exists for topic orders"));
    }

    #[test]
    fn a_rule_about_the_cluster_decides_who_creates_and_deletes_topics() {
        let mut acls = Acls::default();
        for (resource, name, permission) in [
            (ResourceType::Cluster, CLUSTER, Permission::Allow),
            (ResourceType::Topic, "orders", Permission::Deny),
        ] {
            let (principal, host) = ("User:alice".to_owned(), ANY.to_owned());
            let entry = Entry { principal, host, operation: Operation::All, permission };
            acls.insert(&Acl { resource, pattern: Pattern::Literal, name: name.to_owned(), entry });
        }
        for (operation, may) in
            [(Operation::Create, true), (Operation::Delete, true), (Operation::Alter, false)]
        {
            let args = ExplainArgs {
                who: "alice".to_owned(),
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
    fn resources_are_named_by_their_kind() {
        assert_eq!(resource("cluster"), Ok((ResourceType::Cluster, CLUSTER.to_owned())));
        assert_eq!(resource("group:a:b"), Ok((ResourceType::Group, "a:b".to_owned())));
        for wrong in ["orders", "topic:", "cluster:x", "nope:x"] {
            assert!(resource(wrong).is_err(), "{wrong}");
        }
    }
}
