//! Keeps the tasks of a deleted log out of its partition's directory.
//!
//! The next log of the partition gets the same directory and the same file names, possibly on
//! another shard. A task that still holds the deleted log must therefore finish its changes to
//! files before the directory is removed, and start none afterwards.

use std::cell::Cell;

use crate::log::Log;

/// Which tasks may change the files of a log, besides the one that holds its file lock.
#[derive(Debug, Default)]
pub(super) struct DirectoryUse {
    users: Cell<u32>,
    is_released: Cell<bool>,
    is_detached: Cell<bool>,
    is_compaction_paused: Cell<bool>,
    /// Counts the beginning and the end of each rewrite of an index, so it is odd during one.
    index_rebuilds: Cell<u32>,
}

/// Keeps readers away from a log's index files until it is dropped.
pub(super) struct IndexRewrite<'a>(&'a Cell<u32>);

impl Drop for IndexRewrite<'_> {
    fn drop(&mut self) {
        self.0.update(|it| it.wrapping_add(1));
    }
}

/// Delays the removal of a log's directory until it is dropped.
pub(crate) struct DirectoryGuard(Log);

impl Drop for DirectoryGuard {
    fn drop(&mut self) {
        self.0.0.directory.users.update(|it| it - 1);
        if let Some(store) = self.0.0.store.upgrade().filter(|_| self.0.is_being_deleted()) {
            store.memory.io_progress.notify_all();
        }
    }
}

impl Log {
    /// Starts no compaction while the log's files are being copied, which would have to begin
    /// again.
    pub fn pause_compaction(&self, is_paused: bool) {
        self.0.directory.is_compaction_paused.set(is_paused);
    }

    pub(crate) fn skips_compaction(&self) -> bool {
        self.is_uncompactable() || self.0.directory.is_compaction_paused.get()
    }

    /// Whether the log is moving to another store. Checkpoints still list it as live.
    pub(crate) fn is_detached(&self) -> bool {
        self.0.directory.is_detached.get()
    }

    pub(super) fn set_detached(&self) {
        self.0.directory.is_detached.set(true);
        self.wake();
    }

    /// Changes whenever synced bytes of the log's files may have been overwritten.
    pub(crate) fn rewrites(&self) -> u32 {
        self.truncations().wrapping_add(self.0.directory.index_rebuilds.get())
    }

    /// The caller must hold the file lock.
    pub(super) fn begin_index_rewrite(&self) -> IndexRewrite<'_> {
        debug_assert!(!self.is_rewriting_index(), "the file lock excludes a second rewrite");
        self.0.directory.index_rebuilds.update(|it| it.wrapping_add(1));
        IndexRewrite(&self.0.directory.index_rebuilds)
    }

    pub(super) fn is_rewriting_index(&self) -> bool {
        self.0.directory.index_rebuilds.get() % 2 == 1
    }

    /// Permits changes to the log's files. `None` if the directory is no longer the log's.
    pub(crate) fn use_directory(&self) -> Option<DirectoryGuard> {
        self.has_directory_access().then(|| {
            self.0.directory.users.update(|it| it + 1);
            DirectoryGuard(self.clone())
        })
    }

    /// False once the log is deleted and the removal of its directory has begun.
    pub(crate) fn has_directory_access(&self) -> bool {
        !self.0.directory.is_released.get()
    }

    /// Ends all access to the directory of a deleted log. Returns false, and changes nothing, while
    /// a task is changing its files.
    pub(crate) fn release_directory(&self) -> bool {
        debug_assert!(self.is_being_deleted());
        let is_unused = !self.is_flushing() && self.0.directory.users.get() == 0;
        self.0.directory.is_released.set(is_unused);
        is_unused
    }
}
