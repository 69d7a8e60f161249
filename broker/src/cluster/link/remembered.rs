//! What this broker's directory remembers of the cluster: the level of its formats, and the broker's last registration.

use std::cell::Cell;

use metadata::Image;
use metadata::record::BrokerRecord;
use protocol::BrokerId;
use protocol::formats::{self, REGISTRATIONS};
use storage::{Manifest, OpenError};

use crate::controller::decide::ChangeError;
use crate::shard::Shard;

/// The manifest's part in it, as it is on disk.
pub(super) struct Remembered {
    formats: Cell<i16>,
    registration: Cell<i64>,
}

#[expect(clippy::needless_pass_by_value, reason = "the shape that map_err takes")]
fn unusable(error: OpenError) -> ChangeError {
    ChangeError::Directory(error.to_string())
}

impl Remembered {
    pub(super) async fn read(shard: &Shard) -> Result<Self, ChangeError> {
        let manifest = Manifest::read(&shard.world, &shard.config.dir).await.map_err(unusable)?;
        let (formats, registration) = (manifest.formats, manifest.registration);
        Ok(Self { formats: Cell::new(formats), registration: Cell::new(registration) })
    }

    /// The registration with which this broker was known last; 0 if the directory does not say.
    pub(super) fn registration(&self) -> i64 {
        self.registration.get()
    }

    /// Whether the cluster has let `broker` serve since this directory was copied.
    pub(super) fn is_outdated(&self, image: &Image, broker: &BrokerRecord) -> bool {
        let known = image.broker(broker.broker).filter(|it| it.directory == broker.directory);
        known.is_some_and(|it| self.registration.get() < it.served)
    }

    /// Follows the cluster's level; from the one on that has room for it, also the registration of `registered`, which is this
    /// broker once it has one. Nothing may be written before that belongs to a level, and the controller lets a broker serve
    /// only once it has applied its registration: so this comes before any shard sees the image.
    pub(super) async fn agree(
        &self,
        shard: &Shard,
        image: &Image,
        registered: Option<BrokerId>,
    ) -> Result<(), ChangeError> {
        let level = image.formats();
        if let Some(why) = formats::too_new(level, formats::NEWEST) {
            return Err(ChangeError::Formats(why));
        }
        let known = registered.and_then(|broker| image.broker(broker));
        let registration = match known {
            Some(known) if level >= REGISTRATIONS => known.epoch,
            _ => self.registration.get(),
        };
        if (level, registration) == (self.formats.get(), self.registration.get()) {
            return Ok(());
        }
        let noted = Manifest::note(&shard.world, &shard.config.dir, level, registration).await;
        noted.map_err(unusable)?;
        if self.formats.replace(level) != level {
            tracing::info!(level, "the cluster's formats have a new level");
        }
        self.registration.set(registration);
        Ok(())
    }
}
