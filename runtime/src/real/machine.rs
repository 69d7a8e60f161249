//! What this machine allows a shard: io_uring, locked memory, open files.
#![expect(unsafe_code, reason = "resource limits and process flags")]

use std::fmt;
use std::fs;
use std::io;
use std::sync::Once;

/// Locked memory of a shard's ring, rounded up.
const RING_BYTES: usize = 192 << 10;

/// Why a shard cannot use io_uring here: one clear line.
#[derive(Debug)]
pub(crate) enum MachineUnfit {
    /// The kernel has none, or it is forbidden to this process.
    NoIoUring { error: io::Error, cause: &'static str },
    /// io_uring lacks what we use.
    OldKernel,
    /// Too little memory may be locked: Linux 6.13 and later count rings as such.
    MemoryLock {
        /// What the limit allows this user, in bytes.
        allowed_bytes: u64,
    },
}

impl MachineUnfit {
    /// What an error says that came of setting a ring up, or of using it.
    pub(super) fn of(error: io::Error) -> Self {
        if error.raw_os_error() == Some(libc::ENOMEM) {
            return Self::MemoryLock { allowed_bytes: limit_of(libc::RLIMIT_MEMLOCK).rlim_cur };
        }
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let disabled = read("/proc/sys/kernel/io_uring_disabled");
        let cause = likely_cause(&error, &disabled, &read("/proc/self/status"));
        Self::NoIoUring { error, cause }
    }

    /// Warns that a shard runs without io_uring, once for the whole process.
    pub(super) fn warn(&self) {
        static TOLD: Once = Once::new();
        TOLD.call_once(|| {
            tracing::warn!("{self}. I/O goes by epoll instead, which costs more CPU");
        });
    }
}

/// What most likely keeps this process from using io_uring: the kernel's setting, the process's
/// filter of system calls, or the kernel itself.
fn likely_cause(error: &io::Error, disabled: &str, status: &str) -> &'static str {
    let is_filtered = status.lines().any(|line| {
        let mode = line.strip_prefix("Seccomp:").map(str::trim);
        mode == Some("2")
    });
    match disabled.trim() {
        "1" | "2" => "the kernel's setting kernel.io_uring_disabled forbids it: sysctl 0 allows it",
        _ if is_filtered => {
            "a seccomp profile forbids it, as the default ones of Docker, containerd and Podman \
             do: deploy/seccomp/corelog.json allows it"
        }
        _ if error.raw_os_error() == Some(libc::ENOSYS) => {
            "this kernel has none: Linux 5.15 or newer is needed"
        }
        _ => "something on this machine forbids it",
    }
}

impl fmt::Display for MachineUnfit {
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
                "the memory lock limit is {allowed_bytes} bytes: {} KiB per shard are needed for \
                 all processes of this user together (ulimit -l, LimitMEMLOCK= in systemd, \
                 --ulimit memlock= in containers)",
                RING_BYTES >> 10
            ),
        }
    }
}
impl std::error::Error for MachineUnfit {}
impl From<MachineUnfit> for io::Error {
    fn from(unfit: MachineUnfit) -> Self {
        Self::new(io::ErrorKind::Unsupported, unfit)
    }
}

/// Asks the kernel for small pages only. A huge page is found by moving other pages together, in
/// the middle of whatever touched it first: on a machine whose memory the page cache has filled that
/// is several times what 512 faults cost, and all at once.
pub(crate) fn refuse_huge_pages() {
    // SAFETY: a flag of this process; no memory is passed.
    if unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1, 0, 0, 0) } != 0 {
        tracing::debug!(error = %io::Error::last_os_error(), "huge pages stay allowed");
    }
}

/// Keeps keys, passwords and records out of core dumps. Programs that collect dumps through a pipe may ignore the limit, but they
/// get no memory that the filter leaves out. An operator can raise both for a running process.
pub(crate) fn refuse_core_dumps() {
    let none = libc::rlimit { rlim_cur: 0, ..limit_of(libc::RLIMIT_CORE) };
    // SAFETY: the call reads one `rlimit`. A soft limit can always be lowered.
    unsafe { libc::setrlimit(libc::RLIMIT_CORE, &raw const none) };
    if let Err(error) = fs::write("/proc/self/coredump_filter", "0") {
        tracing::debug!(%error, "core dumps are not filtered");
    }
}

/// Raises the soft limit of locked memory, which a ring needs, to the hard one.
pub(crate) fn raise_locked_memory() {
    let limit = limit_of(libc::RLIMIT_MEMLOCK);
    if limit.rlim_cur < limit.rlim_max {
        let raised = libc::rlimit { rlim_cur: limit.rlim_max, ..limit };
        // SAFETY: the call reads one `rlimit`. If it fails, what is allowed may still do.
        unsafe { libc::setrlimit(libc::RLIMIT_MEMLOCK, &raw const raised) };
    }
}

fn limit_of(resource: libc::__rlimit_resource_t) -> libc::rlimit {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the call writes one `rlimit` to the pointer it is given; it cannot fail for a resource
    // that exists.
    unsafe { libc::getrlimit(resource, &raw mut limit) };
    limit
}

/// Lets this process have as many open files as the machine allows it, up to 65,536, and says how
/// many that are.
pub fn raise_open_files() -> usize {
    const WANTED: libc::rlim_t = 65_536;
    let limit = limit_of(libc::RLIMIT_NOFILE);
    let wanted = limit.rlim_max.min(WANTED).max(limit.rlim_cur);
    let raised = libc::rlimit { rlim_cur: wanted, ..limit };
    // SAFETY: the call reads one `rlimit`.
    let taken = unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const raised) } == 0;
    let now = if taken { raised.rlim_cur } else { limit.rlim_cur };
    grow_descriptor_table(now.min(WANTED));
    usize::try_from(now).unwrap_or(usize::MAX)
}

/// The kernel doubles a process's table of descriptors when it is full, and with several threads waits for a grace period of RCU
/// each time: milliseconds in which the shard that accepts a connection serves nobody. So it gets its whole size at once.
fn grow_descriptor_table(count: libc::rlim_t) {
    let last = libc::c_int::try_from(count.saturating_sub(1)).unwrap_or(0);
    // SAFETY: the call takes numbers only, and makes a descriptor that nobody else has.
    let copy = unsafe { libc::fcntl(libc::STDERR_FILENO, libc::F_DUPFD_CLOEXEC, last) };
    if copy >= 0 {
        // SAFETY: it was made just now.
        unsafe { libc::close(copy) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_likely_cause_is_named() {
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
