//! Divides the open file limit among the parts of a node, and waits when no descriptor is free.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::World;

/// The pause between two attempts to get a file descriptor.
const BACKOFF: Duration = Duration::from_millis(100);

static WAITS: AtomicU64 = AtomicU64::new(0);

/// The number of file descriptors that each part of a node may use by default.
///
/// The rest is for followers' connections, outgoing connections, journals and short-lived files.
/// See `docs/user/limits.md`, "File descriptors".
#[derive(Debug, Clone, Copy)]
pub struct DescriptorShares {
    /// Cached segment and index files of all shards.
    pub log_files: usize,
    /// Client connections to the broker.
    pub broker_connections: usize,
    /// Connections to a coordinator that runs in the broker's process.
    pub coordinator_connections: usize,
}

impl DescriptorShares {
    /// The shares of a limit of `open_files` descriptors.
    pub const fn of(open_files: usize) -> Self {
        Self {
            log_files: open_files / 8 * 3,
            broker_connections: open_files / 3,
            coordinator_connections: open_files / 16,
        }
    }

    /// The shares of this process's limit, after [`raise_open_files`](crate::raise_open_files).
    pub fn of_process() -> Self {
        Self::of(crate::raise_open_files())
    }
}

/// The number of disk operations in this process that have had to wait for a file descriptor.
pub fn descriptor_waits() -> u64 {
    WAITS.load(Ordering::Relaxed)
}

/// Repeats `attempt` while it fails for lack of a file descriptor. Callers would take that error
/// for a disk failure, although it ends as soon as connections close.
pub(super) async fn retry_on_descriptor_limit<T, F: Future<Output = io::Result<T>>>(
    world: &World,
    attempt: impl Fn() -> F,
) -> io::Result<T> {
    let mut has_warned = false;
    loop {
        // Boxed, because the attempt would otherwise enlarge the future of every caller.
        match Box::pin(attempt()).await {
            Err(error) if lacks_descriptor(&error) => {
                if !std::mem::replace(&mut has_warned, true) {
                    WAITS.fetch_add(1, Ordering::Relaxed);
                    tracing::warn!(%error, "disk I/O waits for a free file descriptor; raise the open file limit or lower connections-max");
                }
            }
            outcome => return outcome,
        }
        world.sleep(BACKOFF).await;
    }
}

pub(super) fn lacks_descriptor(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}
