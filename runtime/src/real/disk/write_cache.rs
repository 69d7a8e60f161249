//! Finds the volatile write cache of the device that holds a file.
//!
//! Reads `queue/write_cache` and `queue/fua` from sysfs. Both are described in the kernel's
//! `Documentation/ABI/stable/sysfs-block`.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use crate::disk::flushes::FlushTracker;

/// The volatile write cache of one device.
#[derive(Debug)]
pub(super) struct WriteCache {
    /// The device's directory in sysfs, which identifies it.
    device: PathBuf,
    /// Whether the device supports Force Unit Access. A synchronous overwrite then goes to stable
    /// storage without a flush.
    pub(super) has_fua: bool,
    pub(super) flushes: FlushTracker,
}

/// The cache of each file system that this process has used, by device number.
static CACHES: Mutex<BTreeMap<u64, Option<Arc<WriteCache>>>> = Mutex::new(BTreeMap::new());

impl WriteCache {
    /// The cache that writes to `file` go through; `None` if the kernel reports that there is none.
    /// A file system without an entry in sysfs, such as Btrfs, is assumed to have one. May block.
    pub(super) fn of(file: &fs::File) -> io::Result<Option<Arc<Self>>> {
        let number = file.metadata()?.dev();
        let mut caches = CACHES.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cache) = caches.get(&number) {
            return Ok(cache.clone());
        }
        let entry = format!("/sys/dev/block/{}:{}", libc::major(number), libc::minor(number));
        let cache = Self::read(Path::new(&entry)).map(|found| {
            // The partitions of a disk share its cache.
            let known = caches.values().flatten().find(|it| it.device == found.device);
            known.cloned().unwrap_or_else(|| Arc::new(found))
        });
        caches.insert(number, cache.clone());
        Ok(cache)
    }

    fn read(entry: &Path) -> Option<Self> {
        let device = whole_device(entry);
        let is_volatile = !attribute_is(&device, "queue/write_cache", "write through");
        let flushes = FlushTracker::default();
        is_volatile.then(|| Self { has_fua: has_fua(&device), device, flushes })
    }
}

/// The sysfs directory of the disk that `entry`, a disk or a partition, belongs to.
fn whole_device(entry: &Path) -> PathBuf {
    let device = if entry.join("partition").exists() { entry.join("..") } else { entry.to_owned() };
    fs::canonicalize(&device).unwrap_or(device)
}

/// LVM and software RAID report FUA even if the kernel emulates it with a flush of an underlying
/// disk, so those disks are checked too.
fn has_fua(device: &Path) -> bool {
    let mut underlying = fs::read_dir(device.join("slaves")).into_iter().flatten().flatten();
    attribute_is(device, "queue/fua", "1")
        && underlying.all(|disk| WriteCache::read(&disk.path()).is_none_or(|it| it.has_fua))
}

fn attribute_is(device: &Path, name: &str, value: &str) -> bool {
    fs::read_to_string(device.join(name)).is_ok_and(|text| text.trim() == value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(miri, ignore = "uses the file system")]
    fn cache_and_fua_are_read_through_partitions_and_volumes() {
        let root = tempfile::tempdir().unwrap();
        let device = |name: &str, cache: &str, fua: &str, underlying: &[&str]| {
            let dir = root.path().join(name);
            for child in ["queue", "slaves", "p1"] {
                fs::create_dir_all(dir.join(child)).unwrap();
            }
            fs::write(dir.join("queue/write_cache"), format!("{cache}\n")).unwrap();
            fs::write(dir.join("queue/fua"), format!("{fua}\n")).unwrap();
            fs::write(dir.join("p1/partition"), "1\n").unwrap();
            for disk in underlying {
                let partition = root.path().join(disk).join("p1");
                std::os::unix::fs::symlink(partition, dir.join("slaves").join(disk)).unwrap();
            }
        };
        device("protected", "write through", "0", &[]);
        device("nvme", "write back", "1", &[]);
        device("sata", "write back", "0", &[]);
        device("md0", "write back", "1", &["nvme", "protected"]);
        device("md1", "write back", "1", &["nvme", "sata"]);
        let read = |name: &str| WriteCache::read(&root.path().join(name));
        for (name, expected) in [
            ("protected/p1", None),
            ("nvme/p1", Some(true)),
            ("sata", Some(false)),
            ("md0", Some(true)),
            ("md1", Some(false)),
            ("unknown", Some(false)),
        ] {
            assert_eq!(read(name).map(|it| it.has_fua), expected, "{name}");
        }
        assert_eq!(read("sata/p1").unwrap().device, read("sata").unwrap().device);
    }
}
