//! Carries out an operator's changes of a link.

use std::collections::BTreeSet;
use std::rc::Rc;

use inspect::links::{LinkAction, LinkSettings, Obstacle, SyncReport};
use metadata::control::CommandError;
use metadata::links::{Link, LinkCommand, MirrorState};
use metadata::recovery::recovered_by_ms;
use metadata::scram::SecretBytes;
use metadata::topic_name;
use protocol::{ErrorCode, formats};
use runtime::ShardId;

use super::topics::{self, SyncOptions};
use super::{LinkContext, LinkError, events, groups, obstacle, send};
use crate::controller_client::decide::image_with;
use crate::controller_client::tiering::check_config;
use crate::coordinators::transactions;
use crate::shard::{Shard, ShardGone, settings};

/// A lower rate limit would make one batch wait for hours.
const BYTES_PER_SECOND_MIN: u64 = 1024;

/// Applies `action` to the link `name`.
///
/// # Errors
/// The action is invalid, or the source or the controller cannot be reached.
pub(crate) async fn apply(
    shard: &Rc<Shard>,
    name: String,
    action: LinkAction,
) -> Result<SyncReport, CommandError> {
    let applied = shard.on(ShardId(0), |first: Rc<Shard>| async move {
        Box::pin(run(&first, &name, action)).await.map_err(|error| match &error {
            LinkError::Local(it) => CommandError::new(it.code, error.to_string()),
            LinkError::Source(_) => CommandError::new(ErrorCode::InvalidConfig, error.to_string()),
        })
    });
    applied.await.map_err(stopping)?
}

fn stopping(_: ShardGone) -> CommandError {
    CommandError::new(ErrorCode::BrokerNotAvailable, "The broker is stopping.")
}

/// Waits for the controller's newest metadata, because the previous step may have used another
/// broker.
async fn current(shard: &Rc<Shard>, name: &str) -> Result<Rc<Link>, CommandError> {
    let link = image_with(shard, |_| false).await.links().all().get(name).cloned();
    link.ok_or_else(|| {
        CommandError::new(ErrorCode::ResourceNotFound, format!("Link '{name}' does not exist."))
    })
}

async fn run(shard: &Rc<Shard>, name: &str, action: LinkAction) -> Result<SyncReport, LinkError> {
    if shard.view.image().formats() < formats::LINKS {
        return Err(LinkError::invalid(
            "Links need format level 8; run 'corelog cluster finalize'.",
        ));
    }
    if topic_name::check(name).is_err() {
        return Err(LinkError::invalid(
            "A link's name has 1 to 249 letters, digits, '.', '_' and '-'.",
        ));
    }
    let context = async || LinkContext::new(shard, name, current(shard, name).await?).await;
    let set_state = |topics, state, partitions| LinkCommand::SetState { topics, state, partitions };
    let is_dry_run = matches!(action, LinkAction::DryRun(_));
    let command = match action {
        LinkAction::Create(settings) | LinkAction::DryRun(settings) => {
            return configure(shard, name, None, *settings, is_dry_run).await;
        }
        LinkAction::Alter(settings) => {
            return configure(shard, name, Some(current(shard, name).await?), *settings, false)
                .await;
        }
        LinkAction::SyncTopics => {
            return topics::sync(&context().await?, SyncOptions::default()).await;
        }
        LinkAction::CheckGroups => {
            let obstacles = groups::sync(&context().await?, groups::Pass::Precheck).await?;
            return Ok(SyncReport { topics: Vec::new(), obstacles });
        }
        LinkAction::SyncGroups => {
            let obstacles = groups::sync(&context().await?, groups::Pass::Final).await?;
            return Ok(SyncReport { topics: Vec::new(), obstacles });
        }
        LinkAction::StoreProgress => {
            for id in ShardId::all(shard.count()) {
                let name = name.to_owned();
                shard
                    .on(id, |it: Rc<Shard>| async move { events::report(&it, Some(&name)).await })
                    .await
                    .map_err(stopping)??;
            }
            return Ok(SyncReport::default());
        }
        LinkAction::CheckTransactions => {
            let obstacles = own_transactions(shard, name).await?;
            return Ok(SyncReport { topics: Vec::new(), obstacles });
        }
        LinkAction::Delete => LinkCommand::Delete,
        LinkAction::BeginPromotion(topics) => set_state(topics, MirrorState::Promoting, 0),
        LinkAction::CancelPromotion(topics) => set_state(topics, MirrorState::Mirroring, 0),
        LinkAction::FinishPromotion(topics, count) => set_state(
            topics,
            MirrorState::Promoted { is_forced: count.is_none() },
            count.unwrap_or(0),
        ),
        LinkAction::Resync(topics) => LinkCommand::Resync(topics),
    };
    send(shard, name, command).await?;
    Ok(SyncReport::default())
}

/// The mirrors in which a transaction that this broker coordinates may have records, because a
/// quorum recovery has lost their promotion.
async fn own_transactions(shard: &Rc<Shard>, link: &str) -> Result<Vec<Obstacle>, CommandError> {
    let (image, mut obstacles) = (shard.view.image(), Vec::new());
    let Some(recovered_ms) = recovered_by_ms(&image) else { return Ok(obstacles) };
    let unavailable = |code| CommandError::new(code, "A transaction coordinator is unavailable.");
    if image
        .topic_by_name(transactions::TOPIC)
        .is_some_and(|it| it.partitions.iter().any(|it| it.leader.is_none()))
    {
        return Err(unavailable(ErrorCode::CoordinatorNotAvailable));
    }
    let is_mirror = |topic: &str| {
        image
            .topic_id(topic)
            .and_then(|id| image.links().read_only(id))
            .is_some_and(|it| it.link == link && it.since_ms < recovered_ms)
    };
    for listing in transactions::list(shard).await.map_err(unavailable)? {
        if obstacles.len() < topics::OBSTACLES_MAX
            && (0..recovered_ms).contains(&listing.started_ms)
        {
            let described =
                transactions::describe(shard, &listing.id).await.map_err(unavailable)?;
            let mirrors = described.topics.iter().filter(|it| is_mirror(&it.0));
            obstacles.extend(mirrors.map(|it| obstacle(&it.0, &listing.id)));
        }
        shard.world.yield_if_needed().await;
    }
    Ok(obstacles)
}

fn changed(before: Option<&Link>, settings: LinkSettings) -> Result<Link, LinkError> {
    let missing = || LinkError::invalid("A link needs a source and an expression for its topics.");
    let source = settings
        .source
        .and_then(|it| Some((SecretBytes(serde_json::to_vec(&it).ok()?), it.bootstrap)));
    let (access, bootstrap) = source
        .or_else(|| before.map(|it| (it.access.clone(), it.bootstrap.clone())))
        .ok_or_else(missing)?;
    let mut configs = before.map(|it| it.configs.clone()).unwrap_or_default();
    configs.retain(|key, _| !settings.configs.contains_key(key));
    configs.extend(settings.configs.into_iter().filter_map(|(key, value)| Some((key, value?))));
    Ok(Link {
        revision: before.map_or(0, |it| it.revision),
        cluster_id: before.map(|it| it.cluster_id.clone()).unwrap_or_default(),
        bootstrap,
        access,
        topics: settings
            .topics
            .or_else(|| before.map(|it| it.topics.clone()))
            .ok_or_else(missing)?,
        exclude: settings
            .exclude
            .or_else(|| before.map(|it| it.exclude.clone()))
            .unwrap_or_default(),
        groups: settings.groups.unwrap_or_else(|| before.map_or(".*", |it| &it.groups).to_owned()),
        copies_acls: settings.acls.unwrap_or(before.is_some_and(|it| it.copies_acls)),
        bytes_per_second: settings
            .bytes_per_second
            .unwrap_or(before.map_or(0, |it| it.bytes_per_second)),
        replication_factor: settings
            .replication_factor
            .unwrap_or(before.map_or(0, |it| it.replication_factor)),
        configs,
        is_paused: settings.paused.unwrap_or(before.is_some_and(|it| it.is_paused)),
        state: before.map_or(MirrorState::Mirroring, |it| it.state),
    })
}

/// Fails if the sync that produced `report` did not copy the configs of a compacted mirror, unless
/// its `cleanup.policy` is set on this cluster.
fn check_confirmed(shard: &Shard, link: &str, report: &SyncReport) -> Result<(), LinkError> {
    let (image, copied) = (shard.view.image(), BTreeSet::from_iter(&report.topics));
    let mirrors = image.links().mirrors_of(link);
    let mirrors =
        mirrors.filter(|(_, it)| !it.state.is_promoted() && !it.is_overridden("cleanup.policy"));
    let mut unconfirmed = mirrors.filter_map(|(id, _)| image.topic(id)).filter(|it| {
        settings::topic_config(shard, &image, it).cleanup.compact
            && !copied.contains(&it.name.to_string())
    });
    let Some(topic) = unconfirmed.next() else { return Ok(()) };
    Err(LinkError::invalid(format!(
        "The source did not describe {count} compacted topic(s), such as '{name}'. After a quorum recovery their \
         settings here may be outdated, and compaction could remove records. Let the link's user describe \
         them, or keep all records with 'corelog topic alter {name} --set cleanup.policy=delete \
         --set retention.ms=-1 --set retention.bytes=-1'.",
        name = topic.name,
        count = 1 + unconfirmed.count(),
    )))
}

async fn configure(
    shard: &Rc<Shard>,
    name: &str,
    before: Option<Rc<Link>>,
    settings: LinkSettings,
    is_dry_run: bool,
) -> Result<SyncReport, LinkError> {
    let (options, has_source) =
        (SyncOptions { adopt: settings.adopt, is_dry_run }, settings.source.is_some());
    let adds_topics = settings.adopt || settings.topics.is_some() || settings.exclude.is_some();
    let adds_acls = settings.acls == Some(true);
    let mut link = changed(before.as_deref(), settings)?;
    link.configs.iter().try_for_each(|(key, value)| check_config(shard, key, Some(value)))?;
    if (1..BYTES_PER_SECOND_MIN).contains(&link.bytes_per_second) {
        return Err(LinkError::invalid("The rate limit must be 0, or at least 1 KiB per second."));
    }
    if adds_topics && link.state.is_promoted() {
        return Err(LinkError::invalid(
            "The link is promoted, and adds no mirrors. Create another link.",
        ));
    }
    if adds_acls && shard.config.authorization.is_none() {
        return Err(LinkError::invalid(
            "This cluster would not enforce the ACLs; set authorization = \"acl\" first.",
        ));
    }
    let mut context = LinkContext::new(shard, name, Rc::new(link.clone())).await?;
    for pattern in [&link.topics, &link.groups] {
        context.select(Vec::new(), pattern, &link.exclude).await?;
    }
    if has_source {
        link.cluster_id = context.source.metadata(Some(&[])).await?.cluster_id;
        if link.cluster_id == shard.node.cluster_id {
            return Err(LinkError::invalid("The source is this cluster, or has its cluster id."));
        }
    }
    if before.is_none() {
        crate::tiering::check_unshared_store(shard).await.map_err(LinkError::invalid)?;
    }
    let is_resumed = before.as_ref().is_some_and(|it| it.is_paused) && !link.is_paused;
    // Compaction resumes too, and must not use configs from before a recovery.
    if is_resumed && recovered_by_ms(&shard.view.image()).is_some() {
        check_confirmed(shard, name, &topics::sync(&context, SyncOptions::default()).await?)?;
    }
    let command = match before {
        Some(_) => LinkCommand::Alter(Box::new(link)),
        None if is_dry_run => LinkCommand::DryRun(Box::new(link), Vec::new(), false),
        None => LinkCommand::Create(Box::new(link)),
    };
    send(shard, name, command).await?;
    if !adds_topics && !adds_acls {
        return Ok(SyncReport::default());
    }
    if !is_dry_run {
        context.link = current(shard, name).await?;
    }
    // The link is stored, so a failure is only an obstacle.
    let synced = topics::sync(&context, options).await;
    let mut report = synced.unwrap_or_else(|error| SyncReport {
        topics: Vec::new(),
        obstacles: vec![obstacle(topics::TASK, &error)],
    });
    if is_dry_run {
        let checked = groups::sync(&context, groups::Pass::DryRun).await;
        report.obstacles.extend(checked.unwrap_or_else(|it| vec![obstacle(groups::TASK, &it)]));
    }
    Ok(report)
}
