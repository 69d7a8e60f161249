//! Cluster state persisted in the broker's data directory: the format level and the broker's last
//! registration.

use std::cell::Cell;

use metadata::record::BrokerRecord;
use metadata::{Image, recovery};
use protocol::BrokerId;
use protocol::formats::{self, REGISTRATIONS};
use storage::{Manifest, OpenError};

use crate::controller_client::decide::ChangeError;
use crate::shard::Shard;

/// In-memory copy of the cluster state in the manifest.
pub(super) struct PersistedState {
    formats: Cell<i16>,
    registration: Cell<i64>,
    /// The recovery generation of the first metadata that this process fetched. Not persisted: the
    /// broker epoch in `registration` includes it.
    generation: Cell<Option<u32>>,
}

#[expect(clippy::needless_pass_by_value, reason = "map_err passes the error by value")]
fn directory_error(error: OpenError) -> ChangeError {
    ChangeError::Directory(error.to_string())
}

impl PersistedState {
    pub(super) async fn read(shard: &Shard) -> Result<Self, ChangeError> {
        let manifest =
            Manifest::read(&shard.world, &shard.config.dir).await.map_err(directory_error)?;
        let (formats, registration) = (manifest.formats, manifest.registration);
        Ok(Self {
            formats: Cell::new(formats),
            registration: Cell::new(registration),
            generation: Cell::new(None),
        })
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
        shard: &Shard,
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
        let noted = Manifest::update(&shard.world, &shard.config.dir, level, registration).await;
        noted.map_err(directory_error)?;
        if self.formats.replace(level) != level {
            tracing::info!(level, "cluster format level changed");
        }
        self.registration.set(registration);
        Ok(())
    }
}
