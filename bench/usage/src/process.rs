//! The resource usage of a process, as counted by the operating system.
//!
//! It is read from `/proc/<pid>/{stat,io,status}` rather than from the broker's own metrics.

use std::fs;
use std::io;

/// Clock ticks per second in `/proc/<pid>/stat`; fixed by the kernel's user-space ABI.
const TICKS_PER_SECOND: f64 = 100.0;

/// A snapshot of a process's resource counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, serde::Serialize)]
pub struct Usage {
    /// CPU seconds in user space.
    pub user_seconds: f64,
    /// CPU seconds in the kernel.
    pub system_seconds: f64,
    /// Bytes written to storage, direct writes included.
    pub written_bytes: u64,
    /// Bytes read from storage.
    pub read_bytes: u64,
    /// Peak resident memory, in bytes.
    pub peak_resident_bytes: u64,
    /// Resident memory now, in bytes.
    pub resident_bytes: u64,
    /// Number of voluntary context switches.
    pub voluntary_switches: u64,
    /// Number of involuntary context switches.
    pub involuntary_switches: u64,
    /// Seconds that threads spent runnable but waiting for a CPU.
    pub queued_seconds: f64,
}

impl Usage {
    /// Reads the counters of process `pid`.
    ///
    /// # Errors
    /// Fails if the process does not exist or this process may not inspect it.
    pub fn of(pid: u32) -> io::Result<Self> {
        let mut usage = Self::default();
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let (user, system) = cpu_ticks(&stat)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "/proc/<pid>/stat"))?;
        usage.user_seconds = user as f64 / TICKS_PER_SECOND;
        usage.system_seconds = system as f64 / TICKS_PER_SECOND;

        let io_text = fs::read_to_string(format!("/proc/{pid}/io"))?;
        usage.written_bytes = field(&io_text, "write_bytes:").unwrap_or(0);
        usage.read_bytes = field(&io_text, "read_bytes:").unwrap_or(0);

        // `status` has only the main thread's context switches; each thread has its own file.
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        usage.peak_resident_bytes = field(&status, "VmHWM:").unwrap_or(0) * 1024;
        usage.resident_bytes = field(&status, "VmRSS:").unwrap_or(0) * 1024;
        for thread in fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
            // The thread may have exited since the directory was listed.
            let Ok(status) = fs::read_to_string(thread.path().join("status")) else { continue };
            usage.voluntary_switches += field(&status, "voluntary_ctxt_switches:").unwrap_or(0);
            usage.involuntary_switches +=
                field(&status, "nonvoluntary_ctxt_switches:").unwrap_or(0);
            let stat = fs::read_to_string(thread.path().join("schedstat")).unwrap_or_default();
            usage.queued_seconds += queued_nanos(&stat).unwrap_or(0) as f64 / 1e9;
        }
        Ok(usage)
    }

    /// Sums the counters of several processes.
    ///
    /// # Errors
    /// Fails if [`Self::of`] fails for any of them.
    pub fn of_all(pids: &[u32]) -> io::Result<Self> {
        let mut all = Self::default();
        for pid in pids {
            let one = Self::of(*pid)?;
            all.user_seconds += one.user_seconds;
            all.system_seconds += one.system_seconds;
            all.written_bytes += one.written_bytes;
            all.read_bytes += one.read_bytes;
            all.peak_resident_bytes += one.peak_resident_bytes;
            all.resident_bytes += one.resident_bytes;
            all.voluntary_switches += one.voluntary_switches;
            all.involuntary_switches += one.involuntary_switches;
            all.queued_seconds += one.queued_seconds;
        }
        Ok(all)
    }

    /// CPU seconds, user and kernel together.
    pub fn cpu_seconds(&self) -> f64 {
        self.user_seconds + self.system_seconds
    }

    /// The usage since `earlier`. Memory fields keep their current values.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            user_seconds: self.user_seconds - earlier.user_seconds,
            system_seconds: self.system_seconds - earlier.system_seconds,
            written_bytes: self.written_bytes.saturating_sub(earlier.written_bytes),
            read_bytes: self.read_bytes.saturating_sub(earlier.read_bytes),
            voluntary_switches: self.voluntary_switches.saturating_sub(earlier.voluntary_switches),
            involuntary_switches: self
                .involuntary_switches
                .saturating_sub(earlier.involuntary_switches),
            queued_seconds: (self.queued_seconds - earlier.queued_seconds).max(0.0),
            ..*self
        }
    }
}

/// User and system ticks, fields 14 and 15. The name in field 2 may contain spaces and parentheses,
/// so fields are counted from the last parenthesis.
fn cpu_ticks(stat: &str) -> Option<(u64, u64)> {
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace().skip(11);
    Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
}

/// The second field of a thread's `schedstat`: nanoseconds on the run queue.
fn queued_nanos(schedstat: &str) -> Option<u64> {
    schedstat.split_ascii_whitespace().nth(1)?.parse().ok()
}

/// Parses the number after `label` at the start of a line.
fn field(text: &str, label: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(label))?;
    line.split_ascii_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_brackets_does_not_shift_the_fields() {
        let stat = "7 (a) b) S 1 1 1 0 -1 4194304 10 0 0 0 123 45 0 0 20 0 1 0 1 1 1";
        assert_eq!(cpu_ticks(stat), Some((123, 45)));
    }

    #[test]
    fn labels_match_whole_lines_only() {
        let io = "rchar: 1\nwrite_bytes: 42\ncancelled_write_bytes: 7\n";
        assert_eq!(field(io, "write_bytes:"), Some(42));
        assert_eq!(field(io, "nothing:"), None);
    }

    #[test]
    fn busy_loop_cpu_time_is_counted() {
        let before = Usage::of(std::process::id()).unwrap();
        let mut sum = 0u64;
        // Until 0.3 CPU seconds are used by this process, however long that takes.
        loop {
            for step in 0..1_000_000u64 {
                sum = std::hint::black_box(sum.wrapping_add(step * step));
            }
            let used = Usage::of(std::process::id()).unwrap().since(&before);
            if used.cpu_seconds() >= 0.3 {
                assert!(used.user_seconds > 0.0, "{used:?} {sum}");
                break;
            }
        }
    }
}
