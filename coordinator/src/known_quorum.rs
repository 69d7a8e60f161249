//! The coordinators that this one knew last, in a file of text: `1@host:port,2@host:port`.
//!
//! The quorum itself says who belongs to it, but only once its log is open. A coordinator whose command line names only
//! itself must know before that whether there are others: alone, it forgives its disk what others would have to fill.

use std::io;
use std::path::{Path, PathBuf};

use runtime::World;

use crate::config::Quorum;

/// Nine coordinators with the longest names there are.
const BYTES_MAX: usize = 8 << 10;

/// The file.
#[derive(Clone)]
pub(crate) struct KnownQuorum {
    world: World,
    path: PathBuf,
}

impl KnownQuorum {
    /// The file of a coordinator's directory; it need not be there.
    pub(crate) fn new(world: &World, dir: &Path) -> Self {
        Self { world: world.clone(), path: dir.join("quorum") }
    }

    /// What it says; nobody if it is not there.
    pub(crate) async fn read(&self) -> io::Result<Quorum> {
        if !self.world.disk().exists(&self.path).await? {
            return Ok(Quorum::default());
        }
        let bytes = self.world.disk().read_to_end(&self.path, BYTES_MAX).await?;
        let text = String::from_utf8_lossy(&bytes);
        Ok(Quorum::parse(&text).unwrap_or_else(|error| {
            tracing::error!(path = %self.path.display(), %error, "a damaged list of coordinators is ignored");
            Quorum::default()
        }))
    }

    /// Puts `quorum` in its place; durable when it returns.
    pub(crate) async fn write(&self, quorum: &Quorum) -> io::Result<()> {
        self.world.disk().replace(self.path.clone(), quorum.to_string().into_bytes()).await
    }
}
