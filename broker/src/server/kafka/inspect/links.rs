//! Describes and changes cluster links.

use inspect::links::{AlterLink, LinkAction, LinkStatus, LinksQuery, SyncReport};
use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::CommandError;
use protocol::ErrorCode;

use super::Request;
use crate::mirroring::{admin, status};
use crate::server::audit;
use crate::server::authorizer::Authorizer;

/// A caller that may change links sees all their topics, which a promotion needs.
pub(super) async fn report(
    request: &Request,
    authorizer: &Authorizer,
    query: LinksQuery,
) -> Result<Vec<LinkStatus>, CommandError> {
    let _turn = request.listing_turn().await;
    let mut links = status::report(&request.shard, query.name.as_deref()).await;
    if !authorizer.is_allowed(Operation::Alter, ResourceType::Cluster, CLUSTER) {
        let is_visible =
            |topic: &str| authorizer.is_allowed(Operation::Describe, ResourceType::Topic, topic);
        for link in &mut links {
            let topics = link.topics.drain(..).map(|it| is_visible(&it.name).then_some(it));
            link.topics = request.shard.world.collect(topics).await.into_iter().flatten().collect();
            // The other obstacles and the expressions can name topics and groups.
            link.obstacles.retain(|it| !it.subject.contains(' ') && is_visible(&it.subject));
            link.settings.clear();
        }
    }
    Ok(links)
}

pub(super) async fn alter(
    request: &Request,
    authorizer: &Authorizer,
    AlterLink { name, action }: AlterLink,
) -> Result<SyncReport, CommandError> {
    authorizer.check(Operation::Alter, ResourceType::Cluster, CLUSTER)?;
    let (verb, topics): (_, &[String]) = match &action {
        LinkAction::Create(it) | LinkAction::Alter(it) if it.adopt => ("adopt topics for", &[]),
        LinkAction::Create(_) => ("create", &[]),
        LinkAction::DryRun(_) => ("check", &[]),
        LinkAction::Alter(it) => {
            (it.paused.map_or("alter", |it| if it { "pause" } else { "resume" }), &[])
        }
        LinkAction::Delete => ("delete", &[]),
        LinkAction::BeginPromotion(topics) => ("begin to promote", topics),
        LinkAction::CancelPromotion(topics) => ("cancel the promotion of", topics),
        LinkAction::FinishPromotion(topics, Some(_)) => ("promote", topics),
        LinkAction::FinishPromotion(topics, None) => ("force the promotion of", topics),
        LinkAction::Resync(topics) => ("resync", topics),
        // A link does the same by itself.
        LinkAction::SyncTopics
        | LinkAction::SyncGroups
        | LinkAction::CheckGroups
        | LinkAction::CheckTransactions
        | LinkAction::StoreProgress => {
            return admin::apply(&request.shard, name, action).await;
        }
    };
    let subjects = [&[format!("{verb} link {name}")], topics].concat();
    let result = admin::apply(&request.shard, name, action).await;
    let code = result.as_ref().err().map_or(ErrorCode::None, |it| it.code);
    audit::changed_many(
        &request.shard,
        &request.caller,
        "AlterLink",
        subjects.iter().map(|it| (it.as_str(), code)),
    )
    .await;
    result
}
