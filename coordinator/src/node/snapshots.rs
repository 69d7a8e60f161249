//! Decides when to take a snapshot, and watches the size of the metadata.

use super::Node;
use crate::persist::Job;
use crate::snapshot::{self, ENTRY_BYTES_PER_SNAPSHOT, METADATA_BYTES_MAX};

/// While the metadata is at its limit, it is measured again after this many bytes of entries.
const ENTRY_BYTES_WHEN_FULL: usize = 64 << 10;

impl Node {
    pub(super) fn is_snapshot_due(&self) -> bool {
        let state = self.state.borrow();
        let is_full = state.snapshot_bytes >= METADATA_BYTES_MAX;
        let bytes_max = if is_full { ENTRY_BYTES_WHEN_FULL } else { ENTRY_BYTES_PER_SNAPSHOT };
        state.last_applied.0 >= self.snapshot_at.get() + self.snapshot_entries
            || state.bytes_since_snapshot >= bytes_max
    }

    /// Handles a snapshot file that cannot be sent. If it is the newest, it is replaced: the quorum
    /// may need the coordinator that waits for it, and then no other snapshot becomes due.
    pub(crate) fn replace_snapshot(&self, index: u64) {
        if index != self.snapshot_at.get() {
            return;
        }
        tracing::error!(index, "the newest snapshot's file is damaged or missing; replacing it");
        if self.state.borrow().last_applied.0 > index {
            return self.begin_snapshot();
        }
        let (state, now_ms) = (self.state.borrow(), self.world.wall_ms());
        let is_queued = self.jobs.borrow().iter().any(|it| matches!(it, Job::SnapshotFile { .. }));
        if !is_queued
            && let Ok(bytes) =
                snapshot::encode(state.last_applied, &state.members, &state.image, now_ms)
        {
            self.jobs.borrow_mut().push_back(Job::SnapshotFile { index, bytes });
            self.new_job.notify_one();
        }
    }

    /// Queues a snapshot of the current state, after which data needed only by older snapshots is
    /// deleted.
    pub(super) fn begin_snapshot(&self) {
        let mut state = self.state.borrow_mut();
        if state.last_applied.0 <= self.snapshot_at.get() && self.snapshot_at.get() > 1 {
            return;
        }
        state.bytes_since_snapshot = 0;
        let now_ms = self.world.wall_ms();
        match snapshot::encode(state.last_applied, &state.members, &state.image, now_ms) {
            Ok(bytes) => {
                state.snapshot_bytes = bytes.len();
                if bytes.len() >= METADATA_BYTES_MAX / 5 * 4 {
                    tracing::warn!(
                        bytes = bytes.len(),
                        limit = METADATA_BYTES_MAX,
                        "the metadata exceeds 80% of its size limit, at which new topics and \
                         uploads are rejected; run 'corelog cluster finalize' or delete topics"
                    );
                }
                self.snapshot_at.set(state.last_applied.0);
                let members = state.members.clone();
                let job = Job::Snapshot { at: state.last_applied, members, bytes };
                self.jobs.borrow_mut().push_back(job);
                self.new_job.notify_one();
            }
            // No data is lost, because the log is not truncated.
            Err(error) => {
                tracing::error!(%error, "failed to encode a snapshot; the log is retained");
            }
        }
    }
}
