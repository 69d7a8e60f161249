//! Copies a source's ACLs, in an order that never allows what neither the old nor the new ones do.

use std::collections::BTreeSet;

use client::SourceConnection;
use inspect::links::Obstacle;
use metadata::acl::{Acl, Operation, Pattern, Permission, ResourceType};
use metadata::links::{LinkCommand, SCHEMAS_TOPIC};
use metadata::topic_name;

use super::{LinkContext, LinkError, obstacle, send};

const ACLS_PER_COMMAND: usize = 40;
const OBSTACLES_MAX: usize = 100;

/// Adds what cannot be copied to `obstacles`. Returns whether a new mirror would be as protected as
/// its source.
pub(super) async fn sync(
    context: &LinkContext,
    connection: &SourceConnection,
    is_dry_run: bool,
    obstacles: &mut Vec<Obstacle>,
) -> bool {
    let synced = async {
        let wanted = wanted(context, connection.acls().await?).await?;
        Ok(is_dry_run || apply(context, &wanted, obstacles).await?)
    };
    synced.await.unwrap_or_else(|error: LinkError| {
        obstacles.push(obstacle("the ACLs", &error));
        false
    })
}

/// Returns the topic that must be mirrored for this ACL to be copied, if any. Resources of the
/// services, such as registry subjects, are topic names that begin with a slash. A deny ACL on one
/// of them may restrict any prefixed allow ACL.
fn topic_of(acl: &Acl) -> Option<&str> {
    match acl.name.as_str() {
        _ if acl.resource != ResourceType::Topic || acl.pattern != Pattern::Literal => None,
        "*" => None,
        name if name.starts_with('/') && acl.entry.permission == Permission::Deny => None,
        name if name.starts_with("/subjects/") || name == "/registry" => Some(SCHEMAS_TOPIC),
        name => Some(name),
    }
}

async fn wanted(context: &LinkContext, listed: Vec<Acl>) -> Result<BTreeSet<Acl>, LinkError> {
    let LinkContext { shard, name, link, .. } = context;
    let named = listed.iter().filter_map(topic_of).map(str::to_owned).collect();
    let selected = BTreeSet::from_iter(context.select(named, &link.topics, &link.exclude).await?);
    let (image, mut wanted) = (shard.view.image(), BTreeSet::new());
    let is_linked = |topic: &str| match image.topic_id(topic) {
        Some(id) => image.links().read_only(id).is_some_and(|it| it.link == *name),
        None => selected.contains(topic) && !topic_name::is_internal(topic),
    };
    for acl in listed {
        // The source must not be able to make itself an administrator of this cluster.
        let is_wanted = match acl.resource {
            ResourceType::Topic => topic_of(&acl).is_none_or(is_linked),
            ResourceType::Group | ResourceType::TransactionalId => true,
            _ => acl.entry.operation == Operation::IdempotentWrite,
        };
        wanted.extend(is_wanted.then_some(acl));
        shard.world.yield_if_needed().await;
    }
    Ok(wanted)
}

async fn apply(
    context: &LinkContext,
    wanted: &BTreeSet<Acl>,
    obstacles: &mut Vec<Obstacle>,
) -> Result<bool, LinkError> {
    let LinkContext { shard, name, link, .. } = context;
    let image = shard.view.image();
    let added = wanted.iter().map(|it| {
        let owners = image.links().owners_of(it);
        (!image.acls().contains(it) || !owners.is_empty() && !owners.contains(name)).then_some(it)
    });
    // A promoted topic keeps its ACLs when they are deleted on the source. Another local topic of
    // that name keeps only the denials.
    let is_local = |acl: &Acl| {
        let Some(id) = topic_of(acl).and_then(|it| image.topic_id(it)) else { return false };
        match image.links().mirror(id).filter(|it| it.link == *name) {
            Some(mirror) => mirror.state.is_promoted(),
            None => acl.entry.permission == Permission::Deny,
        }
    };
    let removed = image.links().acls().map(|(it, owners)| {
        (owners.contains(name) && !wanted.contains(it) && !is_local(it)).then_some(it)
    });
    let [(new_denies, new_allows), (old_denies, mut old_allows)] =
        [shard.world.collect(added).await, shard.world.collect(removed).await].map(|all| {
            all.into_iter()
                .flatten()
                .partition::<Vec<_>, _>(|it| it.entry.permission == Permission::Deny)
        });
    let mut change = async |acls: &[&Acl], is_added| {
        let mut is_complete = true;
        for acls in acls.chunks(ACLS_PER_COMMAND) {
            let changes = acls.iter().map(|it| (Acl::clone(it), is_added)).collect();
            let failed = send(shard, name, LinkCommand::ChangeAcls(link.revision, changes)).await?;
            is_complete &= failed.is_empty();
            obstacles.extend(failed);
            obstacles.truncate(OBSTACLES_MAX);
        }
        Ok::<_, LinkError>(is_complete)
    };
    let has_denies = change(&new_denies, true).await?;
    let has_all = has_denies && change(&new_allows, true).await?;
    let may_open = !has_all
        && shard.config.authorization.as_ref().is_none_or(|it| it.allow_everyone_if_no_acl_found);
    if may_open {
        // Removing a resource's last ACL would give everyone access.
        let resource = |it: &Acl| (it.resource, it.pattern, it.name.clone());
        let stored = wanted.iter().map(|it| image.acls().contains(it).then(|| resource(it)));
        let protected = BTreeSet::from_iter(shard.world.collect(stored).await);
        old_allows.retain(|it| protected.contains(&Some(resource(it))));
    }
    change(&old_allows, false).await?;
    Ok(has_denies && !may_open && change(&old_denies, false).await?)
}
