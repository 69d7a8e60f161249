//! Configuration of a store and of its logs.

use std::path::PathBuf;
use std::time::Duration;

use protocol::batch::compress::INLINE_COST_MAX;
use protocol::ids::BrokerId;
use runtime::ShardId;

use crate::device::Device;
use crate::limits::ZERO_COPY_MIN_BYTES;

/// The cluster and broker that own a log directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectoryOwner {
    /// The cluster's id, at most 256 bytes.
    pub cluster: String,
    /// The broker's id.
    pub broker: BrokerId,
}

/// Configuration of one shard's store.
#[derive(Debug, Clone)]
pub struct StoreConfig {
    /// The log directory, which several shards may share.
    pub dir: PathBuf,
    /// The number of this store's journal in the directory.
    pub shard: ShardId,
    /// Maximum total size of the shard's journal files, in bytes.
    pub journal_bytes: u64,
    /// The number of journals that share the disk's free space.
    pub journals: u64,
    /// Maximum memory for cached log data, in bytes, including unflushed data. The cache grows
    /// towards this limit only while readers lag; see [`crate::Log::note_reader`].
    pub cache_bytes: u64,
    /// Limit, in bytes, on data that is in the journal but not yet flushed to segments. Above the
    /// limit, producers get backpressure.
    pub unflushed_bytes: u64,
    /// Maximum bytes that a request may append after it has passed the backpressure check. Appends
    /// are rejected above `unflushed_bytes + request_bytes`.
    pub request_bytes: u64,
    /// Whether lost journal groups create [`crate::DataDir::UNREPORTED_LOSS_FILE`].
    pub marks_loss: bool,
    /// Memory for the key map of one compaction pass, in bytes.
    pub compaction_bytes: u64,
    /// Maximum number of producer states, summed over all logs of the shard.
    pub producers_max: usize,
    /// Producer state expires after this long without an append (`producer.id.expiration.ms`).
    pub producer_expiration_ms: i64,
    /// Interval between checks of time and size retention (`log.retention.check.interval.ms`).
    pub retention_interval: Duration,
    /// Maximum number of open segment files.
    pub open_files_max: usize,
    /// The model of the device that holds `dir`. All shards must share one.
    pub device: Device,
    /// Internal sizes, which tests reduce.
    pub tuning: Tuning,
}

/// Internal sizes and intervals of the engine and the broker. The defaults come from benchmarks.
#[derive(Debug, Clone, Copy)]
pub struct Tuning {
    /// Size of a journal file in bytes; a power of two. Fixed when the journal is created.
    pub ring_file_bytes: u64,
    /// A journal group is closed once the group reaches this many bytes.
    pub group_bytes: usize,
    /// Minimum interval between writes of small journal groups. Zero writes them immediately.
    pub group_interval: Duration,
    /// Maximum number of journal groups being written concurrently.
    pub groups_in_flight: usize,
    /// If a log has at least this many bytes in a journal group, those bytes are written directly
    /// to the log's segment.
    pub direct_bytes: u32,
    /// Minimum size of a batch that stays in its receive buffer instead of being copied; see
    /// [`crate::limits::ZERO_COPY_MIN_BYTES`].
    pub zero_copy_min_bytes: usize,
    /// Maximum size, in bytes, of an append buffer and of a segment write.
    pub chunk_bytes: usize,
    /// Maximum bytes preallocated at a time in a segment file.
    pub allocate_bytes: u64,
    /// Idle time, in milliseconds, after which an empty journal group records that all earlier
    /// groups are durable (`docs/internals/format.md`, section 3.4).
    pub marker_ms: u64,
    /// Initial read-ahead for disk reads, in bytes. It grows while a reader reads sequentially.
    pub read_ahead_bytes: usize,
    /// Flushed data, in bytes, that stays cached even if no reader is known to want it.
    pub cache_reserve_bytes: u64,
    /// Whether the broker moves replicas between its shards whatever their load, for simulations.
    pub moves_at_random: bool,
    /// The most record bytes that a shard validates or searches without yielding; see
    /// [`INLINE_COST_MAX`]. A more expensive batch is processed on another thread.
    pub inline_cost_max: usize,
    /// DeleteGroups and offset expiry remove this many offsets, then wait for that write.
    pub offsets_per_step: usize,
    /// The number of partitions whose leaders a large election changes without yielding.
    pub leader_changes_per_step: usize,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            ring_file_bytes: 8 << 20,
            group_bytes: 2 << 20,
            group_interval: Duration::ZERO,
            groups_in_flight: 4,
            direct_bytes: 64 << 10,
            zero_copy_min_bytes: ZERO_COPY_MIN_BYTES,
            chunk_bytes: 1 << 20,
            allocate_bytes: 16 << 20,
            marker_ms: 40,
            read_ahead_bytes: 128 << 10,
            cache_reserve_bytes: 8 << 20,
            moves_at_random: false,
            inline_cost_max: INLINE_COST_MAX,
            offsets_per_step: 4_096,
            leader_changes_per_step: 1_000,
        }
    }
}

impl StoreConfig {
    /// The default configuration for a broker's shard.
    pub fn new(dir: impl Into<PathBuf>, shard: ShardId) -> Self {
        Self {
            dir: dir.into(),
            shard,
            journal_bytes: 512 << 20,
            journals: 1,
            cache_bytes: 448 << 20,
            unflushed_bytes: 256 << 20,
            request_bytes: 100 << 20,
            marks_loss: false,
            compaction_bytes: 64 << 20,
            producers_max: 100_000,
            producer_expiration_ms: 24 * 60 * 60 * 1000,
            retention_interval: Duration::from_secs(300),
            open_files_max: 512,
            device: Device::default(),
            tuning: Tuning::default(),
        }
    }
}

/// Resource limits for compaction. They can be changed at run time.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CompactionLimits {
    /// Memory for the key map of one compaction pass, in bytes.
    pub key_bytes: u64,
    /// Limit on bytes read plus written per second. `None` is unlimited.
    pub bytes_per_second: Option<f64>,
}

/// The source of a batch's timestamps (`message.timestamp.type`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TimestampType {
    /// Set by the producer (`CreateTime`).
    #[default]
    Create,
    /// Set by the broker on append (`LogAppendTime`).
    LogAppend,
}

/// The topic settings that apply to a log, with Kafka's names and defaults.
#[derive(Debug, Clone, PartialEq)]
pub struct LogConfig {
    /// `retention.ms`. Negative means unlimited.
    pub retention_ms: i64,
    /// `retention.bytes`. Negative means unlimited.
    pub retention_bytes: i64,
    /// `segment.bytes`.
    pub segment_bytes: u32,
    /// `segment.ms`.
    pub segment_ms: i64,
    /// `segment.jitter.ms`.
    pub segment_jitter_ms: i64,
    /// The active segment is sealed once its newest record is this old, in milliseconds, so that an
    /// idle partition's last records can be uploaded. `None` unless the topic is tiered.
    pub idle_roll_ms: Option<i64>,
    /// `max.message.bytes`: the maximum size of a batch as it was sent.
    pub max_message_bytes: usize,
    /// `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`.
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`.
    pub timestamp_after_max_ms: i64,
    /// `index.interval.bytes`.
    pub index_interval_bytes: u32,
    /// Compaction settings, if `cleanup.policy` contains `compact`.
    pub compaction: Option<CompactionConfig>,
    /// For how long after it was sealed a segment is not compacted, in milliseconds.
    pub compaction_delay_ms: i64,
}

/// Compaction settings of a log, with Kafka's names and defaults.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CompactionConfig {
    /// `min.cleanable.dirty.ratio`: a log is compacted once its dirty ratio exceeds this.
    pub dirty_ratio_min: f64,
    /// `min.compaction.lag.ms`: records newer than this are not compacted.
    pub lag_min_ms: i64,
    /// `max.compaction.lag.ms`: records older than this make the log due, regardless of its dirty
    /// ratio.
    pub lag_max_ms: i64,
    /// `delete.retention.ms`: how long a tombstone is kept after the older records of its key were
    /// removed.
    pub delete_retention_ms: i64,
}

impl Default for CompactionConfig {
    fn default() -> Self {
        Self {
            dirty_ratio_min: 0.5,
            lag_min_ms: 0,
            lag_max_ms: i64::MAX,
            delete_retention_ms: 24 * 60 * 60 * 1000,
        }
    }
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            retention_ms: 7 * 24 * 60 * 60 * 1000,
            retention_bytes: -1,
            segment_bytes: 1 << 30,
            segment_ms: 7 * 24 * 60 * 60 * 1000,
            segment_jitter_ms: 0,
            idle_roll_ms: None,
            max_message_bytes: 1_048_588,
            timestamp_type: TimestampType::Create,
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: 60 * 60 * 1000,
            index_interval_bytes: 4096,
            compaction: None,
            compaction_delay_ms: 0,
        }
    }
}
