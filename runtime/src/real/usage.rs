//! The resources that this process and its threads use.
#![expect(unsafe_code, reason = "CPU clocks and system constants")]

use std::fs;
use std::time::Duration;

use crate::World;

/// A sample of the process's resource usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessUsage {
    /// User and system time of all threads.
    pub cpu_time: Duration,
    /// Resident memory, in bytes.
    pub resident_bytes: u64,
    /// Open file descriptors.
    pub open_files: u64,
    /// The soft limit on open file descriptors.
    pub open_files_max: u64,
    /// When the process started, in seconds since the Unix epoch.
    pub start_seconds: u64,
}

impl World {
    /// Returns the CPU time that this shard's thread has used; zero in a simulation. Costs a system
    /// call.
    pub fn cpu_time(&self) -> Duration {
        self.io().map_or(Duration::ZERO, |_| cpu_time(libc::CLOCK_THREAD_CPUTIME_ID))
    }

    /// Reads the process's usage from `/proc` on the blocking pool. Returns `None` in a simulation
    /// or if `/proc` is unreadable.
    pub async fn process_usage(&self) -> Option<ProcessUsage> {
        self.io()?;
        self.blocking(read).await.ok().flatten()
    }
}

fn cpu_time(clock: libc::clockid_t) -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for writes. It stays zero if the call fails.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    Duration::new(time.tv_sec.try_into().unwrap_or(0), time.tv_nsec.try_into().unwrap_or(0))
}

fn read() -> Option<ProcessUsage> {
    // SAFETY: the call takes no pointers.
    let constant = |name| u64::try_from(unsafe { libc::sysconf(name) }).ok();
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // Fields are numbered as in proc(5). Field 2, the command name, may contain spaces.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    let system = fs::read_to_string("/proc/stat").ok()?;
    let boot: u64 = system.lines().find_map(|line| line.strip_prefix("btime "))?.parse().ok()?;
    Some(ProcessUsage {
        cpu_time: cpu_time(libc::CLOCK_PROCESS_CPUTIME_ID),
        resident_bytes: field(24)? * constant(libc::_SC_PAGESIZE)?,
        open_files: fs::read_dir("/proc/self/fd").ok()?.count() as u64,
        open_files_max: constant(libc::_SC_OPEN_MAX)?,
        start_seconds: boot + field(22)?.checked_div(constant(libc::_SC_CLK_TCK)?)?,
    })
}
