//! Checks of the data directory: file system, block device and durable write latency.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use runtime::{BLOCK_BYTES, OpenOptions};

use super::Finding;
use crate::support::size::human_bytes;

/// The file systems covered by the power-loss tests, or considered equally safe.
const SUPPORTED_FILE_SYSTEMS: [&str; 2] = ["ext4", "xfs"];
/// Free bytes needed to create the initial journals.
const FREE_MIN: u64 = 1 << 30;
/// Number of sequential writes to time.
const WRITES: usize = 200;
/// Size of the test file, which is pre-written like a journal file.
const TEST_FILE_BYTES: u64 = 8 << 20;
/// Highest acceptable median write latency. Local and network-attached SSDs stay below it.
const WRITE_LATENCY_MAX: Duration = Duration::from_millis(5);

/// One parsed line of `/proc/self/mountinfo`.
#[derive(Debug, PartialEq, Eq)]
struct Mount<'a> {
    /// Major and minor number, as in /sys/dev/block.
    device: &'a str,
    mount_point: &'a str,
    fs_type: &'a str,
}

/// Checks the disk that holds `dir`, which need not exist yet.
pub(super) fn check(dir: &Path) -> Vec<Finding> {
    let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let directory = match existing(dir) {
        Ok(directory) => directory,
        Err(error) => {
            return vec![Finding::missing("directory", format!("{}: {error}", dir.display()), "")];
        }
    };
    let mounts = text("/proc/self/mountinfo");
    let Some(mount) = mount_of(&mounts, &directory) else {
        return vec![check_write_latency(&directory)];
    };
    let mut found = vec![file_system(&mount)];
    // For a disk partition, the queue attributes are in the parent device's directory.
    let queue = |name: &str| {
        let own = format!("/sys/dev/block/{}", mount.device);
        let read = |path| fs::read_to_string(path).ok();
        read(format!("{own}/queue/{name}")).or_else(|| read(format!("{own}/../queue/{name}")))
    };
    found.extend(device(|name| queue(name).map(|text| text.trim().to_owned())));
    found.push(check_write_latency(&directory));
    found
}

/// Returns the canonical path of `dir`, or of its closest existing ancestor.
fn existing(dir: &Path) -> io::Result<PathBuf> {
    let whole = std::path::absolute(dir)?;
    let there = whole.ancestors().find(|it| it.is_dir()).unwrap_or(Path::new("/"));
    there.canonicalize()
}

/// Returns the mount that holds `directory`: the longest matching mount point, and the last one if
/// there are several.
fn mount_of<'a>(mounts: &'a str, directory: &Path) -> Option<Mount<'a>> {
    let all = mounts.lines().filter_map(|line| {
        let (before, after) = line.split_once(" - ")?;
        let mut before = before.split(' ').skip(2);
        let (device, mount_point) = (before.next()?, before.nth(1)?);
        Some(Mount { device, mount_point, fs_type: after.split(' ').next()? })
    });
    all.filter(|mount| directory.starts_with(mount.mount_point))
        .max_by_key(|mount| mount.mount_point.len())
}

fn file_system(mount: &Mount<'_>) -> Finding {
    let found = format!("{} at {}", mount.fs_type, mount.mount_point);
    let name = "file system";
    match mount.fs_type {
        "tmpfs" | "ramfs" => Finding::missing(
            name,
            found,
            "this file system is in memory: use a directory on a disk",
        ),
        "overlay" => Finding::slow(
            name,
            found,
            "a container's writable layer is deleted with the container and may lose synced data: mount a volume",
        ),
        kind if SUPPORTED_FILE_SYSTEMS.contains(&kind) => Finding::ok(name, found),
        _ => Finding::slow(name, found, "only ext4 and xfs are tested"),
    }
}

/// Checks the block device, using `queue` to read its queue attributes from sysfs.
fn device(queue: impl Fn(&str) -> Option<String>) -> Option<Finding> {
    let name = "device";
    let block: usize = queue("logical_block_size")?.parse().ok()?;
    let is_cached = queue("write_cache").is_some_and(|it| it == "write back");
    let has_fua = queue("fua").is_some_and(|it| it == "1");
    let found = format!(
        "blocks of {block} bytes, {}",
        if is_cached { "volatile write cache" } else { "no volatile write cache" }
    );
    Some(if block > BLOCK_BYTES {
        Finding::missing(
            name,
            found,
            format!("use a device with blocks of at most {BLOCK_BYTES} bytes"),
        )
    } else if is_cached && !has_fua {
        Finding::slow(
            name,
            found + ", no FUA",
            "use a disk with power-loss protection: every group commit flushes the whole cache",
        )
    } else {
        Finding::ok(name, found)
    })
}

/// Measures durable write latency with the journal's write pattern.
fn check_write_latency(directory: &Path) -> Finding {
    let name = "durable write";
    match runtime::block_on(|world| timed_writes(world, directory.join(".corelog-doctor"))) {
        Ok(Ok((free, _))) if free < FREE_MIN => Finding::slow(
            name,
            format!("{} free", human_bytes(free)),
            "free up disk space: the journal starts at 32 MiB per shard",
        ),
        Ok(Ok((_, times))) => {
            let at =
                |share: usize| times.get(times.len() * share / 100).copied().unwrap_or_default();
            let found = format!("median {:.2?}, 99th percentile {:.2?}", at(50), at(99));
            if at(50) > WRITE_LATENCY_MAX {
                return Finding::slow(
                    name,
                    found,
                    "a disk with power-loss protection is many times faster",
                );
            }
            Finding::ok(name, found)
        }
        Ok(Err(error)) => Finding::missing(
            name,
            format!("{}: {error}", directory.display()),
            "the directory must be writable by this user and support direct I/O",
        ),
        // A separate finding reports why the runtime could not start.
        Err(_unfit) => Finding::missing(name, "not tried", ""),
    }
}

/// Returns the free space in bytes and the write latencies in ascending order.
async fn timed_writes(world: runtime::World, path: PathBuf) -> io::Result<(u64, Vec<Duration>)> {
    let disk = world.disk();
    let free = disk.free_bytes(path.parent().unwrap_or(Path::new("/"))).await?;
    if free < FREE_MIN {
        return Ok((free, Vec::new()));
    }
    let options = OpenOptions { create: true, write: true, synchronous: true };
    let file = disk.open(&path, options).await?;
    let written = async {
        file.allocate(TEST_FILE_BYTES).await?;
        file.zero(0..TEST_FILE_BYTES).await?;
        file.sync().await?;
        let chunk = world.chunk(BLOCK_BYTES);
        chunk.push(&[1; BLOCK_BYTES]).map_err(io::Error::other)?;
        let mut times = Vec::with_capacity(WRITES);
        for at in 0..WRITES {
            let began = world.now();
            file.write_durable(vec![(chunk.clone(), 0..BLOCK_BYTES)], (at * BLOCK_BYTES) as u64)
                .await?;
            times.push(world.now().since(began));
        }
        times.sort_unstable();
        Ok((free, times))
    };
    let outcome = written.await;
    file.close().await?;
    disk.remove_file(&path).await?;
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::doctor::State;

    const MOUNTS: &str = "\
79 53 0:42 / / ro,relatime - overlay overlay rw\n\
83 79 0:46 / /run rw,nosuid - tmpfs tmpfs rw\n\
90 79 254:0 /volumes/a /var/lib/corelog rw,relatime shared:1 master:2 - ext4 /dev/vda rw\n\
odd line\n";

    #[test]
    fn file_system_check_uses_mount_of_directory() {
        // directory │ device │ state
        let cases = [
            ("/var/lib/corelog/journal", "254:0", State::Ok),
            ("/var/lib/corelog-2", "0:42", State::Slow),
            ("/run/corelog", "0:46", State::Missing),
        ];
        for (directory, device, state) in cases {
            let mount = mount_of(MOUNTS, Path::new(directory)).unwrap();
            assert_eq!((mount.device, file_system(&mount).state), (device, state), "{directory}");
        }
    }

    #[test]
    fn device_check_considers_block_size_cache_and_fua() {
        // logical_block_size, write_cache, fua │ state
        let cases = [
            (["512", "write through", "0"], State::Ok),
            (["512", "write back", "1"], State::Ok),
            (["4096", "write back", "0"], State::Slow),
            (["16384", "write through", "0"], State::Missing),
        ];
        for (values, state) in cases {
            let names = ["logical_block_size", "write_cache", "fua"];
            let queue = |name: &str| {
                names.iter().position(|it| *it == name).map(|at| values[at].to_owned())
            };
            assert_eq!(device(queue).unwrap().state, state, "{values:?}");
        }
        assert_eq!(device(|_| None), None);
    }

    #[test]
    fn write_latency_check_removes_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let finding = check_write_latency(dir.path());
        assert!(finding.found.contains("99th percentile"), "{finding:?}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
