//! Detects the CPU and memory limits of this process (cgroups v1 and v2).
//!
//! A process in a container still sees all CPUs and memory of the host. With one thread per visible
//! CPU it would be throttled in every period, and with memory sized for the host it would be
//! OOM-killed.

use std::path::{Path, PathBuf};

/// Millicores per CPU.
const MILLICORES_PER_CPU: u64 = 1000;
/// Assumed host memory, in bytes, if /proc/meminfo cannot be read.
const MEMORY_UNKNOWN: u64 = 4 << 30;

/// Reads a file of one cgroup by name.
type Files<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The CPUs and the memory that this process may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResourceLimits {
    /// Number of CPUs in the process's affinity mask.
    pub cpus: usize,
    /// The cgroup CPU quota for all threads together, in millicores, if one is set.
    pub cpu_quota: Option<u64>,
    /// Usable memory in bytes: the host's memory or the smallest enclosing cgroup limit, whichever
    /// is less.
    pub memory_bytes: u64,
    /// Whether `memory_bytes` is less than the host's memory.
    pub is_memory_limited: bool,
}

impl ResourceLimits {
    /// Reads the limits from /proc and the cgroup file system.
    pub fn of_this_process() -> Self {
        Self::read(super::shard::cpus().len(), |path| std::fs::read_to_string(path).ok())
    }

    /// Computes the limits for `cpus` CPUs, using `read` to read kernel files.
    fn read(cpus: usize, read: impl Fn(&Path) -> Option<String>) -> Self {
        let text = |path: &str| read(Path::new(path)).unwrap_or_default();
        let (own, mounts) = (text("/proc/self/cgroup"), text("/proc/self/mountinfo"));
        // A limit applies to all descendant cgroups, so use the smallest one.
        let smallest = |controller, limit: fn(Files<'_>) -> Option<u64>| {
            let groups = groups(&own, &mounts, controller);
            groups.iter().filter_map(|group| limit(&|file| read(&group.join(file)))).min()
        };
        let machine_bytes = memory_of_machine(&text("/proc/meminfo")).unwrap_or(MEMORY_UNKNOWN);
        let memory_bytes = smallest("memory", memory_limit).unwrap_or(u64::MAX).min(machine_bytes);
        Self {
            cpus: cpus.max(1),
            cpu_quota: smallest("cpu", cpu_quota),
            memory_bytes,
            is_memory_limited: memory_bytes < machine_bytes,
        }
    }

    /// Number of threads that can run continuously without being throttled; at least 1.
    pub fn whole_cpus(&self) -> usize {
        let quota = self.cpu_quota.map_or(self.cpus, |quota| (quota / MILLICORES_PER_CPU) as usize);
        quota.clamp(1, self.cpus)
    }

    /// Whether running one thread per CPU would exceed the quota and be throttled.
    pub fn is_cpu_limited(&self) -> bool {
        self.cpu_quota.is_some_and(|quota| quota < self.cpus as u64 * MILLICORES_PER_CPU)
    }

    /// The fractional part of the CPU quota in millicores, or 0 if CPU is not limited.
    pub fn cpu_fraction(&self) -> u64 {
        self.cpu_quota
            .filter(|_| self.is_cpu_limited())
            .map_or(0, |quota| quota % MILLICORES_PER_CPU)
    }
}

/// The directory of the cgroup with the smallest CPU quota that applies to this process, if any.
pub(super) fn cpu_limited_group() -> Option<PathBuf> {
    let read = |path: &Path| std::fs::read_to_string(path).ok();
    let own = read(Path::new("/proc/self/cgroup"))?;
    let groups = groups(&own, &read(Path::new("/proc/self/mountinfo"))?, "cpu").into_iter();
    let quotas = groups.filter_map(|it| Some((cpu_quota(&|file| read(&it.join(file)))?, it)));
    quotas.min().map(|(_, group)| group)
}

/// The visible cgroup directories of this process, from its own cgroup upwards. `own` is the
/// content of /proc/self/cgroup and `mounts` that of /proc/self/mountinfo.
fn groups(own: &str, mounts: &str, controller: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for line in own.lines() {
        // "4:cpu,cpuacct:/path" in version 1, "0::/path" in version 2, which has one tree for all
        // controllers.
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else { continue };
        let mount = if controllers.is_empty() {
            mount_of(mounts, |kind, _| kind == "cgroup2")
        } else if controllers.split(',').any(|it| it == controller) {
            mount_of(mounts, |kind, options| {
                kind == "cgroup" && options.split(',').any(|it| it == controller)
            })
        } else {
            None
        };
        let Some((root, at)) = mount else { continue };
        // A container may have only its own subtree mounted, while the kernel still reports the
        // full path.
        let below = Path::new(path).strip_prefix(root).unwrap_or(Path::new(""));
        let own = Path::new(at).join(below);
        found.extend(own.ancestors().take_while(|it| it.starts_with(at)).map(Path::to_path_buf));
    }
    found
}

/// Returns the root and mount point of the first mount whose type and options match.
fn mount_of(mounts: &str, matches: impl Fn(&str, &str) -> bool) -> Option<(&str, &str)> {
    mounts.lines().find_map(|line| {
        let (paths, kind) = line.split_once(" - ")?;
        let mut kind = kind.split(' ');
        let (kind, options) = (kind.next()?, kind.nth(1)?);
        let mut paths = paths.split(' ').skip(3);
        let paths = (paths.next()?, paths.next()?);
        matches(kind, options).then_some(paths)
    })
}

/// A cgroup's CPU quota in millicores. No limit is written as -1 in v1 and "max" in v2.
fn cpu_quota(file: Files<'_>) -> Option<u64> {
    let text = file("cpu.max").or_else(|| {
        Some(format!("{} {}", file("cpu.cfs_quota_us")?, file("cpu.cfs_period_us")?))
    })?;
    let mut words = text.split_whitespace();
    let (quota, period): (u64, u64) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
    quota.checked_mul(MILLICORES_PER_CPU)?.checked_div(period)
}

/// A cgroup's memory limit in bytes. No limit is written as a huge number in v1 and "max" in v2.
fn memory_limit(file: Files<'_>) -> Option<u64> {
    file("memory.max").or_else(|| file("memory.limit_in_bytes"))?.trim().parse().ok()
}

fn memory_of_machine(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find(|line| line.starts_with("MemTotal:"))?;
    line.split_ascii_whitespace().nth(1)?.parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests;
