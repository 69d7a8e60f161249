//! `corelog acl explain`: whether somebody may do something, and why.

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

/// `acl explain`.
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// Who: a name, or a whole principal such as User:alice.
    #[arg(value_name = "USER")]
    who: String,
    /// What: read, write, create ...
    #[arg(value_name = "OPERATION", value_parser = operation)]
    operation: Operation,
    /// Where: topic:NAME, group:NAME, transactional-id:ID or cluster.
    #[arg(value_name = "RESOURCE", value_parser = resource)]
    resource: (ResourceType, String),
    /// The address they connect from [default: one that no rule names].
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
    found.ok_or_else(|| "write topic:NAME, group:NAME, transactional-id:ID or cluster".to_owned())
}

/// Asks for all rules, and decides as a broker does.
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

/// What the rules say, a line each: the verdict, why, and what would change it.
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
    // Whoever may create or delete on the cluster may do so with every topic.
    let is_of_all = *resource == ResourceType::Topic
        && matches!(operation, Operation::Create | Operation::Delete);
    let (verdict, resource) = match acls.decide(subject, operation, ResourceType::Cluster, CLUSTER)
    {
        allowed @ Verdict::Allowed(_) if is_of_all => (allowed, &ResourceType::Cluster),
        _ => (acls.decide(subject, operation, *resource, name), resource),
    };
    let may = |may: &str| format!("{principal} {may} {operation} on {place}");
    let add = || format!("to allow it: {}", command("add", &rule));
    let super_users = "unless the brokers' configuration names them in super-users";
    let mut lines = match verdict {
        Verdict::Allowed(found) => {
            let rule = found.to_acl(*resource);
            let undo = format!("to end that: {}", command("remove", &rule));
            vec![may("may"), format!("because: {rule}"), undo]
        }
        Verdict::Denied(found) => {
            let rule = found.to_acl(*resource);
            let undo = format!("it stays so until that is gone: {}", command("remove", &rule));
            vec![may("may not"), format!("because: {rule}"), undo]
        }
        Verdict::NoneFits => {
            let why = format!("because: no rule about {place} allows it");
            vec![may("may not"), why, add()]
        }
        Verdict::NoRule => {
            let why = format!(
                "because: no rule is about {place}, and then only allow-everyone-if-no-acl-found would help"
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

/// The command that adds or removes exactly this rule.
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
        explain(&acls, &args).expect("it makes sense").join("\n")
    }

    #[test]
    fn the_rule_that_decides_is_named_and_what_would_change_it() {
        let alice = ("User:alice", Permission::Allow, "orders", Pattern::Literal);
        let nobody = ("User:*", Permission::Deny, "ord", Pattern::Prefixed);
        assert_eq!(
            told(&[alice], "alice"),
            "User:alice may write on topic orders\n\
             because: allow User:alice write on topic orders\n\
             to end that: corelog acl remove --allow User:alice --operation write --topic orders"
        );
        assert_eq!(
            told(&[alice, nobody], "alice"),
            "User:alice may not write on topic orders, unless the brokers' configuration names them in super-users\n\
             because: deny User:* write on topics that begin with ord\n\
             it stays so until that is gone: corelog acl remove --deny 'User:*' --operation write --topic ord --prefixed"
        );
        let bob = told(&[alice], "bob");
        assert!(bob.contains("no rule about topic orders allows it"), "{bob}");
        assert!(bob.ends_with("corelog acl add --allow User:bob --operation write --topic orders"));
        assert!(told(&[], "bob").contains("no rule is about topic orders"));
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
            let lines = explain(&acls, &args).expect("it makes sense");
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
