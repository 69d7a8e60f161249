//! Resolves the regular expressions of consumer groups (KIP-848) on the blocking pool.

use std::rc::Rc;
use std::sync::Arc;

use metadata::acl::{Operation, ResourceType};
use runtime::TaskClass;
use state_machines::pattern::{PatternError, match_names};

use super::consumer::{RegexMatches, RegexRefresh, TopicCatalog};
use super::state::GroupPartition;
use crate::shard::Shard;
use crate::shard::acl_subject::AclSubject;
use crate::shard::limits::{self, Limit};

/// Returns the topics that match `regex` and that `who` may describe. The caller must hold
/// [`super::Groups::regex_turn`].
pub(super) async fn resolve(
    shard: &Shard,
    regex: &str,
    who: Option<&AclSubject>,
) -> Result<RegexMatches, PatternError> {
    let (image, acls) = (shard.view.image(), shard.view.acls());
    let (mut names, mut copies) = (Vec::new(), Vec::new());
    for topic in image.topics() {
        let name = &topic.name;
        if who
            .is_none_or(|who| who.is_allowed(&acls, Operation::Describe, ResourceType::Topic, name))
        {
            names.push(Rc::clone(name));
            copies.push(name.as_ref().to_owned());
        }
        shard.world.yield_if_needed().await;
    }
    let matched = match_off_shard(shard, regex, copies).await?;
    let names = names.into_iter().zip(matched).filter(|(_, is_match)| *is_match);
    let names = names.map(|(name, _)| name).collect();
    Ok(RegexMatches { version: TopicCatalog::version(&*image), names })
}

/// Returns which of `names` match `regex`. Such calls wait behind those for joining members.
///
/// # Errors
/// The regular expression is invalid or too expensive.
pub(crate) async fn match_later(
    shard: &Shard,
    regex: &str,
    names: Vec<String>,
) -> Result<Vec<bool>, PatternError> {
    let _refresh_turn = shard.groups.regex_refresh_turn.acquire(1).await;
    let _turn = shard.groups.regex_turn.acquire(1).await;
    match_off_shard(shard, regex, names).await
}

/// Does not use `World::compute`, where a pattern that needs no permission would delay appends.
async fn match_off_shard(
    shard: &Shard,
    regex: &str,
    names: Vec<String>,
) -> Result<Vec<bool>, PatternError> {
    let regex = regex.to_owned();
    let work = move || match_names(&regex, names.iter().map(String::as_str));
    shard.world.blocking_timed(work).await.or(Err(PatternError::Invalid))?.0
}

/// Starts resolving a group's regular expressions again if they are outdated. As in Kafka, this
/// uses the ACLs of the member whose heartbeat triggers it, and no heartbeat waits for the result.
pub(super) fn refresh_if_due(
    shard: &Rc<Shard>,
    context: &Rc<GroupPartition>,
    group: &str,
    member_id: &str,
    who: Option<Arc<AclSubject>>,
) {
    let (now, image) = (shard.now(), shard.view.image());
    let due = context.consumer_state(group, |it| it.begin_regex_refresh(now, member_id, &*image));
    let Some(due) = due.filter(|due| !due.is_empty()) else { return };
    let (owner, context, group) = (Rc::clone(shard), Rc::clone(context), group.to_owned());
    shard.world.spawn(TaskClass::Serve, async move {
        let mut resolved = Vec::with_capacity(due.len());
        for regex in due {
            let _refresh_turn = owner.groups.regex_refresh_turn.acquire(1).await;
            let _turn = owner.groups.regex_turn.acquire(1).await;
            if context.is_closed() {
                return;
            }
            let matches = resolve(&owner, &regex, who.as_deref()).await;
            if let Err(error) = &matches {
                tracing::warn!(group, regex = &*regex, %error,
                    "cannot resolve a subscription's regular expression; it keeps its topics");
            }
            resolved.push((regex, matches.ok()));
        }
        let (now, image) = (owner.now(), owner.view.image());
        let may_describe = |name: &str| {
            let (operation, resource) = (Operation::Describe, ResourceType::Topic);
            who.as_ref().is_none_or(|who| who.is_allowed(image.acls(), operation, resource, name))
        };
        let ended = context.consumer_state(&group, |it| {
            it.end_regex_refresh(now, resolved, &*image, &may_describe)
        });
        if ended == Some(RegexRefresh::TooCostly) {
            limits::reached(&owner, Limit::SubscriptionCost);
        }
    });
}
