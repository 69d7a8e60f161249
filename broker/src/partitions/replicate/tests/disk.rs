//! A model of a replica's log, whose disk retains exactly the synced records.

use protocol::{LeaderEpoch, Offset};

use crate::partitions::replicate::log_bounds::LogBounds;

/// A record: its leader epoch and its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) epoch: i32,
    pub(super) value: u32,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Disk {
    pub(super) start: i64,
    items: Vec<Item>,
    /// Leader epochs and their start offsets, as in the real store.
    epochs: Vec<(i32, i64)>,
    /// Every record below this offset is synced.
    pub(super) synced: i64,
    /// The running sync covers every record below this offset.
    pub(super) syncing: i64,
    /// The last persisted high watermark.
    pub(super) high_watermark: i64,
}

impl Disk {
    pub(super) fn end_offset(&self) -> i64 {
        self.start + self.items.len() as i64
    }

    pub(super) fn item(&self, offset: i64) -> Option<Item> {
        self.items.get(usize::try_from(offset - self.start).ok()?).copied()
    }

    pub(super) fn from(&self, offset: i64, most: usize) -> Vec<Item> {
        let skipped = usize::try_from(offset - self.start).unwrap_or(usize::MAX);
        self.items.iter().skip(skipped).take(most).copied().collect()
    }

    pub(super) fn push(&mut self, item: Item) {
        // Drop newer epochs without records, in which this broker was the leader.
        let end = self.end_offset();
        self.epochs.retain(|(epoch, start)| *epoch <= item.epoch || *start < end);
        self.begin_epoch(item.epoch);
        self.items.push(item);
    }

    pub(super) fn begin_epoch(&mut self, epoch: i32) {
        let end = self.end_offset();
        match self.epochs.last_mut() {
            Some(last) if last.0 >= epoch => {}
            Some(last) if last.1 == end => *last = (epoch, end),
            _ => self.epochs.push((epoch, end)),
        }
    }

    pub(super) fn truncate(&mut self, to: i64) {
        self.items.truncate(usize::try_from(to - self.start).expect("inside the log"));
        self.epochs.retain(|(_, start)| *start < to);
        self.synced = self.synced.min(to);
        self.syncing = self.syncing.min(to);
        self.high_watermark = self.high_watermark.min(to);
    }

    pub(super) fn begin_at(&mut self, start: i64) {
        *self =
            Self { start, synced: start, syncing: start, high_watermark: start, ..Self::default() };
    }

    pub(super) fn trim(&mut self, to: i64) {
        let gone = usize::try_from(to - self.start).expect("the log start offset only increases");
        self.items.drain(..gone);
        self.start = to;
        self.high_watermark = self.high_watermark.max(to);
        let above = self.epochs.partition_point(|(_, start)| *start <= to);
        self.epochs.drain(..above.saturating_sub(1));
        if let Some(first) = self.epochs.first_mut() {
            first.1 = first.1.max(to);
        }
    }

    /// Simulates a power loss: drops the unsynced records.
    pub(super) fn crash(&mut self) {
        self.truncate(self.synced);
    }
}

impl LogBounds for Disk {
    fn start(&self) -> Offset {
        offset(self.start)
    }
    fn end(&self) -> Offset {
        offset(self.end_offset())
    }
    fn durable(&self) -> Offset {
        offset(self.synced)
    }
    fn first_epoch(&self) -> Option<LeaderEpoch> {
        LeaderEpoch::new(self.epochs.first()?.0)
    }
    fn last_epoch(&self) -> Option<LeaderEpoch> {
        LeaderEpoch::new(self.items.last()?.epoch)
    }
    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let (latest, _) = self.epochs.last()?;
        if *latest == epoch.get() {
            return Some((epoch, self.end()));
        }
        let above = self.epochs.partition_point(|(it, _)| *it <= epoch.get());
        let (_, end) = self.epochs.get(above)?;
        let floor = above.checked_sub(1).map_or(epoch.get(), |at| self.epochs[at].0);
        Some((LeaderEpoch::new(floor)?, offset(*end)))
    }
}

pub(super) fn offset(value: i64) -> Offset {
    Offset::new(value).expect("offsets are not negative")
}
