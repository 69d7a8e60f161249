//! The last known quorum, stored as a text file: `1@host:port,2@host:port`.
//!
//! The Raft log defines the membership, but only once it is open. A coordinator configured with
//! only itself must find out earlier whether it has peers: a sole node tolerates some data loss,
//! whereas a node with peers recovers from them instead.

use std::io;
use std::path::{Path, PathBuf};

use runtime::World;

use crate::config::{Quorum, parse_member};

/// Maximum file size: enough for all members that a snapshot can hold.
const BYTES_MAX: usize = 64 << 10;

/// The `quorum` file in a coordinator's data directory.
#[derive(Clone)]
pub(crate) struct KnownQuorum {
    world: World,
    path: PathBuf,
    /// The directory whose reserve is used on a full disk.
    log_dir: PathBuf,
}

impl KnownQuorum {
    /// Refers to the file in `dir`, which need not exist.
    pub(crate) fn new(world: &World, dir: &Path) -> Self {
        Self { world: world.clone(), path: dir.join("quorum"), log_dir: dir.join("log") }
    }

    /// Reads the quorum, which is empty if the file is missing or damaged.
    pub(crate) async fn read(&self) -> io::Result<Quorum> {
        if !self.world.disk().exists(&self.path).await? {
            return Ok(Quorum::default());
        }
        let bytes = self.world.disk().read_to_end(&self.path, BYTES_MAX).await?;
        let text = String::from_utf8_lossy(&bytes);
        // Unlike a configuration, the membership may briefly hold one address twice.
        let members: Result<_, _> = text.trim().split(',').map(parse_member).collect();
        Ok(members.map(Quorum).unwrap_or_else(|error| {
            tracing::error!(path = %self.path.display(), error, "ignoring a damaged list of coordinators");
            Quorum::default()
        }))
    }

    /// Atomically and durably replaces the file with `quorum`.
    pub(crate) async fn write(&self, quorum: &Quorum) -> io::Result<()> {
        let (disk, text) = (self.world.disk(), quorum.to_string());
        storage::reserve::replace_file(&disk, &self.log_dir, &self.path, text.as_bytes()).await
    }
}
