//! Paths within a log directory, and the cache of open segment files.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use protocol::ids::{TopicId, TopicPartition};
use runtime::File;
use runtime::sync::Semaphore;

use crate::segment::SegmentName;

/// The directory name of a topic: its id as a lower-case hyphenated UUID.
pub(crate) fn topic_name(topic: TopicId) -> String {
    uuid::Uuid::from_bytes(topic.get()).as_hyphenated().to_string()
}

/// Parses a topic directory name.
pub(crate) fn parse_topic(name: &str) -> Option<TopicId> {
    let uuid = uuid::Uuid::try_parse(name).ok()?;
    let topic = TopicId::new(uuid.into_bytes());
    (topic_name(topic) == name).then_some(topic)
}

/// Builds the paths within a log directory.
#[derive(Debug, Clone)]
pub(crate) struct Paths {
    pub(crate) root: PathBuf,
    pub(crate) shard: PathBuf,
    pub(crate) topics: PathBuf,
}

/// The name of the directory that holds a set of journals.
pub(crate) fn set_name(set: u32) -> String {
    if set == 0 { "shards".to_owned() } else { format!("shards-{set}") }
}

/// Parses the directory name of a journal set.
pub(crate) fn parse_set(name: &str) -> Option<u32> {
    let set = name.strip_prefix("shards")?;
    let set = if set.is_empty() { 0 } else { set.strip_prefix('-')?.parse().ok()? };
    (set_name(set) == name).then_some(set)
}

impl Paths {
    /// The paths for `shard`, whose journal is in journal set `set`.
    pub(crate) fn new(root: &Path, set: u32, shard: u32) -> Self {
        Self {
            root: root.to_owned(),
            shard: root.join(set_name(set)).join(shard.to_string()),
            topics: root.join("topics"),
        }
    }
    /// The directory of all shards' journals.
    pub(crate) fn journals(&self) -> &Path {
        self.shard.parent().expect("a shard's directory is made by joining")
    }
    pub(crate) fn superblock(&self) -> PathBuf {
        self.shard.join("superblock")
    }
    pub(crate) fn ring(&self, slot: u32) -> PathBuf {
        self.shard.join(format!("ring-{slot}"))
    }
    pub(crate) fn checkpoint(&self, number: u64, copy: char) -> PathBuf {
        self.shard.join(format!("checkpoint-{number}.{copy}"))
    }
    pub(crate) fn topic(&self, topic: TopicId) -> PathBuf {
        self.topics.join(topic_name(topic))
    }
    pub(crate) fn partition(&self, partition: TopicPartition) -> PathBuf {
        self.topic(partition.topic).join(partition.index.to_string())
    }
    pub(crate) fn segment(&self, partition: TopicPartition, base: i64) -> PathBuf {
        self.log_of(partition, SegmentName::first(base))
    }
    pub(crate) fn index(&self, partition: TopicPartition, base: i64) -> PathBuf {
        self.index_of(partition, SegmentName::first(base))
    }
    /// The log file of a segment of any compaction generation.
    pub(crate) fn log_of(&self, partition: TopicPartition, name: SegmentName) -> PathBuf {
        self.partition(partition).join(format!("{}.log", name.stem()))
    }
    /// The index file of a segment of any compaction generation.
    pub(crate) fn index_of(&self, partition: TopicPartition, name: SegmentName) -> PathBuf {
        self.partition(partition).join(format!("{}.index", name.stem()))
    }
    pub(crate) fn lost(&self) -> PathBuf {
        self.root.join(".lost")
    }
    pub(crate) fn stray(&self) -> PathBuf {
        self.root.join(".stray")
    }
}

/// Identifies a segment's log file or index file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileKey {
    pub(crate) log: u32,
    pub(crate) base: i64,
    pub(crate) index: bool,
}

/// Maximum number of segments per flush round.
const ROUND_SEGMENTS: usize = 256;

/// An LRU cache of open segment and index files, and the limits on files that are being written.
///
/// A writer keeps its files open and needs further descriptors to extend or sync them. Without
/// the limits, writers could hold all descriptors of the process and wait for more for ever.
pub(crate) struct OpenFiles {
    open: RefCell<Open>,
    files_max: usize,
    /// Maximum number of segments in one flush round.
    pub(crate) round_segments: usize,
    /// One unit per segment in a flush round. There are enough for two rounds, so that a
    /// truncation need not wait for a paced round of the flusher.
    pub(crate) flushes: Semaphore,
    /// One unit per segment that is being preallocated in the background.
    pub(crate) preallocations: Semaphore,
}

#[derive(Default)]
struct Open {
    files: BTreeMap<FileKey, (Rc<File>, u64)>,
    /// Keys in order of last use.
    order: BTreeMap<u64, FileKey>,
    clock: u64,
}

impl Open {
    fn remove(&mut self, key: FileKey) {
        if let Some((_, used)) = self.files.remove(&key) {
            self.order.remove(&used);
        }
    }
}

impl OpenFiles {
    pub(crate) fn new(files_max: usize) -> Self {
        let round_segments = (files_max / 16).clamp(4, ROUND_SEGMENTS);
        Self {
            open: RefCell::default(),
            files_max: files_max.max(1),
            round_segments,
            flushes: Semaphore::new(2 * round_segments as u64),
            preallocations: Semaphore::new(round_segments as u64),
        }
    }

    pub(crate) fn get(&self, key: FileKey) -> Option<Rc<File>> {
        let open = &mut *self.open.borrow_mut();
        let (file, used) = open.files.get_mut(&key)?;
        open.clock += 1;
        open.order.remove(used);
        open.order.insert(open.clock, key);
        *used = open.clock;
        Some(file.clone())
    }

    /// Caches a file. An evicted file is closed when its last user drops it.
    pub(crate) fn put(&self, key: FileKey, file: File) -> Rc<File> {
        let open = &mut *self.open.borrow_mut();
        open.remove(key);
        if open.files.len() >= self.files_max
            && let Some((_, oldest)) = open.order.pop_first()
        {
            open.files.remove(&oldest);
        }
        open.clock += 1;
        open.order.insert(open.clock, key);
        let file = Rc::new(file);
        open.files.insert(key, (file.clone(), open.clock));
        file
    }

    /// Evicts the files of one segment.
    pub(crate) fn forget(&self, log: u32, base: i64) {
        let open = &mut *self.open.borrow_mut();
        for index in [false, true] {
            open.remove(FileKey { log, base, index });
        }
    }

    /// Evicts all files of a log.
    pub(crate) fn forget_log(&self, log: u32) {
        let open = &mut *self.open.borrow_mut();
        open.files.retain(|key, _| key.log != log);
        open.order.retain(|_, key| key.log != log);
    }
}
