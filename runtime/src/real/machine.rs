//! Host capabilities and process limits: io_uring availability, locked memory and open files.
#![expect(unsafe_code, reason = "resource limits and process flags")]

use std::fmt;
use std::fs;
use std::io;
use std::sync::Once;

/// Locked memory needed for one shard's ring, rounded up.
const RING_BYTES: usize = 192 << 10;

/// The reason why io_uring cannot be used on this host.
#[derive(Debug)]
pub(crate) enum UringUnavailable {
    /// The kernel has no io_uring, or this process may not use it.
    NoIoUring { error: io::Error, cause: &'static str },
    /// The kernel's io_uring lacks required features.
    OldKernel,
    /// The locked memory limit is too low. Linux 6.13 and later count rings against it.
    MemoryLock {
        /// The user's limit, in bytes.
        allowed_bytes: u64,
    },
}

impl UringUnavailable {
    /// Classifies an error from setting up or using a ring.
    pub(super) fn from_error(error: io::Error) -> Self {
        if error.raw_os_error() == Some(libc::ENOMEM) {
            return Self::MemoryLock { allowed_bytes: limit_of(libc::RLIMIT_MEMLOCK).rlim_cur };
        }
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let disabled = read("/proc/sys/kernel/io_uring_disabled");
        let cause = likely_cause(&error, &disabled, &read("/proc/self/status"));
        Self::NoIoUring { error, cause }
    }

    /// Logs the fallback to epoll, once per process.
    pub(super) fn warn(&self) {
        static WARNED: Once = Once::new();
        WARNED.call_once(|| {
            tracing::warn!("{self}. Falling back to epoll, which uses more CPU");
        });
    }
}

/// The most likely reason why io_uring is unavailable: a sysctl, a seccomp filter or missing kernel
/// support.
fn likely_cause(error: &io::Error, disabled: &str, status: &str) -> &'static str {
    let is_filtered = status.lines().any(|line| {
        let mode = line.strip_prefix("Seccomp:").map(str::trim);
        mode == Some("2")
    });
    match disabled.trim() {
        "1" | "2" => {
            "the interface is disabled by the sysctl kernel.io_uring_disabled; set that to 0"
        }
        _ if is_filtered => {
            "the system call is blocked by a seccomp profile (the default in Docker, containerd and Podman); \
             use deploy/seccomp/corelog.json"
        }
        _ if error.raw_os_error() == Some(libc::ENOSYS) => {
            "the kernel does not support it: Linux 5.15 or newer is needed"
        }
        _ => "something on this host blocks it",
    }
}

impl fmt::Display for UringUnavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoIoUring { error, cause } => {
                write!(f, "io_uring is not available ({error}): {cause}")
            }
            Self::OldKernel => {
                f.write_str("this kernel's io_uring is too old: Linux 5.15 or newer is needed")
            }
            Self::MemoryLock { allowed_bytes } => write!(
                f,
                "the memory lock limit is {allowed_bytes} bytes: io_uring needs {} KiB per shard, summed over \
                 all processes of this user (ulimit -l, LimitMEMLOCK= in systemd, \
                 --ulimit memlock= in containers)",
                RING_BYTES >> 10
            ),
        }
    }
}
impl std::error::Error for UringUnavailable {}
impl From<UringUnavailable> for io::Error {
    fn from(unavailable: UringUnavailable) -> Self {
        Self::new(io::ErrorKind::Unsupported, unavailable)
    }
}

/// Disables transparent huge pages. Allocating one may compact memory synchronously on first
/// access; when the page cache has filled memory, that single stall costs several times as much as
/// 512 page faults.
pub(crate) fn disable_huge_pages() {
    // SAFETY: the call only sets a process flag and takes no pointers.
    if unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1, 0, 0, 0) } != 0 {
        tracing::debug!(error = %io::Error::last_os_error(), "cannot disable transparent huge pages");
    }
}

/// Keeps keys, passwords and records out of core dumps. Collectors that receive dumps through a
/// pipe may ignore the size limit, so the coredump filter is cleared too. An operator can raise
/// both for a running process.
pub(crate) fn disable_core_dumps() {
    let none = libc::rlimit { rlim_cur: 0, ..limit_of(libc::RLIMIT_CORE) };
    // SAFETY: the pointer refers to a valid `rlimit`. (Lowering a soft limit cannot fail.)
    unsafe { libc::setrlimit(libc::RLIMIT_CORE, &raw const none) };
    if let Err(error) = fs::write("/proc/self/coredump_filter", "0") {
        tracing::debug!(%error, "cannot set the core dump filter");
    }
}

/// Raises the soft limit on locked memory, which io_uring needs, to the hard limit.
pub(crate) fn raise_locked_memory() {
    let limit = limit_of(libc::RLIMIT_MEMLOCK);
    if limit.rlim_cur < limit.rlim_max {
        let raised = libc::rlimit { rlim_cur: limit.rlim_max, ..limit };
        // SAFETY: the pointer refers to a valid `rlimit`. (Failure is ignored; the current limit
        // may suffice.)
        unsafe { libc::setrlimit(libc::RLIMIT_MEMLOCK, &raw const raised) };
    }
}

fn limit_of(resource: libc::__rlimit_resource_t) -> libc::rlimit {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` is valid for writing one `rlimit`. (The call cannot fail for a valid
    // resource.)
    unsafe { libc::getrlimit(resource, &raw mut limit) };
    limit
}

/// Raises the soft limit on open files to the hard limit, but at most to 65,536, and returns the
/// resulting limit.
pub fn raise_open_files() -> usize {
    const WANTED: libc::rlim_t = 65_536;
    let limit = limit_of(libc::RLIMIT_NOFILE);
    let wanted = limit.rlim_max.min(WANTED).max(limit.rlim_cur);
    let raised = libc::rlimit { rlim_cur: wanted, ..limit };
    // SAFETY: the pointer refers to a valid `rlimit`.
    let taken = unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const raised) } == 0;
    let now = if taken { raised.rlim_cur } else { limit.rlim_cur };
    grow_descriptor_table(now.min(WANTED));
    usize::try_from(now).unwrap_or(usize::MAX)
}

/// Grows the file descriptor table to its full size up front. The kernel doubles the table when it
/// is full, and in a multithreaded process waits for an RCU grace period each time, which stalls
/// the accepting shard for milliseconds.
fn grow_descriptor_table(count: libc::rlim_t) {
    let last = libc::c_int::try_from(count.saturating_sub(1)).unwrap_or(0);
    // SAFETY: the call takes no pointers and creates a new descriptor without affecting existing
    // ones.
    let copy = unsafe { libc::fcntl(libc::STDERR_FILENO, libc::F_DUPFD_CLOEXEC, last) };
    if copy >= 0 {
        // SAFETY: `copy` was just created and has no other owner.
        unsafe { libc::close(copy) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn likely_cause_is_identified() {
        let (denied, missing) = (libc::EPERM, libc::ENOSYS);
        let (free, filtered) = ("Name:\tx\nSeccomp:\t0\n", "Seccomp:\t2\nSeccomp_filters:\t1\n");
        for (error, disabled, status, cause) in [
            (denied, "2\n", free, "kernel.io_uring_disabled"),
            (denied, "1\n", filtered, "kernel.io_uring_disabled"),
            (denied, "0\n", filtered, "seccomp"),
            (missing, "0\n", filtered, "seccomp"),
            (missing, "", free, "Linux 5.15"),
            (denied, "0\n", free, "something"),
        ] {
            let found = likely_cause(&io::Error::from_raw_os_error(error), disabled, status);
            assert!(found.contains(cause), "{error} {disabled:?} {status:?}: {found}");
        }
    }
}
