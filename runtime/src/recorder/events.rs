//! The entries of the recorder's rings. All durations are in nanoseconds.

use crate::Nanos;

/// The time from `start` up to, but not including, `end`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Span {
    /// The first instant.
    pub start: Nanos,
    /// The instant after the last.
    pub end: Nanos,
}

impl Span {
    /// Creates a span. It is empty unless `start` is before `end`.
    #[inline]
    pub const fn new(start: Nanos, end: Nanos) -> Self {
        Self { start, end }
    }

    /// The length in nanoseconds.
    #[inline]
    pub const fn nanos(self) -> u64 {
        self.end.get().saturating_sub(self.start.get())
    }

    /// The time that both spans cover, which may be empty.
    #[inline]
    pub fn intersect(self, other: Self) -> Self {
        Self { start: self.start.max(other.start), end: self.end.min(other.end) }
    }

    /// Whether the spans have any time in common.
    #[inline]
    pub fn overlaps(self, other: Self) -> bool {
        self.intersect(other).nanos() > 0
    }
}

/// What the kernel accounted to a shard's thread during some time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Time on a CPU.
    pub cpu: u64,
    /// The part of `cpu` that was spent in the kernel. It is accurate only to a scheduler tick.
    pub system: u64,
    /// Time for which the thread was runnable, but had no CPU.
    pub run_delay: u64,
    /// Time for which the process's cgroup had used up its CPU quota.
    pub throttled: u64,
    /// The number of page faults that needed no I/O.
    pub minor_faults: u64,
    /// The number of page faults that needed I/O.
    pub major_faults: u64,
}

/// A time in which the shard could not react to events: one long poll, or a late wake-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    /// When it happened.
    pub span: Span,
    /// The task that was being polled, or `None` for a late wake-up.
    pub task: Option<&'static str>,
    /// What the thread did meanwhile.
    pub usage: Usage,
}

/// A time in which the shard ran many short polls and did not sleep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BusyPeriod {
    /// When it happened.
    pub span: Span,
    /// How long a woken task waited at most: the longest run queue times the mean poll.
    pub queue_time: u64,
    /// The three tasks that ran longest, with their time. Unused entries have the time 0.
    pub tasks: [(&'static str, u64); 3],
}

/// Why a task accesses the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// None of the others.
    #[default]
    Other,
    /// A journal group, including its direct segment writes.
    Journal,
    /// Writing journaled data to segments.
    Flush,
    /// A checkpoint of the store.
    Checkpoint,
    /// Log compaction.
    Compaction,
    /// Verifying stored data.
    Scrub,
    /// Reading data that is not cached, for a consumer or a follower.
    ColdRead,
    /// Deleting expired segments.
    Retention,
    /// Preallocating a segment or a journal file.
    Preallocation,
}

impl Purpose {
    /// All purposes, in the order of their discriminants.
    pub const ALL: [Self; 9] = [
        Self::Other,
        Self::Journal,
        Self::Flush,
        Self::Checkpoint,
        Self::Compaction,
        Self::Scrub,
        Self::ColdRead,
        Self::Retention,
        Self::Preallocation,
    ];

    /// The name in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Other => "other",
            Self::Journal => "journal",
            Self::Flush => "flush",
            Self::Checkpoint => "checkpoint",
            Self::Compaction => "compaction",
            Self::Scrub => "scrub",
            Self::ColdRead => "cold-read",
            Self::Retention => "retention",
            Self::Preallocation => "preallocation",
        }
    }
}

/// The kind of a disk operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoKind {
    /// Reads data.
    Read,
    /// Writes data.
    Write,
    /// Makes data durable.
    Sync,
    /// Allocates, truncates or removes a file.
    Metadata,
}

impl IoKind {
    /// The name in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Sync => "sync",
            Self::Metadata => "metadata",
        }
    }
}

/// A disk operation that does not belong to a journal group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskIo {
    /// When it happened. The end is [`Nanos::MAX`] while the operation is in flight.
    pub span: Span,
    /// The bytes to read or write.
    pub bytes: u64,
    /// What the operation does.
    pub kind: IoKind,
    /// Why the operation was started.
    pub purpose: Purpose,
}

/// The write of one journal group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupWrite {
    /// From the submission until the group and all earlier ones are durable. The end is
    /// [`Nanos::MAX`] until then.
    pub span: Span,
    /// The group's sequence number.
    pub sequence: u64,
    /// The group's size.
    pub bytes: u64,
}

/// Why a store made appended data, or new appends, wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreWaitKind {
    /// The minimum interval between journal writes had not passed.
    Interval,
    /// The journal had no free space.
    JournalFull,
    /// Earlier journal writes, or the preallocation of a segment, had not completed.
    Device,
    /// Too much data was not yet flushed to segments.
    Memory,
    /// A batch was being validated or compressed on another thread.
    Validation,
}

/// A time in which a store made requests wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreWait {
    /// When it happened.
    pub span: Span,
    /// The reason.
    pub kind: StoreWaitKind,
}
