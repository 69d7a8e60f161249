//! A disk that can lose power: a file system on a block device with a volatile write cache.
//!
//! Writes stay in the cache until they are flushed or written through. On a power cut, each
//! unflushed sector keeps either its old contents or one of its cached versions, chosen by the
//! seed. The device then fails all requests, and the image can be mounted again. The device is
//! served over NBD, exposed as a file by `nbdfuse`, attached as a loop device and formatted with
//! ext4, so only flushes that the kernel really issues take effect.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use crate::nbd;
use crate::paths;
use crate::seeded::SeededRng;

/// The unit of atomic writes, in bytes.
const SECTOR: usize = 512;

/// The simulated disk: stable storage, volatile write cache and operation counters.
#[derive(Debug)]
pub struct Medium {
    stable: File,
    size: u64,
    /// Every version of each unflushed sector, oldest first.
    volatile: BTreeMap<u64, Vec<[u8; SECTOR]>>,
    dead: bool,
    fail_flush: bool,
    flushes: u64,
    writes: u64,
}

/// Statistics of one power cut.
#[derive(Debug, Clone, Copy)]
pub struct Cut {
    /// Number of unflushed sectors; `kept` counts those of which some version survived.
    pub unflushed: usize,
    pub kept: usize,
    pub flushes: u64,
    pub writes: u64,
}

impl Medium {
    fn open(image: &Path) -> io::Result<Self> {
        let stable = File::options().read(true).write(true).open(image)?;
        let size = stable.metadata()?.len();
        let volatile = BTreeMap::new();
        Ok(Self { stable, size, volatile, dead: false, fail_flush: false, flushes: 0, writes: 0 })
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn read(&self, offset: u64, data: &mut [u8]) -> io::Result<()> {
        self.alive()?;
        self.stable.read_exact_at(data, offset)?;
        let (sectors, _) = data.as_chunks_mut::<SECTOR>();
        for (number, sector) in (offset / SECTOR as u64..).zip(sectors) {
            if let Some(version) = self.volatile.get(&number).and_then(|versions| versions.last()) {
                *sector = *version;
            }
        }
        Ok(())
    }

    pub(crate) fn write(&mut self, offset: u64, data: &[u8], forced: bool) -> io::Result<()> {
        self.alive()?;
        self.writes += 1;
        let (sectors, rest) = data.as_chunks::<SECTOR>();
        if !rest.is_empty() || !offset.is_multiple_of(SECTOR as u64) {
            return Err(io::Error::other("not whole sectors"));
        }
        let numbered = (offset / SECTOR as u64..).zip(sectors);
        if forced {
            self.stable.write_all_at(data, offset)?;
            for (number, _) in numbered {
                self.volatile.remove(&number);
            }
        } else {
            for (number, sector) in numbered {
                self.volatile.entry(number).or_default().push(*sector);
            }
        }
        Ok(())
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.alive()?;
        self.flushes += 1;
        if std::mem::take(&mut self.fail_flush) {
            // A disk that fails a flush may drop its cache, and reports the failure only once.
            self.volatile.clear();
            return Err(io::Error::other("the flush failed"));
        }
        for (number, versions) in std::mem::take(&mut self.volatile) {
            if let Some(version) = versions.last() {
                self.stable.write_all_at(version, number * SECTOR as u64)?;
            }
        }
        Ok(())
    }

    fn alive(&self) -> io::Result<()> {
        if self.dead { Err(io::Error::other("no power")) } else { Ok(()) }
    }

    fn cut(&mut self, seeded: &mut SeededRng) -> io::Result<Cut> {
        self.dead = true;
        let keep = [0, 20, 50, 80, 100][usize::try_from(seeded.below(5)).unwrap_or(0)];
        let unflushed = self.volatile.len();
        let mut kept = 0;
        for (number, versions) in std::mem::take(&mut self.volatile) {
            if !seeded.chance(keep) {
                continue;
            }
            let choice = seeded.below(versions.len() as u64);
            let version = &versions[usize::try_from(choice).unwrap_or(0)];
            self.stable.write_all_at(version, number * SECTOR as u64)?;
            kept += 1;
        }
        Ok(Cut { unflushed, kept, flushes: self.flushes, writes: self.writes })
    }
}

/// A file system mounted on a [`Medium`]. Dropping it unmounts and detaches the device.
#[derive(Debug)]
pub struct Device {
    medium: Arc<Mutex<Medium>>,
    fuse: Child,
    node: PathBuf,
    looped: String,
    /// The mount point.
    pub mount: PathBuf,
}

impl Device {
    /// Returns the reason if this machine cannot create such devices.
    pub fn missing() -> Option<String> {
        let absent: Vec<&str> = ["nbdfuse", "losetup", "mkfs.ext4", "mount", "fusermount3"]
            .into_iter()
            .filter(|name| tool(name).is_none())
            .collect();
        if !absent.is_empty() {
            return Some(format!("no {}; see ci/tools", absent.join(", no ")));
        }
        if !Path::new("/dev/fuse").exists() || !Path::new("/dev/loop-control").exists() {
            return Some("no FUSE or no loop devices in this kernel or container".into());
        }
        let root = Command::new("id").arg("-u").output().is_ok_and(|id| id.stdout == b"0\n");
        if root { None } else { Some("mounting needs root".into()) }
    }

    /// Creates an image file of `megabytes` MiB with an empty ext4 file system.
    ///
    /// # Errors
    /// Fails if the image cannot be created or formatted.
    pub fn format(image: &Path, megabytes: u64) -> io::Result<()> {
        File::create(image)?.set_len(megabytes << 20)?;
        run("mkfs.ext4", |command| command.args(["-q", "-F", "-E", "nodiscard"]).arg(image))
    }

    /// Mounts an image. The NBD socket and the mount points are created in `dir`.
    ///
    /// # Errors
    /// Fails if the NBD server, the FUSE file, the loop device or the mount cannot be set up.
    pub fn mount(image: &Path, dir: &Path) -> io::Result<Self> {
        let medium = Arc::new(Mutex::new(Medium::open(image)?));
        let (socket, node, mount) = (dir.join("nbd"), dir.join("node"), dir.join("disk"));
        if socket.exists() {
            fs::remove_file(&socket)?;
        }
        fs::create_dir_all(&node)?;
        fs::create_dir_all(&mount)?;
        nbd::serve(&socket, &medium)?;
        let file = node.join("device");
        let fuse = Command::new("nbdfuse")
            .arg(&file)
            .arg("--unix")
            .arg(&socket)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let mut device = Self { medium, fuse, node, looped: String::new(), mount };
        device.await_file(&file)?;
        let made =
            command("losetup")?.args(["--show", "-f", "--direct-io=on"]).arg(&file).output()?;
        device.looped = String::from_utf8_lossy(&made.stdout).trim().to_owned();
        if !made.status.success() || device.looped.is_empty() {
            return Err(io::Error::other(String::from_utf8_lossy(&made.stderr).into_owned()));
        }
        let (looped, mount) = (device.looped.clone(), device.mount.clone());
        run("mount", |command| command.args(["-t", "ext4", &looped]).arg(&mount))?;
        Ok(device)
    }

    fn await_file(&mut self, file: &Path) -> io::Result<()> {
        let deadline = Instant::now() + Duration::from_secs(10);
        while !file.exists() {
            if Instant::now() > deadline || !matches!(self.fuse.try_wait(), Ok(None)) {
                return Err(io::Error::other("nbdfuse did not serve the device"));
            }
            thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    fn medium(&self) -> io::Result<MutexGuard<'_, Medium>> {
        self.medium.lock().map_err(|_poisoned| io::Error::other("the medium's lock is poisoned"))
    }

    /// Cuts the power, so that every later request fails. The image holds the data that survived.
    ///
    /// # Errors
    /// Fails if the image cannot be written.
    pub fn cut(&self, seeded: &mut SeededRng) -> io::Result<Cut> {
        self.medium()?.cut(seeded)
    }

    /// Postpones ext4's periodic journal commit by an hour, so that every flush comes from a system
    /// call. No process is notified when one of the kernel's own flushes fails.
    ///
    /// # Errors
    /// Fails if the file system cannot be remounted.
    pub fn postpone_commits(&self) -> io::Result<()> {
        run("mount", |command| command.args(["-o", "remount,commit=3600"]).arg(&self.mount))
    }

    /// Makes the next flush fail and drop all unflushed data. Later flushes succeed.
    ///
    /// # Errors
    /// Fails if the medium's lock is poisoned.
    pub fn fail_next_flush(&self) -> io::Result<()> {
        self.medium()?.fail_flush = true;
        Ok(())
    }

    /// Returns whether the flush armed by [`Device::fail_next_flush`] has happened.
    ///
    /// # Errors
    /// Fails if the medium's lock is poisoned.
    pub fn flush_has_failed(&self) -> io::Result<bool> {
        Ok(!self.medium()?.fail_flush)
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        // Unmounting fails while the file system is in use; fall back to a lazy unmount.
        let mount = &self.mount;
        if run("umount", |command| command.arg(mount)).is_err() {
            let _lazily = run("umount", |command| command.arg("-l").arg(mount));
        }
        if !self.looped.is_empty() {
            let looped = self.looped.clone();
            let _detached = run("losetup", |command| command.args(["-d", &looped]));
        }
        let node = self.node.clone();
        if run("fusermount3", |command| command.arg("-u").arg(&node)).is_err() {
            let _lazily = run("fusermount3", |command| command.arg("-uz").arg(&node));
        }
        let _killed = self.fuse.kill();
        let _ended = self.fuse.wait();
    }
}

/// Finds a tool in `PATH`, `/usr/sbin` or `/sbin`.
fn tool(name: &str) -> Option<PathBuf> {
    let places = ["/usr/sbin", "/sbin"].map(|place| Path::new(place).join(name));
    paths::program(name).or_else(|| places.into_iter().find(|file| file.is_file()))
}

fn command(name: &str) -> io::Result<Command> {
    tool(name).map(Command::new).ok_or_else(|| io::Error::other(format!("no {name}")))
}

/// Runs a system tool. Its stderr is reported only if it fails.
pub(crate) fn run(
    name: &str,
    arguments: impl FnOnce(&mut Command) -> &mut Command,
) -> io::Result<()> {
    let mut command = command(name)?;
    let output = arguments(&mut command).stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(io::Error::other(format!("{name}: {}", text.trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn medium() -> (PathBuf, Medium) {
        let dir = paths::scratch(&format!("medium-{:?}", thread::current().id())).unwrap();
        let image = dir.join("image");
        File::create(&image).unwrap().set_len(1 << 20).unwrap();
        (dir, Medium::open(&image).unwrap())
    }

    #[test]
    fn power_cut_loses_only_unflushed_sectors() {
        let mut lost = 0;
        for seed in 0..20 {
            let (dir, mut medium) = medium();
            medium.write(0, &[1; 4096], false).unwrap();
            medium.flush().unwrap();
            medium.write(4096, &[2; 4096], true).unwrap();
            medium.write(8192, &[3; 4096], false).unwrap();
            let cut = medium.cut(&mut SeededRng::new(seed)).unwrap();
            assert_eq!(cut.unflushed, 8);
            lost += cut.unflushed - cut.kept;
            assert!(medium.read(0, &mut [0; 512]).is_err());
            let image = fs::read(dir.join("image")).unwrap();
            assert!(image[..4096].iter().all(|byte| *byte == 1));
            assert!(image[4096..8192].iter().all(|byte| *byte == 2));
            let third = &image[8192..8192 + 4096];
            assert_eq!(third.iter().filter(|byte| **byte == 3).count(), cut.kept * SECTOR);
            fs::remove_dir_all(dir).unwrap();
        }
        assert!(lost > 0);
    }

    #[test]
    fn failed_flush_drops_cache_and_next_flush_succeeds() {
        let (dir, mut medium) = medium();
        medium.write(0, &[1; 512], false).unwrap();
        medium.fail_flush = true;
        assert!(medium.flush().is_err());
        medium.flush().unwrap();
        let mut read = [9; 512];
        medium.read(0, &mut read).unwrap();
        assert_eq!(read, [0; 512]);
        fs::remove_dir_all(dir).unwrap();
    }
}
