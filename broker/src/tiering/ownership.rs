//! Checks that the object store is the cluster's own, and renews the cluster's claim on it
//! (`metadata::remote::ownership`).

use std::rc::Rc;
use std::time::Duration;

use client::tiering::ObjectReader;
use inspect::tiering::StoreProblem;
use metadata::config::{REMOTE_STORAGE_ENABLE, is_set};
use metadata::control::Command;
use metadata::record::BrokerState;
use metadata::recovery::generation;
use metadata::remote::backup::{CLUSTERS_DIRECTORY, replaced_directory};
use metadata::remote::objects::{INDEX_BYTES_MAX, Namespace, ObjectKey};
use metadata::remote::ownership::{CLAIM_INTERVAL_MS_MAX, Ownership, StoreClaim, ownership};
use metadata::remote::{Entry, TieringCommand};
use metadata::{Image, topic_name};
use protocol::mutation::{self, Bug};
use runtime::{Nanos, ObjectError, ShardId};

use super::error::TieringError;
use super::{CHECK_INTERVAL, catch_up, has_manifests, task_interval};
use crate::partitions::tiered;
use crate::shard::Shard;

/// For how long a successful check permits changes to the store, at most.
const CHECK_VALIDITY: Duration = Duration::from_secs(5);
const CLAIM_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Older claims are deleted once there are this many.
const CLAIMS_KEPT: usize = 16;

fn claim_interval(shard: &Shard) -> Duration {
    task_interval(shard)
        .clamp(CLAIM_INTERVAL_MIN, Duration::from_millis(CLAIM_INTERVAL_MS_MAX.into()))
}

/// Whether the cluster has anything to keep in the store. An empty cluster leaves the store alone:
/// it may have the id of a lost one.
pub(super) fn uses_store(shard: &Shard) -> bool {
    let image = shard.view.image();
    image.store_claim().is_some()
        || image.remote_logs().next().is_some()
        || has_manifests(shard) && image.topics().any(|it| !topic_name::is_internal(&it.name))
}

/// This broker's position among the serving brokers.
pub(super) fn rank(shard: &Shard, image: &Image) -> Option<usize> {
    let mut serving = image.brokers().filter(|it| it.state == BrokerState::Serving);
    serving.position(|it| it.broker == shard.node.broker_id)
}

/// Whether the cluster has renewed its claim since this broker started. Until then, it may be a
/// copy of a running cluster that has yet to notice.
pub(crate) fn may_delete(shard: &Shard) -> bool {
    let at_start = shard.tiering.access.claim_at_start.get();
    !has_manifests(shard) || at_start.is_some_and(|it| it != shard.view.image().store_claim())
}

/// Succeeds if the cluster may change the store. Makes the cluster's first claim if necessary.
///
/// # Errors
/// See [`StoreProblem`].
pub(crate) async fn check(shard: &Rc<Shard>) -> Result<(), StoreProblem> {
    let _turn = shard.tiering.access_lock.acquire(1).await;
    if let Some((at, problem)) = &*shard.tiering.access.checked.borrow() {
        let validity = match problem {
            None => CHECK_VALIDITY.min(claim_interval(shard)),
            Some(StoreProblem::Unavailable(_) | StoreProblem::TakingOver) => CHECK_INTERVAL,
            Some(_) => claim_interval(shard),
        };
        if shard.world.now().since(*at) < validity {
            return problem.clone().map_or(Ok(()), Err);
        }
    }
    check_now(shard).await.map(drop)
}

/// Like [`check`], without using an earlier result. Returns the published claims.
async fn check_now(shard: &Rc<Shard>) -> Result<Vec<StoreClaim>, StoreProblem> {
    let (access, began) = (&shard.tiering.access, shard.world.now());
    let outcome = survey(shard, began).await.map_err(|error| match error {
        TieringError::Access(problem) => problem,
        error => StoreProblem::Unavailable(error.to_string()),
    });
    let problem = outcome.as_ref().err().cloned();
    if !matches!(problem, Some(StoreProblem::Unavailable(_))) {
        access.is_verified.set(problem.is_none());
    }
    let kind = |it: &Option<StoreProblem>| it.as_ref().map(std::mem::discriminant);
    match &problem {
        _ if kind(&problem) == kind(&access.problem()) => {}
        None => tracing::info!("the object store is usable again"),
        Some(problem @ StoreProblem::TakingOver) => tracing::info!("{problem}"),
        Some(problem) => {
            tracing::error!(%problem, "this broker neither uploads nor deletes objects; records stay on the local disk");
        }
    }
    shard.tiering.count(|it| {
        it.failures +=
            u64::from(problem.as_ref().is_some_and(|it| *it != StoreProblem::TakingOver));
    });
    // A failure counts from its end, so that the tasks that waited for it do not each repeat it.
    let at = if problem.is_some() { shard.world.now() } else { began };
    access.checked.replace(Some((at, problem)));
    outcome
}

async fn survey(shard: &Rc<Shard>, began: Nanos) -> Result<Vec<StoreClaim>, TieringError> {
    let (tiering, cluster_id) = (&shard.tiering, &shard.node.cluster_id);
    if shard.config.object_storage.is_none() {
        return Err(StoreProblem::NotConfigured.into());
    }
    if mutation::on(Bug::OwnershipIgnored) && shard.view.image().store_claim().is_some() {
        return Ok(Vec::new());
    }
    if let Some(marker) = tiering.list(&replaced_directory(cluster_id), None).await?.pop() {
        return Err(StoreProblem::Replaced(marker.key).into());
    }
    if shard.view.image().links().has_mirrors() {
        check_unshared(shard).await?;
    }
    if !has_manifests(shard) {
        return check_unclaimed_store(shard).await.map(|()| Vec::new());
    }
    let published = tiering.claims(cluster_id).await?;
    let compare = || {
        let image = shard.view.image();
        (ownership(image.store_claim(), generation(image.version().get()), &published), image)
    };
    if compare().0 == Ownership::Foreign {
        catch_up(shard).await?;
    }
    let (found, image) = compare();
    match found {
        Ownership::Owned | Ownership::Unpublished => {}
        Ownership::Foreign | Ownership::Detached => return Err(StoreProblem::Copy.into()),
        Ownership::Missing => {
            // The store may have moved. One broker decides, so that the cluster has only one store.
            let has_moved = rank(shard, &image) == Some(0) && may_move(shard, &image).await?;
            let claim =
                image.store_claim().filter(|_| has_moved).ok_or(StoreProblem::WrongStore)?;
            publish(shard, &claim).await?;
        }
        Ownership::Unclaimed(newest) => claim_first(shard, &image, newest, began).await?,
    }
    Ok(published)
}

pub(super) async fn check_unshared(shard: &Shard) -> Result<(), TieringError> {
    let mut others = std::collections::BTreeSet::new();
    shard
        .tiering
        .for_each(CLUSTERS_DIRECTORY, |it| {
            others.extend(it.key.split('/').nth(1).map(str::to_owned));
        })
        .await?;
    others.remove(&shard.node.cluster_id);
    for other in others {
        if shard.tiering.list(&replaced_directory(&other), None).await?.is_empty() {
            return Err(StoreProblem::Shared(other).into());
        }
    }
    Ok(())
}

/// Whether the store has the newest object that the metadata lists; `None` if it lists none.
async fn has_listed_object(shard: &Shard, image: &Image) -> Result<Option<bool>, TieringError> {
    let logs = image.remote_logs().filter(|(id, _)| image.topic(id.topic).is_some());
    let newest = logs.filter_map(|(id, log)| Some((id, log.last()?)));
    let key = newest.max_by_key(|(_, entry)| entry.newest_ms()).map(|(id, entry)| match entry {
        Entry::Manifest(manifest) => manifest.key(id),
        Entry::Segment(segment) => ObjectKey::index(Namespace::Tiered, id, segment.name),
    });
    let Some(key) = key else { return Ok(None) };
    match shard.tiering.get(&key.to_string(), 0..INDEX_BYTES_MAX).await {
        Ok(_) => Ok(Some(true)),
        Err(ObjectError::NotFound) => Ok(Some(false)),
        Err(error) => Err(error.into()),
    }
}

/// Whether a store that lacks the cluster's claims may become the cluster's store.
async fn may_move(shard: &Shard, image: &Image) -> Result<bool, TieringError> {
    // Otherwise another broker may be about to commit an upload to the other store.
    let is_idle = image.brokers().nth(1).is_none()
        || !image.topics().any(|it| is_set(&it.configs, REMOTE_STORAGE_ENABLE));
    Ok(has_listed_object(shard, image).await?.unwrap_or(is_idle))
}

/// Fails if a store without claims lacks both the cluster's segments and its backups. The segments
/// alone may have expired since the metadata was backed up.
async fn check_unclaimed_store(shard: &Shard) -> Result<(), TieringError> {
    let image = shard.view.image();
    let backups = format!("{CLUSTERS_DIRECTORY}/{}", shard.node.cluster_id);
    let is_right = shard.tiering.access.is_verified.get() && !has_manifests(shard)
        || has_listed_object(shard, &image).await?.unwrap_or(image.store_claim().is_none())
        || !shard.tiering.list(&backups, None).await?.is_empty();
    if is_right { Ok(()) } else { Err(StoreProblem::WrongStore.into()) }
}

/// Makes the first claim of the cluster's recovery generation. `newest` is the newest claim in a
/// listing that began at `listed_at`.
async fn claim_first(
    shard: &Rc<Shard>,
    image: &Image,
    newest: Option<StoreClaim>,
    listed_at: Nanos,
) -> Result<(), TieringError> {
    let generation = generation(image.version().get());
    // The predecessor may have committed one more claim than it has published.
    let sequence = newest.max(image.store_claim()).map_or(0, |it| it.sequence.saturating_add(2));
    let is_published = newest.is_some_and(|it| it.is_first_of(generation));
    let mut claim =
        StoreClaim { sequence, nonce: generation.into(), generation, ..next_claim(shard, None) };
    match newest {
        None => check_unclaimed_store(shard).await?,
        Some(own) if is_published => claim = StoreClaim { generation, ..own },
        Some(theirs) => {
            let watched = &shard.tiering.access.predecessor;
            let (since, changes) = match watched.get() {
                Some((known, since, changes)) if known == theirs => (since, changes),
                known => (shard.world.now(), known.map_or(0, |it| it.2 + 1)),
            };
            watched.set(Some((theirs, since, changes)));
            // One change may be the last claim of a cluster that has just lost its quorum.
            claim.is_detached = changes >= 2;
            if !claim.is_detached && listed_at < since + theirs.timeout() {
                return Err(StoreProblem::TakingOver.into());
            }
        }
    }
    if !claim.is_detached && !is_published {
        // With outdated metadata, this broker would take over from its own cluster.
        catch_up(shard).await?;
        if shard.view.image().store_claim() != image.store_claim() {
            return Box::pin(survey(shard, shard.world.now())).await.map(drop);
        }
        // Published first, so that every claim in the metadata implies one in the store.
        publish(shard, &claim).await?;
    }
    tiered::decide(shard, Command::Tiering(TieringCommand::Claim(image.store_claim(), claim)))
        .await?;
    match shard.view.image().store_claim() {
        Some(claim) if !claim.is_detached => Ok(()),
        _ => Err(StoreProblem::Copy.into()),
    }
}

fn next_claim(shard: &Shard, current: Option<StoreClaim>) -> StoreClaim {
    StoreClaim {
        sequence: current.map_or(0, |it| it.sequence.saturating_add(1)),
        nonce: shard.world.random(),
        claimed_ms: shard.world.wall_ms().max(0),
        interval_ms: u32::try_from(claim_interval(shard).as_millis())
            .unwrap_or(CLAIM_INTERVAL_MS_MAX),
        generation: current.map_or(0, |it| it.generation),
        is_detached: false,
    }
}

async fn publish(shard: &Shard, claim: &StoreClaim) -> Result<(), TieringError> {
    let cluster_id = &shard.node.cluster_id;
    Ok(shard.tiering.put_now(&claim.key(cluster_id), vec![cluster_id.clone().into()]).await?)
}

/// Commits and publishes the claim after `current`.
async fn renew(shard: &Rc<Shard>, current: StoreClaim) -> Result<(), TieringError> {
    let turn = shard.tiering.access_lock.acquire(1).await;
    let published = check_now(shard).await?;
    drop(turn);
    if shard.view.image().store_claim() != Some(current) {
        return Ok(());
    }
    // The metadata is never more than one claim ahead of the store.
    if ownership(Some(current), current.generation, &published) == Ownership::Unpublished {
        publish(shard, &current).await?;
    }
    let next = next_claim(shard, Some(current));
    tiered::decide(shard, Command::Tiering(TieringCommand::Claim(Some(current), next))).await?;
    if shard.view.image().store_claim() == Some(next) {
        publish(shard, &next).await?;
    }
    if let Some((_, older)) = published.split_last().filter(|_| published.len() >= CLAIMS_KEPT) {
        let keys =
            older.iter().take(runtime::LIST_PAGE_OBJECTS).map(|it| it.key(&shard.node.cluster_id));
        shard.tiering.delete(keys.collect()).await?;
    }
    Ok(())
}

/// Repeats a failed check. On shard 0, also makes the first check and renews the claim.
pub(super) async fn run(shard: Rc<Shard>) {
    let (world, access, interval) = (&shard.world, &shard.tiering.access, claim_interval(&shard));
    let (mut seen, mut since, mut is_failing) = (None, world.now(), false);
    while !shard.is_stopping() {
        if access.claim_at_start.get().is_none() && catch_up(&shard).await.is_ok() {
            access.claim_at_start.set(Some(shard.view.image().store_claim()));
        }
        world.sleep(CHECK_INTERVAL.min(interval / 4)).await;
        let (image, is_first_shard) = (shard.view.image(), shard.id == ShardId(0));
        let is_new = access.checked.borrow().is_none()
            || has_manifests(&shard) && image.store_claim().is_none();
        let needs_check =
            access.problem().is_some() || is_first_shard && is_new && uses_store(&shard);
        if needs_check && check(&shard).await.is_err() {
            continue;
        }
        if image.store_claim() != seen {
            (seen, since) = (image.store_claim(), world.now());
        }
        let Some((claim, rank)) = seen.zip(rank(&shard, &image)).filter(|_| is_first_shard) else {
            continue;
        };
        // After a start, a running original gets the time to renew the claim before its copy does.
        let wait = if may_delete(&shard) {
            Duration::from_millis(claim.interval_ms.into())
        } else {
            claim.timeout()
        };
        // The other brokers renew it if the first one cannot.
        if world.now().since(since) < wait + interval / 5 * rank.min(3) as u32 {
            continue;
        }
        let error = renew(&shard, claim).await.err().and_then(|it| it.of_partition());
        if let Some(error) = &error {
            shard.tiering.count(|it| it.failures += 1);
            if !is_failing {
                tracing::warn!(
                    error,
                    "failed to renew the cluster's claim on the object store; retrying"
                );
            }
        }
        is_failing = error.is_some();
    }
}
