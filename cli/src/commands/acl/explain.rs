//! `corelog acl explain`: shows whether a principal may perform an operation, and why.

use std::io::Write;

use clap::Args;
use client::acl::{CLUSTER, Operation, ResourceType};
use client::{AclQuestion, Admin};

use super::{parse_operation, principal};
use crate::support::args::ClusterArgs;
use crate::support::error::CliError;
use crate::support::print::print_result;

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
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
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

/// Prints three lines: the decision, the reason, and the command that would change the decision.
pub(super) async fn run(
    admin: &Admin,
    args: &ExplainArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let question = AclQuestion {
        principal: principal(&args.principal),
        host: args.host.clone(),
        operation: args.operation,
        resource: args.resource.0,
        name: args.resource.1.clone(),
    };
    let it = admin.explain_acl(&question).await?;
    let json = serde_json::json!({ "allowed": it.is_allowed, "decision": it.decision, "reason": it.reason, "remedy": it.remedy });
    print_result(
        out,
        args.json,
        &json,
        &format!("{}\nbecause: {}\n{}", it.decision, it.reason, it.remedy),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_argument_requires_type_prefix() {
        assert_eq!(resource("cluster"), Ok((ResourceType::Cluster, CLUSTER.to_owned())));
        assert_eq!(resource("group:a:b"), Ok((ResourceType::Group, "a:b".to_owned())));
        for wrong in ["orders", "topic:", "cluster:x", "nope:x"] {
            assert!(resource(wrong).is_err(), "{wrong}");
        }
    }
}
