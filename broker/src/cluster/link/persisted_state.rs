//! Cluster state persisted in the broker's log directories: the format level and the broker's last
//! registration.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use metadata::record::{BrokerRecord, DiskState};
use metadata::{Image, recovery};
use protocol::BrokerId;
use protocol::formats::{self, REGISTRATIONS};
use storage::{Manifest, OpenError};

use super::ControllerLink;
use super::tail::MetadataTail;
use crate::controller_client::decide::ChangeError;
use crate::shard::{Shard, disk};

/// Backoff before retrying a failed write of the cluster state to the manifest.
const WRITE_RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// In-memory copy of the cluster state in the manifest.
pub(super) struct PersistedState {
    formats: Cell<i16>,
    /// The highest registration in any manifest.
    registration: Cell<i64>,
    /// The registration in the manifest of each directory.
    pub(super) by_directory: Vec<Cell<i64>>,
    /// The recovery generation of the first metadata that this process fetched. Not persisted: the
    /// broker epoch in `registration` includes it.
    generation: Cell<Option<u32>>,
}

/// Takes one of several directories offline. Any other failure is the broker's.
async fn handle_error(
    shard: &Rc<Shard>,
    index: usize,
    error: OpenError,
) -> Result<(), ChangeError> {
    if !shard.has_several_directories() {
        return Err(ChangeError::Directory(error.to_string()));
    }
    super::disk::fence_directory(shard, index, error.to_string()).await;
    Ok(())
}

impl PersistedState {
    pub(super) async fn read(shard: &Rc<Shard>) -> Result<Self, ChangeError> {
        let (mut formats, by_directory) =
            (formats::FIRST, vec![Cell::new(0); shard.node.directories.len()]);
        for (index, dir) in shard.config.log_dirs().iter().enumerate() {
            match Manifest::read(&shard.world, dir).await {
                Ok(manifest) => {
                    formats = formats.max(manifest.formats);
                    by_directory[index].set(manifest.registration);
                }
                Err(error) => handle_error(shard, index, error).await?,
            }
        }
        let registration = by_directory.iter().map(Cell::get).max().unwrap_or(0);
        Ok(Self {
            by_directory,
            formats: Cell::new(formats),
            registration: Cell::new(registration),
            generation: Cell::new(None),
        })
    }

    /// The highest format level in any manifest.
    pub(super) fn formats(&self) -> i16 {
        self.formats.get()
    }

    /// The broker epoch of the last registration, or 0 if the manifest has none.
    pub(super) fn registration(&self) -> i64 {
        self.registration.get()
    }

    /// Returns true if `broker` has served under a newer registration than this directory records,
    /// which means that the directory is a stale copy.
    pub(super) fn is_outdated(&self, image: &Image, broker: &BrokerRecord) -> bool {
        let known = image.broker(broker.broker).filter(|it| it.directory == broker.directory);
        known.is_some_and(|it| self.registration.get() < it.served)
    }

    /// Persists the cluster's format level and, if that level supports it, the broker epoch of
    /// `registered` (this broker, once it has registered).
    ///
    /// Must run before any shard sees the image: no data in a new format may be written before its
    /// level is persisted, and the controller unfences a broker as soon as the broker has applied
    /// its registration.
    pub(super) async fn update(
        &self,
        shard: &Rc<Shard>,
        image: &Image,
        registered: Option<BrokerId>,
    ) -> Result<(), ChangeError> {
        let level = image.formats();
        if let Some(why) = formats::too_new(level, formats::NEWEST) {
            return Err(ChangeError::Formats(why));
        }
        let generation = recovery::generation(image.version().get());
        if generation < recovery::generation(self.registration.get()) {
            return Err(ChangeError::SupersededController);
        }
        // Applying recovered metadata while running would delete the logs of the topics that it
        // lacks. A start moves them to `.stray` instead.
        if self.generation.replace(Some(generation)).is_some_and(|it| it != generation) {
            return Err(ChangeError::QuorumRecovered);
        }
        let known = registered.and_then(|broker| image.broker(broker));
        let registration = match known {
            Some(known) if level >= REGISTRATIONS => known.epoch,
            _ => self.registration.get(),
        };
        if (level, registration) == (self.formats.get(), self.registration.get()) {
            return Ok(());
        }
        for (index, (status, _)) in disk::statuses(shard).await.into_iter().enumerate() {
            // The controller compares each directory with what it last had, so one may fall behind.
            let can_wait = status.state == DiskState::Stalled && level == self.formats.get();
            if shard.has_several_directories() && (status.state == DiskState::Failed || can_wait) {
                continue;
            }
            let (dir, stored) = (&shard.config.log_dirs()[index], &self.by_directory[index]);
            let next = if known.is_some() { registration } else { stored.get() };
            match Manifest::update(&shard.world, dir, level, next).await {
                Ok(()) => stored.set(next),
                Err(error) => handle_error(shard, index, error).await?,
            }
        }
        if self.formats.replace(level) != level {
            tracing::info!(level, "cluster format level changed");
        }
        self.registration.set(registration);
        Ok(())
    }
}

impl ControllerLink {
    /// Persists the format level and registration before the metadata is applied. Retries on
    /// failure, because a full disk may free up.
    pub(super) async fn persist_cluster_state(
        &self,
        shard: &Rc<Shard>,
        tail: &MetadataTail,
    ) -> Result<(), ChangeError> {
        // The replicas and leaderships in this metadata are those of another process.
        if self.is_replaced(tail.image()) {
            let error = ChangeError::Replaced("another process has registered its id".to_owned());
            shard.fail(&error);
            return Err(error);
        }
        loop {
            let result = self.persisted.update(shard, tail.image(), Some(self.record.broker)).await;
            match result {
                Err(error @ (ChangeError::Formats(_) | ChangeError::QuorumRecovered)) => {
                    shard.fail(&error);
                    return Err(error);
                }
                Err(error) if !shard.is_stopping() => {
                    tracing::error!(%error, "failed to persist cluster state; retrying");
                    shard.world.sleep(WRITE_RETRY_BACKOFF).await;
                }
                noted => return noted,
            }
        }
    }
}
