//! Reads the kernel's accounting of the calling thread, for the flight recorder.
#![expect(unsafe_code, reason = "std has no wrappers for the thread's CPU clock and getrusage")]

use std::fs::File;
use std::mem::MaybeUninit;
use std::os::unix::fs::FileExt;

use super::resource_limits;
use crate::recorder::{Sources, Usage};

/// The counters of the thread that opened the sampler. One sample costs about 2 µs.
pub(crate) struct UsageSampler {
    schedstat: Option<File>,
    /// `cpu.stat` of the cgroup that limits the process's CPU, or `None` if there is no limit.
    cpu_stat: Option<std::io::Result<File>>,
    last: Usage,
}

impl UsageSampler {
    pub(crate) fn open() -> Self {
        let mut sampler = Self {
            schedstat: File::open("/proc/thread-self/schedstat").ok(),
            cpu_stat: resource_limits::cpu_limited_group()
                .map(|group| File::open(group.join("cpu.stat"))),
            last: Usage::default(),
        };
        sampler.since_last();
        sampler
    }

    pub(crate) fn sources(&self) -> Sources {
        Sources {
            event_loop: true,
            run_delay: self.run_delay().is_some(),
            throttling: self.cpu_stat.is_none() || self.throttled().is_some(),
            receive_time: super::net::supports_receive_time(),
        }
    }

    /// The usage since the previous call. A counter that cannot be read stays 0.
    pub(super) fn since_last(&mut self) -> Usage {
        // Reading the CPU clock makes the kernel charge the thread, and often throttle or preempt
        // it. That wait belongs to the next sample, so the counters of waits are read first.
        let throttled = self.throttled().unwrap_or(self.last.throttled);
        let run_delay = self.run_delay().unwrap_or(self.last.run_delay);
        let (mut time, mut usage) =
            (MaybeUninit::<libc::timespec>::zeroed(), MaybeUninit::<libc::rusage>::zeroed());
        // SAFETY: each call writes at most its structure, and all-zero structures are valid.
        let (time, usage) = unsafe {
            libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, time.as_mut_ptr());
            libc::getrusage(libc::RUSAGE_THREAD, usage.as_mut_ptr());
            (time.assume_init(), usage.assume_init())
        };
        let now = Usage {
            cpu: time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64,
            system: usage.ru_stime.tv_sec as u64 * 1_000_000_000
                + usage.ru_stime.tv_usec as u64 * 1_000,
            run_delay,
            throttled,
            minor_faults: usage.ru_minflt as u64,
            major_faults: usage.ru_majflt as u64,
        };
        let last = std::mem::replace(&mut self.last, now);
        Usage {
            cpu: now.cpu.saturating_sub(last.cpu),
            system: now.system.saturating_sub(last.system),
            run_delay: now.run_delay.saturating_sub(last.run_delay),
            throttled: now.throttled.saturating_sub(last.throttled),
            minor_faults: now.minor_faults.saturating_sub(last.minor_faults),
            major_faults: now.major_faults.saturating_sub(last.major_faults),
        }
    }

    fn run_delay(&self) -> Option<u64> {
        read(self.schedstat.as_ref()?, parse_run_delay)
    }

    fn throttled(&self) -> Option<u64> {
        read(self.cpu_stat.as_ref()?.as_ref().ok()?, parse_throttled)
    }
}

fn read(file: &File, parse: fn(&str) -> Option<u64>) -> Option<u64> {
    let mut buffer = [0; 512];
    let count = file.read_at(&mut buffer, 0).ok()?;
    parse(str::from_utf8(&buffer[..count]).ok()?)
}

/// The fields are the CPU time, the run-queue delay and the number of time slices. A kernel that
/// does not collect them writes zeros.
fn parse_run_delay(schedstat: &str) -> Option<u64> {
    let mut fields = schedstat.split_ascii_whitespace().skip(1);
    let (delay, slices) = (fields.next()?, fields.next()?);
    delay.parse().ok().filter(|_| slices != "0")
}

/// The throttled time in nanoseconds. cgroups v1 and v2 use different keys and units.
fn parse_throttled(cpu_stat: &str) -> Option<u64> {
    cpu_stat.lines().find_map(|line| match line.split_once(' ')? {
        ("throttled_usec", micros) => micros.parse::<u64>().ok()?.checked_mul(1000),
        ("throttled_time", nanos) => nanos.parse().ok(),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_schedstat_and_both_versions_of_cpu_stat() {
        assert_eq!(parse_run_delay("4022 1500 7\n"), Some(1500));
        assert_eq!(parse_run_delay("0 0 0\n"), None);
        assert_eq!(parse_throttled("usage_usec 9\nnr_throttled 2\nthrottled_usec 7\n"), Some(7000));
        assert_eq!(parse_throttled("nr_periods 3\nnr_throttled 2\nthrottled_time 7\n"), Some(7));
        assert_eq!(parse_throttled("usage_usec 9\n"), None);
    }
}
