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
