//! Chooses the lost cluster, and makes sure that it has stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use inspect::tiering::TieringQuery;
use metadata::remote::backup::{BACKUP_BYTES_MAX, Backup, CLUSTERS_DIRECTORY, replaced_directory};
use metadata::remote::ownership::CLAIM_INTERVAL_MS_MAX;
use protocol::TopicId;

use super::topics::FoundTopic;
use super::{Restore, RestoreError, RestoreEvent, markers};
use crate::tiering::{ObjectReader, ReadError, StoreReader};

/// The directory in the object store where a restore lists the ids of the topics that it is about
/// to create. It has a subdirectory for each new cluster.
const ANNOUNCEMENTS: &str = "restoring";

/// The directories, among a new cluster's markers, that name the lost clusters whose full restore
/// has begun, has run to its end, and has done so with the key if it needed one.
pub(super) const BEGUN: &str = "begun";
pub(super) const FINISHED: &str = "finished";
pub(super) const FINISHED_WITH_SECRETS: &str = "finished-with-secrets";
/// The warning that goes with advice to pass `--allow-outdated`.
const OUTDATED: &str =
    "also brings back the topics, offsets, settings, ACLs and users that it has deleted";

/// The backups of each cluster, by cluster id.
type Backups = BTreeMap<String, Vec<Backup>>;

/// The backups in the store.
pub(super) struct Source {
    /// The backup of the lost cluster that has the newest metadata.
    pub(super) newest: Backup,
    /// The backups of all its brokers.
    pub(super) backups: Vec<Backup>,
    /// The backups of all other clusters.
    pub(super) others: Backups,
    /// The ids of the clusters that the lost one was restored into, which may include this one.
    pub(super) successors: Vec<String>,
}

impl Restore<'_> {
    pub(super) async fn find_source(&mut self) -> Result<Source, RestoreError> {
        let (mut others, corrupt) = self.read_backups().await?;
        let named = self.options.from_cluster.as_deref();
        // Another cluster's backup must not be restored because the intended one is corrupt.
        let is_needed = |id: &String| named.map_or(*id != self.own_id, |it| it == id);
        if let Some((_, error)) =
            corrupt.iter().find(|it| is_needed(&it.0) && !others.contains_key(&it.0))
        {
            return Err(error.clone().into());
        }
        let id = choose_cluster(&others, &self.own_id, named)?;
        if id == self.own_id && self.options.topics.is_empty() {
            return Err(RestoreError::Options(format!(
                "the backup is of this cluster, {id}; restore it into a new cluster, without the \
                 old cluster-id"
            )));
        }
        let successors = self.successors(&id).await?;
        let taken_ms = |id: &String| match others.get(id) {
            Some(backups) => backups.iter().map(|it| it.taken_ms).max(),
            None => corrupt.iter().any(|it| it.0 == *id).then_some(0),
        };
        let newer = successors.iter().filter(|it| **it != self.own_id);
        let newer = newer.filter_map(|it| Some((taken_ms(it)?, it)));
        if let Some((_, newer)) = newer.max()
            && self.options.topics.is_empty()
            && !self.options.allow_outdated
        {
            return Err(RestoreError::Options(format!(
                "cluster {id} was already restored into cluster {newer}, so its backup is outdated; \
                 restore --from-cluster {newer} instead. If that cluster lacks something, add it \
                 with --topic, or pass --allow-outdated, which {OUTDATED}"
            )));
        }
        // A restore keeps existing passwords and settings, so the newer cluster's must come first.
        let unfinished = self.unfinished_restores(&self.own_id).await?;
        if let Some(newer) = successors.iter().find(|it| unfinished.contains(*it))
            && self.options.topics.is_empty()
        {
            return Err(RestoreError::Options(format!(
                "the restore of the newer cluster {newer} has not finished, or lacked --key-file; \
                 repeat that one first"
            )));
        }
        let mut backups = others.remove(&id).unwrap_or_default();
        let newest = backups.iter().max_by_key(|it| it.metadata_version).cloned();
        let newest = newest.ok_or_else(|| RestoreError::Options(format!("{id} has no backup")))?;
        backups.retain(|it| newest.brokers.contains(&it.broker));
        let corrupt = corrupt.into_iter().filter(|it| it.0 == id).map(|it| it.1.to_string());
        let absent = newest.brokers.iter().filter(|id| backups.iter().all(|it| it.broker != **id));
        let absent = absent
            .map(|id| format!("the offsets of the groups on broker {id}, which has no backup"));
        self.report.left_out = corrupt.chain(absent).collect();
        self.report.last_active_ms = self.last_activity(&id, &backups).await?.0;
        (self.report.cluster_id, self.report.backup_ms) = (id, newest.taken_ms);
        self.check_backed_up_since_restore(&backups).await?;
        Ok(Source { newest, backups, others, successors })
    }

    /// Records the time of a change to the new cluster. If that cluster is lost too, its restore
    /// uses the time to tell whether the change was backed up.
    pub(super) async fn mark_time(&self) -> Result<(), ReadError> {
        if self.report.cluster_id == self.own_id {
            return Ok(());
        }
        let key = markers::key(&self.own_id, &format!("times/{}", self.report.cluster_id));
        self.write_marker(&key, &self.store.world.wall_ms()).await
    }

    /// Writes a marker into a directory such as [`BEGUN`], unless single topics are restored.
    pub(super) async fn mark_full_restore(&self, directory: &str) -> Result<(), ReadError> {
        if !self.options.topics.is_empty() {
            return Ok(());
        }
        let key = markers::key(&self.own_id, &format!("{directory}/{}", self.report.cluster_id));
        self.write_marker(&key, &()).await
    }

    /// The lost clusters whose full restore into the cluster `id` has begun and not finished. If
    /// this restore has a key, one that left out the secrets counts too.
    async fn unfinished_restores(&self, id: &str) -> Result<BTreeSet<String>, ReadError> {
        let end = if self.options.key.is_some() { FINISHED_WITH_SECRETS } else { FINISHED };
        let list = async |directory: &str| {
            let name = |it: &str| Some(it.to_owned());
            let all = self.read_markers::<_, ()>(&markers::key(id, directory), name).await?;
            Ok::<_, ReadError>(BTreeSet::from_iter(all.into_iter().map(|it| it.0)))
        };
        Ok(&list(BEGUN).await? - &list(end).await?)
    }

    /// Reports if the lost cluster's own restore did not finish, or if one of its brokers may not
    /// have backed up the result.
    async fn check_backed_up_since_restore(&mut self, backups: &[Backup]) -> Result<(), ReadError> {
        let id = &self.report.cluster_id;
        if *id == self.own_id {
            return Ok(());
        }
        let unfinished = self.unfinished_restores(id).await?.into_iter();
        let mut problems =
            BTreeMap::from_iter(unfinished.map(|it| (it, "did not finish or lacked the key")));
        let interval_ms = backups.iter().map(|it| it.interval_ms).max().unwrap_or(0);
        let (directory, original) = (markers::key(id, "times"), |name: &str| Some(name.to_owned()));
        for (original, changed_ms) in self.read_markers::<_, i64>(&directory, original).await? {
            let due_ms = changed_ms.saturating_add(interval_ms.saturating_mul(2));
            let mut is_incomplete = self.report.last_active_ms < due_ms
                || backups.iter().all(|it| it.taken_ms < changed_ms);
            // A broker may also have stopped before the others. An old backup alone does not show
            // that, because a broker rarely rewrites a backup that has not changed.
            if !is_incomplete && backups.iter().any(|it| it.taken_ms < due_ms) {
                let saved = backups.iter().flat_map(|it| &it.groups).map(|it| &it.id);
                let (saved, restored) =
                    (BTreeSet::from_iter(saved), self.restored_groups(id, &original).await?);
                is_incomplete = restored.keys().any(|it| !saved.contains(it));
            }
            if is_incomplete {
                problems.entry(original).or_insert("may not have been backed up");
            }
        }
        self.report.left_out.extend(problems.iter().map(|(original, problem)| {
            format!(
                "the restore of cluster {original} into cluster {id} {problem}, so topics, offsets, \
                 settings, ACLs or users may be missing. If {id} lacks something, add it with \
                 --from-cluster {original} and either --topic or --allow-outdated, which {OUTDATED}"
            )
        }));
        Ok(())
    }

    /// Returns the intact backups, and the cluster id and the error of each other one.
    async fn read_backups(&self) -> Result<(Backups, Vec<(String, ReadError)>), RestoreError> {
        let (mut keys, mut all, mut corrupt) = (Vec::new(), Backups::new(), Vec::new());
        self.store
            .for_each(CLUSTERS_DIRECTORY, |it| keys.extend((it.bytes > 0).then_some(it.key)))
            .await?;
        for key in keys {
            let path = key.split_once('/').and_then(|(_, rest)| rest.rsplit_once('/'));
            let Some((cluster, _)) = path else { continue };
            match self.store.read(&key, BACKUP_BYTES_MAX, Backup::decode).await {
                Ok(mut backup) => {
                    // Of the other clusters, which may be many, only each topic's id and highest
                    // leader epoch are needed.
                    if self.options.from_cluster.as_ref().is_some_and(|it| it != cluster) {
                        (backup.groups, backup.high_watermarks) = Default::default();
                        for topic in &mut backup.topics {
                            let all = std::mem::take(&mut topic.partitions).into_iter();
                            topic.partitions.extend(all.max_by_key(|it| it.leader_epoch));
                            topic.configs.clear();
                        }
                    }
                    all.entry(cluster.to_owned()).or_default().push(backup);
                }
                Err(error @ ReadError::Request(_)) => return Err(error.into()),
                Err(error) => corrupt.push((cluster.to_owned(), error)),
            }
        }
        Ok((all, corrupt))
    }

    /// When a cluster last wrote a backup or a claim, and within how long a running cluster does so
    /// again, both in milliseconds.
    async fn last_activity(
        &self,
        id: &str,
        backups: &[Backup],
    ) -> Result<(i64, i64), RestoreError> {
        let claim =
            self.store.claims(id).await?.pop().map(|it| (it.claimed_ms, it.interval_ms.into()));
        let all = backups.iter().map(|it| (it.taken_ms, it.interval_ms)).chain(claim);
        let interval_ms = all.clone().map(|it| it.1).max().unwrap_or(0);
        let interval_ms = interval_ms.clamp(0, CLAIM_INTERVAL_MS_MAX.into());
        Ok((all.map(|it| it.0).max().unwrap_or(0), interval_ms * 2 + 2_000))
    }

    /// Fails unless the brokers use the store that this restore reads. A dry run changes nothing,
    /// so it can only compare the URLs.
    pub(super) async fn check_same_store(&mut self) -> Result<(), RestoreError> {
        let url = self.store.store.url();
        if self.options.dry_run {
            let query = TieringQuery { topic: None, problems_only: true };
            let reports = self.admin.inspect_all(&query, Duration::from_secs(10)).await?;
            let mut urls = reports.into_iter().filter_map(|(_, it)| it.ok()?.object_storage);
            self.report.notes.extend(urls.find(|it| it != url).map(|it| {
                format!("the brokers use {it}; the real run fails unless that is the same store as {url}")
            }));
            return Ok(());
        }
        self.admin.claim_store().await?;
        if self.store.claims(&self.own_id).await?.is_empty() {
            return Err(RestoreError::Options(format!(
                "the brokers do not use the object store {url}; start them with it"
            )));
        }
        Ok(())
    }

    /// Makes sure that every other cluster that has one of `topics` has stopped. Returns their ids,
    /// and whether it had to wait.
    pub(super) async fn until_stopped(
        &mut self,
        source: &Source,
        topics: &[FoundTopic],
    ) -> Result<(Vec<String>, bool), RestoreError> {
        let ids: BTreeSet<TopicId> = topics.iter().map(|it| it.backup.id).collect();
        let shares =
            |all: &[Backup]| all.iter().flat_map(|it| &it.topics).any(|it| ids.contains(&it.id));
        // A cluster that is being restored has no backup of the topics yet.
        let mut others = self.announced(topics).await?;
        others.extend(source.others.iter().filter(|it| shares(it.1)).map(|it| it.0.clone()));
        let source_id = self.report.cluster_id.clone();
        others.remove(&source_id);
        let others =
            others.iter().map(|id| (id, source.others.get(id).map_or(&[][..], Vec::as_slice)));
        let (world, mut rivals, mut wait_ms) = (self.store.world, Vec::new(), 0);
        for (id, backups) in
            others.chain([(&source_id, &source.backups[..])]).filter(|it| *it.0 != self.own_id)
        {
            let (active_ms, timeout_ms) = self.last_activity(id, backups).await?;
            let idle_ms = world.wall_ms().saturating_sub(active_ms).max(0);
            if idle_ms < timeout_ms && self.options.dry_run {
                self.report.notes.push(format!(
                    "cluster {id} was active {} s ago; the real run fails if it is still running",
                    idle_ms / 1_000
                ));
            }
            wait_ms = wait_ms.max(timeout_ms - idle_ms);
            rivals.push((id, active_ms));
        }
        if self.options.dry_run {
            return Ok((Vec::new(), false));
        }
        if wait_ms > 0 {
            let wait = Duration::from_millis(wait_ms.unsigned_abs());
            (self.on_event)(RestoreEvent::Waiting(wait));
            world.sleep(wait).await;
            let (again, _) = self.read_backups().await?;
            for &(id, active_ms) in &rivals {
                let backups = again.get(id).map_or(&[][..], Vec::as_slice);
                if self.last_activity(id, backups).await?.0 > active_ms {
                    return Err(RestoreError::StillRunning(id.clone()));
                }
            }
        }
        Ok((rivals.into_iter().map(|it| it.0.clone()).collect(), wait_ms > 0))
    }

    /// Returns the ids of the other clusters into which a restore of one of `topics` has begun.
    pub(super) async fn announced(
        &self,
        topics: &[FoundTopic],
    ) -> Result<BTreeSet<String>, ReadError> {
        let ids = BTreeSet::from_iter(topics.iter().map(|it| it.backup.id.to_string()));
        let other =
            |name: &str| Some(name.rsplit_once('/')?.0.to_owned()).filter(|it| *it != self.own_id);
        let all: Vec<(String, BTreeSet<String>)> = self.read_markers(ANNOUNCEMENTS, other).await?;
        Ok(all.into_iter().filter(|it| !it.1.is_disjoint(&ids)).map(|it| it.0).collect())
    }

    /// Fails if one of `topics` is also being restored into another cluster, except the `rivals`,
    /// which are known to have stopped. Each restore writes its own list of topics before it reads
    /// the other lists, so at least one of two concurrent restores notices the other.
    pub(super) async fn announce(
        &self,
        topics: &[FoundTopic],
        rivals: &[String],
    ) -> Result<(), RestoreError> {
        let new = topics.iter().map(|it| it.backup.id).filter(|id| !self.existing.contains_key(id));
        let new = Vec::from_iter(new.map(|id| id.to_string()));
        if new.is_empty() {
            return Ok(());
        }
        let key = self.add_marker(&format!("{ANNOUNCEMENTS}/{}", self.own_id), &new).await?;
        let Some(other) = self.announced(topics).await?.into_iter().find(|it| !rivals.contains(it))
        else {
            return Ok(());
        };
        // Withdraw the list of topics. While this cluster runs, the list would make every restore
        // of those topics into the other cluster fail.
        self.write_marker(&key, &new[..0].to_vec()).await?;
        Err(RestoreError::Concurrent(other))
    }

    /// Stops the `rivals` from changing the store, because two clusters with the same topic would
    /// delete each other's objects.
    pub(super) async fn take_over(&self, rivals: &[String]) -> Result<(), RestoreError> {
        let StoreReader { world, store } = self.store;
        for id in rivals {
            let key = format!("{}/by-{}", replaced_directory(id), self.own_id);
            let put = async || store.put(world, &key, vec![self.own_id.clone().into()]).await;
            self.store.retry(put).await?;
        }
        Ok(())
    }

    /// Returns the ids of the clusters that the cluster `id` was restored into, also indirectly.
    async fn successors(&self, id: &str) -> Result<Vec<String>, RestoreError> {
        let (mut found, mut pending) = (BTreeSet::new(), vec![id.to_owned()]);
        while let Some(replaced) = pending.pop() {
            let directory = replaced_directory(&replaced);
            let prefix = format!("{directory}/by-");
            let note = |it: runtime::ObjectInfo| {
                let next = it.key.strip_prefix(&prefix).filter(|it| *it != id).map(str::to_owned);
                pending.extend(next.filter(|it| found.insert(it.clone())));
            };
            self.store.for_each(&directory, note).await?;
        }
        Ok(found.into_iter().collect())
    }
}

fn choose_cluster(
    all: &Backups,
    own_id: &str,
    named: Option<&str>,
) -> Result<String, RestoreError> {
    let is_candidate = |id: &&String| named.map_or(*id != own_id || all.len() == 1, |it| *id == it);
    if let [id] = all.keys().filter(is_candidate).collect::<Vec<_>>()[..] {
        return Ok(id.clone());
    }
    let mut listed: Vec<_> = all.iter().filter(|(id, _)| *id != own_id).collect();
    listed
        .sort_by_key(|(_, backups)| std::cmp::Reverse(backups.iter().map(|it| it.taken_ms).max()));
    let listed: Vec<&str> = listed.into_iter().map(|(id, _)| id.as_str()).collect();
    Err(RestoreError::Options(match listed.join(", ") {
        listed if listed.is_empty() => "the object store holds no backup of a cluster".to_owned(),
        listed => format!(
            "choose one of these clusters, listed from new to old, with --from-cluster: {listed}"
        ),
    }))
}
