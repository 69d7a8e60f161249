//! The file `directories`, by which a broker distinguishes a new directory from an unmounted one
//! (`docs/internals/format.md`, section 1.3). Each directory has a copy.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use metadata::directories::DirectoryId;
use runtime::World;
use serde::{Deserialize, Serialize};

const FILE_NAME: &str = "directories";
const FILE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DirectoryList {
    /// Increases with each change. The copy with the highest version is valid.
    pub(super) version: u64,
    /// The id with which the broker registers, even after that directory was replaced.
    pub(super) first: DirectoryId,
    /// The directory that was last found at each path.
    pub(super) paths: BTreeMap<PathBuf, DirectoryId>,
}

impl DirectoryList {
    /// `None` if `dir` has no readable copy.
    pub(super) async fn read(world: &World, dir: &Path) -> Option<Self> {
        let bytes = world.disk().read_to_end(dir.join(FILE_NAME), FILE_BYTES_MAX).await.ok()?;
        let (json, crc) = bytes.split_last_chunk()?;
        serde_json::from_slice(json)
            .ok()
            .filter(|_| protocol::crc::crc32c(json) == u32::from_le_bytes(*crc))
    }

    pub(super) async fn write(&self, world: &World, dir: &Path) -> io::Result<()> {
        let mut bytes = serde_json::to_vec(self)?;
        bytes.extend(protocol::crc::crc32c(&bytes).to_le_bytes());
        storage::reserve::replace_file(&world.disk(), dir, &dir.join(FILE_NAME), &bytes).await
    }

    /// Records that the directory `id` is at `path`, and no longer anywhere else.
    pub(super) fn insert(&mut self, path: &Path, id: DirectoryId) {
        if self.paths.get(path) != Some(&id) {
            let vacated = self.paths.extract_if(.., |_, it| *it == id).next().map(|it| it.0);
            let displaced = self.paths.insert(path.to_owned(), id);
            // If the mounts have shifted because a disk is missing, the empty mount point is not
            // new.
            self.paths.extend(vacated.zip(displaced));
            self.version += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_disk_stays_listed_when_another_takes_its_path() {
        let mut list = DirectoryList::default();
        for (path, id) in [("/a", 1), ("/b", 2), ("/c", 3), ("/a", 2), ("/b", 3)] {
            list.insert(Path::new(path), [id; 16]);
        }
        assert_eq!(Vec::from_iter(list.paths.values().map(|it| it[0])), [2, 3, 1]);
    }
}
