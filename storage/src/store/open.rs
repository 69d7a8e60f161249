//! Opens a store: reads the journal, recovers the logs and determines where writing resumes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::rc::Rc;

use protocol::mutation::{self, Bug};
use runtime::sync::{Notify, Semaphore};
use runtime::{File, OpenOptions, TaskClass, World};

use crate::checkpoint::{self, Checkpoint};
use crate::config::StoreConfig;
use crate::error::OpenError;
use crate::journal::chain::{Chain, ChainEnding, ChainStart, GapCause, build_chain};
use crate::journal::entry::Entry;
use crate::journal::scan::RingScan;
use crate::journal::superblock::{ChainLink, PageError, RingState, Superblock};
use crate::limits::{BLOCK_BYTES, PAGE_BYTES, RING_SLOTS_MAX, SUPERBLOCK_COPIES};
use crate::log::disk::ReadCache;
use crate::manifest::Manifest;
use crate::store::files::{OpenFiles, Paths};
use crate::store::gather::PendingGroups;
use crate::store::pace::FlushPacer;
use crate::store::replay::{Replay, ReplayOutcome};
use crate::store::report::{RecoveryReport, RecoveryRule};
use crate::store::ring::{Generation, Ring};
use crate::store::scan::scan_ring;
use crate::store::schedule::RetentionSchedule;
use crate::store::scheduler::Scheduler;
use crate::store::stats::Counters;
use crate::store::{
    Durability, Health, JournalState, Memory, Store, StoreInner, flush, init, writer,
};

/// Replayed data stays cached if it is less than 1/`REPLAYED_SHARE` of the cache size.
const REPLAYED_SHARE: u64 = 16;

fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    let path = path.to_owned();
    move |error| OpenError::Io { what, path, error }
}

/// A journal that was replayed, before any new journal group is written or any task is started.
pub(crate) struct RecoveredStore {
    pub(crate) inner: Rc<StoreInner>,
    chain: Chain,
    /// The results of replay, including the files to delete or shorten.
    pub(crate) replayed: ReplayOutcome,
    /// Whether durable data was lost.
    damaged: bool,
}

/// See [`Store::open`].
pub(crate) async fn open(
    world: World,
    config: StoreConfig,
) -> Result<(Store, RecoveryReport), OpenError> {
    init::check(&config)?;
    let started = world.now();
    let mut report = RecoveryReport::default();
    let manifest = Manifest::read(&world, &config.dir).await?;
    let recovered = recover(&world, config, &manifest, &mut report).await?;
    let RecoveredStore { inner, chain, replayed, damaged } = recovered;
    start_incarnation(&inner, &chain, &report).await?;
    if report.lost_groups.is_some() {
        inner.abandon_deletions();
    }
    if damaged {
        // Take a checkpoint past the damage, so that it is reported only once.
        let fenced = inner.flush_all().await;
        if fenced.is_err() {
            return Err(fence_error(&inner));
        }
        let settled = repair_ring_markers(&inner, &[], false).await;
        settled.map_err(io_error("write to", &inner.paths.shard))?;
    }
    inner.finish_removals(replayed).await;
    inner.resume_deletions();
    inner.health.is_opening.set(false);
    // Free the memory that was used to read the journal files.
    world.release_memory();
    if inner.memory.cached.get() > inner.config.cache_bytes / REPLAYED_SHARE {
        world.spawn(TaskClass::Background, inner.clone().release_replayed_memory());
    }
    report.took_ms = world.now().since(started).as_millis() as u64;
    tracing::info!(shard = inner.config.shard.0, "{report}");
    Ok((Store(inner), report))
}

impl Store {
    /// A fenced store without logs, for a shard whose directory is offline for `reason`.
    pub fn offline(world: World, config: StoreConfig, reason: &str) -> Self {
        let (paths, superblock) =
            (Paths::new(&config.dir, 0, 0), init::first_superblock(&world, &config, [0; 16]));
        let store = Self(make_inner(world, config, paths, superblock, Vec::new()));
        store.0.journal.pending_groups.borrow_mut().next_sequence = 1;
        let error = Rc::new(io::Error::other(reason));
        store
            .0
            .health
            .fence
            .replace(Some(crate::FenceReason { what: "open the directory", error }));
        store
    }

    /// Makes a fenced store list no logs any more, and returns the partitions that it had.
    pub fn take_offline(&self) -> Vec<protocol::TopicPartition> {
        assert!(self.fenced().is_some(), "only a fenced store may forget its logs");
        self.0.logs.take().into_keys().collect()
    }
}

/// Scans a shard's journal, determines the valid chain and replays it.
pub(crate) async fn recover(
    world: &World,
    config: StoreConfig,
    manifest: &Manifest,
    report: &mut RecoveryReport,
) -> Result<RecoveredStore, OpenError> {
    let paths = Paths::new(&config.dir, manifest.journal_set, u32::from(config.shard.0));
    let (superblock, checkpoint) = load_start(world, &config, &paths, manifest, report).await?;
    let files = open_ring(world, &paths, &superblock).await?;
    let (scan, cached_files) = scan_ring(&files, &superblock, config.cache_bytes, report).await?;
    let start = ChainStart {
        anchor: superblock.replay,
        durable: superblock.durable,
        file_bytes: superblock.file_bytes,
        incarnation: superblock.incarnation,
    };
    let chain = build_chain(&start, &scan, &BTreeSet::new());
    let end_at = (chain.end.position % superblock.file_bytes) as u32;
    let end_slot = chain.groups.last().map(|found| found.slot);
    // The next journal group follows the last one, or begins any file that is not in use.
    let end_is_unreadable = scan.unreadable_blocks.iter().any(|&(slot, at)| {
        at == end_at && end_slot.is_none_or(|end_slot| end_slot == slot)
            || at == 0 && chain.groups.iter().all(|found| found.slot != slot)
    });
    if end_is_unreadable {
        // The unreadable block may hold a durable journal group, so the end of the journal is
        // unknown.
        return Err(OpenError::Journal("the block at the end of the journal is unreadable"));
    }
    let inner = make_inner(world.clone(), config, paths, superblock, files);
    let mut replay = Replay::new(inner.clone(), chain, cached_files);
    replay.take_checkpoint(checkpoint);
    let (chain, replayed) = replay.run(report).await?;
    report_ending(&chain, &scan, report);
    let is_wiped = report_wiped_files(&inner, &scan, report);
    let damaged = !chain.gaps.is_empty() || replayed.damaged || is_wiped;
    if report.lost_groups.is_some() && inner.config.marks_loss {
        let (root, options) =
            (&inner.paths.root, OpenOptions { create: true, write: true, synchronous: false });
        let marked = async {
            inner
                .disk
                .open(root.join(crate::DataDir::UNREPORTED_LOSS_FILE), options)
                .await?
                .close()
                .await?;
            inner.disk.sync_dir(root).await
        };
        marked.await.map_err(io_error("write to", root))?;
    }
    restore_ring(&inner, &chain, &scan, damaged);
    for &slot in &replayed.unsynced {
        let file = inner.journal.ring.borrow().files.get(slot as usize).cloned().flatten();
        if let Some(file) = file {
            file.sync().await.map_err(io_error("sync", &inner.paths.ring(slot)))?;
        }
    }
    let settled = repair_ring_markers(&inner, &scan.blank, is_wiped).await;
    settled.map_err(io_error("write to", &inner.paths.shard))?;
    report.incarnation = chain.incarnation + 1;
    report.logs = inner.logs.borrow().len() as u64;
    inner.health.rules.set(report.rules);
    Ok(RecoveredStore { inner, chain, replayed, damaged })
}

fn fence_error(inner: &StoreInner) -> OpenError {
    match inner.health.fence.borrow().clone() {
        Some(reason) => OpenError::Fenced(reason),
        None => OpenError::Journal("the store stopped while it was being opened"),
    }
}

/// Loads the superblock and its checkpoint. Creates a new journal if none exists.
async fn load_start(
    world: &World,
    config: &StoreConfig,
    paths: &Paths,
    manifest: &Manifest,
    report: &mut RecoveryReport,
) -> Result<(Superblock, Option<Checkpoint>), OpenError> {
    let disk = world.disk();
    let path = paths.superblock();
    if !disk.exists(&path).await.map_err(io_error("check for", &path))? {
        // All journals are created before the manifest refers to a later set or to a registration.
        let is_later = manifest.journal_set > 0 || manifest.registration > 0;
        let found = has_history(world, paths).await.map_err(io_error("inspect", &paths.shard))?;
        if is_later || found {
            return Err(OpenError::Journal("the superblock is missing"));
        }
        report.fresh = true;
        return Ok((init::create_journal(world, config, paths, manifest.directory).await?, None));
    }
    // A killed process may have left unsynced directory entries.
    for dir in [&paths.shard, paths.journals(), &paths.root] {
        disk.sync_dir(dir).await.map_err(io_error("sync", dir))?;
    }
    // Sync the superblock too, because the journal files that the superblock frees for reuse are
    // about to be overwritten.
    let options = OpenOptions { create: false, write: true, synchronous: false };
    let file = disk.open(&path, options).await.map_err(io_error("open", &path))?;
    file.sync().await.map_err(io_error("sync", &path))?;
    file.close().await.map_err(io_error("close", &path))?;
    let bytes_max = SUPERBLOCK_COPIES * PAGE_BYTES;
    let bytes = disk.read_to_end(&path, bytes_max).await.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => OpenError::Journal("the superblock is too long"),
        _ => OpenError::Io { what: "read", path: path.clone(), error },
    })?;
    let (superblock, damaged) = Superblock::choose(&bytes).map_err(|bad| match bad {
        PageError::Damaged => OpenError::Journal("no copy of the superblock is intact"),
        PageError::Version(version) => OpenError::Version(version),
    })?;
    let shard = u32::from(config.shard.0);
    if superblock.directory != manifest.directory || superblock.shard != shard {
        return Err(OpenError::Mixed(shard));
    }
    if damaged > 0 {
        report.count_rule(RecoveryRule::R6);
    }
    if superblock.checkpoint == 0 {
        return Ok((superblock, None));
    }
    for copy in ['a', 'b'] {
        let path = paths.checkpoint(superblock.checkpoint, copy);
        // The writer has no limit either.
        let bytes = disk.read_to_end(&path, isize::MAX.unsigned_abs()).await;
        let found = bytes.ok().and_then(|bytes| {
            checkpoint::decode(&bytes, &superblock.journal, superblock.checkpoint)
        });
        match found {
            Some(found) => return Ok((superblock, Some(found))),
            None => report.count_rule(RecoveryRule::R10),
        }
    }
    Err(OpenError::Journal("no copy of the checkpoint is intact"))
}

/// Whether a shard directory that has no superblock was ever used as a journal.
async fn has_history(world: &World, paths: &Paths) -> io::Result<bool> {
    let disk = world.disk();
    let names = match disk.list(&paths.shard).await {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    for name in names {
        if name.starts_with("checkpoint-") && !name.ends_with(".tmp") {
            return Ok(true);
        }
        if name.starts_with("ring-") {
            let file = disk.open(paths.shard.join(&name), OpenOptions::default()).await?;
            let first = file.read_at(0, BLOCK_BYTES as usize).await?;
            file.close().await?;
            // A journal file that was ever used starts with a journal group. Anything else is left
            // over from an interrupted creation.
            if first.starts_with(&crate::journal::group::MAGIC) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Opens the journal files, indexed by slot. Fails if a file that the superblock counts is missing
/// or short, because that file may have held the only copy of some journal groups and nothing else
/// would reveal that.
async fn open_ring(
    world: &World,
    paths: &Paths,
    superblock: &Superblock,
) -> Result<Vec<Option<Rc<File>>>, OpenError> {
    let (disk, file_bytes) = (world.disk(), superblock.file_bytes);
    let names = disk.list(&paths.shard).await.map_err(io_error("list", &paths.shard))?;
    let slots = names.iter().filter_map(|name| name.strip_prefix("ring-")?.parse::<u32>().ok());
    let mut files: Vec<Option<Rc<File>>> = Vec::new();
    for slot in slots.filter(|slot| *slot < RING_SLOTS_MAX) {
        let path = paths.ring(slot);
        let synchronous = !mutation::on(Bug::JournalNotSynced);
        let options = OpenOptions { create: false, write: true, synchronous };
        let file = disk.open(&path, options).await.map_err(io_error("open", &path))?;
        let length = file.len().await.map_err(io_error("stat", &path))?;
        if length < file_bytes && slot < superblock.ring_files {
            return Err(OpenError::Ring { path, what: "shorter than it was", bytes: file_bytes });
        }
        if length < file_bytes {
            // The process crashed while adding a journal file, so this file was never used.
            let zeroed = async {
                file.allocate(file_bytes).await?;
                file.zero(length / u64::from(BLOCK_BYTES) * u64::from(BLOCK_BYTES)..file_bytes)
                    .await?;
                file.sync().await
            };
            match zeroed.await {
                // The journal works without the file, and adds it again when there is space.
                Err(error)
                    if error.kind() == io::ErrorKind::StorageFull && superblock.ring_files > 0 =>
                {
                    continue;
                }
                outcome => outcome.map_err(io_error("repair", &path))?,
            }
        } else {
            // Direct writes of a killed process may still be in flight after its lock is released.
            // A redundant fallocate changes nothing but makes the kernel wait for them, so that
            // they cannot overwrite new journal groups.
            file.allocate(length).await.map_err(io_error("settle", &path))?;
        }
        let at = slot as usize;
        if files.len() <= at {
            files.resize_with(at + 1, || None);
        }
        files[at] = Some(Rc::new(file));
    }
    let counted = superblock.ring_files.min(RING_SLOTS_MAX);
    if let Some(slot) =
        (0..counted).find(|slot| !matches!(files.get(*slot as usize), Some(Some(_))))
    {
        return Err(OpenError::Ring { path: paths.ring(slot), what: "missing", bytes: file_bytes });
    }
    if counted > 0 {
        // Journal files after a missing slot number were being added when the power failed, and
        // were never used.
        files.truncate(files.iter().take_while(|file| file.is_some()).count());
    }
    Ok(files)
}

/// Reports journal files that were zeroed, and returns whether there are any. It is unknown which
/// journal groups they held.
fn report_wiped_files(inner: &StoreInner, scan: &RingScan, report: &mut RecoveryReport) -> bool {
    let superblock = inner.journal.superblock.borrow();
    let wiped = match superblock.ring_state {
        RingState::Unknown => return false,
        RingState::Marked => scan.blank.iter().any(|slot| *slot < superblock.ring_files),
        RingState::Wiped => true,
    };
    if wiped && report.lost_groups.is_none() {
        report.count_rule(RecoveryRule::R4);
        report.lost_groups = Some(1);
    }
    if wiped {
        let files = &scan.blank;
        tracing::error!(?files, "a journal file is full of zeros; its contents are lost");
    }
    wiped
}

/// Writes the unused-file marker to the journal files in `blank`, and updates the superblock's ring
/// state and file count, including files that were added but not yet counted. Must run before any
/// journal group is written.
async fn repair_ring_markers(inner: &StoreInner, blank: &[u32], is_wiped: bool) -> io::Result<()> {
    let (counted, state) = {
        let superblock = inner.journal.superblock.borrow();
        (superblock.ring_files as usize, superblock.ring_state)
    };
    let files = inner.journal.ring.borrow().files.clone();
    let wanted = if is_wiped { RingState::Wiped } else { RingState::Marked };
    if files.iter().any(Option::is_none)
        || files.len() == counted && state == wanted && blank.is_empty()
    {
        return Ok(());
    }
    let lock = inner.journal.superblock_lock.acquire(1).await;
    if is_wiped && state != wanted {
        // Record the damage first: if this start is interrupted, the unused-file markers would hide
        // the damage from the next start.
        inner.rewrite_superblock(&lock, |next| next.ring_state = wanted).await?;
    }
    for (slot, file) in files.iter().enumerate() {
        let Some(file) = file else { continue };
        let is_blank = blank.contains(&(slot as u32));
        if is_blank && counted > 0 && slot >= counted {
            // The file was being added and may be only preallocated. Journal writes must overwrite
            // written blocks, see `OpenOptions::synchronous`.
            let file_bytes = inner.journal.ring.borrow().file_bytes;
            file.zero(0..file_bytes).await?;
        }
        if is_blank {
            init::mark_unused(&inner.world, file).await?;
        }
        // Journal files that the superblock does not count have durable directory entries by now,
        // but their contents may not be synced.
        if is_blank || slot >= counted {
            file.sync().await?;
        }
    }
    let change = |next: &mut Superblock| {
        next.ring_files = next.ring_files.max(files.len() as u32);
        next.ring_state = wanted;
    };
    inner.rewrite_superblock(&lock, change).await
}

fn make_inner(
    world: World,
    config: StoreConfig,
    paths: Paths,
    superblock: Superblock,
    files: Vec<Option<Rc<File>>>,
) -> Rc<StoreInner> {
    let file_bytes = superblock.file_bytes;
    let ring = Ring {
        file_bytes,
        usable: files.iter().flatten().count(),
        files,
        free: VecDeque::new(),
        live: VecDeque::new(),
        next: superblock.replay,
        rows: Vec::new(),
        slots_wanted: super::ring::slots_for(config.journal_bytes, file_bytes),
    };
    let started = world.now();
    Rc::new(StoreInner {
        disk: world.disk(),
        world,
        paths,
        journal: JournalState {
            pending_groups: RefCell::new(PendingGroups::default()),
            in_flight: RefCell::default(),
            ring: RefCell::new(ring),
            pace: FlushPacer::new(started),
            superblock: RefCell::new(superblock),
            superblock_lock: Semaphore::new(1),
            incarnation: Cell::new(superblock.incarnation),
            reserved_below: Cell::new(0),
            growing: Cell::new(false),
            is_ring_full: Cell::new(false),
            marker_due: Cell::new(false),
            last_group_had_entries: Cell::new(false),
            wake_writer: Notify::new(),
        },
        durability: Durability {
            durable_sequence: Cell::new(0),
            durable_position: Cell::new(0),
            last_group_latency: Cell::default(),
            waiting: RefCell::default(),
        },
        memory: Memory {
            unflushed: Cell::new(0),
            cached: Cell::new(0),
            cache_order: RefCell::default(),
            cache: super::cache::CacheState::default(),
            dirty: RefCell::default(),
            reads: ReadCache::default(),
            release_all: Cell::new(false),
            wake_flusher: Notify::new(),
            capacity_freed: Notify::new(),
            io_progress: Notify::new(),
            released: Notify::new(),
        },
        health: Health {
            fence: RefCell::default(),
            fencing: Notify::new(),
            disk_full: Cell::new(false),
            out_of_space: Cell::new(false),
            flushes_use_reserve: Cell::new(false),
            is_opening: Cell::new(true),
            trimming: Cell::new(0),
            closing: Cell::new(false),
            stopped: Cell::new(false),
            rules: Cell::new([0; RecoveryRule::ALL.len()]),
        },
        logs: RefCell::default(),
        by_id: RefCell::default(),
        deleting: RefCell::default(),
        transfers: RefCell::default(),
        next_log: Cell::new(1),
        scheduler: Scheduler::new(),
        cpu_check: Cell::default(),
        files: OpenFiles::new(config.open_files_max),
        topic_dirs: RefCell::default(),
        producers: Cell::new(0),
        producer_evictions: Cell::new(0),
        producer_expiration_ms: Cell::new(config.producer_expiration_ms),
        compaction: crate::compact::CompactionState::new(config.compaction_bytes),
        retention: RetentionSchedule::new(started),
        counters: Counters::default(),
        config,
    })
}

/// Records in the recovery report which recovery rules apply to the end of the journal and to
/// missing journal groups.
fn report_ending(chain: &Chain, scan: &RingScan, report: &mut RecoveryReport) {
    report.discarded_groups = chain.discarded;
    report.damaged_blocks = scan.damaged.len() as u32;
    if chain.ending == ChainEnding::Torn {
        report.count_rule(RecoveryRule::R3);
    }
    if report.clean {
        report.count_rule(RecoveryRule::R1);
    } else if !report.fresh {
        report.count_rule(RecoveryRule::R2);
    }
    if chain.ending == ChainEnding::Clean && chain.gaps.is_empty() && !scan.damaged.is_empty() {
        report.count_rule(RecoveryRule::R24);
    }
    for gap in &chain.gaps {
        let rule = match gap.cause {
            GapCause::Damaged => RecoveryRule::R4,
            GapCause::Discontinuous => RecoveryRule::R5,
            GapCause::Unreadable => RecoveryRule::R6,
        };
        report.count_rule(rule);
        let groups = gap.groups.unwrap_or(1);
        report.lost_groups = Some(report.lost_groups.unwrap_or(0) + groups);
        tracing::error!(
            from = gap.from,
            to = gap.to,
            ?rule,
            "journal writes are missing; acknowledged records may be lost"
        );
    }
}

/// Restores which journal files are in use and which are free, and sets the next write position.
fn restore_ring(inner: &StoreInner, chain: &Chain, scan: &RingScan, damaged: bool) {
    let ring = &mut *inner.journal.ring.borrow_mut();
    for found in &chain.groups {
        let number = found.header.position / ring.file_bytes;
        if ring.live.back().is_none_or(|last| last.number < number) {
            let first = ChainLink {
                position: found.header.position,
                sequence: found.header.sequence,
                prev_hash: found.header.prev_hash,
            };
            ring.live.push_back(Generation { number, slot: found.slot, first });
        }
    }
    ring.next = chain.end;
    if damaged {
        // Continue beyond all existing journal groups, so that none of them can be mistaken for a
        // new group.
        let sequences = scan.groups.iter().map(|found| found.header.sequence + 1);
        ring.next.sequence = sequences.max().unwrap_or(0).max(chain.end.sequence);
        let beyond = chain.highest.max(chain.durable).max(chain.end.position);
        ring.next.position = beyond.next_multiple_of(ring.file_bytes);
    }
    let used: BTreeSet<u32> = ring.live.iter().map(|it| it.slot).collect();
    let slots = 0..ring.files.len() as u32;
    ring.free =
        slots.filter(|slot| !used.contains(slot) && ring.files[*slot as usize].is_some()).collect();
}

/// Starts the writer and the flusher, and writes the `Opened` entry of the new incarnation (this
/// start of the broker).
async fn start_incarnation(
    inner: &Rc<StoreInner>,
    chain: &Chain,
    report: &RecoveryReport,
) -> Result<(), OpenError> {
    let next = inner.journal.ring.borrow().next;
    inner.journal.incarnation.set(chain.incarnation + 1);
    inner.durability.durable_sequence.set(next.sequence - 1);
    inner.durability.durable_position.set(next.position.max(chain.durable).min(next.position));
    inner.journal.pending_groups.borrow_mut().next_sequence = next.sequence;
    inner.world.spawn(TaskClass::Serve, writer::run(inner.clone()));
    inner.world.spawn(TaskClass::Serve, flush::run(inner.clone()));
    let mut entry = Vec::new();
    Entry::Opened {
        incarnation: inner.journal.incarnation.get(),
        rules: report.rule_bits(),
        end: chain.end.position,
        durable: chain.durable,
    }
    .encode(&mut entry);
    let group_bytes = inner.config.tuning.group_bytes;
    let sequence = inner.journal.pending_groups.borrow_mut().add_entry(group_bytes, entry);
    // The `Opened` entry must be durable before any other entry, so that entry gets its own journal
    // group.
    inner.journal.pending_groups.borrow_mut().close_group();
    inner.journal.wake_writer.notify_one();
    inner.durable(sequence).await.map_err(|_fenced| fence_error(inner))
}

/// Maps each log id to its checkpoint record's *as of* sequence number (`docs/internals/format.md`,
/// section 4.2).
pub(crate) type AsOf = BTreeMap<u32, u64>;
