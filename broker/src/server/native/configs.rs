//! Native DescribeConfigs and AlterConfigs.

use metadata::acl::Operation;
use metadata::config::Described;
use metadata::control::{AlterConfigs, ConfigOperation, ConfigTarget, OperationKind, Refusal};
use protocol::ErrorCode;
use protocol::native::configs::{
    AlterConfigsView, Change, ChangesView, DescribeAnswer, DescribeConfigsView,
    Described as WireDescribed, Entry, QueryView, Resource,
};
use protocol::native::{ENTRIES_MAX, TABLES_MAX};

use super::topics::{answer, mode, outcome};
use super::{Fault, Request, brief};
use crate::controller::configs;
use crate::controller::decide::carry_out;
use crate::partitions::answer::Answer;
use crate::server::rights::may_configure;

/// Describes each resource.
pub(super) fn describe(request: &Request<'_>) -> Result<Answer, Fault> {
    let body = DescribeConfigsView::read(&request.frame)?;
    if body.resources().map(|query| query.keys().len()).sum::<usize>() > ENTRIES_MAX {
        return Err(Fault::refused(ErrorCode::InvalidRequest, "too many keys"));
    }
    let image = request.shard.view.image();
    let mut described = Vec::new();
    // The response has one FlatBuffers table for itself, one per resource and one per config.
    let mut tables = 1;
    for query in body.resources() {
        let (kind, name) = numbered(query.resource());
        let may = may_configure(&request.rights, Operation::DescribeConfigs, kind, name);
        let target = target(query.resource());
        let result = may.and_then(|()| configs::describe(request.shard, &image, &target));
        let result = result.map(|all| wanted(all, &query));
        tables += 1 + result.as_ref().map_or(0, Vec::len);
        if tables > TABLES_MAX {
            let message =
                "too many configurations for one response: request fewer resources or keys";
            return Err(Fault::refused(ErrorCode::InvalidRequest, message));
        }
        described.push((query.resource(), result));
    }
    let entries: Vec<Vec<Entry<'_>>> =
        described.iter().map(|(_, result)| result.iter().flatten().map(entry).collect()).collect();
    let resources: Vec<WireDescribed<'_>> = described
        .iter()
        .zip(&entries)
        .map(|((resource, result), entries)| {
            let refusal = result.as_ref().err();
            WireDescribed {
                error: refusal.map_or(ErrorCode::None, |refusal| refusal.code),
                message: refusal.map_or("", |refusal| brief(&refusal.message)),
                resource: *resource,
                entries,
            }
        })
        .collect();
    let body = DescribeAnswer { resources: &resources };
    request.answer(|correlation, encoder| body.encode(correlation, encoder))
}

/// Keeps the configs requested by name, or all of them if none were named.
fn wanted(mut all: Vec<Described>, query: &QueryView<'_>) -> Vec<Described> {
    let keys: Vec<&str> = query.keys().collect();
    if !keys.is_empty() {
        all.retain(|config| keys.contains(&config.key.name));
    }
    all
}

fn entry(config: &Described) -> Entry<'_> {
    Entry {
        name: config.key.name,
        value: config.value.as_deref(),
        source: config.source.code().unsigned_abs(),
        read_only: config.read_only,
        sensitive: config.key.is_sensitive(),
    }
}

/// Alters the configs. Responds once they are in effect on every shard.
pub(super) async fn alter(request: &Request<'_>) -> Result<Answer, Fault> {
    let body = AlterConfigsView::read(&request.frame)?;
    let items = body.resources().map(|changes| {
        let (kind, name) = numbered(changes.resource());
        may_configure(&request.rights, Operation::AlterConfigs, kind, name)?;
        Ok(command(&changes))
    });
    let mode = mode(body.dry_run());
    let change = async |commands| configs::alter(request.shard, commands, mode).await;
    let results: Vec<Result<(), Refusal>> = carry_out(items, change).await;
    let names = body.resources().map(|changes| numbered(changes.resource()).1);
    answer(request, mode, names, &results.iter().map(outcome).collect::<Vec<_>>())
}

fn command(changes: &ChangesView<'_>) -> AlterConfigs {
    let operations = changes.changes().map(|(key, change)| {
        let (kind, value) = match change {
            Change::Set(value) => (OperationKind::Set, Some(value)),
            Change::Delete => (OperationKind::Delete, None),
            Change::Append(value) => (OperationKind::Append, Some(value)),
            Change::Subtract(value) => (OperationKind::Subtract, Some(value)),
        };
        ConfigOperation { key: key.to_owned(), kind, value: value.map(str::to_owned) }
    });
    AlterConfigs {
        target: target(changes.resource()),
        operations: operations.collect(),
        replace: false,
    }
}

/// Returns the resource's Kafka type and name. An unknown type is authorized as the cluster.
fn numbered(resource: Resource<'_>) -> (i8, &str) {
    match resource {
        Resource::Topic(name) => (configs::resource::TOPIC, name),
        Resource::Broker(name) => (configs::resource::BROKER, name),
        Resource::Unknown(_, name) => (0, name),
    }
}

/// Converts the resource to the controller's config target.
fn target(resource: Resource<'_>) -> ConfigTarget {
    match resource {
        Resource::Topic(name) => ConfigTarget::Topic(name.to_owned()),
        Resource::Broker(name) => ConfigTarget::Broker(name.to_owned()),
        // Resource types that exist only in the Kafka protocol are not supported here.
        Resource::Unknown(_, name) => ConfigTarget::Other(0, name.to_owned()),
    }
}
