//! Chooses the lost cluster, and makes sure that it has stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use inspect::tiering::TieringQuery;
use metadata::remote::backup::{BACKUP_BYTES_MAX, Backup, CLUSTERS_DIRECTORY, replaced_directory};
use metadata::remote::ownership::CLAIM_INTERVAL_MS_MAX;
use protocol::TopicId;

use super::topics::FoundTopic;
use super::{Restore, RestoreError, RestoreEvent};
use crate::tiering::{ObjectReader, ReadError, StoreReader};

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
        Ok(Source { newest, backups, others })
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
                Ok(backup) => all.entry(cluster.to_owned()).or_default().push(backup),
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
        let others = source.others.iter().filter(|(_, backups)| shares(backups));
        let source_id = self.report.cluster_id.clone();
        let (world, mut rivals, mut wait_ms) = (self.store.world, Vec::new(), 0);
        for (id, backups) in
            others.chain([(&source_id, &source.backups)]).filter(|it| *it.0 != self.own_id)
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

    /// Stops the `rivals` from changing the store, because two clusters with the same topic would
    /// delete each other's objects.
    pub(super) async fn take_over(&self, rivals: &[String]) -> Result<(), RestoreError> {
        for id in rivals {
            self.put_marker(&format!("{}/by-{}", replaced_directory(id), self.own_id)).await?;
        }
        Ok(())
    }

    /// Returns the ids of the clusters that the lost cluster was restored into, except this one.
    pub(super) async fn successors(&self) -> Result<Vec<String>, RestoreError> {
        let (directory, mut ids) = (replaced_directory(&self.report.cluster_id), Vec::new());
        let prefix = format!("{directory}/by-");
        let note =
            |it: runtime::ObjectInfo| ids.extend(it.key.strip_prefix(&prefix).map(From::from));
        self.store.for_each(&directory, note).await?;
        ids.retain(|id: &String| *id != self.own_id);
        Ok(ids)
    }

    pub(super) async fn put_marker(&self, key: &str) -> Result<(), RestoreError> {
        let StoreReader { world, store } = self.store;
        let put = async || store.put(world, key, vec![self.own_id.clone().into()]).await;
        Ok(self.store.retry(put).await?)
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
