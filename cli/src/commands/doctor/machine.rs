//! Checks of the kernel, CPUs, memory, file limit and clock source.

use std::fs;
use std::io;

use runtime::{IoBackend, ResourceLimits, ShardsConfig};

use super::Finding;
use crate::support::serve::resources;
use crate::support::size::human_bytes;

/// The first kernel version in which io_uring can avoid interrupting the shard threads.
const KERNEL_GOOD: (u32, u32) = (6, 1);
/// Minimum memory in bytes for caches and request buffers.
const MEMORY_MIN: u64 = 256 << 20;
/// The number of file descriptors that a broker uses if the limit allows.
const FILES_WANTED: u64 = 65_536;
/// Clock sources that are cheap to read, usually without a system call.
const CLOCKS_GOOD: [&str; 6] = [
    "tsc",
    "kvm-clock",
    "arch_sys_counter",
    "hyperv_clocksource_tsc_page",
    "xen",
    "riscv_clocksource",
];

/// Runs all checks except those of the disk.
pub(super) fn check() -> Vec<Finding> {
    let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let allowance = ResourceLimits::of_this_process();
    let clock = text("/sys/devices/system/clocksource/clocksource0/current_clocksource");
    let by_io_uring = ShardsConfig { io: Some(IoBackend::Uring), ..ShardsConfig::default() };
    vec![
        kernel(text("/proc/sys/kernel/osrelease").trim()),
        io_uring(runtime::block_on_with(&by_io_uring, async |_world| ())),
        cpus(&allowance),
        memory(&allowance),
        open_files(&text("/proc/self/limits")),
        clock_source(clock.trim()),
    ]
}

fn kernel(release: &str) -> Finding {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse::<u32>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(major)), Some(Ok(minor))) if (major, minor) < KERNEL_GOOD => {
            Finding::slow("kernel", release, "Linux 6.1 or newer is faster")
        }
        _ => Finding::ok("kernel", release),
    }
}

/// Reports the result of starting a runtime with io_uring. The error explains why it is
/// unavailable.
fn io_uring(tried: io::Result<()>) -> Finding {
    match tried {
        Ok(()) => Finding::ok("io_uring", "allowed"),
        Err(error) => Finding::slow(
            "io_uring",
            "unavailable; epoll is used, which needs more CPU",
            error.to_string(),
        ),
    }
}

fn cpus(allowance: &ResourceLimits) -> Finding {
    let found = format!("{} of {} for shards", allowance.whole_cpus(), allowance.cpus);
    match resources::advice(allowance) {
        Some(advice) => Finding::slow("cpu", found, advice),
        None => Finding::ok("cpu", found),
    }
}

fn memory(allowance: &ResourceLimits) -> Finding {
    let source = if allowance.is_memory_limited { "cgroup limit" } else { "physical memory" };
    let found = format!("{}, {source}", human_bytes(allowance.memory_bytes));
    if allowance.memory_bytes < MEMORY_MIN {
        return Finding::slow("memory", found, "provide 256 MiB or more");
    }
    Finding::ok("memory", found)
}

/// Checks the open file limit. `limits` is the content of `/proc/self/limits`.
fn open_files(limits: &str) -> Finding {
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let most = line.and_then(|line| line.split_whitespace().nth(1)).unwrap_or("unlimited");
    let found = format!("{most} at most");
    match most.parse::<u64>() {
        Ok(most) if most < FILES_WANTED => Finding::slow(
            "open files",
            found,
            format!(
                "{FILES_WANTED} for many partitions and connections: LimitNOFILE= in systemd, --ulimit nofile="
            ),
        ),
        _ => Finding::ok("open files", found),
    }
}

fn clock_source(name: &str) -> Finding {
    if name.is_empty() || CLOCKS_GOOD.contains(&name) {
        return Finding::ok("clock", if name.is_empty() { "unknown" } else { name });
    }
    Finding::slow(
        "clock",
        name,
        "every clock read is a system call; use tsc if the machine has a stable TSC",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::doctor::State;

    #[test]
    fn suboptimal_machine_settings_are_reported_as_slow() {
        for (release, state) in [
            ("5.15.0-91-generic", State::Slow),
            ("6.1.0", State::Ok),
            ("7.0", State::Ok),
            ("odd", State::Ok),
        ] {
            assert_eq!(kernel(release).state, state, "{release}");
        }
        assert_eq!(clock_source("tsc").state, State::Ok);
        assert_eq!(clock_source("hpet").state, State::Slow);
        let forbidden = io_uring(Err(io::Error::other("a profile forbids it")));
        assert_eq!((forbidden.state, &*forbidden.advice), (State::Slow, "a profile forbids it"));
        assert_eq!(io_uring(Ok(())).state, State::Ok);
        let limits = |most| {
            format!(
                "Max open files            1024                 {most}               files     \n"
            )
        };
        assert_eq!(open_files(&limits("4096")).state, State::Slow);
        assert_eq!(open_files(&limits("1048576")).state, State::Ok);
        assert_eq!(open_files("").state, State::Ok);
        let memory_bytes = 128 << 20;
        let small =
            ResourceLimits { cpus: 4, cpu_quota: Some(500), memory_bytes, is_memory_limited: true };
        assert_eq!((memory(&small).state, cpus(&small).state), (State::Slow, State::Slow));
    }
}
