//! A simulated disk that is more hostile than a real one.
//!
//! For each 512-byte sector it tracks the durable contents and the unsynced writes. A power loss
//! leaves each unsynced sector with its old contents, any pending version, or garbage. Space that
//! was never synced may read as zeros even if later sectors survived. File lengths and directory
//! entries may revert unless the file and its directory were synced. A failed sync drops the writes
//! it would have covered, and the next sync succeeds. Tests configure all faults through
//! [`DiskFaults`]. Images share blocks, so the cost of a crash image is proportional to the
//! unsynced data.

mod blocks;
mod faults;
mod file;
mod image;
mod inode;
mod names;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

pub use faults::{CrashPlan, DiskBudget, DiskFaults, DiskOp, Latency, Refill, WriteCache};
pub(crate) use file::File;
use image::Image;

use super::{World, salt};
use crate::chunk::BLOCK_BYTES;
use crate::disk::flushes::{FlushTracker, is_device_error};
use crate::random::Rng;
use crate::sync::Notify;
use crate::{DiskSpace, Nanos, OpenOptions};

const FREE_BYTES_UNBOUNDED: u64 = 1 << 40;

/// A simulated disk. Clones are handles to the same disk; [`SimDisk::crash`] and
/// [`SimDisk::kill`] make a new one.
#[derive(Clone)]
pub struct SimDisk(Rc<State>);

struct State {
    image: RefCell<Image>,
    faults: RefCell<DiskFaults>,
    rng: RefCell<Rng>,
    ops: Cell<u64>,
    writes: Cell<u64>,
    /// When the transfers queued against the bandwidth limit will have finished.
    busy_until: Cell<Nanos>,
    /// The times up to which the operation budget and the byte budget are spent.
    spent_until: [Cell<Nanos>; 2],
    halted: Cell<bool>,
    halting: Notify,
    is_stalled: Cell<bool>,
    resumed: Notify,
    fail_next: RefCell<BTreeMap<DiskOp, VecDeque<Option<ErrorKind>>>>,
    write_cache: Cell<WriteCache>,
    /// How often a failed flush has dropped the write cache.
    cache_losses: Cell<u64>,
    flushes: FlushTracker,
    /// Lock files that are held. They are released when the process exits.
    locks: RefCell<BTreeSet<PathBuf>>,
    mounts: RefCell<BTreeMap<PathBuf, SimDisk>>,
}

impl SimDisk {
    /// Creates an empty, healthy disk. `seed` determines its latencies and random faults.
    pub fn new(seed: u64) -> Self {
        Self::with(Image::default(), DiskFaults::default(), seed)
    }

    fn with(image: Image, faults: DiskFaults, seed: u64) -> Self {
        Self(Rc::new(State {
            image: RefCell::new(image),
            faults: RefCell::new(faults),
            rng: RefCell::new(Rng::new(seed, salt::DISK)),
            ops: Cell::new(0),
            writes: Cell::new(0),
            busy_until: Cell::default(),
            spent_until: Default::default(),
            halted: Cell::new(false),
            halting: Notify::new(),
            is_stalled: Cell::new(false),
            resumed: Notify::new(),
            fail_next: RefCell::default(),
            write_cache: Cell::default(),
            cache_losses: Cell::new(0),
            flushes: FlushTracker::default(),
            locks: RefCell::default(),
            mounts: RefCell::default(),
        }))
    }

    /// Puts the files below `path` on another disk, or with `None` on this one again. Healing, a
    /// kill and a crash include the mounted disks.
    pub fn mount(&self, path: impl AsRef<Path>, disk: Option<Self>) {
        let (path, mut mounts) = (path.as_ref(), self.0.mounts.borrow_mut());
        let Some(disk) = disk else { return drop(mounts.remove(path)) };
        if !disk.0.image.borrow().visible.is_directory(path) {
            let mut image = disk.0.image.borrow_mut();
            image.create_dir_all(path).expect("the mount point is no file");
            image.sync_all_names();
        }
        mounts.insert(path.to_owned(), disk);
    }

    /// The disk that holds `path`.
    #[must_use]
    pub fn at(&self, path: &Path) -> Self {
        self.0
            .mounts
            .borrow()
            .iter()
            .find(|it| path.starts_with(it.0))
            .map_or(self, |it| it.1)
            .clone()
    }

    fn successor(&self, image: Image, seed: u64, of_mount: impl Fn(&Self) -> Self) -> Self {
        let next = Self::with(image, self.healthy(), seed);
        self.0.mounts.borrow().iter().for_each(|(path, it)| next.mount(path, Some(of_mount(it))));
        next
    }

    /// Sets the faults to inject from now on.
    pub fn set_faults(&self, faults: DiskFaults) {
        *self.0.faults.borrow_mut() = faults;
    }
    /// The current fault configuration.
    pub fn faults(&self) -> DiskFaults {
        self.0.faults.borrow().clone()
    }

    /// Sets the kind of write cache. Call it before each start of the process that uses the disk.
    pub fn set_write_cache(&self, cache: WriteCache) {
        self.0.write_cache.set(cache);
    }

    /// Clears all random and scheduled faults.
    pub fn heal(&self) {
        self.set_faults(DiskFaults::default());
        self.0.fail_next.borrow_mut().clear();
        self.set_stalled(false);
        self.0.mounts.borrow().values().for_each(Self::heal);
    }

    /// Lets `skip` operations of kind `op` succeed and fails the next one with `error`. Calls are
    /// queued: each starts counting after the previous scheduled failure.
    pub fn fail_next(&self, op: DiskOp, skip: usize, error: ErrorKind) {
        let mut fail_next = self.0.fail_next.borrow_mut();
        let queue = fail_next.entry(op).or_default();
        queue.extend(std::iter::repeat_n(None, skip));
        queue.push_back(Some(error));
    }

    /// The bytes that the files occupy. With this capacity the disk is exactly full.
    pub fn used_bytes(&self) -> u64 {
        self.0.image.borrow().used_bytes()
    }

    /// Stalls or resumes the disk. While it is stalled, no operation completes or fails.
    pub fn set_stalled(&self, is_stalled: bool) {
        self.0.is_stalled.set(is_stalled);
        self.0.resumed.notify_all();
    }

    /// Number of operations started so far.
    pub fn ops(&self) -> u64 {
        self.0.ops.get()
    }

    /// How many of [`Self::ops`] were writes.
    pub fn writes(&self) -> u64 {
        self.0.writes.get()
    }

    /// Cuts the power now. No operation completes afterwards.
    pub fn halt(&self) {
        self.0.halted.set(true);
        self.0.halting.notify_all();
    }

    /// Waits until the power is cut ([`DiskFaults::halt_after_ops`] or [`SimDisk::halt`]).
    pub async fn halted(&self) {
        while !self.0.halted.get() {
            self.0.halting.notified().await;
        }
    }

    /// Returns the disk as a power loss would leave it now, with faults cleared and the same
    /// latencies.
    pub fn crash(&self, seed: u64) -> Self {
        let mut rng = Rng::new(seed, salt::CRASH);
        let garbage = if rng.chance(0.5) { 0.0 } else { 0.1 };
        let survive = [0.2, 0.5, 0.9][rng.below(3) as usize];
        self.crash_with(&CrashPlan { survive, garbage }, seed)
    }

    /// Like [`SimDisk::crash`], with the probabilities in `plan`.
    pub fn crash_with(&self, plan: &CrashPlan, seed: u64) -> Self {
        let mut rng = Rng::new(seed, salt::CRASH);
        rng.next();
        let image = self.0.image.borrow().crashed(plan, &mut rng);
        self.successor(image, seed, |it| it.crash_with(plan, seed))
    }

    /// Returns the disk as a killed process would leave it. Completed writes are visible even if
    /// unsynced, and writes in flight complete at random. A later crash can still lose the unsynced
    /// ones.
    pub fn kill(&self) -> Self {
        let mut rng = self.0.rng.borrow_mut();
        let image = self.0.image.borrow().killed(&mut rng);
        let seed = rng.next();
        self.successor(image, seed, Self::kill)
    }

    /// The current latencies and capacity, without any faults.
    fn healthy(&self) -> DiskFaults {
        let now = self.faults();
        DiskFaults {
            capacity_bytes: now.capacity_bytes,
            read: now.read,
            write: now.write,
            sync: now.sync,
            name: now.name,
            ..DiskFaults::default()
        }
    }

    /// The paths of all files, sorted by directory and name.
    pub fn files(&self) -> Vec<PathBuf> {
        self.0.image.borrow().visible.files().map(|(path, _)| path).collect()
    }

    /// Returns a file's visible contents, without latency or faults.
    pub fn peek(&self, path: impl AsRef<Path>) -> Option<Vec<u8>> {
        let image = self.0.image.borrow();
        let inode = image.inode(image.file(path.as_ref()).ok()?).ok()?;
        let mut bytes = vec![0; inode.len() as usize];
        for (index, part) in (0..).zip(bytes.chunks_mut(BLOCK_BYTES)) {
            part.copy_from_slice(&inode.block(index)[..part.len()]);
        }
        Some(bytes)
    }

    /// Loses all unsynced writes, including the synchronous writes in flight. No operation fails.
    pub fn drop_write_cache(&self) {
        self.0.cache_losses.update(|count| count + 1);
        self.0.image.borrow_mut().lose_unsynced_writes();
    }

    /// Durably deletes a file, to simulate its loss.
    pub fn lose(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let mut image = self.0.image.borrow_mut();
        image.file(path.as_ref())?;
        image.remove(path.as_ref());
        image.sync_all_names();
        Ok(())
    }

    /// Durably corrupts a file by flipping one bit of the byte at `position`.
    pub fn flip(&self, path: impl AsRef<Path>, position: u64, bit: u8) -> io::Result<()> {
        let mut image = self.0.image.borrow_mut();
        let inode = image.file(path.as_ref())?;
        image.inode_mut(inode)?.flip(position, bit);
        Ok(())
    }

    /// Creates a durable file and its directories, without latency or faults.
    pub fn plant(&self, path: impl AsRef<Path>, bytes: &[u8]) -> io::Result<()> {
        let mut image = self.0.image.borrow_mut();
        let path = path.as_ref();
        image.create_dir_all(path.parent().unwrap_or(Path::new("")))?;
        let inode = image.create(path)?;
        let number = image.number();
        let file = image.inode_mut(inode)?;
        file.truncate(0);
        file.submit(number, 0, bytes);
        file.complete(number, bytes.len().div_ceil(BLOCK_BYTES), bytes.len() as u64, false, false);
        let covered = file.covered();
        file.make_durable(&covered);
        image.sync_all_names();
        Ok(())
    }

    /// Charges an operation of `bytes` to the budgets, and returns when it may start.
    fn spend(&self, budget: DiskBudget, now: Nanos, bytes: usize) -> Nanos {
        let slice_start = |time: Nanos, slice: Duration| {
            let nanos = time.since(Nanos::ZERO).as_nanos();
            Nanos::ZERO + Duration::from_nanos((nanos - nanos % slice.as_nanos()) as u64)
        };
        let earliest = match budget.refill {
            Refill::Bucket(size) => Nanos::ZERO + now.since(Nanos::ZERO).saturating_sub(size),
            Refill::Slices(slice) => slice_start(now, slice),
        };
        let costs = [
            Duration::from_secs(1) / budget.iops,
            Duration::from_secs(bytes as u64) / budget.bytes_per_second,
        ];
        let mut covered = now;
        for (spent_until, cost) in self.0.spent_until.iter().zip(costs) {
            spent_until.set(spent_until.get().max(earliest) + cost);
            covered = covered.max(spent_until.get());
        }
        match budget.refill {
            Refill::Bucket(_) => covered,
            Refill::Slices(slice) => slice_start(covered, slice).max(now),
        }
    }

    /// Waits for `bytes` to be transferred under the bandwidth limit, behind earlier transfers.
    async fn throttle(&self, world: &World, bytes: usize) {
        let budget = self.0.faults.borrow().budget;
        if let Some(budget) = budget {
            let now = world.now();
            world.sleep(self.spend(budget, now, bytes).since(now)).await;
        }
        let Some(rate) = self.0.faults.borrow().bytes_per_second else { return };
        let now = world.now();
        let until = self.0.busy_until.get().max(now) + Duration::from_secs(bytes as u64) / rate;
        self.0.busy_until.set(until);
        world.sleep(until.since(now)).await;
    }

    /// Starts an operation: counts it, waits for its latency and applies scheduled failures. Never
    /// returns after the power is cut.
    async fn begin(&self, world: &World, op: DiskOp, path: &Path) -> io::Result<()> {
        let ops = self.0.ops.get() + 1;
        self.0.ops.set(ops);
        if self.0.faults.borrow().halt_after_ops.is_some_and(|halt| ops > halt) {
            self.halt();
        }
        let time = self.time_of(op);
        if !time.is_zero() && !self.0.halted.get() {
            world.sleep(time).await;
        }
        while self.0.is_stalled.get() {
            self.0.resumed.notified().await;
        }
        if self.0.halted.get() {
            return std::future::pending().await;
        }
        let planned = self.0.fail_next.borrow_mut().get_mut(&op).and_then(VecDeque::pop_front);
        if let Some(Some(kind)) = planned {
            return Err(io::Error::new(kind, format!("planned: {op:?} {}", path.display())));
        }
        Ok(())
    }

    /// Runs a sync or a synchronous write, which flushes the write cache if there is one. It is
    /// boxed so that the simulator does not enlarge the futures of real I/O.
    async fn flush(
        &self,
        world: &World,
        operation: Pin<Box<impl Future<Output = io::Result<()>>>>,
    ) -> io::Result<()> {
        let cache = self.0.write_cache.get();
        let on_device = async {
            let result = operation.await;
            if cache != WriteCache::None && result.as_ref().is_err_and(is_device_error) {
                self.drop_write_cache();
                // The caller's thread may learn of the failure after later syncs have completed.
                world.sleep(self.time_of(DiskOp::Sync)).await;
            }
            result
        };
        match cache {
            WriteCache::Volatile => self.0.flushes.run(on_device).await,
            WriteCache::None | WriteCache::Unreported => on_device.await,
        }
    }

    fn time_of(&self, op: DiskOp) -> Duration {
        let faults = self.0.faults.borrow();
        let latency = match op {
            DiskOp::Read => faults.read,
            DiskOp::Write => faults.write,
            DiskOp::Sync => faults.sync,
            DiskOp::Allocate | DiskOp::Name => faults.name,
        };
        let mut rng = self.0.rng.borrow_mut();
        let spread = latency.jitter.as_nanos() as u64;
        let mut time = latency.min;
        if spread > 0 {
            time += Duration::from_nanos(rng.below(spread + 1));
        }
        if rng.chance(faults.outlier) {
            time += faults.outlier_time;
        }
        time
    }

    /// Draws whether a fault with the given probability hits an operation on `path`.
    fn fault_occurs(&self, path: &Path, chance: impl Fn(&DiskFaults) -> f64) -> bool {
        let faults = self.0.faults.borrow();
        let chance = chance(&faults);
        if chance == 0.0 {
            return false;
        }
        let concerned = faults.only.is_empty() || path.to_string_lossy().contains(&faults.only);
        concerned && self.0.rng.borrow_mut().chance(chance)
    }

    fn free_now(&self) -> u64 {
        let Some(capacity) = self.0.faults.borrow().capacity_bytes else {
            return FREE_BYTES_UNBOUNDED;
        };
        capacity.saturating_sub(self.0.image.borrow().used_bytes())
    }
}

/// The implementation of [`crate::Disk`] for the simulator.
impl SimDisk {
    pub(crate) async fn open(
        &self,
        world: &World,
        path: &Path,
        options: OpenOptions,
    ) -> io::Result<File> {
        self.begin(world, DiskOp::Name, path).await?;
        let mut image = self.0.image.borrow_mut();
        let inode = match image.file(path) {
            Ok(inode) => inode,
            Err(error)
                if error.kind() == ErrorKind::NotFound && options.create && options.write =>
            {
                image.create(path)?
            }
            Err(error) => return Err(error),
        };
        *image.open.entry(inode).or_default() += 1;
        Ok(File::new(self.clone(), world.clone(), inode, path.to_owned(), options))
    }

    pub(crate) async fn create_dir_all(&self, world: &World, path: &Path) -> io::Result<()> {
        self.begin(world, DiskOp::Name, path).await?;
        self.0.image.borrow_mut().create_dir_all(path)
    }

    pub(crate) async fn sync_dir(&self, world: &World, path: &Path) -> io::Result<()> {
        self.flush(world, Box::pin(self.sync_names(world, path))).await
    }

    async fn sync_names(&self, world: &World, path: &Path) -> io::Result<()> {
        self.begin(world, DiskOp::Sync, path).await?;
        let fails = self.fault_occurs(path, |faults| faults.sync_error);
        let mut image = self.0.image.borrow_mut();
        if !image.visible.is_directory(path) {
            return Err(not_found(path));
        }
        if fails {
            return Err(device_error(path));
        }
        if !self.0.faults.borrow().sync_is_noop {
            image.sync_names(path);
        }
        Ok(())
    }

    pub(crate) async fn list(&self, world: &World, path: &Path) -> io::Result<Vec<String>> {
        self.begin(world, DiskOp::Name, path).await?;
        let image = self.0.image.borrow();
        if !image.visible.is_directory(path) {
            return Err(not_found(path));
        }
        Ok(image.visible.children(path).into_iter().map(|(name, _)| name).collect())
    }

    pub(crate) async fn rename(&self, world: &World, from: &Path, to: &Path) -> io::Result<()> {
        self.begin(world, DiskOp::Name, from).await?;
        self.0.image.borrow_mut().rename(from, to)
    }

    pub(crate) async fn remove_file(&self, world: &World, path: &Path) -> io::Result<()> {
        self.begin(world, DiskOp::Name, path).await?;
        let mut image = self.0.image.borrow_mut();
        image.file(path)?;
        image.remove(path);
        image.prune();
        Ok(())
    }

    pub(crate) async fn remove_dir_all(&self, world: &World, path: &Path) -> io::Result<()> {
        self.begin(world, DiskOp::Name, path).await?;
        let mut image = self.0.image.borrow_mut();
        if !image.visible.is_directory(path) {
            return Err(not_found(path));
        }
        image.remove_tree(path);
        image.prune();
        Ok(())
    }

    pub(crate) async fn exists(&self, world: &World, path: &Path) -> io::Result<bool> {
        self.begin(world, DiskOp::Name, path).await?;
        Ok(self.0.image.borrow().visible.get(path).is_some())
    }

    pub(crate) async fn space(&self, world: &World, path: &Path) -> io::Result<DiskSpace> {
        self.begin(world, DiskOp::Name, path).await?;
        let free_bytes = self.free_now();
        // Counting the used bytes takes time, and they are negligible on an unbounded disk.
        let is_bounded = self.0.faults.borrow().capacity_bytes.is_some();
        let used_bytes = if is_bounded { self.used_bytes() } else { 0 };
        Ok(DiskSpace { free_bytes, total_bytes: free_bytes + used_bytes })
    }

    pub(crate) async fn read_to_end(
        &self,
        world: &World,
        path: &Path,
        bytes_max: usize,
    ) -> io::Result<Vec<u8>> {
        let file = self.open(world, path, OpenOptions::default()).await?;
        let len = file.len()?;
        if len > bytes_max as u64 {
            let message = format!("{}: longer than {bytes_max} bytes", path.display());
            return Err(io::Error::new(ErrorKind::InvalidData, message));
        }
        Ok(file.read_at(0, len as usize).await?.to_vec())
    }

    pub(crate) async fn replace(
        &self,
        world: &World,
        path: &Path,
        temporary: &Path,
        bytes: Vec<u8>,
    ) -> io::Result<()> {
        let write = OpenOptions { create: true, write: true, synchronous: false };
        let file = self.open(world, temporary, write).await?;
        file.truncate_now(0)?;
        file.write(&bytes, 0).await?;
        file.sync().await?;
        drop(file);
        self.rename(world, temporary, path).await?;
        self.sync_dir(world, path.parent().unwrap_or(Path::new(""))).await
    }

    pub(crate) async fn lock(&self, world: &World, path: &Path) -> io::Result<Lock> {
        self.begin(world, DiskOp::Name, path).await?;
        if !self.0.locks.borrow_mut().insert(path.to_owned()) {
            return Err(ErrorKind::WouldBlock.into());
        }
        let mut image = self.0.image.borrow_mut();
        if image.file(path).is_err() {
            image.create(path)?;
        }
        Ok(Lock { disk: self.clone(), path: path.to_owned() })
    }
}

/// A held lock file.
pub(crate) struct Lock {
    disk: SimDisk,
    path: PathBuf,
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.disk.0.locks.borrow_mut().remove(&self.path);
    }
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(ErrorKind::NotFound, format!("{}: not found", path.display()))
}

/// The simulated equivalent of EIO.
fn device_error(path: &Path) -> io::Error {
    io::Error::other(format!("{}: input/output error", path.display()))
}
