use super::*;

const MEMINFO: &str = "MemTotal:       8000000 kB\nMemFree:        1000000 kB\n";
/// Podman with runc on a cgroup v1 host, where the v2 hierarchy exists but has no controllers.
const OWN_V1: &str =
    "9:name=systemd:/pods/a\n4:memory:/pods/a\n1:cpu,cpuacct:/pods/a\n0::/pods/a\n";
const MOUNTS_V1: &str = "\
79 53 0:42 / / ro,relatime - overlay overlay rw,lowerdir=/l,upperdir=/u\n\
93 92 0:30 /pods/a /sys/fs/cgroup/cpu ro,nosuid master:3 - cgroup cgroup rw,cpu,cpuacct\n\
96 92 0:33 /pods/a /sys/fs/cgroup/memory ro,nosuid - cgroup cgroup rw,memory\n";
/// A systemd service, as seen from the host.
const OWN_V2: &str = "0::/system.slice/corelog.service\n";
const MOUNTS_V2: &str =
    "35 24 0:30 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";

fn allowance(cpus: usize, texts: &[(&str, &str)]) -> ResourceLimits {
    ResourceLimits::read(cpus, |path| {
        let found = texts.iter().find(|(name, _)| Path::new(name) == path);
        found.map(|(_, text)| (*text).to_owned())
    })
}

#[test]
fn container_limits_are_detected() {
    let v1 = [
        ("/proc/meminfo", MEMINFO),
        ("/proc/self/cgroup", OWN_V1),
        ("/proc/self/mountinfo", MOUNTS_V1),
        ("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", "150000\n"),
        ("/sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n"),
        ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "536870912\n"),
    ];
    // With its own cgroup namespace, a container sees its cgroup as the root.
    let v2 = [
        ("/proc/meminfo", MEMINFO),
        ("/proc/self/cgroup", "0::/\n"),
        ("/proc/self/mountinfo", MOUNTS_V2),
        ("/sys/fs/cgroup/cpu.max", "150000 100000\n"),
        ("/sys/fs/cgroup/memory.max", "536870912\n"),
    ];
    for texts in [&v1[..], &v2[..]] {
        let allowance = allowance(64, texts);
        assert_eq!((allowance.cpu_quota, allowance.memory_bytes), (Some(1500), 512 << 20));
        assert_eq!((allowance.whole_cpus(), allowance.cpu_fraction()), (1, 500));
        assert!(allowance.is_cpu_limited() && allowance.is_memory_limited);
    }
}

#[test]
fn smallest_ancestor_limit_applies() {
    let allowance = allowance(
        8,
        &[
            ("/proc/meminfo", MEMINFO),
            ("/proc/self/cgroup", OWN_V2),
            ("/proc/self/mountinfo", MOUNTS_V2),
            ("/sys/fs/cgroup/system.slice/corelog.service/cpu.max", "max 100000\n"),
            ("/sys/fs/cgroup/system.slice/cpu.max", "300000 100000\n"),
            ("/sys/fs/cgroup/system.slice/corelog.service/memory.max", "4294967296\n"),
            ("/sys/fs/cgroup/system.slice/memory.max", "2147483648\n"),
        ],
    );
    assert_eq!((allowance.whole_cpus(), allowance.cpu_fraction()), (3, 0));
    assert_eq!(allowance.memory_bytes, 2 << 30);
}

#[test]
fn host_resources_are_used_without_limits() {
    let none = [
        ("/proc/meminfo", MEMINFO),
        ("/proc/self/cgroup", OWN_V1),
        ("/proc/self/mountinfo", MOUNTS_V1),
        ("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", "-1\n"),
        ("/sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n"),
        ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
    ];
    // The same applies if the kernel has no cgroups or the files cannot be parsed.
    let odd = [
        ("/proc/meminfo", MEMINFO),
        ("/proc/self/cgroup", "?\n0:\n::::"),
        ("/proc/self/mountinfo", " - - \n"),
    ];
    for texts in [&none[..], &none[..1], &odd[..]] {
        let allowance = allowance(6, texts);
        assert_eq!((allowance.whole_cpus(), allowance.cpu_fraction()), (6, 0));
        assert!(!allowance.is_cpu_limited() && !allowance.is_memory_limited);
        assert_eq!(allowance.memory_bytes, 8_000_000 << 10);
    }
    assert_eq!(allowance(0, &[]).whole_cpus(), 1);
}

#[test]
fn quota_above_cpu_count_is_not_a_limit() {
    let quota = |text| {
        allowance(
            2,
            &[
                ("/proc/self/cgroup", "0::/\n"),
                ("/proc/self/mountinfo", MOUNTS_V2),
                ("/sys/fs/cgroup/cpu.max", text),
            ],
        )
    };
    // cpu.max │ whole CPUs │ remaining millicores │ throttled
    let cases = [
        ("250000 100000", 2, 0, false),
        ("200000 100000", 2, 0, false),
        ("199000 100000", 1, 990, true),
        ("50000 100000", 1, 500, true),
        ("100000 0", 2, 0, false),
    ];
    for (text, whole, fraction, throttled) in cases {
        let it = quota(text);
        let seen = (it.whole_cpus(), it.cpu_fraction(), it.is_cpu_limited());
        assert_eq!(seen, (whole, fraction, throttled), "{text}");
    }
}
